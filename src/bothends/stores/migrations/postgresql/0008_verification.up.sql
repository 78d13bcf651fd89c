-- Times in these tables are Unix seconds of a database's clock, since they travel between databases.

-- Producers

-- Published events, one row for each page and topic. Rows are only added, listed in a manifest once, and purged.
create table {s}.kept (
    id bigint generated always as identity primary key,
    source text not null,
    topic text not null,
    at double precision not null,            -- soon after the broker had confirmed them
    count int not null,                      -- 0: the page of an empty manifest
    size int not null,                       -- bytes of events
    manifest bigint,                         -- number of the manifest that lists it; null: none yet; 0: the topic has none
    pages int not null default 0,            -- how many pages that manifest has
    ids bytea not null,                      -- JSON object: the ids by type
    events bytea not null                    -- MessagePack: the rows as a relay has read them
);
create index on {s}.kept (source, at);
create index on {s}.kept (source, topic, manifest) where manifest > 0;
create index on {s}.kept (id) where manifest is null;

-- The default compression would take longer than publishing does.
do $$
begin
    alter table {s}.kept alter column ids set storage external;
    alter table {s}.kept alter column events set compression lz4;
exception when feature_not_supported then
    alter table {s}.kept alter column ids set storage external, alter column events set storage external;
end $$;

-- Numbers the manifests of each topic, without gaps.
create table {s}.kept_topics (
    source text not null,
    topic text not null,
    outbox text not null,                    -- random: tells this outbox from others with the same source
    began double precision not null,
    listed bigint not null default 0,        -- number of the newest manifest
    added bigint not null default 0,         -- number of the newest one that was added to the outbox
    listed_at double precision not null,
    busy_at double precision not null,       -- when a manifest last had events
    ended boolean not null default false,    -- the newest manifest says that no other need follow
    primary key (source, topic)
);

-- Consumers

-- Inbox rows written up to this time may have been purged. 0: none was.
alter table {s}.consumers add column purged_until double precision not null default 0;
update {s}.consumers c set purged_until = coalesce((
    select extract(epoch from min(i.changed_at)) from {s}.inbox i where i.consumer = c.id and i.state = 'p'), 0);

-- Which manifests a consumer has received from one outbox for one topic.
create table {s}.sources (
    id bigint generated always as identity primary key,
    consumer bigint not null,
    topic text not null,
    source text not null,
    outbox text not null,
    epoch text not null,                     -- changes if the producer's database is restored or copied
    began double precision not null,         -- when the outbox began to keep this topic
    number bigint not null,                  -- of the newest manifest
    gaps text not null default '[]',         -- JSON array of [first, last, since]: manifests that have not come
    since double precision not null,         -- the manifests so far list the events of this time
    until double precision not null,
    stated double precision not null default 0,   -- until, as the newest manifest states it
    ended boolean not null default false,
    unverified bigint not null default 0,    -- absent events that the consumer may have skipped, or its inbox forgotten
    quiet_since double precision not null,   -- since when workers have listened, and no manifest has come
    checked_at double precision not null,
    unique (consumer, topic, source, outbox, epoch)
);

-- Manifests with events that the inbox does not have. The row is deleted when it has them all.
create table {s}.manifests (
    id bigint generated always as identity primary key,
    consumer bigint not null,
    origin bigint not null,                  -- the row of sources
    number bigint not null,
    since double precision not null,         -- when the first of the events was published
    count int not null,
    missing boolean not null default false,  -- false: the consumer has not read that far yet
    pages bytea not null                     -- JSON array of [time, ids by type]
);
alter table {s}.manifests alter column pages set storage external;
create index on {s}.manifests (consumer, missing, id);

-- Events without an inbox row that are not missing: an upcaster has dropped them, or an operator has skipped or dismissed them.
create table {s}.dropped (
    consumer bigint not null,
    id text not null,
    source text not null,
    at double precision not null,
    primary key (consumer, id, source)
);
create index on {s}.dropped (consumer, at);

-- For a resend of a key with many later events: how far the inbox has them.
create table {s}.resent_keys (
    consumer bigint not null,
    resend text not null,
    topic text not null,
    key bytea not null,
    probes int not null,                     -- how many of the key's probes have come, without a gap
    newest bigint not null,                  -- the place of the newest event that the inbox has; 0: it has none
    at double precision not null,
    primary key (consumer, resend, topic, key)
);

-- Workers and relays use these tables, so each role gets on them what it has on runs or on relays.
do $$
declare
    given record;
begin
    for given in
        select distinct privilege_type as what, case grantee when 0 then 'public' else grantee::regrole::text end as who
        from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        where oid in ('{s}.runs'::regclass, '{s}.relays'::regclass)
    loop
        execute 'grant ' || given.what
            || ' on {s}.kept, {s}.kept_topics, {s}.sources, {s}.manifests, {s}.dropped, {s}.resent_keys to ' || given.who;
    end loop;
end $$;
