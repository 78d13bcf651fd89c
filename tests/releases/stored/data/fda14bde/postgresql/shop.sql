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
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (1, '2026-12-30 05:36:41.786873+00', 'operator', 'before the upgrade', 'dead discard', 'dead letter 1', '{"consumer": "eu-shop.ledger", "message_id": "01a2c573-53a4-73e2-9b4a-9b35f64e4406", "key_released": false}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (2, '2026-12-30 05:36:41.859191+00', 'operator', 'before the upgrade', 'dead edit', 'dead letter 3', '{"message_id": "01a2c573-53a5-7145-9d1b-30c8e373456d", "hash": "88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc", "edited_hash": "6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (3, '2026-12-30 05:36:41.895223+00', 'operator', 'before the upgrade', 'consumers pause', 'eu-shop.archive', '{}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (4, '2026-12-30 05:36:41.931507+00', 'operator', 'before the upgrade', 'outbox retry', 'event 28', '{"id": "01a2c573-53ab-719f-9fa8-ea5ff7a3ad33", "state": "dead"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (5, '2026-12-30 05:36:42.014197+00', 'operator', 'before the upgrade', 'dead redrive', 'redrive job 1', '{"consumers": ["eu-shop.ledger"], "total": 1, "rate": 100.0, "stop_after_failures": null}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (6, '2026-12-30 05:36:42.085463+00', 'operator', 'before the upgrade', 'dead hold', 'cause 85793fc942d84194', '{"consumer": "eu-shop.partner", "until": "2027-01-02T05:36:42Z"}');
INSERT INTO bothends.blocked_keys VALUES (4, 'payments', true, '\x6e', 'held', '2026-12-30 05:36:40.687221+00', 0, NULL, '', '2026-12-30 05:36:40.687222+00');
INSERT INTO bothends.blocked_keys VALUES (4, 'payments', true, '\x6a', 'held', '2026-12-30 05:36:40.706577+00', 0, NULL, '', '2026-12-30 05:36:40.706578+00');
INSERT INTO bothends.blocked_keys VALUES (7, 'versions', false, '\x7a233030303030303030303030303030303030303323373430653130336333343063', 'gap', '2026-12-30 05:51:40.761796+00', 0, NULL, '', '2026-12-30 05:36:40.761797+00');
INSERT INTO bothends.blocked_keys VALUES (8, 'mails', true, '\x76', 'retrying', '2026-12-30 05:36:41.298519+00', 1798609001040783, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.387915+00');
INSERT INTO bothends.blocked_keys VALUES (4, 'payments', true, '\x6d', 'retrying', '2026-12-30 05:36:41.58714+00', 1798609001296293, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.658633+00');
INSERT INTO bothends.blocked_keys VALUES (4, 'payments', true, '\x6b', 'retrying', '2026-12-30 05:36:41.640452+00', 1798609001296303, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.71662+00');
INSERT INTO bothends.blocked_keys VALUES (4, 'payments', true, '\x6c', 'held', '2026-12-30 05:36:41.351465+00', 1798609001296257, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.604149+00');
INSERT INTO bothends.blocked_keys VALUES (5, 'partner', true, '\x70', 'retrying', '2026-12-30 05:36:41.929412+00', 1798609000962409, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.305585+00');
INSERT INTO bothends.blocked_keys VALUES (5, 'partner', true, '\x73', 'retrying', '2026-12-30 05:36:41.935603+00', 1798609000962370, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.272778+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'orders', true, '\x62', 'retrying', '2026-12-30 05:36:41.912321+00', 1798609001021745, NULL, 'shop-1/4026531836:6153:26719', '2026-12-30 05:36:40.383059+00');
INSERT INTO bothends.consumer_hours VALUES (2, 499613, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (6, 499613, 11, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (9, 499613, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (10, 499613, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (7, 499613, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (1, 499613, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (8, 499613, 5, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (4, 499613, 13, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (5, 499613, 10, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (3, 499613, 13, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (10, 'eu-shop.quotes', 'eu-shop.quotes', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.927033+00', 'earliest', '["quotes"]', '6d030d3b0eab4eafb402001939446daa', '{"quotes": "5cd4bdfc4f504da6b1395d31029c7b8d"}', false, false, '2026-12-30 05:36:41.624204+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (8, 'eu-shop.mails', 'eu-shop.mails', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.830466+00', 'earliest', '["mails"]', '6d030d3b0eab4eafb402001939446daa', '{"mails": "a236101f72f3478785c1a47e24ec0ab5"}', false, false, '2026-12-30 05:36:41.632356+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'eu-shop.payments', 'eu-shop.payments', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.744009+00', 'earliest', '["payments"]', '6d030d3b0eab4eafb402001939446daa', '{"payments": "0972e8306c0b48479a298dcc4cc7831a"}', false, false, '2026-12-30 05:36:41.651927+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (7, 'eu-shop.versions', 'eu-shop.versions', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.80663+00', 'earliest', '["versions"]', '6d030d3b0eab4eafb402001939446daa', '{"versions": "ab4b7838a9a24a3f9288c082e75d6f72"}', false, false, '2026-12-30 05:36:41.655652+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'eu-shop.partner', 'eu-shop.partner', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.749091+00', 'earliest', '["partner"]', '6d030d3b0eab4eafb402001939446daa', '{"partner": "37839084354b469a9fd8f64cf35cce21"}', false, false, '2026-12-30 05:36:41.658081+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'eu-shop.replies', 'eu-shop.replies', '[]', '7724966479168847175/16858/"bothends"', 'shop', '', '2026-12-30 05:36:39.64776+00', 'earliest', '["shop.replies"]', '6d030d3b0eab4eafb402001939446daa', '{"shop.replies": "67a6ff03cb774c82b83f18a1015eef4b"}', false, false, '2026-12-30 05:36:41.67289+00', 1, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'eu-shop.ledger', 'eu-shop.ledger', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.654441+00', 'earliest', '["orders"]', '6d030d3b0eab4eafb402001939446daa', '{"orders": "70245e99541142759e4ff3fb8f9fc2f5"}', false, false, '2026-12-30 05:36:41.683613+00', 4, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (6, 'eu-shop.archive', 'eu-shop.archive', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.776781+00', 'earliest', '["orders"]', '6d030d3b0eab4eafb402001939446daa', '{"orders": "70245e99541142759e4ff3fb8f9fc2f5"}', true, false, '2026-12-30 05:36:41.57969+00', 11, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (11, 'shop.loop', 'shop.loop', '[]', '', 'shop', '', '2026-12-30 05:36:42.116191+00', '', '[]', '', '{}', false, false, '2026-12-30 05:36:42.116191+00', 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'eu-shop.tick', 'eu-shop.tick', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.576087+00', 'earliest', '[]', '', '{}', false, false, '2026-12-30 05:36:41.52519+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (9, 'eu-shop.receipts', 'eu-shop.receipts', '[]', '7724966479168847175/16858/"bothends"', 'shop', 'team-shop', '2026-12-30 05:36:39.87858+00', 'earliest', '["receipts"]', '6d030d3b0eab4eafb402001939446daa', '{"receipts": "a39dc6b89ad343db98dadc00bbd171a5"}', false, false, '2026-12-30 05:36:41.577024+00', 2, 0);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (8, 499613, 3, 'edfa18efae41d515', 4);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (9, 0, 5, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (10, 499613, 5, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (11, 0, 5, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (12, 499613, 5, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (13, 0, 4, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (14, 499613, 4, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (15, 0, 4, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (16, 499613, 4, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (17, 0, 4, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (18, 499613, 4, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (21, 0, 3, 'edfa18efae41d515', 3);
INSERT INTO bothends.dead_holds VALUES (5, '85793fc942d84194', 'before the upgrade', 'operator', 1798868202.063153);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 3, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c573-53a5-7145-9d1b-30c94966109f', 'shop.step', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', NULL, 'orders', '70245e99541142759e4ff3fb8f9fc2f5', 0, 3, 1798609000066, true, '\x66', '\x66', 2, '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361352d373134352d396431622d33306339343936363130396692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333333533355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016692a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:36:40.162Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:36:40.214457+00', '2026-12-30 05:36:40.214457+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 3, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c573-53a4-73e2-9b4a-9b35823ed041', 'shop.step', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', NULL, 'orders', '70245e99541142759e4ff3fb8f9fc2f5', 1, 6, 1798609000066, true, '\x63', '\x63', 4, '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361342d373365322d396234612d39623335383233656430343192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333323331325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016392a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:36:40.233Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:36:40.26214+00', '2026-12-30 05:36:40.26214+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 5, 'team-shop', 'open', 'permanent', '85793fc942d84194', 'Permanent: never', 'topic:partner', 'partner:1:2:37839084354b469a9fd8f64cf35cce21', 'shop.step', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', NULL, 'partner', '37839084354b469a9fd8f64cf35cce21', 1, 2, 1798608999344, true, '\x71', '\x71', 6, '\x7b226b6579223a202271222c20226e616d65223a2022646561642d666f726569676e227d', '\x90', 1, 0, 0, '[{"at": "2026-12-30T05:36:40.297Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:36:40.323794+00', '2026-12-30 05:36:40.323794+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 5, 'team-shop', 'open', 'undecodable', '31b88d3b2cd64269', 'Undecodable: record partner:1:3 is no JSON object: JSON is malformed: invalid character (byte 0)', '', '', '', '\x15333134edf14f1a570093f2e60a45420ade397bb2d329dbc1f5eaa2580dad89', NULL, 'partner', '37839084354b469a9fd8f64cf35cce21', 1, 3, 1798608999344, false, '\x', '\x72', 8, '\x676172626c65642d32', '\x90', 0, 0, 0, '[]', '2026-12-30 05:36:40.377171+00', '2026-12-30 05:36:40.377171+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 4, 'team-shop', 'open', 'undecodable', 'd5b2949a98f2089e', 'Undecodable: Step: no JSON: JSON is malformed: invalid character (byte 0)', 'shop', '01a2c573-53a9-715c-ae97-44710a33a7ef', 'shop.step', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', NULL, 'payments', '0972e8306c0b48479a298dcc4cc7831a', 0, 3, 1798609000066, true, '\x6e', '\x6e', 19, '\x676172626c65642d31', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361392d373135632d616539372d34343731306133336137656692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333373634315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e', 0, 0, 0, '[]', '2026-12-30 05:36:40.700792+00', '2026-12-30 05:36:40.700792+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (8, 4, 'team-shop', 'open', 'permanent', 'eeaa697664b297eb', 'Permanent: never', 'shop', '01a2c573-53a6-7030-8907-b98327b675f7', 'shop.step', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', NULL, 'payments', '0972e8306c0b48479a298dcc4cc7831a', 1, 1, 1798609000066, true, '\x6a', '\x6a', 21, '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361362d373033302d383930372d62393833323762363735663792a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333343436375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:36:40.691Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:36:40.73104+00', '2026-12-30 05:36:40.73104+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 4, 'team-shop', 'open', 'outcome_unknown', '036ff3cadf726b68', 'OutcomeUnknown: whether ''charge'' (key 68d3ff68-0394-5143-a76b-1024b56a7583) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer', 'shop', '01a2c573-53a7-7082-a37e-f7f6521471db', 'shop.step', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', NULL, 'payments', '0972e8306c0b48479a298dcc4cc7831a', 0, 0, 1798609000066, true, '\x6c', '\x6c', 16, '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361372d373038322d613337652d66376636353231343731646292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333353830335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 2, 0, 0, '[{"at": "2026-12-30T05:36:40.571Z", "attempt": 1, "error": "TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 81, in call\n    raise TimeoutError(\"no answer\")\nTimeoutError: no answer\n"}, {"at": "2026-12-30T05:36:41.317Z", "attempt": 2, "error": "OutcomeUnknown: whether ''charge'' (key 68d3ff68-0394-5143-a76b-1024b56a7583) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\nbothends.core.consuming.OutcomeUnknown: whether ''charge'' (key 68d3ff68-0394-5143-a76b-1024b56a7583) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`. The call ended with TimeoutError: no answer\n"}]', '2026-12-30 05:36:41.338919+00', '2026-12-30 05:36:41.338919+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 3, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c573-53a5-7145-9d1b-30c8e373456d', 'shop.step', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '\x6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc', 'orders', '70245e99541142759e4ff3fb8f9fc2f5', 0, 2, 1798609000066, true, '\x65', '\x65', 3, '\x7b226b6579223a202265222c20226e616d65223a2022656469746564227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361352d373134352d396431622d33306338653337333435366492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333333234305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016592a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:36:40.167Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:36:40.21858+00', '2026-12-30 05:36:41.854386+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 3, 'team-shop', 'discarded', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2c573-53a4-73e2-9b4a-9b35f64e4406', 'shop.step', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', NULL, 'orders', '70245e99541142759e4ff3fb8f9fc2f5', 0, 0, 1798609000066, true, '\x64', '\x64', 1, '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361342d373365322d396234612d39623335663634653434303692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333323733355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016492a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-30T05:36:40.136Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-30 05:36:40.184807+00', '2026-12-30 05:36:41.781494+00');
INSERT INTO bothends.delayed VALUES (12, 13, '01a2c573-53a5-7145-9d1b-30c97ad95b3c', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.333750Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-24 05:36:39.333955+00');
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:0:0:37839084354b469a9fd8f64cf35cce21', 'charge', 'completed', '18778742-9ba9-56be-8e2c-a7a7fdb94c92', '\x22726563656970742d6f662d646f6e652d3522', '', 1, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.116412+00', '2026-12-30 05:36:40.132571+00');
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:1:2:37839084354b469a9fd8f64cf35cce21', 'charge', 'completed', '6de69e2e-0bbc-5508-a1d9-e72b5d92c937', '\x22726563656970742d6f662d646561642d666f726569676e22', '', 1, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.172626+00', '2026-12-30 05:36:40.237775+00');
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:1:0:37839084354b469a9fd8f64cf35cce21', 'charge', 'completed', '74d432e1-5f4d-5268-a37e-64054d9bf2f0', '\x22726563656970742d6f662d7061726b65642d3222', '', 1, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.166484+00', '2026-12-30 05:36:40.23824+00');
INSERT INTO bothends.effects VALUES (4, 'shop', '01a2c573-53a6-7030-8907-b982bf6d2f5b', 'charge', 'completed', '7f1f291f-a568-5db2-8507-72199aa53ad9', '\x22726563656970742d6f662d646f6e652d3422', '', 1, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.590851+00', '2026-12-30 05:36:40.613015+00');
INSERT INTO bothends.effects VALUES (4, 'shop', '01a2c573-53a6-7030-8907-b98327b675f7', 'charge', 'completed', '30fe9b08-1d72-5f2b-96f7-137710c0103f', '\x22726563656970742d6f662d646561642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.652565+00', '2026-12-30 05:36:40.671278+00');
INSERT INTO bothends.effects VALUES (4, 'shop', '01a2c573-53a7-7082-a37e-f7f6307e88c6', 'charge', 'completed', 'da4eddf2-d2bd-5a34-9f8a-a35365af8585', '\x22726563656970742d6f662d7061726b65642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.697488+00', '2026-12-30 05:36:40.705616+00');
INSERT INTO bothends.effects VALUES (4, 'shop', '01a2c573-53a8-7269-9258-a6a9da2b3d31', 'charge', 'not_sent', '5278481d-e941-5d4d-8edd-2587f5de3aa9', NULL, 'NotSent: no connection', 2, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.627758+00', '2026-12-30 05:36:41.325355+00');
INSERT INTO bothends.effects VALUES (4, 'shop', '01a2c573-53a7-7082-a37e-f7f6521471db', 'charge', 'unknown', '68d3ff68-0394-5143-a76b-1024b56a7583', NULL, 'TimeoutError: no answer', 2, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.561833+00', '2026-12-30 05:36:41.326938+00');
INSERT INTO bothends.effects VALUES (5, 'topic:partner', 'partner:1:4:37839084354b469a9fd8f64cf35cce21', 'charge', 'not_sent', '74c51842-bc03-5ee1-b492-516a87ccb87d', NULL, 'NotSent: no connection', 3, 'shop-1/4026531836:6153:26719', NULL, NULL, '2026-12-30 05:36:40.175933+00', '2026-12-30 05:36:41.591084+00');
INSERT INTO bothends.given_ids VALUES ('given-1', 'shop', '2026-12-30 05:36:39.328967+00');
INSERT INTO bothends.given_ids VALUES ('waiting-given', 'shop', '2026-12-30 05:36:42.479919+00');
INSERT INTO bothends.held VALUES (27, 16, '01a2c573-53ab-719f-9fa8-ea5f3a4e132b', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.339196Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-30 05:36:40.041644+00');
INSERT INTO bothends.held VALUES (29, 45, '01a2c573-53ab-719f-9fa8-ea603de711be', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.339907Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-30 05:36:40.041671+00');
INSERT INTO bothends.held VALUES (26, 16, '01a2c573-53aa-71aa-ac97-e0b874041755', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:36:39.338940Z', 1, NULL, '\x9192a3726177c40200ff', 'dead', false, 1, NULL, 'too_large', 'topic ''large'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-30 05:36:40.041398+00');
INSERT INTO bothends.held VALUES (33, 33, '01a2c573-583a-71d7-85df-1ea78de37280', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.506121Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2026-12-30 05:36:40.61742+00');
INSERT INTO bothends.held VALUES (34, 33, '01a2c573-584e-7052-9969-b8c444872b62', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.526691Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2026-12-30 05:36:40.617548+00');
INSERT INTO bothends.held VALUES (28, 45, '01a2c573-53ab-719f-9fa8-ea5ff7a3ad33', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:36:39.339485Z', 1, NULL, '\x9192a3726177c40200ff', 'retrying', false, 0, '2026-12-30 05:36:42.170952+00', 'too_large', 'topic ''deleted'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-30 05:36:40.041659+00');
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:0:0:37839084354b469a9fd8f64cf35cce21', 'p', '\x4faa9b7adfe41a69a98f15415a6c73403168d367ea84f58bbfcc2fb93010e1e1', '2026-12-30 05:36:40.160802+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-5397-717d-ac76-ca7f00381c67', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-30 05:36:40.198583+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a5-7145-9d1b-30c94966109f', 'd', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-30 05:36:40.214683+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a5-7145-9d1b-30c8e373456d', 'd', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-30 05:36:40.222496+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a4-73e2-9b4a-9b3630e8ed9f', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-30 05:36:40.247088+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a4-73e2-9b4a-9b35823ed041', 'd', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-30 05:36:40.262243+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a2-733f-85b6-8ca586f946ac', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-30 05:36:40.271265+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-30 05:36:40.271435+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:4:37839084354b469a9fd8f64cf35cce21', 'k', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '2026-12-30 05:36:40.298367+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:2:37839084354b469a9fd8f64cf35cce21', 'd', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', '2026-12-30 05:36:40.323918+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'shop', '01a2c573-53aa-71aa-ac97-e0b6026b9236', 'p', '\x9b24e091bfd7a592924ada57a8fbc24f8f6c6f066b54212eaa04825858b10447', '2026-12-30 05:36:40.338662+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:0:37839084354b469a9fd8f64cf35cce21', 'k', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '2026-12-30 05:36:40.347035+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'topic:partner', 'partner:1:1:37839084354b469a9fd8f64cf35cce21', 'k', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '2026-12-30 05:36:40.384883+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a3-72bc-8bfd-815e706bc88c', 'k', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-30 05:36:40.389494+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a4-73e2-9b4a-9b35f64e4406', 'p', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-30 05:36:40.414855+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'shop', '01a2c573-53aa-71aa-ac97-e0b79316471c', 'k', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '2026-12-30 05:36:40.427102+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a3-72bc-8bfd-815f4fc2688d', 'k', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-30 05:36:40.454232+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a4-73e2-9b4a-9b357245aa99', 'k', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-30 05:36:40.454259+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a2-733f-85b6-8ca586f946ac', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-30 05:36:40.46562+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a3-72bc-8bfd-815e706bc88c', 'p', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-30 05:36:40.465758+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a3-72bc-8bfd-815f4fc2688d', 'p', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-30 05:36:40.465783+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a4-73e2-9b4a-9b3630e8ed9f', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-30 05:36:40.465793+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a5-7145-9d1b-30c8e373456d', 'p', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-30 05:36:40.480237+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a5-7145-9d1b-30c94966109f', 'p', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-30 05:36:40.503537+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a4-73e2-9b4a-9b35823ed041', 'p', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-30 05:36:40.517136+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-5397-717d-ac76-ca7f00381c67', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-30 05:36:40.51903+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2c573-53a4-73e2-9b4a-9b357245aa99', 'p', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-30 05:36:40.577171+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-30 05:36:40.580612+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'eu-shop.tick', '2026-12-30T05:36:40Z', 'p', '\x9a7fe1831f928f8108c129f02e84f0d1616da9ad299f23ac9685e6a8d7499eb6', '2026-12-30 05:36:40.586976+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a6-7030-8907-b982bf6d2f5b', 'p', '\x3b507b9e91562de40969ca8ff7fa6f70b4fd307fcbbe590fa5a0865233834195', '2026-12-30 05:36:40.62371+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'shop', '486938a8-5042-52da-9f16-c4d528563fae', 'p', '\xb3744110a58c36b2965e8a360d8a95881f448a779dbb42b31ca725d489f62cc6', '2026-12-30 05:36:40.657108+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a8-7269-9258-a6a9da2b3d31', 'k', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '2026-12-30 05:36:40.666891+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a8-7269-9258-a6a99f6c1ae1', 'k', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '2026-12-30 05:36:40.676889+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'shop', 'a6ec227f-0b78-5ffe-ad39-e5d8ef33d563', 'p', '\x3c7a769f84b9ce99b57b845bfa7b3e7accc08e99c278ed9932ab32f820afb14f', '2026-12-30 05:36:40.699064+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a9-715c-ae97-44710a33a7ef', 'd', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', '2026-12-30 05:36:40.700883+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', 'asked-1', 'p', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2026-12-30 05:36:40.705946+00', '\x94a973686f702e7374657001c4377b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227db06170706c69636174696f6e2f6a736f6e', NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a7-7082-a37e-f7f6307e88c6', 'k', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '2026-12-30 05:36:40.723724+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', '01a2c573-53bb-705f-9470-f7266cda49fa', 'p', '\x0aa23a253b319d9d486dddc64b5f252b7a35aa64771e6bfdc5bc0089f247e6f5', '2026-12-30 05:36:40.729529+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a6-7030-8907-b98327b675f7', 'd', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', '2026-12-30 05:36:40.731175+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a6-7030-8907-b983c5039e98', 'k', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '2026-12-30 05:36:40.762774+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a9-715c-ae97-4471da60487d', 'k', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '2026-12-30 05:36:40.763023+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a7-7082-a37e-f7f638222162', 'k', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '2026-12-30 05:36:40.76696+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', '01a2c573-53be-7190-85ae-cf2f87650893', 'k', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '2026-12-30 05:36:40.768611+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'shop', '01a2c573-53aa-71aa-ac97-e0b6d0f01c9d', 'p', '\x57f9addab1f17ba52fe5ed15f5b60816bf18ba629d147850f3ffc3d9908c0989', '2026-12-30 05:36:41.05647+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'eu-shop.tick', '2026-12-30T05:36:41Z', 'p', '\x1c5e1def8427b2a4fcaf9ac65d2418fa6b6200aa779876a45340cbd2dad4888b', '2026-12-30 05:36:41.186261+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2c573-53a7-7082-a37e-f7f6521471db', 'd', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', '2026-12-30 05:36:41.339133+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2c573-53a4-73e2-9b4a-9b35f64e4406', 'x', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-30 05:36:41.780466+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (11, 'elsewhere', 'marked-1', 'p', '\xd9b2fe68b6c253e250b14667fe79d988b4d2ac568f7fd62357330b906c30a49d', '2026-12-30 05:36:42.116677+00', NULL, 'Infinity');
INSERT INTO bothends.meta VALUES ('schema_version', '8');
INSERT INTO bothends.meta VALUES ('oldest_code', '1');
INSERT INTO bothends.meta VALUES ('cluster', '7724966479168847175/00000001/16858');
INSERT INTO bothends.meta VALUES ('start:1:7a342733d7744f6395693794a72f6d9c', '1798608999.647281');
INSERT INTO bothends.meta VALUES ('handler:2:bothends.reply declare_replies.<locals>.store_reply', '1798608999.648488');
INSERT INTO bothends.meta VALUES ('address:1:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.651396');
INSERT INTO bothends.meta VALUES ('start:2:339c46f0445c4032834f6bab5ea9a5ea', '1798608999.654579');
INSERT INTO bothends.meta VALUES ('handler:3:shop.step book', '1798608999.660453');
INSERT INTO bothends.meta VALUES ('address:2:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.666915');
INSERT INTO bothends.meta VALUES ('broker', 'embedded:6d030d3b0eab4eafb402001939446daa');
INSERT INTO bothends.meta VALUES ('handler:4:shop.step pay', '1798608999.74523');
INSERT INTO bothends.meta VALUES ('start:3:86ae4cb33de14843bf9d1fa04fb87693', '1798608999.745844');
INSERT INTO bothends.meta VALUES ('start:4:633269d8f971445ba43257c20a59f985', '1798608999.749304');
INSERT INTO bothends.meta VALUES ('handler:5:shop.step pay_partner', '1798608999.753176');
INSERT INTO bothends.meta VALUES ('address:3:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.754802');
INSERT INTO bothends.meta VALUES ('address:4:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.759838');
INSERT INTO bothends.meta VALUES ('start:5:e858a11fe4534f37a691f4a7d3f55ad9', '1798608999.771273');
INSERT INTO bothends.meta VALUES ('publish shop', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('address:5:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.775598');
INSERT INTO bothends.meta VALUES ('handler:6:shop.step archive', '1798608999.779567');
INSERT INTO bothends.meta VALUES ('handler:7:shop.version count', '1798608999.812069');
INSERT INTO bothends.meta VALUES ('start:6:e5c0d5e60113446cbb8f42a7e9b5ff01', '1798608999.817911');
INSERT INTO bothends.meta VALUES ('address:6:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.833184');
INSERT INTO bothends.meta VALUES ('start:7:90fe6f778dfd45328c528b2dcddbec45', '1798608999.834728');
INSERT INTO bothends.meta VALUES ('handler:8:shop.step mail', '1798608999.835824');
INSERT INTO bothends.meta VALUES ('start:8:2d709a8c80b84599ba2218c31e7c9e24', '1798608999.863192');
INSERT INTO bothends.meta VALUES ('address:7:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.865136');
INSERT INTO bothends.meta VALUES ('address:8:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.86858');
INSERT INTO bothends.meta VALUES ('handler:9:shop.step keep_receipt', '1798608999.889062');
INSERT INTO bothends.meta VALUES ('start:9:8d29a2ac83c44562956dd91119aeaa71', '1798608999.921243');
INSERT INTO bothends.meta VALUES ('address:9:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.933858');
INSERT INTO bothends.meta VALUES ('handler:10:shop.quote quote', '1798608999.934504');
INSERT INTO bothends.meta VALUES ('reads:2:shop.replies', '1798608999.947542 [false, 1798608999.945178]');
INSERT INTO bothends.meta VALUES ('start:10:d554675aa9354739a0af01e51f2834d2', '1798608999.963602');
INSERT INTO bothends.meta VALUES ('address:10:7724966479168847175/16858/"bothends" postgresql://127.0.0.1:24315/bothends_test_a8ccce479c6f', '1798608999.985565');
INSERT INTO bothends.meta VALUES ('reads:3:orders', '1798609000.048263 [false, 1798609000.046794]');
INSERT INTO bothends.meta VALUES ('received:3:shop.step', '1798609001.687714');
INSERT INTO bothends.meta VALUES ('reads:8:mails', '1798609000.304286 [false, 1798609000.296488]');
INSERT INTO bothends.meta VALUES ('reads:6:orders', '1798609000.455242 [false, 1798609000.435666]');
INSERT INTO bothends.meta VALUES ('reads:4:payments', '1798609000.556121 [false, 1798609000.545244]');
INSERT INTO bothends.meta VALUES ('reads:9:receipts', '1798609000.663313 [false, 1798609000.661077]');
INSERT INTO bothends.meta VALUES ('reads:10:quotes', '1798609000.683589 [false, 1798609000.682309]');
INSERT INTO bothends.meta VALUES ('reads:7:versions', '1798609000.73704 [false, 1798609000.733878]');
INSERT INTO bothends.meta VALUES ('received:2:bothends.reply', '1798609001.013675');
INSERT INTO bothends.meta VALUES ('received:6:shop.step', '1798609001.059806');
INSERT INTO bothends.meta VALUES ('received:9:shop.step', '1798609001.191205');
INSERT INTO bothends.meta VALUES ('received:10:shop.quote', '1798609001.217105');
INSERT INTO bothends.meta VALUES ('received:7:shop.version', '1798609001.287786');
INSERT INTO bothends.meta VALUES ('received:1:bothends.job', '1798609001.541577');
INSERT INTO bothends.meta VALUES ('received:8:shop.step', '1798609001.635977');
INSERT INTO bothends.meta VALUES ('received:4:shop.step', '1798609001.6576');
INSERT INTO bothends.meta VALUES ('received:5:shop.step', '1798609001.66091');
INSERT INTO bothends.meta VALUES ('reads:5:partner', '1798609001.68322 [true, 1798609031.679927]');
INSERT INTO bothends.outbox_0 VALUES (1, '877', '01a2c573-5397-717d-ac76-ca7f00381c67', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.319519Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '877', 'given-1', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22676976656e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.324805Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '877', '01a2c573-53a2-733f-85b6-8ca586f946ac', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22646f6e652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.330767Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '877', '01a2c573-53a3-72bc-8bfd-815e706bc88c', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.331341Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '877', '01a2c573-53a3-72bc-8bfd-815f4fc2688d', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.331698Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '877', '01a2c573-53a4-73e2-9b4a-9b357245aa99', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.332021Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '877', '01a2c573-53a4-73e2-9b4a-9b35823ed041', 'shop', 'shop.step', 'orders', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.332312Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '877', '01a2c573-53a4-73e2-9b4a-9b35f64e4406', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.332735Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '877', '01a2c573-53a4-73e2-9b4a-9b3630e8ed9f', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646f6e652d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.332975Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '877', '01a2c573-53a5-7145-9d1b-30c8e373456d', 'shop', 'shop.step', 'orders', '\x65', '\x7b226b6579223a2265222c226e616d65223a22646561642d656469746564222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.333240Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '877', '01a2c573-53a5-7145-9d1b-30c94966109f', 'shop', 'shop.step', 'orders', '\x66', '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.333535Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '877', '01a2c573-53a5-7145-9d1b-30c97ad95b3c', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.333750Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-24 05:36:39.333955+00');
INSERT INTO bothends.outbox_0 VALUES (13, '877', '01a2c573-53a6-7030-8907-b982bf6d2f5b', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.334068Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '877', '01a2c573-53a6-7030-8907-b98327b675f7', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.334467Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '877', '01a2c573-53a6-7030-8907-b983c5039e98', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.334859Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '877', '01a2c573-53a7-7082-a37e-f7f6307e88c6', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.335248Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '877', '01a2c573-53a7-7082-a37e-f7f638222162', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.335527Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '877', '01a2c573-53a7-7082-a37e-f7f6521471db', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.335803Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '877', '01a2c573-53a8-7269-9258-a6a99f6c1ae1', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.336101Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '877', '01a2c573-53a8-7269-9258-a6a9da2b3d31', 'shop', 'shop.step', 'payments', '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.336335Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '877', '01a2c573-53a9-715c-ae97-44710a33a7ef', 'shop', 'shop.step', 'payments', '\x6e', '\x676172626c65642d31', 'application/json', '2026-12-30T05:36:39.337641Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '877', '01a2c573-53a9-715c-ae97-4471da60487d', 'shop', 'shop.step', 'payments', '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.337990Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '877', '01a2c573-53aa-71aa-ac97-e0b6026b9236', 'shop', 'shop.step', 'mails', '\x74', '\x7b226b6579223a2274222c226e616d65223a22646f6e652d36222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.338207Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '877', '01a2c573-53aa-71aa-ac97-e0b6d0f01c9d', 'shop', 'shop.step', 'mails', '\x75', '\x7b226b6579223a2275222c226e616d65223a22726574726965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.338445Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (25, '877', '01a2c573-53aa-71aa-ac97-e0b79316471c', 'shop', 'shop.step', 'mails', '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.338643Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (26, '877', '01a2c573-53aa-71aa-ac97-e0b874041755', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:36:39.338940Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (27, '877', '01a2c573-53ab-719f-9fa8-ea5f3a4e132b', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.339196Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (28, '877', '01a2c573-53ab-719f-9fa8-ea5ff7a3ad33', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-30T05:36:39.339485Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (29, '877', '01a2c573-53ab-719f-9fa8-ea603de711be', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:39.339907Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (30, '878', '01a2c573-53bb-705f-9470-f7266cda49fa', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a317d', 'application/json', '2026-12-30T05:36:39.355937Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (31, '878', '01a2c573-53be-7190-85ae-cf2f87650893', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', 'application/json', '2026-12-30T05:36:39.358114Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (32, '995', '486938a8-5042-52da-9f16-c4d528563fae', 'shop', 'shop.step', 'receipts', '\x6f', '\x7b226b6579223a226f222c226e616d65223a22726563656970742d6f662d646f6e652d35222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.179542Z', 1, '{"correlationid":"partner:0:0:37839084354b469a9fd8f64cf35cce21","causationid":"partner:0:0:37839084354b469a9fd8f64cf35cce21"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (33, '1078', '01a2c573-583a-71d7-85df-1ea78de37280', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.506121Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (34, '1078', '01a2c573-584e-7052-9969-b8c444872b62', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.526691Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (35, '1101', 'asked-1', 'shop', 'shop.quote', 'quotes', NULL, '\x7b226e616d65223a2261736b65642d31227d', 'application/json', '2026-12-30T05:36:40.566995Z', 1, NULL, '\x9292aa63655f7265706c79746fc40c73686f702e7265706c69657392ab63655f646561646c696e65c420323032362d31322d33305430353a33383a31302e3536373931302b30303a3030', NULL);
INSERT INTO bothends.outbox_0 VALUES (36, '1102', 'a6ec227f-0b78-5ffe-ad39-e5d8ef33d563', 'shop', 'shop.step', 'receipts', '\x69', '\x7b226b6579223a2269222c226e616d65223a22726563656970742d6f662d646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.630419Z', 1, '{"correlationid":"01a2c573-53a6-7030-8907-b982bf6d2f5b","causationid":"01a2c573-53a6-7030-8907-b982bf6d2f5b"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (37, '1124', '01a2c573-591b-71c9-b131-e8faed241bc4', 'shop', 'shop.step', 'shop.replies', NULL, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:40.731Z', 1, '{"causationid":"asked-1"}', '\x9292ac63655f726571756573746964c40761736b65642d3192b063655f72657175657374736f75726365c40473686f70', NULL);
INSERT INTO bothends.outbox_0 VALUES (38, '1279', '01a2c573-5ebb-71b3-8c5f-787c3e54b4fb', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.171639Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (39, '1279', '01a2c573-5ec1-73d9-91af-c0871574b25d', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.177384Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (40, '1279', '01a2c573-5ec3-706c-a570-9c519982a715', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22756e726561642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.179129Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (41, '1279', '01a2c573-5ec3-706c-a570-9c51dfcde4c8', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22756e726561642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.179903Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (42, '1286', 'waiting-given', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d676976656e222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.475344Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (43, '1286', '01a2c573-5ff0-73a8-9ee1-88719bf6d467', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d31222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.480566Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (44, '1286', '01a2c573-5ff1-734d-8a1e-3df3b68e8cc7', 'shop', 'shop.step', 'orders', '\x68', '\x7b226b6579223a2268222c226e616d65223a2277616974696e672d64656c61796564222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.480999Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-24 05:36:42.4812+00');
INSERT INTO bothends.outbox_0 VALUES (45, '1286', '01a2c573-5ff1-734d-8a1e-3df4001c6156', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a2277616974696e672d32222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.481326Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (46, '1286', '01a2c573-5ff1-734d-8a1e-3df435b6005d', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a2277616974696e672d33222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.481598Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (47, '1286', '01a2c573-5ff1-734d-8a1e-3df43eb8a1e2', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a2277616974696e672d34222c2270616464696e67223a22227d', 'application/json', '2026-12-30T05:36:42.481865Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (48, '1287', '01a2c573-5ff8-70cf-ad24-4c6df7486927', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a327d', 'application/json', '2026-12-30T05:36:42.488676Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.parked VALUES (5, 'partner', true, '\x70', 9, 'topic:partner', 'partner:1:1:37839084354b469a9fd8f64cf35cce21', 'shop.step', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '37839084354b469a9fd8f64cf35cce21', 1, 1, 1798608999344, '\x70', '\x7b226b6579223a202270222c20226e616d65223a2022626568696e642d37227d', '\x90', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.384733+00');
INSERT INTO bothends.parked VALUES (3, 'orders', true, '\x62', 13, 'shop', '01a2c573-53a3-72bc-8bfd-815f4fc2688d', 'shop.step', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '70245e99541142759e4ff3fb8f9fc2f5', 1, 4, 1798609000066, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361332d373262632d386266642d38313566346663323638386492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333313639385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.454069+00');
INSERT INTO bothends.parked VALUES (3, 'orders', true, '\x62', 14, 'shop', '01a2c573-53a4-73e2-9b4a-9b357245aa99', 'shop.step', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '70245e99541142759e4ff3fb8f9fc2f5', 1, 5, 1798609000066, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361342d373365322d396234612d39623335373234356161393992a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333323032315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.454197+00');
INSERT INTO bothends.parked VALUES (4, 'payments', true, '\x6c', 18, 'shop', '01a2c573-53a8-7269-9258-a6a99f6c1ae1', 'shop.step', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '0972e8306c0b48479a298dcc4cc7831a', 0, 1, 1798609000066, '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361382d373236392d393235382d61366139396636633161653192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333363130315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.676825+00');
INSERT INTO bothends.parked VALUES (3, 'orders', true, '\x62', 11, 'shop', '01a2c573-53a3-72bc-8bfd-815e706bc88c', 'shop.step', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '70245e99541142759e4ff3fb8f9fc2f5', 1, 3, 1798609000066, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361332d373262632d386266642d38313565373036626338386392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333313334315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:36:40.352Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:36:41.023Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:36:41.644Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:36:40.38931+00');
INSERT INTO bothends.parked VALUES (4, 'payments', true, '\x6a', 22, 'shop', '01a2c573-53a6-7030-8907-b983c5039e98', 'shop.step', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '0972e8306c0b48479a298dcc4cc7831a', 1, 2, 1798609000066, '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361362d373033302d383930372d62393833633530333965393892a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333343835395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.762721+00');
INSERT INTO bothends.parked VALUES (4, 'payments', true, '\x6d', 17, 'shop', '01a2c573-53a8-7269-9258-a6a9da2b3d31', 'shop.step', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '0972e8306c0b48479a298dcc4cc7831a', 0, 2, 1798609000066, '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361382d373236392d393235382d61366139646132623364333192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333363333355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016d92a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-30T05:36:40.643Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:36:41.315Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-30 05:36:40.66525+00');
INSERT INTO bothends.parked VALUES (4, 'payments', true, '\x6e', 23, 'shop', '01a2c573-53a9-715c-ae97-4471da60487d', 'shop.step', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '0972e8306c0b48479a298dcc4cc7831a', 0, 4, 1798609000066, '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361392d373135632d616539372d34343731646136303438376492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333373939305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.762978+00');
INSERT INTO bothends.parked VALUES (4, 'payments', true, '\x6b', 25, 'shop', '01a2c573-53a7-7082-a37e-f7f638222162', 'shop.step', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '0972e8306c0b48479a298dcc4cc7831a', 1, 4, 1798609000066, '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361372d373038322d613337652d66376636333832323231363292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333353532375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-30 05:36:40.765977+00');
INSERT INTO bothends.parked VALUES (7, 'versions', false, '\x7a233030303030303030303030303030303030303323373430653130336333343063', 24, 'shop', '01a2c573-53be-7190-85ae-cf2f87650893', 'shop.version', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', 'ab4b7838a9a24a3f9288c082e75d6f72', 1, 1, 1798609000066, '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353362652d373139302d383561652d63663266383736353038393392a963655f736f75726365c40473686f7092a763655f74797065c40c73686f702e76657273696f6e92a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3335383131345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017a', 0, 0, 0, NULL, 'sequence_gap', '''z'' has version 3, but version 2 has not been handled: redrive or resend it, or give it up with `bothends keys advance`', '[]', '2026-12-30 05:36:40.765494+00');
INSERT INTO bothends.parked VALUES (4, 'payments', true, '\x6b', 20, 'shop', '01a2c573-53a7-7082-a37e-f7f6307e88c6', 'shop.step', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '0972e8306c0b48479a298dcc4cc7831a', 1, 3, 1798609000066, '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361372d373038322d613337652d66376636333037653838633692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333353234385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:36:40.708Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:36:41.323Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:36:40.723592+00');
INSERT INTO bothends.parked VALUES (5, 'partner', true, '\x73', 5, 'topic:partner', 'partner:1:4:37839084354b469a9fd8f64cf35cce21', 'shop.step', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '37839084354b469a9fd8f64cf35cce21', 1, 4, 1798608999344, '\x73', '\x7b226b6579223a202273222c20226e616d65223a2022756e73656e742d32227d', '\x90', 3, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-30T05:36:40.246Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:36:40.967Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-30T05:36:41.604Z", "attempt": 3, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-30 05:36:40.298021+00');
INSERT INTO bothends.parked VALUES (8, 'mails', true, '\x76', 12, 'shop', '01a2c573-53aa-71aa-ac97-e0b79316471c', 'shop.step', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', 'a236101f72f3478785c1a47e24ec0ab5', 0, 2, 1798609000066, '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132633537332d353361612d373161612d616339372d65306237393331363437316392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d33305430353a33363a33392e3333383634335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017692a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:36:40.374Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 132, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:36:41.052Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 132, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:36:40.426942+00');
INSERT INTO bothends.parked VALUES (5, 'partner', true, '\x70', 7, 'topic:partner', 'partner:1:0:37839084354b469a9fd8f64cf35cce21', 'shop.step', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '37839084354b469a9fd8f64cf35cce21', 1, 0, 1798608999344, '\x70', '\x7b226b6579223a202270222c20226e616d65223a20227061726b65642d32227d', '\x90', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-30T05:36:40.278Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:36:40.970Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-30T05:36:41.567Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-30 05:36:40.346855+00');
INSERT INTO bothends.redrive_jobs OVERRIDING SYSTEM VALUE VALUES (1, '04f28b56248f4764d6f248bf1e36edd9bc3ddcd59912646ae3d993ebb92bc1f2', 'running', 'operator', 'before the upgrade', '["eu-shop.ledger"]', '', '[]', 100, NULL, 1, 0, 0, 0, 0, 0, '[]', NULL, '2026-12-30 05:36:42.013622+00', '2026-12-30 05:36:42.01018+00', '2026-12-30 05:36:42.01018+00');
INSERT INTO bothends.redrive_letters VALUES (1, 0, 2, 2, 'open', 0);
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
INSERT INTO bothends.relay_log VALUES (false, NULL, true, '', '17339.967 17340.967', '0/2035718');
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 31, '975:975:', 26, '2026-12-30 05:36:40.079599+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 32, '1009:1009:', 1, '2026-12-30 05:36:40.246993+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 32, '1049:1063:1049,1055', 3, '2026-12-30 05:36:40.832928+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 37, '1143:1143:', 0, '2026-12-30 05:36:41.128096+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 1, -1, 37, '1184:1184:', 0, '2026-12-30 05:36:41.533848+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 2, -1, 41, '1280:1280:', 4, '2026-12-30 05:36:42.214819+00');
INSERT INTO bothends.relay_progress_0 VALUES (7, 2, -1, 41, '1282:1282:', 0, '2026-12-30 05:36:42.455928+00');
INSERT INTO bothends.requests VALUES ('asked-1', 'shop', 'shop.quote', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2026-12-30 05:36:40.620644+00', '2026-12-30 05:38:10.56791+00', '2026-12-30 05:36:40.778652+00', 'shop.step', 1, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 1);
INSERT INTO bothends.sequences VALUES (7, 'versions', 'z', 1);
INSERT INTO bothends.sequences VALUES (1, '(job)', 'runs', 1798609001);
INSERT INTO bothends.sessions VALUES ('6234@20261230053639817139', 465257591271672, 4);
INSERT INTO bothends.sessions VALUES ('6235@20261230053639822513', 408351660982511, 4);
INSERT INTO bothends.sessions VALUES ('6288@20261230053640071373', 739028728369436, 4);
INSERT INTO bothends.sessions VALUES ('6290@20261230053640078015', 39044114420321, 4);
INSERT INTO bothends.sessions VALUES ('6291@20261230053640087088', 398950983016641, 4);
INSERT INTO bothends.sessions VALUES ('6209@20261230053639750912', 913276306963561, 4);
INSERT INTO bothends.sessions VALUES ('6211@20261230053639753706', 49263574569699, 4);
INSERT INTO bothends.sessions VALUES ('6218@20261230053639775089', 770726148926773, 4);
INSERT INTO bothends.sessions VALUES ('6221@20261230053639781279', 958127366210949, 4);
INSERT INTO bothends.sessions VALUES ('6292@20261230053640099638', 239267216568868, 4);
INSERT INTO bothends.sessions VALUES ('6293@20261230053640102365', 46112376779424, 4);
INSERT INTO bothends.sessions VALUES ('6294@20261230053640110408', 91605870300758, 4);
INSERT INTO bothends.sessions VALUES ('6253@20261230053639901823', 869607718811364, 4);
INSERT INTO bothends.sessions VALUES ('6257@20261230053639912242', 398197212805121, 4);
INSERT INTO bothends.sessions VALUES ('6297@20261230053640285737', 718848733843031, 4);
INSERT INTO bothends.sessions VALUES ('6298@20261230053640288477', 913927820160582, 4);
INSERT INTO bothends.sessions VALUES ('6241@20261230053639858601', 739100431650312, 4);
INSERT INTO bothends.sessions VALUES ('6244@20261230053639871900', 240798035939241, 4);
INSERT INTO bothends.sessions VALUES ('6299@20261230053640401823', 551388464128891, 4);
INSERT INTO bothends.sessions VALUES ('6300@20261230053640404951', 321155159240722, 4);
INSERT INTO bothends.sessions VALUES ('6301@20261230053640423033', 458855222496029, 4);
INSERT INTO bothends.sessions VALUES ('6206@20261230053639670692', 487481033831621, 4);
INSERT INTO bothends.sessions VALUES ('6302@20261230053640451004', 180831857887170, 4);
INSERT INTO bothends.sessions VALUES ('6267@20261230053639966531', 239391520594, 4);
INSERT INTO bothends.sessions VALUES ('6271@20261230053639973143', 276455099787290, 4);
INSERT INTO bothends.sessions VALUES ('6276@20261230053640008233', 147528364741140, 4);
INSERT INTO bothends.sessions VALUES ('6279@20261230053640016761', 416727296102988, 4);
INSERT INTO bothends.sessions VALUES ('6222@20261230053639781573', 311027746214977, 4);
INSERT INTO bothends.sessions VALUES ('6225@20261230053639792692', 180181142886839, 4);
INSERT INTO bothends.sessions VALUES ('6304@20261230053640528383', 43635699159319, 4);
INSERT INTO bothends.sessions VALUES ('6305@20261230053640534394', 129863131781343, 4);
INSERT INTO bothends.sessions VALUES ('6306@20261230053640542726', 46346721102509, 4);
INSERT INTO bothends.sessions VALUES ('6250@20261230053639897893', 482377889857704, 4);
INSERT INTO bothends.sessions VALUES ('6256@20261230053639905680', 733778251682101, 4);
INSERT INTO public.handled VALUES (4, 'partner', 'o', 'done-5', 'partner:0:0:37839084354b469a9fd8f64cf35cce21');
INSERT INTO public.handled VALUES (5, 'ledger', 'a', 'done-1', '01a2c573-5397-717d-ac76-ca7f00381c67');
INSERT INTO public.handled VALUES (10, 'ledger', 'd', 'done-3', '01a2c573-53a4-73e2-9b4a-9b3630e8ed9f');
INSERT INTO public.handled VALUES (13, 'ledger', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (14, 'ledger', 'b', 'done-2', '01a2c573-53a2-733f-85b6-8ca586f946ac');
INSERT INTO public.handled VALUES (15, 'mails', 't', 'done-6', '01a2c573-53aa-71aa-ac97-e0b6026b9236');
INSERT INTO public.handled VALUES (18, 'archive', 'd', 'dead-discarded', '01a2c573-53a4-73e2-9b4a-9b35f64e4406');
INSERT INTO public.handled VALUES (19, 'archive', 'd', 'done-3', '01a2c573-53a4-73e2-9b4a-9b3630e8ed9f');
INSERT INTO public.handled VALUES (20, 'archive', 'e', 'dead-edited', '01a2c573-53a5-7145-9d1b-30c8e373456d');
INSERT INTO public.handled VALUES (21, 'archive', 'b', 'done-2', '01a2c573-53a2-733f-85b6-8ca586f946ac');
INSERT INTO public.handled VALUES (22, 'archive', 'f', 'dead-in-a-job', '01a2c573-53a5-7145-9d1b-30c94966109f');
INSERT INTO public.handled VALUES (23, 'archive', 'b', 'parked-1', '01a2c573-53a3-72bc-8bfd-815e706bc88c');
INSERT INTO public.handled VALUES (24, 'archive', 'c', 'dead-open', '01a2c573-53a4-73e2-9b4a-9b35823ed041');
INSERT INTO public.handled VALUES (25, 'archive', 'a', 'done-1', '01a2c573-5397-717d-ac76-ca7f00381c67');
INSERT INTO public.handled VALUES (26, 'archive', 'b', 'behind-1', '01a2c573-53a3-72bc-8bfd-815f4fc2688d');
INSERT INTO public.handled VALUES (27, 'archive', 'b', 'behind-2', '01a2c573-53a4-73e2-9b4a-9b357245aa99');
INSERT INTO public.handled VALUES (28, 'tick', 'tick', '2026-12-30T05:36:40+00:00', '2026-12-30T05:36:40Z');
INSERT INTO public.handled VALUES (29, 'archive', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (30, 'payments', 'i', 'done-4', '01a2c573-53a6-7030-8907-b982bf6d2f5b');
INSERT INTO public.handled VALUES (31, 'receipts', 'o', 'receipt-of-done-5', '486938a8-5042-52da-9f16-c4d528563fae');
INSERT INTO public.handled VALUES (33, 'receipts', 'i', 'receipt-of-done-4', 'a6ec227f-0b78-5ffe-ad39-e5d8ef33d563');
INSERT INTO public.handled VALUES (35, 'quotes', 'quote', 'asked-1', 'asked-1');
INSERT INTO public.handled VALUES (36, 'versions', 'z', '1', '01a2c573-53bb-705f-9470-f7266cda49fa');
INSERT INTO public.handled VALUES (40, 'mails', 'u', 'retried-1', '01a2c573-53aa-71aa-ac97-e0b6d0f01c9d');
INSERT INTO public.handled VALUES (41, 'tick', 'tick', '2026-12-30T05:36:41+00:00', '2026-12-30T05:36:41Z');
SELECT pg_catalog.setval('bothends.audit_id_seq', 6, true);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 11, true);
SELECT pg_catalog.setval('bothends.dead_counts_id_seq', 21, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 9, true);
SELECT pg_catalog.setval('bothends.kept_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.manifests_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.outbox_seq', 48, true);
SELECT pg_catalog.setval('bothends.parked_seq', 26, true);
SELECT pg_catalog.setval('bothends.redrive_jobs_id_seq', 1, true);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 7, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 51, true);
SELECT pg_catalog.setval('bothends.sources_id_seq', 1, false);
SELECT pg_catalog.setval('public.handled_n_seq', 44, true);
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
