-- Named timers. Firing one deletes its row and adds its event to the outbox, in one transaction.
create table {s}.timers (
    source text not null,
    name text not null,
    due_at timestamptz not null,
    latest_at timestamptz,                   -- setting it again never moves it beyond this
    id text not null, type text not null, topic text not null, key bytea, body bytea,
    content_type text, time text not null, version int not null, attributes text, headers bytea,
    primary key (source, name)
);
create index on {s}.timers (due_at);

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
