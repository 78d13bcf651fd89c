-- Named timers. Firing one deletes its row and adds its event to the outbox, in one transaction.
create table {s}.timers (
    source text not null,
    name text not null,
    due_at timestamptz not null,
    latest_at timestamptz,                   -- setting it again never moves it beyond this
    moves bigint not null default 0,         -- how often it was set again
    error text,                              -- why the outbox has refused its event; due_at is then the next try
    strict boolean not null default false,
    id text not null, type text not null, topic text not null, key bytea, body bytea,
    content_type text, time text not null, version int not null, attributes text, headers bytea,
    primary key (source, name)
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000);   -- each row dies, and leaves index entries
create index on {s}.timers (due_at);
create index on {s}.timers (key, due_at) where key is not null;
create index on {s}.timers (source) where error is not null;

-- A role that may add events may set and cancel timers.
do $$
declare
    who text;
begin
    for who in
        select case grantee when 0 then 'public' else grantee::regrole::text end
        from pg_class, aclexplode(relacl) where oid = '{s}.outbox'::regclass and privilege_type = 'INSERT'
    loop
        execute 'grant select, insert, update, delete on {s}.timers to ' || who;
    end loop;
end $$;

-- Ties a result, an error or a reply to its message's key and topic, for `bothends erase`.
-- The inbox is locked before all other tables, as by a worker's transaction. Else each busy worker would deadlock with this.
alter table {s}.inbox add column key_digest bytea;
alter table {s}.effects add column key_digest bytea;
alter table {s}.requests add column key_digest bytea;

-- A key in the state 'waiting' stands in a named line, ordered by turn. Its messages have the reason 'waiting'.
alter table {s}.blocked_keys add column line text, add column turn bigint;
create index blocked_keys_lines on {s}.blocked_keys (consumer, line, turn) where state = 'waiting' and line is not null;
create index blocked_keys_failing on {s}.blocked_keys (consumer) where state <> 'waiting';
create index parked_waiting on {s}.parked (consumer) where reason = 'waiting';
create index parked_failing on {s}.parked (consumer) where reason <> 'waiting';

-- One row for each limit and value that was used lately. Times are Unix seconds.
create table {s}.limit_counters (
    name text primary key,                   -- the limit's name, and a hash of the value
    slot_at double precision not null,       -- the latest slot that was given out
    expires double precision not null,
    turns text not null default '[]'         -- when each consumer was served and refused; see core/limit_turns.py
) with (fillfactor = 50);
-- The counters of which this run has a slot of running=, as a JSON array.
alter table {s}.runs add column slots text;
create index runs_with_slots on {s}.runs (id) where slots is not null;

-- The circuit breaker of a handler whose runs have found another system unavailable. See core/circuit.py.
create table {s}.outages (
    consumer bigint not null,
    handler text not null,                   -- the type of its events, or the name of a task
    version bigint not null,                 -- grows with each change
    state text not null,                     -- closed | open | resuming
    system text not null,
    call text not null,                      -- the name of the ctx.once that has failed
    since float8 not null,                   -- Unix seconds, like next_at
    next_at float8 not null,
    serial bigint not null,
    proven bigint not null,
    keys text not null,                      -- digests of the keys that have failed since the last success
    probe text not null,                     -- the key that may run while it is open
    probes int not null,
    pace int not null,
    primary key (consumer, handler)
);

-- An operator may now change single rows of the outbox. A publication of updates or deletes, as one of all tables is, refuses
-- that without a replica identity. Where there is no such publication, the outbox is not locked.
-- If it publishes by the partition root, subscribers go by the parent's identity, and stop at a change without one.
do $$
declare
    lacking regclass;
begin
    for lacking in
        select c.oid from pg_class c left join pg_inherits i on i.inhrelid = c.oid join pg_namespace n on n.oid = c.relnamespace
        where '{s}.outbox'::regclass in (c.oid, i.inhparent) and c.relreplident in ('d', 'n') and exists (
            select from pg_publication_tables t join pg_publication p using (pubname)
            where (p.pubupdate or p.pubdelete) and t.schemaname = n.nspname and t.tablename in (c.relname, 'outbox'))
        order by c.relname
    loop
        execute 'alter table ' || lacking::text || ' replica identity full';
    end loop;
end $$;

-- Workers and relays use the new tables, so each role gets on them what it has on runs or on relays.
do $$
declare
    given record;
begin
    for given in
        select distinct privilege_type as what, case grantee when 0 then 'public' else grantee::regrole::text end as who
        from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        where oid in ('{s}.runs'::regclass, '{s}.relays'::regclass)
    loop
        execute 'grant ' || given.what || ' on {s}.outages, {s}.timers, {s}.limit_counters to ' || given.who;
    end loop;
end $$;
