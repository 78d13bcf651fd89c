-- See the PostgreSQL migration.
create table bothends_timers (
    source text not null,
    name text not null,
    due_at real not null,
    latest_at real,
    id text not null, type text not null, topic text not null, key blob, body blob,
    content_type text, time text not null, version integer not null, attributes text, headers blob,
    primary key (source, name)
) strict;
create index bothends_timers_due on bothends_timers (due_at);
