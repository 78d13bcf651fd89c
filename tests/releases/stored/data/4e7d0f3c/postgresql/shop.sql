SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

CREATE SCHEMA bothends;
CREATE FUNCTION bothends.dead_count(died timestamp with time zone, whose bigint, cause text, more bigint) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
declare
    its_hour bigint := coalesce(floor(extract(epoch from died) / 3600), 0);
begin
    with merged as (
        delete from "bothends".dead_counts where id = any(array(
            select id from "bothends".dead_counts where hour = its_hour and consumer = whose and fingerprint = cause
            for update skip locked))
        returning letters)
    insert into "bothends".dead_counts (hour, consumer, fingerprint, letters)
    select its_hour, whose, cause, more + coalesce(sum(letters), 0) from merged having more + coalesce(sum(letters), 0) <> 0;
end $$;
CREATE FUNCTION bothends.dead_counted() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
begin
    if tg_op = 'TRUNCATE' then
        delete from "bothends".dead_counts;
    end if;
    if tg_op in ('UPDATE', 'DELETE') then
        perform "bothends".dead_count(null, consumer, fingerprint, -count(*)) from was where state = 'open'
        group by consumer, fingerprint;
    end if;
    if tg_op in ('UPDATE', 'INSERT') then
        perform "bothends".dead_count(null, consumer, fingerprint, count(*)) from became where state = 'open'
        group by consumer, fingerprint;
    end if;
    if tg_op = 'INSERT' then
        perform "bothends".dead_count(min(at), consumer, fingerprint, count(*)) from became
        group by consumer, fingerprint, floor(extract(epoch from at) / 3600);
    elsif tg_op = 'UPDATE' and found then
        perform "bothends".dead_count(clock_timestamp(), consumer, fingerprint, count(*)) from became
        where state = 'open' and id = any(array(select id from was where state = 'redriven')) group by consumer, fingerprint;
    end if;
    return null;
end $$;
CREATE FUNCTION bothends.held_heads() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET jit TO 'off'
    AS $$
begin
    if pg_trigger_depth() > 1 then
        return null;  -- called for an update of this function itself
    end if;
    update "bothends".held h set next_at = null
    from (select distinct lane, topic, key from changed where key is not null) k
    cross join lateral (
        select t.seq from "bothends".held t
        where t.lane = k.lane and t.topic = k.topic and t.key = k.key and t.next_at is not null
          and (t.passed or t.state not in ('retrying', 'behind') or exists (select from "bothends".held b where b.lane = t.lane
            and b.topic = t.topic and b.key = t.key and not b.passed and b.seq < t.seq)) offset 0) other
    where h.seq = other.seq;
    update "bothends".held h set next_at = clock_timestamp()
    from (select distinct lane, topic, key from changed where key is not null) k
    cross join lateral (
        select t.seq, t.state, t.next_at from "bothends".held t
        where t.lane = k.lane and t.topic = k.topic and t.key = k.key and not t.passed order by t.seq limit 1) head
    where h.seq = head.seq and head.state in ('retrying', 'behind') and head.next_at is null;
    update "bothends".held h set next_at = clock_timestamp()
    from (select seq from changed where key is null) c
    cross join lateral (
        select t.seq from "bothends".held t where t.seq = c.seq and not t.passed and t.state in ('retrying', 'behind')
          and t.next_at is null offset 0) own
    where h.seq = own.seq;
    return null;
end $$;
CREATE FUNCTION bothends.inbox_add_new(p_consumer bigint, p_sources text[], p_ids text[], p_hashes bytea[]) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
declare
    v_setting text;
begin
    v_setting := set_config('bothends.checked_id', p_ids[1], true);
    insert into "bothends".inbox (consumer, source, id, hash) select p_consumer, unnest(p_sources), unnest(p_ids), unnest(p_hashes);
    v_setting := set_config('bothends.checked_id', '', true);
    return true;
exception when unique_violation then
    return false;
