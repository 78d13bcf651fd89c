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

alter table bothends_blocked_keys add column line text;
alter table bothends_blocked_keys add column turn integer;
create index bothends_blocked_keys_lines on bothends_blocked_keys (consumer, line, turn)
    where state = 'waiting' and line is not null;
create index bothends_blocked_keys_failing on bothends_blocked_keys (consumer) where state <> 'waiting';
create index bothends_parked_waiting on bothends_parked (consumer) where reason = 'waiting';
create index bothends_parked_failing on bothends_parked (consumer) where reason <> 'waiting';

create table bothends_limit_counters (
    name text primary key,
    slot_at real not null,
    expires real not null,
    turns text not null default '[]'
) strict, without rowid;
alter table bothends_runs add column slots text;
create index bothends_runs_with_slots on bothends_runs (id) where slots is not null;

create table bothends_outages (
    consumer integer not null,
    handler text not null,
    version integer not null,
    state text not null,
    system text not null,
    call text not null,
    since real not null,
    next_at real not null,
    serial integer not null,
    proven integer not null,
    keys text not null,
    probe text not null,
    probes integer not null,
    pace integer not null,
    primary key (consumer, handler)
) strict;

alter table bothends_effects add column key_digest blob;
alter table bothends_inbox add column key_digest blob;
alter table bothends_requests add column key_digest blob;
