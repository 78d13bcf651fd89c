-- The columns are explained in the migration for PostgreSQL.
create table bothends_kept (
    id integer primary key autoincrement,
    source text not null,
    topic text not null,
    at real not null,
    count integer not null,
    size integer not null,
    manifest integer,
    pages integer not null default 0,
    ids blob not null,
    events blob not null
) strict;
create index bothends_kept_at on bothends_kept (source, at);
create index bothends_kept_manifest on bothends_kept (source, topic, manifest) where manifest > 0;
create index bothends_kept_unlisted on bothends_kept (id) where manifest is null;

create table bothends_kept_topics (
    source text not null,
    topic text not null,
    outbox text not null,
    began real not null,
    listed integer not null default 0,
    added integer not null default 0,
    listed_at real not null,
    busy_at real not null,
    ended integer not null default 0,
    primary key (source, topic)
) strict;

alter table bothends_consumers add column purged_until real not null default 0;
update bothends_consumers as c set purged_until = coalesce((
    select min(i.changed_at) from bothends_inbox i where i.consumer = c.id and i.state = 'p'), 0);

create table bothends_sources (
    id integer primary key autoincrement,
    consumer integer not null,
    topic text not null,
    source text not null,
    outbox text not null,
    epoch text not null,
    began real not null,
    number integer not null,
    gaps text not null default '[]',
    since real not null,
    until real not null,
    stated real not null default 0,
    ended integer not null default 0,
    unverified integer not null default 0,
    quiet_since real not null,
    checked_at real not null,
    unique (consumer, topic, source, outbox, epoch)
) strict;

create table bothends_manifests (
    id integer primary key autoincrement,
    consumer integer not null,
    origin integer not null,
    number integer not null,
    since real not null,
    count integer not null,
    missing integer not null default 0,
    pages blob not null
) strict;
create index bothends_manifests_consumer on bothends_manifests (consumer, missing, id);

create table bothends_dropped (
    consumer integer not null,
    id text not null,
    source text not null,
    at real not null,
    primary key (consumer, id, source)
) strict;
create index bothends_dropped_at on bothends_dropped (consumer, at);

create table bothends_resent_keys (
    consumer integer not null,
    resend text not null,
    topic text not null,
    key blob not null,
    probes integer not null,
    newest integer not null,
    at real not null,
    primary key (consumer, resend, topic, key)
) strict;