end $$;
CREATE FUNCTION bothends.inbox_admit(p_consumer bigint, p_sources text[], p_ids text[], p_hashes bytea[], p_lock_timeout text, p_lease text, p_most integer, OUT transaction text, OUT sources text[], OUT ids text[], OUT topics text[], OUT keyed boolean[], OUT keys bytea[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
declare
    v_fresh int;
begin
    perform set_config('lock_timeout', coalesce(p_lock_timeout, current_setting('lock_timeout')), true),
            set_config('idle_in_transaction_session_timeout', p_lease, true), set_config('tcp_user_timeout', p_lease, true);
    if cardinality(p_ids) = 0 then
        transaction := pg_current_xact_id();
    elsif cardinality(p_ids) >= 10 and "bothends".inbox_add_new(p_consumer, p_sources, p_ids, p_hashes) then
        transaction := pg_current_xact_id();
    else
        with admitted as (
            insert into "bothends".inbox as i (consumer, source, id, hash)
            select p_consumer, n.source, n.id, n.hash from unnest(p_sources, p_ids, p_hashes) as n (source, id, hash)
            on conflict do nothing returning i.source, i.id)
        select count(*), array_agg(a.source), array_agg(a.id) into v_fresh, sources, ids from admitted a;
        transaction := coalesce(pg_current_xact_id_if_assigned()::text, '');
        if v_fresh = cardinality(p_ids) then
            sources := null;
            ids := null;
        else
            sources := coalesce(sources, '{}');
            ids := coalesce(ids, '{}');
        end if;
    end if;
    select coalesce(array_agg(b.topic), '{}'), coalesce(array_agg(b.keyed), '{}'), coalesce(array_agg(b.key), '{}')
        into topics, keyed, keys
        from (select w.topic, w.keyed, w.key from "bothends".blocked_keys w where w.consumer = p_consumer limit p_most + 1) b;
    if cardinality(keys) > p_most then
        keys := null;
    end if;
end $$;
CREATE FUNCTION bothends.inbox_commit() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
begin
    if current_setting('bothends.commit', true) is distinct from pg_current_xact_id()::text then
        raise exception using errcode = 'BE001',
            message = 'this transaction belongs to a bothends worker, which commits it after the handler has returned',
            hint = 'Remove COMMIT from the handler.';
    end if;
    return null;
end $$;
CREATE FUNCTION bothends.inbox_commit_check(p_run bigint, p_last boolean, p_transaction text) RETURNS void
    LANGUAGE plpgsql
    AS $$
begin
    if p_transaction <> '' and p_transaction <> pg_current_xact_id()::text then
        raise exception using errcode = 'BE001', message = 'this is not the transaction that the bothends worker began';
    end if;
    if p_last then
        delete from "bothends".runs where id = p_run and not voided;
    else
        perform 1 from "bothends".runs where id = p_run and not voided;
    end if;
    if p_run is not null and not found then
        raise exception using errcode = 'BE002', message = 'the start mark of this bothends worker is gone';
    end if;
    perform set_config('bothends.commit', pg_current_xact_id()::text, true);
end $$;
CREATE FUNCTION bothends.lane(key bytea, seq bigint) RETURNS integer
    LANGUAGE sql IMMUTABLE PARALLEL SAFE
    RETURN (COALESCE(get_byte(sha256(key), 0), ((seq & (63)::bigint))::integer) & 63);
CREATE FUNCTION bothends.outbox_add(p_strict boolean, p_given boolean, p_id text, p_source text, p_type text, p_topic text, p_key bytea, p_body bytea, p_content_type text, p_time text, p_version integer, p_attributes text, p_headers bytea, p_deliver_at timestamp with time zone) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
begin
    if p_strict and p_key is not null then
        perform pg_advisory_xact_lock(hashtextextended('"bothends".outbox key ' || p_topic || ' ' || encode(p_key, 'hex'), 0));
    end if;
    if p_given then
        if exists (select from "bothends".outbox o where o.id = p_id and o.source = p_source) then
            return false;  -- an event whose id was made by add
        end if;
        if current_setting('transaction_isolation') like 'read %' then
            insert into "bothends".given_ids (id, source) values (p_id, p_source) on conflict do nothing;
            if not found then
                return false;
            end if;
        else  -- with an old snapshot ON CONFLICT would fail the whole transaction on a row that it cannot see
            begin
                insert into "bothends".given_ids (id, source) values (p_id, p_source);
            exception
                when unique_violation then return false;
            end;
        end if;
    end if;
    insert into "bothends".outbox (id, source, type, topic, key, body, content_type, time, version, attributes, headers,
        deliver_at)
    values (p_id, p_source, p_type, p_topic, p_key, p_body, p_content_type, p_time, p_version, p_attributes,
        p_headers, p_deliver_at)
    on conflict do nothing;  -- a handler that runs again adds events with the same ids
    return true;
end $$;
CREATE FUNCTION bothends.outbox_fit(p_lanes bigint, p_target pg_snapshot, p_hwm bigint, p_rows integer, p_bytes bigint) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
    if (select coalesce(sum(octet_length(b.body)), 0) < p_bytes from (
            select o.body from "bothends".outbox o
            where o.seq > p_hwm and (p_lanes = -1 or ((p_lanes >> "bothends".lane(o.key, o.seq)) & 1) <> 0)
              and (p_target is null or pg_visible_in_snapshot(o.xid, p_target))
            order by o.seq limit p_rows) b) then
        return p_rows;
    end if;
    return (select count(*) from (
        select sum(w.bytes) over (order by w.seq rows unbounded preceding) - w.bytes as before from (
            select o.seq, coalesce(octet_length(o.body), 0) as bytes from "bothends".outbox o
            where o.seq > p_hwm and (p_lanes = -1 or ((p_lanes >> "bothends".lane(o.key, o.seq)) & 1) <> 0)
              and (p_target is null or pg_visible_in_snapshot(o.xid, p_target))
            order by o.seq limit p_rows) w) z
        where z.before < p_bytes);
end $$;
CREATE SEQUENCE bothends.outbox_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
SET default_tablespace = '';

CREATE TABLE bothends.outbox (
    seq bigint DEFAULT nextval('bothends.outbox_seq'::regclass) NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer DEFAULT 1 NOT NULL,
    attributes text,
    headers bytea,
    deliver_at timestamp with time zone
)
PARTITION BY LIST ((((seq / 1048576) % (3)::bigint)));
CREATE FUNCTION bothends.outbox_late(p_lanes bigint, p_running xid8[], p_xmax xid8, p_target pg_snapshot, p_hwm bigint, p_after bigint, p_rows integer) RETURNS SETOF bothends.outbox
    LANGUAGE plpgsql STABLE
    SET enable_seqscan TO 'off'
    SET max_parallel_workers_per_gather TO '0'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
begin
    return query
    select * from "bothends".outbox o
    where (o.xid = any (p_running) or o.xid >= p_xmax)
      and (p_target is null or pg_visible_in_snapshot(o.xid, p_target))
      and o.seq + 0 <= p_hwm and o.seq + 0 > p_after and (p_lanes = -1 or ((p_lanes >> "bothends".lane(o.key, o.seq)) & 1) <> 0)
    order by o.seq + 0 limit p_rows;
end $$;
SET default_table_access_method = heap;

CREATE TABLE bothends.audit (
    id bigint NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    by text NOT NULL,
    reason text DEFAULT ''::text NOT NULL,
    verb text NOT NULL,
    target text NOT NULL,
    detail text DEFAULT '{}'::text NOT NULL
);
ALTER TABLE bothends.audit ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.audit_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.blocked_keys (
    consumer bigint NOT NULL,
    topic text NOT NULL,
    keyed boolean NOT NULL,
    key bytea NOT NULL,
    state text DEFAULT 'retrying'::text NOT NULL,
    next_at timestamp with time zone NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    lease_until timestamp with time zone,
    worker text DEFAULT ''::text NOT NULL,
    since timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    line text,
    turn bigint
);
CREATE TABLE bothends.celery_calls (
    id text NOT NULL,
    task_id text NOT NULL,
    task text NOT NULL,
    queue text NOT NULL,
    state text NOT NULL,
    message bytea,
    stamps text,
    caused_by text,
    due_at timestamp with time zone NOT NULL,
    deadline timestamp with time zone NOT NULL,
    changed_at timestamp with time zone NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    refusals integer DEFAULT 0 NOT NULL,
    note text,
    worker text,
    deliveries integer DEFAULT 0 NOT NULL,
    starts integer DEFAULT 0 NOT NULL,
    uses_inbox boolean DEFAULT false NOT NULL,
    revoked boolean DEFAULT false NOT NULL,
    failed boolean DEFAULT false NOT NULL,
    letter text
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='5000');
CREATE TABLE bothends.celery_workers (
    queue text NOT NULL,
    name text NOT NULL,
    live_until timestamp with time zone NOT NULL,
    busy_until timestamp with time zone NOT NULL
);
CREATE TABLE bothends.consumer_hours (
    consumer bigint NOT NULL,
    hour bigint NOT NULL,
    handled bigint NOT NULL,
    copies bigint NOT NULL,
    redelivered bigint NOT NULL
);
CREATE TABLE bothends.consumers (
    id bigint NOT NULL,
    name text NOT NULL,
    group_name text NOT NULL,
    former text DEFAULT '[]'::text NOT NULL,
    database text DEFAULT ''::text NOT NULL,
    service text NOT NULL,
    owner text DEFAULT ''::text NOT NULL,
    started_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    start_at text DEFAULT ''::text NOT NULL,
    topics text DEFAULT '[]'::text NOT NULL,
    broker text DEFAULT ''::text NOT NULL,
    topic_ids text DEFAULT '{}'::text NOT NULL,
    paused boolean DEFAULT false NOT NULL,
    parked_full boolean DEFAULT false NOT NULL,
    seen_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    processed bigint DEFAULT 0 NOT NULL,
    purged_until double precision DEFAULT 0 NOT NULL
);
ALTER TABLE bothends.consumers ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.consumers_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.dead_counts (
    id bigint NOT NULL,
    hour bigint NOT NULL,
    consumer bigint NOT NULL,
    fingerprint text NOT NULL,
    letters bigint NOT NULL
);
ALTER TABLE bothends.dead_counts ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.dead_counts_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.dead_holds (
    consumer bigint NOT NULL,
    fingerprint text NOT NULL,
    note text NOT NULL,
    by text NOT NULL,
    until double precision NOT NULL
);
CREATE SEQUENCE bothends.parked_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE bothends.dead_letters (
    id bigint NOT NULL,
    consumer bigint NOT NULL,
    owner text DEFAULT ''::text NOT NULL,
    state text DEFAULT 'open'::text NOT NULL,
    reason text NOT NULL,
    fingerprint text NOT NULL,
    error text DEFAULT ''::text NOT NULL,
    source text DEFAULT ''::text NOT NULL,
    message_id text DEFAULT ''::text NOT NULL,
    type text DEFAULT ''::text NOT NULL,
    hash bytea,
    edited_hash bytea,
    topic text NOT NULL,
    record_log text NOT NULL,
    record_partition integer NOT NULL,
    record_offset bigint NOT NULL,
    timestamp_ms bigint DEFAULT '-1'::integer NOT NULL,
    keyed boolean DEFAULT false NOT NULL,
    key bytea,
    record_key bytea,
    "position" bigint DEFAULT nextval('bothends.parked_seq'::regclass) NOT NULL,
    body bytea,
    headers bytea NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    crashes integer DEFAULT 0 NOT NULL,
    redrives integer DEFAULT 0 NOT NULL,
    history text DEFAULT '[]'::text NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    changed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
ALTER TABLE bothends.dead_letters ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.dead_letters_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.delayed (
    seq bigint NOT NULL,
    lane smallint NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer NOT NULL,
    attributes text,
    headers bytea,
    deliver_at timestamp with time zone NOT NULL
);
CREATE TABLE bothends.dropped (
    consumer bigint NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    at double precision NOT NULL
);
CREATE TABLE bothends.effects (
    consumer bigint NOT NULL,
    source text NOT NULL,
    message_id text NOT NULL,
    name text NOT NULL,
    state text NOT NULL,
    key text NOT NULL,
    result bytea,
    error text DEFAULT ''::text NOT NULL,
    runs integer DEFAULT 1 NOT NULL,
    worker text DEFAULT ''::text NOT NULL,
    lease_until timestamp with time zone,
    decided_by text,
    started_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    changed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    key_digest bytea,
    outputs bytea
);
CREATE TABLE bothends.given_ids (
    id text NOT NULL,
    source text NOT NULL,
    given_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.group_members (
    group_name text NOT NULL,
    name text NOT NULL,
    token text NOT NULL,
    topics text NOT NULL,
    seen double precision NOT NULL
)
WITH (fillfactor='50');
CREATE TABLE bothends.group_positions (
    group_name text NOT NULL,
    log text NOT NULL,
    number integer NOT NULL,
    topic text NOT NULL,
    "position" bigint NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    member text DEFAULT ''::text NOT NULL
)
WITH (fillfactor='50');
CREATE TABLE bothends.held (
    seq bigint NOT NULL,
    lane smallint NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer NOT NULL,
    attributes text,
    headers bytea,
    state text NOT NULL,
    passed boolean DEFAULT false NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    next_at timestamp with time zone,
    reason text DEFAULT ''::text NOT NULL,
    error text DEFAULT ''::text NOT NULL,
    owner_request text,
    held_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.inbox (
    consumer bigint NOT NULL,
    source text NOT NULL,
    id text NOT NULL,
    state "char" DEFAULT 'p'::"char" NOT NULL,
    hash bytea NOT NULL,
    changed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    result bytea,
    expires double precision,
    key_digest bytea
);
CREATE TABLE bothends.kept (
    id bigint NOT NULL,
    source text NOT NULL,
    topic text NOT NULL,
    at double precision NOT NULL,
    count integer NOT NULL,
    size integer NOT NULL,
    manifest bigint,
    pages integer DEFAULT 0 NOT NULL,
    ids bytea NOT NULL,
    events bytea NOT NULL
);
ALTER TABLE ONLY bothends.kept ALTER COLUMN ids SET STORAGE EXTERNAL;
ALTER TABLE ONLY bothends.kept ALTER COLUMN events SET COMPRESSION lz4;
ALTER TABLE bothends.kept ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.kept_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.kept_topics (
    source text NOT NULL,
    topic text NOT NULL,
    outbox text NOT NULL,
    began double precision NOT NULL,
    listed bigint DEFAULT 0 NOT NULL,
    added bigint DEFAULT 0 NOT NULL,
    listed_at double precision NOT NULL,
    busy_at double precision NOT NULL,
    ended boolean DEFAULT false NOT NULL
);
CREATE TABLE bothends.limit_counters (
    name text NOT NULL,
    slot_at double precision NOT NULL,
    expires double precision NOT NULL,
    turns text DEFAULT '[]'::text NOT NULL
)
WITH (fillfactor='50');
CREATE TABLE bothends.manifests (
    id bigint NOT NULL,
    consumer bigint NOT NULL,
    origin bigint NOT NULL,
    number bigint NOT NULL,
    since double precision NOT NULL,
    count integer NOT NULL,
    missing boolean DEFAULT false NOT NULL,
    pages bytea NOT NULL
);
ALTER TABLE ONLY bothends.manifests ALTER COLUMN pages SET STORAGE EXTERNAL;
ALTER TABLE bothends.manifests ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.manifests_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.meta (
    name text NOT NULL,
    value text NOT NULL
);
CREATE TABLE bothends.outages (
    consumer bigint NOT NULL,
    handler text NOT NULL,
    version bigint NOT NULL,
    state text NOT NULL,
    system text NOT NULL,
    call text NOT NULL,
    since double precision NOT NULL,
    next_at double precision NOT NULL,
    serial bigint NOT NULL,
    proven bigint NOT NULL,
    keys text NOT NULL,
    probe text NOT NULL,
    probes integer NOT NULL,
    pace integer NOT NULL
);
CREATE TABLE bothends.outbox_0 (
    seq bigint DEFAULT nextval('bothends.outbox_seq'::regclass) NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer DEFAULT 1 NOT NULL,
    attributes text,
    headers bytea,
    deliver_at timestamp with time zone
);
CREATE TABLE bothends.outbox_1 (
    seq bigint DEFAULT nextval('bothends.outbox_seq'::regclass) NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer DEFAULT 1 NOT NULL,
    attributes text,
    headers bytea,
    deliver_at timestamp with time zone
);
CREATE TABLE bothends.outbox_2 (
    seq bigint DEFAULT nextval('bothends.outbox_seq'::regclass) NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer DEFAULT 1 NOT NULL,
    attributes text,
    headers bytea,
    deliver_at timestamp with time zone
);
CREATE TABLE bothends.parked (
    consumer bigint NOT NULL,
    topic text NOT NULL,
    keyed boolean NOT NULL,
    key bytea NOT NULL,
    "position" bigint DEFAULT nextval('bothends.parked_seq'::regclass) NOT NULL,
    source text NOT NULL,
    id text NOT NULL,
    type text NOT NULL,
    hash bytea NOT NULL,
    record_log text NOT NULL,
    record_partition integer NOT NULL,
    record_offset bigint NOT NULL,
    timestamp_ms bigint NOT NULL,
    record_key bytea,
    body bytea,
    headers bytea NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    crashes integer DEFAULT 0 NOT NULL,
    redrives integer DEFAULT 0 NOT NULL,
    dead_letter bigint,
    reason text DEFAULT ''::text NOT NULL,
    error text DEFAULT ''::text NOT NULL,
    history text DEFAULT '[]'::text NOT NULL,
    parked_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.redrive_jobs (
    id bigint NOT NULL,
    request text,
    state text DEFAULT 'running'::text NOT NULL,
    by text NOT NULL,
    reason text NOT NULL,
    consumers text DEFAULT '[]'::text NOT NULL,
    fingerprint text NOT NULL,
    decisions text NOT NULL,
    rate double precision,
    stop_after_failures integer,
    total integer DEFAULT 0 NOT NULL,
    waiting integer DEFAULT 0 NOT NULL,
    done integer DEFAULT 0 NOT NULL,
    failed_again integer DEFAULT 0 NOT NULL,
    skipped integer DEFAULT 0 NOT NULL,
    refused integer DEFAULT 0 NOT NULL,
    refusals text DEFAULT '[]'::text NOT NULL,
    paced double precision,
    next_at timestamp with time zone,
    at timestamp with time zone NOT NULL,
    changed_at timestamp with time zone NOT NULL
);
ALTER TABLE bothends.redrive_jobs ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.redrive_jobs_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.redrive_letters (
    job bigint NOT NULL,
    sent integer DEFAULT 0 NOT NULL,
    "position" bigint NOT NULL,
    letter bigint NOT NULL,
    state text NOT NULL,
    redrives integer NOT NULL
);
CREATE TABLE bothends.relay_lanes (
    lane smallint NOT NULL,
    relay bigint,
    CONSTRAINT relay_lanes_lane_check CHECK (((lane >= 0) AND (lane <= 63)))
);
CREATE TABLE bothends.relay_log (
    messages boolean NOT NULL,
    relay bigint,
    ready boolean DEFAULT false NOT NULL,
    slot text DEFAULT ''::text NOT NULL,
    published text DEFAULT ''::text NOT NULL,
    "position" pg_lsn
);
CREATE SEQUENCE bothends.relay_progress_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE bothends.relay_progress (
    id bigint DEFAULT nextval('bothends.relay_progress_seq'::regclass) NOT NULL,
    relay bigint NOT NULL,
    lanes bigint NOT NULL,
    hwm bigint NOT NULL,
    snapshot pg_snapshot NOT NULL,
    published bigint DEFAULT 0 NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
)
PARTITION BY LIST ((((id / 65536) % (3)::bigint)));
CREATE TABLE bothends.relay_progress_0 (
    id bigint DEFAULT nextval('bothends.relay_progress_seq'::regclass) NOT NULL,
    relay bigint NOT NULL,
    lanes bigint NOT NULL,
    hwm bigint NOT NULL,
    snapshot pg_snapshot NOT NULL,
    published bigint DEFAULT 0 NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.relay_progress_1 (
    id bigint DEFAULT nextval('bothends.relay_progress_seq'::regclass) NOT NULL,
    relay bigint NOT NULL,
    lanes bigint NOT NULL,
    hwm bigint NOT NULL,
    snapshot pg_snapshot NOT NULL,
    published bigint DEFAULT 0 NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.relay_progress_2 (
    id bigint DEFAULT nextval('bothends.relay_progress_seq'::regclass) NOT NULL,
    relay bigint NOT NULL,
    lanes bigint NOT NULL,
    hwm bigint NOT NULL,
    snapshot pg_snapshot NOT NULL,
    published bigint DEFAULT 0 NOT NULL,
    at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.relays (
    id bigint NOT NULL,
    name text NOT NULL,
    pid integer NOT NULL,
    host text NOT NULL,
    process text DEFAULT ''::text NOT NULL,
    started_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    lease_s double precision NOT NULL,
    lease_until timestamp with time zone NOT NULL,
    state text DEFAULT 'ok'::text NOT NULL,
    detail text DEFAULT ''::text NOT NULL,
    wants text DEFAULT 'poll'::text NOT NULL,
    source text DEFAULT 'poll'::text NOT NULL,
    reason text DEFAULT ''::text NOT NULL
);
ALTER TABLE bothends.relays ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.relays_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.requests (
    id text NOT NULL,
    source text NOT NULL,
    type text NOT NULL,
    hash bytea NOT NULL,
    asked_at timestamp with time zone NOT NULL,
    deadline timestamp with time zone NOT NULL,
    replied_at timestamp with time zone,
    reply_type text,
    reply_version integer,
    reply bytea,
    replies integer DEFAULT 0 NOT NULL,
    key_digest bytea
);
CREATE TABLE bothends.resent_keys (
    consumer bigint NOT NULL,
    resend text NOT NULL,
    topic text NOT NULL,
    key bytea NOT NULL,
    probes integer NOT NULL,
    newest bigint NOT NULL,
    at double precision NOT NULL
);
CREATE TABLE bothends.runs (
    id bigint NOT NULL,
    consumer bigint NOT NULL,
    worker text NOT NULL,
    backend_pid integer NOT NULL,
    messages text NOT NULL,
    alone boolean DEFAULT false NOT NULL,
    crashes integer DEFAULT 0 NOT NULL,
    opened timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    voided boolean DEFAULT false NOT NULL,
    lapses integer DEFAULT 0 NOT NULL,
    by_sessions boolean DEFAULT false NOT NULL,
    call text DEFAULT ''::text NOT NULL,
    slots text
)
WITH (toast_tuple_target='8160');
ALTER TABLE bothends.runs ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.runs_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.sagas (
    consumer bigint NOT NULL,
    key bytea NOT NULL,
    id text NOT NULL,
    record bytea NOT NULL,
    format integer DEFAULT 1 NOT NULL,
    started double precision NOT NULL,
    status text DEFAULT 'unstarted'::text NOT NULL,
    phase text DEFAULT 'unstarted'::text NOT NULL,
    fire_at double precision,
    alarm_at double precision,
    trouble text,
    closed double precision
);
CREATE TABLE bothends.sequences (
    consumer bigint NOT NULL,
    topic text NOT NULL,
    key text NOT NULL,
    reached bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='80');
CREATE UNLOGGED TABLE bothends.sessions (
    name text NOT NULL,
    beat bigint NOT NULL,
    lease_s double precision NOT NULL,
    worker text DEFAULT ''::text NOT NULL,
    renewed timestamp with time zone,
    run bigint,
    call text DEFAULT ''::text NOT NULL
);
CREATE TABLE bothends.sources (
    id bigint NOT NULL,
    consumer bigint NOT NULL,
    topic text NOT NULL,
    source text NOT NULL,
    outbox text NOT NULL,
    epoch text NOT NULL,
    began double precision NOT NULL,
    number bigint NOT NULL,
    gaps text DEFAULT '[]'::text NOT NULL,
    since double precision NOT NULL,
    until double precision NOT NULL,
    stated double precision DEFAULT 0 NOT NULL,
    ended boolean DEFAULT false NOT NULL,
    unverified bigint DEFAULT 0 NOT NULL,
    quiet_since double precision NOT NULL,
    checked_at double precision NOT NULL
);
ALTER TABLE bothends.sources ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.sources_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE bothends.tasks (
    id text NOT NULL,
    source text NOT NULL,
    consumer text NOT NULL,
    topic text NOT NULL,
    call text NOT NULL,
    state text DEFAULT 'open'::text NOT NULL,
    outcome text,
    unique_key bytea,
    due double precision NOT NULL,
    keep_s double precision NOT NULL,
    check_at double precision NOT NULL
);
CREATE TABLE bothends.timers (
    source text NOT NULL,
    name text NOT NULL,
    due_at timestamp with time zone NOT NULL,
    latest_at timestamp with time zone,
    moves bigint DEFAULT 0 NOT NULL,
    error text,
    strict boolean DEFAULT false NOT NULL,
    id text NOT NULL,
    type text NOT NULL,
    topic text NOT NULL,
    key bytea,
    body bytea,
    content_type text,
    "time" text NOT NULL,
    version integer NOT NULL,
    attributes text,
    headers bytea
)
WITH (autovacuum_vacuum_scale_factor='0.02', autovacuum_vacuum_threshold='5000');
CREATE TABLE public.handled (
    n integer NOT NULL,
    consumer text,
    key text,
    name text,
    id text
);
CREATE SEQUENCE public.handled_n_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
ALTER SEQUENCE public.handled_n_seq OWNED BY public.handled.n;
ALTER TABLE ONLY bothends.outbox ATTACH PARTITION bothends.outbox_0 FOR VALUES IN ('0');
ALTER TABLE ONLY bothends.outbox ATTACH PARTITION bothends.outbox_1 FOR VALUES IN ('1');
ALTER TABLE ONLY bothends.outbox ATTACH PARTITION bothends.outbox_2 FOR VALUES IN ('2');
ALTER TABLE ONLY bothends.relay_progress ATTACH PARTITION bothends.relay_progress_0 FOR VALUES IN ('0');
ALTER TABLE ONLY bothends.relay_progress ATTACH PARTITION bothends.relay_progress_1 FOR VALUES IN ('1');
ALTER TABLE ONLY bothends.relay_progress ATTACH PARTITION bothends.relay_progress_2 FOR VALUES IN ('2');
ALTER TABLE ONLY public.handled ALTER COLUMN n SET DEFAULT nextval('public.handled_n_seq'::regclass);
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (1, '2027-01-09 20:41:01.505482+00', 'operator', 'before the upgrade', 'dead discard', 'dead letter 3', '{"consumer": "eu-shop.ledger", "message_id": "01a2fc2e-e003-739d-a505-c7a45ee705ca", "key_released": false}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (2, '2027-01-09 20:41:01.527795+00', 'operator', 'before the upgrade', 'dead edit', 'dead letter 4', '{"message_id": "01a2fc2e-e003-739d-a505-c7a638c9f86e", "hash": "88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc", "edited_hash": "6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (3, '2027-01-09 20:41:01.541635+00', 'operator', 'before the upgrade', 'consumers pause', 'eu-shop.archive', '{}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (4, '2027-01-09 20:41:01.555585+00', 'operator', 'before the upgrade', 'outbox retry', 'event 28', '{"id": "01a2fc2e-e004-700a-9644-8a30dac06e17", "state": "dead"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (5, '2027-01-09 20:41:01.585806+00', 'operator', 'before the upgrade', 'dead redrive', 'redrive job 1', '{"consumers": ["eu-shop.ledger"], "total": 1, "rate": 100.0, "stop_after_failures": null}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (6, '2027-01-09 20:41:01.614689+00', 'operator', 'before the upgrade', 'dead hold', 'cause 85793fc942d84194', '{"consumer": "eu-shop.partner", "until": "2027-01-12T20:41:01Z"}');
INSERT INTO bothends.blocked_keys VALUES (10, 'versions', false, '\x7a233030303030303030303030303030303030303323616330373263626635613732', 'gap', '2027-01-09 20:56:00.402733+00', 0, NULL, '', '2027-01-09 20:41:00.402734+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6a', 'held', '2027-01-09 20:41:00.540016+00', 0, NULL, '', '2027-01-09 20:41:00.540017+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6e', 'held', '2027-01-09 20:41:00.545712+00', 0, NULL, '', '2027-01-09 20:41:00.545713+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6c', 'held', '2027-01-09 20:41:01.073419+00', 1799527261062653, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.517845+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6d', 'retrying', '2027-01-09 20:41:01.364111+00', 1799527261062653, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.521293+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (5, 'partner', true, '\x70', 'retrying', '2027-01-09 20:41:01.370898+00', 1799527261066484, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.528071+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (4, 'mails', true, '\x76', 'retrying', '2027-01-09 20:41:01.552729+00', 1799527260984766, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.507174+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (3, 'orders', true, '\x62', 'retrying', '2027-01-09 20:41:01.578403+00', 1799527261057190, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.501631+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (5, 'partner', true, '\x73', 'retrying', '2027-01-09 20:41:01.625118+00', 1799527261066485, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.541679+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6b', 'retrying', '2027-01-09 20:41:01.630327+00', 1799527261062654, NULL, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:00.561576+00', NULL, NULL);
INSERT INTO bothends.consumer_hours VALUES (10, 499868, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (8, 499868, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (9, 499868, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (7, 499868, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (2, 499868, 11, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (5, 499868, 9, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (4, 499868, 6, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (3, 499868, 13, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (6, 499868, 14, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (1, 499868, 1, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (9, 'eu-shop.replies', 'eu-shop.replies', '[]', '7728910494151335538/16948/"bothends"', 'shop', '', '2027-01-09 20:41:00.249531+00', 'earliest', '["shop.replies"]', '26a01e01503f4e27b58640be67a11d1b', '{"shop.replies": "a77768086cc947108138592a9a817e6a"}', false, false, '2027-01-09 20:41:01.474044+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (10, 'eu-shop.versions', 'eu-shop.versions', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.249553+00', 'earliest', '["versions"]', '26a01e01503f4e27b58640be67a11d1b', '{"versions": "73f50270622540aea21baeac1726baa2"}', false, false, '2027-01-09 20:41:01.476466+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'eu-shop.archive', 'eu-shop.archive', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.24932+00', 'earliest', '["orders"]', '26a01e01503f4e27b58640be67a11d1b', '{"orders": "ec6804c40a55454eb61c1e4e2a377388"}', true, false, '2027-01-09 20:41:01.454976+00', 11, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (11, 'shop.loop', 'shop.loop', '[]', '', 'shop', '', '2027-01-09 20:41:01.62947+00', '', '[]', '', '{}', false, false, '2027-01-09 20:41:01.62947+00', 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'eu-shop.partner', 'eu-shop.partner', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.24944+00', 'earliest', '["partner"]', '26a01e01503f4e27b58640be67a11d1b', '{"partner": "19ecabbe45d2439b933dfcfb6cf6ba78"}', false, false, '2027-01-09 20:41:01.445129+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (8, 'eu-shop.receipts', 'eu-shop.receipts', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.24951+00', 'earliest', '["receipts"]', '26a01e01503f4e27b58640be67a11d1b', '{"receipts": "4a1aa42ce0484eff83ae34729fb0bfac"}', false, false, '2027-01-09 20:41:01.456417+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'eu-shop.mails', 'eu-shop.mails', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.249416+00', 'earliest', '["mails"]', '26a01e01503f4e27b58640be67a11d1b', '{"mails": "ef372b2d53f34d0a8914f3cc23a46719"}', false, false, '2027-01-09 20:41:01.457772+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'eu-shop.ledger', 'eu-shop.ledger', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.249372+00', 'earliest', '["orders"]', '26a01e01503f4e27b58640be67a11d1b', '{"orders": "ec6804c40a55454eb61c1e4e2a377388"}', false, false, '2027-01-09 20:41:01.459747+00', 4, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (6, 'eu-shop.payments', 'eu-shop.payments', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.249462+00', 'earliest', '["payments"]', '26a01e01503f4e27b58640be67a11d1b', '{"payments": "4ab025d339314f23b100c6d260e73110"}', false, false, '2027-01-09 20:41:01.462206+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (7, 'eu-shop.quotes', 'eu-shop.quotes', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.249484+00', 'earliest', '["quotes"]', '26a01e01503f4e27b58640be67a11d1b', '{"quotes": "a3823f8cfe4e4d0c906343e6be03437c"}', false, false, '2027-01-09 20:41:01.471448+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'eu-shop.tick', 'eu-shop.tick', '[]', '7728910494151335538/16948/"bothends"', 'shop', 'team-shop', '2027-01-09 20:41:00.226648+00', 'earliest', '[]', '', '{}', false, false, '2027-01-09 20:41:01.472343+00', 1, 0);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (8, 499868, 3, 'edfa18efae41d515', 4);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (9, 0, 5, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (10, 499868, 5, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (11, 0, 6, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (12, 499868, 6, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (13, 0, 6, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (14, 499868, 6, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (15, 0, 5, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (16, 499868, 5, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (17, 0, 6, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (18, 499868, 6, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (21, 0, 3, 'edfa18efae41d515', 3);
INSERT INTO bothends.dead_holds VALUES (5, '85793fc942d84194', 'before the upgrade', 'operator', 1799786461.599211);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 3, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2fc2e-e003-739d-a505-c7a3cbf8a20d', 'shop.step', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', NULL, 'orders', 'ec6804c40a55454eb61c1e4e2a377388', 1, 6, 1799527260308, true, '\x63', '\x63', 2, '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376133636266386132306492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333630335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016392a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-09T20:41:00.445Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:00.455318+00', '2027-01-09 20:41:00.455318+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 3, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2fc2e-e003-739d-a505-c7a736106203', 'shop.step', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', NULL, 'orders', 'ec6804c40a55454eb61c1e4e2a377388', 0, 3, 1799527260308, true, '\x66', '\x66', 3, '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376137333631303632303392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333835345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016692a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-09T20:41:00.429Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:00.464816+00', '2027-01-09 20:41:00.464816+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 5, 'team-shop', 'open', 'permanent', '85793fc942d84194', 'Permanent: never', 'topic:partner', 'partner:1:2:19ecabbe45d2439b933dfcfb6cf6ba78', 'shop.step', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', NULL, 'partner', '19ecabbe45d2439b933dfcfb6cf6ba78', 1, 2, 1799527260165, true, '\x71', '\x71', 14, '\x7b226b6579223a202271222c20226e616d65223a2022646561642d666f726569676e227d', '\x90', 1, 0, 0, '[{"at": "2027-01-09T20:41:00.530Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:00.53796+00', '2027-01-09 20:41:00.53796+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 6, 'team-shop', 'open', 'permanent', 'eeaa697664b297eb', 'Permanent: never', 'shop', '01a2fc2e-e004-700a-9644-8a2841e9bd4c', 'shop.step', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', NULL, 'payments', '4ab025d339314f23b100c6d260e73110', 1, 1, 1799527260308, true, '\x6a', '\x6a', 15, '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613238343165396264346392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343034305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-09T20:41:00.534Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:00.541944+00', '2027-01-09 20:41:00.541944+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 6, 'team-shop', 'open', 'undecodable', 'd5b2949a98f2089e', 'Undecodable: Step: no JSON: JSON is malformed: invalid character (byte 0)', 'shop', '01a2fc2e-e004-700a-9644-8a2d74fccd05', 'shop.step', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', NULL, 'payments', '4ab025d339314f23b100c6d260e73110', 0, 3, 1799527260308, true, '\x6e', '\x6e', 18, '\x676172626c65642d31', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613264373466636364303592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343331375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e', 0, 0, 0, '[]', '2027-01-09 20:41:00.546963+00', '2027-01-09 20:41:00.546964+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (8, 5, 'team-shop', 'open', 'undecodable', '31b88d3b2cd64269', 'Undecodable: record partner:1:3 is not a JSON object: JSON is malformed: invalid character (byte 0)', '', '', '', '\x15333134edf14f1a570093f2e60a45420ade397bb2d329dbc1f5eaa2580dad89', NULL, 'partner', '19ecabbe45d2439b933dfcfb6cf6ba78', 1, 3, 1799527260165, false, '\x', '\x72', 19, '\x676172626c65642d32', '\x90', 0, 0, 0, '[]', '2027-01-09 20:41:00.55332+00', '2027-01-09 20:41:00.55332+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 3, 'team-shop', 'discarded', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2fc2e-e003-739d-a505-c7a45ee705ca', 'shop.step', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', NULL, 'orders', 'ec6804c40a55454eb61c1e4e2a377388', 0, 0, 1799527260308, true, '\x64', '\x64', 4, '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376134356565373035636192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333639395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016492a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-09T20:41:00.419Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:00.466423+00', '2027-01-09 20:41:01.503308+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 3, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2fc2e-e003-739d-a505-c7a638c9f86e', 'shop.step', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '\x6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc', 'orders', 'ec6804c40a55454eb61c1e4e2a377388', 0, 2, 1799527260308, true, '\x65', '\x65', 12, '\x7b226b6579223a202265222c20226e616d65223a2022656469746564227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376136333863396638366592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333830365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016592a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-09T20:41:00.496Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:00.52534+00', '2027-01-09 20:41:01.525601+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 6, 'team-shop', 'open', 'outcome_unknown', '036ff3cadf726b68', 'OutcomeUnknown: it is unknown whether ''charge'' (key dc30cea7-fb92-50a5-be6e-1d7f8bee5c6b) took effect: find out, then run `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer', 'shop', '01a2fc2e-e004-700a-9644-8a2b4be641ff', 'shop.step', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', NULL, 'payments', '4ab025d339314f23b100c6d260e73110', 0, 0, 1799527260308, true, '\x6c', '\x6c', 10, '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613262346265363431666692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343230325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 2, 0, 0, '[{"at": "2027-01-09T20:41:00.510Z", "attempt": 1, "error": "TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 83, in call\n    raise TimeoutError(\"no answer\")\nTimeoutError: no answer\n", "reason": "handler_error", "fingerprint": "d63df08b4b54ea2c"}, {"at": "2027-01-09T20:41:01.066Z", "attempt": 2, "error": "OutcomeUnknown: it is unknown whether ''charge'' (key dc30cea7-fb92-50a5-be6e-1d7f8bee5c6b) took effect: find out, then run `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\nbothends.core.consuming.OutcomeUnknown: it is unknown whether ''charge'' (key dc30cea7-fb92-50a5-be6e-1d7f8bee5c6b) took effect: find out, then run `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer\n"}]', '2027-01-09 20:41:01.070962+00', '2027-01-09 20:41:01.070962+00');
INSERT INTO bothends.delayed VALUES (12, 13, '01a2fc2e-e003-739d-a505-c7a7783e48e3', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163904Z', 1, NULL, '\x9192a3726177c40200ff', '2125-08-03 20:41:00.163961+00');
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:0:0:19ecabbe45d2439b933dfcfb6cf6ba78', 'charge', 'completed', '96c4cd0c-9270-5e37-b854-f275e813c430', '\x22726563656970742d6f662d646f6e652d3522', '', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.48945+00', '2027-01-09 20:41:00.505783+00', '\x65c74c15a686187bb6bbf9958f494fc67f3fa48ca8856781', NULL);
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:1:0:19ecabbe45d2439b933dfcfb6cf6ba78', 'charge', 'completed', 'f2c04dcc-248c-5f5a-b7d3-0cf0dfac2536', '\x22726563656970742d6f662d7061726b65642d3222', '', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.490797+00', '2027-01-09 20:41:00.508151+00', '\x148de9c5a7a44d19e56cd9ae1a554bf67f3fa48ca8856781', NULL);
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:1:2:19ecabbe45d2439b933dfcfb6cf6ba78', 'charge', 'completed', '494e71f1-f5fe-5a71-9265-ff18919fc3b8', '\x22726563656970742d6f662d646561642d666f726569676e22', '', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.494065+00', '2027-01-09 20:41:00.511436+00', '\x8e35c2cd3bf6641bdb0e2050b76932cb7f3fa48ca8856781', NULL);
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2fc2e-e003-739d-a505-c7a784a4a223', 'charge', 'completed', '81c89654-0fce-5262-b866-dd3dcbcff6ee', '\x22726563656970742d6f662d646f6e652d3422', '', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.492223+00', '2027-01-09 20:41:00.513973+00', '\xde7d1b721a1e0632b7cf04edf5032c8edf384ae97c77ad30', NULL);
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2841e9bd4c', 'charge', 'completed', '59c93793-da17-58cf-8b50-844492371236', '\x22726563656970742d6f662d646561642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.516707+00', '2027-01-09 20:41:00.522775+00', '\x189f40034be7a199f1fa9891668ee3abdf384ae97c77ad30', NULL);
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a29a7266169', 'charge', 'completed', '835edbab-7bb0-51d6-a650-b0bfc468339a', '\x22726563656970742d6f662d7061726b65642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.553852+00', '2027-01-09 20:41:00.55472+00', '\x8254c329a92850f6d539dd376f4816eedf384ae97c77ad30', NULL);
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2b4be641ff', 'charge', 'unknown', 'dc30cea7-fb92-50a5-be6e-1d7f8bee5c6b', NULL, 'TimeoutError: no answer', 1, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:00.476763+00', '2027-01-09 20:41:01.066369+00', '\xacac86c0e609ca906f632b0e2dacccb2df384ae97c77ad30', NULL);
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2c909377b3', 'charge', 'not_sent', 'f71b5098-c367-583a-82e7-28ce3b5f0260', NULL, 'NotSent: no connection', 2, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:01.066962+00', '2027-01-09 20:41:01.067868+00', '\x62c66a7a5dd70c3146618063c344e531df384ae97c77ad30', NULL);
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:1:4:19ecabbe45d2439b933dfcfb6cf6ba78', 'charge', 'not_sent', 'ee8482e6-2362-5200-8d7b-ef63f8145b1e', NULL, 'NotSent: no connection', 3, 'shop-1/4026531836-574d48fa8023:7081:15657', NULL, NULL, '2027-01-09 20:41:01.343855+00', '2027-01-09 20:41:01.346176+00', '\x043a718774c572bd8a25adbeb1bfcd5c7f3fa48ca8856781', NULL);
INSERT INTO bothends.given_ids VALUES ('given-1', 'shop', '2027-01-09 20:41:00.162872+00');
INSERT INTO bothends.given_ids VALUES ('waiting-given', 'shop', '2027-01-09 20:41:01.785078+00');
INSERT INTO bothends.held VALUES (27, 16, '01a2fc2e-e004-700a-9644-8a305e1154e3', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164614Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2027-01-09 20:41:00.298763+00');
INSERT INTO bothends.held VALUES (29, 45, '01a2fc2e-e004-700a-9644-8a30ea932fd7', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164782Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2027-01-09 20:41:00.298778+00');
INSERT INTO bothends.held VALUES (26, 16, '01a2fc2e-e004-700a-9644-8a3054cb4c9f', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-09T20:41:00.164570Z', 1, NULL, '\x9192a3726177c40200ff', 'dead', false, 1, NULL, 'too_large', 'topic ''large'': a record has 1731 bytes, but the limit is 1500', NULL, '2027-01-09 20:41:00.298656+00');
INSERT INTO bothends.held VALUES (32, 33, '01a2fc2e-e0cd-705d-ae7d-b007e17a5c2c', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.365419Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2027-01-09 20:41:00.393639+00');
INSERT INTO bothends.held VALUES (28, 45, '01a2fc2e-e004-700a-9644-8a30dac06e17', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-09T20:41:00.164656Z', 1, NULL, '\x9192a3726177c40200ff', 'retrying', false, 0, '2027-01-09 20:41:01.650717+00', 'too_large', 'topic ''deleted'': a record has 1731 bytes, but the limit is 1500', NULL, '2027-01-09 20:41:00.298773+00');
INSERT INTO bothends.held VALUES (33, 33, '01a2fc2e-e0d1-7019-a740-b8beae7cca1c', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.369874Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2027-01-09 20:41:00.393706+00');
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a45ee705ca', 'p', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2027-01-09 20:41:00.351304+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e000-72dd-a8b4-9bb0cd7b7b02', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2027-01-09 20:41:00.366417+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a55224e258', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2027-01-09 20:41:00.366465+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a638c9f86e', 'p', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2027-01-09 20:41:00.366473+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2027-01-09 20:41:00.366477+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a1d7078e6b', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2027-01-09 20:41:00.377413+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a736106203', 'p', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2027-01-09 20:41:00.380863+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a3cbf8a20d', 'p', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2027-01-09 20:41:00.381463+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a1e52bb2ba', 'p', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2027-01-09 20:41:00.384426+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a2de50aa1e', 'p', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2027-01-09 20:41:00.384472+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc2e-e003-739d-a505-c7a34f1f46f2', 'p', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2027-01-09 20:41:00.38448+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2fc2e-e008-7182-945d-394f9aab6e70', 'p', '\x0aa23a253b319d9d486dddc64b5f252b7a35aa64771e6bfdc5bc0089f247e6f5', '2027-01-09 20:41:00.396869+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2fc2e-e009-73b9-8fa5-b8c03e273adc', 'k', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '2027-01-09 20:41:00.403728+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a1d7078e6b', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2027-01-09 20:41:00.41709+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a3cbf8a20d', 'd', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2027-01-09 20:41:00.455534+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2fc2e-e004-700a-9644-8a2e91f5878b', 'p', '\x9b24e091bfd7a592924ada57a8fbc24f8f6c6f066b54212eaa04825858b10447', '2027-01-09 20:41:00.465745+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a736106203', 'd', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2027-01-09 20:41:00.466969+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', 'asked-1', 'p', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2027-01-09 20:41:00.461964+00', '\x94a973686f702e7374657001c4377b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227db06170706c69636174696f6e2f6a736f6e', NULL, '\x1d478be7520764d2240d1884f338457337a6482867683ee3');
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a55224e258', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2027-01-09 20:41:00.505181+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a1e52bb2ba', 'k', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2027-01-09 20:41:00.506794+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a2de50aa1e', 'k', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2027-01-09 20:41:00.50681+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a34f1f46f2', 'k', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2027-01-09 20:41:00.506815+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:0:0:19ecabbe45d2439b933dfcfb6cf6ba78', 'p', '\x4faa9b7adfe41a69a98f15415a6c73403168d367ea84f58bbfcc2fb93010e1e1', '2027-01-09 20:41:00.507813+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e000-72dd-a8b4-9bb0cd7b7b02', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2027-01-09 20:41:00.508767+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2027-01-09 20:41:00.508821+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2fc2e-e004-700a-9644-8a3000ff3e2c', 'k', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '2027-01-09 20:41:00.510118+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2c909377b3', 'k', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '2027-01-09 20:41:00.523489+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e003-739d-a505-c7a784a4a223', 'p', '\x3b507b9e91562de40969ca8ff7fa6f70b4fd307fcbbe590fa5a0865233834195', '2027-01-09 20:41:00.52452+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a638c9f86e', 'd', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2027-01-09 20:41:00.525411+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:0:19ecabbe45d2439b933dfcfb6cf6ba78', 'k', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '2027-01-09 20:41:00.53252+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:2:19ecabbe45d2439b933dfcfb6cf6ba78', 'd', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', '2027-01-09 20:41:00.538003+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2841e9bd4c', 'd', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', '2027-01-09 20:41:00.541999+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'shop', '29ad05bf-d4f8-5cbb-bae1-ea9be69042ba', 'p', '\x3c7a769f84b9ce99b57b845bfa7b3e7accc08e99c278ed9932ab32f820afb14f', '2027-01-09 20:41:00.543267+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2be2a4aadf', 'k', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '2027-01-09 20:41:00.544705+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:4:19ecabbe45d2439b933dfcfb6cf6ba78', 'k', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '2027-01-09 20:41:00.544891+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'shop', '174b508f-dfc1-5777-b955-1627756cdfa0', 'p', '\xb3744110a58c36b2965e8a360d8a95881f448a779dbb42b31ca725d489f62cc6', '2027-01-09 20:41:00.545273+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2d74fccd05', 'd', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', '2027-01-09 20:41:00.547017+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:1:19ecabbe45d2439b933dfcfb6cf6ba78', 'k', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '2027-01-09 20:41:00.562325+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a293deafe92', 'k', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '2027-01-09 20:41:00.56306+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a29a7266169', 'k', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '2027-01-09 20:41:00.56308+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2dad764efe', 'k', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '2027-01-09 20:41:00.564608+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2a7be3aca5', 'k', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '2027-01-09 20:41:00.568117+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2fc2e-e004-700a-9644-8a2f72add467', 'p', '\x57f9addab1f17ba52fe5ed15f5b60816bf18ba629d147850f3ffc3d9908c0989', '2027-01-09 20:41:00.987804+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2fc2e-e004-700a-9644-8a2b4be641ff', 'd', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', '2027-01-09 20:41:01.071147+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'eu-shop.tick', '2027-01-09T20:41:01Z', 'p', '\x7befd1ccde2f6827e88b0d2de517c045b6e4c2678b505d6d6dd6ccccd0eed412', '2027-01-09 20:41:01.260983+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2fc2e-e003-739d-a505-c7a45ee705ca', 'x', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2027-01-09 20:41:01.502858+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (11, 'elsewhere', 'marked-1', 'p', '\xd9b2fe68b6c253e250b14667fe79d988b4d2ac568f7fd62357330b906c30a49d', '2027-01-09 20:41:01.629666+00', NULL, 'Infinity', NULL);
INSERT INTO bothends.meta VALUES ('schema_version', '14');
INSERT INTO bothends.meta VALUES ('oldest_code', '1');
INSERT INTO bothends.meta VALUES ('start:1:d43a22c14d6c4f3b9d027febbb954c0d', '1799527260.228101');
INSERT INTO bothends.meta VALUES ('address:1:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.22955');
INSERT INTO bothends.meta VALUES ('cluster', '7728910494151335538/00000001/16948');
INSERT INTO bothends.meta VALUES ('outbox table', '16958');
INSERT INTO bothends.meta VALUES ('broker', 'embedded:26a01e01503f4e27b58640be67a11d1b');
INSERT INTO bothends.meta VALUES ('publish shop', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('answers:2:orders', '1799527260.262929 [{"shop.step": ["archive", 1799527260.253694, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:3:orders', '1799527260.262966 [{"shop.step": ["book", 1799527260.253734, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:4:mails', '1799527260.262982 [{"shop.step": ["mail", 1799527260.253757, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:5:partner', '1799527260.262997 [{"shop.step": ["pay_partner", 1799527260.253776, -1.0, -1.0, -1.0, null]}, false, null]');
INSERT INTO bothends.meta VALUES ('answers:6:payments', '1799527260.263011 [{"shop.step": ["pay", 1799527260.253796, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:7:quotes', '1799527260.263024 [{"shop.quote": ["quote", 1799527260.253814, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:8:receipts', '1799527260.263041 [{"shop.step": ["keep_receipt", 1799527260.253832, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:9:shop.replies', '1799527260.263054 [{"bothends.reply": ["declare_replies.<locals>.store_reply", 1799527260.253851, -1.0, -1.0, -1.0, null]}, false, null]');
INSERT INTO bothends.meta VALUES ('answers:10:versions', '1799527260.263072 [{"shop.version": ["count", 1799527260.25387, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('added:2:shop.step', '1799527260.266671');
INSERT INTO bothends.meta VALUES ('added:3:shop.step', '1799527260.266717');
INSERT INTO bothends.meta VALUES ('added:4:shop.step', '1799527260.266741');
INSERT INTO bothends.meta VALUES ('added:5:shop.step', '1799527260.266761');
INSERT INTO bothends.meta VALUES ('added:6:shop.step', '1799527260.26678');
INSERT INTO bothends.meta VALUES ('added:7:shop.quote', '1799527260.266798');
INSERT INTO bothends.meta VALUES ('added:8:shop.step', '1799527260.266816');
INSERT INTO bothends.meta VALUES ('added:9:bothends.reply', '1799527260.266834');
INSERT INTO bothends.meta VALUES ('added:10:shop.version', '1799527260.266858');
INSERT INTO bothends.meta VALUES ('handler:2:shop.step archive', '1799527260.27034');
INSERT INTO bothends.meta VALUES ('handler:3:shop.step book', '1799527260.270392');
INSERT INTO bothends.meta VALUES ('handler:4:shop.step mail', '1799527260.270421');
INSERT INTO bothends.meta VALUES ('handler:5:shop.step pay_partner', '1799527260.270441');
INSERT INTO bothends.meta VALUES ('handler:6:shop.step pay', '1799527260.270463');
INSERT INTO bothends.meta VALUES ('handler:7:shop.quote quote', '1799527260.270482');
INSERT INTO bothends.meta VALUES ('handler:8:shop.step keep_receipt', '1799527260.2705');
INSERT INTO bothends.meta VALUES ('handler:9:bothends.reply declare_replies.<locals>.store_reply', '1799527260.270519');
INSERT INTO bothends.meta VALUES ('handler:10:shop.version count', '1799527260.270538');
INSERT INTO bothends.meta VALUES ('start:2:69c36a8cc95e420a82f253b142b26dba', '1799527260.286651');
INSERT INTO bothends.meta VALUES ('start:3:540f1120f6f34ad1929c9cc6590d20b7', '1799527260.286733');
INSERT INTO bothends.meta VALUES ('start:4:7ba484b46b544bfb8bec3049f5c0da69', '1799527260.286761');
INSERT INTO bothends.meta VALUES ('start:5:00a1d18cb4e34ae7bd52a9583303ee39', '1799527260.286781');
INSERT INTO bothends.meta VALUES ('start:6:a872662298d54990ac353c244bdd35e6', '1799527260.2868');
INSERT INTO bothends.meta VALUES ('start:7:fb3c608097f248aa8a48b073ffcb9d1f', '1799527260.286818');
INSERT INTO bothends.meta VALUES ('start:8:1ffde245667b4e9d958b9fd6f3a748e2', '1799527260.286838');
INSERT INTO bothends.meta VALUES ('start:9:de511a578d684a3d8091c370e43b5053', '1799527260.28686');
INSERT INTO bothends.meta VALUES ('start:10:52d40136727c4555bde24dbc6caf7422', '1799527260.286881');
INSERT INTO bothends.meta VALUES ('address:2:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289071');
INSERT INTO bothends.meta VALUES ('address:3:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289138');
INSERT INTO bothends.meta VALUES ('address:4:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289165');
INSERT INTO bothends.meta VALUES ('address:5:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289186');
INSERT INTO bothends.meta VALUES ('address:6:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289212');
INSERT INTO bothends.meta VALUES ('address:7:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289231');
INSERT INTO bothends.meta VALUES ('address:8:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289253');
INSERT INTO bothends.meta VALUES ('address:9:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289272');
INSERT INTO bothends.meta VALUES ('address:10:7728910494151335538/16948/"bothends" postgresql://127.0.0.1:24315/bothends_test_11a5f648305f', '1799527260.289294');
INSERT INTO bothends.meta VALUES ('reads:8:receipts', '1799527260.325552 [false, 1799527260.325315, -1.0]');
INSERT INTO bothends.meta VALUES ('unavailable:1', '{"missing": "topic ''missing'': missing there is no such topic"}');
INSERT INTO bothends.meta VALUES ('handles:2:shop-1 (624a8e), process 7081', '1799527261.455584 [["shop.step"], true, 1799527260.272796]');
INSERT INTO bothends.meta VALUES ('handles:8:shop-1 (624a8e), process 7081', '1799527261.456894 [["shop.step"], true, 1799527260.272899]');
INSERT INTO bothends.meta VALUES ('handles:4:shop-1 (624a8e), process 7081', '1799527261.459014 [["shop.step"], true, 1799527260.272844]');
INSERT INTO bothends.meta VALUES ('handles:3:shop-1 (624a8e), process 7081', '1799527261.461342 [["shop.step"], true, 1799527260.272828]');
INSERT INTO bothends.meta VALUES ('handles:6:shop-1 (624a8e), process 7081', '1799527261.470674 [["shop.step"], true, 1799527260.272872]');
INSERT INTO bothends.meta VALUES ('handles:7:shop-1 (624a8e), process 7081', '1799527261.471759 [["shop.quote"], true, 1799527260.272885]');
INSERT INTO bothends.meta VALUES ('handles:9:shop-1 (624a8e), process 7081', '1799527261.474488 [["bothends.reply"], true, 1799527260.272912]');
INSERT INTO bothends.meta VALUES ('handles:10:shop-1 (624a8e), process 7081', '1799527261.476902 [["shop.version"], true, 1799527260.272926]');
INSERT INTO bothends.meta VALUES ('received:5:shop.step', '1799527261.447651');
INSERT INTO bothends.meta VALUES ('handles:5:shop-1 (624a8e), process 7081', '1799527261.454029 [["shop.step"], true, 1799527260.272858]');
INSERT INTO bothends.meta VALUES ('received:3:shop.step', '1799527261.460068');
INSERT INTO bothends.meta VALUES ('received:1:bothends.job', '1799527261.472564');
INSERT INTO bothends.meta VALUES ('reads:10:versions', '1799527260.391308 [false, 1799527260.390883, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:2:orders', '1799527260.40506 [false, 1799527260.404895, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:3:orders', '1799527260.405087 [false, 1799527260.404895, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:4:mails', '1799527260.405103 [false, 1799527260.404895, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:6:payments', '1799527260.405158 [false, 1799527260.404895, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:7:quotes', '1799527260.405177 [false, 1799527260.404895, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:9:shop.replies', '1799527260.517751 [false, 1799527260.509065, -1.0]');
INSERT INTO bothends.meta VALUES ('received:10:shop.version', '1799527261.261448');
INSERT INTO bothends.meta VALUES ('received:8:shop.step', '1799527261.264322');
INSERT INTO bothends.meta VALUES ('received:9:bothends.reply', '1799527261.271294');
INSERT INTO bothends.meta VALUES ('received:7:shop.quote', '1799527261.286089');
INSERT INTO bothends.meta VALUES ('received:2:shop.step', '1799527261.289218');
INSERT INTO bothends.meta VALUES ('reads:5:partner', '1799527261.451755 [true, 1799527291.451606, 1799527291.451606]');
INSERT INTO bothends.meta VALUES ('received:4:shop.step', '1799527261.458067');
INSERT INTO bothends.meta VALUES ('received:6:shop.step', '1799527261.46246');
INSERT INTO bothends.outbox_0 VALUES (1, '870', '01a2fc2e-e000-72dd-a8b4-9bb0cd7b7b02', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.160081Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '870', 'given-1', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22676976656e2d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.161350Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '870', '01a2fc2e-e003-739d-a505-c7a1d7078e6b', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22646f6e652d32222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163170Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '870', '01a2fc2e-e003-739d-a505-c7a1e52bb2ba', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163343Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '870', '01a2fc2e-e003-739d-a505-c7a2de50aa1e', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163456Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '870', '01a2fc2e-e003-739d-a505-c7a34f1f46f2', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163535Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '870', '01a2fc2e-e003-739d-a505-c7a3cbf8a20d', 'shop', 'shop.step', 'orders', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163603Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '870', '01a2fc2e-e003-739d-a505-c7a45ee705ca', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163699Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '870', '01a2fc2e-e003-739d-a505-c7a55224e258', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646f6e652d33222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163756Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '870', '01a2fc2e-e003-739d-a505-c7a638c9f86e', 'shop', 'shop.step', 'orders', '\x65', '\x7b226b6579223a2265222c226e616d65223a22646561642d656469746564222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163806Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '870', '01a2fc2e-e003-739d-a505-c7a736106203', 'shop', 'shop.step', 'orders', '\x66', '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163854Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '870', '01a2fc2e-e003-739d-a505-c7a7783e48e3', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163904Z', 1, NULL, '\x9192a3726177c40200ff', '2125-08-03 20:41:00.163961+00');
INSERT INTO bothends.outbox_0 VALUES (13, '870', '01a2fc2e-e003-739d-a505-c7a784a4a223', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.163984Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '870', '01a2fc2e-e004-700a-9644-8a2841e9bd4c', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164040Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '870', '01a2fc2e-e004-700a-9644-8a293deafe92', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164082Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '870', '01a2fc2e-e004-700a-9644-8a29a7266169', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164124Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '870', '01a2fc2e-e004-700a-9644-8a2a7be3aca5', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164163Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '870', '01a2fc2e-e004-700a-9644-8a2b4be641ff', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164202Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '870', '01a2fc2e-e004-700a-9644-8a2be2a4aadf', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164240Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '870', '01a2fc2e-e004-700a-9644-8a2c909377b3', 'shop', 'shop.step', 'payments', '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164279Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '870', '01a2fc2e-e004-700a-9644-8a2d74fccd05', 'shop', 'shop.step', 'payments', '\x6e', '\x676172626c65642d31', 'application/json', '2027-01-09T20:41:00.164317Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '870', '01a2fc2e-e004-700a-9644-8a2dad764efe', 'shop', 'shop.step', 'payments', '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164400Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '870', '01a2fc2e-e004-700a-9644-8a2e91f5878b', 'shop', 'shop.step', 'mails', '\x74', '\x7b226b6579223a2274222c226e616d65223a22646f6e652d36222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164447Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '870', '01a2fc2e-e004-700a-9644-8a2f72add467', 'shop', 'shop.step', 'mails', '\x75', '\x7b226b6579223a2275222c226e616d65223a22726574726965642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164489Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (25, '870', '01a2fc2e-e004-700a-9644-8a3000ff3e2c', 'shop', 'shop.step', 'mails', '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164528Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (26, '870', '01a2fc2e-e004-700a-9644-8a3054cb4c9f', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-09T20:41:00.164570Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (27, '870', '01a2fc2e-e004-700a-9644-8a305e1154e3', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164614Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (28, '870', '01a2fc2e-e004-700a-9644-8a30dac06e17', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-09T20:41:00.164656Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (29, '870', '01a2fc2e-e004-700a-9644-8a30ea932fd7', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.164782Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (30, '871', '01a2fc2e-e008-7182-945d-394f9aab6e70', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a317d', 'application/json', '2027-01-09T20:41:00.168865Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (31, '871', '01a2fc2e-e009-73b9-8fa5-b8c03e273adc', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', 'application/json', '2027-01-09T20:41:00.169541Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (32, '905', '01a2fc2e-e0cd-705d-ae7d-b007e17a5c2c', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.365419Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (33, '905', '01a2fc2e-e0d1-7019-a740-b8beae7cca1c', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.369874Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (34, '915', 'asked-1', 'shop', 'shop.quote', 'quotes', NULL, '\x7b226e616d65223a2261736b65642d31227d', 'application/json', '2027-01-09T20:41:00.371642Z', 1, NULL, '\x9292aa63655f7265706c79746fc40c73686f702e7265706c69657392ab63655f646561646c696e65c420323032372d30312d30395432303a34323a33302e3337323034372b30303a3030', NULL);
INSERT INTO bothends.outbox_0 VALUES (35, '943', '01a2fc2e-e13e-7100-84ad-6b4b236f52bb', 'shop', 'shop.step', 'shop.replies', NULL, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.477Z', 1, '{"causationid":"asked-1"}', '\x9292ac63655f726571756573746964c40761736b65642d3192b063655f72657175657374736f75726365c40473686f70', NULL);
INSERT INTO bothends.outbox_0 VALUES (36, '975', '174b508f-dfc1-5777-b955-1627756cdfa0', 'shop', 'shop.step', 'receipts', '\x6f', '\x7b226b6579223a226f222c226e616d65223a22726563656970742d6f662d646f6e652d35222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.517792Z', 1, '{"correlationid":"partner:0:0:19ecabbe45d2439b933dfcfb6cf6ba78","causationid":"partner:0:0:19ecabbe45d2439b933dfcfb6cf6ba78"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (37, '989', '29ad05bf-d4f8-5cbb-bae1-ea9be69042ba', 'shop', 'shop.step', 'receipts', '\x69', '\x7b226b6579223a2269222c226e616d65223a22726563656970742d6f662d646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:00.528055Z', 1, '{"correlationid":"01a2fc2e-e003-739d-a505-c7a784a4a223","causationid":"01a2fc2e-e003-739d-a505-c7a784a4a223"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (38, '1153', '01a2fc2e-e5d5-70f3-ab85-a1c74a88455b', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.653198Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (39, '1153', '01a2fc2e-e5d6-73a4-bf59-2d1580169dbe', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.654526Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (40, '1153', '01a2fc2e-e5d6-73a4-bf59-2d15811c0162', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22756e726561642d33222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.654773Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (41, '1153', '01a2fc2e-e5d7-7067-b3f1-39b6d4ae0986', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22756e726561642d34222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.655100Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (42, '1160', 'waiting-given', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d676976656e222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.782995Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (43, '1160', '01a2fc2e-e659-72bc-ae4a-f2d0a1efe33f', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d31222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.785432Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (44, '1160', '01a2fc2e-e659-72bc-ae4a-f2d1809dc2a0', 'shop', 'shop.step', 'orders', '\x68', '\x7b226b6579223a2268222c226e616d65223a2277616974696e672d64656c61796564222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.785639Z', 1, NULL, '\x9192a3726177c40200ff', '2125-08-03 20:41:01.785724+00');
INSERT INTO bothends.outbox_0 VALUES (45, '1160', '01a2fc2e-e659-72bc-ae4a-f2d21b46319d', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a2277616974696e672d32222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.785759Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (46, '1160', '01a2fc2e-e659-72bc-ae4a-f2d24a3cb1ab', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a2277616974696e672d33222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.785838Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (47, '1160', '01a2fc2e-e659-72bc-ae4a-f2d313c6c8b8', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a2277616974696e672d34222c2270616464696e67223a22227d', 'application/json', '2027-01-09T20:41:01.785905Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (48, '1161', '01a2fc2e-e65b-71f3-b8c4-a58d8107bff0', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a327d', 'application/json', '2027-01-09T20:41:01.787727Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.parked VALUES (10, 'versions', false, '\x7a233030303030303030303030303030303030303323616330373263626635613732', 1, 'shop', '01a2fc2e-e009-73b9-8fa5-b8c03e273adc', 'shop.version', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '73f50270622540aea21baeac1726baa2', 1, 1, 1799527260308, '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030392d373362392d386661352d62386330336532373361646392a963655f736f75726365c40473686f7092a763655f74797065c40c73686f702e76657273696f6e92a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136393534315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017a', 0, 0, 0, NULL, 'sequence_gap', '''z'' has version 3, but version 2 has not been handled: redrive or resend it, or skip it with `bothends keys advance` (a skipped version is ignored if it arrives later)', '[]', '2027-01-09 20:41:00.403572+00');
INSERT INTO bothends.parked VALUES (3, 'orders', true, '\x62', 7, 'shop', '01a2fc2e-e003-739d-a505-c7a2de50aa1e', 'shop.step', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', 'ec6804c40a55454eb61c1e4e2a377388', 1, 4, 1799527260308, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376132646535306161316592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333435365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.506767+00');
INSERT INTO bothends.parked VALUES (3, 'orders', true, '\x62', 8, 'shop', '01a2fc2e-e003-739d-a505-c7a34f1f46f2', 'shop.step', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', 'ec6804c40a55454eb61c1e4e2a377388', 1, 5, 1799527260308, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376133346631663436663292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333533355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.506773+00');
INSERT INTO bothends.parked VALUES (5, 'partner', true, '\x70', 13, 'topic:partner', 'partner:1:0:19ecabbe45d2439b933dfcfb6cf6ba78', 'shop.step', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '19ecabbe45d2439b933dfcfb6cf6ba78', 1, 0, 1799527260165, '\x70', '\x7b226b6579223a202270222c20226e616d65223a20227061726b65642d32227d', '\x90', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-09T20:41:00.522Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:01.077Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "ee0d0700d7fa0c03"}]', '2027-01-09 20:41:00.531996+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6c', 16, 'shop', '01a2fc2e-e004-700a-9644-8a2be2a4aadf', 'shop.step', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '4ab025d339314f23b100c6d260e73110', 0, 1, 1799527260308, '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613262653261346161646692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343234305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.543854+00');
INSERT INTO bothends.parked VALUES (5, 'partner', true, '\x70', 20, 'topic:partner', 'partner:1:1:19ecabbe45d2439b933dfcfb6cf6ba78', 'shop.step', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '19ecabbe45d2439b933dfcfb6cf6ba78', 1, 1, 1799527260165, '\x70', '\x7b226b6579223a202270222c20226e616d65223a2022626568696e642d37227d', '\x90', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.562276+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6a', 21, 'shop', '01a2fc2e-e004-700a-9644-8a293deafe92', 'shop.step', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '4ab025d339314f23b100c6d260e73110', 1, 2, 1799527260308, '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613239336465616665393292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343038325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.562926+00');
INSERT INTO bothends.parked VALUES (4, 'mails', true, '\x76', 9, 'shop', '01a2fc2e-e004-700a-9644-8a3000ff3e2c', 'shop.step', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', 'ef372b2d53f34d0a8914f3cc23a46719', 0, 2, 1799527260308, '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613330303066663365326392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343532385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017692a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-09T20:41:00.495Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:00.989Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:01.268Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "91db7d0b14468b7b"}]', '2027-01-09 20:41:00.509958+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6b', 22, 'shop', '01a2fc2e-e004-700a-9644-8a29a7266169', 'shop.step', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '4ab025d339314f23b100c6d260e73110', 1, 3, 1799527260308, '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613239613732363631363992a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343132345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-09T20:41:00.558Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:01.074Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:01.352Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "9d576a0da36da759"}]', '2027-01-09 20:41:00.563042+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6e', 23, 'shop', '01a2fc2e-e004-700a-9644-8a2dad764efe', 'shop.step', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '4ab025d339314f23b100c6d260e73110', 0, 4, 1799527260308, '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613264616437363465666592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343430305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.564559+00');
INSERT INTO bothends.parked VALUES (3, 'orders', true, '\x62', 6, 'shop', '01a2fc2e-e003-739d-a505-c7a1e52bb2ba', 'shop.step', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', 'ec6804c40a55454eb61c1e4e2a377388', 1, 3, 1799527260308, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030332d373339642d613530352d63376131653532626232626192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136333334335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-09T20:41:00.499Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:01.059Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:01.346Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "222d42a70c6e113b"}]', '2027-01-09 20:41:00.506742+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6b', 24, 'shop', '01a2fc2e-e004-700a-9644-8a2a7be3aca5', 'shop.step', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '4ab025d339314f23b100c6d260e73110', 1, 4, 1799527260308, '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613261376265336163613592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343136335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:00.568005+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6d', 11, 'shop', '01a2fc2e-e004-700a-9644-8a2c909377b3', 'shop.step', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '4ab025d339314f23b100c6d260e73110', 0, 2, 1799527260308, '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332652d653030342d373030612d393634342d38613263393039333737623392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30395432303a34313a30302e3136343237395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016d92a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2027-01-09T20:41:00.512Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-09T20:41:01.071Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "reason": "handler_error", "fingerprint": "a55251d5f910acab", "not_sent": true}]', '2027-01-09 20:41:00.523433+00');
INSERT INTO bothends.parked VALUES (5, 'partner', true, '\x73', 17, 'topic:partner', 'partner:1:4:19ecabbe45d2439b933dfcfb6cf6ba78', 'shop.step', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '19ecabbe45d2439b933dfcfb6cf6ba78', 1, 4, 1799527260165, '\x73', '\x7b226b6579223a202273222c20226e616d65223a2022756e73656e742d32227d', '\x90', 3, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2027-01-09T20:41:00.535Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-09T20:41:01.081Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-09T20:41:01.347Z", "attempt": 3, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "reason": "handler_error", "fingerprint": "bddc28b3bd390e64", "not_sent": true}]', '2027-01-09 20:41:00.544244+00');
INSERT INTO bothends.redrive_jobs OVERRIDING SYSTEM VALUE VALUES (1, '48694c31ad72a96fc965130585cdd2b766fd9d988af17909dc501324eb95da27', 'running', 'operator', 'before the upgrade', '["eu-shop.ledger"]', '', '[]', 100, NULL, 1, 0, 0, 0, 0, 0, '[]', NULL, '2027-01-09 20:41:01.585595+00', '2027-01-09 20:41:01.584003+00', '2027-01-09 20:41:01.584004+00');
INSERT INTO bothends.redrive_letters VALUES (1, 0, 3, 2, 'open', 0);
INSERT INTO bothends.relay_lanes VALUES (0, NULL);
INSERT INTO bothends.relay_lanes VALUES (1, NULL);
INSERT INTO bothends.relay_lanes VALUES (2, NULL);
INSERT INTO bothends.relay_lanes VALUES (3, NULL);
INSERT INTO bothends.relay_lanes VALUES (4, NULL);
INSERT INTO bothends.relay_lanes VALUES (5, NULL);
INSERT INTO bothends.relay_lanes VALUES (6, NULL);
INSERT INTO bothends.relay_lanes VALUES (7, NULL);
INSERT INTO bothends.relay_lanes VALUES (8, NULL);
INSERT INTO bothends.relay_lanes VALUES (9, NULL);
INSERT INTO bothends.relay_lanes VALUES (10, NULL);
INSERT INTO bothends.relay_lanes VALUES (11, NULL);
INSERT INTO bothends.relay_lanes VALUES (12, NULL);
INSERT INTO bothends.relay_lanes VALUES (13, NULL);
INSERT INTO bothends.relay_lanes VALUES (14, NULL);
INSERT INTO bothends.relay_lanes VALUES (15, NULL);
INSERT INTO bothends.relay_lanes VALUES (16, NULL);
INSERT INTO bothends.relay_lanes VALUES (17, NULL);
INSERT INTO bothends.relay_lanes VALUES (18, NULL);
INSERT INTO bothends.relay_lanes VALUES (19, NULL);
INSERT INTO bothends.relay_lanes VALUES (20, NULL);
INSERT INTO bothends.relay_lanes VALUES (21, NULL);
INSERT INTO bothends.relay_lanes VALUES (22, NULL);
INSERT INTO bothends.relay_lanes VALUES (23, NULL);
INSERT INTO bothends.relay_lanes VALUES (24, NULL);
INSERT INTO bothends.relay_lanes VALUES (25, NULL);
INSERT INTO bothends.relay_lanes VALUES (26, NULL);
INSERT INTO bothends.relay_lanes VALUES (27, NULL);
INSERT INTO bothends.relay_lanes VALUES (28, NULL);
INSERT INTO bothends.relay_lanes VALUES (29, NULL);
INSERT INTO bothends.relay_lanes VALUES (30, NULL);
INSERT INTO bothends.relay_lanes VALUES (31, NULL);
INSERT INTO bothends.relay_lanes VALUES (32, NULL);
INSERT INTO bothends.relay_lanes VALUES (33, NULL);
INSERT INTO bothends.relay_lanes VALUES (34, NULL);
INSERT INTO bothends.relay_lanes VALUES (35, NULL);
INSERT INTO bothends.relay_lanes VALUES (36, NULL);
INSERT INTO bothends.relay_lanes VALUES (37, NULL);
INSERT INTO bothends.relay_lanes VALUES (38, NULL);
INSERT INTO bothends.relay_lanes VALUES (39, NULL);
INSERT INTO bothends.relay_lanes VALUES (40, NULL);
INSERT INTO bothends.relay_lanes VALUES (41, NULL);
INSERT INTO bothends.relay_lanes VALUES (42, NULL);
INSERT INTO bothends.relay_lanes VALUES (43, NULL);
INSERT INTO bothends.relay_lanes VALUES (44, NULL);
INSERT INTO bothends.relay_lanes VALUES (45, NULL);
INSERT INTO bothends.relay_lanes VALUES (46, NULL);
INSERT INTO bothends.relay_lanes VALUES (47, NULL);
INSERT INTO bothends.relay_lanes VALUES (48, NULL);
INSERT INTO bothends.relay_lanes VALUES (49, NULL);
INSERT INTO bothends.relay_lanes VALUES (50, NULL);
INSERT INTO bothends.relay_lanes VALUES (51, NULL);
INSERT INTO bothends.relay_lanes VALUES (52, NULL);
INSERT INTO bothends.relay_lanes VALUES (53, NULL);
INSERT INTO bothends.relay_lanes VALUES (54, NULL);
INSERT INTO bothends.relay_lanes VALUES (55, NULL);
INSERT INTO bothends.relay_lanes VALUES (56, NULL);
INSERT INTO bothends.relay_lanes VALUES (57, NULL);
INSERT INTO bothends.relay_lanes VALUES (58, NULL);
INSERT INTO bothends.relay_lanes VALUES (59, NULL);
INSERT INTO bothends.relay_lanes VALUES (60, NULL);
INSERT INTO bothends.relay_lanes VALUES (61, NULL);
INSERT INTO bothends.relay_lanes VALUES (62, NULL);
INSERT INTO bothends.relay_lanes VALUES (63, NULL);
INSERT INTO bothends.relay_log VALUES (true, NULL, false, '', '', NULL);
INSERT INTO bothends.relay_log VALUES (false, NULL, true, '', '17519.888 17520.888', '0/20CF590');
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 31, '890:890:', 26, '2027-01-09 20:41:00.310412+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 34, '916:918:916', 4, '2027-01-09 20:41:00.672536+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 37, '1023:1023:', 0, '2027-01-09 20:41:00.927817+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 37, '1024:1024:', 0, '2027-01-09 20:41:01.446725+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 2, -1, 41, '1154:1154:', 4, '2027-01-09 20:41:01.666125+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 2, -1, 41, '1156:1156:', 0, '2027-01-09 20:41:01.776809+00');
INSERT INTO bothends.requests VALUES ('asked-1', 'shop', 'shop.quote', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2027-01-09 20:41:00.385522+00', '2027-01-09 20:42:30.372047+00', '2027-01-09 20:41:00.556163+00', 'shop.step', 1, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 1, '\x1d478be7520764d2240d1884f338457337a6482867683ee3');
INSERT INTO bothends.sequences VALUES (10, 'versions', 'z', 1);
INSERT INTO bothends.sequences VALUES (1, '(job)', 'runs', 1799527261);
INSERT INTO bothends.sequences VALUES (1, '(schedule)', 'every 1', 1799527261);
INSERT INTO bothends.sessions VALUES ('7108@20270109204100210488', 450660672361232, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7114@20270109204100277180', 864415815706498, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7117@20270109204100303371', 531486771705287, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7121@20270109204100354009', 249978409823029, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7122@20270109204100354933', 194579205332865, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7124@20270109204100358121', 307022497365245, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7138@20270109204100420449', 399295576009880, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7139@20270109204100422195', 738510927425696, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7141@20270109204100438297', 153137068136356, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('7143@20270109204100441686', 67194600536115, 4, 'shop-1/4026531836-574d48fa8023:7081:15657', '2027-01-09 20:41:01.24895+00', NULL, '');
INSERT INTO public.handled VALUES (1, 'archive', 'd', 'dead-discarded', '01a2fc2e-e003-739d-a505-c7a45ee705ca');
INSERT INTO public.handled VALUES (2, 'archive', 'd', 'done-3', '01a2fc2e-e003-739d-a505-c7a55224e258');
INSERT INTO public.handled VALUES (3, 'archive', 'e', 'dead-edited', '01a2fc2e-e003-739d-a505-c7a638c9f86e');
INSERT INTO public.handled VALUES (4, 'archive', 'a', 'done-1', '01a2fc2e-e000-72dd-a8b4-9bb0cd7b7b02');
INSERT INTO public.handled VALUES (5, 'archive', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (6, 'archive', 'b', 'done-2', '01a2fc2e-e003-739d-a505-c7a1d7078e6b');
INSERT INTO public.handled VALUES (7, 'archive', 'f', 'dead-in-a-job', '01a2fc2e-e003-739d-a505-c7a736106203');
INSERT INTO public.handled VALUES (8, 'archive', 'c', 'dead-open', '01a2fc2e-e003-739d-a505-c7a3cbf8a20d');
INSERT INTO public.handled VALUES (9, 'archive', 'b', 'parked-1', '01a2fc2e-e003-739d-a505-c7a1e52bb2ba');
INSERT INTO public.handled VALUES (10, 'archive', 'b', 'behind-1', '01a2fc2e-e003-739d-a505-c7a2de50aa1e');
INSERT INTO public.handled VALUES (11, 'archive', 'b', 'behind-2', '01a2fc2e-e003-739d-a505-c7a34f1f46f2');
INSERT INTO public.handled VALUES (12, 'versions', 'z', '1', '01a2fc2e-e008-7182-945d-394f9aab6e70');
INSERT INTO public.handled VALUES (15, 'ledger', 'b', 'done-2', '01a2fc2e-e003-739d-a505-c7a1d7078e6b');
INSERT INTO public.handled VALUES (17, 'quotes', 'quote', 'asked-1', 'asked-1');
INSERT INTO public.handled VALUES (18, 'mails', 't', 'done-6', '01a2fc2e-e004-700a-9644-8a2e91f5878b');
INSERT INTO public.handled VALUES (22, 'ledger', 'd', 'done-3', '01a2fc2e-e003-739d-a505-c7a55224e258');
INSERT INTO public.handled VALUES (23, 'partner', 'o', 'done-5', 'partner:0:0:19ecabbe45d2439b933dfcfb6cf6ba78');
INSERT INTO public.handled VALUES (24, 'ledger', 'a', 'done-1', '01a2fc2e-e000-72dd-a8b4-9bb0cd7b7b02');
INSERT INTO public.handled VALUES (25, 'ledger', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (28, 'payments', 'i', 'done-4', '01a2fc2e-e003-739d-a505-c7a784a4a223');
INSERT INTO public.handled VALUES (30, 'receipts', 'i', 'receipt-of-done-4', '29ad05bf-d4f8-5cbb-bae1-ea9be69042ba');
INSERT INTO public.handled VALUES (31, 'receipts', 'o', 'receipt-of-done-5', '174b508f-dfc1-5777-b955-1627756cdfa0');
INSERT INTO public.handled VALUES (33, 'mails', 'u', 'retried-1', '01a2fc2e-e004-700a-9644-8a2f72add467');
INSERT INTO public.handled VALUES (38, 'tick', 'tick', '2027-01-09T20:41:01+00:00', '2027-01-09T20:41:01Z');
SELECT pg_catalog.setval('bothends.audit_id_seq', 6, true);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 11, true);
SELECT pg_catalog.setval('bothends.dead_counts_id_seq', 21, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 9, true);
SELECT pg_catalog.setval('bothends.kept_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.manifests_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.outbox_seq', 48, true);
SELECT pg_catalog.setval('bothends.parked_seq', 25, true);
SELECT pg_catalog.setval('bothends.redrive_jobs_id_seq', 1, true);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 6, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 49, true);
SELECT pg_catalog.setval('bothends.sources_id_seq', 1, false);
SELECT pg_catalog.setval('public.handled_n_seq', 41, true);
ALTER TABLE ONLY bothends.audit
    ADD CONSTRAINT audit_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.blocked_keys
    ADD CONSTRAINT blocked_keys_pkey PRIMARY KEY (consumer, topic, key, keyed);
ALTER TABLE ONLY bothends.celery_calls
    ADD CONSTRAINT celery_calls_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.celery_workers
    ADD CONSTRAINT celery_workers_pkey PRIMARY KEY (queue, name);
ALTER TABLE ONLY bothends.consumer_hours
    ADD CONSTRAINT consumer_hours_pkey PRIMARY KEY (consumer, hour);
ALTER TABLE ONLY bothends.consumers
    ADD CONSTRAINT consumers_group_name_key UNIQUE (group_name);
ALTER TABLE ONLY bothends.consumers
    ADD CONSTRAINT consumers_name_key UNIQUE (name);
ALTER TABLE ONLY bothends.consumers
    ADD CONSTRAINT consumers_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.dead_counts
    ADD CONSTRAINT dead_counts_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.dead_holds
    ADD CONSTRAINT dead_holds_pkey PRIMARY KEY (consumer, fingerprint);
ALTER TABLE ONLY bothends.dead_letters
    ADD CONSTRAINT dead_letters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.delayed
    ADD CONSTRAINT delayed_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY bothends.dropped
    ADD CONSTRAINT dropped_pkey PRIMARY KEY (consumer, id, source);
ALTER TABLE ONLY bothends.effects
    ADD CONSTRAINT effects_pkey PRIMARY KEY (consumer, message_id, source, name);
ALTER TABLE ONLY bothends.given_ids
    ADD CONSTRAINT given_ids_pkey PRIMARY KEY (id, source);
ALTER TABLE ONLY bothends.group_members
    ADD CONSTRAINT group_members_pkey PRIMARY KEY (group_name, name);
ALTER TABLE ONLY bothends.group_positions
    ADD CONSTRAINT group_positions_pkey PRIMARY KEY (group_name, log, number);
ALTER TABLE ONLY bothends.held
    ADD CONSTRAINT held_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY bothends.inbox
    ADD CONSTRAINT inbox_pkey PRIMARY KEY (consumer, id, source);
ALTER TABLE ONLY bothends.kept
    ADD CONSTRAINT kept_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.kept_topics
    ADD CONSTRAINT kept_topics_pkey PRIMARY KEY (source, topic);
ALTER TABLE ONLY bothends.limit_counters
    ADD CONSTRAINT limit_counters_pkey PRIMARY KEY (name);
ALTER TABLE ONLY bothends.manifests
    ADD CONSTRAINT manifests_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.meta
    ADD CONSTRAINT meta_pkey PRIMARY KEY (name);
ALTER TABLE ONLY bothends.outages
    ADD CONSTRAINT outages_pkey PRIMARY KEY (consumer, handler);
ALTER TABLE ONLY bothends.parked
    ADD CONSTRAINT parked_pkey PRIMARY KEY (consumer, topic, key, keyed, "position");
ALTER TABLE ONLY bothends.redrive_jobs
    ADD CONSTRAINT redrive_jobs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.redrive_jobs
    ADD CONSTRAINT redrive_jobs_request_key UNIQUE (request);
ALTER TABLE ONLY bothends.redrive_letters
    ADD CONSTRAINT redrive_letters_pkey PRIMARY KEY (job, sent, "position", letter);
ALTER TABLE ONLY bothends.relay_lanes
    ADD CONSTRAINT relay_lanes_pkey PRIMARY KEY (lane);
ALTER TABLE ONLY bothends.relay_log
    ADD CONSTRAINT relay_log_pkey PRIMARY KEY (messages);
ALTER TABLE ONLY bothends.relays
    ADD CONSTRAINT relays_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.requests
    ADD CONSTRAINT requests_pkey PRIMARY KEY (id, source);
ALTER TABLE ONLY bothends.resent_keys
    ADD CONSTRAINT resent_keys_pkey PRIMARY KEY (consumer, resend, topic, key);
ALTER TABLE ONLY bothends.runs
    ADD CONSTRAINT runs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.sagas
    ADD CONSTRAINT sagas_pkey PRIMARY KEY (consumer, key);
ALTER TABLE ONLY bothends.sequences
    ADD CONSTRAINT sequences_pkey PRIMARY KEY (consumer, topic, key);
ALTER TABLE ONLY bothends.sessions
    ADD CONSTRAINT sessions_pkey PRIMARY KEY (name);
ALTER TABLE ONLY bothends.sources
    ADD CONSTRAINT sources_consumer_topic_source_outbox_epoch_key UNIQUE (consumer, topic, source, outbox, epoch);
ALTER TABLE ONLY bothends.sources
    ADD CONSTRAINT sources_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.tasks
    ADD CONSTRAINT tasks_pkey PRIMARY KEY (id, source);
ALTER TABLE ONLY bothends.timers
    ADD CONSTRAINT timers_pkey PRIMARY KEY (source, name);
ALTER TABLE ONLY public.handled
    ADD CONSTRAINT handled_pkey PRIMARY KEY (n);
CREATE INDEX audit_target ON bothends.audit USING hash (target);
CREATE INDEX audit_verb ON bothends.audit USING btree (verb, at);
CREATE INDEX blocked_keys_consumer_next_at_idx ON bothends.blocked_keys USING btree (consumer, next_at) WHERE (state <> 'held'::text);
CREATE INDEX blocked_keys_failing ON bothends.blocked_keys USING btree (consumer) WHERE (state <> 'waiting'::text);
CREATE INDEX blocked_keys_leased ON bothends.blocked_keys USING btree (worker) WHERE (lease_until IS NOT NULL);
CREATE INDEX blocked_keys_lines ON bothends.blocked_keys USING btree (consumer, line, turn) WHERE ((state = 'waiting'::text) AND (line IS NOT NULL));
CREATE INDEX celery_calls_cause ON bothends.celery_calls USING btree (caused_by) WHERE (caused_by IS NOT NULL);
CREATE INDEX celery_calls_deadline ON bothends.celery_calls USING btree (state, deadline);
CREATE INDEX celery_calls_sent ON bothends.celery_calls USING btree (queue, deadline) WHERE (state = 'sent'::text);
CREATE INDEX celery_calls_stamped ON bothends.celery_calls USING btree (id) WHERE (stamps IS NOT NULL);
CREATE INDEX celery_calls_task ON bothends.celery_calls USING btree (task_id);
CREATE INDEX dead_counts_hour_consumer_fingerprint_idx ON bothends.dead_counts USING btree (hour, consumer, fingerprint);
CREATE INDEX dead_letters_age ON bothends.dead_letters USING btree (consumer, fingerprint, at) WHERE (state = 'open'::text);
CREATE INDEX dead_letters_cause ON bothends.dead_letters USING btree (consumer, fingerprint, "position", id) WHERE (state = 'open'::text);
CREATE INDEX dead_letters_changed_at_idx ON bothends.dead_letters USING btree (changed_at) WHERE (state = ANY (ARRAY['done'::text, 'discarded'::text]));
CREATE INDEX dead_letters_consumer ON bothends.dead_letters USING btree (consumer, "position", id) WHERE (state = 'open'::text);
CREATE INDEX dead_letters_consumer_message_id_idx ON bothends.dead_letters USING btree (consumer, message_id);
CREATE UNIQUE INDEX dead_letters_consumer_topic_record_log_record_partition_rec_idx ON bothends.dead_letters USING btree (consumer, topic, record_log, record_partition, record_offset) WHERE (message_id = ''::text);
CREATE INDEX dead_letters_key ON bothends.dead_letters USING btree (consumer, topic, key, keyed) WHERE (state = 'open'::text);
CREATE INDEX dead_letters_order ON bothends.dead_letters USING btree ("position", id) WHERE (state = 'open'::text);
CREATE INDEX delayed_deliver_at_idx ON bothends.delayed USING btree (deliver_at);
CREATE INDEX dropped_consumer_at_idx ON bothends.dropped USING btree (consumer, at);
CREATE INDEX effects_changed_at_idx ON bothends.effects USING btree (changed_at);
CREATE INDEX effects_in_progress ON bothends.effects USING btree (worker) WHERE (state = 'in_progress'::text);
CREATE INDEX effects_undecided ON bothends.effects USING btree (consumer) WHERE ((state = 'unknown'::text) AND (decided_by IS NULL));
CREATE INDEX given_ids_given_at_idx ON bothends.given_ids USING btree (given_at);
CREATE INDEX held_lane_topic_key_idx ON bothends.held USING btree (lane, topic, key) WHERE (next_at IS NOT NULL);
CREATE INDEX held_lane_topic_key_seq_idx ON bothends.held USING btree (lane, topic, key, seq) WHERE (NOT passed);
CREATE INDEX held_next_at_idx ON bothends.held USING btree (next_at) WHERE (next_at IS NOT NULL);
CREATE INDEX held_seq_idx ON bothends.held USING btree (seq) WHERE (owner_request IS NOT NULL);
CREATE INDEX held_topic_seq_idx ON bothends.held USING btree (topic, seq) WHERE (state = 'unavailable'::text);
CREATE INDEX inbox_consumer_changed_at_idx ON bothends.inbox USING btree (consumer, changed_at) WHERE (state = 'p'::"char");
CREATE INDEX inbox_expires_idx ON bothends.inbox USING btree (expires) WHERE (expires IS NOT NULL);
CREATE INDEX kept_id_idx ON bothends.kept USING btree (id) WHERE (manifest IS NULL);
CREATE INDEX kept_source_at_idx ON bothends.kept USING btree (source, at);
CREATE INDEX kept_source_topic_manifest_idx ON bothends.kept USING btree (source, topic, manifest) WHERE (manifest > 0);
CREATE INDEX manifests_consumer_missing_id_idx ON bothends.manifests USING btree (consumer, missing, id);
CREATE UNIQUE INDEX outbox_0_id ON bothends.outbox_0 USING btree (id, source);
CREATE INDEX outbox_seq_idx ON ONLY bothends.outbox USING btree (seq);
CREATE INDEX outbox_0_seq_idx ON bothends.outbox_0 USING btree (seq);
CREATE INDEX outbox_xid_idx ON ONLY bothends.outbox USING btree (xid);
CREATE INDEX outbox_0_xid_idx ON bothends.outbox_0 USING btree (xid);
CREATE UNIQUE INDEX outbox_1_id ON bothends.outbox_1 USING btree (id, source);
CREATE INDEX outbox_1_seq_idx ON bothends.outbox_1 USING btree (seq);
CREATE INDEX outbox_1_xid_idx ON bothends.outbox_1 USING btree (xid);
CREATE UNIQUE INDEX outbox_2_id ON bothends.outbox_2 USING btree (id, source);
CREATE INDEX outbox_2_seq_idx ON bothends.outbox_2 USING btree (seq);
CREATE INDEX outbox_2_xid_idx ON bothends.outbox_2 USING btree (xid);
CREATE INDEX parked_consumer_id_idx ON bothends.parked USING btree (consumer, id);
CREATE INDEX parked_failing ON bothends.parked USING btree (consumer) WHERE (reason <> 'waiting'::text);
CREATE INDEX parked_waiting ON bothends.parked USING btree (consumer) WHERE (reason = 'waiting'::text);
CREATE INDEX redrive_jobs_next_at_idx ON bothends.redrive_jobs USING btree (next_at) WHERE (next_at IS NOT NULL);
CREATE INDEX relay_progress_id_idx ON ONLY bothends.relay_progress USING btree (id);
CREATE INDEX relay_progress_0_id_idx ON bothends.relay_progress_0 USING btree (id);
CREATE INDEX relay_progress_1_id_idx ON bothends.relay_progress_1 USING btree (id);
CREATE INDEX relay_progress_2_id_idx ON bothends.relay_progress_2 USING btree (id);
CREATE INDEX requests_deadline_idx ON bothends.requests USING btree (deadline);
CREATE INDEX runs_consumer_idx ON bothends.runs USING btree (consumer);
CREATE INDEX runs_with_slots ON bothends.runs USING btree (id) WHERE (slots IS NOT NULL);
CREATE INDEX sagas_alarm ON bothends.sagas USING btree (consumer, alarm_at) WHERE (alarm_at IS NOT NULL);
CREATE INDEX sagas_closed ON bothends.sagas USING btree (consumer, closed) WHERE (closed IS NOT NULL);
CREATE INDEX sagas_fire ON bothends.sagas USING btree (consumer, fire_at) WHERE (fire_at IS NOT NULL);
CREATE INDEX sagas_id ON bothends.sagas USING btree (id);
CREATE INDEX sagas_open ON bothends.sagas USING btree (consumer, key) WHERE (closed IS NULL);
CREATE INDEX tasks_check_at_idx ON bothends.tasks USING btree (check_at);
CREATE INDEX tasks_unique_key_due_idx ON bothends.tasks USING btree (unique_key, due) WHERE (unique_key IS NOT NULL);
CREATE INDEX timers_due_at_idx ON bothends.timers USING btree (due_at);
CREATE INDEX timers_key_due_at_idx ON bothends.timers USING btree (key, due_at) WHERE (key IS NOT NULL);
CREATE INDEX timers_source_idx ON bothends.timers USING btree (source) WHERE (error IS NOT NULL);
ALTER INDEX bothends.outbox_seq_idx ATTACH PARTITION bothends.outbox_0_seq_idx;
ALTER INDEX bothends.outbox_xid_idx ATTACH PARTITION bothends.outbox_0_xid_idx;
ALTER INDEX bothends.outbox_seq_idx ATTACH PARTITION bothends.outbox_1_seq_idx;
ALTER INDEX bothends.outbox_xid_idx ATTACH PARTITION bothends.outbox_1_xid_idx;
ALTER INDEX bothends.outbox_seq_idx ATTACH PARTITION bothends.outbox_2_seq_idx;
ALTER INDEX bothends.outbox_xid_idx ATTACH PARTITION bothends.outbox_2_xid_idx;
ALTER INDEX bothends.relay_progress_id_idx ATTACH PARTITION bothends.relay_progress_0_id_idx;
ALTER INDEX bothends.relay_progress_id_idx ATTACH PARTITION bothends.relay_progress_1_id_idx;
ALTER INDEX bothends.relay_progress_id_idx ATTACH PARTITION bothends.relay_progress_2_id_idx;
CREATE TRIGGER dead_deleted AFTER DELETE ON bothends.dead_letters REFERENCING OLD TABLE AS was FOR EACH STATEMENT EXECUTE FUNCTION bothends.dead_counted();
CREATE TRIGGER dead_inserted AFTER INSERT ON bothends.dead_letters REFERENCING NEW TABLE AS became FOR EACH STATEMENT EXECUTE FUNCTION bothends.dead_counted();
CREATE TRIGGER dead_truncated AFTER TRUNCATE ON bothends.dead_letters FOR EACH STATEMENT EXECUTE FUNCTION bothends.dead_counted();
CREATE TRIGGER dead_updated AFTER UPDATE ON bothends.dead_letters REFERENCING OLD TABLE AS was NEW TABLE AS became FOR EACH STATEMENT EXECUTE FUNCTION bothends.dead_counted();
CREATE TRIGGER held_deleted AFTER DELETE ON bothends.held REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION bothends.held_heads();
CREATE TRIGGER held_inserted AFTER INSERT ON bothends.held REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION bothends.held_heads();
CREATE TRIGGER held_updated AFTER UPDATE ON bothends.held REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION bothends.held_heads();
CREATE CONSTRAINT TRIGGER inbox_commit AFTER INSERT ON bothends.inbox DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN ((((COALESCE(current_setting('bothends.checked_id'::text, true), ''::text) = ''::text) OR (COALESCE(current_setting('bothends.checked_id'::text, true), ''::text) = new.id)) AND (new.state = 'p'::"char") AND (new.expires IS NULL))) EXECUTE FUNCTION bothends.inbox_commit();
ALTER TABLE ONLY bothends.relay_lanes
    ADD CONSTRAINT relay_lanes_relay_fkey FOREIGN KEY (relay) REFERENCES bothends.relays(id) ON DELETE SET NULL;
ALTER TABLE ONLY bothends.relay_log
    ADD CONSTRAINT relay_log_relay_fkey FOREIGN KEY (relay) REFERENCES bothends.relays(id) ON DELETE SET NULL;
CREATE PUBLICATION bothends_outbox WITH (publish = 'insert', publish_via_partition_root = true);
ALTER PUBLICATION bothends_outbox ADD TABLE ONLY bothends.outbox;
