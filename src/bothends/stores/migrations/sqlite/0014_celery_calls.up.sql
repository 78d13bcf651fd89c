-- The tables are explained in the migration for PostgreSQL.
create table bothends_celery_calls (
    id text primary key,
    task_id text not null,
    task text not null,
    queue text not null,
    state text not null,
    message blob,
    stamps text,
    caused_by text,
    due_at real not null,
    deadline real not null,
    changed_at real not null,
    attempts integer not null default 0,
    refusals integer not null default 0,
    note text,
    worker text,
    deliveries integer not null default 0,
    starts integer not null default 0,
    uses_inbox integer not null default 0,
    revoked integer not null default 0,
    failed integer not null default 0,
    letter text
) strict;
create index bothends_celery_calls_deadline on bothends_celery_calls (state, deadline);
create index bothends_celery_calls_task on bothends_celery_calls (task_id);
-- Without statistics, SQLite prefers this index to the first only if it also begins with the state.
create index bothends_celery_calls_sent on bothends_celery_calls (state, queue, deadline) where state = 'sent';
create index bothends_celery_calls_stamped on bothends_celery_calls (id) where stamps is not null;
create index bothends_celery_calls_cause on bothends_celery_calls (caused_by) where caused_by is not null;

create table bothends_celery_workers (
    queue text not null,
    name text not null,
    live_until real not null,
    busy_until real not null,
    primary key (queue, name)
) strict;
