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
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (1, '2027-01-04 21:30:18.721178+00', 'operator', 'before the upgrade', 'dead discard', 'dead letter 3', '{"consumer": "eu-shop.ledger", "message_id": "01a2e29c-332e-7004-b22d-6037480304bb", "key_released": false}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (2, '2027-01-04 21:30:18.744285+00', 'operator', 'before the upgrade', 'dead edit', 'dead letter 6', '{"message_id": "01a2e29c-332e-7004-b22d-6038803efa5b", "hash": "88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc", "edited_hash": "6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (3, '2027-01-04 21:30:18.757424+00', 'operator', 'before the upgrade', 'consumers pause', 'eu-shop.archive', '{}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (4, '2027-01-04 21:30:18.769946+00', 'operator', 'before the upgrade', 'outbox retry', 'event 28', '{"id": "01a2e29c-3330-73af-a437-143ca1bfa8f4", "state": "dead"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (5, '2027-01-04 21:30:18.798264+00', 'operator', 'before the upgrade', 'dead redrive', 'redrive job 1', '{"consumers": ["eu-shop.ledger"], "total": 1, "rate": 100.0, "stop_after_failures": null}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (6, '2027-01-04 21:30:18.821816+00', 'operator', 'before the upgrade', 'dead hold', 'cause 85793fc942d84194', '{"consumer": "eu-shop.partner", "until": "2027-01-07T21:30:18Z"}');
INSERT INTO bothends.blocked_keys VALUES (9, 'versions', false, '\x7a233030303030303030303030303030303030303323323432386266613131303434', 'gap', '2027-01-04 21:45:17.583799+00', 0, NULL, '', '2027-01-04 21:30:17.5838+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6e', 'held', '2027-01-04 21:30:17.596322+00', 0, NULL, '', '2027-01-04 21:30:17.596323+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6a', 'held', '2027-01-04 21:30:17.613278+00', 0, NULL, '', '2027-01-04 21:30:17.613279+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6c', 'held', '2027-01-04 21:30:18.05971+00', 1799098218042021, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.603369+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (3, 'partner', true, '\x73', 'retrying', '2027-01-04 21:30:18.694254+00', 1799098217976632, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.492238+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (3, 'partner', true, '\x70', 'retrying', '2027-01-04 21:30:18.697442+00', 1799098217976632, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.494494+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (4, 'orders', true, '\x62', 'retrying', '2027-01-04 21:30:18.737313+00', 1799098218002221, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.537891+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6b', 'retrying', '2027-01-04 21:30:18.734228+00', 1799098218042022, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.607169+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (6, 'payments', true, '\x6d', 'retrying', '2027-01-04 21:30:18.732399+00', 1799098218042022, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.613794+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (10, 'mails', true, '\x76', 'retrying', '2027-01-04 21:30:18.771656+00', 1799098218089802, NULL, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:17.65694+00', NULL, NULL);
INSERT INTO bothends.consumer_hours VALUES (1, 499749, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (5, 499749, 11, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (7, 499749, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (8, 499749, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (9, 499749, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (2, 499749, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (4, 499749, 13, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (3, 499749, 10, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (10, 499749, 6, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (6, 499749, 15, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (6, 'eu-shop.payments', 'eu-shop.payments', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.386562+00', 'earliest', '["payments"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"payments": "cefe43255a374c1e99f9d02a0947c0bd"}', false, false, '2027-01-04 21:30:18.688227+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (7, 'eu-shop.receipts', 'eu-shop.receipts', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.391092+00', 'earliest', '["receipts"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"receipts": "5d2f0a9d78a143abb890a4f11ec9a9ec"}', false, false, '2027-01-04 21:30:18.690697+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'eu-shop.archive', 'eu-shop.archive', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.383769+00', 'earliest', '["orders"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"orders": "9c8d6a8f6d5b48b5aec33e23493aa7bf"}', true, false, '2027-01-04 21:30:18.665861+00', 11, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (11, 'shop.loop', 'shop.loop', '[]', '', 'shop', '', '2027-01-04 21:30:18.833323+00', '', '[]', '', '{}', false, false, '2027-01-04 21:30:18.833323+00', 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'eu-shop.tick', 'eu-shop.tick', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.337973+00', 'earliest', '[]', '', '{}', false, false, '2027-01-04 21:30:18.636723+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (8, 'eu-shop.quotes', 'eu-shop.quotes', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.393161+00', 'earliest', '["quotes"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"quotes": "7837fbf3fd9e467bb90d3630df59bc7e"}', false, false, '2027-01-04 21:30:18.658235+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'eu-shop.replies', 'eu-shop.replies', '[]', '7727067688004335772/16921/"bothends"', 'shop', '', '2027-01-04 21:30:17.33303+00', 'earliest', '["shop.replies"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"shop.replies": "09e210c4692e4657917d7b4ee354c37a"}', false, false, '2027-01-04 21:30:18.660006+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (9, 'eu-shop.versions', 'eu-shop.versions', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.394794+00', 'earliest', '["versions"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"versions": "5688a65e7a0946f6b20f3c10e278f34e"}', false, false, '2027-01-04 21:30:18.662086+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'eu-shop.ledger', 'eu-shop.ledger', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.379511+00', 'earliest', '["orders"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"orders": "9c8d6a8f6d5b48b5aec33e23493aa7bf"}', false, false, '2027-01-04 21:30:18.663671+00', 4, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'eu-shop.partner', 'eu-shop.partner', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.342975+00', 'earliest', '["partner"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"partner": "be420ab4016a4da48ffe54bb5a1cc62d"}', false, false, '2027-01-04 21:30:18.673336+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (10, 'eu-shop.mails', 'eu-shop.mails', '[]', '7727067688004335772/16921/"bothends"', 'shop', 'team-shop', '2027-01-04 21:30:17.396917+00', 'earliest', '["mails"]', '62b912f6b1eb48e2ba8ce0ee944b9d7a', '{"mails": "99b05f367089406c9ed621d8f235d7ff"}', false, false, '2027-01-04 21:30:18.676422+00', 2, 0);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (1, 0, 3, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (2, 499749, 3, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (3, 0, 3, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (4, 499749, 3, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (12, 499749, 4, 'edfa18efae41d515', 4);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (13, 0, 6, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (14, 499749, 6, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (15, 0, 6, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (16, 499749, 6, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (17, 0, 6, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (18, 499749, 6, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (21, 0, 4, 'edfa18efae41d515', 3);
INSERT INTO bothends.dead_holds VALUES (3, '85793fc942d84194', 'before the upgrade', 'operator', 1799357418.811879);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 3, 'team-shop', 'open', 'undecodable', '31b88d3b2cd64269', 'Undecodable: record partner:1:3 is not a JSON object: JSON is malformed: invalid character (byte 0)', '', '', '', '\x15333134edf14f1a570093f2e60a45420ade397bb2d329dbc1f5eaa2580dad89', NULL, 'partner', 'be420ab4016a4da48ffe54bb5a1cc62d', 1, 3, 1799098217265, false, '\x', '\x72', 1, '\x676172626c65642d32', '\x90', 0, 0, 0, '[]', '2027-01-04 21:30:17.485704+00', '2027-01-04 21:30:17.485704+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 3, 'team-shop', 'open', 'permanent', '85793fc942d84194', 'Permanent: never', 'topic:partner', 'partner:1:2:be420ab4016a4da48ffe54bb5a1cc62d', 'shop.step', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', NULL, 'partner', 'be420ab4016a4da48ffe54bb5a1cc62d', 1, 2, 1799098217265, true, '\x71', '\x71', 4, '\x7b226b6579223a202271222c20226e616d65223a2022646561642d666f726569676e227d', '\x90', 1, 0, 0, '[{"at": "2027-01-04T21:30:17.499Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-04 21:30:17.50324+00', '2027-01-04 21:30:17.50324+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 4, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2e29c-332e-7004-b22d-6036890d6822', 'shop.step', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', NULL, 'orders', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 1, 6, 1799098217381, true, '\x63', '\x63', 7, '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332652d373030342d623232642d36303336383930643638323292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236323536345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016392a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-04T21:30:17.520Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-04 21:30:17.523871+00', '2027-01-04 21:30:17.523872+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 4, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2e29c-332f-7380-b450-6c773932429e', 'shop.step', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', NULL, 'orders', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 0, 3, 1799098217381, true, '\x66', '\x66', 8, '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633737333933323432396592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333131305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016692a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-04T21:30:17.518Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-04 21:30:17.525437+00', '2027-01-04 21:30:17.525437+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 6, 'team-shop', 'open', 'undecodable', 'd5b2949a98f2089e', 'Undecodable: Step: no JSON: JSON is malformed: invalid character (byte 0)', 'shop', '01a2e29c-332f-7380-b450-6c7ccf296f13', 'shop.step', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', NULL, 'payments', 'cefe43255a374c1e99f9d02a0947c0bd', 0, 3, 1799098217381, true, '\x6e', '\x6e', 14, '\x676172626c65642d31', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633763636632393666313392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333936305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e', 0, 0, 0, '[]', '2027-01-04 21:30:17.59712+00', '2027-01-04 21:30:17.59712+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (8, 6, 'team-shop', 'open', 'permanent', 'eeaa697664b297eb', 'Permanent: never', 'shop', '01a2e29c-332f-7380-b450-6c782c819ef2', 'shop.step', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', NULL, 'payments', 'cefe43255a374c1e99f9d02a0947c0bd', 1, 1, 1799098217381, true, '\x6a', '\x6a', 18, '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633738326338313965663292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333432315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-04T21:30:17.605Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-04 21:30:17.627458+00', '2027-01-04 21:30:17.627459+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 6, 'team-shop', 'open', 'outcome_unknown', '036ff3cadf726b68', 'OutcomeUnknown: it is unknown whether ''charge'' (key 18b3da2b-1d5c-5e52-8e1a-dfcb65deed33) took effect: find out, then run `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer', 'shop', '01a2e29c-332f-7380-b450-6c7add197b25', 'shop.step', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', NULL, 'payments', 'cefe43255a374c1e99f9d02a0947c0bd', 0, 0, 1799098217381, true, '\x6c', '\x6c', 16, '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633761646431393762323592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333733355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 2, 0, 0, '[{"at": "2027-01-04T21:30:17.600Z", "attempt": 1, "error": "TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 83, in call\n    raise TimeoutError(\"no answer\")\nTimeoutError: no answer\n"}, {"at": "2027-01-04T21:30:18.052Z", "attempt": 2, "error": "OutcomeUnknown: it is unknown whether ''charge'' (key 18b3da2b-1d5c-5e52-8e1a-dfcb65deed33) took effect: find out, then run `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\nbothends.core.consuming.OutcomeUnknown: it is unknown whether ''charge'' (key 18b3da2b-1d5c-5e52-8e1a-dfcb65deed33) took effect: find out, then run `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer\n"}]', '2027-01-04 21:30:18.05558+00', '2027-01-04 21:30:18.05558+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 4, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2e29c-332e-7004-b22d-6038803efa5b', 'shop.step', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '\x6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc', 'orders', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 0, 2, 1799098217381, true, '\x65', '\x65', 9, '\x7b226b6579223a202265222c20226e616d65223a2022656469746564227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332652d373030342d623232642d36303338383033656661356292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236323939335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016592a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-04T21:30:17.526Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-04 21:30:17.534186+00', '2027-01-04 21:30:18.742327+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 4, 'team-shop', 'discarded', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2e29c-332e-7004-b22d-6037480304bb', 'shop.step', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', NULL, 'orders', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 0, 0, 1799098217381, true, '\x64', '\x64', 6, '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332652d373030342d623232642d36303337343830333034626292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236323737325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016492a3726177c40200ff', 1, 0, 0, '[{"at": "2027-01-04T21:30:17.518Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-04 21:30:17.520952+00', '2027-01-04 21:30:18.719089+00');
INSERT INTO bothends.delayed VALUES (12, 13, '01a2e29c-332f-7380-b450-6c777e42e771', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263203Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-29 21:30:17.263284+00');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:0:0:be420ab4016a4da48ffe54bb5a1cc62d', 'charge', 'completed', 'a4cdc849-1779-5f4e-9a4e-e7930d3ddd71', '\x22726563656970742d6f662d646f6e652d3522', '', 1, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.466383+00', '2027-01-04 21:30:17.469597+00', '\x65c74c15a686187bb6bbf9958f494fc67f3fa48ca8856781');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:1:2:be420ab4016a4da48ffe54bb5a1cc62d', 'charge', 'completed', '3344a329-78cd-5c14-b9cd-7efe36c62c29', '\x22726563656970742d6f662d646561642d666f726569676e22', '', 1, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.482286+00', '2027-01-04 21:30:17.48663+00', '\x8e35c2cd3bf6641bdb0e2050b76932cb7f3fa48ca8856781');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:1:0:be420ab4016a4da48ffe54bb5a1cc62d', 'charge', 'completed', 'fb005e4e-249c-5a80-8eec-efaef74fa8c8', '\x22726563656970742d6f662d7061726b65642d3222', '', 1, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.485708+00', '2027-01-04 21:30:17.486873+00', '\x148de9c5a7a44d19e56cd9ae1a554bf67f3fa48ca8856781');
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c79ee2bdefb', 'charge', 'completed', 'be652c0d-859d-52d1-911c-ddea3b4483eb', '\x22726563656970742d6f662d7061726b65642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.595787+00', '2027-01-04 21:30:17.598998+00', '\x8254c329a92850f6d539dd376f4816eedf384ae97c77ad30');
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c782c819ef2', 'charge', 'completed', 'efd0514e-a794-5b3d-bd43-cd6a0365df94', '\x22726563656970742d6f662d646561642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.597611+00', '2027-01-04 21:30:17.599547+00', '\x189f40034be7a199f1fa9891668ee3abdf384ae97c77ad30');
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c77e565c0a7', 'charge', 'completed', 'a44c9215-e552-50d8-a377-d4c9e269e654', '\x22726563656970742d6f662d646f6e652d3422', '', 1, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.637838+00', '2027-01-04 21:30:17.640111+00', '\xde7d1b721a1e0632b7cf04edf5032c8edf384ae97c77ad30');
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7add197b25', 'charge', 'unknown', '18b3da2b-1d5c-5e52-8e1a-dfcb65deed33', NULL, 'TimeoutError: no answer', 2, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.596428+00', '2027-01-04 21:30:18.052757+00', '\xacac86c0e609ca906f632b0e2dacccb2df384ae97c77ad30');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:1:4:be420ab4016a4da48ffe54bb5a1cc62d', 'charge', 'not_sent', '75a427b3-7a44-58da-80b2-22c6b3088f9e', NULL, 'NotSent: no connection', 3, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.483454+00', '2027-01-04 21:30:18.44425+00', '\x043a718774c572bd8a25adbeb1bfcd5c7f3fa48ca8856781');
INSERT INTO bothends.effects VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7c1ce0379e', 'charge', 'not_sent', 'f05e0625-d2cb-5eec-9eb7-657bb622bd83', NULL, 'NotSent: no connection', 3, 'shop-1/4026531836-c3b5072c5a26:9553:17797', NULL, NULL, '2027-01-04 21:30:17.610403+00', '2027-01-04 21:30:18.467309+00', '\x62c66a7a5dd70c3146618063c344e531df384ae97c77ad30');
INSERT INTO bothends.given_ids VALUES ('given-1', 'shop', '2027-01-04 21:30:17.261721+00');
INSERT INTO bothends.given_ids VALUES ('waiting-given', 'shop', '2027-01-04 21:30:18.988879+00');
INSERT INTO bothends.held VALUES (27, 16, '01a2e29c-3330-73af-a437-143c29a25cea', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264467Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2027-01-04 21:30:17.375379+00');
INSERT INTO bothends.held VALUES (29, 45, '01a2e29c-3330-73af-a437-143d7075f572', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264775Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2027-01-04 21:30:17.375395+00');
INSERT INTO bothends.held VALUES (26, 16, '01a2e29c-3330-73af-a437-143b9c4d1a3e', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-04T21:30:17.264383Z', 1, NULL, '\x9192a3726177c40200ff', 'dead', false, 1, NULL, 'too_large', 'topic ''large'': a record has 1731 bytes, but the limit is 1500', NULL, '2027-01-04 21:30:17.375164+00');
INSERT INTO bothends.held VALUES (33, 33, '01a2e29c-3453-71f0-8356-3fe1d604e345', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.555006Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2027-01-04 21:30:17.562716+00');
INSERT INTO bothends.held VALUES (34, 33, '01a2e29c-3454-725b-b8df-9328f0fba5a7', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.556916Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2027-01-04 21:30:17.562833+00');
INSERT INTO bothends.held VALUES (28, 45, '01a2e29c-3330-73af-a437-143ca1bfa8f4', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-04T21:30:17.264547Z', 1, NULL, '\x9192a3726177c40200ff', 'retrying', false, 0, '2027-01-04 21:30:18.85329+00', 'too_large', 'topic ''deleted'': a record has 1731 bytes, but the limit is 1500', NULL, '2027-01-04 21:30:17.375388+00');
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:0:0:be420ab4016a4da48ffe54bb5a1cc62d', 'p', '\x4faa9b7adfe41a69a98f15415a6c73403168d367ea84f58bbfcc2fb93010e1e1', '2027-01-04 21:30:17.475284+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:4:be420ab4016a4da48ffe54bb5a1cc62d', 'k', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '2027-01-04 21:30:17.493821+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:0:be420ab4016a4da48ffe54bb5a1cc62d', 'k', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '2027-01-04 21:30:17.495749+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:2:be420ab4016a4da48ffe54bb5a1cc62d', 'd', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', '2027-01-04 21:30:17.503288+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:1:be420ab4016a4da48ffe54bb5a1cc62d', 'k', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '2027-01-04 21:30:17.504445+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-603483422fb4', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2027-01-04 21:30:17.517895+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-6036890d6822', 'd', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2027-01-04 21:30:17.523915+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332f-7380-b450-6c773932429e', 'd', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2027-01-04 21:30:17.525487+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-60380f4c5878', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2027-01-04 21:30:17.52697+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332a-70d8-91c2-7494e3c2769c', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2027-01-04 21:30:17.531544+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2027-01-04 21:30:17.531583+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-6038803efa5b', 'd', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2027-01-04 21:30:17.534235+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-6034fb4c0b61', 'k', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2027-01-04 21:30:17.538407+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-60355c04b1c2', 'k', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2027-01-04 21:30:17.538419+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-6035d00879f1', 'k', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2027-01-04 21:30:17.538423+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-6037480304bb', 'p', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2027-01-04 21:30:17.565966+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-6036890d6822', 'p', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2027-01-04 21:30:17.566561+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-603483422fb4', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2027-01-04 21:30:17.569358+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332f-7380-b450-6c773932429e', 'p', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2027-01-04 21:30:17.569603+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332a-70d8-91c2-7494e3c2769c', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2027-01-04 21:30:17.575648+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-6034fb4c0b61', 'p', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2027-01-04 21:30:17.575679+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-60355c04b1c2', 'p', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2027-01-04 21:30:17.575685+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-6035d00879f1', 'p', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2027-01-04 21:30:17.575689+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-6038803efa5b', 'p', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2027-01-04 21:30:17.575692+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2027-01-04 21:30:17.575695+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2e29c-332e-7004-b22d-60380f4c5878', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2027-01-04 21:30:17.575838+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'shop', '01a2e29c-3335-7232-9521-24b79a11d66e', 'p', '\x0aa23a253b319d9d486dddc64b5f252b7a35aa64771e6bfdc5bc0089f247e6f5', '2027-01-04 21:30:17.579346+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'shop', '01a2e29c-3335-7232-9521-24b88fbf7a11', 'k', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '2027-01-04 21:30:17.58461+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7ccf296f13', 'd', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', '2027-01-04 21:30:17.59716+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-3330-73af-a437-143a6e2d0591', 'k', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '2027-01-04 21:30:17.60438+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c79ee2bdefb', 'k', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '2027-01-04 21:30:17.613099+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c782c819ef2', 'd', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', '2027-01-04 21:30:17.627508+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7c1ce0379e', 'k', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '2027-01-04 21:30:17.632313+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7bdaab4925', 'k', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '2027-01-04 21:30:17.633005+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c79eebadc81', 'k', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '2027-01-04 21:30:17.637422+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'shop', 'asked-1', 'p', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2027-01-04 21:30:17.631372+00', '\x94a973686f702e7374657001c4377b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227db06170706c69636174696f6e2f6a736f6e', NULL, '\x1d478be7520764d2240d1884f338457337a6482867683ee3');
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7910c914dd', 'k', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '2027-01-04 21:30:17.638266+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c77e565c0a7', 'p', '\x3b507b9e91562de40969ca8ff7fa6f70b4fd307fcbbe590fa5a0865233834195', '2027-01-04 21:30:17.641946+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2e29c-3330-73af-a437-143a8a51e74c', 'p', '\x9b24e091bfd7a592924ada57a8fbc24f8f6c6f066b54212eaa04825858b10447', '2027-01-04 21:30:17.651156+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2e29c-3330-73af-a437-143ac83948f7', 'k', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '2027-01-04 21:30:17.658349+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', '5c8b1cca-9f84-5f6a-8068-fb59ab1fcc43', 'p', '\xb3744110a58c36b2965e8a360d8a95881f448a779dbb42b31ca725d489f62cc6', '2027-01-04 21:30:17.665071+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', '3098cb70-990f-5529-8c69-f9d3c93b152b', 'p', '\x3c7a769f84b9ce99b57b845bfa7b3e7accc08e99c278ed9932ab32f820afb14f', '2027-01-04 21:30:17.667075+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2e29c-332f-7380-b450-6c7add197b25', 'd', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', '2027-01-04 21:30:18.055655+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2e29c-3330-73af-a437-143ab4a2c7fd', 'p', '\x57f9addab1f17ba52fe5ed15f5b60816bf18ba629d147850f3ffc3d9908c0989', '2027-01-04 21:30:18.095718+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'eu-shop.tick', '2027-01-04T21:30:18Z', 'p', '\x83f25c6a91441389ee2a3b9f363b4a9f937f779a53a52d8a7c8e47eb9f90764b', '2027-01-04 21:30:18.436277+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2e29c-332e-7004-b22d-6037480304bb', 'x', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2027-01-04 21:30:18.718542+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (11, 'elsewhere', 'marked-1', 'p', '\xd9b2fe68b6c253e250b14667fe79d988b4d2ac568f7fd62357330b906c30a49d', '2027-01-04 21:30:18.833543+00', NULL, 'Infinity', NULL);
INSERT INTO bothends.meta VALUES ('schema_version', '12');
INSERT INTO bothends.meta VALUES ('oldest_code', '1');
INSERT INTO bothends.meta VALUES ('cluster', '7727067688004335772/00000001/16921');
INSERT INTO bothends.meta VALUES ('outbox table', '16931');
INSERT INTO bothends.meta VALUES ('answers:1:shop.replies', '1799098217.335057 [{"bothends.reply": ["declare_replies.<locals>.store_reply", 1799098217.333442, -1.0, -1.0, -1.0, null]}, false, null]');
INSERT INTO bothends.meta VALUES ('handler:1:bothends.reply declare_replies.<locals>.store_reply', '1799098217.335528');
INSERT INTO bothends.meta VALUES ('broker', 'embedded:62b912f6b1eb48e2ba8ce0ee944b9d7a');
INSERT INTO bothends.meta VALUES ('publish shop', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('answers:3:partner', '1799098217.350909 [{"shop.step": ["pay_partner", 1799098217.347306, -1.0, -1.0, -1.0, null]}, false, null]');
INSERT INTO bothends.meta VALUES ('handler:3:shop.step pay_partner', '1799098217.35126');
INSERT INTO bothends.meta VALUES ('start:1:2fea6d1dc0a7431b992ec4b33568dafd', '1799098217.359101');
INSERT INTO bothends.meta VALUES ('start:2:bd98c9a296074136a4b8e580051e7903', '1799098217.360171');
INSERT INTO bothends.meta VALUES ('start:3:9fdf5134f28446faa7f9b6e4ae1224e9', '1799098217.360903');
INSERT INTO bothends.meta VALUES ('address:1:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.372926');
INSERT INTO bothends.meta VALUES ('address:2:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.374046');
INSERT INTO bothends.meta VALUES ('address:3:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.375613');
INSERT INTO bothends.meta VALUES ('answers:4:orders', '1799098217.380268 [{"shop.step": ["book", 1799098217.379646, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:4:shop.step book', '1799098217.380776');
INSERT INTO bothends.meta VALUES ('answers:5:orders', '1799098217.384369 [{"shop.step": ["archive", 1799098217.383912, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:5:shop.step archive', '1799098217.384618');
INSERT INTO bothends.meta VALUES ('answers:6:payments', '1799098217.387052 [{"shop.step": ["pay", 1799098217.386638, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:6:shop.step pay', '1799098217.387239');
INSERT INTO bothends.meta VALUES ('answers:7:receipts', '1799098217.392012 [{"shop.step": ["keep_receipt", 1799098217.39169, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:7:shop.step keep_receipt', '1799098217.392211');
INSERT INTO bothends.meta VALUES ('answers:8:quotes', '1799098217.3937 [{"shop.quote": ["quote", 1799098217.393234, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:8:shop.quote quote', '1799098217.393915');
INSERT INTO bothends.meta VALUES ('answers:9:versions', '1799098217.395367 [{"shop.version": ["count", 1799098217.394892, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:9:shop.version count', '1799098217.395543');
INSERT INTO bothends.meta VALUES ('answers:10:mails', '1799098217.39745 [{"shop.step": ["mail", 1799098217.397003, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('handler:10:shop.step mail', '1799098217.397614');
INSERT INTO bothends.meta VALUES ('start:4:0d34887b882f434191d788ae11a6e7dc', '1799098217.399451');
INSERT INTO bothends.meta VALUES ('start:5:d44f9f1f79d54fd980df8830b35838c4', '1799098217.399877');
INSERT INTO bothends.meta VALUES ('start:6:454d004ca2f34e34ad3e9736bd1fa880', '1799098217.400329');
INSERT INTO bothends.meta VALUES ('start:7:01e893f7d2974cf4b9c8885f537d9175', '1799098217.40069');
INSERT INTO bothends.meta VALUES ('start:8:c5a09b8553a34214a1151412144e8d60', '1799098217.400913');
INSERT INTO bothends.meta VALUES ('start:9:67bc2e64dae443c492526bc2c5bdfab1', '1799098217.401128');
INSERT INTO bothends.meta VALUES ('start:10:b2913bc8d0974bbeb830c9583cc05a07', '1799098217.401817');
INSERT INTO bothends.meta VALUES ('address:4:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.404665');
INSERT INTO bothends.meta VALUES ('address:5:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.405024');
INSERT INTO bothends.meta VALUES ('address:6:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.405357');
INSERT INTO bothends.meta VALUES ('address:7:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.405787');
INSERT INTO bothends.meta VALUES ('address:8:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.405983');
INSERT INTO bothends.meta VALUES ('address:9:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.406203');
INSERT INTO bothends.meta VALUES ('address:10:7727067688004335772/16921/"bothends" postgresql://127.0.0.1:24315/bothends_test_687c30e0906c', '1799098217.407143');
INSERT INTO bothends.meta VALUES ('reads:1:shop.replies', '1799098217.44251 [false, 1799098217.44235, -1.0]');
INSERT INTO bothends.meta VALUES ('received:5:shop.step', '1799098218.452545');
INSERT INTO bothends.meta VALUES ('reads:4:orders', '1799098217.513466 [false, 1799098217.513171, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:5:orders', '1799098217.561163 [false, 1799098217.559913, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:9:versions', '1799098217.571322 [false, 1799098217.571241, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:6:payments', '1799098217.591644 [false, 1799098217.591367, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:8:quotes', '1799098217.60169 [false, 1799098217.601381, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:10:mails', '1799098217.636019 [false, 1799098217.633677, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:7:receipts', '1799098217.661902 [false, 1799098217.660587, -1.0]');
INSERT INTO bothends.meta VALUES ('received:1:bothends.reply', '1799098218.422709');
INSERT INTO bothends.meta VALUES ('received:6:shop.step', '1799098218.68878');
INSERT INTO bothends.meta VALUES ('received:4:shop.step', '1799098218.664095');
INSERT INTO bothends.meta VALUES ('received:3:shop.step', '1799098218.673742');
INSERT INTO bothends.meta VALUES ('reads:3:partner', '1799098218.674487 [true, 1799098248.674345, 1799098248.674345]');
INSERT INTO bothends.meta VALUES ('received:7:shop.step', '1799098218.461276');
INSERT INTO bothends.meta VALUES ('received:8:shop.quote', '1799098218.467609');
INSERT INTO bothends.meta VALUES ('received:2:bothends.job', '1799098218.63751');
INSERT INTO bothends.meta VALUES ('received:10:shop.step', '1799098218.676832');
INSERT INTO bothends.meta VALUES ('received:9:shop.version', '1799098218.471682');
INSERT INTO bothends.outbox_0 VALUES (1, '877', '01a2e29c-332a-70d8-91c2-7494e3c2769c', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.258699Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '877', 'given-1', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22676976656e2d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.260187Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '877', '01a2e29c-332e-7004-b22d-603483422fb4', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22646f6e652d32222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262037Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '877', '01a2e29c-332e-7004-b22d-6034fb4c0b61', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262216Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '877', '01a2e29c-332e-7004-b22d-60355c04b1c2', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262347Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '877', '01a2e29c-332e-7004-b22d-6035d00879f1', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262459Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '877', '01a2e29c-332e-7004-b22d-6036890d6822', 'shop', 'shop.step', 'orders', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262564Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '877', '01a2e29c-332e-7004-b22d-6037480304bb', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262772Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '877', '01a2e29c-332e-7004-b22d-60380f4c5878', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646f6e652d33222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262891Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '877', '01a2e29c-332e-7004-b22d-6038803efa5b', 'shop', 'shop.step', 'orders', '\x65', '\x7b226b6579223a2265222c226e616d65223a22646561642d656469746564222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.262993Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '877', '01a2e29c-332f-7380-b450-6c773932429e', 'shop', 'shop.step', 'orders', '\x66', '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263110Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '877', '01a2e29c-332f-7380-b450-6c777e42e771', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263203Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-29 21:30:17.263284+00');
INSERT INTO bothends.outbox_0 VALUES (13, '877', '01a2e29c-332f-7380-b450-6c77e565c0a7', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263330Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '877', '01a2e29c-332f-7380-b450-6c782c819ef2', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263421Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '877', '01a2e29c-332f-7380-b450-6c7910c914dd', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263496Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '877', '01a2e29c-332f-7380-b450-6c79ee2bdefb', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263581Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '877', '01a2e29c-332f-7380-b450-6c79eebadc81', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263658Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '877', '01a2e29c-332f-7380-b450-6c7add197b25', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263735Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '877', '01a2e29c-332f-7380-b450-6c7bdaab4925', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263813Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '877', '01a2e29c-332f-7380-b450-6c7c1ce0379e', 'shop', 'shop.step', 'payments', '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.263887Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '877', '01a2e29c-332f-7380-b450-6c7ccf296f13', 'shop', 'shop.step', 'payments', '\x6e', '\x676172626c65642d31', 'application/json', '2027-01-04T21:30:17.263960Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '877', '01a2e29c-3330-73af-a437-143a6e2d0591', 'shop', 'shop.step', 'payments', '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264073Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '877', '01a2e29c-3330-73af-a437-143a8a51e74c', 'shop', 'shop.step', 'mails', '\x74', '\x7b226b6579223a2274222c226e616d65223a22646f6e652d36222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264156Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '877', '01a2e29c-3330-73af-a437-143ab4a2c7fd', 'shop', 'shop.step', 'mails', '\x75', '\x7b226b6579223a2275222c226e616d65223a22726574726965642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264233Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (25, '877', '01a2e29c-3330-73af-a437-143ac83948f7', 'shop', 'shop.step', 'mails', '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264307Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (26, '877', '01a2e29c-3330-73af-a437-143b9c4d1a3e', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-04T21:30:17.264383Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (27, '877', '01a2e29c-3330-73af-a437-143c29a25cea', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264467Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (28, '877', '01a2e29c-3330-73af-a437-143ca1bfa8f4', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2027-01-04T21:30:17.264547Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (29, '877', '01a2e29c-3330-73af-a437-143d7075f572', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.264775Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (30, '878', '01a2e29c-3335-7232-9521-24b79a11d66e', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a317d', 'application/json', '2027-01-04T21:30:17.269102Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (31, '878', '01a2e29c-3335-7232-9521-24b88fbf7a11', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', 'application/json', '2027-01-04T21:30:17.269805Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (32, '940', '5c8b1cca-9f84-5f6a-8068-fb59ab1fcc43', 'shop', 'shop.step', 'receipts', '\x6f', '\x7b226b6579223a226f222c226e616d65223a22726563656970742d6f662d646f6e652d35222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.478906Z', 1, '{"correlationid":"partner:0:0:be420ab4016a4da48ffe54bb5a1cc62d","causationid":"partner:0:0:be420ab4016a4da48ffe54bb5a1cc62d"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (33, '994', '01a2e29c-3453-71f0-8356-3fe1d604e345', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.555006Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (34, '994', '01a2e29c-3454-725b-b8df-9328f0fba5a7', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.556916Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (35, '1003', 'asked-1', 'shop', 'shop.quote', 'quotes', NULL, '\x7b226e616d65223a2261736b65642d31227d', 'application/json', '2027-01-04T21:30:17.559133Z', 1, NULL, '\x9292aa63655f7265706c79746fc40c73686f702e7265706c69657392ab63655f646561646c696e65c420323032372d30312d30345432313a33313a34372e3535393634352b30303a3030', NULL);
INSERT INTO bothends.outbox_0 VALUES (36, '1050', '01a2e29c-34a6-71ea-9ee0-6fe594a2385f', 'shop', 'shop.step', 'shop.replies', NULL, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.637Z', 1, '{"causationid":"asked-1"}', '\x9292ac63655f726571756573746964c40761736b65642d3192b063655f72657175657374736f75726365c40473686f70', NULL);
INSERT INTO bothends.outbox_0 VALUES (37, '1057', '3098cb70-990f-5529-8c69-f9d3c93b152b', 'shop', 'shop.step', 'receipts', '\x69', '\x7b226b6579223a2269222c226e616d65223a22726563656970742d6f662d646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:17.643291Z', 1, '{"correlationid":"01a2e29c-332f-7380-b450-6c77e565c0a7","causationid":"01a2e29c-332f-7380-b450-6c77e565c0a7"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (38, '1201', '01a2e29c-3965-72dd-bc86-83d39b8fcd58', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.853823Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (39, '1201', '01a2e29c-3966-728f-9c48-54632edc97cf', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.854549Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (40, '1201', '01a2e29c-3966-728f-9c48-5463991ef7af', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22756e726561642d33222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.854707Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (41, '1201', '01a2e29c-3966-728f-9c48-54647930a46d', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22756e726561642d34222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.854884Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (42, '1208', 'waiting-given', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d676976656e222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.986937Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (43, '1208', '01a2e29c-39ed-731e-95bd-c06b562c5f5c', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d31222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.989157Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (44, '1208', '01a2e29c-39ed-731e-95bd-c06c4d5ff583', 'shop', 'shop.step', 'orders', '\x68', '\x7b226b6579223a2268222c226e616d65223a2277616974696e672d64656c61796564222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.989352Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-29 21:30:18.989449+00');
INSERT INTO bothends.outbox_0 VALUES (45, '1208', '01a2e29c-39ed-731e-95bd-c06d22f2a952', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a2277616974696e672d32222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.989497Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (46, '1208', '01a2e29c-39ed-731e-95bd-c06dcd653583', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a2277616974696e672d33222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.989612Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (47, '1208', '01a2e29c-39ed-731e-95bd-c06eb4e8d3e7', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a2277616974696e672d34222c2270616464696e67223a22227d', 'application/json', '2027-01-04T21:30:18.989716Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (48, '1209', '01a2e29c-39ef-72a9-a45c-eb350dade595', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a327d', 'application/json', '2027-01-04T21:30:18.991828Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.parked VALUES (3, 'partner', true, '\x70', 5, 'topic:partner', 'partner:1:1:be420ab4016a4da48ffe54bb5a1cc62d', 'shop.step', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', 'be420ab4016a4da48ffe54bb5a1cc62d', 1, 1, 1799098217265, '\x70', '\x7b226b6579223a202270222c20226e616d65223a2022626568696e642d37227d', '\x90', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.504414+00');
INSERT INTO bothends.parked VALUES (4, 'orders', true, '\x62', 11, 'shop', '01a2e29c-332e-7004-b22d-60355c04b1c2', 'shop.step', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 1, 4, 1799098217381, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332652d373030342d623232642d36303335356330346231633292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236323334375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.538386+00');
INSERT INTO bothends.parked VALUES (4, 'orders', true, '\x62', 12, 'shop', '01a2e29c-332e-7004-b22d-6035d00879f1', 'shop.step', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 1, 5, 1799098217381, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332652d373030342d623232642d36303335643030383739663192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236323435395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.538391+00');
INSERT INTO bothends.parked VALUES (9, 'versions', false, '\x7a233030303030303030303030303030303030303323323432386266613131303434', 13, 'shop', '01a2e29c-3335-7232-9521-24b88fbf7a11', 'shop.version', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '5688a65e7a0946f6b20f3c10e278f34e', 1, 1, 1799098217381, '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333333352d373233322d393532312d32346238386662663761313192a963655f736f75726365c40473686f7092a763655f74797065c40c73686f702e76657273696f6e92a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236393830355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017a', 0, 0, 0, NULL, 'sequence_gap', '''z'' has version 3, but version 2 has not been handled: redrive or resend it, or skip it with `bothends keys advance`', '[]', '2027-01-04 21:30:17.5845+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6e', 15, 'shop', '01a2e29c-3330-73af-a437-143a6e2d0591', 'shop.step', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', 'cefe43255a374c1e99f9d02a0947c0bd', 0, 4, 1799098217381, '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333333302d373361662d613433372d31343361366532643035393192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236343037335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.604346+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6c', 20, 'shop', '01a2e29c-332f-7380-b450-6c7bdaab4925', 'shop.step', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', 'cefe43255a374c1e99f9d02a0947c0bd', 0, 1, 1799098217381, '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633762646161623439323592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333831335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.632974+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6b', 17, 'shop', '01a2e29c-332f-7380-b450-6c79ee2bdefb', 'shop.step', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', 'cefe43255a374c1e99f9d02a0947c0bd', 1, 3, 1799098217381, '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633739656532626465666292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333538315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-04T21:30:17.604Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.050Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.464Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2027-01-04 21:30:17.612978+00');
INSERT INTO bothends.parked VALUES (3, 'partner', true, '\x73', 2, 'topic:partner', 'partner:1:4:be420ab4016a4da48ffe54bb5a1cc62d', 'shop.step', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', 'be420ab4016a4da48ffe54bb5a1cc62d', 1, 4, 1799098217265, '\x73', '\x7b226b6579223a202273222c20226e616d65223a2022756e73656e742d32227d', '\x90', 3, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2027-01-04T21:30:17.488Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-04T21:30:17.984Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-04T21:30:18.445Z", "attempt": 3, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}]', '2027-01-04 21:30:17.493624+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6d', 19, 'shop', '01a2e29c-332f-7380-b450-6c7c1ce0379e', 'shop.step', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', 'cefe43255a374c1e99f9d02a0947c0bd', 0, 2, 1799098217381, '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633763316365303337396592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333838375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016d92a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2027-01-04T21:30:17.611Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-04T21:30:18.060Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}, {"at": "2027-01-04T21:30:18.467Z", "attempt": 3, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n", "not_sent": true}]', '2027-01-04 21:30:17.632105+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6b', 21, 'shop', '01a2e29c-332f-7380-b450-6c79eebadc81', 'shop.step', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', 'cefe43255a374c1e99f9d02a0947c0bd', 1, 4, 1799098217381, '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633739656562616463383192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333635385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.636909+00');
INSERT INTO bothends.parked VALUES (3, 'partner', true, '\x70', 3, 'topic:partner', 'partner:1:0:be420ab4016a4da48ffe54bb5a1cc62d', 'shop.step', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', 'be420ab4016a4da48ffe54bb5a1cc62d', 1, 0, 1799098217265, '\x70', '\x7b226b6579223a202270222c20226e616d65223a20227061726b65642d32227d', '\x90', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-04T21:30:17.491Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:17.983Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.447Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2027-01-04 21:30:17.495651+00');
INSERT INTO bothends.parked VALUES (10, 'mails', true, '\x76', 24, 'shop', '01a2e29c-3330-73af-a437-143ac83948f7', 'shop.step', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '99b05f367089406c9ed621d8f235d7ff', 0, 2, 1799098217381, '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333333302d373361662d613433372d31343361633833393438663792a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236343330375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017692a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-04T21:30:17.655Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.096Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.479Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2027-01-04 21:30:17.658317+00');
INSERT INTO bothends.parked VALUES (6, 'payments', true, '\x6a', 22, 'shop', '01a2e29c-332f-7380-b450-6c7910c914dd', 'shop.step', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', 'cefe43255a374c1e99f9d02a0947c0bd', 1, 2, 1799098217381, '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332662d373338302d623435302d36633739313063393134646492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236333439365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-04 21:30:17.638204+00');
INSERT INTO bothends.parked VALUES (4, 'orders', true, '\x62', 10, 'shop', '01a2e29c-332e-7004-b22d-6034fb4c0b61', 'shop.step', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '9c8d6a8f6d5b48b5aec33e23493aa7bf', 1, 3, 1799098217381, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132653239632d333332652d373030342d623232642d36303334666234633062363192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032372d30312d30345432313a33303a31372e3236323231365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-04T21:30:17.536Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.006Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-04T21:30:18.452Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2027-01-04 21:30:17.538368+00');
INSERT INTO bothends.redrive_jobs OVERRIDING SYSTEM VALUE VALUES (1, 'f4c004983207026b7e37ff4b6f093b3acf3bc5fd3a10c9704ac253117b7c40d9', 'running', 'operator', 'before the upgrade', '["eu-shop.ledger"]', '', '[]', 100, NULL, 1, 0, 0, 0, 0, 0, '[]', NULL, '2027-01-04 21:30:18.798065+00', '2027-01-04 21:30:18.796795+00', '2027-01-04 21:30:18.796796+00');
INSERT INTO bothends.redrive_letters VALUES (1, 0, 8, 5, 'open', 0);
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
INSERT INTO bothends.relay_log VALUES (false, NULL, true, '', '17465.893 17466.893', '0/20A5F88');
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 31, '898:898:', 26, '2027-01-04 21:30:17.383139+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 31, '932:932:', 4, '2027-01-04 21:30:17.769743+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 37, '1073:1073:', 0, '2027-01-04 21:30:18.049546+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 37, '1090:1090:', 0, '2027-01-04 21:30:18.607672+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 2, -1, 41, '1202:1202:', 4, '2027-01-04 21:30:18.869324+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 2, -1, 41, '1204:1204:', 0, '2027-01-04 21:30:18.980449+00');
INSERT INTO bothends.requests VALUES ('asked-1', 'shop', 'shop.quote', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2027-01-04 21:30:17.566898+00', '2027-01-04 21:31:47.559645+00', '2027-01-04 21:30:17.662609+00', 'shop.step', 1, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 1, '\x1d478be7520764d2240d1884f338457337a6482867683ee3');
INSERT INTO bothends.sequences VALUES (9, 'versions', 'z', 1);
INSERT INTO bothends.sequences VALUES (2, '(job)', 'runs', 1799098218);
INSERT INTO bothends.sequences VALUES (2, '(schedule)', 'every 1', 1799098218);
INSERT INTO bothends.sessions VALUES ('9570@20270104213017303051', 797619285182108, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('9583@20270104213017416479', 989156080389349, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('9587@20270104213017420772', 83065734889229, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('9590@20270104213017464537', 470859986990794, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('9592@20270104213017468460', 396605996410762, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('9594@20270104213017471337', 517304056975326, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('9601@20270104213017610157', 628232144787041, 4, 'shop-1/4026531836-c3b5072c5a26:9553:17797', '2027-01-04 21:30:18.419471+00', NULL, '');
INSERT INTO public.handled VALUES (1, 'partner', 'o', 'done-5', 'partner:0:0:be420ab4016a4da48ffe54bb5a1cc62d');
INSERT INTO public.handled VALUES (7, 'ledger', 'b', 'done-2', '01a2e29c-332e-7004-b22d-603483422fb4');
INSERT INTO public.handled VALUES (11, 'ledger', 'd', 'done-3', '01a2e29c-332e-7004-b22d-60380f4c5878');
INSERT INTO public.handled VALUES (13, 'ledger', 'a', 'done-1', '01a2e29c-332a-70d8-91c2-7494e3c2769c');
INSERT INTO public.handled VALUES (14, 'ledger', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (16, 'archive', 'd', 'dead-discarded', '01a2e29c-332e-7004-b22d-6037480304bb');
INSERT INTO public.handled VALUES (17, 'archive', 'c', 'dead-open', '01a2e29c-332e-7004-b22d-6036890d6822');
INSERT INTO public.handled VALUES (18, 'archive', 'f', 'dead-in-a-job', '01a2e29c-332f-7380-b450-6c773932429e');
INSERT INTO public.handled VALUES (19, 'archive', 'b', 'done-2', '01a2e29c-332e-7004-b22d-603483422fb4');
INSERT INTO public.handled VALUES (20, 'archive', 'e', 'dead-edited', '01a2e29c-332e-7004-b22d-6038803efa5b');
INSERT INTO public.handled VALUES (21, 'archive', 'a', 'done-1', '01a2e29c-332a-70d8-91c2-7494e3c2769c');
INSERT INTO public.handled VALUES (22, 'archive', 'd', 'done-3', '01a2e29c-332e-7004-b22d-60380f4c5878');
INSERT INTO public.handled VALUES (23, 'archive', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (24, 'archive', 'b', 'parked-1', '01a2e29c-332e-7004-b22d-6034fb4c0b61');
INSERT INTO public.handled VALUES (25, 'archive', 'b', 'behind-1', '01a2e29c-332e-7004-b22d-60355c04b1c2');
INSERT INTO public.handled VALUES (26, 'versions', 'z', '1', '01a2e29c-3335-7232-9521-24b79a11d66e');
INSERT INTO public.handled VALUES (27, 'archive', 'b', 'behind-2', '01a2e29c-332e-7004-b22d-6035d00879f1');
INSERT INTO public.handled VALUES (30, 'quotes', 'quote', 'asked-1', 'asked-1');
INSERT INTO public.handled VALUES (31, 'payments', 'i', 'done-4', '01a2e29c-332f-7380-b450-6c77e565c0a7');
INSERT INTO public.handled VALUES (33, 'mails', 't', 'done-6', '01a2e29c-3330-73af-a437-143a8a51e74c');
INSERT INTO public.handled VALUES (34, 'receipts', 'o', 'receipt-of-done-5', '5c8b1cca-9f84-5f6a-8068-fb59ab1fcc43');
INSERT INTO public.handled VALUES (35, 'receipts', 'i', 'receipt-of-done-4', '3098cb70-990f-5529-8c69-f9d3c93b152b');
INSERT INTO public.handled VALUES (40, 'mails', 'u', 'retried-1', '01a2e29c-3330-73af-a437-143ab4a2c7fd');
INSERT INTO public.handled VALUES (41, 'tick', 'tick', '2027-01-04T21:30:18+00:00', '2027-01-04T21:30:18Z');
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
SELECT pg_catalog.setval('bothends.runs_id_seq', 50, true);
SELECT pg_catalog.setval('bothends.sources_id_seq', 1, false);
SELECT pg_catalog.setval('public.handled_n_seq', 45, true);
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
ALTER TABLE ONLY public.handled
    ADD CONSTRAINT handled_pkey PRIMARY KEY (n);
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
CREATE PUBLICATION bothends_outbox WITH (publish = 'insert', publish_via_partition_root = true);
ALTER PUBLICATION bothends_outbox ADD TABLE ONLY bothends.outbox;
