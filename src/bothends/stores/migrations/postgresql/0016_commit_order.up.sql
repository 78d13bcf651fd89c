-- Puts the events of each key in the order of their commits. At COMMIT, a transaction looks for committed events of its keys
-- with higher numbers than its own. If such an event has overtaken it, it moves its events of that key to the outbox's end.
-- See ADR 88.

-- A publication of deletes, as one of all tables is, refuses the move without a replica identity. If it publishes by the
-- partition root, subscribers go by the parent's identity. The parent comes first, since writers lock it first.
alter table {s}.outbox replica identity full;
alter table {s}.outbox_0 replica identity full;
alter table {s}.outbox_1 replica identity full;
alter table {s}.outbox_2 replica identity full;

-- Gives new numbers to this transaction's events from p_first on whose keys were overtaken. Each statement is planned with
-- its values, so that it locks only the children that have numbers from p_first to p_last.
create function {s}.outbox_move_overtaken(p_first bigint, p_last bigint) returns void language plpgsql
set enable_seqscan = off set max_parallel_workers_per_gather = 0 set jit = off set plan_cache_mode = force_custom_plan as $$
declare
    v_me xid8 := pg_current_xact_id();
    v_children bigint[] := array(select n % 3 from generate_series(p_first / 1048576, p_last / 1048576) n limit 3);
    v_moved bigint[];
begin
    v_moved := array(
        select seq from {s}.outbox where (seq / 1048576) % 3 = any (v_children)
        and xid = v_me and seq + 0 >= p_first and key is not null and deliver_at is null);
    -- Moving is always safe. So a transaction that has seen very many events pass moves all of its own, without a search.
    if p_last - p_first <= 1000 + 10 * cardinality(v_moved)::bigint then
        v_moved := array(
            select unnest(array_agg(seq) filter (where xid = v_me)) from {s}.outbox
            where (seq / 1048576) % 3 = any (v_children) and seq between p_first and p_last and key is not null
              and deliver_at is null
            group by key, topic having min(seq) filter (where xid = v_me) < max(seq) filter (where xid <> v_me));
    end if;
    if cardinality(v_moved) > 0 then
        -- Not an UPDATE: a relay that reads the log sees only inserts, and skips those whose numbers polling has passed.
        -- A plain INSERT, since a given id is recorded already. Only another child can have the same event already.
        with gone as (delete from {s}.outbox where (seq / 1048576) % 3 = any (v_children) and seq = any (v_moved) returning *)
        insert into {s}.outbox (id, source, type, topic, key, body, content_type, time, version, attributes, headers)
        select id, source, type, topic, key, body, content_type, time, version, attributes, headers from gone order by seq
        on conflict do nothing;
    end if;
end $$;

-- Runs with its owner's rights, since a role that adds events may not delete any. It never fails the application's COMMIT.
-- Most commits end after a quick look for a shared key. Its plans are kept, and the settings make them fit any size of the
-- table. A kept plan for the parent would lock every child until the commit is on disk, and relays could not truncate any.
create function {s}.outbox_at_commit() returns trigger language plpgsql security definer
set search_path = pg_catalog, pg_temp set enable_seqscan = off set plan_cache_mode = force_generic_plan as $$
declare
    v_last bigint;
    v_reset text;
begin
    begin
        v_last := pg_sequence_last_value('{s}.outbox_seq');
        -- An old snapshot cannot see newer events, and its update of a contested row has failed already.
        if v_last > new.seq and current_setting('transaction_isolation') like 'read %' then
            if v_last - new.seq > 1000 or new.seq / 1048576 <> v_last / 1048576 then
                found := true;
            elsif (new.seq / 1048576) % 3 = 0 then
                perform from {s}.outbox_0 where seq between new.seq and v_last and xid <> new.xid and key = any (array(
                    select key from {s}.outbox_0 where seq between new.seq and v_last and xid = new.xid)) limit 1;
            elsif (new.seq / 1048576) % 3 = 1 then
                perform from {s}.outbox_1 where seq between new.seq and v_last and xid <> new.xid and key = any (array(
                    select key from {s}.outbox_1 where seq between new.seq and v_last and xid = new.xid)) limit 1;
            else
                perform from {s}.outbox_2 where seq between new.seq and v_last and xid <> new.xid and key = any (array(
                    select key from {s}.outbox_2 where seq between new.seq and v_last and xid = new.xid)) limit 1;
            end if;
            if found then
                perform {s}.outbox_move_overtaken(new.seq, v_last);
            end if;
        end if;
    exception when others then
        raise warning 'bothends could not put the events of this transaction in commit order: %', sqlerrm;
    end;
    v_reset := set_config(tg_argv[0], '', true);  -- SET CONSTRAINTS may have fired it early, and more events may follow
    return null;
end $$;
revoke execute on function {s}.outbox_at_commit, {s}.outbox_move_overtaken from public;

-- The trigger is queued only for a transaction's first event with a key. A setting, of which each schema has its own, records
-- that, and a rollback to a savepoint undoes both together. Each INSERT parses the condition anew, so it is as short as it
-- can be. PostgreSQL evaluates it from left to right.
do $$
declare
    queued constant text := quote_literal('bothends.ordered_' || encode(convert_to('{s}', 'UTF8'), 'hex'));
begin
    execute 'create constraint trigger outbox_at_commit after insert on {s}.outbox deferrable initially deferred for each row '
        || 'when (new.key is not null and current_setting(' || queued || ', true) is distinct from set_config(' || queued
        || ', ''on'', true)) execute function {s}.outbox_at_commit(' || queued || ')';
end $$;
