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
CREATE FUNCTION bothends.held_heads() RETURNS trigger
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_hashjoin TO 'off'
    SET enable_mergejoin TO 'off'
    SET jit TO 'off'
    AS $$
begin
    if pg_trigger_depth() > 1 then
        return null;  -- by what is changed here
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
CREATE FUNCTION bothends.inbox_admit(p_consumer integer, p_sources text[], p_ids text[], p_hashes bytea[], p_lock_timeout text, p_lease text, p_most integer, OUT transaction text, OUT sources text[], OUT ids text[], OUT topics text[], OUT keyed boolean[], OUT keys bytea[]) RETURNS record
    LANGUAGE plpgsql
    AS $$
declare
    v_fresh int;
begin
    perform set_config('lock_timeout', coalesce(p_lock_timeout, current_setting('lock_timeout')), true),
            set_config('idle_in_transaction_session_timeout', p_lease, true), set_config('tcp_user_timeout', p_lease, true);
    if cardinality(p_ids) = 0 then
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
CREATE FUNCTION bothends.inbox_gate(p_run bigint, p_last boolean, p_transaction text) RETURNS void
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
declare
    space constant int := hashtext('"bothends".outbox ids');
    fresh constant boolean := current_setting('transaction_isolation') like 'read %';
    drawn bigint;
    generation int;
    in_use boolean := false;
