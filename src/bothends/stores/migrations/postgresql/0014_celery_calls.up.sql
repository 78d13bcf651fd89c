-- One row for each Celery call that a relay has taken from the outbox. The states are explained in stores/celery_calls/.
create table {s}.celery_calls (
    id text primary key,                     -- the header bothends_call, which is also the id of the outbox row
    task_id text not null,
    task text not null,
    queue text not null,                     -- `(exchange NAME)` if the application does not know where the call is routed
    state text not null,                     -- waiting | held | sent | arrived | started | dead | ended
    message bytea,                           -- null once the call has ended
    stamps text,                             -- the stamped headers by which the call can be revoked
    caused_by text,                          -- the id of the message whose handler has made the call
    due_at timestamptz not null,             -- when the task should have started
    deadline timestamptz not null,           -- when a relay looks at the row next; for a sent call, when it was sent
    changed_at timestamptz not null,         -- when it entered its state
    attempts int not null default 0,         -- how often the broker has not accepted it
    refusals int not null default 0,         -- how often the broker has called it invalid or unroutable
    note text,                               -- why it is held, or how it has ended
    worker text,                             -- the name of the Celery worker at which it has last arrived
    deliveries int not null default 0,
    starts int not null default 0,
    uses_inbox boolean not null default false,
    revoked boolean not null default false,
    failed boolean not null default false,   -- true if Celery has recorded the failure, and so counted it for a chord
    letter text                              -- the message_id of its dead letter
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000);
create index celery_calls_deadline on {s}.celery_calls (state, deadline);
create index celery_calls_task on {s}.celery_calls (task_id);
create index celery_calls_sent on {s}.celery_calls (queue, deadline) where state = 'sent';
create index celery_calls_stamped on {s}.celery_calls (id) where stamps is not null;
create index celery_calls_cause on {s}.celery_calls (caused_by) where caused_by is not null;

-- The queues that Celery workers with bothends read, or have read in the last seven days.
create table {s}.celery_workers (
    queue text not null,
    name text not null,
    live_until timestamptz not null,
    busy_until timestamptz not null,         -- until then, messages may be waiting unread in the worker's socket
    primary key (queue, name)
);

-- Workers and relays use the new tables, so each role gets on them what it has on inbox or on relays.
do $$
declare
    given record;
begin
    for given in
        select distinct privilege_type as what, case grantee when 0 then 'public' else grantee::regrole::text end as who
        from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        where oid in ('{s}.inbox'::regclass, '{s}.relays'::regclass)
    loop
        execute 'grant ' || given.what || ' on {s}.celery_calls, {s}.celery_workers to ' || given.who;
    end loop;
end $$;
