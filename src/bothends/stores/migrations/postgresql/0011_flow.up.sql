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
        execute 'grant ' || given.what || ' on {s}.timers to ' || given.who;
    end loop;
end $$;
