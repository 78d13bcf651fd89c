-- The instances of sagas. Times are Unix seconds of the database's clock.
create table {s}.sagas (
    consumer bigint not null,
    key bytea not null,
    id text not null,                        -- begins the ids of its commands, by which their answers find it
    record bytea not null,                   -- MessagePack: state, steps and timeline; its times count from `started`
    format int not null default 1,           -- of the record; code that knows only lower ones leaves the row alone
    started double precision not null,
    status text not null default 'unstarted',   -- unstarted | running | undoing | finished | aborted
    phase text not null default 'unstarted',    -- the types that it waits for, or its status
    fire_at double precision,                -- when workers look at its deadlines next
    alarm_at double precision,               -- from then on `health` reports its `trouble`
    trouble text,
    closed double precision,                 -- set once no answer can change it; a purge counts from there
    primary key (consumer, key)
);
create index sagas_id on {s}.sagas (id);
create index sagas_open on {s}.sagas (consumer, key) where closed is null;
create index sagas_fire on {s}.sagas (consumer, fire_at) where fire_at is not null;
create index sagas_alarm on {s}.sagas (consumer, alarm_at) where alarm_at is not null;
create index sagas_closed on {s}.sagas (consumer, closed) where closed is not null;

-- Workers use it, so each role gets on it what it has on runs or on relays.
do $$
declare
    given record;
begin
    for given in
        select distinct privilege_type as what, case grantee when 0 then 'public' else grantee::regrole::text end as who
        from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        where oid in ('{s}.runs'::regclass, '{s}.relays'::regclass)
    loop
        execute 'grant ' || given.what || ' on {s}.sagas to ' || given.who;
    end loop;
end $$;
