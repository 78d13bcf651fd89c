-- One row for each connection on which handlers run. Its worker counts `beat` up, and others end a session whose count stands
-- still. Unlogged: a renewal writes no log and waits for no standby, and after a crash of the server no session is left anyway.
create unlogged table {s}.sessions (
    name text primary key,
    beat bigint not null,
    lease_s double precision not null
);

-- Workers and relays use it, so each role gets on it what it has on runs or on relays.
do $$
declare
    given record;
begin
    for given in
        select distinct privilege_type as what, case grantee when 0 then 'public' else grantee::regrole::text end as who
        from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        where oid in ('{s}.runs'::regclass, '{s}.relays'::regclass)
    loop
        execute 'grant ' || given.what || ' on {s}.sessions to ' || given.who;
    end loop;
end $$;

-- Crashes that were charged to no message, because the suspect no longer ran alone. This changes only the catalog.
alter table {s}.runs add column lapses int not null default 0;
