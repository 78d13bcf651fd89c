-- Makes the tables of version 1 from those of the first release. {0001:name} stands for the statements with which migration
-- 0001 creates that table and its indexes.
{0001:given_ids}
{0001:consumer_hours}

-- Tables are changed in place, which keeps what users have added to them. So three columns have other defaults than in 0001:
-- SQLite can add a column only with a constant one. Every insert names group_name, seen_at and record_log.
alter table bothends_consumers add column group_name text not null default '';
alter table bothends_consumers add column former text not null default '[]';
alter table bothends_consumers add column database text not null default '';
alter table bothends_consumers add column broker text not null default '';
alter table bothends_consumers add column topic_ids text not null default '{}';
alter table bothends_consumers add column parked_full integer not null default 0;
alter table bothends_consumers add column seen_at real not null default 0;
update bothends_consumers set group_name = name, seen_at = started_at;
create unique index bothends_consumers_group_name on bothends_consumers (group_name);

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

-- These stop processes of the first release that are started again. A relay would hold events in a state that today's never
-- releases, and a worker would publish to retry topics that are read no more.
create trigger bothends_first_release_holds before insert on bothends_held when new.state = 'place' begin
    select raise(abort, 'a later release has migrated these tables; upgrade bothends');
end;
create trigger bothends_first_release_holds_again before update of state on bothends_held when new.state = 'place' begin
    select raise(abort, 'a later release has migrated these tables; upgrade bothends');
end;
create trigger bothends_first_release_registers before insert on bothends_consumers when new.group_name = '' begin
    select raise(abort, 'a later release has migrated these tables; upgrade bothends');
end;
