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
    since timestamp with time zone DEFAULT clock_timestamp() NOT NULL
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
    changed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL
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
    expires double precision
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
    replies integer DEFAULT 0 NOT NULL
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
    lapses integer DEFAULT 0 NOT NULL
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
    lease_s double precision NOT NULL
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
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (1, '2026-12-30 05:53:20.503045+00', 'operator', 'before the upgrade', 'dead discard', 'dead letter 6', '{"consumer": "eu-shop.ledger", "message_id": "01a2c582-49bc-7264-8b48-4881052812ed", "key_released": false}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (2, '2026-12-30 05:53:21.07747+00', 'operator', 'before the upgrade', 'dead edit', 'dead letter 7', '{"message_id": "01a2c582-49c8-70dd-a26e-dfadd85cce9b", "hash": "88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc", "edited_hash": "6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (3, '2026-12-30 05:53:21.400594+00', 'operator', 'before the upgrade', 'consumers pause', 'eu-shop.archive', '{}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (4, '2026-12-30 05:53:21.721116+00', 'operator', 'before the upgrade', 'outbox retry', 'event 28', '{"id": "01a2c582-4a14-708d-ad20-959d98a31907", "state": "dead"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (5, '2026-12-30 05:53:22.311196+00', 'operator', 'before the upgrade', 'dead redrive', 'redrive job 1', '{"consumers": ["eu-shop.ledger"], "total": 1, "rate": 100.0, "stop_after_failures": null}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (6, '2026-12-30 05:53:22.786608+00', 'operator', 'before the upgrade', 'dead hold', 'cause 85793fc942d84194', '{"consumer": "eu-shop.partner", "until": "2027-01-02T05:53:22Z"}');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6a', 'held', '2026-12-30 05:53:04.604575+00', 0, NULL, '', '2026-12-30 05:53:04.604576+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6e', 'held', '2026-12-30 05:53:04.684081+00', 0, NULL, '', '2026-12-30 05:53:04.684082+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6c', 'held', '2026-12-30 05:53:05.263354+00', 1798609984780688, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:04.523694+00');
INSERT INTO bothends.blocked_keys VALUES (8, 'partner', true, '\x73', 'retrying', '2026-12-30 05:53:18.550055+00', 1798609984360813, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:03.363622+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6b', 'retrying', '2026-12-30 05:53:18.553239+00', 1798609985264674, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:04.824562+00');
INSERT INTO bothends.blocked_keys VALUES (5, 'mails', true, '\x76', 'retrying', '2026-12-30 05:53:19.094603+00', 1798609987056393, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:05.928474+00');
INSERT INTO bothends.blocked_keys VALUES (4, 'orders', true, '\x62', 'retrying', '2026-12-30 05:53:19.340785+00', 1798609988270244, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:07.964873+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6d', 'retrying', '2026-12-30 05:53:19.347299+00', 1798609984745657, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:04.415368+00');
INSERT INTO bothends.blocked_keys VALUES (8, 'partner', true, '\x70', 'retrying', '2026-12-30 05:53:19.632698+00', 1798609984497780, NULL, 'shop-1/4026531836:1715:124098', '2026-12-30 05:53:03.81248+00');
INSERT INTO bothends.blocked_keys VALUES (9, 'versions', false, '\x7a233030303030303030303030303030303030303323326632666239626165396665', 'gap', '2026-12-30 06:08:07.827298+00', 0, NULL, '', '2026-12-30 05:53:07.827299+00');
INSERT INTO bothends.consumer_hours VALUES (2, 499613, 11, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (9, 499613, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (10, 499613, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (1, 499613, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (6, 499613, 13, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (7, 499613, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (5, 499613, 13, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (3, 499613, 36, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (8, 499613, 29, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (4, 499613, 20, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'eu-shop.archive', 'eu-shop.archive', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.322779+00', 'earliest', '["orders"]', 'eec26cf8e12241baa8e26346798c5480', '{"orders": "0a2927d9f36843ed874c8a39c5abf4d9"}', true, false, '2026-12-30 05:53:19.719881+00', 11, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (11, 'shop.loop', 'shop.loop', '[]', '', 'shop', '', '2026-12-30 05:53:23.03197+00', '', '[]', '', '{}', false, false, '2026-12-30 05:53:23.03197+00', 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (6, 'eu-shop.tick', 'eu-shop.tick', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.737991+00', 'earliest', '[]', '', '{}', false, false, '2026-12-30 05:53:18.89103+00', 13, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'eu-shop.mails', 'eu-shop.mails', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.534386+00', 'earliest', '["mails"]', 'eec26cf8e12241baa8e26346798c5480', '{"mails": "5979c8d579bb4c9385749a02a1cee378"}', false, false, '2026-12-30 05:53:19.101369+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (10, 'eu-shop.quotes', 'eu-shop.quotes', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:02.295209+00', 'earliest', '["quotes"]', 'eec26cf8e12241baa8e26346798c5480', '{"quotes": "60e8e76f71bd41cdbe5ac202f1fcdce4"}', false, false, '2026-12-30 05:53:19.170927+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'eu-shop.replies', 'eu-shop.replies', '[]', '7724966479168847175/19929/"bothends"', 'shop', '', '2026-12-30 05:53:01.241607+00', 'earliest', '["shop.replies"]', 'eec26cf8e12241baa8e26346798c5480', '{"shop.replies": "0b2d99a0033d4ef69c5ec6f9ed7a8bc7"}', false, false, '2026-12-30 05:53:19.250009+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'eu-shop.payments', 'eu-shop.payments', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.353148+00', 'earliest', '["payments"]', 'eec26cf8e12241baa8e26346798c5480', '{"payments": "8023c4da7dda463cb58f0b442d258bd3"}', false, false, '2026-12-30 05:53:19.380293+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (9, 'eu-shop.versions', 'eu-shop.versions', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:02.115973+00', 'earliest', '["versions"]', 'eec26cf8e12241baa8e26346798c5480', '{"versions": "4fac4e93419e4993a04142ffa70c4550"}', false, false, '2026-12-30 05:53:19.423805+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (8, 'eu-shop.partner', 'eu-shop.partner', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.915453+00', 'earliest', '["partner"]', 'eec26cf8e12241baa8e26346798c5480', '{"partner": "0e67c420585c416d8c2a8b225d42a8bf"}', false, false, '2026-12-30 05:53:19.450303+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'eu-shop.ledger', 'eu-shop.ledger', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.408736+00', 'earliest', '["orders"]', 'eec26cf8e12241baa8e26346798c5480', '{"orders": "0a2927d9f36843ed874c8a39c5abf4d9"}', false, false, '2026-12-30 05:53:19.518396+00', 4, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (7, 'eu-shop.receipts', 'eu-shop.receipts', '[]', '7724966479168847175/19929/"bothends"', 'shop', 'team-shop', '2026-12-30 05:53:01.791802+00', 'earliest', '["receipts"]', 'eec26cf8e12241baa8e26346798c5480', '{"receipts": "61710b320c4b41a0987c90324a3c2ae0"}', false, false, '2026-12-30 05:53:19.593182+00', 2, 0);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (1, 0, 8, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (2, 499613, 8, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (3, 0, 8, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (4, 499613, 8, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (5, 0, 3, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (6, 499613, 3, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (7, 0, 3, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (8, 499613, 3, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (9, 0, 3, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (10, 499613, 3, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (18, 499613, 4, 'edfa18efae41d515', 4);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (21, 0, 4, 'edfa18efae41d515', 3);
INSERT INTO bothends.dead_holds VALUES (8, '85793fc942d84194', 'before the upgrade', 'operator', 1798869202.635239);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 8, 'team-shop', 'open', 'permanent', '85793fc942d84194', 'Permanent: never', 'topic:partner', 'partner:1:2:0e67c420585c416d8c2a8b225d42a8bf', 'shop.step', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', NULL, 'partner', '0e67c420585c416d8c2a8b225d42a8bf', 1, 2, 1798609979943, true, '\x71', '\x71', 2, '\x7b226b6579223a202271222c20226e616d65223a2022646561642d666f726569676e227d', '\x90', 1, 0, 0, '[{"at": "2026-12-30T05:53:03.369Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:53:03.528399+00', '2026-12-30 05:53:03.5284+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 8, 'team-shop', 'open', 'undecodable', '31b88d3b2cd64269', 'Undecodable: record partner:1:3 is no JSON object: JSON is malformed: invalid character (byte 0)', '', '', '', '\x15333134edf14f1a570093f2e60a45420ade397bb2d329dbc1f5eaa2580dad89', NULL, 'partner', '0e67c420585c416d8c2a8b225d42a8bf', 1, 3, 1798609979943, false, '\x', '\x72', 5, '\x676172626c65642d32', '\x90', 0, 0, 0, '[]', '2026-12-30 05:53:04.161879+00', '2026-12-30 05:53:04.161879+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 3, 'team-shop', 'open', 'permanent', 'eeaa697664b297eb', 'Permanent: never', 'shop', '01a2c582-49e6-7078-a57c-5df3ce1743a9', 'shop.step', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', NULL, 'payments', '8023c4da7dda463cb58f0b442d258bd3', 1, 1, 1798609983327, true, '\x6a', '\x6a', 9, '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343965362d373037382d613537632d35646633636531373433613992a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3837383130395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:53:04.358Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:53:04.653312+00', '2026-12-30 05:53:04.653312+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 3, 'team-shop', 'open', 'undecodable', 'd5b2949a98f2089e', 'Undecodable: Step: no JSON: JSON is malformed: invalid character (byte 0)', 'shop', '01a2c582-4a02-72e7-acd8-3a20b299edad', 'shop.step', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', NULL, 'payments', '8023c4da7dda463cb58f0b442d258bd3', 0, 3, 1798609983327, true, '\x6e', '\x6e', 10, '\x676172626c65642d31', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d346130322d373265372d616364382d33613230623239396564616492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3930363839345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e', 0, 0, 0, '[]', '2026-12-30 05:53:04.71399+00', '2026-12-30 05:53:04.71399+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 3, 'team-shop', 'open', 'outcome_unknown', '036ff3cadf726b68', 'OutcomeUnknown: whether ''charge'' (key 360e7669-2fb8-50be-bb4c-22bed29a35bc) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer', 'shop', '01a2c582-49f3-729b-b16f-739b16ee2069', 'shop.step', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', NULL, 'payments', '8023c4da7dda463cb58f0b442d258bd3', 0, 0, 1798609983327, true, '\x6c', '\x6c', 8, '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343966332d373239622d623136662d37333962313665653230363992a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3839313433365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 2, 0, 0, '[{"at": "2026-12-30T05:53:04.300Z", "attempt": 1, "error": "TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 83, in call\n    raise TimeoutError(\"no answer\")\nTimeoutError: no answer\n"}, {"at": "2026-12-30T05:53:04.975Z", "attempt": 2, "error": "OutcomeUnknown: whether ''charge'' (key 360e7669-2fb8-50be-bb4c-22bed29a35bc) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\nbothends.core.consuming.OutcomeUnknown: whether ''charge'' (key 360e7669-2fb8-50be-bb4c-22bed29a35bc) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer\n"}]', '2026-12-30 05:53:05.161481+00', '2026-12-30 05:53:05.161481+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (8, 4, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c582-49cb-7211-9f6a-f5e1726ab8f1', 'shop.step', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', NULL, 'orders', '0a2927d9f36843ed874c8a39c5abf4d9', 0, 3, 1798609983327, true, '\x66', '\x66', 22, '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343963622d373231312d396636612d66356531373236616238663192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3835313735365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016692a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:53:07.287Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:53:07.456727+00', '2026-12-30 05:53:07.456727+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 4, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c582-49b9-70b7-a852-8981a0a6d065', 'shop.step', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', NULL, 'orders', '0a2927d9f36843ed874c8a39c5abf4d9', 1, 6, 1798609983327, true, '\x63', '\x63', 24, '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343962392d373062372d613835322d38393831613061366430363592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3833333439315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016392a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:53:07.870Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:53:07.908364+00', '2026-12-30 05:53:07.908364+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 4, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c582-49c8-70dd-a26e-dfadd85cce9b', 'shop.step', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '\x6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc', 'orders', '0a2927d9f36843ed874c8a39c5abf4d9', 0, 2, 1798609983327, true, '\x65', '\x65', 21, '\x7b226b6579223a202265222c20226e616d65223a2022656469746564227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343963382d373064642d613236652d64666164643835636365396292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3834383337325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016592a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:53:07.241Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:53:07.393278+00', '2026-12-30 05:53:21.027922+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 4, 'team-shop', 'discarded', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c582-49bc-7264-8b48-4881052812ed', 'shop.step', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', NULL, 'orders', '0a2927d9f36843ed874c8a39c5abf4d9', 0, 0, 1798609983327, true, '\x64', '\x64', 20, '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343962632d373236342d386234382d34383831303532383132656492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3833363734305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016492a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:53:07.020Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 68, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:53:07.118142+00', '2026-12-30 05:53:20.45127+00');
INSERT INTO bothends.delayed VALUES (12, 13, '01a2c582-49d7-7107-bfc3-a37c6d3d9f23', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.863224Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-24 05:52:59.86599+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:0:0:0e67c420585c416d8c2a8b225d42a8bf', 'charge', 'completed', '1894ad6b-6398-552e-9838-3c0aebad6c22', '\x22726563656970742d6f662d646f6e652d3522', '', 1, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:03.194117+00', '2026-12-30 05:53:03.20946+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:1:2:0e67c420585c416d8c2a8b225d42a8bf', 'charge', 'completed', 'c94602d3-7d72-5458-866c-87d4bacb3863', '\x22726563656970742d6f662d646561642d666f726569676e22', '', 1, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:03.259136+00', '2026-12-30 05:53:03.281036+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:1:0:0e67c420585c416d8c2a8b225d42a8bf', 'charge', 'completed', '9886eb78-942e-5d07-9fad-41face177019', '\x22726563656970742d6f662d7061726b65642d3222', '', 1, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:03.317565+00', '2026-12-30 05:53:03.349358+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2c582-49de-70b5-81ec-eb9ba47f47a6', 'charge', 'completed', '8781e65c-01a9-5d1b-ab67-0cc58c27173f', '\x22726563656970742d6f662d646f6e652d3422', '', 1, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:03.748707+00', '2026-12-30 05:53:03.855188+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2c582-49e6-7078-a57c-5df3ce1743a9', 'charge', 'completed', 'db69fbff-97f4-5b6c-a0cc-c082113b79a0', '\x22726563656970742d6f662d646561642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:04.284856+00', '2026-12-30 05:53:04.332418+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2c582-49eb-71c0-ad13-fdee7bbe33db', 'charge', 'completed', '87db9229-99bc-59d8-baee-a9f6502df182', '\x22726563656970742d6f662d7061726b65642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:04.432029+00', '2026-12-30 05:53:04.543166+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2c582-49f3-729b-b16f-739b16ee2069', 'charge', 'unknown', '360e7669-2fb8-50be-bb4c-22bed29a35bc', NULL, 'TimeoutError: no answer', 2, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:04.180819+00', '2026-12-30 05:53:05.067674+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:1:4:0e67c420585c416d8c2a8b225d42a8bf', 'charge', 'not_sent', 'ae8f6b47-f3d7-5e11-a348-62bce0e2a06b', NULL, 'NotSent: no connection', 13, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:03.261397+00', '2026-12-30 05:53:17.957831+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2c582-4a01-7356-899e-5e0a0108d2f2', 'charge', 'not_sent', '2519249e-1d74-5b51-b029-063be5026645', NULL, 'NotSent: no connection', 14, 'shop-1/4026531836:1715:124098', NULL, NULL, '2026-12-30 05:53:04.230361+00', '2026-12-30 05:53:18.779792+00');
INSERT INTO bothends.given_ids VALUES ('given-1', 'shop', '2026-12-30 05:52:59.792568+00');
INSERT INTO bothends.given_ids VALUES ('waiting-given', 'shop', '2026-12-30 05:53:26.48816+00');
INSERT INTO bothends.held VALUES (27, 16, '01a2c582-4a13-7263-ade0-fdab34bf5745', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.923867Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-30 05:53:03.166014+00');
INSERT INTO bothends.held VALUES (29, 45, '01a2c582-4a14-708d-ad20-959e00ecb868', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.924835Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-30 05:53:03.166047+00');
INSERT INTO bothends.held VALUES (26, 16, '01a2c582-4a12-7091-81c9-7e96ce3975c5', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:52:59.922896Z', 1, NULL, '\x9192a3726177c40200ff', 'dead', false, 1, NULL, 'too_large', 'topic ''large'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-30 05:53:03.158674+00');
INSERT INTO bothends.held VALUES (34, 33, '01a2c582-643d-723e-ab6f-a8a38c927c58', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:06.621767Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2026-12-30 05:53:07.544891+00');
INSERT INTO bothends.held VALUES (35, 33, '01a2c582-647c-725c-94a9-068697983ede', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:06.684162Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2026-12-30 05:53:07.546056+00');
INSERT INTO bothends.held VALUES (28, 45, '01a2c582-4a14-708d-ad20-959d98a31907', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:52:59.924202Z', 1, NULL, '\x9192a3726177c40200ff', 'retrying', false, 0, '2026-12-30 05:53:23.635867+00', 'too_large', 'topic ''deleted'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-30 05:53:03.166035+00');
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:0:0:0e67c420585c416d8c2a8b225d42a8bf', 'p', '\x4faa9b7adfe41a69a98f15415a6c73403168d367ea84f58bbfcc2fb93010e1e1', '2026-12-30 05:53:03.238105+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:15Z', 'p', '\x1ba4e138b5161fbecf850b2417085602df3c07b05d4c03886ee6fc1f19e9051f', '2026-12-30 05:53:16.654125+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:4:0e67c420585c416d8c2a8b225d42a8bf', 'k', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '2026-12-30 05:53:03.372865+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:2:0e67c420585c416d8c2a8b225d42a8bf', 'd', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', '2026-12-30 05:53:03.540784+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49bc-7264-8b48-4881052812ed', 'p', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-30 05:53:03.589479+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49c8-70dd-a26e-dfadd85cce9b', 'p', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-30 05:53:03.881339+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-4998-73b2-88cc-a9e4e040fe6e', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-30 05:53:03.904875+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49c2-72b8-a5f4-fcaeb76e1b7b', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-30 05:53:03.927072+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49de-70b5-81ec-eb9ba47f47a6', 'p', '\x3b507b9e91562de40969ca8ff7fa6f70b4fd307fcbbe590fa5a0865233834195', '2026-12-30 05:53:03.930094+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-494b-71d1-88e3-ba4ac30acac0', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-30 05:53:03.964968+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:0:0e67c420585c416d8c2a8b225d42a8bf', 'k', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '2026-12-30 05:53:03.978765+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49b9-70b7-a852-8981a0a6d065', 'p', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-30 05:53:04.124153+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-499d-71ad-877a-50e059e3bf46', 'p', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-30 05:53:04.216983+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49cb-7211-9f6a-f5e1726ab8f1', 'p', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-30 05:53:04.217787+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:17Z', 'p', '\x8dcb457b95135dfc430e9d2cf4fae626068b7d9e851d5889a7d21e766d7f0a50', '2026-12-30 05:53:18.312237+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-30 05:53:04.306455+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:1:0e67c420585c416d8c2a8b225d42a8bf', 'k', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '2026-12-30 05:53:04.324492+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49a6-733f-b465-2deb29ebae3f', 'p', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-30 05:53:04.471442+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-4a01-7356-899e-5e0a0108d2f2', 'k', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '2026-12-30 05:53:04.486637+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49bc-7264-8b48-4881052812ed', 'x', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-30 05:53:20.431539+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (11, 'elsewhere', 'marked-1', 'p', '\xd9b2fe68b6c253e250b14667fe79d988b4d2ac568f7fd62357330b906c30a49d', '2026-12-30 05:53:23.040602+00', NULL, 'Infinity');
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2c582-49b0-7027-aba0-610cf8aa934d', 'p', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-30 05:53:04.637574+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49e6-7078-a57c-5df3ce1743a9', 'd', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', '2026-12-30 05:53:04.653517+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-4a02-72e7-acd8-3a20b299edad', 'd', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', '2026-12-30 05:53:04.714099+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:03Z', 'p', '\xfc9b86a1892ad66a12b88e3360f19a5809ff47faa46f884abf62a1191fe7a1ca', '2026-12-30 05:53:04.848306+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49eb-71c0-ad13-fdee7bbe33db', 'k', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '2026-12-30 05:53:04.864125+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49f4-713f-b31a-3c62826ad9ff', 'k', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '2026-12-30 05:53:04.885823+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49ea-7335-9826-2ac12d740a2a', 'k', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '2026-12-30 05:53:04.964387+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-4a05-72e1-ad48-028284cf7c7a', 'k', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '2026-12-30 05:53:05.028917+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49ef-736a-a443-4316813c554d', 'k', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '2026-12-30 05:53:05.153644+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c582-49f3-729b-b16f-739b16ee2069', 'd', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', '2026-12-30 05:53:05.161662+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:05Z', 'p', '\x1567926c881fb2f6688cb7f9587bf8a09243ebfba0339b229534597d9f4f8db3', '2026-12-30 05:53:05.44183+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2c582-4a07-7196-9b76-ad592d9b9203', 'p', '\x9b24e091bfd7a592924ada57a8fbc24f8f6c6f066b54212eaa04825858b10447', '2026-12-30 05:53:05.66212+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2c582-4a0e-7273-8b66-21d274af016e', 'k', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '2026-12-30 05:53:06.013331+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:06Z', 'p', '\x026d724461c91fc0c238b7aaa3fc2e758e4881bd383600554a88d127ede46940', '2026-12-30 05:53:06.548471+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', 'afaa3162-51bf-5d67-83b1-cedea015b7f3', 'p', '\xb3744110a58c36b2965e8a360d8a95881f448a779dbb42b31ca725d489f62cc6', '2026-12-30 05:53:06.88424+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-494b-71d1-88e3-ba4ac30acac0', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-30 05:53:07.157508+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2c582-4a08-71af-8534-3878e5a34e0b', 'p', '\x57f9addab1f17ba52fe5ed15f5b60816bf18ba629d147850f3ffc3d9908c0989', '2026-12-30 05:53:07.344721+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49c2-72b8-a5f4-fcaeb76e1b7b', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-30 05:53:07.391134+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49c8-70dd-a26e-dfadd85cce9b', 'd', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-30 05:53:07.393418+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-30 05:53:07.451481+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49cb-7211-9f6a-f5e1726ab8f1', 'd', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-30 05:53:07.456992+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'shop', '01a2c582-4a69-730b-9fb0-45fc0b2dabe1', 'p', '\x0aa23a253b319d9d486dddc64b5f252b7a35aa64771e6bfdc5bc0089f247e6f5', '2026-12-30 05:53:07.533692+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-4998-73b2-88cc-a9e4e040fe6e', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-30 05:53:07.557255+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'shop', '01a2c582-4a70-71dd-b4a6-6f0f267410fd', 'k', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '2026-12-30 05:53:07.89561+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49b9-70b7-a852-8981a0a6d065', 'd', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-30 05:53:07.908579+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-499d-71ad-877a-50e059e3bf46', 'k', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-30 05:53:08.017352+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49a6-733f-b465-2deb29ebae3f', 'k', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-30 05:53:08.183248+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:07Z', 'p', '\x045d934facc9f563b526db9b32788dc3ca8cc5f99ea1cd585ccc72ccfaaf01e4', '2026-12-30 05:53:08.192253+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', '4111a773-7218-55f0-b5c9-dcd9ce8ff9f2', 'p', '\x3c7a769f84b9ce99b57b845bfa7b3e7accc08e99c278ed9932ab32f820afb14f', '2026-12-30 05:53:08.275259+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c582-49b0-7027-aba0-610cf8aa934d', 'k', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-30 05:53:08.321248+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', 'asked-1', 'p', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2026-12-30 05:53:08.281861+00', '\x94a973686f702e7374657001c4377b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227db06170706c69636174696f6e2f6a736f6e', NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:08Z', 'p', '\xe9af91d591e13e1585574a685110985ec383be73e8008a698c451930707536ef', '2026-12-30 05:53:08.664842+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:09Z', 'p', '\xb1c00ce64a3d8c288a52c0e3dd93c502595976be14ac52dc5183219f80a75f42', '2026-12-30 05:53:09.703815+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:10Z', 'p', '\xc27caccbd0bcf7ff6c3bd3e8219ede77d6f33de87394862019e9ce1d9f06b9de', '2026-12-30 05:53:10.717731+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:11Z', 'p', '\xc8fc9495cbb481d91e658a66067f74b4ece7339efabc3dba304e5cfea37112d9', '2026-12-30 05:53:12.162026+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:12Z', 'p', '\x074187cd843356a4f3655252a7b8d0b78e8e56c942513a024b4d86c4b874d8cb', '2026-12-30 05:53:12.85152+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:13Z', 'p', '\x9341be227144e14dcd97a67b45173870c0e3a49854da9d3718cf32cc32062978', '2026-12-30 05:53:13.836327+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'eu-shop.tick', '2026-12-30T05:53:14Z', 'p', '\x84f1db9f527bf18198bf69f15a34352be69c2b5334c8ae2714039aa1e6708e92', '2026-12-30 05:53:15.4681+00', NULL, NULL);
INSERT INTO bothends.meta VALUES ('schema_version', '8');
INSERT INTO bothends.meta VALUES ('oldest_code', '1');
INSERT INTO bothends.meta VALUES ('cluster', '7724966479168847175/00000001/19929');
INSERT INTO bothends.meta VALUES ('handler:1:bothends.reply declare_replies.<locals>.store_reply', '1798609981.290568');
INSERT INTO bothends.meta VALUES ('broker', 'embedded:eec26cf8e12241baa8e26346798c5480');
INSERT INTO bothends.meta VALUES ('start:1:ffbf912339684d99921164ee7b66e5eb', '1798609981.322328');
INSERT INTO bothends.meta VALUES ('handler:2:shop.step archive', '1798609981.328145');
INSERT INTO bothends.meta VALUES ('handler:3:shop.step pay', '1798609981.354077');
INSERT INTO bothends.meta VALUES ('address:1:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609981.356234');
INSERT INTO bothends.meta VALUES ('start:2:55eb2538815f499884785bb40f04337c', '1798609981.361905');
INSERT INTO bothends.meta VALUES ('address:2:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609981.395213');
INSERT INTO bothends.meta VALUES ('handler:4:shop.step book', '1798609981.419664');
INSERT INTO bothends.meta VALUES ('publish shop', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('start:3:a012e09588bf4b09b28cb6dcb9288631', '1798609981.427689');
INSERT INTO bothends.meta VALUES ('address:3:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609981.516249');
INSERT INTO bothends.meta VALUES ('start:4:e4ea043ae917403681f0ff545c2f0c00', '1798609981.572807');
INSERT INTO bothends.meta VALUES ('handler:5:shop.step mail', '1798609981.588554');
INSERT INTO bothends.meta VALUES ('start:6:6e3e9109cf214fdfaaec731901df42d8', '1798609981.780101');
INSERT INTO bothends.meta VALUES ('address:4:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609981.786978');
INSERT INTO bothends.meta VALUES ('start:5:54b406af3a0b46f588e284fdd4756556', '1798609981.79264');
INSERT INTO bothends.meta VALUES ('handler:7:shop.step keep_receipt', '1798609981.818313');
INSERT INTO bothends.meta VALUES ('address:6:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609981.855374');
INSERT INTO bothends.meta VALUES ('address:5:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609981.875096');
INSERT INTO bothends.meta VALUES ('start:7:519c22c5f4594737b36ad305ed4a3be3', '1798609981.94062');
INSERT INTO bothends.meta VALUES ('handler:8:shop.step pay_partner', '1798609981.942338');
INSERT INTO bothends.meta VALUES ('start:8:a3de34782dc14532ae35491ba52aa52d', '1798609982.132832');
INSERT INTO bothends.meta VALUES ('address:7:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609982.167532');
INSERT INTO bothends.meta VALUES ('address:8:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609982.196051');
INSERT INTO bothends.meta VALUES ('handler:9:shop.version count', '1798609982.199992');
INSERT INTO bothends.meta VALUES ('handler:10:shop.quote quote', '1798609982.306823');
INSERT INTO bothends.meta VALUES ('start:9:442c03d72aed4ea4a74ffac94ff34a92', '1798609982.359658');
INSERT INTO bothends.meta VALUES ('start:10:db6eb146190a4450a04b9c5118a31d83', '1798609982.415738');
INSERT INTO bothends.meta VALUES ('address:9:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609982.420461');
INSERT INTO bothends.meta VALUES ('address:10:7724966479168847175/19929/"bothends" postgresql://127.0.0.1:24315/bothends_test_2819850b4b9c', '1798609982.457994');
INSERT INTO bothends.meta VALUES ('reads:2:orders', '1798609982.719073 [false, 1798609982.686754]');
INSERT INTO bothends.meta VALUES ('reads:1:shop.replies', '1798609983.018636 [false, 1798609983.0172]');
INSERT INTO bothends.meta VALUES ('received:4:shop.step', '1798609999.550353');
INSERT INTO bothends.meta VALUES ('reads:3:payments', '1798609983.763572 [false, 1798609983.636486]');
INSERT INTO bothends.meta VALUES ('received:2:shop.step', '1798609984.855867');
INSERT INTO bothends.meta VALUES ('reads:7:receipts', '1798609985.101251 [false, 1798609985.09551]');
INSERT INTO bothends.meta VALUES ('reads:5:mails', '1798609985.803039 [false, 1798609985.66855]');
INSERT INTO bothends.meta VALUES ('reads:10:quotes', '1798609986.398978 [false, 1798609986.38957]');
INSERT INTO bothends.meta VALUES ('reads:4:orders', '1798609987.04795 [false, 1798609986.827073]');
INSERT INTO bothends.meta VALUES ('reads:9:versions', '1798609987.788715 [false, 1798609987.630083]');
INSERT INTO bothends.meta VALUES ('received:9:shop.version', '1798609988.00986');
INSERT INTO bothends.meta VALUES ('received:10:shop.quote', '1798609988.563263');
INSERT INTO bothends.meta VALUES ('received:1:bothends.reply', '1798609989.617929');
INSERT INTO bothends.meta VALUES ('received:7:shop.step', '1798609998.868633');
INSERT INTO bothends.meta VALUES ('received:6:bothends.job', '1798609998.970972');
INSERT INTO bothends.meta VALUES ('received:5:shop.step', '1798609999.135326');
INSERT INTO bothends.meta VALUES ('received:3:shop.step', '1798609999.402024');
INSERT INTO bothends.meta VALUES ('received:8:shop.step', '1798609999.482023');
INSERT INTO bothends.meta VALUES ('reads:8:partner', '1798609999.52161 [true, 1798610029.510401]');
INSERT INTO bothends.outbox_0 VALUES (1, '2014', '01a2c582-494b-71d1-88e3-ba4ac30acac0', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.723353Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '2014', 'given-1', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22676976656e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.759097Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '2014', '01a2c582-4998-73b2-88cc-a9e4e040fe6e', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22646f6e652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.800216Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '2014', '01a2c582-499d-71ad-877a-50e059e3bf46', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.805560Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '2014', '01a2c582-49a6-733f-b465-2deb29ebae3f', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.814590Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '2014', '01a2c582-49b0-7027-aba0-610cf8aa934d', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.824584Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '2014', '01a2c582-49b9-70b7-a852-8981a0a6d065', 'shop', 'shop.step', 'orders', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.833491Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '2014', '01a2c582-49bc-7264-8b48-4881052812ed', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.836740Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '2014', '01a2c582-49c2-72b8-a5f4-fcaeb76e1b7b', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646f6e652d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.842850Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '2014', '01a2c582-49c8-70dd-a26e-dfadd85cce9b', 'shop', 'shop.step', 'orders', '\x65', '\x7b226b6579223a2265222c226e616d65223a22646561642d656469746564222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.848372Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '2014', '01a2c582-49cb-7211-9f6a-f5e1726ab8f1', 'shop', 'shop.step', 'orders', '\x66', '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.851756Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '2014', '01a2c582-49d7-7107-bfc3-a37c6d3d9f23', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.863224Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-24 05:52:59.86599+00');
INSERT INTO bothends.outbox_0 VALUES (13, '2014', '01a2c582-49de-70b5-81ec-eb9ba47f47a6', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.870969Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '2014', '01a2c582-49e6-7078-a57c-5df3ce1743a9', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.878109Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '2014', '01a2c582-49ea-7335-9826-2ac12d740a2a', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.882366Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '2014', '01a2c582-49eb-71c0-ad13-fdee7bbe33db', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.883227Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '2014', '01a2c582-49ef-736a-a443-4316813c554d', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.887934Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '2014', '01a2c582-49f3-729b-b16f-739b16ee2069', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.891436Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '2014', '01a2c582-49f4-713f-b31a-3c62826ad9ff', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.892690Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '2014', '01a2c582-4a01-7356-899e-5e0a0108d2f2', 'shop', 'shop.step', 'payments', '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.905101Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '2014', '01a2c582-4a02-72e7-acd8-3a20b299edad', 'shop', 'shop.step', 'payments', '\x6e', '\x676172626c65642d31', 'application/json', '2026-12-30T05:52:59.906894Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '2014', '01a2c582-4a05-72e1-ad48-028284cf7c7a', 'shop', 'shop.step', 'payments', '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.909763Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '2014', '01a2c582-4a07-7196-9b76-ad592d9b9203', 'shop', 'shop.step', 'mails', '\x74', '\x7b226b6579223a2274222c226e616d65223a22646f6e652d36222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.911350Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '2014', '01a2c582-4a08-71af-8534-3878e5a34e0b', 'shop', 'shop.step', 'mails', '\x75', '\x7b226b6579223a2275222c226e616d65223a22726574726965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.912158Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (25, '2014', '01a2c582-4a0e-7273-8b66-21d274af016e', 'shop', 'shop.step', 'mails', '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.918167Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (26, '2014', '01a2c582-4a12-7091-81c9-7e96ce3975c5', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:52:59.922896Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (27, '2014', '01a2c582-4a13-7263-ade0-fdab34bf5745', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.923867Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (28, '2014', '01a2c582-4a14-708d-ad20-959d98a31907', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:52:59.924202Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (29, '2014', '01a2c582-4a14-708d-ad20-959e00ecb868', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:52:59.924835Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (30, '2015', '01a2c582-4a69-730b-9fb0-45fc0b2dabe1', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a317d', 'application/json', '2026-12-30T05:53:00.009438Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (31, '2015', '01a2c582-4a70-71dd-b4a6-6f0f267410fd', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', 'application/json', '2026-12-30T05:53:00.016717Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (32, '2131', 'afaa3162-51bf-5d67-83b1-cedea015b7f3', 'shop', 'shop.step', 'receipts', '\x6f', '\x7b226b6579223a226f222c226e616d65223a22726563656970742d6f662d646f6e652d35222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:03.279208Z', 1, '{"correlationid":"partner:0:0:0e67c420585c416d8c2a8b225d42a8bf","causationid":"partner:0:0:0e67c420585c416d8c2a8b225d42a8bf"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (33, '2177', '4111a773-7218-55f0-b5c9-dcd9ce8ff9f2', 'shop', 'shop.step', 'receipts', '\x69', '\x7b226b6579223a2269222c226e616d65223a22726563656970742d6f662d646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:04.072229Z', 1, '{"correlationid":"01a2c582-49de-70b5-81ec-eb9ba47f47a6","causationid":"01a2c582-49de-70b5-81ec-eb9ba47f47a6"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (34, '2365', '01a2c582-643d-723e-ab6f-a8a38c927c58', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:06.621767Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (35, '2365', '01a2c582-647c-725c-94a9-068697983ede', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:06.684162Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (36, '2402', 'asked-1', 'shop', 'shop.quote', 'quotes', NULL, '\x7b226e616d65223a2261736b65642d31227d', 'application/json', '2026-12-30T05:53:06.719976Z', 1, NULL, '\x9292aa63655f7265706c79746fc40c73686f702e7265706c69657392ab63655f646561646c696e65c420323032362d31322d33305430353a35343a33362e3733343530382b30303a3030', NULL);
INSERT INTO bothends.outbox_0 VALUES (37, '2487', '01a2c582-6b26-72b2-a3b6-a956d5c204c7', 'shop', 'shop.step', 'shop.replies', NULL, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:08.379Z', 1, '{"causationid":"asked-1"}', '\x9292ac63655f726571756573746964c40761736b65642d3192b063655f72657175657374736f75726365c40473686f70', NULL);
INSERT INTO bothends.outbox_0 VALUES (38, '3049', '01a2c582-a68b-7048-bd80-2058c611d290', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:23.595654Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (39, '3049', '01a2c582-a69a-725e-9ac5-239815aebd0b', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:23.610076Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (40, '3049', '01a2c582-a6a1-70e8-ab27-d1f7d94b74d1', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22756e726561642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:23.617209Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (41, '3049', '01a2c582-a6ab-70b4-b0ca-7c51d5803c28', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22756e726561642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:23.627315Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (42, '3059', 'waiting-given', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d676976656e222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:26.454647Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (43, '3059', '01a2c582-b1df-7337-832b-d5630631dce2', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:26.495382Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (44, '3059', '01a2c582-b1ef-72fb-b120-47bfa9868690', 'shop', 'shop.step', 'orders', '\x68', '\x7b226b6579223a2268222c226e616d65223a2277616974696e672d64656c61796564222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:26.511153Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-24 05:53:26.512898+00');
INSERT INTO bothends.outbox_0 VALUES (45, '3059', '01a2c582-b1f5-72c4-82e8-c88d19d0c503', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a2277616974696e672d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:26.517584Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (46, '3059', '01a2c582-b1fc-73db-8613-5dfb3a641b80', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a2277616974696e672d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:26.524016Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (47, '3059', '01a2c582-b1fe-7145-b23c-3c3a2926e7b4', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a2277616974696e672d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:53:26.526078Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (48, '3060', '01a2c582-b238-725c-86be-d5cd667f1d57', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a327d', 'application/json', '2026-12-30T05:53:26.584942Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.parked VALUES (8, 'partner', true, '\x70', 6, 'topic:partner', 'partner:1:1:0e67c420585c416d8c2a8b225d42a8bf', 'shop.step', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '0e67c420585c416d8c2a8b225d42a8bf', 1, 1, 1798609979943, '\x70', '\x7b226b6579223a202270222c20226e616d65223a2022626568696e642d37227d', '\x90', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:04.324403+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6c', 12, 'shop', '01a2c582-49f4-713f-b31a-3c62826ad9ff', 'shop.step', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '8023c4da7dda463cb58f0b442d258bd3', 0, 1, 1798609983327, '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343966342d373133662d623331612d33633632383236616439666692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3839323639305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:04.885742+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6a', 13, 'shop', '01a2c582-49ea-7335-9826-2ac12d740a2a', 'shop.step', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '8023c4da7dda463cb58f0b442d258bd3', 1, 2, 1798609983327, '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343965612d373333352d393832362d32616331326437343061326192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3838323336365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:04.96417+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6b', 11, 'shop', '01a2c582-49eb-71c0-ad13-fdee7bbe33db', 'shop.step', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '8023c4da7dda463cb58f0b442d258bd3', 1, 3, 1798609983327, '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343965622d373163302d616431332d66646565376262653333646292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3838333232375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 13, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:53:04.642Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:09.176Z", "attempt": 5, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:10.528Z", "attempt": 6, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:11.972Z", "attempt": 7, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:12.758Z", "attempt": 8, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:13.593Z", "attempt": 9, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:14.420Z", "attempt": 10, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:15.460Z", "attempt": 11, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:16.947Z", "attempt": 12, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:18.106Z", "attempt": 13, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:53:04.863951+00');
INSERT INTO bothends.parked VALUES (8, 'partner', true, '\x73', 1, 'topic:partner', 'partner:1:4:0e67c420585c416d8c2a8b225d42a8bf', 'shop.step', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '0e67c420585c416d8c2a8b225d42a8bf', 1, 4, 1798609979943, '\x73', '\x7b226b6579223a202273222c20226e616d65223a2022756e73656e742d32227d', '\x90', 13, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-30T05:53:03.250Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:08.773Z", "attempt": 5, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:10.189Z", "attempt": 6, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:11.440Z", "attempt": 7, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:12.339Z", "attempt": 8, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:13.196Z", "attempt": 9, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:14.529Z", "attempt": 10, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:14.862Z", "attempt": 11, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:16.442Z", "attempt": 12, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:17.982Z", "attempt": 13, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-30 05:53:03.37251+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6e', 14, 'shop', '01a2c582-4a05-72e1-ad48-028284cf7c7a', 'shop.step', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '8023c4da7dda463cb58f0b442d258bd3', 0, 4, 1798609983327, '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d346130352d373265312d616434382d30323832383463663763376192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3930393736335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:05.025996+00');
INSERT INTO bothends.parked VALUES (8, 'partner', true, '\x70', 3, 'topic:partner', 'partner:1:0:0e67c420585c416d8c2a8b225d42a8bf', 'shop.step', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '0e67c420585c416d8c2a8b225d42a8bf', 1, 0, 1798609979943, '\x70', '\x7b226b6579223a202270222c20226e616d65223a20227061726b65642d32227d', '\x90', 12, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:53:03.688Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:07.753Z", "attempt": 4, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:08.836Z", "attempt": 5, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:10.197Z", "attempt": 6, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:11.852Z", "attempt": 7, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:12.993Z", "attempt": 8, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:14.556Z", "attempt": 9, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:15.739Z", "attempt": 10, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:17.374Z", "attempt": 11, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:19.081Z", "attempt": 12, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 122, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 92, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:53:03.95729+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6b', 15, 'shop', '01a2c582-49ef-736a-a443-4316813c554d', 'shop.step', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '8023c4da7dda463cb58f0b442d258bd3', 1, 4, 1798609983327, '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343965662d373336612d613434332d34333136383133633535346492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3838373933345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:05.151142+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6d', 7, 'shop', '01a2c582-4a01-7356-899e-5e0a0108d2f2', 'shop.step', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '8023c4da7dda463cb58f0b442d258bd3', 0, 2, 1798609983327, '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d346130312d373335362d383939652d35653061303130386432663292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3930353130315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016d92a3726177c40200ff', 14, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-30T05:53:04.137Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:09.092Z", "attempt": 6, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:10.242Z", "attempt": 7, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:12.002Z", "attempt": 8, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:12.937Z", "attempt": 9, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:13.884Z", "attempt": 10, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:14.912Z", "attempt": 11, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:16.011Z", "attempt": 12, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:17.412Z", "attempt": 13, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:53:18.831Z", "attempt": 14, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 115, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 89, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 80, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-30 05:53:04.48644+00');
INSERT INTO bothends.parked VALUES (9, 'versions', false, '\x7a233030303030303030303030303030303030303323326632666239626165396665', 23, 'shop', '01a2c582-4a70-71dd-b4a6-6f0f267410fd', 'shop.version', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '4fac4e93419e4993a04142ffa70c4550', 1, 1, 1798609983327, '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d346137302d373164642d623461362d36663066323637343130666492a963655f736f75726365c40473686f7092a763655f74797065c40c73686f702e76657273696f6e92a763655f74696d65c41b323032362d31322d33305430353a35333a30302e3031363731375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017a', 0, 0, 0, NULL, 'sequence_gap', '''z'' has version 3, but version 2 has not been handled: redrive or resend it, or give it up with `bothends keys advance`', '[]', '2026-12-30 05:53:07.895426+00');
INSERT INTO bothends.parked VALUES (4, 'orders', true, '\x62', 27, 'shop', '01a2c582-49a6-733f-b465-2deb29ebae3f', 'shop.step', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '0a2927d9f36843ed874c8a39c5abf4d9', 1, 4, 1798609983327, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343961362d373333662d623436352d32646562323965626165336692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3831343539305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:08.183142+00');
INSERT INTO bothends.parked VALUES (4, 'orders', true, '\x62', 28, 'shop', '01a2c582-49b0-7027-aba0-610cf8aa934d', 'shop.step', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '0a2927d9f36843ed874c8a39c5abf4d9', 1, 5, 1798609983327, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343962302d373032372d616261302d36313063663861613933346492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3832343538345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:53:08.321155+00');
INSERT INTO bothends.parked VALUES (5, 'mails', true, '\x76', 18, 'shop', '01a2c582-4a0e-7273-8b66-21d274af016e', 'shop.step', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '5979c8d579bb4c9385749a02a1cee378', 0, 2, 1798609983327, '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d346130652d373237332d386236362d32316432373461663031366592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3931383136375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017692a3726177c40200ff', 10, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:53:05.867Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:06.992Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:08.072Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:09.133Z", "attempt": 4, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:10.373Z", "attempt": 5, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:12.011Z", "attempt": 6, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:13.435Z", "attempt": 7, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:14.607Z", "attempt": 8, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:16.265Z", "attempt": 9, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:18.421Z", "attempt": 10, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 135, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:53:06.013015+00');
INSERT INTO bothends.parked VALUES (4, 'orders', true, '\x62', 26, 'shop', '01a2c582-499d-71ad-877a-50e059e3bf46', 'shop.step', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '0a2927d9f36843ed874c8a39c5abf4d9', 1, 3, 1798609983327, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633538322d343939642d373161642d383737612d35306530353965336266343692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a35323a35392e3830353536305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 10, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:53:07.896Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:08.343Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:09.439Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:10.340Z", "attempt": 4, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:11.531Z", "attempt": 5, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:12.842Z", "attempt": 6, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:13.895Z", "attempt": 7, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:15.416Z", "attempt": 8, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:17.303Z", "attempt": 9, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:53:18.853Z", "attempt": 10, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 105, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 66, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:53:08.01708+00');
INSERT INTO bothends.redrive_jobs OVERRIDING SYSTEM VALUE VALUES (1, 'cc883652cb6b099b9c56be004517151e9bbacabb618d6856fe50df6b24cf20b5', 'running', 'operator', 'before the upgrade', '["eu-shop.ledger"]', '', '[]', 100, NULL, 1, 0, 0, 0, 0, 0, '[]', NULL, '2026-12-30 05:53:22.289495+00', '2026-12-30 05:53:22.263418+00', '2026-12-30 05:53:22.263418+00');
INSERT INTO bothends.redrive_letters VALUES (1, 0, 22, 8, 'open', 0);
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
INSERT INTO bothends.relay_log VALUES (false, NULL, true, '', '20410.2098 20411.2098', '0/95990E8');
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 31, '2131:2131:', 26, '2026-12-30 05:53:03.451418+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 32, '2143:2149:2143', 1, '2026-12-30 05:53:06.759381+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 36, '2409:2421:2409,2411,2412,2415,2418', 2, '2026-12-30 05:53:08.21244+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 36, '2472:2480:2472,2475,2477', 0, '2026-12-30 05:53:08.232556+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 1, -1, 36, '2477:2481:2477', 1, '2026-12-30 05:53:08.768649+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 1, -1, 37, '2505:2513:2505,2509', 0, '2026-12-30 05:53:09.275604+00');
INSERT INTO bothends.relay_progress_0 VALUES (7, 1, -1, 37, '2532:2542:2532,2534,2538', 0, '2026-12-30 05:53:14.414207+00');
INSERT INTO bothends.relay_progress_0 VALUES (8, 1, -1, 37, '2769:2773:2769', 0, '2026-12-30 05:53:18.908359+00');
INSERT INTO bothends.relay_progress_0 VALUES (9, 2, -1, 41, '3051:3051:', 4, '2026-12-30 05:53:23.933991+00');
INSERT INTO bothends.relay_progress_0 VALUES (10, 2, -1, 41, '3053:3053:', 0, '2026-12-30 05:53:26.305631+00');
INSERT INTO bothends.requests VALUES ('asked-1', 'shop', 'shop.quote', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2026-12-30 05:53:07.168249+00', '2026-12-30 05:54:36.734508+00', '2026-12-30 05:53:08.618937+00', 'shop.step', 1, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 1);
INSERT INTO bothends.sequences VALUES (9, 'versions', 'z', 1);
INSERT INTO bothends.sequences VALUES (6, '(job)', 'runs', 1798609997);
INSERT INTO bothends.sessions VALUES ('2177@20261230055302668493', 107665621615406, 4);
INSERT INTO bothends.sessions VALUES ('2094@20261230055301453216', 687553099885886, 4);
INSERT INTO bothends.sessions VALUES ('2104@20261230055301673990', 277284271338534, 4);
INSERT INTO bothends.sessions VALUES ('2110@20261230055301717594', 665834113705823, 4);
INSERT INTO bothends.sessions VALUES ('2191@20261230055303488325', 32778012983955, 4);
INSERT INTO bothends.sessions VALUES ('2195@20261230055303604844', 99299125473375, 4);
INSERT INTO bothends.sessions VALUES ('2196@20261230055303623085', 621202650517886, 4);
INSERT INTO bothends.sessions VALUES ('2156@20261230055302388006', 261988274730750, 4);
INSERT INTO bothends.sessions VALUES ('2184@20261230055303110096', 852353899764171, 4);
INSERT INTO bothends.sessions VALUES ('2232@20261230055305627326', 47406561779306, 4);
INSERT INTO bothends.sessions VALUES ('2233@20261230055305630795', 89216718145662, 4);
INSERT INTO bothends.sessions VALUES ('2095@20261230055301474430', 690211682376711, 4);
INSERT INTO bothends.sessions VALUES ('2140@20261230055302108475', 817341557312903, 4);
INSERT INTO bothends.sessions VALUES ('2221@20261230055304453720', 501851154551719, 4);
INSERT INTO bothends.sessions VALUES ('2159@20261230055302429230', 467630924624199, 4);
INSERT INTO bothends.sessions VALUES ('2185@20261230055303122651', 922573418490512, 4);
INSERT INTO bothends.sessions VALUES ('2186@20261230055303133131', 256296106746362, 4);
INSERT INTO bothends.sessions VALUES ('2165@20261230055302495354', 533197452606795, 4);
INSERT INTO bothends.sessions VALUES ('2168@20261230055302516119', 366088500374635, 4);
INSERT INTO bothends.sessions VALUES ('2149@20261230055302320114', 405182206607318, 4);
INSERT INTO bothends.sessions VALUES ('2152@20261230055302336203', 690251947774961, 4);
INSERT INTO bothends.sessions VALUES ('2124@20261230055301993157', 111759351858563, 4);
INSERT INTO bothends.sessions VALUES ('2131@20261230055302050816', 269226776145057, 4);
INSERT INTO bothends.sessions VALUES ('2254@20261230055306713845', 68881869218211, 4);
INSERT INTO bothends.sessions VALUES ('2259@20261230055306743356', 768724984012229, 4);
INSERT INTO bothends.sessions VALUES ('2260@20261230055306750823', 215258539845033, 4);
INSERT INTO bothends.sessions VALUES ('2106@20261230055301694343', 821840490862882, 4);
INSERT INTO bothends.sessions VALUES ('2112@20261230055301723016', 824370758530546, 4);
INSERT INTO bothends.sessions VALUES ('2194@20261230055303596097', 51179163879809, 4);
INSERT INTO bothends.sessions VALUES ('2198@20261230055303669659', 95559484507386, 4);
INSERT INTO bothends.sessions VALUES ('2207@20261230055303726754', 90290920419516, 4);
INSERT INTO bothends.sessions VALUES ('2127@20261230055302014607', 688094398633948, 4);
INSERT INTO bothends.sessions VALUES ('2132@20261230055302073331', 639270609965340, 4);
INSERT INTO bothends.sessions VALUES ('2172@20261230055302565673', 523335506199805, 4);
INSERT INTO public.handled VALUES (1, 'partner', 'o', 'done-5', 'partner:0:0:0e67c420585c416d8c2a8b225d42a8bf');
INSERT INTO public.handled VALUES (4, 'archive', 'd', 'dead-discarded', '01a2c582-49bc-7264-8b48-4881052812ed');
INSERT INTO public.handled VALUES (5, 'archive', 'e', 'dead-edited', '01a2c582-49c8-70dd-a26e-dfadd85cce9b');
INSERT INTO public.handled VALUES (6, 'archive', 'b', 'done-2', '01a2c582-4998-73b2-88cc-a9e4e040fe6e');
INSERT INTO public.handled VALUES (7, 'archive', 'd', 'done-3', '01a2c582-49c2-72b8-a5f4-fcaeb76e1b7b');
INSERT INTO public.handled VALUES (8, 'payments', 'i', 'done-4', '01a2c582-49de-70b5-81ec-eb9ba47f47a6');
INSERT INTO public.handled VALUES (9, 'archive', 'a', 'done-1', '01a2c582-494b-71d1-88e3-ba4ac30acac0');
INSERT INTO public.handled VALUES (10, 'archive', 'c', 'dead-open', '01a2c582-49b9-70b7-a852-8981a0a6d065');
INSERT INTO public.handled VALUES (11, 'archive', 'f', 'dead-in-a-job', '01a2c582-49cb-7211-9f6a-f5e1726ab8f1');
INSERT INTO public.handled VALUES (12, 'archive', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (13, 'archive', 'b', 'parked-1', '01a2c582-499d-71ad-877a-50e059e3bf46');
INSERT INTO public.handled VALUES (15, 'archive', 'b', 'behind-1', '01a2c582-49a6-733f-b465-2deb29ebae3f');
INSERT INTO public.handled VALUES (16, 'archive', 'b', 'behind-2', '01a2c582-49b0-7027-aba0-610cf8aa934d');
INSERT INTO public.handled VALUES (19, 'tick', 'tick', '2026-12-30T05:53:03+00:00', '2026-12-30T05:53:03Z');
INSERT INTO public.handled VALUES (20, 'tick', 'tick', '2026-12-30T05:53:05+00:00', '2026-12-30T05:53:05Z');
INSERT INTO public.handled VALUES (22, 'mails', 't', 'done-6', '01a2c582-4a07-7196-9b76-ad592d9b9203');
INSERT INTO public.handled VALUES (26, 'tick', 'tick', '2026-12-30T05:53:06+00:00', '2026-12-30T05:53:06Z');
INSERT INTO public.handled VALUES (28, 'receipts', 'o', 'receipt-of-done-5', 'afaa3162-51bf-5d67-83b1-cedea015b7f3');
INSERT INTO public.handled VALUES (30, 'ledger', 'a', 'done-1', '01a2c582-494b-71d1-88e3-ba4ac30acac0');
INSERT INTO public.handled VALUES (33, 'ledger', 'd', 'done-3', '01a2c582-49c2-72b8-a5f4-fcaeb76e1b7b');
INSERT INTO public.handled VALUES (34, 'mails', 'u', 'retried-1', '01a2c582-4a08-71af-8534-3878e5a34e0b');
INSERT INTO public.handled VALUES (35, 'ledger', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (36, 'versions', 'z', '1', '01a2c582-4a69-730b-9fb0-45fc0b2dabe1');
INSERT INTO public.handled VALUES (37, 'ledger', 'b', 'done-2', '01a2c582-4998-73b2-88cc-a9e4e040fe6e');
INSERT INTO public.handled VALUES (43, 'tick', 'tick', '2026-12-30T05:53:07+00:00', '2026-12-30T05:53:07Z');
INSERT INTO public.handled VALUES (44, 'receipts', 'i', 'receipt-of-done-4', '4111a773-7218-55f0-b5c9-dcd9ce8ff9f2');
INSERT INTO public.handled VALUES (45, 'quotes', 'quote', 'asked-1', 'asked-1');
INSERT INTO public.handled VALUES (47, 'tick', 'tick', '2026-12-30T05:53:08+00:00', '2026-12-30T05:53:08Z');
INSERT INTO public.handled VALUES (52, 'tick', 'tick', '2026-12-30T05:53:09+00:00', '2026-12-30T05:53:09Z');
INSERT INTO public.handled VALUES (57, 'tick', 'tick', '2026-12-30T05:53:10+00:00', '2026-12-30T05:53:10Z');
INSERT INTO public.handled VALUES (62, 'tick', 'tick', '2026-12-30T05:53:11+00:00', '2026-12-30T05:53:11Z');
INSERT INTO public.handled VALUES (66, 'tick', 'tick', '2026-12-30T05:53:12+00:00', '2026-12-30T05:53:12Z');
INSERT INTO public.handled VALUES (69, 'tick', 'tick', '2026-12-30T05:53:13+00:00', '2026-12-30T05:53:13Z');
INSERT INTO public.handled VALUES (76, 'tick', 'tick', '2026-12-30T05:53:14+00:00', '2026-12-30T05:53:14Z');
INSERT INTO public.handled VALUES (80, 'tick', 'tick', '2026-12-30T05:53:15+00:00', '2026-12-30T05:53:15Z');
INSERT INTO public.handled VALUES (85, 'tick', 'tick', '2026-12-30T05:53:17+00:00', '2026-12-30T05:53:17Z');
SELECT pg_catalog.setval('bothends.audit_id_seq', 6, true);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 11, true);
SELECT pg_catalog.setval('bothends.dead_counts_id_seq', 21, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 9, true);
SELECT pg_catalog.setval('bothends.kept_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.manifests_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.outbox_seq', 48, true);
SELECT pg_catalog.setval('bothends.parked_seq', 37, true);
SELECT pg_catalog.setval('bothends.redrive_jobs_id_seq', 1, true);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 10, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 126, true);
SELECT pg_catalog.setval('bothends.sources_id_seq', 1, false);
SELECT pg_catalog.setval('public.handled_n_seq', 87, true);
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
ALTER TABLE ONLY bothends.manifests
    ADD CONSTRAINT manifests_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.meta
    ADD CONSTRAINT meta_pkey PRIMARY KEY (name);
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
ALTER TABLE ONLY bothends.sequences
    ADD CONSTRAINT sequences_pkey PRIMARY KEY (consumer, topic, key);
ALTER TABLE ONLY bothends.sessions
    ADD CONSTRAINT sessions_pkey PRIMARY KEY (name);
ALTER TABLE ONLY bothends.sources
    ADD CONSTRAINT sources_consumer_topic_source_outbox_epoch_key UNIQUE (consumer, topic, source, outbox, epoch);
ALTER TABLE ONLY bothends.sources
    ADD CONSTRAINT sources_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.handled
    ADD CONSTRAINT handled_pkey PRIMARY KEY (n);
CREATE INDEX audit_target ON bothends.audit USING hash (target);
CREATE INDEX audit_verb ON bothends.audit USING btree (verb, at);
CREATE INDEX blocked_keys_consumer_next_at_idx ON bothends.blocked_keys USING btree (consumer, next_at) WHERE (state <> 'held'::text);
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
CREATE INDEX redrive_jobs_next_at_idx ON bothends.redrive_jobs USING btree (next_at) WHERE (next_at IS NOT NULL);
CREATE INDEX relay_progress_id_idx ON ONLY bothends.relay_progress USING btree (id);
CREATE INDEX relay_progress_0_id_idx ON bothends.relay_progress_0 USING btree (id);
CREATE INDEX relay_progress_1_id_idx ON bothends.relay_progress_1 USING btree (id);
CREATE INDEX relay_progress_2_id_idx ON bothends.relay_progress_2 USING btree (id);
CREATE INDEX requests_deadline_idx ON bothends.requests USING btree (deadline);
CREATE INDEX runs_consumer_idx ON bothends.runs USING btree (consumer);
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