begin
    if p_strict and p_key is not null then
        perform pg_advisory_xact_lock(hashtextextended('"bothends".outbox key ' || p_topic || ' ' || encode(p_key, 'hex'), 0));
    end if;
    if not p_given then
        insert into "bothends".outbox (id, source, type, topic, key, body, content_type, time, version, attributes, headers,
            deliver_at)
        values (p_id, p_source, p_type, p_topic, p_key, p_body, p_content_type, p_time, p_version, p_attributes,
            p_headers, p_deliver_at);
        return true;
    end if;

    loop  -- ends: another turn needs 2^20 values to be drawn by others meanwhile
        drawn := nextval('"bothends".outbox_seq');
        generation := drawn / 1048576;
        perform pg_advisory_xact_lock_shared(space, generation);
        exit when (select last_value / 1048576 from "bothends".outbox_seq) = generation;
    end loop;
    if generation > 0 then
        in_use := not pg_try_advisory_lock(space, generation - 1);
        if not in_use then
            perform pg_advisory_unlock(space, generation - 1);
        end if;
    end if;
    if exists (select from "bothends".outbox o where o.id = p_id and o.source = p_source) then
        return false;
    end if;
    if generation > 0 and (in_use or not fresh) then
        begin
            insert into "bothends".outbox (seq, id, source, type, topic, time)
            values (drawn - 1048576, p_id, p_source, '', '', '');
            raise exception 'taken back' using errcode = 'BE001';
        exception
            when sqlstate 'BE001' then null;
            when unique_violation then return false;
        end;
    end if;
    if fresh then
        insert into "bothends".outbox (seq, id, source, type, topic, key, body, content_type, time, version, attributes,
            headers, deliver_at)
        values (drawn, p_id, p_source, p_type, p_topic, p_key, p_body, p_content_type, p_time, p_version, p_attributes,
            p_headers, p_deliver_at)
        on conflict do nothing;
        return found;
    end if;
    -- With an old snapshot ON CONFLICT would fail the whole transaction on a row that it cannot see.
    begin
        insert into "bothends".outbox (seq, id, source, type, topic, key, body, content_type, time, version, attributes,
            headers, deliver_at)
        values (drawn, p_id, p_source, p_type, p_topic, p_key, p_body, p_content_type, p_time, p_version, p_attributes,
            p_headers, p_deliver_at);
    exception
        when unique_violation then return false;
    end;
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
    consumer integer NOT NULL,
    topic text NOT NULL,
    keyed boolean NOT NULL,
    key bytea NOT NULL,
    state text DEFAULT 'retrying'::text NOT NULL,
    next_at timestamp with time zone NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    lease_until timestamp with time zone,
    drainer text DEFAULT ''::text NOT NULL,
    since timestamp with time zone DEFAULT clock_timestamp() NOT NULL
);
CREATE TABLE bothends.consumers (
    id integer NOT NULL,
    name text NOT NULL,
    service text NOT NULL,
    owner text DEFAULT ''::text NOT NULL,
    started_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    start_at text DEFAULT ''::text NOT NULL,
    topics text DEFAULT '[]'::text NOT NULL,
    paused boolean DEFAULT false NOT NULL,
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
CREATE SEQUENCE bothends.parked_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE bothends.dead_letters (
    id bigint NOT NULL,
    consumer integer NOT NULL,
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
    consumer integer NOT NULL,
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
    consumer integer NOT NULL,
    source text NOT NULL,
    id text NOT NULL,
    state "char" DEFAULT 'p'::"char" NOT NULL,
    hash bytea NOT NULL,
    changed_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    result bytea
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
    consumer integer NOT NULL,
    topic text NOT NULL,
    keyed boolean NOT NULL,
    key bytea NOT NULL,
    "position" bigint DEFAULT nextval('bothends.parked_seq'::regclass) NOT NULL,
    source text NOT NULL,
    id text NOT NULL,
    type text NOT NULL,
    hash bytea NOT NULL,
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
CREATE TABLE bothends.runs (
    id bigint NOT NULL,
    consumer integer NOT NULL,
    worker text NOT NULL,
    backend_pid integer NOT NULL,
    messages text NOT NULL,
    alone boolean DEFAULT false NOT NULL,
    crashes integer DEFAULT 0 NOT NULL,
    opened timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    voided boolean DEFAULT false NOT NULL
);
ALTER TABLE bothends.runs ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends.runs_id_seq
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
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (1, '2026-12-26 11:04:25.975323+00', 'operator', 'before the upgrade', 'dead discard', 'dead letter 6', '{"consumer": "eu-shop.ledger", "message_id": "01a2b205-f346-723f-bf27-76f0cbfbacba", "key_released": false}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (2, '2026-12-26 11:04:26.039465+00', 'operator', 'before the upgrade', 'dead edit', 'dead letter 4', '{"message_id": "01a2b205-f347-7171-bbab-25247981bd5e", "hash": "88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc", "edited_hash": "6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc"}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (3, '2026-12-26 11:04:26.311829+00', 'operator', 'before the upgrade', 'consumers pause', 'eu-shop.archive', '{}');
INSERT INTO bothends.audit OVERRIDING SYSTEM VALUE VALUES (4, '2026-12-26 11:04:26.401068+00', 'operator', 'before the upgrade', 'outbox retry', 'event 28', '{"id": "01a2b205-f354-7299-b5e6-2a0591b8c573", "state": "dead"}');
INSERT INTO bothends.blocked_keys VALUES (2, 'payments', true, '\x6e', 'held', '2026-12-26 11:04:24.795396+00', 0, NULL, '', '2026-12-26 11:04:24.795397+00');
INSERT INTO bothends.blocked_keys VALUES (2, 'payments', true, '\x6a', 'held', '2026-12-26 11:04:25.058779+00', 0, NULL, '', '2026-12-26 11:04:25.05878+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'partner', true, '\x70', 'retrying', '2026-12-26 11:04:25.771036+00', 1, NULL, 'shop-1/4026531836:20775:1271320', '2026-12-26 11:04:24.723282+00');
INSERT INTO bothends.blocked_keys VALUES (3, 'partner', true, '\x73', 'retrying', '2026-12-26 11:04:25.809207+00', 1, NULL, 'shop-1/4026531836:20775:1271320', '2026-12-26 11:04:24.864599+00');
INSERT INTO bothends.blocked_keys VALUES (6, 'orders', true, '\x62', 'retrying', '2026-12-26 11:04:25.905833+00', 1, NULL, 'shop-1/4026531836:20775:1271320', '2026-12-26 11:04:25.036581+00');
INSERT INTO bothends.blocked_keys VALUES (2, 'payments', true, '\x6b', 'retrying', '2026-12-26 11:04:25.906089+00', 1, NULL, 'shop-1/4026531836:20775:1271320', '2026-12-26 11:04:25.021507+00');
INSERT INTO bothends.blocked_keys VALUES (2, 'payments', true, '\x6d', 'retrying', '2026-12-26 11:04:25.949031+00', 1, NULL, 'shop-1/4026531836:20775:1271320', '2026-12-26 11:04:24.887846+00');
INSERT INTO bothends.blocked_keys VALUES (2, 'payments', true, '\x6c', 'held', '2026-12-26 11:04:25.655485+00', 1, NULL, 'shop-1/4026531836:20775:1271320', '2026-12-26 11:04:24.955936+00');
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (4, 'eu-shop.mails', 'shop', 'team-shop', '2026-12-26 11:04:24.348147+00', 'earliest', '["mails", "mails.retry"]', false, 2);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (6, 'eu-shop.ledger', 'shop', 'team-shop', '2026-12-26 11:04:24.360362+00', 'earliest', '["orders"]', false, 4);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (5, 'eu-shop.receipts', 'shop', 'team-shop', '2026-12-26 11:04:24.359514+00', 'earliest', '["receipts"]', false, 2);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'eu-shop.payments', 'shop', 'team-shop', '2026-12-26 11:04:24.33618+00', 'earliest', '["payments"]', false, 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (3, 'eu-shop.partner', 'shop', 'team-shop', '2026-12-26 11:04:24.34238+00', 'earliest', '["partner"]', false, 1);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'eu-shop.archive', 'shop', 'team-shop', '2026-12-26 11:04:24.33221+00', 'earliest', '["orders"]', true, 11);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 3, 'team-shop', 'open', 'undecodable', '31b88d3b2cd64269', 'Undecodable: record partner:1:3 is no JSON object: JSON is malformed: invalid character (byte 0)', '', '', '', '\x15333134edf14f1a570093f2e60a45420ade397bb2d329dbc1f5eaa2580dad89', NULL, 'partner', 1, 3, 1798283064152, false, '\x', '\x72', 1, '\x676172626c65642d32', '\x90', 0, 0, 0, '[]', '2026-12-26 11:04:24.677981+00', '2026-12-26 11:04:24.677981+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 3, 'team-shop', 'open', 'permanent', '85793fc942d84194', 'Permanent: never', 'topic:partner', 'partner:1:2', 'shop.step', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', NULL, 'partner', 1, 2, 1798283064152, true, '\x71', '\x71', 3, '\x7b226b6579223a202271222c20226e616d65223a2022646561642d666f726569676e227d', '\x90', 1, 0, 0, '[{"at": "2026-12-26T11:04:24.689Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:24.77105+00', '2026-12-26 11:04:24.771051+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (3, 2, 'team-shop', 'open', 'undecodable', 'd5b2949a98f2089e', 'Undecodable: Step: no JSON: JSON is malformed: invalid character (byte 0)', 'shop', '01a2b205-f34e-7327-8acc-e142639de4cb', 'shop.step', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', NULL, 'payments', 0, 3, 1798283064712, true, '\x6e', '\x6e', 5, '\x676172626c65642d31', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334652d373332372d386163632d65313432363339646534636292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134323335375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e', 0, 0, 0, '[]', '2026-12-26 11:04:24.819074+00', '2026-12-26 11:04:24.819074+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (5, 6, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b205-f348-705c-819b-86c65f85eadf', 'shop.step', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', NULL, 'orders', 0, 3, 1798283064712, true, '\x66', '\x66', 9, '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334382d373035632d383139622d38366336356638356561646692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133363930375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016692a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:24.874Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:24.920316+00', '2026-12-26 11:04:24.920316+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (7, 6, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b205-f344-70f7-b7f2-bc75df0584f6', 'shop.step', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', NULL, 'orders', 1, 6, 1798283064712, true, '\x63', '\x63', 13, '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334342d373066372d623766322d62633735646630353834663692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133323236375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016392a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:24.998Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:25.022102+00', '2026-12-26 11:04:25.022102+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (8, 2, 'team-shop', 'open', 'permanent', 'eeaa697664b297eb', 'Permanent: never', 'shop', '01a2b205-f34a-71b8-95cf-581d694b7609', 'shop.step', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', NULL, 'payments', 1, 1, 1798283064712, true, '\x6a', '\x6a', 18, '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334612d373162382d393563662d35383164363934623736303992a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133383338365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:25.035Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:25.070782+00', '2026-12-26 11:04:25.070782+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (6, 6, 'team-shop', 'discarded', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b205-f346-723f-bf27-76f0cbfbacba', 'shop.step', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', NULL, 'orders', 0, 0, 1798283064712, true, '\x64', '\x64', 10, '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334362d373233662d626632372d37366630636266626163626192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133343439305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016492a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:24.897Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:24.92868+00', '2026-12-26 11:04:25.973724+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (4, 6, 'team-shop', 'open', 'permanent', 'edfa18efae41d515', 'Permanent: never', 'shop', '01a2b205-f347-7171-bbab-25247981bd5e', 'shop.step', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '\x6afaed2791f73e7e7e6248e69a15be0f738591b235d8745d0f0f39ef9c7021fc', 'orders', 0, 2, 1798283064712, true, '\x65', '\x65', 6, '\x7b226b6579223a202265222c20226e616d65223a2022656469746564227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334372d373137312d626261622d32353234373938316264356592a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133353534305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016592a3726177c40200ff', 1, 0, 0, '[{"at": "2026-12-26T11:04:24.852Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 67, in fail_if_told\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2026-12-26 11:04:24.893336+00', '2026-12-26 11:04:26.03881+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (9, 2, 'team-shop', 'open', 'outcome_unknown', '036ff3cadf726b68', 'OutcomeUnknown: whether ''charge'' (key 92e25905-5c21-55a1-bd36-b16d320a4b4f) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`', 'shop', '01a2b205-f34d-707f-bc1e-7dbbfcf7b4c6', 'shop.step', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', NULL, 'payments', 0, 0, 1798283064712, true, '\x6c', '\x6c', 12, '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334642d373037662d626331652d37646262666366376234633692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134313535365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 2, 0, 0, '[{"at": "2026-12-26T11:04:24.911Z", "attempt": 1, "error": "TimeoutError: no answer", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/contexts.py\", line 133, in once\n    return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/worker/scopes.py\", line 205, in once\n    return self._effects.once(\n           ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 89, in once\n    wanted = script.send(answer)\n             ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 130, in _once\n    made: bytes = yield from self._call(effect, wanted_key, call, codec, run)\n                  ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 194, in _call\n    value = yield _Ask(call, key)\n            ^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 85, in once\n    answer = _perform(connection, wanted)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 241, in _perform\n    return wanted.function(wanted.key)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop.py\", line 81, in call\n    raise TimeoutError(\"no answer\")\nTimeoutError: no answer\n"}, {"at": "2026-12-26T11:04:25.640Z", "attempt": 2, "error": "OutcomeUnknown: whether ''charge'' (key 92e25905-5c21-55a1-bd36-b16d320a4b4f) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/contexts.py\", line 133, in once\n    return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/worker/scopes.py\", line 205, in once\n    return self._effects.once(\n           ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 89, in once\n    wanted = script.send(answer)\n             ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 126, in _once\n    stored = yield from self._take_over(effect, wanted_key, if_unknown, codec)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 163, in _take_over\n    raise OutcomeUnknown(\nbothends.core.consuming.OutcomeUnknown: whether ''charge'' (key 92e25905-5c21-55a1-bd36-b16d320a4b4f) has happened is not known: find out, then `bothends dead redrive ID --effect charge=repeat|not-done|done:JSON`\n"}]', '2026-12-26 11:04:25.647025+00', '2026-12-26 11:04:25.647025+00');
INSERT INTO bothends.delayed VALUES (12, 13, '01a2b205-f349-7289-acd3-911bfa6330d0', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.137394Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-20 11:04:24.137862+00');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:1:2', 'charge', 'completed', 'cd8c6600-7a07-5d7d-bad6-595235179971', '\x22726563656970742d6f662d646561642d666f726569676e22', '', 1, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.671696+00', '2026-12-26 11:04:24.678517+00');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:1:0', 'charge', 'completed', '5480a7bf-93cf-59ba-88be-d38437959581', '\x22726563656970742d6f662d7061726b65642d3222', '', 1, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.677851+00', '2026-12-26 11:04:24.685705+00');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:0:0', 'charge', 'completed', '78809147-0059-5530-aead-36dadf0f6394', '\x22726563656970742d6f662d646f6e652d3522', '', 1, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.661863+00', '2026-12-26 11:04:24.685846+00');
INSERT INTO bothends.effects VALUES (2, 'shop', '01a2b205-f34a-71b8-95cf-581d3ea67807', 'charge', 'completed', 'f4c0bd58-0e25-5f80-a3e3-760c698b6a57', '\x22726563656970742d6f662d646f6e652d3422', '', 1, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.81466+00', '2026-12-26 11:04:24.827487+00');
INSERT INTO bothends.effects VALUES (2, 'shop', '01a2b205-f34c-7281-a14b-aec864ada1cc', 'charge', 'completed', 'f41ee7fc-25ec-5d63-88c0-707d3e3711b9', '\x22726563656970742d6f662d7061726b65642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.942855+00', '2026-12-26 11:04:24.96147+00');
INSERT INTO bothends.effects VALUES (2, 'shop', '01a2b205-f34a-71b8-95cf-581d694b7609', 'charge', 'completed', '743fd70b-5f68-5819-b7f8-d90ce7c76d13', '\x22726563656970742d6f662d646561642d61667465722d7468652d63616c6c22', '', 1, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:25.01597+00', '2026-12-26 11:04:25.034361+00');
INSERT INTO bothends.effects VALUES (3, 'topic:partner', 'partner:1:4', 'charge', 'not_sent', 'f85732b8-669f-59a6-b606-02a8d6c1941c', NULL, 'NotSent: no connection', 2, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.775129+00', '2026-12-26 11:04:25.49261+00');
INSERT INTO bothends.effects VALUES (2, 'shop', '01a2b205-f34e-7327-8acc-e141ffba5d26', 'charge', 'not_sent', 'c776a6e2-94bb-5dd7-a6d1-7ed75472a604', NULL, 'NotSent: no connection', 2, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.819778+00', '2026-12-26 11:04:25.634599+00');
INSERT INTO bothends.effects VALUES (2, 'shop', '01a2b205-f34d-707f-bc1e-7dbbfcf7b4c6', 'charge', 'unknown', '92e25905-5c21-55a1-bd36-b16d320a4b4f', NULL, 'TimeoutError: no answer', 2, 'shop-1/4026531836:20775:1271320', NULL, NULL, '2026-12-26 11:04:24.872381+00', '2026-12-26 11:04:25.638918+00');
INSERT INTO bothends.held VALUES (27, 16, '01a2b205-f351-7276-b7e2-3727bc7f2579', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.145302Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:24.637401+00');
INSERT INTO bothends.held VALUES (29, 45, '01a2b205-f355-724a-84ff-c9a90eaf52d8', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.149024Z', 1, NULL, '\x9192a3726177c40200ff', 'behind', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:24.637436+00');
INSERT INTO bothends.held VALUES (30, 33, '01a2b205-f4d5-73a0-b9a4-408d939759f4', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.533358Z', 1, NULL, '\x9192a3726177c40200ff', 'place', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:24.637444+00');
INSERT INTO bothends.held VALUES (31, 33, '01a2b205-f4d9-721b-94f3-ecfb6cc1b1d8', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.537794Z', 1, NULL, '\x9192a3726177c40200ff', 'place', false, 0, NULL, '', '', NULL, '2026-12-26 11:04:24.63749+00');
INSERT INTO bothends.held VALUES (26, 16, '01a2b205-f350-7095-8f08-f25a57dc4802', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:24.144745Z', 1, NULL, '\x9192a3726177c40200ff', 'dead', false, 1, NULL, 'too_large', 'topic ''large'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-26 11:04:24.637233+00');
INSERT INTO bothends.held VALUES (28, 45, '01a2b205-f354-7299-b5e6-2a0591b8c573', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:24.148521Z', 1, NULL, '\x9192a3726177c40200ff', 'retrying', false, 0, '2026-12-26 11:04:26.498511+00', 'too_large', 'topic ''deleted'': a record of 1731 bytes, at most 1500 are taken', NULL, '2026-12-26 11:04:24.637419+00');
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:0:0', 'p', '\x4faa9b7adfe41a69a98f15415a6c73403168d367ea84f58bbfcc2fb93010e1e1', '2026-12-26 11:04:24.70743+00', NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:0', 'k', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', '2026-12-26 11:04:24.726585+00', NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:2', 'd', '\x2a65b64910bb62e7f8830f06d91acdd54bbdf687ecc59c5daa86fc7014581ee2', '2026-12-26 11:04:24.771149+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f33c-702e-8ca7-b2c78ee63b7c', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-26 11:04:24.795691+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-26 11:04:24.79589+00', NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:1', 'k', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', '2026-12-26 11:04:24.800801+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f346-723f-bf27-76f0cbfbacba', 'p', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-26 11:04:24.813931+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f347-7171-bbab-252430f88e67', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-26 11:04:24.814148+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34e-7327-8acc-e142639de4cb', 'd', '\xb34a9e0c6317f69407f876afc8e3caac8f63cdef90fbc9b2ddaa59739b5bfda9', '2026-12-26 11:04:24.819174+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f342-7022-94e9-53c48b57190c', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-26 11:04:24.820238+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f343-730e-a4ce-61bfb8ee22a2', 'p', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-26 11:04:24.820455+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f343-730e-a4ce-61c03d530d92', 'p', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-26 11:04:24.820475+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f343-730e-a4ce-61c0910e4104', 'p', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-26 11:04:24.820481+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f347-7171-bbab-25247981bd5e', 'p', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-26 11:04:24.820486+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f344-70f7-b7f2-bc75df0584f6', 'p', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-26 11:04:24.821299+00', NULL);
INSERT INTO bothends.inbox VALUES (1, 'shop', '01a2b205-f348-705c-819b-86c65f85eadf', 'p', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-26 11:04:24.821504+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f33c-702e-8ca7-b2c78ee63b7c', 'p', '\x6735ca67d25255593b508d23c6e739373da48a64cfe8760b087bdfe50993e987', '2026-12-26 11:04:24.854241+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', 'given-1', 'p', '\x34d3e7acea249e3ae4e741525884a5a92a1ddf0dffe4ed7f7812a25cfb9e833b', '2026-12-26 11:04:24.854422+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34a-71b8-95cf-581d3ea67807', 'p', '\x3b507b9e91562de40969ca8ff7fa6f70b4fd307fcbbe590fa5a0865233834195', '2026-12-26 11:04:24.855255+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f347-7171-bbab-25247981bd5e', 'd', '\x88f527dd5aa239fda64a4f1421f30a034289cd62280d841c840466f941dc0cdc', '2026-12-26 11:04:24.893433+00', NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', '4df0f81e-8baa-5332-b5b6-4deb8d57164f', 'p', '\xb3744110a58c36b2965e8a360d8a95881f448a779dbb42b31ca725d489f62cc6', '2026-12-26 11:04:24.895819+00', NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b205-f34f-724f-9431-4fd3b0b80e2b', 'p', '\x9b24e091bfd7a592924ada57a8fbc24f8f6c6f066b54212eaa04825858b10447', '2026-12-26 11:04:24.900203+00', NULL);
INSERT INTO bothends.inbox VALUES (3, 'topic:partner', 'partner:1:4', 'k', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', '2026-12-26 11:04:24.901542+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34e-7327-8acc-e141ffba5d26', 'k', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', '2026-12-26 11:04:24.917067+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f348-705c-819b-86c65f85eadf', 'd', '\x505641b79c2ad21ec8b1e0b62016380b15899ce9ea5286f84f8cb37cca7bb8c6', '2026-12-26 11:04:24.92041+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34e-7327-8acc-e142dc56534a', 'k', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', '2026-12-26 11:04:24.944947+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f347-7171-bbab-252430f88e67', 'p', '\xd06d8518fe5209b4b6319e92bb5fe2251b2ae116f97136c0776ac92add51edaa', '2026-12-26 11:04:24.957235+00', NULL);
INSERT INTO bothends.inbox VALUES (5, 'shop', 'c8cc9a78-7ad2-55ad-8902-55236e9fa862', 'p', '\x3c7a769f84b9ce99b57b845bfa7b3e7accc08e99c278ed9932ab32f820afb14f', '2026-12-26 11:04:24.964481+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f342-7022-94e9-53c48b57190c', 'p', '\x1c8ddc285479746d2c859d3b89275e77450bb1a0c0620ff1fa64a4c9ff12de3b', '2026-12-26 11:04:25.007563+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f344-70f7-b7f2-bc75df0584f6', 'd', '\xb076a016201f91c84737af05a6e2d272c976f6ed1461876717abd1536e4cf714', '2026-12-26 11:04:25.02216+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34c-7281-a14b-aec864ada1cc', 'k', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', '2026-12-26 11:04:25.029783+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34d-707f-bc1e-7dbc53dad0db', 'k', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', '2026-12-26 11:04:25.035496+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f343-730e-a4ce-61bfb8ee22a2', 'k', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', '2026-12-26 11:04:25.041257+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34d-707f-bc1e-7dbbe53a1de4', 'k', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', '2026-12-26 11:04:25.051417+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34a-71b8-95cf-581d694b7609', 'd', '\xef77ed875d0aa2d92cd2ef9f903ec78f2ec5161d11c142d6bf38f9e93b690875', '2026-12-26 11:04:25.07087+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f343-730e-a4ce-61c03d530d92', 'k', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', '2026-12-26 11:04:25.073333+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f343-730e-a4ce-61c0910e4104', 'k', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', '2026-12-26 11:04:25.073357+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34c-7281-a14b-aec7ca7e2a2a', 'k', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', '2026-12-26 11:04:25.092935+00', NULL);
INSERT INTO bothends.inbox VALUES (4, 'shop', '01a2b205-f34f-724f-9431-4fd3fa18a415', 'p', '\x57f9addab1f17ba52fe5ed15f5b60816bf18ba629d147850f3ffc3d9908c0989', '2026-12-26 11:04:25.211288+00', NULL);
INSERT INTO bothends.inbox VALUES (2, 'shop', '01a2b205-f34d-707f-bc1e-7dbbfcf7b4c6', 'd', '\x0acaddc03cc8079d17d91932690a281e058df145d7b0598a22d6e476cd66e350', '2026-12-26 11:04:25.647342+00', NULL);
INSERT INTO bothends.inbox VALUES (6, 'shop', '01a2b205-f346-723f-bf27-76f0cbfbacba', 'x', '\xb9282a65eba5e1fc35dda5351b477432d8370ff94498cc13dd076ef2f2209067', '2026-12-26 11:04:25.972847+00', NULL);
INSERT INTO bothends.meta VALUES ('schema_version', '5');
INSERT INTO bothends.meta VALUES ('cluster', '7723541870760117477/00000001/23688');
INSERT INTO bothends.meta VALUES ('broker', 'embedded:de3ca71f630c48b7a29022425a597e4e');
INSERT INTO bothends.outbox_0 VALUES (1, '2103', '01a2b205-f33c-702e-8ca7-b2c78ee63b7c', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.124923Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '2103', 'given-1', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22676976656e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.127283Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '2103', '01a2b205-f342-7022-94e9-53c48b57190c', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22646f6e652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.130874Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '2103', '01a2b205-f343-730e-a4ce-61bfb8ee22a2', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.131289Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '2103', '01a2b205-f343-730e-a4ce-61c03d530d92', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.131626Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '2103', '01a2b205-f343-730e-a4ce-61c0910e4104', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.131945Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '2103', '01a2b205-f344-70f7-b7f2-bc75df0584f6', 'shop', 'shop.step', 'orders', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d6f70656e222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.132267Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '2103', '01a2b205-f346-723f-bf27-76f0cbfbacba', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646561642d646973636172646564222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.134490Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (9, '2103', '01a2b205-f347-7171-bbab-252430f88e67', 'shop', 'shop.step', 'orders', '\x64', '\x7b226b6579223a2264222c226e616d65223a22646f6e652d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.135199Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '2103', '01a2b205-f347-7171-bbab-25247981bd5e', 'shop', 'shop.step', 'orders', '\x65', '\x7b226b6579223a2265222c226e616d65223a22646561642d656469746564222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.135540Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '2103', '01a2b205-f348-705c-819b-86c65f85eadf', 'shop', 'shop.step', 'orders', '\x66', '\x7b226b6579223a2266222c226e616d65223a22646561642d696e2d612d6a6f62222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.136907Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '2103', '01a2b205-f349-7289-acd3-911bfa6330d0', 'shop', 'shop.step', 'orders', '\x67', '\x7b226b6579223a2267222c226e616d65223a2264656c617965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.137394Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-20 11:04:24.137862+00');
INSERT INTO bothends.outbox_0 VALUES (13, '2103', '01a2b205-f34a-71b8-95cf-581d3ea67807', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.138069Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '2103', '01a2b205-f34a-71b8-95cf-581d694b7609', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22646561642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.138386Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '2103', '01a2b205-f34c-7281-a14b-aec7ca7e2a2a', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.140638Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '2103', '01a2b205-f34c-7281-a14b-aec864ada1cc', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.140951Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '2103', '01a2b205-f34d-707f-bc1e-7dbbe53a1de4', 'shop', 'shop.step', 'payments', '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.141285Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '2103', '01a2b205-f34d-707f-bc1e-7dbbfcf7b4c6', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22756e6b6e6f776e2d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.141556Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '2103', '01a2b205-f34d-707f-bc1e-7dbc53dad0db', 'shop', 'shop.step', 'payments', '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.141819Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '2103', '01a2b205-f34e-7327-8acc-e141ffba5d26', 'shop', 'shop.step', 'payments', '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.142106Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '2103', '01a2b205-f34e-7327-8acc-e142639de4cb', 'shop', 'shop.step', 'payments', '\x6e', '\x676172626c65642d31', 'application/json', '2026-12-26T11:04:24.142357Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '2103', '01a2b205-f34e-7327-8acc-e142dc56534a', 'shop', 'shop.step', 'payments', '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.142727Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '2103', '01a2b205-f34f-724f-9431-4fd3b0b80e2b', 'shop', 'shop.step', 'mails', '\x74', '\x7b226b6579223a2274222c226e616d65223a22646f6e652d36222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.143375Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '2103', '01a2b205-f34f-724f-9431-4fd3fa18a415', 'shop', 'shop.step', 'mails', '\x75', '\x7b226b6579223a2275222c226e616d65223a22726574726965642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.143655Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (25, '2103', '01a2b205-f350-7095-8f08-f25a352f983a', 'shop', 'shop.step', 'mails', '\x76', '\x7b226b6579223a2276222c226e616d65223a227061726b65642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.144424Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (26, '2103', '01a2b205-f350-7095-8f08-f25a57dc4802', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a226f76657273697a65642d31222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:24.144745Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (27, '2103', '01a2b205-f351-7276-b7e2-3727bc7f2579', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a22626568696e642d38222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.145302Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (28, '2103', '01a2b205-f354-7299-b5e6-2a0591b8c573', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a226f76657273697a65642d32222c2270616464696e67223a22787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878787878227d', 'application/json', '2026-12-26T11:04:24.148521Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (29, '2103', '01a2b205-f355-724a-84ff-c9a90eaf52d8', 'shop', 'shop.step', 'deleted', '\x78', '\x7b226b6579223a2278222c226e616d65223a22626568696e642d39222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.149024Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (30, '2128', '01a2b205-f4d5-73a0-b9a4-408d939759f4', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.533358Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (31, '2128', '01a2b205-f4d9-721b-94f3-ecfb6cc1b1d8', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a22756e617661696c61626c652d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.537794Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (32, '2144', '4df0f81e-8baa-5332-b5b6-4deb8d57164f', 'shop', 'shop.step', 'receipts', '\x6f', '\x7b226b6579223a226f222c226e616d65223a22726563656970742d6f662d646f6e652d35222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.720779Z', 1, '{"correlationid":"partner:0:0","causationid":"partner:0:0"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (33, '2181', 'c8cc9a78-7ad2-55ad-8902-55236e9fa862', 'shop', 'shop.step', 'receipts', '\x69', '\x7b226b6579223a2269222c226e616d65223a22726563656970742d6f662d646f6e652d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:24.857510Z', 1, '{"correlationid":"01a2b205-f34a-71b8-95cf-581d3ea67807","causationid":"01a2b205-f34a-71b8-95cf-581d3ea67807"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (34, '2284', '01a2b205-fc8e-7153-8ae2-1a6c8356fe92', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.510986Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (35, '2284', '01a2b205-fc91-7139-a264-5a5130f36fbb', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.513647Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (36, '2284', '01a2b205-fc92-7311-a5e1-19edf3713e1d', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a22756e726561642d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.514819Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (37, '2284', '01a2b205-fc93-7351-a095-6e5d34f07c36', 'shop', 'shop.step', 'payments', '\x6a', '\x7b226b6579223a226a222c226e616d65223a22756e726561642d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.515169Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (38, '2291', 'waiting-given', 'shop', 'shop.step', 'orders', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d676976656e222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.827048Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (39, '2291', '01a2b205-fdd0-70ee-806b-55a9d976e7d1', 'shop', 'shop.step', 'orders', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d31222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.832178Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (40, '2291', '01a2b205-fdd3-739b-97d2-eab3d46d24af', 'shop', 'shop.step', 'orders', '\x68', '\x7b226b6579223a2268222c226e616d65223a2277616974696e672d64656c61796564222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.835234Z', 1, NULL, '\x9192a3726177c40200ff', '2125-07-20 11:04:26.835623+00');
INSERT INTO bothends.outbox_0 VALUES (41, '2291', '01a2b205-fdd3-739b-97d2-eab409dbd856', 'shop', 'shop.step', 'payments', '\x69', '\x7b226b6579223a2269222c226e616d65223a2277616974696e672d32222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.835806Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (42, '2291', '01a2b205-fdd9-725c-88be-65545e02318d', 'shop', 'shop.step', 'large', '\x77', '\x7b226b6579223a2277222c226e616d65223a2277616974696e672d33222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.841134Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.outbox_0 VALUES (43, '2291', '01a2b205-fdd9-725c-88be-65545fb505b3', 'shop', 'shop.step', 'missing', '\x79', '\x7b226b6579223a2279222c226e616d65223a2277616974696e672d34222c2270616464696e67223a22227d', 'application/json', '2026-12-26T11:04:26.841630Z', 1, NULL, '\x9192a3726177c40200ff', NULL);
INSERT INTO bothends.parked VALUES (3, 'partner', true, '\x70', 4, 'topic:partner', 'partner:1:1', 'shop.step', '\x10fe3253312833e673c936c659f917769b3e92b11bea6114837fb08ed9db3367', 1, 1, 1798283064152, '\x70', '\x7b226b6579223a202270222c20226e616d65223a2022626568696e642d37227d', '\x90', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:24.800764+00');
INSERT INTO bothends.parked VALUES (2, 'payments', true, '\x6e', 11, 'shop', '01a2b205-f34e-7327-8acc-e142dc56534a', 'shop.step', '\x21d02375a1546b57e46444819ade0c726291e2b26c9ed2f4daf3098e26b19276', 0, 4, 1798283064712, '\x6e', '\x7b226b6579223a226e222c226e616d65223a22626568696e642d36222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334652d373332372d386163632d65313432646335363533346192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134323732375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016e92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:24.944813+00');
INSERT INTO bothends.parked VALUES (2, 'payments', true, '\x6c', 15, 'shop', '01a2b205-f34d-707f-bc1e-7dbc53dad0db', 'shop.step', '\xaa1f9888c8fa5884ede739595d17644aa34059e2768c2bd24a8d9bb23a7e3d1b', 0, 1, 1798283064712, '\x6c', '\x7b226b6579223a226c222c226e616d65223a22626568696e642d35222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334642d373037662d626331652d37646263353364616430646292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134313831395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016c92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:25.035446+00');
INSERT INTO bothends.parked VALUES (6, 'orders', true, '\x62', 16, 'shop', '01a2b205-f343-730e-a4ce-61bfb8ee22a2', 'shop.step', '\x901bd814e6b0cb9590f09e906b774cd3aff4ea81223fb313c6454993fae5f23a', 1, 3, 1798283064712, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334332d373330652d613463652d36316266623865653232613292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133313238395a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:24.997Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:25.616Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 103, in book\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:25.041126+00');
INSERT INTO bothends.parked VALUES (2, 'payments', true, '\x6b', 14, 'shop', '01a2b205-f34c-7281-a14b-aec864ada1cc', 'shop.step', '\x4f27069b8e26289754e34e74d49b1e25db32126ccdc5adf276d795bff2efc6dd', 1, 3, 1798283064712, '\x6b', '\x7b226b6579223a226b222c226e616d65223a227061726b65642d61667465722d7468652d63616c6c222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334632d373238312d613134622d61656338363461646131636392a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134303935315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:24.990Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:25.640Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:25.02962+00');
INSERT INTO bothends.parked VALUES (2, 'payments', true, '\x6b', 17, 'shop', '01a2b205-f34d-707f-bc1e-7dbbe53a1de4', 'shop.step', '\x34d98fb9db8f3b537741d2b89b432d2f05271d5c140b718790c7a87c8dc3b205', 1, 4, 1798283064712, '\x6b', '\x7b226b6579223a226b222c226e616d65223a22626568696e642d34222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334642d373037662d626331652d37646262653533613164653492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134313238355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016b92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:25.051222+00');
INSERT INTO bothends.parked VALUES (6, 'orders', true, '\x62', 19, 'shop', '01a2b205-f343-730e-a4ce-61c03d530d92', 'shop.step', '\xecdf0f6226c51593efa684ea7e52fc8f95c1428b4fc4feeefc08db559fc33ab4', 1, 4, 1798283064712, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334332d373330652d613463652d36316330336435333064393292a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133313632365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:25.073231+00');
INSERT INTO bothends.parked VALUES (6, 'orders', true, '\x62', 20, 'shop', '01a2b205-f343-730e-a4ce-61c0910e4104', 'shop.step', '\x63c395cea7fa20e89781f3ddd3782b52804fb9c496c4b289ebd2f8b2141166c5', 1, 5, 1798283064712, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d32222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334332d373330652d613463652d36316330393130653431303492a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3133313934355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016292a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:25.073304+00');
INSERT INTO bothends.parked VALUES (2, 'payments', true, '\x6a', 21, 'shop', '01a2b205-f34c-7281-a14b-aec7ca7e2a2a', 'shop.step', '\xd350d77a8592d7b31360a95cddc4201686d4c41df3608d8b3a4a12157b5e6ce3', 1, 2, 1798283064712, '\x6a', '\x7b226b6579223a226a222c226e616d65223a22626568696e642d33222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334632d373238312d613134622d61656337636137653261326192a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134303633385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016a92a3726177c40200ff', 0, 0, 0, NULL, 'behind', '', '[]', '2026-12-26 11:04:25.092832+00');
INSERT INTO bothends.parked VALUES (3, 'partner', true, '\x70', 2, 'topic:partner', 'partner:1:0', 'shop.step', '\x307fd1a6d25b1d61450fe0094a9d26b0f549c0948fa8c64139cd96b0cf71dda0', 1, 0, 1798283064152, '\x70', '\x7b226b6579223a202270222c20226e616d65223a20227061726b65642d32227d', '\x90', 2, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2026-12-26T11:04:24.697Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2026-12-26T11:04:25.482Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 90, in charge\n    fail_if_told(step)\n  File \"/srv/shop/shop.py\", line 65, in fail_if_told\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}]', '2026-12-26 11:04:24.726317+00');
INSERT INTO bothends.parked VALUES (3, 'partner', true, '\x73', 7, 'topic:partner', 'partner:1:4', 'shop.step', '\x980e0161fb274aa42eb750b4cc0fb5d4df05ee108f71077420e648c781902631', 1, 4, 1798283064152, '\x73', '\x7b226b6579223a202273222c20226e616d65223a2022756e73656e742d32227d', '\x90', 2, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-26T11:04:24.788Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/contexts.py\", line 133, in once\n    return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/worker/scopes.py\", line 205, in once\n    return self._effects.once(\n           ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 89, in once\n    wanted = script.send(answer)\n             ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 130, in _once\n    made: bytes = yield from self._call(effect, wanted_key, call, codec, run)\n                  ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 194, in _call\n    value = yield _Ask(call, key)\n            ^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 85, in once\n    answer = _perform(connection, wanted)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 241, in _perform\n    return wanted.function(wanted.key)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-26T11:04:25.479Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 119, in pay_partner\n    charge(\"partner\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/contexts.py\", line 133, in once\n    return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/worker/scopes.py\", line 205, in once\n    return self._effects.once(\n           ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 89, in once\n    wanted = script.send(answer)\n             ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 130, in _once\n    made: bytes = yield from self._call(effect, wanted_key, call, codec, run)\n                  ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 194, in _call\n    value = yield _Ask(call, key)\n            ^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 85, in once\n    answer = _perform(connection, wanted)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 241, in _perform\n    return wanted.function(wanted.key)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-26 11:04:24.900225+00');
INSERT INTO bothends.parked VALUES (2, 'payments', true, '\x6d', 8, 'shop', '01a2b205-f34e-7327-8acc-e141ffba5d26', 'shop.step', '\x2cb3ef5224a6dd3196ebca1e6a94156f2ce6ce8a9902773d426f972ca037407c', 0, 2, 1798283064712, '\x6d', '\x7b226b6579223a226d222c226e616d65223a22756e73656e742d31222c2270616464696e67223a22227d', '\x9992ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132623230352d663334652d373332372d386163632d65313431666662613564323692a963655f736f75726365c40473686f7092a763655f74797065c40973686f702e7374657092a763655f74696d65c41b323032362d31322d32365431313a30343a32342e3134323130365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c4016d92a3726177c40200ff', 2, 0, 0, NULL, 'handler_error', 'NotSent: no connection', '[{"at": "2026-12-26T11:04:24.823Z", "attempt": 1, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/contexts.py\", line 133, in once\n    return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/worker/scopes.py\", line 205, in once\n    return self._effects.once(\n           ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 89, in once\n    wanted = script.send(answer)\n             ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 130, in _once\n    made: bytes = yield from self._call(effect, wanted_key, call, codec, run)\n                  ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 194, in _call\n    value = yield _Ask(call, key)\n            ^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 85, in once\n    answer = _perform(connection, wanted)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 241, in _perform\n    return wanted.function(wanted.key)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}, {"at": "2026-12-26T11:04:25.639Z", "attempt": 2, "error": "NotSent: no connection", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/src/bothends/worker/seats.py\", line 154, in _call\n    call(handed, context)\n  File \"/srv/shop/shop.py\", line 113, in pay\n    charge(\"payments\", step, ctx)\n  File \"/srv/shop/shop.py\", line 87, in charge\n    receipt = ctx.once(\"charge\", call, result=str, if_unknown=\"hold\" if TROUBLE else find)\n              ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/contexts.py\", line 133, in once\n    return self._scope.once(name, call, result=result, key=key, if_unknown=if_unknown)  # type: ignore[no-any-return]\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/worker/scopes.py\", line 205, in once\n    return self._effects.once(\n           ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 89, in once\n    wanted = script.send(answer)\n             ^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 130, in _once\n    made: bytes = yield from self._call(effect, wanted_key, call, codec, run)\n                  ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 194, in _call\n    value = yield _Ask(call, key)\n            ^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 85, in once\n    answer = _perform(connection, wanted)\n             ^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/opt/bothends/src/bothends/effects.py\", line 241, in _perform\n    return wanted.function(wanted.key)\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"/srv/shop/shop.py\", line 78, in call\n    raise NotSent(\"no connection\")\nbothends.errors.NotSent: no connection\n"}]', '2026-12-26 11:04:24.91682+00');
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
INSERT INTO bothends.relay_log VALUES (false, NULL, true, '', '23981.2130 23982.2130', '0/985F208');
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 31, '2142:2142:', 24, '2026-12-26 11:04:24.745443+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 32, '2152:2160:2152,2153,2158', 1, '2026-12-26 11:04:24.841377+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 1, -1, 33, '2165:2194:2165,2179,2180,2182,2183,2185,2187,2190', 1, '2026-12-26 11:04:24.944048+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 1, -1, 33, '2225:2225:', 0, '2026-12-26 11:04:25.796259+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 2, -1, 37, '2285:2285:', 4, '2026-12-26 11:04:26.578194+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 2, -1, 37, '2287:2287:', 0, '2026-12-26 11:04:26.776985+00');
INSERT INTO public.handled VALUES (3, 'partner', 'o', 'done-5', 'partner:0:0');
INSERT INTO public.handled VALUES (4, 'archive', 'a', 'done-1', '01a2b205-f33c-702e-8ca7-b2c78ee63b7c');
INSERT INTO public.handled VALUES (5, 'archive', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (7, 'archive', 'd', 'dead-discarded', '01a2b205-f346-723f-bf27-76f0cbfbacba');
INSERT INTO public.handled VALUES (8, 'archive', 'e', 'dead-edited', '01a2b205-f347-7171-bbab-25247981bd5e');
INSERT INTO public.handled VALUES (9, 'archive', 'f', 'dead-in-a-job', '01a2b205-f348-705c-819b-86c65f85eadf');
INSERT INTO public.handled VALUES (10, 'archive', 'c', 'dead-open', '01a2b205-f344-70f7-b7f2-bc75df0584f6');
INSERT INTO public.handled VALUES (11, 'archive', 'd', 'done-3', '01a2b205-f347-7171-bbab-252430f88e67');
INSERT INTO public.handled VALUES (12, 'archive', 'b', 'done-2', '01a2b205-f342-7022-94e9-53c48b57190c');
INSERT INTO public.handled VALUES (13, 'archive', 'b', 'parked-1', '01a2b205-f343-730e-a4ce-61bfb8ee22a2');
INSERT INTO public.handled VALUES (15, 'payments', 'i', 'done-4', '01a2b205-f34a-71b8-95cf-581d3ea67807');
INSERT INTO public.handled VALUES (16, 'archive', 'b', 'behind-1', '01a2b205-f343-730e-a4ce-61c03d530d92');
INSERT INTO public.handled VALUES (17, 'ledger', 'a', 'done-1', '01a2b205-f33c-702e-8ca7-b2c78ee63b7c');
INSERT INTO public.handled VALUES (20, 'archive', 'b', 'behind-2', '01a2b205-f343-730e-a4ce-61c0910e4104');
INSERT INTO public.handled VALUES (21, 'ledger', 'a', 'given-1', 'given-1');
INSERT INTO public.handled VALUES (22, 'receipts', 'o', 'receipt-of-done-5', '4df0f81e-8baa-5332-b5b6-4deb8d57164f');
INSERT INTO public.handled VALUES (23, 'mails', 't', 'done-6', '01a2b205-f34f-724f-9431-4fd3b0b80e2b');
INSERT INTO public.handled VALUES (24, 'ledger', 'd', 'done-3', '01a2b205-f347-7171-bbab-252430f88e67');
INSERT INTO public.handled VALUES (25, 'receipts', 'i', 'receipt-of-done-4', 'c8cc9a78-7ad2-55ad-8902-55236e9fa862');
INSERT INTO public.handled VALUES (30, 'ledger', 'b', 'done-2', '01a2b205-f342-7022-94e9-53c48b57190c');
INSERT INTO public.handled VALUES (32, 'mails', 'u', 'retried-1', '01a2b205-f34f-724f-9431-4fd3fa18a415');
SELECT pg_catalog.setval('bothends.audit_id_seq', 4, true);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 6, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 9, true);
SELECT pg_catalog.setval('bothends.outbox_seq', 43, true);
SELECT pg_catalog.setval('bothends.parked_seq', 21, true);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 6, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 29, true);
SELECT pg_catalog.setval('public.handled_n_seq', 37, true);
ALTER TABLE ONLY bothends.audit
    ADD CONSTRAINT audit_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.blocked_keys
    ADD CONSTRAINT blocked_keys_pkey PRIMARY KEY (consumer, topic, key, keyed);
ALTER TABLE ONLY bothends.consumers
    ADD CONSTRAINT consumers_name_key UNIQUE (name);
ALTER TABLE ONLY bothends.consumers
    ADD CONSTRAINT consumers_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.dead_letters
    ADD CONSTRAINT dead_letters_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.delayed
    ADD CONSTRAINT delayed_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY bothends.effects
    ADD CONSTRAINT effects_pkey PRIMARY KEY (consumer, message_id, source, name);
ALTER TABLE ONLY bothends.held
    ADD CONSTRAINT held_pkey PRIMARY KEY (seq);
ALTER TABLE ONLY bothends.inbox
    ADD CONSTRAINT inbox_pkey PRIMARY KEY (consumer, id, source);
ALTER TABLE ONLY bothends.meta
    ADD CONSTRAINT meta_pkey PRIMARY KEY (name);
ALTER TABLE ONLY bothends.parked
    ADD CONSTRAINT parked_pkey PRIMARY KEY (consumer, topic, key, keyed, "position");
ALTER TABLE ONLY bothends.relay_lanes
    ADD CONSTRAINT relay_lanes_pkey PRIMARY KEY (lane);
ALTER TABLE ONLY bothends.relay_log
    ADD CONSTRAINT relay_log_pkey PRIMARY KEY (messages);
ALTER TABLE ONLY bothends.relays
    ADD CONSTRAINT relays_pkey PRIMARY KEY (id);
ALTER TABLE ONLY bothends.runs
    ADD CONSTRAINT runs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.handled
    ADD CONSTRAINT handled_pkey PRIMARY KEY (n);
CREATE INDEX blocked_keys_consumer_next_at_idx ON bothends.blocked_keys USING btree (consumer, next_at) WHERE (state <> 'held'::text);
CREATE INDEX dead_letters_changed_at_idx ON bothends.dead_letters USING btree (changed_at) WHERE (state = ANY (ARRAY['done'::text, 'discarded'::text]));
CREATE INDEX dead_letters_consumer_fingerprint_idx ON bothends.dead_letters USING btree (consumer, fingerprint) WHERE (state = 'open'::text);
CREATE INDEX dead_letters_consumer_message_id_idx ON bothends.dead_letters USING btree (consumer, message_id);
CREATE UNIQUE INDEX dead_letters_consumer_topic_record_partition_record_offset_idx ON bothends.dead_letters USING btree (consumer, topic, record_partition, record_offset) WHERE (message_id = ''::text);
CREATE INDEX delayed_deliver_at_idx ON bothends.delayed USING btree (deliver_at);
CREATE INDEX effects_changed_at_idx ON bothends.effects USING btree (changed_at);
CREATE INDEX held_lane_topic_key_idx ON bothends.held USING btree (lane, topic, key) WHERE (next_at IS NOT NULL);
CREATE INDEX held_lane_topic_key_seq_idx ON bothends.held USING btree (lane, topic, key, seq) WHERE (NOT passed);
CREATE INDEX held_next_at_idx ON bothends.held USING btree (next_at) WHERE (next_at IS NOT NULL);
CREATE INDEX held_seq_idx ON bothends.held USING btree (seq) WHERE (owner_request IS NOT NULL);
CREATE INDEX held_topic_seq_idx ON bothends.held USING btree (topic, seq) WHERE (state = 'place'::text);
CREATE INDEX inbox_consumer_changed_at_idx ON bothends.inbox USING btree (consumer, changed_at) WHERE (state = 'p'::"char");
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
CREATE INDEX relay_progress_id_idx ON ONLY bothends.relay_progress USING btree (id);
CREATE INDEX relay_progress_0_id_idx ON bothends.relay_progress_0 USING btree (id);
CREATE INDEX relay_progress_1_id_idx ON bothends.relay_progress_1 USING btree (id);
CREATE INDEX relay_progress_2_id_idx ON bothends.relay_progress_2 USING btree (id);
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
CREATE TRIGGER held_deleted AFTER DELETE ON bothends.held REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION bothends.held_heads();
CREATE TRIGGER held_inserted AFTER INSERT ON bothends.held REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION bothends.held_heads();
CREATE TRIGGER held_updated AFTER UPDATE ON bothends.held REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION bothends.held_heads();
CREATE CONSTRAINT TRIGGER inbox_commit AFTER INSERT ON bothends.inbox DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN ((new.state = 'p'::"char")) EXECUTE FUNCTION bothends.inbox_commit();
ALTER TABLE ONLY bothends.relay_lanes
    ADD CONSTRAINT relay_lanes_relay_fkey FOREIGN KEY (relay) REFERENCES bothends.relays(id) ON DELETE SET NULL;
ALTER TABLE ONLY bothends.relay_log
    ADD CONSTRAINT relay_log_relay_fkey FOREIGN KEY (relay) REFERENCES bothends.relays(id) ON DELETE SET NULL;
CREATE PUBLICATION bothends_outbox WITH (publish = 'insert', publish_via_partition_root = true);
ALTER PUBLICATION bothends_outbox ADD TABLE ONLY bothends.outbox;
