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
    key_digest bytea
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
CREATE TABLE public.django_migrations (
    id bigint NOT NULL,
    app character varying(255) NOT NULL,
    name character varying(255) NOT NULL,
    applied timestamp with time zone NOT NULL
);
ALTER TABLE public.django_migrations ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_migrations_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.shop_effect (
    id bigint NOT NULL,
    name character varying(200) NOT NULL,
    at timestamp with time zone NOT NULL
);
ALTER TABLE public.shop_effect ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.shop_effect_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
ALTER TABLE ONLY bothends.outbox ATTACH PARTITION bothends.outbox_0 FOR VALUES IN ('0');
ALTER TABLE ONLY bothends.outbox ATTACH PARTITION bothends.outbox_1 FOR VALUES IN ('1');
ALTER TABLE ONLY bothends.outbox ATTACH PARTITION bothends.outbox_2 FOR VALUES IN ('2');
ALTER TABLE ONLY bothends.relay_progress ATTACH PARTITION bothends.relay_progress_0 FOR VALUES IN ('0');
ALTER TABLE ONLY bothends.relay_progress ATTACH PARTITION bothends.relay_progress_1 FOR VALUES IN ('1');
ALTER TABLE ONLY bothends.relay_progress ATTACH PARTITION bothends.relay_progress_2 FOR VALUES IN ('2');
INSERT INTO bothends.consumer_hours VALUES (2, 499869, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (4, 499869, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (3, 499869, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (5, 499869, 4, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'shop.tasks.default', 'shop.tasks.default', '[]', '7728913119866698517/17519/"bothends"', 'shop', '', '2027-01-09 21:13:56.907793+00', 'earliest', '["shop.tasks.default"]', 'efe05f4345fe4bad8273b00e7b5e2250', '{"shop.tasks.default": "e9237c1d50414ec4968654c0cf72a647"}', false, false, '2027-01-09 21:13:57.889208+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'shop.tickets', 'shop.tickets', '[]', '7728913119866698517/17519/"bothends"', 'shop', '', '2027-01-09 21:13:56.935041+00', 'earliest', '["tickets"]', 'efe05f4345fe4bad8273b00e7b5e2250', '{"tickets": "22328ed94bb04260a6e27edd1b0dd316"}', false, false, '2027-01-09 21:13:57.911686+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'shop.celery', 'shop.celery', '[]', '7728913119866698517/17519/"bothends"', 'shop', '', '2027-01-09 21:13:56.827524+00', 'earliest', '[]', '', '{}', false, false, '2027-01-09 21:13:57.959868+00', 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'shop.seats', 'shop.seats', '[]', '7728913119866698517/17519/"bothends"', 'shop', '', '2027-01-09 21:13:56.925265+00', 'earliest', '["seat.reserve", "seat.release"]', 'efe05f4345fe4bad8273b00e7b5e2250', '{"seat.reserve": "9694c4155fd54fc1bddd99e233b2f515", "seat.release": "f079ed5a0eb44ac796d64ce7a44d7298"}', false, false, '2027-01-09 21:13:57.995423+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'shop.trips', 'shop.trips', '[]', '7728913119866698517/17519/"bothends"', 'shop', '', '2027-01-09 21:13:56.945687+00', 'earliest', '["trips", "shop.trips.replies"]', 'efe05f4345fe4bad8273b00e7b5e2250', '{"shop.trips.replies": "827b3ba571b0480595fd39a139687d1f", "trips": "d9ab80c433534d3bb8bcff141a80ffe0"}', false, false, '2027-01-09 21:13:58.012353+00', 4, 0);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (1, 0, 1, '33b99f3aea179ce9', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (2, 499869, 1, '33b99f3aea179ce9', 1);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 1, '', 'open', 'handler_error', '33b99f3aea179ce9', 'ValueError: the card is unknown', 'shop/celery', '01a2fc4d-0ae2-715e-a9fe-33d211203cb5', 'celery.task', '\x4267b36bbf026b52a8a02bdfe4dbf2388281f9680fb292179cdfdc6f4bc4d3f4', NULL, 'celery.agency.shop.tasks.charge', '', 0, 0, 1799529237218, false, '\x30316132666334642d306165322d373135652d613966652d333364323131323033636235', NULL, 1, '\x7b227461736b223a202273686f702e7461736b732e636861726765222c202261726773223a205b2263616c6c207468617420686173206661696c6564225d2c20226b7761726773223a207b7d2c20226172675f6e616d6573223a205b226e616d65225d2c20226f7074696f6e73223a207b227461736b5f6964223a202231616630663365382d383338312d343337392d393133322d343536326637383833623130222c202272657472696573223a20302c2022726f6f745f6964223a202231616630663365382d383338312d343337392d393133322d343536326637383833623130222c2022706172656e745f6964223a206e756c6c2c2022736861646f77223a206e756c6c2c202269676e6f72655f726573756c74223a2066616c73652c20227265706c616365645f7461736b5f6e657374696e67223a20302c202274696d655f6c696d6974223a206e756c6c2c2022736f66745f74696d655f6c696d6974223a206e756c6c2c20227072696f72697479223a20302c20227265706c795f746f223a202266313834383933392d643237342d333465382d393737392d613530636162663562313261222c202268656164657273223a207b7d2c2022636861696e223a206e756c6c2c20226c696e6b223a206e756c6c2c20226c696e6b5f6572726f72223a206e756c6c2c20227175657565223a20226167656e6379227d7d', '\x9692ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666334642d306165322d373135652d613966652d33336432313132303363623592a963655f736f75726365c40b73686f702f63656c65727992a763655f74797065c40b63656c6572792e7461736b92aa63655f7375626a656374c41173686f702e7461736b732e63686172676592ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e', 1, 0, 0, '[{"at": "2027-01-09T21:13:57.218Z", "attempt": 1, "error": "ValueError: the card is unknown", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/celery/app/trace.py\", line 564, in trace_task\n    R = retval = fun(*args, **kwargs)\n                 ~~~^^^^^^^^^^^^^^^^^\n  File \"/opt/python/lib/python3.15/site-packages/celery/app/trace.py\", line 883, in __protected_call__\n    return self.run(*args, **kwargs)\n           ~~~~~~~~^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop/tasks.py\", line 40, in charge\n    raise ValueError(\"the card is unknown\")\nValueError: the card is unknown\n"}]', '2027-01-09 21:13:57.255763+00', '2027-01-09 21:13:57.255763+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '93134e27-1010-515e-8ea5-2a271eb4683d.2ed4883b0881.do', '(deadline)', 'completed', 'step', NULL, '', 1, '', NULL, NULL, '2027-01-09 21:13:57.645227+00', '2027-01-09 21:13:57.645227+00', NULL);
INSERT INTO bothends.effects VALUES (3, 'shop', 'da44a248-1b6d-5c7d-9a24-419d36e65c5a.2ed4883b0881.do', '(deadline)', 'completed', 'step', NULL, '', 1, '', NULL, NULL, '2027-01-09 21:13:57.704544+00', '2027-01-09 21:13:57.704544+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop/celery', '01a2fc4c-fa80-739b-8793-016e585b36e0', 'p', '\x3e6c6ba97de44548999d51b688f8b87c', '2027-01-09 21:13:57.003333+00', NULL, 1800134037.003179, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop/celery', '01a2fc4c-fa8c-7320-8ebe-1160277d5207', 'p', '\xdb6d26d2f7544835bbc777b6e99ca410', '2027-01-09 21:13:57.066203+00', NULL, 1800134037.066191, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2fc4c-fa96-7186-9bb2-6f1230b2a18a', 'p', '\x571e65a4ffb4d689c8a2987177b2547d0f9215f090830ffe01e9a437b4977352', '2027-01-09 21:13:57.414551+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2fc4c-f7a8-73a7-a0ff-3c0d05813acb', 'p', '\x5a95967c333362c4b64110529eca15aac2ba6fa0c46dd143d64c680612b25c46', '2027-01-09 21:13:57.550761+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2fc4c-f853-7382-9089-52e09804c0b1', 'p', '\xac0fb77f61dedf35228512bdb348a0b43d7ee4fa42db28d77ef941422696bd33', '2027-01-09 21:13:57.589339+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '93134e27-1010-515e-8ea5-2a271eb4683d.2ed4883b0881.do', 'p', '\x5a95967c333362c4b64110529eca15aac2ba6fa0c46dd143d64c680612b25c46', '2027-01-09 21:13:57.648657+00', '\x94ad736561742e726573657276656401c40e7b2273656174223a22313241227db06170706c69636174696f6e2f6a736f6e', NULL, '\xa8a4c692b93bfde4d4a743e8191afce236015b3b73f334c4');
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2fc4d-0ca0-70fe-bf6b-3e52971d606f', 'p', '\x5314eac24fffcc862748517ee890df943b179bbd82d6ae7d5d07b219d2ea81d0', '2027-01-09 21:13:57.697891+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', 'da44a248-1b6d-5c7d-9a24-419d36e65c5a.2ed4883b0881.do', 'p', '\xac0fb77f61dedf35228512bdb348a0b43d7ee4fa42db28d77ef941422696bd33', '2027-01-09 21:13:57.713275+00', '\x94ad736561742e726573657276656401c40e7b2273656174223a22313241227db06170706c69636174696f6e2f6a736f6e', NULL, '\x8e016391c88c77d6773deab343b91f5336015b3b73f334c4');
INSERT INTO bothends.inbox VALUES (4, 'shop', 'fd68b7f9-a259-5df3-9269-d95d0e748053', 'p', '\xa75637e568958695bc72f8eed6228542012dee80d445d796b63c008322a8669d', '2027-01-09 21:13:57.745742+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2fc4d-0cdb-7084-98f2-a325d6957b74', 'p', '\x5314eac24fffcc862748517ee890df943b179bbd82d6ae7d5d07b219d2ea81d0', '2027-01-09 21:13:57.757913+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '604633ed-e927-5277-a730-7dc1d123e0de', 'p', '\x55347574ef64a72ccf8f005276d0fa9ebe7796686a7a41ed2d068d537da16019', '2027-01-09 21:13:57.786486+00', NULL, NULL, NULL);
INSERT INTO bothends.meta VALUES ('schema_version', '12');
INSERT INTO bothends.meta VALUES ('oldest_code', '1');
INSERT INTO bothends.meta VALUES ('cluster', '7728913119866698517/00000001/17519');
INSERT INTO bothends.meta VALUES ('outbox table', '17543');
INSERT INTO bothends.meta VALUES ('broker', 'celery+embedded:efe05f4345fe4bad8273b00e7b5e2250');
INSERT INTO bothends.meta VALUES ('publish shop', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('start:1:e763b382631c453694d5b2dc7cc79d13', '1799529236.864975');
INSERT INTO bothends.meta VALUES ('address:1:7728913119866698517/17519/"bothends" postgresql://127.0.0.1:24315/bothends_test_55a3a5572a34', '1799529236.888255');
INSERT INTO bothends.meta VALUES ('answers:2:shop.tasks.default', '1799529236.910437 [{"django.task": ["Backend._handler.<locals>.run_task", 1799529236.908352, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:2:django.task Backend._handler.<locals>.run_task', '1799529236.915333');
INSERT INTO bothends.meta VALUES ('answers:3:seat.release', '1799529236.931696 [{"seat.reserve": ["reserve", 1799529236.92585, -1.0, -1.0, -1.0, null], "seat.release": ["release", 1799529236.92585, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:3:seat.reserve', '1799529236.93227 [{"seat.reserve": ["reserve", 1799529236.92585, -1.0, -1.0, -1.0, null], "seat.release": ["release", 1799529236.92585, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:3:seat.release release', '1799529236.932725');
INSERT INTO bothends.meta VALUES ('handler:3:seat.reserve reserve', '1799529236.932725');
INSERT INTO bothends.meta VALUES ('answers:4:tickets', '1799529236.936605 [{"ticket.issued": ["deliver", 1799529236.935275, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:4:ticket.issued deliver', '1799529236.938485');
INSERT INTO bothends.meta VALUES ('answers:5:shop.trips.replies', '1799529236.947025 [{"bothends-request-failed": ["Trip", 1799529236.945936, -1.0, -1.0, -1.0, null], "bothends-saga-deadline": ["Trip", 1799529236.945936, -1.0, -1.0, -1.0, null], "seat.reserved": ["Reserved", 1799529236.945936, -1.0, -1.0, -1.0, null], "trip.booked": ["start", 1799529236.945936, -1.0, -1.0, -1.0, null], "trip.paid": ["issue", 1799529236.945936, -1.0, -1.0, -1.0, null], "trip.cancelled": ["give_up", 1799529236.945936, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:5:trips', '1799529236.947576 [{"bothends-request-failed": ["Trip", 1799529236.945936, -1.0, -1.0, -1.0, null], "bothends-saga-deadline": ["Trip", 1799529236.945936, -1.0, -1.0, -1.0, null], "seat.reserved": ["Reserved", 1799529236.945936, -1.0, -1.0, -1.0, null], "trip.booked": ["start", 1799529236.945936, -1.0, -1.0, -1.0, null], "trip.paid": ["issue", 1799529236.945936, -1.0, -1.0, -1.0, null], "trip.cancelled": ["give_up", 1799529236.945936, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:5:bothends-request-failed Trip', '1799529236.948131');
INSERT INTO bothends.meta VALUES ('handler:5:bothends-saga-deadline Trip', '1799529236.948131');
INSERT INTO bothends.meta VALUES ('handler:5:seat.reserved Reserved', '1799529236.948131');
INSERT INTO bothends.meta VALUES ('handler:5:trip.booked start', '1799529236.948131');
INSERT INTO bothends.meta VALUES ('handler:5:trip.cancelled give_up', '1799529236.948131');
INSERT INTO bothends.meta VALUES ('handler:5:trip.paid issue', '1799529236.948131');
INSERT INTO bothends.meta VALUES ('start:2:ee87c166036740ebb2aded453b5cc941', '1799529236.956495');
INSERT INTO bothends.meta VALUES ('start:3:94f39b00e6d241e0a7fd13803ad81fae', '1799529236.957171');
INSERT INTO bothends.meta VALUES ('start:4:830e1fd7611440ce9095b8a8d40725a6', '1799529236.957599');
INSERT INTO bothends.meta VALUES ('start:5:df7e2724354c44c7ac7dd7f4d4a0cc0e', '1799529236.95802');
INSERT INTO bothends.meta VALUES ('address:2:7728913119866698517/17519/"bothends" postgresql://127.0.0.1:24315/bothends_test_55a3a5572a34', '1799529236.982019');
INSERT INTO bothends.meta VALUES ('address:3:7728913119866698517/17519/"bothends" postgresql://127.0.0.1:24315/bothends_test_55a3a5572a34', '1799529236.985903');
INSERT INTO bothends.meta VALUES ('address:4:7728913119866698517/17519/"bothends" postgresql://127.0.0.1:24315/bothends_test_55a3a5572a34', '1799529236.991675');
INSERT INTO bothends.meta VALUES ('address:5:7728913119866698517/17519/"bothends" postgresql://127.0.0.1:24315/bothends_test_55a3a5572a34', '1799529236.999554');
INSERT INTO bothends.meta VALUES ('reads:2:shop.tasks.default', '1799529237.392183 [false, 1799529237.39179, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:3:seat.release', '1799529237.43625 [false, 1799529237.435958, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:3:seat.reserve', '1799529237.439561 [false, 1799529237.439299, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:4:tickets', '1799529237.479149 [false, 1799529237.478822, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:5:shop.trips.replies', '1799529237.531926 [false, 1799529237.531685, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:5:trips', '1799529237.532703 [false, 1799529237.53252, -1.0]');
INSERT INTO bothends.meta VALUES ('received:2:django.task', '1799529237.890569');
INSERT INTO bothends.meta VALUES ('received:4:ticket.issued', '1799529237.915113');
INSERT INTO bothends.meta VALUES ('received:3:seat.reserve', '1799529237.999888');
INSERT INTO bothends.meta VALUES ('received:5:seat.reserved', '1799529238.01351');
INSERT INTO bothends.meta VALUES ('received:5:trip.booked', '1799529238.01351');
INSERT INTO bothends.outbox_0 VALUES (1, '1050', '01a2fc4c-f7a8-73a7-a0ff-3c0d05813acb', 'shop', 'trip.booked', 'trips', '\x726f6d65', '\x7b2274726970223a22726f6d65227d', 'application/json', '2027-01-09T21:13:52.296235Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '1050', '01a2fc4c-f853-7382-9089-52e09804c0b1', 'shop', 'trip.booked', 'trips', '\x6f736c6f', '\x7b2274726970223a226f736c6f227d', 'application/json', '2027-01-09T21:13:52.467851Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '1050', '01a2fc4c-fa80-739b-8793-016e585b36e0', 'shop/celery', 'celery.task', 'celery.agency.shop.tasks.note', NULL, '\x94d92430316132666334632d666138302d373339622d383739332d303136653538356233366530af73686f702e7461736b732e6e6f7465a66167656e63799193c4625b5b2263616c6c20746861742068617320656e646564225d2c207b7d2c207b2263616c6c6261636b73223a206e756c6c2c20226572726261636b73223a206e756c6c2c2022636861696e223a206e756c6c2c202263686f7264223a206e756c6c7d5dda04ee7b2265786368616e6765223a2022222c2022726f7574696e675f6b6579223a20226167656e6379222c202264656c69766572795f6d6f6465223a20322c202268656164657273223a207b226c616e67223a20227079222c20227461736b223a202273686f702e7461736b732e6e6f7465222c20226964223a202236346263643535352d323631322d343961382d626432392d343735353865303837363561222c2022736861646f77223a206e756c6c2c2022657461223a206e756c6c2c202265787069726573223a206e756c6c2c202267726f7570223a206e756c6c2c202267726f75705f696e646578223a206e756c6c2c202272657472696573223a20302c202274696d656c696d6974223a205b6e756c6c2c206e756c6c5d2c2022726f6f745f6964223a202236346263643535352d323631322d343961382d626432392d343735353865303837363561222c2022706172656e745f6964223a206e756c6c2c20226172677372657072223a2022282763616c6c20746861742068617320656e646564272c29222c20226b776172677372657072223a20227b7d222c20226f726967696e223a202267656e333237343440766d222c202269676e6f72655f726573756c74223a2066616c73652c20227265706c616365645f7461736b5f6e657374696e67223a20302c20227374616d7065645f68656164657273223a206e756c6c2c20227374616d7073223a207b7d7d2c2022636f7272656c6174696f6e5f6964223a202236346263643535352d323631322d343961382d626432392d343735353865303837363561222c20227265706c795f746f223a202266313834383933392d643237342d333465382d393737392d613530636162663562313261222c2022636f6e74656e745f74797065223a20226170706c69636174696f6e2f6a736f6e222c2022636f6e74656e745f656e636f64696e67223a20227574662d38222c2022717565756573223a205b7b226e616d65223a20226167656e6379222c202265786368616e6765223a207b226e616d65223a20226167656e6379222c202274797065223a2022646972656374222c2022617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c202270617373697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c202264656c69766572795f6d6f6465223a206e756c6c2c20226e6f5f6465636c617265223a2066616c73657d2c2022726f7574696e675f6b6579223a20226167656e6379222c202271756575655f617267756d656e7473223a206e756c6c2c202262696e64696e675f617267756d656e7473223a206e756c6c2c2022636f6e73756d65725f617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c20226578636c7573697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c20226e6f5f61636b223a2066616c73652c2022616c696173223a206e756c6c2c202262696e64696e6773223a205b5d2c20226e6f5f6465636c617265223a206e756c6c2c202265787069726573223a206e756c6c2c20226d6573736167655f74746c223a206e756c6c2c20226d61785f6c656e677468223a206e756c6c2c20226d61785f6c656e6774685f6279746573223a206e756c6c2c20226d61785f7072696f72697479223a206e756c6c7d5d2c202265786368616e676573223a205b5d7dc0', NULL, '2027-01-09T21:13:53.024700Z', 1, '{"subject":"shop.tasks.note"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '1050', '01a2fc4c-fa8c-7320-8ebe-1160277d5207', 'shop/celery', 'celery.task', 'celery.agency.shop.tasks.charge', NULL, '\x94d92430316132666334632d666138632d373332302d386562652d313136303237376435323037b173686f702e7461736b732e636861726765a66167656e63799193c4635b5b2263616c6c207468617420686173206661696c6564225d2c207b7d2c207b2263616c6c6261636b73223a206e756c6c2c20226572726261636b73223a206e756c6c2c2022636861696e223a206e756c6c2c202263686f7264223a206e756c6c7d5dda04f17b2265786368616e6765223a2022222c2022726f7574696e675f6b6579223a20226167656e6379222c202264656c69766572795f6d6f6465223a20322c202268656164657273223a207b226c616e67223a20227079222c20227461736b223a202273686f702e7461736b732e636861726765222c20226964223a202231616630663365382d383338312d343337392d393133322d343536326637383833623130222c2022736861646f77223a206e756c6c2c2022657461223a206e756c6c2c202265787069726573223a206e756c6c2c202267726f7570223a206e756c6c2c202267726f75705f696e646578223a206e756c6c2c202272657472696573223a20302c202274696d656c696d6974223a205b6e756c6c2c206e756c6c5d2c2022726f6f745f6964223a202231616630663365382d383338312d343337392d393133322d343536326637383833623130222c2022706172656e745f6964223a206e756c6c2c20226172677372657072223a2022282763616c6c207468617420686173206661696c6564272c29222c20226b776172677372657072223a20227b7d222c20226f726967696e223a202267656e333237343440766d222c202269676e6f72655f726573756c74223a2066616c73652c20227265706c616365645f7461736b5f6e657374696e67223a20302c20227374616d7065645f68656164657273223a206e756c6c2c20227374616d7073223a207b7d7d2c2022636f7272656c6174696f6e5f6964223a202231616630663365382d383338312d343337392d393133322d343536326637383833623130222c20227265706c795f746f223a202266313834383933392d643237342d333465382d393737392d613530636162663562313261222c2022636f6e74656e745f74797065223a20226170706c69636174696f6e2f6a736f6e222c2022636f6e74656e745f656e636f64696e67223a20227574662d38222c2022717565756573223a205b7b226e616d65223a20226167656e6379222c202265786368616e6765223a207b226e616d65223a20226167656e6379222c202274797065223a2022646972656374222c2022617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c202270617373697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c202264656c69766572795f6d6f6465223a206e756c6c2c20226e6f5f6465636c617265223a2066616c73657d2c2022726f7574696e675f6b6579223a20226167656e6379222c202271756575655f617267756d656e7473223a206e756c6c2c202262696e64696e675f617267756d656e7473223a206e756c6c2c2022636f6e73756d65725f617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c20226578636c7573697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c20226e6f5f61636b223a2066616c73652c2022616c696173223a206e756c6c2c202262696e64696e6773223a205b5d2c20226e6f5f6465636c617265223a206e756c6c2c202265787069726573223a206e756c6c2c20226d6573736167655f74746c223a206e756c6c2c20226d61785f6c656e677468223a206e756c6c2c20226d61785f6c656e6774685f6279746573223a206e756c6c2c20226d61785f7072696f72697479223a206e756c6c7d5d2c202265786368616e676573223a205b5d7dc0', NULL, '2027-01-09T21:13:53.036427Z', 1, '{"subject":"shop.tasks.charge"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '1050', '01a2fc4c-fa96-7186-9bb2-6f1230b2a18a', 'shop', 'django.task', 'shop.tasks.default', NULL, '\x7b227461736b223a2273686f702e7461736b732e696e766f696365222c2261726773223a5b227461736b20746861742068617320656e646564225d2c226b7761726773223a7b7d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a747275657d', 'application/json', '2027-01-09T21:13:53.046496Z', 1, '{"subject":"shop.tasks.invoice"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '1099', '93134e27-1010-515e-8ea5-2a271eb4683d.2ed4883b0881.do', 'shop', 'seat.reserve', 'seat.reserve', '\x726f6d65', '\x7b2274726970223a22726f6d65227d', 'application/json', '2027-01-09T21:13:57.568111Z', 1, '{"correlationid":"01a2fc4c-f7a8-73a7-a0ff-3c0d05813acb","causationid":"01a2fc4c-f7a8-73a7-a0ff-3c0d05813acb"}', '\x9292aa63655f7265706c79746fc41273686f702e74726970732e7265706c69657392b063655f77697468647261776166746572c418323032372d30312d31305432313a31333a35372e3535355a', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '1101', 'da44a248-1b6d-5c7d-9a24-419d36e65c5a.2ed4883b0881.do', 'shop', 'seat.reserve', 'seat.reserve', '\x6f736c6f', '\x7b2274726970223a226f736c6f227d', 'application/json', '2027-01-09T21:13:57.592401Z', 1, '{"correlationid":"01a2fc4c-f853-7382-9089-52e09804c0b1","causationid":"01a2fc4c-f853-7382-9089-52e09804c0b1"}', '\x9292aa63655f7265706c79746fc41273686f702e74726970732e7265706c69657392b063655f77697468647261776166746572c418323032372d30312d31305432313a31333a35372e3538345a', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '1105', '01a2fc4d-0ca0-70fe-bf6b-3e52971d606f', 'shop', 'seat.reserved', 'shop.trips.replies', NULL, '\x7b2273656174223a22313241227d', 'application/json', '2027-01-09T21:13:57.657Z', 1, '{"causationid":"93134e27-1010-515e-8ea5-2a271eb4683d.2ed4883b0881.do"}', '\x9392ac63655f726571756573746964c43439333133346532372d313031302d353135652d386561352d3261323731656234363833642e3265643438383362303838312e646f92b063655f72657175657374736f75726365c40473686f7092b063655f636f7272656c6174696f6e6964c42430316132666334632d663761382d373361372d613066662d336330643035383133616362', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '1109', 'fd68b7f9-a259-5df3-9269-d95d0e748053', 'shop', 'ticket.issued', 'tickets', NULL, '\x7b2274657874223a226f7074696f6e206f6e2031324120666f7220726f6d65227d', 'application/json', '2027-01-09T21:13:57.700293Z', 1, '{"correlationid":"01a2fc4c-f7a8-73a7-a0ff-3c0d05813acb","causationid":"01a2fc4d-0ca0-70fe-bf6b-3e52971d606f"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '1112', '01a2fc4d-0cdb-7084-98f2-a325d6957b74', 'shop', 'seat.reserved', 'shop.trips.replies', NULL, '\x7b2273656174223a22313241227d', 'application/json', '2027-01-09T21:13:57.716Z', 1, '{"causationid":"da44a248-1b6d-5c7d-9a24-419d36e65c5a.2ed4883b0881.do"}', '\x9392ac63655f726571756573746964c43464613434613234382d316236642d356337642d396132342d3431396433366536356335612e3265643438383362303838312e646f92b063655f72657175657374736f75726365c40473686f7092b063655f636f7272656c6174696f6e6964c42430316132666334632d663835332d373338322d393038392d353265303938303463306231', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '1118', '604633ed-e927-5277-a730-7dc1d123e0de', 'shop', 'ticket.issued', 'tickets', NULL, '\x7b2274657874223a226f7074696f6e206f6e2031324120666f72206f736c6f227d', 'application/json', '2027-01-09T21:13:57.761141Z', 1, '{"correlationid":"01a2fc4c-f853-7382-9089-52e09804c0b1","causationid":"01a2fc4d-0cdb-7084-98f2-a325d6957b74"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '1142', '01a2fc4d-205d-703c-b15f-9dc7e3877782', 'shop/celery', 'celery.task', 'celery.agency.shop.tasks.note', NULL, '\x94d92430316132666334642d323035642d373033632d623135662d396463376533383737373832af73686f702e7461736b732e6e6f7465a66167656e63799193c4615b5b2263616c6c20696e20746865206f7574626f78225d2c207b7d2c207b2263616c6c6261636b73223a206e756c6c2c20226572726261636b73223a206e756c6c2c2022636861696e223a206e756c6c2c202263686f7264223a206e756c6c7d5dda04eb7b2265786368616e6765223a2022222c2022726f7574696e675f6b6579223a20226167656e6379222c202264656c69766572795f6d6f6465223a20322c202268656164657273223a207b226c616e67223a20227079222c20227461736b223a202273686f702e7461736b732e6e6f7465222c20226964223a202263376561646639612d373534322d343539632d383832612d663234663634363634663430222c2022736861646f77223a206e756c6c2c2022657461223a206e756c6c2c202265787069726573223a206e756c6c2c202267726f7570223a206e756c6c2c202267726f75705f696e646578223a206e756c6c2c202272657472696573223a20302c202274696d656c696d6974223a205b6e756c6c2c206e756c6c5d2c2022726f6f745f6964223a202263376561646639612d373534322d343539632d383832612d663234663634363634663430222c2022706172656e745f6964223a206e756c6c2c20226172677372657072223a2022282763616c6c20696e20746865206f7574626f78272c29222c20226b776172677372657072223a20227b7d222c20226f726967696e223a202267656e36373840766d222c202269676e6f72655f726573756c74223a2066616c73652c20227265706c616365645f7461736b5f6e657374696e67223a20302c20227374616d7065645f68656164657273223a206e756c6c2c20227374616d7073223a207b7d7d2c2022636f7272656c6174696f6e5f6964223a202263376561646639612d373534322d343539632d383832612d663234663634363634663430222c20227265706c795f746f223a202266306532353662652d356630622d333731632d623364382d633035323739303064313565222c2022636f6e74656e745f74797065223a20226170706c69636174696f6e2f6a736f6e222c2022636f6e74656e745f656e636f64696e67223a20227574662d38222c2022717565756573223a205b7b226e616d65223a20226167656e6379222c202265786368616e6765223a207b226e616d65223a20226167656e6379222c202274797065223a2022646972656374222c2022617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c202270617373697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c202264656c69766572795f6d6f6465223a206e756c6c2c20226e6f5f6465636c617265223a2066616c73657d2c2022726f7574696e675f6b6579223a20226167656e6379222c202271756575655f617267756d656e7473223a206e756c6c2c202262696e64696e675f617267756d656e7473223a206e756c6c2c2022636f6e73756d65725f617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c20226578636c7573697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c20226e6f5f61636b223a2066616c73652c2022616c696173223a206e756c6c2c202262696e64696e6773223a205b5d2c20226e6f5f6465636c617265223a206e756c6c2c202265787069726573223a206e756c6c2c20226d6573736167655f74746c223a206e756c6c2c20226d61785f6c656e677468223a206e756c6c2c20226d61785f6c656e6774685f6279746573223a206e756c6c2c20226d61785f7072696f72697479223a206e756c6c7d5d2c202265786368616e676573223a205b5d7dc0', NULL, '2027-01-09T21:14:02.718238Z', 1, '{"subject":"shop.tasks.note"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (13, '1142', '01a2fc4d-2064-7346-bfdb-57edb0ba9d9a', 'shop', 'django.task', 'shop.tasks.default', NULL, '\x7b227461736b223a2273686f702e7461736b732e696e766f696365222c2261726773223a5b227461736b20696e20746865206f7574626f78225d2c226b7761726773223a7b7d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a747275657d', 'application/json', '2027-01-09T21:14:02.724710Z', 1, '{"subject":"shop.tasks.invoice"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '1143', '01a2fc4d-206e-7013-9ecf-6b9be16869fa', 'shop/celery', 'celery.task', 'celery.agency.shop.tasks.note', NULL, '\x94d92430316132666334642d323036652d373031332d396563662d366239626531363836396661af73686f702e7461736b732e6e6f7465a66167656e63799193c4645b5b2263616c6c2077697468206120636f756e74646f776e225d2c207b7d2c207b2263616c6c6261636b73223a206e756c6c2c20226572726261636b73223a206e756c6c2c2022636861696e223a206e756c6c2c202263686f7264223a206e756c6c7d5dda050b7b2265786368616e6765223a2022222c2022726f7574696e675f6b6579223a20226167656e6379222c202264656c69766572795f6d6f6465223a20322c202268656164657273223a207b226c616e67223a20227079222c20227461736b223a202273686f702e7461736b732e6e6f7465222c20226964223a202230333565356464312d333239302d346532322d616466352d336138336230623665343130222c2022736861646f77223a206e756c6c2c2022657461223a2022323032372d30312d30395431353a31343a32322e3733333538342d30363a3030222c202265787069726573223a206e756c6c2c202267726f7570223a206e756c6c2c202267726f75705f696e646578223a206e756c6c2c202272657472696573223a20302c202274696d656c696d6974223a205b6e756c6c2c206e756c6c5d2c2022726f6f745f6964223a202230333565356464312d333239302d346532322d616466352d336138336230623665343130222c2022706172656e745f6964223a206e756c6c2c20226172677372657072223a20225b2763616c6c2077697468206120636f756e74646f776e275d222c20226b776172677372657072223a20227b7d222c20226f726967696e223a202267656e36373840766d222c202269676e6f72655f726573756c74223a2066616c73652c20227265706c616365645f7461736b5f6e657374696e67223a20302c20227374616d7065645f68656164657273223a206e756c6c2c20227374616d7073223a207b7d7d2c2022636f7272656c6174696f6e5f6964223a202230333565356464312d333239302d346532322d616466352d336138336230623665343130222c20227265706c795f746f223a202266306532353662652d356630622d333731632d623364382d633035323739303064313565222c2022636f6e74656e745f74797065223a20226170706c69636174696f6e2f6a736f6e222c2022636f6e74656e745f656e636f64696e67223a20227574662d38222c2022717565756573223a205b7b226e616d65223a20226167656e6379222c202265786368616e6765223a207b226e616d65223a20226167656e6379222c202274797065223a2022646972656374222c2022617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c202270617373697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c202264656c69766572795f6d6f6465223a206e756c6c2c20226e6f5f6465636c617265223a2066616c73657d2c2022726f7574696e675f6b6579223a20226167656e6379222c202271756575655f617267756d656e7473223a206e756c6c2c202262696e64696e675f617267756d656e7473223a206e756c6c2c2022636f6e73756d65725f617267756d656e7473223a206e756c6c2c202264757261626c65223a20747275652c20226578636c7573697665223a2066616c73652c20226175746f5f64656c657465223a2066616c73652c20226e6f5f61636b223a2066616c73652c2022616c696173223a206e756c6c2c202262696e64696e6773223a205b5d2c20226e6f5f6465636c617265223a206e756c6c2c202265787069726573223a206e756c6c2c20226d6573736167655f74746c223a206e756c6c2c20226d61785f6c656e677468223a206e756c6c2c20226d61785f6c656e6774685f6279746573223a206e756c6c2c20226d61785f7072696f72697479223a206e756c6c7d5d2c202265786368616e676573223a205b5d7dc0', NULL, '2027-01-09T21:14:02.734435Z', 1, '{"subject":"shop.tasks.note"}', NULL, NULL);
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
INSERT INTO bothends.relay_log VALUES (false, NULL, false, '', '', NULL);
INSERT INTO bothends.relay_log VALUES (true, NULL, false, '', '', NULL);
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 5, '1057:1057:', 5, '2027-01-09 21:13:56.775736+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 7, '1102:1102:', 2, '2027-01-09 21:13:57.624538+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 8, '1106:1106:', 1, '2027-01-09 21:13:57.687435+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 10, '1112:1112:', 1, '2027-01-09 21:13:57.73148+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 1, -1, 10, '1114:1114:', 1, '2027-01-09 21:13:57.748322+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 1, -1, 11, '1119:1119:', 1, '2027-01-09 21:13:57.775626+00');
INSERT INTO bothends.sagas VALUES (5, '\x726f6d65', '93134e27-1010-515e-8ea5-2a271eb4683d', '\x83a8696e7374616e636583a57374616765a772756e6e696e67a5737461746583a474797065a57374617465a776657273696f6e01a4626f6479c40e7b2273656174223a22313241227da573746570739186a46e616d65ae736561742e726573657276652331a7636f6d6d616e6486a474797065ac736561742e72657365727665a776657273696f6e01a4626f6479c40f7b2274726970223a22726f6d65227da5746f706963ac736561742e72657365727665a36b6579a4726f6d65ac636f6e74656e745f74797065b06170706c69636174696f6e2f6a736f6ea4756e646f86a474797065ac736561742e72656c65617365a776657273696f6e01a4626f6479c40f7b2274726970223a22726f6d65227da5746f706963ac736561742e72656c65617365a36b6579a4726f6d65ac636f6e74656e745f74797065b06170706c69636174696f6e2f6a736f6ea6737461747573a4646f6e65a773696e63655f73cb3f38e80000000000a56475655f73cb40f51800018e8000ae636f7272656c6174696f6e5f6964d92430316132666334632d663761382d373361372d613066662d336330643035383133616362a874696d656c696e659285a461745f73cb3f38e80000000000a477686174ab747269702e626f6f6b6564aa6d6573736167655f6964d92430316132666334632d663761382d373361372d613066662d336330643035383133616362a57068617365ac736561742e72657365727665a473656e7491ac736561742e7265736572766585a461745f73cb3fc1c62a00000000a477686174bd736561742e7265736572766523313a20736561742e7265736572766564aa6d6573736167655f6964d92430316132666334642d306361302d373066652d626636622d336535323937316436303666a57068617365a772756e6e696e67a7656d697474656491ad7469636b65742e697373756564', 1, 1799529237.560397, 'running', 'running', NULL, 1799529237.560397, 'idle', NULL);
INSERT INTO bothends.sagas VALUES (5, '\x6f736c6f', 'da44a248-1b6d-5c7d-9a24-419d36e65c5a', '\x83a8696e7374616e636583a57374616765a772756e6e696e67a5737461746583a474797065a57374617465a776657273696f6e01a4626f6479c40e7b2273656174223a22313241227da573746570739186a46e616d65ae736561742e726573657276652331a7636f6d6d616e6486a474797065ac736561742e72657365727665a776657273696f6e01a4626f6479c40f7b2274726970223a226f736c6f227da5746f706963ac736561742e72657365727665a36b6579a46f736c6fac636f6e74656e745f74797065b06170706c69636174696f6e2f6a736f6ea4756e646f86a474797065ac736561742e72656c65617365a776657273696f6e01a4626f6479c40f7b2274726970223a226f736c6f227da5746f706963ac736561742e72656c65617365a36b6579a46f736c6fac636f6e74656e745f74797065b06170706c69636174696f6e2f6a736f6ea6737461747573a4646f6e65a773696e63655f73cb3f0f800000000000a56475655f73cb40f51800003f0000ae636f7272656c6174696f6e5f6964d92430316132666334632d663835332d373338322d393038392d353265303938303463306231a874696d656c696e659285a461745f73cb3f0f800000000000a477686174ab747269702e626f6f6b6564aa6d6573736167655f6964d92430316132666334632d663835332d373338322d393038392d353265303938303463306231a57068617365ac736561742e72657365727665a473656e7491ac736561742e7265736572766585a461745f73cb3fc5be9800000000a477686174bd736561742e7265736572766523313a20736561742e7265736572766564aa6d6573736167655f6964d92430316132666334642d306364622d373038342d393866322d613332356436393537623734a57068617365a772756e6e696e67a7656d697474656491ad7469636b65742e697373756564', 1, 1799529237.590677, 'running', 'running', NULL, 1799529237.590677, 'idle', NULL);
INSERT INTO bothends.sessions VALUES ('588@20270109211357272243', 165712594424559, 4, 'vm/4026531836-4e7f1732c890:343:165593', '2027-01-09 21:13:57.287746+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('592@20270109211357337507', 207216975587963, 4, 'vm/4026531836-4e7f1732c890:343:165593', '2027-01-09 21:13:57.365053+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('622@20270109211357647280', 570576815968050, 4, 'vm/4026531836-4e7f1732c890:343:165593', '2027-01-09 21:13:57.685926+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('547@20270109211356658779', 714204364798362, 4, 'vm/4026531836-4e7f1732c890:343:165593', '2027-01-09 21:13:58.02961+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('578@20270109211357029127', 508506939699573, 4, 'vm/4026531836-4e7f1732c890:343:165593', '2027-01-09 21:13:58.02961+00', NULL, '');
INSERT INTO bothends.tasks VALUES ('01a2fc4c-fa96-7186-9bb2-6f1230b2a18a', 'shop', 'shop.tasks.default', 'shop.tasks.default', '{"task": "shop.tasks.invoice", "args": ["task that has ended"], "kwargs": {}, "priority": 0, "run_after": null, "enqueued_at": "2027-01-09T21:13:53.066484+00:00"}', 'ended', '{"status": "succeeded", "failures": 0, "history": [], "run": {"worker": "vm:343", "began": "2027-01-09T21:13:57.427772+00:00"}, "finished_at": "2027-01-09T21:13:57.438864+00:00", "value": "TASK THAT HAS ENDED"}', NULL, 1799529233.07729, 604800, 1800134037.439461);
INSERT INTO bothends.tasks VALUES ('01a2fc4d-2064-7346-bfdb-57edb0ba9d9a', 'shop', 'shop.tasks.default', 'shop.tasks.default', '{"task": "shop.tasks.invoice", "args": ["task in the outbox"], "kwargs": {}, "priority": 0, "run_after": null, "enqueued_at": "2027-01-09T21:14:02.729292+00:00"}', 'open', NULL, NULL, 1799529242.73087, 604800, 1799550842.730872);
INSERT INTO bothends.timers VALUES ('shop', 'unpaid', '2027-01-09 21:14:03.566009+00', NULL, 0, NULL, false, '01a2fc4d-1f9e-73f3-ba71-e1c5995c2fe8', 'trip.cancelled', 'trips', '\x6f736c6f', '\x7b2274726970223a226f736c6f227d', 'application/json', '2027-01-09T21:14:02.526186Z', 1, NULL, NULL);
INSERT INTO public.django_migrations VALUES (1, 'bothends', '0001_tables', '2027-01-09 21:13:46.569992+00');
INSERT INTO public.django_migrations VALUES (2, 'bothends', '0002_permissions', '2027-01-09 21:13:46.578697+00');
INSERT INTO public.django_migrations VALUES (3, 'bothends', '0003_verification', '2027-01-09 21:13:46.592343+00');
INSERT INTO public.django_migrations VALUES (4, 'bothends', '0004_workers', '2027-01-09 21:13:46.604098+00');
INSERT INTO public.django_migrations VALUES (5, 'bothends', '0005_tasks', '2027-01-09 21:13:46.615107+00');
INSERT INTO public.django_migrations VALUES (6, 'bothends', '0006_flow', '2027-01-09 21:13:46.626756+00');
INSERT INTO public.django_migrations VALUES (7, 'bothends', '0007_sagas', '2027-01-09 21:13:46.638412+00');
INSERT INTO public.shop_effect VALUES (1, 'call that has ended', '2027-01-09 21:13:57.080093+00');
INSERT INTO public.shop_effect VALUES (2, 'task that has ended', '2027-01-09 21:13:57.4334+00');
INSERT INTO public.shop_effect VALUES (3, 'reserved rome', '2027-01-09 21:13:57.654342+00');
INSERT INTO public.shop_effect VALUES (4, 'reserved oslo', '2027-01-09 21:13:57.720772+00');
INSERT INTO public.shop_effect VALUES (5, 'option on 12A for rome', '2027-01-09 21:13:57.746816+00');
INSERT INTO public.shop_effect VALUES (6, 'option on 12A for oslo', '2027-01-09 21:13:57.78764+00');
SELECT pg_catalog.setval('bothends.audit_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 5, true);
SELECT pg_catalog.setval('bothends.dead_counts_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 1, true);
SELECT pg_catalog.setval('bothends.kept_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.manifests_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.outbox_seq', 14, true);
SELECT pg_catalog.setval('bothends.parked_seq', 1, true);
SELECT pg_catalog.setval('bothends.redrive_jobs_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 6, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 1, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 9, true);
SELECT pg_catalog.setval('bothends.sources_id_seq', 1, false);
SELECT pg_catalog.setval('public.django_migrations_id_seq', 7, true);
SELECT pg_catalog.setval('public.shop_effect_id_seq', 6, true);
ALTER TABLE ONLY bothends.audit
    ADD CONSTRAINT audit_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.blocked_keys
    ADD CONSTRAINT blocked_keys_pkey PRIMARY KEY (consumer, topic, key, keyed);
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
ALTER TABLE ONLY public.django_migrations
    ADD CONSTRAINT django_migrations_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.shop_effect
    ADD CONSTRAINT shop_effect_pkey PRIMARY KEY (id);
CREATE INDEX audit_target ON bothends.audit USING hash (target);
CREATE INDEX audit_verb ON bothends.audit USING btree (verb, at);
CREATE INDEX blocked_keys_consumer_next_at_idx ON bothends.blocked_keys USING btree (consumer, next_at) WHERE (state <> 'held'::text);
CREATE INDEX blocked_keys_failing ON bothends.blocked_keys USING btree (consumer) WHERE (state <> 'waiting'::text);
CREATE INDEX blocked_keys_leased ON bothends.blocked_keys USING btree (worker) WHERE (lease_until IS NOT NULL);
CREATE INDEX blocked_keys_lines ON bothends.blocked_keys USING btree (consumer, line, turn) WHERE ((state = 'waiting'::text) AND (line IS NOT NULL));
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
