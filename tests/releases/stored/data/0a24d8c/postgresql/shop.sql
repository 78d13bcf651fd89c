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
    processed bigint DEFAULT 0 NOT NULL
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
CREATE TABLE bothends.runs (
    id bigint NOT NULL,
    consumer bigint NOT NULL,
    worker text NOT NULL,
    backend_pid integer NOT NULL,
    messages text NOT NULL,
    alone boolean DEFAULT false NOT NULL,
    crashes integer DEFAULT 0 NOT NULL,
    opened timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    voided boolean DEFAULT false NOT NULL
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
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (1, '2026-12-26 11:04:38.867147+00', 'operator', 'before the upgrade', 'dead discard', 'dead letter 5', '{"consumer": "eu-shop.ledger", "message_id": "01a2b206-23b2-715e-bf7a-db1423fc9f70", "key_released": false}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (2, '2026-12-26 11:04:38.92237+00', 'operator', 'before the upgrade', 'dead edit', 'dead letter 6', '{"message_id": "01a2b206-23b4-7145-9d2b-8353285d806d", "hash": "88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc", "edited_hash": "6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (3, '2026-12-26 11:04:38.949767+00', 'operator', 'before the upgrade', 'consumers pause', 'eu-shop.archive', '{}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (4, '2026-12-26 11:04:39.008049+00', 'operator', 'before the upgrade', 'outbox retry', 'event 28', '{"id": "01a2b206-23c7-71b5-a169-53e13b83e02a", "state": "dead"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (5, '2026-12-26 11:04:39.089978+00', 'operator', 'before the upgrade', 'dead redrive', 'redrive job 1', '{"consumers": ["eu-shop.ledger"], "total": 1, "rate": 100.0, "stop_after_failures": null}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (6, '2026-12-26 11:04:39.155077+00', 'operator', 'before the upgrade', 'dead hold', 'cause 85793fc942d84194', '{"consumer": "eu-shop.partner", "until": "2026-12-29T11:04:39Z"}');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6e', 'held', '2026-12-26 11:04:37.47198+00', 0, NULL, '', '2026-12-26 11:04:37.47198+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6a', 'held', '2026-12-26 11:04:37.547561+00', 0, NULL, '', '2026-12-26 11:04:37.547562+00');
INSERT INTO bothends.blocked_keys VALUES (10, 'versions', false, '\x7a233030303030303030303030303030303030303323326564363966633731353035', 'gap', '2026-12-26 11:19:37.924065+00', 0, NULL, '', '2026-12-26 11:04:37.924066+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6c', 'held', '2026-12-26 11:04:38.173342+00', 1798283078123602, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:37.492469+00');
INSERT INTO bothends.blocked_keys VALUES (8, 'partner', true, '\x70', 'retrying', '2026-12-26 11:04:38.700002+00', 1798283078428108, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:37.799702+00');
INSERT INTO bothends.blocked_keys VALUES (8, 'partner', true, '\x73', 'retrying', '2026-12-26 11:04:38.721835+00', 1798283078428143, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:37.823997+00');
INSERT INTO bothends.blocked_keys VALUES (5, 'mails', true, '\x76', 'retrying', '2026-12-26 11:04:38.894547+00', 1798283078017539, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:37.487438+00');
INSERT INTO bothends.blocked_keys VALUES (1, 'orders', true, '\x62', 'retrying', '2026-12-26 11:04:38.892359+00', 1798283078588139, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:38.072242+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6d', 'retrying', '2026-12-26 11:04:39.018521+00', 1798283078123568, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:37.49205+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'payments', true, '\x6b', 'retrying', '2026-12-26 11:04:39.033115+00', 1798283078123613, NULL, 'shop-1/4026531836:21670:1272396', '2026-12-26 11:04:37.528426+00');
INSERT INTO bothends.consumer_hours VALUES (4, 499523, 11, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (2, 499523, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (10, 499523, 2, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (9, 499523, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (7, 499523, 1, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (1, 499523, 12, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (8, 499523, 8, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (5, 499523, 6, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (3, 499523, 15, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (6, 499523, 2, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (8, 'eu-shop.partner', 'eu-shop.partner', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.14746+00', 'earliest', '["partner"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"partner": "3cce7d3826204eff960f08e5673eb27d"}', false, false, '2026-12-26 11:04:38.751301+00', 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'eu-shop.mails', 'eu-shop.mails', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.090385+00', 'earliest', '["mails"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"mails": "c92b58bc057a4d9588d0944c0035f312"}', false, false, '2026-12-26 11:04:38.753439+00', 2);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (10, 'eu-shop.versions', 'eu-shop.versions', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.199361+00', 'earliest', '["versions"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"versions": "2ba45f35ca3e4c769f49d5eb23593db2"}', false, false, '2026-12-26 11:04:38.754929+00', 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (7, 'eu-shop.quotes', 'eu-shop.quotes', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.12439+00', 'earliest', '["quotes"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"quotes": "6acfd8e6a13742e9b3b3f5f606f6e5be"}', false, false, '2026-12-26 11:04:38.780945+00', 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'eu-shop.payments', 'eu-shop.payments', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.019669+00', 'earliest', '["payments"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"payments": "847bf379a8c24605bae9e651bd0293ca"}', false, false, '2026-12-26 11:04:38.782916+00', 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (6, 'eu-shop.receipts', 'eu-shop.receipts', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.105043+00', 'earliest', '["receipts"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"receipts": "887672a7d8464a389d8e53b4236d2970"}', false, false, '2026-12-26 11:04:38.790512+00', 2);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'eu-shop.archive', 'eu-shop.archive', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.066427+00', 'earliest', '["orders"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"orders": "3f67db26978a4001b706c7a16745ef26"}', true, false, '2026-12-26 11:04:38.735436+00', 11);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (11, 'shop.loop', 'shop.loop', '[]', '', 'shop', '', '2026-12-26 11:04:39.18252+00', '', '[]', '', '{}', false, false, '2026-12-26 11:04:39.18252+00', 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (9, 'eu-shop.tick', 'eu-shop.tick', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:37.170978+00', 'earliest', '[]', '', '{}', false, false, '2026-12-26 11:04:38.660075+00', 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'eu-shop.replies', 'eu-shop.replies', '[]', '7723541870760117477/23983/"bothends"', 'shop', '', '2026-12-26 11:04:37.000928+00', 'earliest', '["shop.replies"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"shop.replies": "afc500c7fa434b8b987048ecd2e13599"}', false, false, '2026-12-26 11:04:38.682916+00', 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'eu-shop.ledger', 'eu-shop.ledger', '[]', '7723541870760117477/23983/"bothends"', 'shop', 'team-shop', '2026-12-26 11:04:36.950033+00', 'earliest', '["orders"]', 'd922b8d9d12941a8876c840a6842f9c7', '{"orders": "3f67db26978a4001b706c7a16745ef26"}', false, false, '2026-12-26 11:04:38.731165+00', 4);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (1, 0, 3, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (2, 499523, 3, 'd5b2949a98f2089e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (3, 0, 3, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (4, 499523, 3, 'eeaa697664b297eb', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (5, 0, 8, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (6, 499523, 8, '31b88d3b2cd64269', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (7, 0, 8, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (8, 499523, 8, '85793fc942d84194', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (16, 499523, 1, 'edfa18efae41d515', 4);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (17, 0, 3, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (18, 499523, 3, '036ff3cadf726b68', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (21, 0, 1, 'edfa18efae41d515', 3);
INSERT INTO bothends.dead_holds VALUES (8, '85793fc942d84194', 'before the upgrade', 'operator', 1798542279.135662);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 3, 'team-shop', 'open', 'undecodable', 'd5b2949a98f2089e', 'Undecodable: Step: no JSON: JSON is malformed: invalid character (byte 0)', 'shop', '01a2b206-23c0-7014-82ea-f6ca6c9a6c99', 'shop.step', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', NULL, 'payments', '847bf379a8c24605bae9e651bd0293ca', 0, 3, 1798283077393, true, '\x6e', '\x6e', 5, '\x676172626c65642d31', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323363302d373031342d383265612d66366361366339613663393992a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534343336355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e', 0, 0, 0, '[]', '2026-12-26 11:04:37.501674+00', '2026-12-26 11:04:37.501674+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 3, 'team-shop', 'open', 'permanent', 'eeaa697664b297eb', 'Permanent: never', 'shop', '01a2b206-23ba-72dc-a28d-fe1756e40dca', 'shop.step', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', NULL, 'payments', '847bf379a8c24605bae9e651bd0293ca', 1, 1, 1798283077393, true, '\x6a', '\x6a', 9, '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362612d373264632d613238642d66653137353665343064636192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3533373435315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:37.536Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:37.562889+00', '2026-12-26 11:04:37.56289+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 8, 'team-shop', 'open', 'undecodable', '31b88d3b2cd64269', 'Undecodable: record partner:1:3 is no JSON object: JSON is malformed: invalid character (byte 0)', '', '', '', '\x15333134edf14f1a570093f2e60a45420ade397bb2d329dbc1f5eaa2580dad89', NULL, 'partner', '3cce7d3826204eff960f08e5673eb27d', 1, 3, 1798283076557, false, '\x', '\x72', 12, '\x676172626c65642d32', '\x90', 0, 0, 0, '[]', '2026-12-26 11:04:37.73305+00', '2026-12-26 11:04:37.73305+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 8, 'team-shop', 'open', 'permanent', '85793fc942d84194', 'Permanent: never', 'topic:partner', 'partner:1:2:3cce7d3826204eff960f08e5673eb27d', 'shop.step', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', NULL, 'partner', '3cce7d3826204eff960f08e5673eb27d', 1, 2, 1798283076557, true, '\x71', '\x71', 14, '\x7b226b6579223a202271222c20226e616d65223a2022646561642d666f726569676e227d', '\x90', 1, 0, 0, '[{"at": "2026-12-26T11:04:37.794Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:37.828674+00', '2026-12-26 11:04:37.828674+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 1, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b206-23b5-7307-864a-059f35699ed6', 'shop.step', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', NULL, 'orders', '3f67db26978a4001b706c7a16745ef26', 0, 3, 1798283077393, true, '\x66', '\x66', 20, '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362352d373330372d383634612d30353966333536393965643692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3533333835305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016692a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:38.005Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:38.015634+00', '2026-12-26 11:04:38.015634+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (8, 1, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b206-23b1-72f5-aeba-15ab27b7a0d2', 'shop.step', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', NULL, 'orders', '3f67db26978a4001b706c7a16745ef26', 1, 6, 1798283077393, true, '\x63', '\x63', 21, '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362312d373266352d616562612d31356162323762376130643292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3532393638395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016392a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:38.038Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:38.044926+00', '2026-12-26 11:04:38.044926+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 3, 'team-shop', 'open', 'outcome_unknown', '036ff3cadf726b68', 'OutcomeUnknown: whether ''charge'' (key 87ee25b8-40f2-58a0-b9e1-f73b2e9e8fb0) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`', 'shop', '01a2b206-23be-7389-9672-cc3e91beb268', 'shop.step', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', NULL, 'payments', '847bf379a8c24605bae9e651bd0293ca', 0, 0, 1798283077393, true, '\x6c', '\x6c', 3, '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362652d373338392d393637322d63633365393162656232363892a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534323038395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 2, 0, 0, '[{"at": "2026-12-26T11:04:37.476Z", "attempt": 1, "error": "TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 81, in call\n    raise TimeoutError(\"no answer\")\nTimeoutError: no answer\n"}, {"at": "2026-12-26T11:04:38.146Z", "attempt": 2, "error": "OutcomeUnknown: whether ''charge'' (key 87ee25b8-40f2-58a0-b9e1-f73b2e9e8fb0) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\nbothends.core.consuming.OutcomeUnknown: whether ''charge'' (key 87ee25b8-40f2-58a0-b9e1-f73b2e9e8fb0) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`\n"}]', '2026-12-26 11:04:38.15677+00', '2026-12-26 11:04:38.15677+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 1, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b206-23b4-7145-9d2b-8353285d806d', 'shop.step', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '\x6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc', 'orders', '3f67db26978a4001b706c7a16745ef26', 0, 2, 1798283077393, true, '\x65', '\x65', 19, '\x7b226b6579223a202265222c20226e616d65223a2022656469746564227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362342d373134352d396432622d38333533323835643830366492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3533323936335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016592a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:37.993Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:38.005323+00', '2026-12-26 11:04:38.91831+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 1, 'team-shop', 'discarded', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b206-23b2-715e-bf7a-db1423fc9f70', 'shop.step', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', NULL, 'orders', '3f67db26978a4001b706c7a16745ef26', 0, 0, 1798283077393, true, '\x64', '\x64', 18, '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362322d373135652d626637612d64623134323366633966373092a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3533303434305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016492a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:37.989Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:38.004681+00', '2026-12-26 11:04:38.862911+00');
INSERT INTO bothends.delayed VALUES (12, 13, '01a2b206-23b7-728f-8b89-0fc1fed0f264', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.535958Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-20 11:04:36.536284+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2b206-23b8-73f4-84b4-9b79ab236c11', 'charge', 'completed', '631914c2-3ee2-5701-97ec-65ea3e65d861', '\x22726563656970742d6f662d646f6e652d3422', '', 1, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.468079+00', '2026-12-26 11:04:37.48044+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2b206-23bb-725d-bab3-43367f551813', 'charge', 'completed', 'e757ca74-ad9c-5294-89b9-14e2edc25c24', '\x22726563656970742d6f662d7061726b65642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.513661+00', '2026-12-26 11:04:37.51571+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2b206-23ba-72dc-a28d-fe1756e40dca', 'charge', 'completed', '129c7afb-03e8-5f80-88a2-a2e9404eff04', '\x22726563656970742d6f662d646561642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.516101+00', '2026-12-26 11:04:37.522189+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:0:0:3cce7d3826204eff960f08e5673eb27d', 'charge', 'completed', '872a1bd6-f22c-5849-ab5a-93da427b6c7a', '\x22726563656970742d6f662d646f6e652d3522', '', 1, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.682372+00', '2026-12-26 11:04:37.687971+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:1:2:3cce7d3826204eff960f08e5673eb27d', 'charge', 'completed', 'd15e9fd9-cd67-5d46-957d-4a111f675c14', '\x22726563656970742d6f662d646561642d666f726569676e22', '', 1, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.726822+00', '2026-12-26 11:04:37.738187+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:1:0:3cce7d3826204eff960f08e5673eb27d', 'charge', 'completed', 'bb656abc-0488-5f37-856c-e8c7265fd3b2', '\x22726563656970742d6f662d7061726b65642d3222', '', 1, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.731046+00', '2026-12-26 11:04:37.739708+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2b206-23be-7389-9672-cc3e91beb268', 'charge', 'unknown', '87ee25b8-40f2-58a0-b9e1-f73b2e9e8fb0', NULL, 'TimeoutError: no answer', 2, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.459187+00', '2026-12-26 11:04:38.150046+00');
INSERT INTO bothends.effects VALUES (8, 'topic:partner', 'partner:1:4:3cce7d3826204eff960f08e5673eb27d', 'charge', 'not_sent', '2fa807f2-bf45-5653-9f71-7452313bde42', NULL, 'NotSent: no connection', 2, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.79324+00', '2026-12-26 11:04:38.459642+00');
INSERT INTO bothends.effects VALUES (3, 'shop', '01a2b206-23bf-71e4-97f5-f32817f2b0c2', 'charge', 'not_sent', '547b8020-cde1-54b7-afe9-d4b989594f8c', NULL, 'NotSent: no connection', 3, 'shop-1/4026531836:21670:1272396', NULL, NULL, '2026-12-26 11:04:37.466172+00', '2026-12-26 11:04:38.736656+00');
INSERT INTO bothends.given_ids VALUES ('given-1', 'shop', '2026-12-26 11:04:36.524116+00');
INSERT INTO bothends.given_ids VALUES ('waiting-given', 'shop', '2026-12-26 11:04:39.458768+00');
INSERT INTO bothends.held VALUES (27, 16, '01a2b206-23c6-722a-b8f9-0351a009195b', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.550183Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:37.355176+00');
INSERT INTO bothends.held VALUES (29, 45, '01a2b206-23c9-73ec-b8ed-e64672085286', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.553087Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:37.3552+00');
INSERT INTO bothends.held VALUES (26, 16, '01a2b206-23c5-7279-bcfa-cf1c683d2357', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:36.549767Z', 1, NULL, '\x9192a3726177c40200ff', 'dead', false, 1, NULL, 'too_large', 'topic ''large'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-26 11:04:37.354994+00');
INSERT INTO bothends.held VALUES (33, 33, '01a2b206-27d6-7293-9ab9-1eb1b5adcc21', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.590068Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:37.635393+00');
INSERT INTO bothends.held VALUES (34, 33, '01a2b206-27dc-7084-a98f-269fddcffd2d', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.596179Z', 1, NULL, '\x9192a3726177c40200ff', 'unavailable', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:37.635542+00');
INSERT INTO bothends.held VALUES (28, 45, '01a2b206-23c7-71b5-a169-53e13b83e02a', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:36.551498Z', 1, NULL, '\x9192a3726177c40200ff', 'retrying', false, 0, '2026-12-26 11:04:39.226697+00', 'too_large', 'topic ''deleted'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-26 11:04:37.355191+00');
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2b206-23c1-72ff-9362-8615ae4578d8', 'p', '\x9b24e091bfd7a592924ada57a8fbc24f8f6c6f066b54212eaa04825858b10447', '2026-12-26 11:04:37.446613+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2b206-23c4-706c-8ef6-50f36b32968d', 'k', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', '2026-12-26 11:04:37.492265+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23b8-73f4-84b4-9b79ab236c11', 'p', '\x3b507b9e91562de40969ca8ff7fa6f70b4fd307fcbbe590fa5a0865233834195', '2026-12-26 11:04:37.493489+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23bf-71e4-97f5-f32817f2b0c2', 'k', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '2026-12-26 11:04:37.498925+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23c0-7014-82ea-f6ca6c9a6c99', 'd', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', '2026-12-26 11:04:37.505527+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23be-7389-9672-cc3f22ebb92b', 'k', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '2026-12-26 11:04:37.52074+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23bb-725d-bab3-43367f551813', 'k', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '2026-12-26 11:04:37.541463+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23c1-72ff-9362-8614e2a4c8df', 'k', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '2026-12-26 11:04:37.543759+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23ba-72dc-a28d-fe1756e40dca', 'd', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', '2026-12-26 11:04:37.562998+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23bc-7000-9ec7-dce208ab5638', 'k', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '2026-12-26 11:04:37.570964+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23bb-725d-bab3-433625890c32', 'k', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '2026-12-26 11:04:37.605788+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:0:0:3cce7d3826204eff960f08e5673eb27d', 'p', '\x4faa9b7adfe41a69a98f15415a6c73403168d367ea84f58bbfcc2fb93010e1e1', '2026-12-26 11:04:37.707289+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '3ae1c00d-b915-5b74-bb0f-c539161105d4', 'p', '\x3c7a769f84b9ce99b57b845bfa7b3e7accc08e99c278ed9932ab32f820afb14f', '2026-12-26 11:04:37.736202+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (7, 'shop', 'asked-1', 'p', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2026-12-26 11:04:37.713774+00', '\x94a973686f702e7374657001c4377b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227db06170706c69636174696f6e2f6a736f6e', NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23b2-715e-bf7a-db1423fc9f70', 'p', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-26 11:04:37.789834+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-239d-7119-821e-ce3e4fd57198', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-26 11:04:37.80317+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '8cfa89f5-ebe3-56f3-a5bd-0ba91299c8c9', 'p', '\xb3744110a58c36b2965e8a360d8a95881f448a779dbb42b31ca725d489f62cc6', '2026-12-26 11:04:37.806686+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23b4-7145-9d2b-8353285d806d', 'p', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-26 11:04:37.81749+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-26 11:04:37.817794+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:0:3cce7d3826204eff960f08e5673eb27d', 'k', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '2026-12-26 11:04:37.82278+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23b5-7307-864a-059f35699ed6', 'p', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-26 11:04:37.824903+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:2:3cce7d3826204eff960f08e5673eb27d', 'd', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', '2026-12-26 11:04:37.828871+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23b4-7145-9d2b-8352a394afd3', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-26 11:04:37.843746+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:4:3cce7d3826204eff960f08e5673eb27d', 'k', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '2026-12-26 11:04:37.850985+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23ae-7150-a0ed-e72da8a3344b', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-26 11:04:37.862355+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23af-73ff-8d20-219508d068ee', 'p', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-26 11:04:37.862474+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23af-73ff-8d20-21959cffcbdf', 'p', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-26 11:04:37.862509+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23b0-70bb-ab34-76cdc1999dff', 'p', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-26 11:04:37.862538+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b206-23b1-72f5-aeba-15ab27b7a0d2', 'p', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-26 11:04:37.870375+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (8, 'topic:partner', 'partner:1:1:3cce7d3826204eff960f08e5673eb27d', 'k', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '2026-12-26 11:04:37.89506+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2b206-23e4-72a5-bd6b-58ea572c9b35', 'p', '\x0aa23a253b319d9d486dddc64b5f252b7a35aa64771e6bfdc5bc0089f247e6f5', '2026-12-26 11:04:37.902567+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (10, 'shop', '01a2b206-23ee-70a8-8f00-14434cae0f73', 'k', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '2026-12-26 11:04:37.927296+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-239d-7119-821e-ce3e4fd57198', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-26 11:04:37.995817+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23b4-7145-9d2b-8353285d806d', 'd', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-26 11:04:38.005434+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23b5-7307-864a-059f35699ed6', 'd', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-26 11:04:38.01576+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-26 11:04:38.01821+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23b4-7145-9d2b-8352a394afd3', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-26 11:04:38.03305+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '01a2b206-23c2-712e-8f8d-7ef9d510bdad', 'p', '\x57f9addab1f17ba52fe5ed15f5b60816bf18ba629d147850f3ffc3d9908c0989', '2026-12-26 11:04:38.034165+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23b1-72f5-aeba-15ab27b7a0d2', 'd', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-26 11:04:38.044996+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23ae-7150-a0ed-e72da8a3344b', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-26 11:04:38.066994+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23af-73ff-8d20-219508d068ee', 'k', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-26 11:04:38.074039+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23af-73ff-8d20-21959cffcbdf', 'k', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-26 11:04:38.074062+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23b0-70bb-ab34-76cdc1999dff', 'k', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-26 11:04:38.074069+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (3, 'shop', '01a2b206-23be-7389-9672-cc3e91beb268', 'd', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', '2026-12-26 11:04:38.157911+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (9, 'eu-shop.tick', '2026-12-26T11:04:38Z', 'p', '\x49874f2fa85aafa7393510a8387c96288bc2d38e1f27a4765f4172f87c88d5e4', '2026-12-26 11:04:38.455722+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b206-23b2-715e-bf7a-db1423fc9f70', 'x', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-26 11:04:38.862076+00', NULL, NULL);
INSERT INTO bothends.inbox VALUES (11, 'elsewhere', 'marked-1', 'p', '\xd9b2fe68b6c253e250b14667fe79d988b4d2ac568f7fd62357330b906c30a49d', '2026-12-26 11:04:39.183001+00', NULL, 'Infinity');
INSERT INTO bothends.meta VALUES ('schema_version', '6');
INSERT INTO bothends.meta VALUES ('cluster', '7723541870760117477/00000001/23983');
INSERT INTO bothends.meta VALUES ('broker', 'embedded:d922b8d9d12941a8876c840a6842f9c7');
INSERT INTO bothends.meta VALUES ('publish shop', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('received:4:shop.step', '1798283078.324941');
INSERT INTO bothends.meta VALUES ('received:2:bothends.reply', '1798283078.41409');
INSERT INTO bothends.meta VALUES ('received:10:shop.version', '1798283078.452351');
INSERT INTO bothends.meta VALUES ('received:9:bothends.job', '1798283078.66245');
INSERT INTO bothends.meta VALUES ('received:7:shop.quote', '1798283078.697913');
INSERT INTO bothends.meta VALUES ('received:1:shop.step', '1798283078.73588');
INSERT INTO bothends.meta VALUES ('received:8:shop.step', '1798283078.759783');
INSERT INTO bothends.meta VALUES ('received:5:shop.step', '1798283078.761663');
INSERT INTO bothends.meta VALUES ('received:3:shop.step', '1798283078.785414');
INSERT INTO bothends.meta VALUES ('received:6:shop.step', '1798283078.791271');
INSERT INTO bothends.outbox_0 VALUES (1, '2296', '01a2b206-239d-7119-821e-ce3e4fd57198', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.509076Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '2296', 'given-1', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22676976656e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.514821Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '2296', '01a2b206-23ae-7150-a0ed-e72da8a3344b', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22646f6e652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.526064Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '2296', '01a2b206-23af-73ff-8d20-219508d068ee', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.527037Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '2296', '01a2b206-23af-73ff-8d20-21959cffcbdf', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.527402Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '2296', '01a2b206-23b0-70bb-ab34-76cdc1999dff', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.528140Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '2296', '01a2b206-23b1-72f5-aeba-15ab27b7a0d2', 'shop', 'shop.step', 'orders', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.529689Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '2296', '01a2b206-23b2-715e-bf7a-db1423fc9f70', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.530440Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '2296', '01a2b206-23b4-7145-9d2b-8352a394afd3', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646f6e652d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.532102Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '2296', '01a2b206-23b4-7145-9d2b-8353285d806d', 'shop', 'shop.step', 'orders', '\x65', '\x7b226b6579223a2265222c226e616d65223a22646561642d656469746564222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.532963Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '2296', '01a2b206-23b5-7307-864a-059f35699ed6', 'shop', 'shop.step', 'orders', '\x66', '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.533850Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '2296', '01a2b206-23b7-728f-8b89-0fc1fed0f264', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.535958Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-20 11:04:36.536284+00');
INSERT INTO bothends.outbox_0 VALUES (13, '2296', '01a2b206-23b8-73f4-84b4-9b79ab236c11', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.536440Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '2296', '01a2b206-23ba-72dc-a28d-fe1756e40dca', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.537451Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '2296', '01a2b206-23bb-725d-bab3-433625890c32', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.539435Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '2296', '01a2b206-23bb-725d-bab3-43367f551813', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.539975Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '2296', '01a2b206-23bc-7000-9ec7-dce208ab5638', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.540548Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '2296', '01a2b206-23be-7389-9672-cc3e91beb268', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.542089Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '2296', '01a2b206-23be-7389-9672-cc3f22ebb92b', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.542559Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '2296', '01a2b206-23bf-71e4-97f5-f32817f2b0c2', 'shop', 'shop.step', 'payments', '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.543326Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '2296', '01a2b206-23c0-7014-82ea-f6ca6c9a6c99', 'shop', 'shop.step', 'payments', '\x6e', '\x676172626c65642d31', 'application/json', '2026-12-26T11:04:36.544365Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '2296', '01a2b206-23c1-72ff-9362-8614e2a4c8df', 'shop', 'shop.step', 'payments', '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.545134Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '2296', '01a2b206-23c1-72ff-9362-8615ae4578d8', 'shop', 'shop.step', 'mails', '\x74', '\x7b226b6579223a2274222c226e616d65223a22646f6e652d36222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.545718Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '2296', '01a2b206-23c2-712e-8f8d-7ef9d510bdad', 'shop', 'shop.step', 'mails', '\x75', '\x7b226b6579223a2275222c226e616d65223a22726574726965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.546785Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (25, '2296', '01a2b206-23c4-706c-8ef6-50f36b32968d', 'shop', 'shop.step', 'mails', '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.548220Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (26, '2296', '01a2b206-23c5-7279-bcfa-cf1c683d2357', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:36.549767Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (27, '2296', '01a2b206-23c6-722a-b8f9-0351a009195b', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.550183Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (28, '2296', '01a2b206-23c7-71b5-a169-53e13b83e02a', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:36.551498Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (29, '2296', '01a2b206-23c9-73ec-b8ed-e64672085286', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:36.553087Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (30, '2297', '01a2b206-23e4-72a5-bd6b-58ea572c9b35', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a317d', 'application/json', '2026-12-26T11:04:36.580600Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (31, '2297', '01a2b206-23ee-70a8-8f00-14434cae0f73', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', 'application/json', '2026-12-26T11:04:36.590504Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (32, '2375', '3ae1c00d-b915-5b74-bb0f-c539161105d4', 'shop', 'shop.step', 'receipts', '\x69', '\x7b226b6579223a2269222c226e616d65223a22726563656970742d6f662d646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.500396Z', 1, '{"correlationid":"01a2b206-23b8-73f4-84b4-9b79ab236c11","causationid":"01a2b206-23b8-73f4-84b4-9b79ab236c11"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (33, '2399', '01a2b206-27d6-7293-9ab9-1eb1b5adcc21', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.590068Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (34, '2399', '01a2b206-27dc-7084-a98f-269fddcffd2d', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.596179Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (35, '2402', 'asked-1', 'shop', 'shop.quote', 'quotes', NULL, '\x7b226e616d65223a2261736b65642d31227d', 'application/json', '2026-12-26T11:04:37.599133Z', 1, NULL, '\x9292aa63655f7265706c79746fc40c73686f702e7265706c69657392ab63655f646561646c696e65c420323032362d31322d32365431313a30363a30372e3630343038362b30303a3030', NULL);
INSERT INTO bothends.outbox_0 VALUES (36, '2418', '8cfa89f5-ebe3-56f3-a5bd-0ba91299c8c9', 'shop', 'shop.step', 'receipts', '\x6f', '\x7b226b6579223a226f222c226e616d65223a22726563656970742d6f662d646f6e652d35222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.727551Z', 1, '{"correlationid":"partner:0:0:3cce7d3826204eff960f08e5673eb27d","causationid":"partner:0:0:3cce7d3826204eff960f08e5673eb27d"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (37, '2419', '01a2b206-289a-7272-bff6-072467c22cc2', 'shop', 'shop.step', 'shop.replies', NULL, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:37.773Z', 1, '{"causationid":"asked-1"}', '\x9292ac63655f726571756573746964c40761736b65642d3192b063655f72657175657374736f75726365c40473686f70', NULL);
INSERT INTO bothends.outbox_0 VALUES (38, '2621', '01a2b206-2e42-71b3-8f89-bf12de86888e', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.234256Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (39, '2621', '01a2b206-2e45-7002-8e64-c705b80e204a', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.237367Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (40, '2621', '01a2b206-2e48-71f3-b6d0-626e23af0016', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22756e726561642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.240675Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (41, '2621', '01a2b206-2e4e-7177-a096-3987a139b9c2', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22756e726561642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.246607Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (42, '2628', 'waiting-given', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d676976656e222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.454735Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (43, '2628', '01a2b206-2f23-725c-99c0-73453e49a750', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.459498Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (44, '2628', '01a2b206-2f24-7363-a594-ca73c5b48aa5', 'shop', 'shop.step', 'orders', '\x68', '\x7b226b6579223a2268222c226e616d65223a2277616974696e672d64656c61796564222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.460005Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-20 11:04:39.460269+00');
INSERT INTO bothends.outbox_0 VALUES (45, '2628', '01a2b206-2f24-7363-a594-ca749bac1b0e', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a2277616974696e672d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.460388Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (46, '2628', '01a2b206-2f24-7363-a594-ca74bc988854', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a2277616974696e672d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.460763Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (47, '2628', '01a2b206-2f25-71a6-97b9-32f6c98f4e54', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a2277616974696e672d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:39.461099Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (48, '2629', '01a2b206-2f2c-7390-955c-6e8c6f1ce41b', 'shop', 'shop.version', 'versions', '\x7a', '\x7b226b6579223a227a222c226e756d626572223a327d', 'application/json', '2026-12-26T11:04:39.468368Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6c', 6, 'shop', '01a2b206-23be-7389-9672-cc3f22ebb92b', 'shop.step', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '847bf379a8c24605bae9e651bd0293ca', 0, 1, 1798283077393, '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362652d373338392d393637322d63633366323265626239326292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534323535395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:37.520697+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6e', 8, 'shop', '01a2b206-23c1-72ff-9362-8614e2a4c8df', 'shop.step', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '847bf379a8c24605bae9e651bd0293ca', 0, 4, 1798283077393, '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323363312d373266662d393336322d38363134653261346338646692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534353133345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:37.543624+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6b', 10, 'shop', '01a2b206-23bc-7000-9ec7-dce208ab5638', 'shop.step', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '847bf379a8c24605bae9e651bd0293ca', 1, 4, 1798283077393, '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362632d373030302d396563372d64636532303861623536333892a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534303534385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:37.570912+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6a', 11, 'shop', '01a2b206-23bb-725d-bab3-433625890c32', 'shop.step', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '847bf379a8c24605bae9e651bd0293ca', 1, 2, 1798283077393, '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362622d373235642d626162332d34333336323538393063333292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3533393433355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:37.605747+00');
INSERT INTO bothends.parked VALUES (8, 'partner', true, '\x70', 13, 'topic:partner', 'partner:1:0:3cce7d3826204eff960f08e5673eb27d', 'shop.step', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '3cce7d3826204eff960f08e5673eb27d', 1, 0, 1798283076557, '\x70', '\x7b226b6579223a202270222c20226e616d65223a20227061726b65642d32227d', '\x90', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:37.792Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:38.437Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:37.822599+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6d', 4, 'shop', '01a2b206-23bf-71e4-97f5-f32817f2b0c2', 'shop.step', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '847bf379a8c24605bae9e651bd0293ca', 0, 2, 1798283077393, '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362662d373165342d393766352d66333238313766326230633292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534333332365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016d92a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-26T11:04:37.477Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-26T11:04:38.142Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-26T11:04:38.729Z", "attempt": 3, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-26 11:04:37.498771+00');
INSERT INTO bothends.parked VALUES (8, 'partner', true, '\x73', 15, 'topic:partner', 'partner:1:4:3cce7d3826204eff960f08e5673eb27d', 'shop.step', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '3cce7d3826204eff960f08e5673eb27d', 1, 4, 1798283076557, '\x73', '\x7b226b6579223a202273222c20226e616d65223a2022756e73656e742d32227d', '\x90', 2, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-26T11:04:37.807Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-26T11:04:38.449Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-26 11:04:37.850437+00');
INSERT INTO bothends.parked VALUES (8, 'partner', true, '\x70', 16, 'topic:partner', 'partner:1:1:3cce7d3826204eff960f08e5673eb27d', 'shop.step', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '3cce7d3826204eff960f08e5673eb27d', 1, 1, 1798283076557, '\x70', '\x7b226b6579223a202270222c20226e616d65223a2022626568696e642d37227d', '\x90', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:37.894917+00');
INSERT INTO bothends.parked VALUES (10, 'versions', false, '\x7a233030303030303030303030303030303030303323326564363966633731353035', 17, 'shop', '01a2b206-23ee-70a8-8f00-14434cae0f73', 'shop.version', '\x7043326faab879b3774726904bddad962904fdd141769e9cb50bf3d3555d5a28', '2ba45f35ca3e4c769f49d5eb23593db2', 1, 1, 1798283077393, '\x7a', '\x7b226b6579223a227a222c226e756d626572223a337d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323365652d373061382d386630302d31343433346361653066373392a963655f736f75726365c40473686f7092a763655f74797065c40c73686f702e76657273696f6e92a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3539303530345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017a', 0, 0, 0, NULL, 'sequence_gap', '''z'' has version 3, but version 2 has not been handled: redrive or resend it, or give it up with `bothends keys advance`', '[]', '2026-12-26 11:04:37.927187+00');
INSERT INTO bothends.parked VALUES (1, 'orders', true, '\x62', 23, 'shop', '01a2b206-23af-73ff-8d20-21959cffcbdf', 'shop.step', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '3f67db26978a4001b706c7a16745ef26', 1, 4, 1798283077393, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323361662d373366662d386432302d32313935396366666362646692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3532373430325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:38.074007+00');
INSERT INTO bothends.parked VALUES (1, 'orders', true, '\x62', 24, 'shop', '01a2b206-23b0-70bb-ab34-76cdc1999dff', 'shop.step', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '3f67db26978a4001b706c7a16745ef26', 1, 5, 1798283077393, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362302d373062622d616233342d37366364633139393964666692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3532383134305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:38.074013+00');
INSERT INTO bothends.parked VALUES (5, 'mails', true, '\x76', 2, 'shop', '01a2b206-23c4-706c-8ef6-50f36b32968d', 'shop.step', '\xaef2e9eecee50448a84b966b72df8190ef0d2756c50197edda5491585c4bdb43', 'c92b58bc057a4d9588d0944c0035f312', 0, 2, 1798283077393, '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323363342d373036632d386566362d35306633366233323936386492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3534383232305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4017692a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:37.462Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 132, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:38.030Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 132, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:38.587Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 132, in mail\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:37.492124+00');
INSERT INTO bothends.parked VALUES (1, 'orders', true, '\x62', 22, 'shop', '01a2b206-23af-73ff-8d20-219508d068ee', 'shop.step', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '3f67db26978a4001b706c7a16745ef26', 1, 3, 1798283077393, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323361662d373366662d386432302d32313935303864303638656592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3532373033375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:38.068Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:38.599Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:38.07389+00');
INSERT INTO bothends.parked VALUES (3, 'payments', true, '\x6b', 7, 'shop', '01a2b206-23bb-725d-bab3-43367f551813', 'shop.step', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '847bf379a8c24605bae9e651bd0293ca', 1, 3, 1798283077393, '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230362d323362622d373235642d626162332d34333336376635353138313392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a33362e3533393937355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:37.518Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:38.144Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:38.728Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:37.541322+00');
INSERT INTO bothends.redrive_jobs OVERRIDING SYSTEM VALUE VALUES (1, '36eb80a75c5ba6141a7076776d62584c60c60d26bf605f1a877fd870553e986f', 'running', 'operator', 'before the upgrade', '["eu-shop.ledger"]', '', '[]', 100, NULL, 1, 0, 0, 0, 0, 0, '[]', NULL, '2026-12-26 11:04:39.089543+00', '2026-12-26 11:04:39.086898+00', '2026-12-26 11:04:39.086898+00');
INSERT INTO bothends.redrive_letters VALUES (1, 0, 20, 7, 'open', 0);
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
INSERT INTO bothends.relay_log VALUES (false, NULL, true, '', '24394.2337 24395.2337', '0/9DF0248');
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 31, '2350:2350:', 26, '2026-12-26 11:04:37.401499+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 32, '2398:2398:', 4, '2026-12-26 11:04:37.865318+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 37, '2459:2459:', 0, '2026-12-26 11:04:38.128424+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 37, '2502:2502:', 0, '2026-12-26 11:04:38.663579+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 2, -1, 41, '2622:2622:', 4, '2026-12-26 11:04:39.259749+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 2, -1, 41, '2624:2624:', 0, '2026-12-26 11:04:39.437286+00');
INSERT INTO bothends.requests VALUES ('asked-1', 'shop', 'shop.quote', '\xc98a8baed27cec7b6f023d70ca7a0709e8bb8236c676ddde178c016c49a8fc98', '2026-12-26 11:04:37.616953+00', '2026-12-26 11:06:07.604086+00', '2026-12-26 11:04:37.841549+00', 'shop.step', 1, '\x7b226b6579223a2271756f7465222c226e616d65223a22616e737765722d746f2d61736b65642d31222c2270616464696e67223a22227d', 1);
INSERT INTO bothends.sequences VALUES (10, 'versions', 'z', 1);
INSERT INTO bothends.sequences VALUES (9, '(job)', 'runs', 1798283078);
INSERT INTO public.handled VALUES (1, 'mails', 't', 'done-6', '01a2b206-23c1-72ff-9362-8615ae4578d8');
INSERT INTO public.handled VALUES (3, 'payments', 'i', 'done-4', '01a2b206-23b8-73f4-84b4-9b79ab236c11');
INSERT INTO public.handled VALUES (6, 'partner', 'o', 'done-5', 'partner:0:0:3cce7d3826204eff960f08e5673eb27d');
INSERT INTO public.handled VALUES (7, 'quotes', 'quote', 'asked-1', 'asked-1');
INSERT INTO public.handled VALUES (8, 'receipts', 'i', 'receipt-of-done-4', '3ae1c00d-b915-5b74-bb0f-c539161105d4');
INSERT INTO public.handled VALUES (11, 'archive', 'd', 'dead-discarded', '01a2b206-23b2-715e-bf7a-db1423fc9f70');
INSERT INTO public.handled VALUES (12, 'archive', 'a', 'done-1', '01a2b206-239d-7119-821e-ce3e4fd57198');
INSERT INTO public.handled VALUES (13, 'receipts', 'o', 'receipt-of-done-5', '8cfa89f5-ebe3-56f3-a5bd-0ba91299c8c9');
INSERT INTO public.handled VALUES (14, 'archive', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (15, 'archive', 'f', 'dead-in-a-job', '01a2b206-23b5-7307-864a-059f35699ed6');
INSERT INTO public.handled VALUES (16, 'archive', 'e', 'dead-edited', '01a2b206-23b4-7145-9d2b-8353285d806d');
INSERT INTO public.handled VALUES (17, 'archive', 'd', 'done-3', '01a2b206-23b4-7145-9d2b-8352a394afd3');
INSERT INTO public.handled VALUES (18, 'archive', 'b', 'done-2', '01a2b206-23ae-7150-a0ed-e72da8a3344b');
INSERT INTO public.handled VALUES (19, 'archive', 'c', 'dead-open', '01a2b206-23b1-72f5-aeba-15ab27b7a0d2');
INSERT INTO public.handled VALUES (20, 'archive', 'b', 'parked-1', '01a2b206-23af-73ff-8d20-219508d068ee');
INSERT INTO public.handled VALUES (21, 'archive', 'b', 'behind-1', '01a2b206-23af-73ff-8d20-21959cffcbdf');
INSERT INTO public.handled VALUES (22, 'archive', 'b', 'behind-2', '01a2b206-23b0-70bb-ab34-76cdc1999dff');
INSERT INTO public.handled VALUES (23, 'versions', 'z', '1', '01a2b206-23e4-72a5-bd6b-58ea572c9b35');
INSERT INTO public.handled VALUES (27, 'ledger', 'a', 'done-1', '01a2b206-239d-7119-821e-ce3e4fd57198');
INSERT INTO public.handled VALUES (28, 'ledger', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (30, 'mails', 'u', 'retried-1', '01a2b206-23c2-712e-8f8d-7ef9d510bdad');
INSERT INTO public.handled VALUES (31, 'ledger', 'd', 'done-3', '01a2b206-23b4-7145-9d2b-8352a394afd3');
INSERT INTO public.handled VALUES (35, 'ledger', 'b', 'done-2', '01a2b206-23ae-7150-a0ed-e72da8a3344b');
INSERT INTO public.handled VALUES (39, 'tick', 'tick', '2026-12-26T11:04:38+00:00', '2026-12-26T11:04:38Z');
SELECT pg_catalog.setval('bothends.audit_id_seq', 6, true);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 11, true);
SELECT pg_catalog.setval('bothends.dead_counts_id_seq', 21, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 9, true);
SELECT pg_catalog.setval('bothends.outbox_seq', 48, true);
SELECT pg_catalog.setval('bothends.parked_seq', 25, true);
SELECT pg_catalog.setval('bothends.redrive_jobs_id_seq', 1, true);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 6, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 51, true);
SELECT pg_catalog.setval('public.handled_n_seq', 42, true);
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
ALTER TABLE ONLY bothends.runs
    ADD CONSTRAINT runs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.sequences
    ADD CONSTRAINT sequences_pkey PRIMARY KEY (consumer, topic, key);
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
CREATE INDEX effects_changed_at_idx ON bothends.effects USING btree (changed_at);
CREATE INDEX given_ids_given_at_idx ON bothends.given_ids USING btree (given_at);
CREATE INDEX held_lane_topic_key_idx ON bothends.held USING btree (lane, topic, key) WHERE (next_at IS NOT NULL);
CREATE INDEX held_lane_topic_key_seq_idx ON bothends.held USING btree (lane, topic, key, seq) WHERE (NOT passed);
CREATE INDEX held_next_at_idx ON bothends.held USING btree (next_at) WHERE (next_at IS NOT NULL);
CREATE INDEX held_seq_idx ON bothends.held USING btree (seq) WHERE (owner_request IS NOT NULL);
CREATE INDEX held_topic_seq_idx ON bothends.held USING btree (topic, seq) WHERE (state = 'unavailable'::text);
CREATE INDEX inbox_consumer_changed_at_idx ON bothends.inbox USING btree (consumer, changed_at) WHERE (state = 'p'::"char");
CREATE INDEX inbox_expires_idx ON bothends.inbox USING btree (expires) WHERE (expires IS NOT NULL);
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
