-- The columns are explained in the migration for PostgreSQL.
create table bothends_tasks (
    id text not null,
    source text not null,
    consumer text not null,
    topic text not null,
    call text not null,
    state text not null default 'open',
    outcome text,
    unique_key blob,
    due real not null,
    keep_s real not null,
    check_at real not null,
    primary key (id, source)
) strict;
create index bothends_tasks_check_at on bothends_tasks (check_at);
create index bothends_tasks_unique on bothends_tasks (unique_key, due) where unique_key is not null;

alter table bothends_runs add column call text not null default '';
