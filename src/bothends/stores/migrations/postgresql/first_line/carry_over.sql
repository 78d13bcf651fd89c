-- Makes the tables of version 1 from those of the first release. {0001:name} stands for the statements with which migration
-- 0001 creates that function, or that table and its indexes. The outbox is not locked, so applications can go on adding events.
do $$
declare
    v_name text;
    v_bytes bigint := 2 * (pg_total_relation_size('{s}.inbox') + pg_total_relation_size('{s}.effects')
        + pg_total_relation_size('{s}.parked') + pg_total_relation_size('{s}.dead_letters'));
begin
    -- Each worker of that release has a session named "bothends <consumer> keeper", cut to 63 bytes.
    select a.application_name into v_name from pg_stat_activity a join {s}.consumers c
        on a.application_name = left('bothends ' || substr(c.name, strpos(c.name, c.service || '.')) || ' keeper', 63)
    where a.datname = current_database();
    if found then
        raise exception using errcode = 'BE003', message = 'a worker is running (session "' || v_name || '"); stop it first';
    end if;
    -- The tables are written anew while no relay reads the log. Messages are nowhere else, so their slot must outlast that.
    select slot_name into v_name from pg_replication_slots where slot_name ~ '^be_.*_m$' and not active and safe_wal_size < v_bytes;
    if found then
        raise exception using errcode = 'BE004', message = 'the migration writes up to ' || pg_size_pretty(v_bytes)
            || ' of log, and the slot ' || v_name || ' would lose its events; raise max_slot_wal_keep_size until relays run again';
    end if;
end $$;

{0001:given_ids}
{0001:consumer_hours}
{0001:group_members}
{0001:group_positions}

alter table {s}.consumers
    alter id type bigint,
    add group_name text,
    add former text not null default '[]',
    add database text not null default '',
    add broker text not null default '',
    add topic_ids text not null default '{}',
    add parked_full boolean not null default false,
    add seen_at timestamptz not null default clock_timestamp();
update {s}.consumers set group_name = name, seen_at = started_at;
alter table {s}.consumers alter group_name set not null, add unique (group_name);

-- Workers need to know which consumers are from then, and which topics those read.
insert into {s}.meta (name, value) select 'carried_over:' || id, topics from {s}.consumers;

alter table {s}.inbox alter consumer type bigint;
alter table {s}.effects alter consumer type bigint;
alter table {s}.runs alter consumer type bigint;
alter table {s}.blocked_keys alter consumer type bigint;
alter table {s}.blocked_keys rename drainer to worker;

-- The first release did not know the ids of topics.
drop index if exists {s}.dead_letters_consumer_topic_record_partition_record_offset_idx;
alter table {s}.parked alter consumer type bigint, add record_log text not null default '';
alter table {s}.parked alter record_log drop default;
alter table {s}.dead_letters alter consumer type bigint, add record_log text not null default '';
alter table {s}.dead_letters alter record_log drop default;
create unique index on {s}.dead_letters (consumer, topic, record_log, record_partition, record_offset) where message_id = '';

drop index if exists {s}.held_topic_seq_idx;
update {s}.held set state = 'unavailable' where state = 'place';
-- Stops a relay of the first release that is started again: today's would never release what it holds in this state.
alter table {s}.held add constraint no_relay_of_the_first_release check (state <> 'place');
create index on {s}.held (topic, seq) where state = 'unavailable';

alter function {s}.inbox_gate rename to inbox_commit_check;
drop function {s}.inbox_admit(int, text[], text[], bytea[], text, text, int);
{0001:inbox_admit}
{0001:outbox_add}

-- Undoes what the statements of 0006 leave on these tables if they are run by hand, without a transaction.
drop function if exists {s}.inbox_add_new;
drop trigger if exists inbox_commit on {s}.inbox;
create constraint trigger inbox_commit after insert on {s}.inbox deferrable initially deferred
    for each row when (new.state = 'p') execute function {s}.inbox_commit();
