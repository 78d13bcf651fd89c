-- The calls of Django's tasks whose results are kept. Until a call has ended, the inbox and the start markers tell its status.
-- Times are Unix seconds of the database's clock.
create table {s}.tasks (
    id text not null,
    source text not null,
    consumer text not null,                  -- <service>.tasks.<queue>, without a group prefix
    topic text not null,
    call text not null,                      -- JSON: the task, its arguments, and when it was enqueued
    state text not null default 'open',      -- open | cancelled (its message is still to come) | ended
    outcome text,                            -- JSON: status, attempts, errors, times and the return value
    unique_key bytea,                        -- set while equal calls may join this one
    due double precision not null,
    keep_s double precision not null,
    check_at double precision not null,      -- then a purge deletes it if it has ended, and else asks the inbox
    primary key (id, source)
);
create index on {s}.tasks (check_at);
create index on {s}.tasks (unique_key, due) where unique_key is not null;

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
        execute 'grant ' || given.what || ' on {s}.tasks to ' || given.who;
    end loop;
end $$;

-- The call of a handler that runs under this marker, as JSON; empty if that is not known. These columns change only the catalog.
alter table {s}.runs add column call text not null default '';
-- Lets a command tell at one look whether a worker lives. Null for workers of earlier releases.
alter table {s}.sessions add column renewed timestamptz;
-- The call that runs for long on this session, under the start marker `run` with several messages.
alter table {s}.sessions add column run bigint, add column call text not null default '';
