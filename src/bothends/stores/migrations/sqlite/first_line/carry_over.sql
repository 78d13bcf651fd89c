-- Makes the tables of version 1 from those of the first release. {0001:name} stands for the statements with which migration
-- 0001 creates that table and its indexes.
{0001:given_ids}
{0001:consumer_hours}

-- SQLite cannot add a unique column, or one whose default is the time. Renaming the old table would redirect users' views.
create table bothends_first_consumers as
    select *, (select seq from sqlite_sequence where name = 'bothends_consumers') as last_id from bothends_consumers;
drop table bothends_consumers;
{0001:consumers}
insert into bothends_consumers (id, name, group_name, service, owner, started_at, start_at, topics, paused, seen_at, processed)
    select id, name, name, service, owner, started_at, start_at, topics, paused, started_at, processed
    from bothends_first_consumers;
update sqlite_sequence set seq = (select max(last_id) from bothends_first_consumers) where name = 'bothends_consumers';
drop table bothends_first_consumers;

-- Workers need to know which consumers are from then, and which topics those read.
insert into bothends_meta (name, value) select 'carried_over:' || id, topics from bothends_consumers;

alter table bothends_blocked_keys rename column drainer to worker;

-- The first release did not know the ids of topics.
alter table bothends_parked add column record_log text not null default '';
alter table bothends_dead_letters add column record_log text not null default '';
drop index if exists bothends_dead_letters_origin;
create unique index bothends_dead_letters_origin
    on bothends_dead_letters (consumer, topic, record_log, record_partition, record_offset) where message_id = '';

drop index if exists bothends_held_place;
update bothends_held set state = 'unavailable' where state = 'place';
create index bothends_held_unavailable on bothends_held (topic, seq) where state = 'unavailable';
