-- See the PostgreSQL migration.
create table bothends_timers (
    source text not null,
    name text not null,
    due_at real not null,
    latest_at real,
    moves integer not null default 0,
    error text,
    strict integer not null default 0,
    id text not null, type text not null, topic text not null, key blob, body blob,
    content_type text, time text not null, version integer not null, attributes text, headers blob,
    primary key (source, name)
) strict;
create index bothends_timers_due on bothends_timers (due_at);
create index bothends_timers_key on bothends_timers (key, due_at) where key is not null;
create index bothends_timers_failed on bothends_timers (source) where error is not null;
