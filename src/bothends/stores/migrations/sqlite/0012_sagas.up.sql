-- The columns are explained in the migration for PostgreSQL.
create table bothends_sagas (
    consumer integer not null,
    key blob not null,
    id text not null,
    record blob not null,
    format integer not null default 1,
    started real not null,
    status text not null default 'unstarted',
    phase text not null default 'unstarted',
    fire_at real,
    alarm_at real,
    trouble text,
    closed real,
    primary key (consumer, key)
) strict;
create index bothends_sagas_id on bothends_sagas (id);
create index bothends_sagas_open on bothends_sagas (consumer, key) where closed is null;
create index bothends_sagas_fire on bothends_sagas (consumer, fire_at) where fire_at is not null;
create index bothends_sagas_alarm on bothends_sagas (consumer, alarm_at) where alarm_at is not null;
create index bothends_sagas_closed on bothends_sagas (consumer, closed) where closed is not null;
