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
CREATE SCHEMA bothends_broker;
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
CREATE FUNCTION bothends_broker.about() RETURNS TABLE(format integer, id text)
    LANGUAGE sql STABLE SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    AS $$select format, id from meta$$;
CREATE PROCEDURE bothends_broker.append(IN names text[], IN places integer[], IN hashes bigint[], IN keys bytea[], IN bodies bytea[], IN heads bytea[], INOUT outcome text)
    LANGUAGE plpgsql
    AS $$ begin
    commit;
    set transaction isolation level read committed;  -- after the wait for a lock, its holder's records must be seen
    set local client_min_messages = warning;  -- only a warning tells that the wait for a standby was cancelled
    if current_setting('synchronous_commit') <> 'remote_apply' then
        set local synchronous_commit = on;
    end if;
    outcome := bothends_broker.append_locked(names, places, hashes, keys, bodies, heads);
    commit;
end $$;
CREATE FUNCTION bothends_broker.append_locked(names text[], places integer[], hashes bigint[], keys bytea[], bodies bytea[], heads bytea[]) RETURNS jsonb
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    SET lock_timeout TO '2s'
    AS $_$
declare
    now_history text := history();
    ids int[] := array(select id from topics where name = any(names));
    rolling int[] := array(
        select id from unnest(ids) id, newest(id) n
        where n.history <> now_history or n.closes_at <= clock_timestamp() or n.stored_in is null);
    t topics;
    s segments;
    numbers int[];
    nexts bigint[];
    leapt text[] := '{}';
    reached jsonb := '[]';
begin
    perform from partitions p where p.topic = any(ids) and (p.topic = any(rolling) or (p.topic, p.number) in (
        select o.id, (u.hash % o.partitions)::int from unnest(places, hashes) u (place, hash)
        join topics o on o.name = names[u.place]))
    order by p.topic, p.number for update of p;
    for place in 1 .. cardinality(names) loop
        select * into t from topics where name = names[place] and id = any(ids);
        if not found then
            raise 'it does not exist' using errcode = 'BE001', detail = names[place];
        end if;
        s := newest(t.id);
        if t.id = any(rolling) and (s.history <> now_history or s.closes_at <= clock_timestamp() or s.stored_in is null) then
            leapt := leapt || case when s.history <> now_history then array[t.name] end;
            perform roll(t, now_history);
            s := newest(t.id);
        end if;
        numbers := array(select distinct u.hash % t.partitions from unnest(places, hashes) u (at, hash) where u.at = place);
        nexts := array(
            select greatest(high, s.starts[n + 1]) from unnest(numbers, highs(s, numbers)) with ordinality u (n, high, i)
            order by i);
        execute format(
            'insert into %s select n, next - 1 + row_number() over (partition by n order by i), $1, key, body, head, $11
             from unnest($2, $3, $4, $5, $6) with ordinality u (place, hash, key, body, head, i)
             join unnest($7, $8) e (n, next) on n = hash %% $9 where place = $10', s.stored_in)
        using (extract(epoch from clock_timestamp()) * 1000)::bigint, places, hashes, keys, bodies, heads, numbers, nexts,
            t.partitions, place, t.id;
        reached := reached || (
            select jsonb_agg(jsonb_build_array(t.name, n, t.log, next + added))
            from unnest(numbers, nexts) e (n, next) join (
                select u.hash % t.partitions as n, count(*) as added from unnest(places, hashes) u (at, hash)
                where u.at = place group by 1) c using (n));
        perform pg_notify('bothends_broker', n || ' ' || t.name) from unnest(numbers) n;
    end loop;
    return jsonb_build_array(now_history, leapt, reached);
end $_$;
CREATE FUNCTION bothends_broker.create_topic(topic_name text, count integer, keep_s double precision) RETURNS boolean
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    AS $$
declare
    t topics;
begin
    -- Logical replication copies no sequence, so the ids that it gives may be taken.
    for attempt in 1 .. 100 loop
        insert into topics (id, name, partitions, keep) overriding system value
        select greatest(nextval('topics_id_seq'), max(id) + 1), topic_name, create_topic.count, make_interval(secs => keep_s)
        from topics on conflict do nothing returning * into t;
        if found then
            insert into partitions (topic, number) select t.id, generate_series(0, create_topic.count - 1);
            perform roll(t, history());
            return true;
        elsif exists (select from topics where name = topic_name) then
            return false;
        end if;
    end loop;
    raise 'other sessions are creating topics' using errcode = 'serialization_failure';
end $$;
CREATE FUNCTION bothends_broker.delete_topic(topic_name text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    SET lock_timeout TO '2s'
    AS $_$
declare
    doomed int := (select id from topics where name = topic_name);
    one record;
begin
    perform from partitions where topic = doomed order by number for update;
    perform set_config('bothends_broker.removing', 'on', true);
    for one in select distinct coalesce(stored_in, table_of(s)) as name, stored_in is null as own from segments s
        where topic = doomed order by 1
    loop
        continue when to_regclass(one.name) is null;
        execute format(case when one.own then 'drop table %s' else 'delete from %s where topic = $1' end, one.name) using doomed;
    end loop;
    perform set_config('bothends_broker.removing', '', true);
    delete from topics where id = doomed;
end $_$;
CREATE FUNCTION bothends_broker.disown(of_group text) RETURNS void
    LANGUAGE sql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    AS $$delete from owners where group_name = of_group$$;
CREATE FUNCTION bothends_broker.ends(topic_name text, only_number integer DEFAULT NULL::integer) RETURNS TABLE(low bigint, high bigint)
    LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    AS $$
declare
    t topics := (select o from topics o where name = topic_name);
    numbers int[] := array(
        select number from partitions where topic = t.id and (only_number is null or number = only_number) order by number);
    lows bigint[] := (select follows from segments where topic = t.id and expires_at > now() order by number limit 1);
begin
    if cardinality(numbers) > 0 then
        return query select least(greatest(p.trimmed, coalesce(lows[n + 1], h)), h), h
        from unnest(numbers, highs(newest(t.id), numbers)) u (n, h) join partitions p on p.topic = t.id and p.number = n
        order by n;
    end if;
end $$;
CREATE PROCEDURE bothends_broker.expire()
    LANGUAGE plpgsql
    AS $$ begin
    commit;
    set transaction isolation level read committed;
    perform bothends_broker.expire_locked();
    commit;
end $$;
CREATE FUNCTION bothends_broker.expire_locked() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    SET lock_timeout TO '20ms'
    SET client_min_messages TO 'notice'
    AS $_$
declare
    steps_left int := 20;  -- segments to close, and tables to drop
    rows_left int := 5000;
    gone int;
    s segments;
    one record;
begin
    if not exists (select from pg_constraint where conrelid = 'segments'::regclass and contype = 'f') then
        return;  -- pg_restore is still filling the tables
    end if;
    for s in select * from segments where ends is null and closes_at <= now() order by topic loop
        begin
            perform from partitions where topic = s.topic order by number for update;
            -- After a failover it is the next append that leaps, and tells its relay.
            perform roll(t, s.history) from topics t where t.id = s.topic and (newest(t.id)).number = s.number;
            steps_left := steps_left - 1;
        exception when lock_not_available or disk_full or sqlstate 'BE002' then  -- what follows may make room
            continue;
        end;
        exit when steps_left = 0;
    end loop;

    perform set_config('bothends_broker.removing', 'on', true);
    for one in select stored_in as name, max(expires_at) <= now() as whole from segments group by 1
        having min(expires_at) <= now() and (stored_in is null or not bool_or(expires_at <= now() and ends is null)) order by 1
    loop
        begin
            if to_regclass(one.name) is null then  -- tables of their own go below
                delete from segments where stored_in is not distinct from one.name and expires_at <= now() and ends is not null;
            elsif one.whole then
                execute format('lock table %s', one.name);
                continue when exists (select from segments where stored_in = one.name and (expires_at > now() or ends is null));
                execute format('truncate %s', one.name);
                delete from segments where stored_in = one.name;
            else
                for s in select * from segments where stored_in = one.name and expires_at <= now() and ends is not null
                    order by topic, number for update
                loop
                    execute format(
                        'delete from %1$s where ctid = any(array(
                            select r.ctid from unnest($2, $3) with ordinality e (first, stop, i), lateral (
                                select ctid from %1$s where topic = $1 and partition = i::int - 1
                                and "offset" >= first and "offset" < stop limit $4) r limit $4))', one.name)
                    using s.topic, s.follows, s.ends, rows_left;
                    get diagnostics gone = row_count;
                    rows_left := rows_left - gone;
                    exit when rows_left = 0;
                    delete from segments where topic = s.topic and number = s.number;
                end loop;
            end if;
        exception when lock_not_available then
            continue;
        end;
        exit when rows_left = 0;
    end loop;

    -- A table of one segment that has expired, or that a restore has left. One that is replicated is only emptied.
    for one in
        with unused as materialized (
            select oid, relname from pg_class where relnamespace = 'bothends_broker'::regnamespace and relkind = 'r'
            and relname ~ '^records_\d+_\d+$'
            and 'bothends_broker.' || relname not in (select table_of(g) from segments g where stored_in is null))
        select relname as name, pg_relation_size(oid) > 0 as filled, exists (
            select from pg_publication_tables where schemaname = 'bothends_broker' and tablename = relname) as published
        from unused order by 1
    loop
        continue when one.published and not one.filled;
        begin
            execute format(case when one.published then 'truncate %I' else 'drop table if exists %I' end, one.name);
            steps_left := steps_left - 1;
        exception when lock_not_available then
            continue;
        end;
        exit when steps_left <= 0;
    end loop;
    perform set_config('bothends_broker.removing', '', true);
    if steps_left <= 0 or rows_left = 0 then
        raise notice 'more records have expired' using errcode = 'BE005';
    end if;
end $_$;
SET default_table_access_method = heap;

CREATE TABLE bothends_broker.segments (
    topic integer NOT NULL,
    number integer NOT NULL,
    history text NOT NULL,
    follows bigint[] NOT NULL,
    starts bigint[] NOT NULL,
    ends bigint[],
    closes_at timestamp with time zone NOT NULL,
    expires_at timestamp with time zone NOT NULL,
    stored_in text
);
CREATE FUNCTION bothends_broker.highs(s bothends_broker.segments, numbers integer[]) RETURNS bigint[]
    LANGUAGE plpgsql STABLE
    AS $_$
declare
    its_table text := coalesce(s.stored_in, table_of(s));
    found_highs bigint[];
begin
    if to_regclass(its_table) is null then
        raise 'its table % was dropped', its_table using errcode = 'BE002', detail = (select name from topics where id = s.topic);
    end if;
    execute format(
        'select array_agg(greatest($2[n + 1], (
            select "offset" + 1 from %s where %s and partition = n order by "offset" desc limit 1)) order by i)
         from unnest($1) with ordinality u (n, i)', its_table, case when s.stored_in is null then 'true' else 'topic = $3' end)
    into found_highs using numbers, s.follows, s.topic;
    -- TRUNCATE also empties a table for older snapshots. The end would seem to lie before the positions of consumers.
    if s.expires_at <= clock_timestamp() then
        if (select relfilenode <> pg_relation_filenode(oid) from pg_class where oid = to_regclass(its_table)) then
            raise 'records in % have just expired', its_table using errcode = 'serialization_failure';
        end if;
    end if;
    return found_highs;
end $_$;
CREATE FUNCTION bothends_broker.history() RETURNS text
    LANGUAGE plpgsql
    AS $$
declare
    timeline text;
begin
    begin
        timeline := left(pg_walfile_name(pg_current_wal_lsn()), 8);
    exception when insufficient_privilege or feature_not_supported or object_not_in_prerequisite_state then
        timeline := (select upper(lpad(to_hex(timeline_id), 8, '0')) from pg_control_checkpoint());
    end;
    return concat_ws('/', (select system_identifier from pg_control_system()), timeline, 'bothends_broker.meta'::regclass::oid);
end $$;
CREATE FUNCTION bothends_broker.newest(of_topic integer) RETURNS bothends_broker.segments
    LANGUAGE sql STABLE
    RETURN (SELECT s.*::bothends_broker.segments AS s FROM bothends_broker.segments s WHERE (s.topic = newest.of_topic) ORDER BY s.number DESC LIMIT 1);
CREATE FUNCTION bothends_broker.owner(of_group text, claimant text, adopt boolean) RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    SET lock_timeout TO '2s'
    AS $$
declare
    found_owner text := (select database from owners where group_name = of_group);
begin
    if adopt or found_owner is null then  -- a server that takes no writes still answers a known group
        insert into owners as o values (of_group, claimant)
        on conflict (group_name) do update set database = case when adopt then claimant else o.database end
        returning database into found_owner;
    end if;
    return found_owner;
end $$;
CREATE FUNCTION bothends_broker.read(topic_name text, part integer, wanted bigint, most integer, most_bytes integer) RETURNS TABLE("offset" bigint, at_ms bigint, key bytea, value bytea, headers bytea, log text, low bigint, high bigint, follows bigint, starts bigint, stops bigint)
    LANGUAGE plpgsql STABLE SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    AS $_$
declare
    t topics := (select o from topics o where name = topic_name);
    s segments := (
        select g from segments g where g.topic = t.id and (g.ends is null or g.ends[part + 1] > wanted)
        order by number limit 1);
begin
    select e.low, e.high into low, high from ends(topic_name, part) e;
    if not found then
        return;
    end if;
    select t.log, s.follows[part + 1], s.starts[part + 1], coalesce(s.ends[part + 1], high) into log, follows, starts, stops;
    return next;
    if wanted >= low and wanted < high and to_regclass(coalesce(s.stored_in, table_of(s))) is not null then
        -- A range and no LIMIT: without statistics of a new table, the server would sort the whole backlog for each page.
        return query execute format(
            'select "offset", at_ms, key, value, headers, null::text, null::bigint, null::bigint, null::bigint, null::bigint,
                null::bigint
             from (select *, sum(coalesce(length(key), 0) + coalesce(length(value), 0) + length(headers)) over (
                    order by "offset" rows between unbounded preceding and 1 preceding) as before
                from %1$s where %2$s and partition = $1 and "offset" >= $2 and "offset" < least($5, $3 + (
                    select "offset" from %1$s where %2$s and partition = $1 and "offset" >= $2 order by 1 limit 1))) r
             where coalesce(before, 0) < $4 order by "offset"',
            coalesce(s.stored_in, table_of(s)), case when s.stored_in is null then 'true' else 'topic = $6' end)
        using part, wanted, most, most_bytes, stops, t.id;
    end if;
end $_$;
CREATE FUNCTION bothends_broker.refuse_change() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ begin
    if current_setting('bothends_broker.removing', true) = 'on' then
        return null;
    end if;
    raise 'the records of a topic cannot be changed or deleted, since their offsets would be given out again'
        using hint = 'they expire with the retention of their topic';
end $$;
CREATE TABLE bothends_broker.topics (
    id integer NOT NULL,
    name text NOT NULL,
    log text DEFAULT replace((gen_random_uuid())::text, '-'::text, ''::text) NOT NULL,
    partitions integer NOT NULL,
    keep interval
);
CREATE FUNCTION bothends_broker.roll(t bothends_broker.topics, now_history text) RETURNS void
    LANGUAGE plpgsql
    AS $$
declare
    old segments := newest(t.id);
    latest timestamptz := clock_timestamp() + coalesce(t.keep / 7, interval '720 hours');
    s segments;
begin
    s.topic := t.id;
    s.number := coalesce(old.number, 0) + 1;
    s.history := now_history;
    s.follows := case when old.number is null then array_fill(0::bigint, array[t.partitions])
        else highs(old, array(select generate_series(0, t.partitions - 1))) end;
    s.starts := array(
        select case when old.history <> now_history
            then greatest(greatest(high, start) + 1000000000, (extract(epoch from clock_timestamp()) * 1000000)::bigint)
            else greatest(high, start) end
        from unnest(s.follows, old.starts) with ordinality u (high, start, i) order by i);
    s.closes_at := coalesce((
        select max(g.closes_at) from segments g join topics o on o.id = g.topic
        where o.keep is not distinct from t.keep and g.closes_at > clock_timestamp() and g.closes_at <= latest), latest);
    s.expires_at := coalesce(s.closes_at + t.keep, 'infinity');
    s.stored_in := (
        select one from generate_series(1, 10) n cross join concat('bothends_broker.records_', n) one
        left join (select stored_in, max(expires_at) as last from segments group by 1) used on stored_in = one
        order by to_regclass(one) is null, last is distinct from s.expires_at, last desc nulls first, n limit 1);
    update segments set ends = s.follows where topic = t.id and number = old.number;
    insert into segments select s.*;
end $$;
CREATE FUNCTION bothends_broker.table_of(s bothends_broker.segments) RETURNS text
    LANGUAGE plpgsql STABLE
    AS $$ begin
    if s.stored_in is not null then
        raise 'its tables have just been upgraded' using errcode = 'serialization_failure';
    end if;
    return 'bothends_broker.records_' || s.topic::text || '_' || s.number::text;
end $$;
CREATE FUNCTION bothends_broker.topic(topic_name text) RETURNS TABLE(log text, partitions integer, keep_s double precision)
    LANGUAGE sql STABLE SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    AS $$select log, partitions, extract(epoch from keep)::float8 from topics where name = topic_name$$;
CREATE FUNCTION bothends_broker.trim_partition(topic_name text, part integer, before bigint) RETURNS void
    LANGUAGE sql SECURITY DEFINER
    SET search_path TO 'bothends_broker', 'pg_temp'
    SET lock_timeout TO '2s'
    AS $$
    update partitions set trimmed = greatest(trimmed, least(before, (select high from ends(topic_name, part))))
    where topic = (select id from topics where name = topic_name) and number = part
$$;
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
CREATE TABLE bothends_broker.meta (
    format integer NOT NULL,
    id text NOT NULL
);
CREATE TABLE bothends_broker.owners (
    group_name text NOT NULL,
    database text NOT NULL
);
CREATE TABLE bothends_broker.partitions (
    topic integer NOT NULL,
    number integer NOT NULL,
    trimmed bigint DEFAULT 0 NOT NULL
);
CREATE TABLE bothends_broker.records_1 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_10 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_2 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_3 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_4 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_5 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_6 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_7 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_8 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
CREATE TABLE bothends_broker.records_9 (
    partition integer NOT NULL,
    "offset" bigint NOT NULL,
    at_ms bigint NOT NULL,
    key bytea,
    value bytea,
    headers bytea NOT NULL,
    topic integer NOT NULL
);
ALTER TABLE bothends_broker.topics ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME bothends_broker.topics_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.auth_group (
    id integer NOT NULL,
    name character varying(150) NOT NULL
);
ALTER TABLE public.auth_group ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_group_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.auth_group_permissions (
    id bigint NOT NULL,
    group_id integer NOT NULL,
    permission_id integer NOT NULL
);
ALTER TABLE public.auth_group_permissions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_group_permissions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.auth_permission (
    id integer NOT NULL,
    name character varying(255) NOT NULL,
    content_type_id integer NOT NULL,
    codename character varying(100) NOT NULL
);
ALTER TABLE public.auth_permission ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_permission_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.auth_user (
    id integer NOT NULL,
    password character varying(128) NOT NULL,
    last_login timestamp with time zone,
    is_superuser boolean NOT NULL,
    username character varying(150) NOT NULL,
    first_name character varying(150) NOT NULL,
    last_name character varying(150) NOT NULL,
    email character varying(254) NOT NULL,
    is_staff boolean NOT NULL,
    is_active boolean NOT NULL,
    date_joined timestamp with time zone NOT NULL
);
CREATE TABLE public.auth_user_groups (
    id bigint NOT NULL,
    user_id integer NOT NULL,
    group_id integer NOT NULL
);
ALTER TABLE public.auth_user_groups ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_user_groups_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
ALTER TABLE public.auth_user ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_user_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.auth_user_user_permissions (
    id bigint NOT NULL,
    user_id integer NOT NULL,
    permission_id integer NOT NULL
);
ALTER TABLE public.auth_user_user_permissions ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.auth_user_user_permissions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.django_content_type (
    id integer NOT NULL,
    app_label character varying(100) NOT NULL,
    model character varying(100) NOT NULL
);
ALTER TABLE public.django_content_type ALTER COLUMN id ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME public.django_content_type_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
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
CREATE TABLE public.handled (
    n integer NOT NULL,
    key text,
    name text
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
INSERT INTO bothends.blocked_keys VALUES (2, 'depot.tasks.default', false, '\x30316132666332662d313737362d373036632d616663612d356430373935393465376436', 'retrying', '2027-01-09 20:41:16.009167+00', 1799527275225397, NULL, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.43789+00', NULL, NULL);
INSERT INTO bothends.blocked_keys VALUES (1, 'depot.parcels', true, '\x62', 'retrying', '2027-01-09 20:41:15.96049+00', 1799527275230776, NULL, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.451635+00', NULL, NULL);
INSERT INTO bothends.consumer_hours VALUES (1, 499868, 7, 0, 0);
INSERT INTO bothends.consumer_hours VALUES (2, 499868, 5, 0, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (1, 'depot.shelves', 'depot.shelves', '[]', '7728910494151335538/18239/"bothends"', 'depot', 'team-depot', '2027-01-09 20:41:14.302839+00', 'earliest', '["depot.parcels"]', '658a986f2398468eacf8c6dd82869cef', '{"depot.parcels": "5d56932f2fc84224bc665f5afd765fad"}', false, false, '2027-01-09 20:41:15.87572+00', 2, 0);
INSERT INTO bothends.consumers OVERRIDING SYSTEM VALUE VALUES (2, 'depot.tasks.default', 'depot.tasks.default', '[]', '7728910494151335538/18239/"bothends"', 'depot', 'team-depot', '2027-01-09 20:41:14.302967+00', 'earliest', '["depot.tasks.default"]', '658a986f2398468eacf8c6dd82869cef', '{"depot.tasks.default": "01b37d3b0e9c4d9ab5c8d3dafb5c3594"}', false, false, '2027-01-09 20:41:15.879042+00', 1, 0);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (1, 0, 1, '841f0c5705143e75', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (2, 499868, 1, '841f0c5705143e75', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (3, 0, 2, '9f671cbbacbc917e', 1);
INSERT INTO bothends.dead_counts OVERRIDING SYSTEM VALUE VALUES (4, 499868, 2, '9f671cbbacbc917e', 1);
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (1, 1, 'team-depot', 'open', 'permanent', '841f0c5705143e75', 'Permanent: never', 'depot', '01a2fc2f-1771-70ef-ad34-743a4cdfd721', 'depot.parcel', '\xff39754d9c652b701d49975cbd3b27d6595b5c8f58abba2020dbdd66d2915f1e', NULL, 'depot.parcels', '5d56932f2fc84224bc665f5afd765fad', 1, 3, 1799527274377, true, '\x63', '\x63', 3, '\x7b226b6579223a2263222c226e616d65223a22646561642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737312d373065662d616433342d37343361346364666437323192a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335333538305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40163', 1, 0, 0, '[{"at": "2027-01-09T20:41:14.449Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 68, in write\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:14.456343+00', '2027-01-09 20:41:14.456343+00');
INSERT INTO bothends.dead_letters OVERRIDING SYSTEM VALUE VALUES (2, 2, 'team-depot', 'open', 'permanent', '9f671cbbacbc917e', 'Permanent: never', 'depot', '01a2fc2f-1779-71f0-954f-ba6402933f20', 'django.task', '\xf2ca880184033f63bf9762d3fb135da4ac3575c7954a9f83d877d6dbc4db4119', NULL, 'depot.tasks.default', '01b37d3b0e9c4d9ab5c8d3dafb5c3594', 1, 1, 1799527274378, false, '\x30316132666332662d313737392d373166302d393534662d626136343032393333663230', NULL, 4, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646561642d32225d2c226b7761726773223a7b226b6579223a22646561642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737392d373166302d393534662d62613634303239333366323092a963655f736f75726365c4056465706f7492a763655f74797065c40b646a616e676f2e7461736b92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3336313337365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92aa63655f7375626a656374c42774657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c', 1, 0, 0, '[{"at": "2027-01-09T20:41:14.454Z", "attempt": 1, "error": "Permanent: never", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 68, in write\n    raise Permanent(\"never\")\nbothends.errors.Permanent: never\n"}]', '2027-01-09 20:41:14.460609+00', '2027-01-09 20:41:14.460609+00');
INSERT INTO bothends.delayed VALUES (8, 8, '01a2fc2f-1779-71f0-954f-ba64ba36898c', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b2264656c617965642d31225d2c226b7761726773223a7b226b6579223a2264656c617965642d31227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:14.361859Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, '2125-08-03 20:41:14.361773+00');
INSERT INTO bothends.group_positions VALUES ('depot.shelves', '5d56932f2fc84224bc665f5afd765fad', 0, 'depot.parcels', 3, 3, '14755dee84b14a98af528c46b7c663f6');
INSERT INTO bothends.group_positions VALUES ('depot.shelves.bothends-manifests', '2140f0d860b046889f503f371788daeb', 0, 'depot.parcels.bothends-manifests', 3, 2, '70d1c9e70bf14608baf002879f32df50');
INSERT INTO bothends.group_positions VALUES ('depot.shelves', '5d56932f2fc84224bc665f5afd765fad', 1, 'depot.parcels', 4, 3, '14755dee84b14a98af528c46b7c663f6');
INSERT INTO bothends.group_positions VALUES ('depot.tasks.default', '01b37d3b0e9c4d9ab5c8d3dafb5c3594', 0, 'depot.tasks.default', 1, 2, '3804b9974bd341deb4f65dbf0c87dd84');
INSERT INTO bothends.group_positions VALUES ('depot.tasks.default', '01b37d3b0e9c4d9ab5c8d3dafb5c3594', 1, 'depot.tasks.default', 2, 2, '3804b9974bd341deb4f65dbf0c87dd84');
INSERT INTO bothends.group_positions VALUES ('depot.tasks.default.bothends-manifests', '6e200e9775e94496b38b5d8b787e87c8', 0, 'depot.tasks.default.bothends-manifests', 1, 2, 'f84628ca9c6c4a1f8ff584ea62b48904');
INSERT INTO bothends.inbox VALUES (2, 'depot', '01a2fc2f-1773-72ef-a95d-a1fbbf6dad5a', 'p', '\x462f81f8ed0d971e277a656fa82fbe5eb7b58a2589cca841daf0a9077375ece3', '2027-01-09 20:41:14.438869+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'depot', '01a2fc2f-176d-7229-9129-3f28dda0fe70', 'p', '\x8750ff657001928523459a91a158c6626ee4164493168eb8d650ee3c0e3ec015', '2027-01-09 20:41:14.43923+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'depot', '01a2fc2f-1776-706c-afca-5d079594e7d6', 'k', '\x58f80105e5f16ceb32b6fc047e4f136389fe813523da9e5926b696fdeacdef6d', '2027-01-09 20:41:14.440533+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'depot', '01a2fc2f-1770-7205-bf69-c1af7fb51da9', 'k', '\xccb82096c0d08415d1776142cd7e627a4ff3775137e51470cf7fa7197aec906c', '2027-01-09 20:41:14.453506+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'depot', '01a2fc2f-1771-70ef-ad34-743a4cdfd721', 'd', '\xff39754d9c652b701d49975cbd3b27d6595b5c8f58abba2020dbdd66d2915f1e', '2027-01-09 20:41:14.456494+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (2, 'depot', '01a2fc2f-1779-71f0-954f-ba6402933f20', 'd', '\xf2ca880184033f63bf9762d3fb135da4ac3575c7954a9f83d877d6dbc4db4119', '2027-01-09 20:41:14.460659+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'depot', '01a2fc2f-1770-7205-bf69-c1af863dfa16', 'k', '\xe50655cb233fc0b0eb693d0667c933df73ba7305d8898a7f438ef8425413112e', '2027-01-09 20:41:14.460858+00', NULL, NULL, NULL);
INSERT INTO bothends.inbox VALUES (1, 'depot', '01a2fc2f-1ac7-7081-8b63-d70c3b60d15f', 'p', '\x06381d229db50714c8e2846b8734e809a21c3a45d8f83f3944bae3e7e614835e', '2027-01-09 20:41:15.274709+00', NULL, NULL, NULL);
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (1, 'depot', 'depot.parcels', 1799527274.378822, 4, 629, 1, 1, '\x7b226465706f742e70617263656c223a5b2230316132666332662d313736642d373232392d393132392d336632386464613066653730222c2230316132666332662d313737302d373230352d626636392d633161663766623531646139222c2230316132666332662d313737302d373230352d626636392d633161663836336466613136222c2230316132666332662d313737312d373065662d616433342d373433613463646664373231225d7d', '\x949e000100c42430316132666332662d313736642d373232392d393132392d336632386464613066653730a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40161c41b7b226b6579223a2261222c226e616d65223a22646f6e652d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3334393831375a01c0c09e000200c42430316132666332662d313737302d373230352d626636392d633161663766623531646139a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40162c41d7b226b6579223a2262222c226e616d65223a227061726b65642d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3335323037375a01c0c09e000300c42430316132666332662d313737302d373230352d626636392d633161663836336466613136a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40162c41d7b226b6579223a2262222c226e616d65223a22626568696e642d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3335323733365a01c0c09e010400c42430316132666332662d313737312d373065662d616433342d373433613463646664373231a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40163c41b7b226b6579223a2263222c226e616d65223a22646561642d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3335333538305a01c0c0');
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (2, 'depot', 'depot.tasks.default', 1799527274.378822, 3, 1055, 1, 1, '\x7b22646a616e676f2e7461736b223a5b2230316132666332662d313737332d373265662d613935642d613166626266366461643561222c2230316132666332662d313737362d373036632d616663612d356430373935393465376436222c2230316132666332662d313737392d373166302d393534662d626136343032393333663230225d7d', '\x939e010500c42430316132666332662d313737332d373265662d613935642d613166626266366461643561a56465706f74ab646a616e676f2e7461736bb36465706f742e7461736b732e64656661756c74c0c4a47b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646f6e652d32225d2c226b7761726773223a7b226b6579223a22646f6e652d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3335353037365a01d9357b227375626a656374223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c227dc09e010600c42430316132666332662d313737362d373036632d616663612d356430373935393465376436a56465706f74ab646a616e676f2e7461736bb36465706f742e7461736b732e64656661756c74c0c4a87b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b227061726b65642d32225d2c226b7761726773223a7b226b6579223a227061726b65642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3335383939335a01d9357b227375626a656374223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c227dc09e010700c42430316132666332662d313737392d373166302d393534662d626136343032393333663230a56465706f74ab646a616e676f2e7461736bb36465706f742e7461736b732e64656661756c74c0c4a47b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646561642d32225d2c226b7761726773223a7b226b6579223a22646561642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3336313337365a01d9357b227375626a656374223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c227dc0');
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (3, 'depot', 'depot.parcels', 1799527274.908728, 2, 313, 2, 1, '\x7b226465706f742e70617263656c223a5b2230316132666332662d313938652d373330342d396631362d316164656661396664346438222c2230316132666332662d313939302d373031362d386361612d353636343962633431316237225d7d', '\x929e010b00c42430316132666332662d313938652d373330342d396631362d316164656661396664346438a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40164c41b7b226b6579223a2264222c226e616d65223a226c6f73742d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3839343933335a01c0c09e010c00c42430316132666332662d313939302d373031362d386361612d353636343962633431316237a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40165c41b7b226b6579223a2265222c226e616d65223a226c6f73742d32227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31342e3839363238345a01c0c0');
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (4, 'depot', 'depot.parcels', 1799527275.224876, 1, 163, 3, 1, '\x7b226465706f742e70617263656c223a5b2230316132666332662d316163372d373038312d386236332d643730633362363064313566225d7d', '\x919e010e00c42430316132666332662d316163372d373038312d386236332d643730633362363064313566a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40165c4217b226b6579223a2265222c226e616d65223a226f76657274616b696e672d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31352e3230373539375a01c0c0');
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (5, 'depot', 'depot.parcels', 1799527275.987607, 2, 317, 4, 1, '\x7b226465706f742e70617263656c223a5b2230316132666332662d316463332d373130632d623438622d393936633061623733383164222c2230316132666332662d316463342d373261622d613130372d623433353166653031333562225d7d', '\x929e001000c42430316132666332662d316463332d373130632d623438622d393936633061623733383164a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40161c41d7b226b6579223a2261222c226e616d65223a22756e726561642d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31352e3937313334325a01c0c09e001100c42430316132666332662d316463342d373261622d613130372d623433353166653031333562a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40162c41d7b226b6579223a2262222c226e616d65223a22756e726561642d32227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31352e3937323439385a01c0c0');
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (6, 'depot', 'depot.tasks.default', 1799527275.987607, 1, 355, 2, 1, '\x7b22646a616e676f2e7461736b223a5b2230316132666332662d316463352d373261392d623132662d376566376361623536616234225d7d', '\x919e011200c42430316132666332662d316463352d373261392d623132662d376566376361623536616234a56465706f74ab646a616e676f2e7461736bb36465706f742e7461736b732e64656661756c74c0c4a87b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22756e726561642d33225d2c226b7761726773223a7b226b6579223a22756e726561642d33227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31352e3937333031315a01d9357b227375626a656374223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c227dc0');
INSERT INTO bothends.kept OVERRIDING SYSTEM VALUE VALUES (7, 'depot', 'depot.parcels', 1799527276.225561, 1, 161, NULL, 0, '\x7b226465706f742e70617263656c223a5b2230316132666332662d316562332d373164322d613532352d613163356338373136316631225d7d', '\x919e011500c42430316132666332662d316562332d373164322d613532352d613163356338373136316631a56465706f74ac6465706f742e70617263656cad6465706f742e70617263656c73c40161c41f7b226b6579223a2261222c226e616d65223a22756e6c69737465642d31227db06170706c69636174696f6e2f6a736f6ec41b323032372d30312d30395432303a34313a31362e3231313936385a01c0c0');
INSERT INTO bothends.kept_topics VALUES ('depot', 'depot.parcels', 'fc785b6b62a84bf2', 1799527274.378822, 4, 4, 1799527276.023967, 1799527276.023967, false);
INSERT INTO bothends.kept_topics VALUES ('depot', 'depot.tasks.default', '72fead3b16214170', 1799527274.378822, 2, 2, 1799527276.023967, 1799527276.023967, false);
INSERT INTO bothends.manifests OVERRIDING SYSTEM VALUE VALUES (3, 1, 2, 2, 1799527274.908728, 2, true, '\x5b5b313739393532373237342e3930383732382c7b226465706f742e70617263656c223a5b2230316132666332662d313938652d373330342d396631362d316164656661396664346438222c2230316132666332662d313939302d373031362d386361612d353636343962633431316237225d7d5d5d');
INSERT INTO bothends.meta VALUES ('schema_version', '14');
INSERT INTO bothends.meta VALUES ('oldest_code', '1');
INSERT INTO bothends.meta VALUES ('answers:1:depot.parcels', '1799527274.30566 [{"depot.parcel": ["declare.<locals>.shelve", 1799527274.304353, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('answers:2:depot.tasks.default', '1799527274.305693 [{"django.task": ["Backend._handler.<locals>.run_task", 1799527274.304419, -1.0, -1.0, -1.0, null]}, true, -1.0]');
INSERT INTO bothends.meta VALUES ('added:1:depot.parcel', '1799527274.306795');
INSERT INTO bothends.meta VALUES ('added:2:django.task', '1799527274.306843');
INSERT INTO bothends.meta VALUES ('start:1:5169f07455b3494a936d31f9a92040d3', '1799527274.310305');
INSERT INTO bothends.meta VALUES ('start:2:99041a017a5d4997808ef3f653fe4ecd', '1799527274.310541');
INSERT INTO bothends.meta VALUES ('cluster', '7728910494151335538/00000001/18239');
INSERT INTO bothends.meta VALUES ('outbox table', '18365');
INSERT INTO bothends.meta VALUES ('broker', 'postgresql:658a986f2398468eacf8c6dd82869cef');
INSERT INTO bothends.meta VALUES ('publish depot', '{"attempts": 10, "first_s": 1.0, "factor": 2.0, "cap_s": 300.0, "then": "hold"}');
INSERT INTO bothends.meta VALUES ('reads:1:depot.parcels', '1799527274.395416 [false, 1799527274.395196, -1.0]');
INSERT INTO bothends.meta VALUES ('reads:2:depot.tasks.default', '1799527274.395461 [false, 1799527274.395196, -1.0]');
INSERT INTO bothends.meta VALUES ('notice:9f671cbbacbc917e', '1799527274.472503 []');
INSERT INTO bothends.meta VALUES ('handler:1:depot.parcel declare.<locals>.shelve', '1799527275.178477');
INSERT INTO bothends.meta VALUES ('handler:2:django.task Backend._handler.<locals>.run_task', '1799527275.178526');
INSERT INTO bothends.meta VALUES ('start:2:f5d7bfcc1d434c3e9bab5b80cb107c6c', '1799527275.185105');
INSERT INTO bothends.meta VALUES ('start:1:523f4d6d133a4c72967182a238c89ddd', '1799527275.186218');
INSERT INTO bothends.meta VALUES ('address:2:7728910494151335538/18239/"bothends" postgresql://127.0.0.1:24315/bothends_test_43e3b0d811db', '1799527275.186253');
INSERT INTO bothends.meta VALUES ('address:1:7728910494151335538/18239/"bothends" postgresql://127.0.0.1:24315/bothends_test_43e3b0d811db', '1799527275.186957');
INSERT INTO bothends.meta VALUES ('received:1:depot.parcel', '1799527275.876419');
INSERT INTO bothends.meta VALUES ('handles:1:depot-1 (b8a374), process 8103', '1799527275.878101 [["depot.parcel"], true, 1799527274.308927]');
INSERT INTO bothends.meta VALUES ('received:2:django.task', '1799527275.8794');
INSERT INTO bothends.meta VALUES ('handles:2:depot-1 (b8a374), process 8103', '1799527275.880334 [["django.task"], true, 1799527274.308953]');
INSERT INTO bothends.meta VALUES ('keep:depot', '[315360000.0, true, 0.0, 1799527276.205925]');
INSERT INTO bothends.outbox_0 VALUES (1, '1385', '01a2fc2f-176d-7229-9129-3f28dda0fe70', 'depot', 'depot.parcel', 'depot.parcels', '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31227d', 'application/json', '2027-01-09T20:41:14.349817Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (2, '1385', '01a2fc2f-1770-7205-bf69-c1af7fb51da9', 'depot', 'depot.parcel', 'depot.parcels', '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31227d', 'application/json', '2027-01-09T20:41:14.352077Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (3, '1385', '01a2fc2f-1770-7205-bf69-c1af863dfa16', 'depot', 'depot.parcel', 'depot.parcels', '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31227d', 'application/json', '2027-01-09T20:41:14.352736Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (4, '1385', '01a2fc2f-1771-70ef-ad34-743a4cdfd721', 'depot', 'depot.parcel', 'depot.parcels', '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d31227d', 'application/json', '2027-01-09T20:41:14.353580Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (5, '1385', '01a2fc2f-1773-72ef-a95d-a1fbbf6dad5a', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646f6e652d32225d2c226b7761726773223a7b226b6579223a22646f6e652d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:14.355076Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (6, '1385', '01a2fc2f-1776-706c-afca-5d079594e7d6', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b227061726b65642d32225d2c226b7761726773223a7b226b6579223a227061726b65642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:14.358993Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (7, '1385', '01a2fc2f-1779-71f0-954f-ba6402933f20', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646561642d32225d2c226b7761726773223a7b226b6579223a22646561642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:14.361376Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (8, '1385', '01a2fc2f-1779-71f0-954f-ba64ba36898c', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b2264656c617965642d31225d2c226b7761726773223a7b226b6579223a2264656c617965642d31227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:14.361859Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, '2125-08-03 20:41:14.361773+00');
INSERT INTO bothends.outbox_0 VALUES (9, '1400', '01a2fc2f-179b-72ad-9099-f76cfbdb8b00', 'depot', 'bothends.manifest', 'depot.parcels.bothends-manifests', '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a312c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237342e3337383832322c2273656e74223a313739393532373237342e3339343730312c227061676573223a5b5b313739393532373237342e3337383832322c7b226465706f742e70617263656c223a5b2230316132666332662d313736642d373232392d393132392d336632386464613066653730222c2230316132666332662d313737302d373230352d626636392d633161663766623531646139222c2230316132666332662d313737302d373230352d626636392d633161663836336466613136222c2230316132666332662d313737312d373065662d616433342d373433613463646664373231225d7d5d5d2c2277686f6c65223a302e307d', 'application/json', '2027-01-09T20:41:14.394Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (10, '1408', '01a2fc2f-17c3-7084-90ee-aaf2090fd049', 'depot', 'bothends.manifest', 'depot.tasks.default.bothends-manifests', '\x37326665616433623136323134313730', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e7461736b732e64656661756c74222c226f7574626f78223a2237326665616433623136323134313730222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a312c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237342e3337383832322c2273656e74223a313739393532373237342e3433323430392c227061676573223a5b5b313739393532373237342e3337383832322c7b22646a616e676f2e7461736b223a5b2230316132666332662d313737332d373265662d613935642d613166626266366461643561222c2230316132666332662d313737362d373036632d616663612d356430373935393465376436222c2230316132666332662d313737392d373166302d393534662d626136343032393333663230225d7d5d5d2c2277686f6c65223a302e307d', 'application/json', '2027-01-09T20:41:14.432Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (11, '1459', '01a2fc2f-198e-7304-9f16-1adefa9fd4d8', 'depot', 'depot.parcel', 'depot.parcels', '\x64', '\x7b226b6579223a2264222c226e616d65223a226c6f73742d31227d', 'application/json', '2027-01-09T20:41:14.894933Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (12, '1459', '01a2fc2f-1990-7016-8caa-56649bc411b7', 'depot', 'depot.parcel', 'depot.parcels', '\x65', '\x7b226b6579223a2265222c226e616d65223a226c6f73742d32227d', 'application/json', '2027-01-09T20:41:14.896284Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (13, '1464', '01a2fc2f-19c3-709f-8b9d-46325e52b742', 'depot', 'bothends.manifest', 'depot.parcels.bothends-manifests', '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a322c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237342e3930383732382c2273656e74223a313739393532373237342e39343638372c227061676573223a5b5b313739393532373237342e3930383732382c7b226465706f742e70617263656c223a5b2230316132666332662d313938652d373330342d396631362d316164656661396664346438222c2230316132666332662d313939302d373031362d386361612d353636343962633431316237225d7d5d5d2c2277686f6c65223a302e307d', 'application/json', '2027-01-09T20:41:14.946Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (14, '1483', '01a2fc2f-1ac7-7081-8b63-d70c3b60d15f', 'depot', 'depot.parcel', 'depot.parcels', '\x65', '\x7b226b6579223a2265222c226e616d65223a226f76657274616b696e672d31227d', 'application/json', '2027-01-09T20:41:15.207597Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (15, '1496', '01a2fc2f-1ae0-734a-803b-73bb456e0697', 'depot', 'bothends.manifest', 'depot.parcels.bothends-manifests', '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a332c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237352e3232343837362c2273656e74223a313739393532373237352e3233313530312c227061676573223a5b5b313739393532373237352e3232343837362c7b226465706f742e70617263656c223a5b2230316132666332662d316163372d373038312d386236332d643730633362363064313566225d7d5d5d2c2277686f6c65223a302e307d', 'application/json', '2027-01-09T20:41:15.231Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (16, '1545', '01a2fc2f-1dc3-710c-b48b-996c0ab7381d', 'depot', 'depot.parcel', 'depot.parcels', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31227d', 'application/json', '2027-01-09T20:41:15.971342Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (17, '1545', '01a2fc2f-1dc4-72ab-a107-b4351fe0135b', 'depot', 'depot.parcel', 'depot.parcels', '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32227d', 'application/json', '2027-01-09T20:41:15.972498Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (18, '1545', '01a2fc2f-1dc5-72a9-b12f-7ef7cab56ab4', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22756e726561642d33225d2c226b7761726773223a7b226b6579223a22756e726561642d33227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:15.973011Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (19, '1551', '01a2fc2f-1df9-7371-8503-168444b98778', 'depot', 'bothends.manifest', 'depot.parcels.bothends-manifests', '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a342c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237352e3938373630372c2273656e74223a313739393532373237362e3032353830382c227061676573223a5b5b313739393532373237352e3938373630372c7b226465706f742e70617263656c223a5b2230316132666332662d316463332d373130632d623438622d393936633061623733383164222c2230316132666332662d316463342d373261622d613130372d623433353166653031333562225d7d5d5d2c2277686f6c65223a302e307d', 'application/json', '2027-01-09T20:41:16.025Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (20, '1553', '01a2fc2f-1dfa-738e-87c6-788f8a68c2a1', 'depot', 'bothends.manifest', 'depot.tasks.default.bothends-manifests', '\x37326665616433623136323134313730', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e7461736b732e64656661756c74222c226f7574626f78223a2237326665616433623136323134313730222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a322c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237352e3938373630372c2273656e74223a313739393532373237362e3032363534322c227061676573223a5b5b313739393532373237352e3938373630372c7b22646a616e676f2e7461736b223a5b2230316132666332662d316463352d373261392d623132662d376566376361623536616234225d7d5d5d2c2277686f6c65223a302e307d', 'application/json', '2027-01-09T20:41:16.026Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (21, '1562', '01a2fc2f-1eb3-71d2-a525-a1c5c87161f1', 'depot', 'depot.parcel', 'depot.parcels', '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e6c69737465642d31227d', 'application/json', '2027-01-09T20:41:16.211968Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (22, '1567', '01a2fc2f-1ef6-7056-b3bc-99df6dcbe32d', 'depot', 'depot.parcel', 'depot.parcels', '\x61', '\x7b226b6579223a2261222c226e616d65223a2277616974696e672d31227d', 'application/json', '2027-01-09T20:41:16.278030Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (23, '1567', '01a2fc2f-1ef6-7056-b3bc-99e013cc4c9a', 'depot', 'depot.parcel', 'depot.parcels', '\x62', '\x7b226b6579223a2262222c226e616d65223a2277616974696e672d32227d', 'application/json', '2027-01-09T20:41:16.278828Z', 1, NULL, NULL, NULL);
INSERT INTO bothends.outbox_0 VALUES (24, '1567', '01a2fc2f-1ef7-7149-aa68-ac8cf7f96adf', 'depot', 'django.task', 'depot.tasks.default', NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b2277616974696e672d33225d2c226b7761726773223a7b226b6579223a2277616974696e672d33227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', 'application/json', '2027-01-09T20:41:16.279352Z', 1, '{"subject":"tests.releases.stored.depot.tasks.label"}', NULL, NULL);
INSERT INTO bothends.parked VALUES (1, 'depot.parcels', true, '\x62', 5, 'depot', '01a2fc2f-1770-7205-bf69-c1af863dfa16', 'depot.parcel', '\xe50655cb233fc0b0eb693d0667c933df73ba7305d8898a7f438ef8425413112e', '5d56932f2fc84224bc665f5afd765fad', 1, 2, 1799527274377, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737302d373230352d626636392d63316166383633646661313692a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335323733365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40162', 0, 0, 0, NULL, 'behind', '', '[]', '2027-01-09 20:41:14.460823+00');
INSERT INTO bothends.parked VALUES (1, 'depot.parcels', true, '\x62', 2, 'depot', '01a2fc2f-1770-7205-bf69-c1af7fb51da9', 'depot.parcel', '\xccb82096c0d08415d1776142cd7e627a4ff3775137e51470cf7fa7197aec906c', '5d56932f2fc84224bc665f5afd765fad', 1, 1, 1799527274377, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737302d373230352d626636392d63316166376662353164613992a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335323037375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40162', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-09T20:41:14.445Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:15.245Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:15.734Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 74, in shelve\n    write(parcel.key, parcel.name, None if DJANGO else ctx.connection)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "8f558a11f10fdbc3"}]', '2027-01-09 20:41:14.453388+00');
INSERT INTO bothends.parked VALUES (2, 'depot.tasks.default', false, '\x30316132666332662d313737362d373036632d616663612d356430373935393465376436', 1, 'depot', '01a2fc2f-1776-706c-afca-5d079594e7d6', 'django.task', '\x58f80105e5f16ceb32b6fc047e4f136389fe813523da9e5926b696fdeacdef6d', '01b37d3b0e9c4d9ab5c8d3dafb5c3594', 0, 0, 1799527274378, NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b227061726b65642d32225d2c226b7761726773223a7b226b6579223a227061726b65642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737362d373036632d616663612d35643037393539346537643692a963655f736f75726365c4056465706f7492a763655f74797065c40b646a616e676f2e7461736b92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335383939335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92aa63655f7375626a656374c42774657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c', 3, 0, 0, NULL, 'handler_error', 'RuntimeError: not now', '[{"at": "2027-01-09T20:41:14.427Z", "attempt": 1, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:15.235Z", "attempt": 2, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n"}, {"at": "2027-01-09T20:41:15.729Z", "attempt": 3, "error": "RuntimeError: not now", "traceback": "Traceback (most recent call last):\n  File \"/opt/python/lib/python3.15/site-packages/django/tasks/base.py\", line 134, in call\n    return self.func(*args, **kwargs)\n  File \"/opt/bothends/tests/releases/stored/depot/tasks.py\", line 15, in label\n    app.write(key, name)\n  File \"/opt/bothends/tests/releases/stored/depot/app.py\", line 66, in write\n    raise RuntimeError(\"not now\")\nRuntimeError: not now\n", "reason": "handler_error", "fingerprint": "52a5466cf9e2917e"}]', '2027-01-09 20:41:14.44035+00');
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
INSERT INTO bothends.relay_progress_0 VALUES (1, 1, -1, 8, '1388:1388:', 7, '2027-01-09 20:41:14.379574+00');
INSERT INTO bothends.relay_progress_0 VALUES (2, 1, -1, 10, '1404:1413:1404', 2, '2027-01-09 20:41:14.443842+00');
INSERT INTO bothends.relay_progress_0 VALUES (3, 2, -1, 12, '1460:1460:', 2, '2027-01-09 20:41:14.909206+00');
INSERT INTO bothends.relay_progress_0 VALUES (4, 2, -1, 13, '1466:1466:', 1, '2027-01-09 20:41:14.949801+00');
INSERT INTO bothends.relay_progress_0 VALUES (5, 3, -1, 14, '1484:1484:', 1, '2027-01-09 20:41:15.225384+00');
INSERT INTO bothends.relay_progress_0 VALUES (6, 3, -1, 15, '1498:1498:', 1, '2027-01-09 20:41:15.239442+00');
INSERT INTO bothends.relay_progress_0 VALUES (7, 4, -1, 18, '1546:1546:', 3, '2027-01-09 20:41:15.987985+00');
INSERT INTO bothends.relay_progress_0 VALUES (8, 4, -1, 20, '1555:1555:', 2, '2027-01-09 20:41:16.029798+00');
INSERT INTO bothends.relay_progress_0 VALUES (9, 5, -1, 21, '1563:1563:', 1, '2027-01-09 20:41:16.225923+00');
INSERT INTO bothends.sessions VALUES ('8132@20270109204114324701', 506516891778208, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.332162+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8133@20270109204114324338', 146560860751965, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.333534+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8136@20270109204114328613', 753054538395958, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.334535+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8156@20270109204114412940', 851795949556128, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.431598+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8150@20270109204114407994', 189081766013499, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.43214+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8149@20270109204114407194', 380727373965977, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.431598+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8154@20270109204114411254', 480656596333432, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.437397+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8153@20270109204114409417', 489126638101411, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:14.440955+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8258@20270109204115155685', 247162101202710, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:15.195507+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8264@20270109204115191261', 870838192515040, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:15.199496+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8265@20270109204115191951', 114927794177137, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:15.19996+00', NULL, '');
INSERT INTO bothends.sessions VALUES ('8278@20270109204115232144', 568130115135637, 4, 'depot-1/4026531836-574d48fa8023:8103:17038', '2027-01-09 20:41:15.23891+00', NULL, '');
INSERT INTO bothends.sources OVERRIDING SYSTEM VALUE VALUES (1, 2, 'depot.tasks.default', 'depot', '72fead3b16214170', 'bc68e3ccbf98f661', 1799527274.378822, 1, '[]', 1799527274.378822, 1799527274.378822, 1799527274.378822, false, 0, 1799527274.693633, 1799527275.531578);
INSERT INTO bothends.sources OVERRIDING SYSTEM VALUE VALUES (2, 1, 'depot.parcels', 'depot', 'fc785b6b62a84bf2', 'bc68e3ccbf98f661', 1799527274.378822, 3, '[]', 1799527274.378822, 1799527275.224876, 1799527275.224876, false, 0, 1799527275.528049, 1799527275.531578);
INSERT INTO bothends_broker.meta VALUES (1, '658a986f2398468eacf8c6dd82869cef');
INSERT INTO bothends_broker.owners VALUES ('depot.tasks.default', '["7728910494151335538/18239/\"bothends\"", "postgresql://127.0.0.1:24315/bothends_test_43e3b0d811db"]');
INSERT INTO bothends_broker.owners VALUES ('depot.shelves', '["7728910494151335538/18239/\"bothends\"", "postgresql://127.0.0.1:24315/bothends_test_43e3b0d811db"]');
INSERT INTO bothends_broker.partitions VALUES (1, 0, 0);
INSERT INTO bothends_broker.partitions VALUES (1, 1, 0);
INSERT INTO bothends_broker.partitions VALUES (2, 0, 0);
INSERT INTO bothends_broker.partitions VALUES (3, 0, 0);
INSERT INTO bothends_broker.partitions VALUES (3, 1, 0);
INSERT INTO bothends_broker.partitions VALUES (4, 0, 0);
INSERT INTO bothends_broker.records_1 VALUES (1, 0, 1799527274377, '\x61', '\x7b226b6579223a2261222c226e616d65223a22646f6e652d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313736642d373232392d393132392d33663238646461306665373092a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3334393831375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40161', 3);
INSERT INTO bothends_broker.records_1 VALUES (1, 1, 1799527274377, '\x62', '\x7b226b6579223a2262222c226e616d65223a227061726b65642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737302d373230352d626636392d63316166376662353164613992a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335323037375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40162', 3);
INSERT INTO bothends_broker.records_1 VALUES (1, 2, 1799527274377, '\x62', '\x7b226b6579223a2262222c226e616d65223a22626568696e642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737302d373230352d626636392d63316166383633646661313692a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335323733365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40162', 3);
INSERT INTO bothends_broker.records_1 VALUES (1, 3, 1799527274377, '\x63', '\x7b226b6579223a2263222c226e616d65223a22646561642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737312d373065662d616433342d37343361346364666437323192a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335333538305a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40163', 3);
INSERT INTO bothends_broker.records_1 VALUES (0, 0, 1799527274378, NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b227061726b65642d32225d2c226b7761726773223a7b226b6579223a227061726b65642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737362d373036632d616663612d35643037393539346537643692a963655f736f75726365c4056465706f7492a763655f74797065c40b646a616e676f2e7461736b92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335383939335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92aa63655f7375626a656374c42774657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c', 1);
INSERT INTO bothends_broker.records_1 VALUES (1, 0, 1799527274378, NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646f6e652d32225d2c226b7761726773223a7b226b6579223a22646f6e652d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737332d373265662d613935642d61316662626636646164356192a963655f736f75726365c4056465706f7492a763655f74797065c40b646a616e676f2e7461736b92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3335353037365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92aa63655f7375626a656374c42774657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c', 1);
INSERT INTO bothends_broker.records_1 VALUES (1, 1, 1799527274378, NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22646561642d32225d2c226b7761726773223a7b226b6579223a22646561642d32227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313737392d373166302d393534662d62613634303239333366323092a963655f736f75726365c4056465706f7492a763655f74797065c40b646a616e676f2e7461736b92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3336313337365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92aa63655f7375626a656374c42774657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c', 1);
INSERT INTO bothends_broker.records_1 VALUES (0, 0, 1799527274442, '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a312c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237342e3337383832322c2273656e74223a313739393532373237342e3339343730312c227061676573223a5b5b313739393532373237342e3337383832322c7b226465706f742e70617263656c223a5b2230316132666332662d313736642d373232392d393132392d336632386464613066653730222c2230316132666332662d313737302d373230352d626636392d633161663766623531646139222c2230316132666332662d313737302d373230352d626636392d633161663836336466613136222c2230316132666332662d313737312d373065662d616433342d373433613463646664373231225d7d5d5d2c2277686f6c65223a302e307d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313739622d373261642d393039392d66373663666264623862303092a963655f736f75726365c4056465706f7492a763655f74797065c411626f7468656e64732e6d616e696665737492a763655f74696d65c418323032372d30312d30395432303a34313a31342e3339345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c41066633738356236623632613834626632', 4);
INSERT INTO bothends_broker.records_1 VALUES (0, 0, 1799527274442, '\x37326665616433623136323134313730', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e7461736b732e64656661756c74222c226f7574626f78223a2237326665616433623136323134313730222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a312c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237342e3337383832322c2273656e74223a313739393532373237342e3433323430392c227061676573223a5b5b313739393532373237342e3337383832322c7b22646a616e676f2e7461736b223a5b2230316132666332662d313737332d373265662d613935642d613166626266366461643561222c2230316132666332662d313737362d373036632d616663612d356430373935393465376436222c2230316132666332662d313737392d373166302d393534662d626136343032393333663230225d7d5d5d2c2277686f6c65223a302e307d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313763332d373038342d393065652d61616632303930666430343992a963655f736f75726365c4056465706f7492a763655f74797065c411626f7468656e64732e6d616e696665737492a763655f74696d65c418323032372d30312d30395432303a34313a31342e3433325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c41037326665616433623136323134313730', 2);
INSERT INTO bothends_broker.records_1 VALUES (0, 0, 1799527274908, '\x64', '\x7b226b6579223a2264222c226e616d65223a226c6f73742d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313938652d373330342d396631362d31616465666139666434643892a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3839343933335a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40164', 3);
INSERT INTO bothends_broker.records_1 VALUES (0, 1, 1799527274908, '\x65', '\x7b226b6579223a2265222c226e616d65223a226c6f73742d32227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313939302d373031362d386361612d35363634396263343131623792a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31342e3839363238345a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40165', 3);
INSERT INTO bothends_broker.records_1 VALUES (0, 1, 1799527274949, '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a322c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237342e3930383732382c2273656e74223a313739393532373237342e39343638372c227061676573223a5b5b313739393532373237342e3930383732382c7b226465706f742e70617263656c223a5b2230316132666332662d313938652d373330342d396631362d316164656661396664346438222c2230316132666332662d313939302d373031362d386361612d353636343962633431316237225d7d5d5d2c2277686f6c65223a302e307d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d313963332d373039662d386239642d34363332356535326237343292a963655f736f75726365c4056465706f7492a763655f74797065c411626f7468656e64732e6d616e696665737492a763655f74696d65c418323032372d30312d30395432303a34313a31342e3934365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c41066633738356236623632613834626632', 4);
INSERT INTO bothends_broker.records_1 VALUES (0, 2, 1799527275224, '\x65', '\x7b226b6579223a2265222c226e616d65223a226f76657274616b696e672d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316163372d373038312d386236332d64373063336236306431356692a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31352e3230373539375a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40165', 3);
INSERT INTO bothends_broker.records_1 VALUES (0, 2, 1799527275237, '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a332c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237352e3232343837362c2273656e74223a313739393532373237352e3233313530312c227061676573223a5b5b313739393532373237352e3232343837362c7b226465706f742e70617263656c223a5b2230316132666332662d316163372d373038312d386236332d643730633362363064313566225d7d5d5d2c2277686f6c65223a302e307d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316165302d373334612d383033622d37336262343536653036393792a963655f736f75726365c4056465706f7492a763655f74797065c411626f7468656e64732e6d616e696665737492a763655f74696d65c418323032372d30312d30395432303a34313a31352e3233315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c41066633738356236623632613834626632', 4);
INSERT INTO bothends_broker.records_1 VALUES (1, 4, 1799527275986, '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e726561642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316463332d373130632d623438622d39393663306162373338316492a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31352e3937313334325a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40161', 3);
INSERT INTO bothends_broker.records_1 VALUES (1, 5, 1799527275986, '\x62', '\x7b226b6579223a2262222c226e616d65223a22756e726561642d32227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316463342d373261622d613130372d62343335316665303133356292a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31352e3937323439385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40162', 3);
INSERT INTO bothends_broker.records_1 VALUES (1, 2, 1799527275987, NULL, '\x7b227461736b223a2274657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c222c2261726773223a5b22756e726561642d33225d2c226b7761726773223a7b226b6579223a22756e726561642d33227d2c226172675f6e616d6573223a5b226e616d65225d2c227072696f72697479223a302c2269735f6173796e63223a66616c73652c226861735f726573756c74223a66616c73657d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316463352d373261392d623132662d37656637636162353661623492a963655f736f75726365c4056465706f7492a763655f74797065c40b646a616e676f2e7461736b92a763655f74696d65c41b323032372d30312d30395432303a34313a31352e3937333031315a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92aa63655f7375626a656374c42774657374732e72656c65617365732e73746f7265642e6465706f742e7461736b732e6c6162656c', 1);
INSERT INTO bothends_broker.records_1 VALUES (0, 3, 1799527276028, '\x66633738356236623632613834626632', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e70617263656c73222c226f7574626f78223a2266633738356236623632613834626632222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a342c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237352e3938373630372c2273656e74223a313739393532373237362e3032353830382c227061676573223a5b5b313739393532373237352e3938373630372c7b226465706f742e70617263656c223a5b2230316132666332662d316463332d373130632d623438622d393936633061623733383164222c2230316132666332662d316463342d373261622d613130372d623433353166653031333562225d7d5d5d2c2277686f6c65223a302e307d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316466392d373337312d383530332d31363834343462393837373892a963655f736f75726365c4056465706f7492a763655f74797065c411626f7468656e64732e6d616e696665737492a763655f74696d65c418323032372d30312d30395432303a34313a31362e3032355a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c41066633738356236623632613834626632', 4);
INSERT INTO bothends_broker.records_1 VALUES (0, 1, 1799527276029, '\x37326665616433623136323134313730', '\x7b22736f75726365223a226465706f74222c22746f706963223a226465706f742e7461736b732e64656661756c74222c226f7574626f78223a2237326665616433623136323134313730222c2265706f6368223a2262633638653363636266393866363631222c226e756d626572223a322c22626567616e223a313739393532373237342e3337383832322c22756e74696c223a313739393532373237352e3938373630372c2273656e74223a313739393532373237362e3032363534322c227061676573223a5b5b313739393532373237352e3938373630372c7b22646a616e676f2e7461736b223a5b2230316132666332662d316463352d373261392d623132662d376566376361623536616234225d7d5d5d2c2277686f6c65223a302e307d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316466612d373338652d383763362d37383866386136386332613192a963655f736f75726365c4056465706f7492a763655f74797065c411626f7468656e64732e6d616e696665737492a763655f74696d65c418323032372d30312d30395432303a34313a31362e3032365a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c41037326665616433623136323134313730', 2);
INSERT INTO bothends_broker.records_1 VALUES (1, 6, 1799527276225, '\x61', '\x7b226b6579223a2261222c226e616d65223a22756e6c69737465642d31227d', '\x9892ae63655f7370656376657273696f6ec403312e3092a563655f6964c42430316132666332662d316562332d373164322d613532352d61316335633837313631663192a963655f736f75726365c4056465706f7492a763655f74797065c40c6465706f742e70617263656c92a763655f74696d65c41b323032372d30312d30395432303a34313a31362e3231313936385a92ae63655f6461746176657273696f6ec4013192ac636f6e74656e742d74797065c4106170706c69636174696f6e2f6a736f6e92af63655f706172746974696f6e6b6579c40161', 3);
INSERT INTO bothends_broker.segments VALUES (1, 1, '7728910494151335538/00000001/18927', '{0,0}', '{0,0}', NULL, '2027-02-08 20:41:14.209127+00', 'infinity', 'bothends_broker.records_1');
INSERT INTO bothends_broker.segments VALUES (2, 1, '7728910494151335538/00000001/18927', '{0}', '{0}', NULL, '2027-02-08 20:41:14.209127+00', 'infinity', 'bothends_broker.records_1');
INSERT INTO bothends_broker.segments VALUES (3, 1, '7728910494151335538/00000001/18927', '{0,0}', '{0,0}', NULL, '2027-02-08 20:41:14.209127+00', 'infinity', 'bothends_broker.records_1');
INSERT INTO bothends_broker.segments VALUES (4, 1, '7728910494151335538/00000001/18927', '{0}', '{0}', NULL, '2027-02-08 20:41:14.209127+00', 'infinity', 'bothends_broker.records_1');
INSERT INTO bothends_broker.topics OVERRIDING SYSTEM VALUE VALUES (1, 'depot.tasks.default', '01b37d3b0e9c4d9ab5c8d3dafb5c3594', 2, NULL);
INSERT INTO bothends_broker.topics OVERRIDING SYSTEM VALUE VALUES (2, 'depot.tasks.default.bothends-manifests', '6e200e9775e94496b38b5d8b787e87c8', 1, NULL);
INSERT INTO bothends_broker.topics OVERRIDING SYSTEM VALUE VALUES (3, 'depot.parcels', '5d56932f2fc84224bc665f5afd765fad', 2, NULL);
INSERT INTO bothends_broker.topics OVERRIDING SYSTEM VALUE VALUES (4, 'depot.parcels.bothends-manifests', '2140f0d860b046889f503f371788daeb', 1, NULL);
INSERT INTO public.auth_group VALUES (1, 'operators');
INSERT INTO public.auth_group_permissions VALUES (1, 1, 17);
INSERT INTO public.auth_group_permissions VALUES (2, 1, 18);
INSERT INTO public.auth_permission VALUES (1, 'Can add permission', 2, 'add_permission');
INSERT INTO public.auth_permission VALUES (2, 'Can change permission', 2, 'change_permission');
INSERT INTO public.auth_permission VALUES (3, 'Can delete permission', 2, 'delete_permission');
INSERT INTO public.auth_permission VALUES (4, 'Can view permission', 2, 'view_permission');
INSERT INTO public.auth_permission VALUES (5, 'Can add group', 1, 'add_group');
INSERT INTO public.auth_permission VALUES (6, 'Can change group', 1, 'change_group');
INSERT INTO public.auth_permission VALUES (7, 'Can delete group', 1, 'delete_group');
INSERT INTO public.auth_permission VALUES (8, 'Can view group', 1, 'view_group');
INSERT INTO public.auth_permission VALUES (9, 'Can add user', 3, 'add_user');
INSERT INTO public.auth_permission VALUES (10, 'Can change user', 3, 'change_user');
INSERT INTO public.auth_permission VALUES (11, 'Can delete user', 3, 'delete_user');
INSERT INTO public.auth_permission VALUES (12, 'Can view user', 3, 'view_user');
INSERT INTO public.auth_permission VALUES (13, 'Can add content type', 4, 'add_contenttype');
INSERT INTO public.auth_permission VALUES (14, 'Can change content type', 4, 'change_contenttype');
INSERT INTO public.auth_permission VALUES (15, 'Can delete content type', 4, 'delete_contenttype');
INSERT INTO public.auth_permission VALUES (16, 'Can view content type', 4, 'view_contenttype');
INSERT INTO public.auth_permission VALUES (17, 'Can see the dashboard, with the bodies of messages', 5, 'view_dashboard');
INSERT INTO public.auth_permission VALUES (18, 'Can see the dashboard, and redrive, edit, discard and pause', 5, 'operate_dashboard');
INSERT INTO public.django_content_type VALUES (1, 'auth', 'group');
INSERT INTO public.django_content_type VALUES (2, 'auth', 'permission');
INSERT INTO public.django_content_type VALUES (3, 'auth', 'user');
INSERT INTO public.django_content_type VALUES (4, 'contenttypes', 'contenttype');
INSERT INTO public.django_content_type VALUES (5, 'bothends', 'dashboard');
INSERT INTO public.django_migrations VALUES (1, 'contenttypes', '0001_initial', '2027-01-09 20:41:13.840206+00');
INSERT INTO public.django_migrations VALUES (2, 'contenttypes', '0002_remove_content_type_name', '2027-01-09 20:41:13.842584+00');
INSERT INTO public.django_migrations VALUES (3, 'auth', '0001_initial', '2027-01-09 20:41:13.857258+00');
INSERT INTO public.django_migrations VALUES (4, 'auth', '0002_alter_permission_name_max_length', '2027-01-09 20:41:13.860006+00');
INSERT INTO public.django_migrations VALUES (5, 'auth', '0003_alter_user_email_max_length', '2027-01-09 20:41:13.862325+00');
INSERT INTO public.django_migrations VALUES (6, 'auth', '0004_alter_user_username_opts', '2027-01-09 20:41:13.864521+00');
INSERT INTO public.django_migrations VALUES (7, 'auth', '0005_alter_user_last_login_null', '2027-01-09 20:41:13.866773+00');
INSERT INTO public.django_migrations VALUES (8, 'auth', '0006_require_contenttypes_0002', '2027-01-09 20:41:13.867141+00');
INSERT INTO public.django_migrations VALUES (9, 'auth', '0007_alter_validators_add_error_messages', '2027-01-09 20:41:13.869155+00');
INSERT INTO public.django_migrations VALUES (10, 'auth', '0008_alter_user_username_max_length', '2027-01-09 20:41:13.871956+00');
INSERT INTO public.django_migrations VALUES (11, 'auth', '0009_alter_user_last_name_max_length', '2027-01-09 20:41:13.87406+00');
INSERT INTO public.django_migrations VALUES (12, 'auth', '0010_alter_group_name_max_length', '2027-01-09 20:41:13.87668+00');
INSERT INTO public.django_migrations VALUES (13, 'auth', '0011_update_proxy_permissions', '2027-01-09 20:41:13.878514+00');
INSERT INTO public.django_migrations VALUES (14, 'auth', '0012_alter_user_first_name_max_length', '2027-01-09 20:41:13.880861+00');
INSERT INTO public.django_migrations VALUES (15, 'bothends', '0001_tables', '2027-01-09 20:41:13.96301+00');
INSERT INTO public.django_migrations VALUES (16, 'bothends', '0002_permissions', '2027-01-09 20:41:13.964308+00');
INSERT INTO public.django_migrations VALUES (17, 'bothends', '0003_verification', '2027-01-09 20:41:13.970568+00');
INSERT INTO public.django_migrations VALUES (18, 'bothends', '0004_workers', '2027-01-09 20:41:13.975659+00');
INSERT INTO public.django_migrations VALUES (19, 'bothends', '0005_tasks', '2027-01-09 20:41:13.980173+00');
INSERT INTO public.django_migrations VALUES (20, 'bothends', '0006_flow', '2027-01-09 20:41:13.984868+00');
INSERT INTO public.django_migrations VALUES (21, 'bothends', '0007_sagas', '2027-01-09 20:41:13.989242+00');
INSERT INTO public.django_migrations VALUES (22, 'bothends', '0008_call_outputs', '2027-01-09 20:41:13.993766+00');
INSERT INTO public.django_migrations VALUES (23, 'bothends', '0009_celery_calls', '2027-01-09 20:41:13.998601+00');
INSERT INTO public.handled VALUES (2, 'done-2', 'done-2');
INSERT INTO public.handled VALUES (3, 'a', 'done-1');
INSERT INTO public.handled VALUES (9, 'e', 'overtaking-1');
SELECT pg_catalog.setval('bothends.audit_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.consumers_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.dead_counts_id_seq', 4, true);
SELECT pg_catalog.setval('bothends.dead_letters_id_seq', 2, true);
SELECT pg_catalog.setval('bothends.kept_id_seq', 7, true);
SELECT pg_catalog.setval('bothends.manifests_id_seq', 4, true);
SELECT pg_catalog.setval('bothends.outbox_seq', 24, true);
SELECT pg_catalog.setval('bothends.parked_seq', 5, true);
SELECT pg_catalog.setval('bothends.redrive_jobs_id_seq', 1, false);
SELECT pg_catalog.setval('bothends.relay_progress_seq', 9, true);
SELECT pg_catalog.setval('bothends.relays_id_seq', 5, true);
SELECT pg_catalog.setval('bothends.runs_id_seq', 12, true);
SELECT pg_catalog.setval('bothends.sources_id_seq', 2, true);
SELECT pg_catalog.setval('bothends_broker.topics_id_seq', 4, true);
SELECT pg_catalog.setval('public.auth_group_id_seq', 1, true);
SELECT pg_catalog.setval('public.auth_group_permissions_id_seq', 2, true);
SELECT pg_catalog.setval('public.auth_permission_id_seq', 18, true);
SELECT pg_catalog.setval('public.auth_user_groups_id_seq', 1, false);
SELECT pg_catalog.setval('public.auth_user_id_seq', 1, false);
SELECT pg_catalog.setval('public.auth_user_user_permissions_id_seq', 1, false);
SELECT pg_catalog.setval('public.django_content_type_id_seq', 5, true);
SELECT pg_catalog.setval('public.django_migrations_id_seq', 23, true);
SELECT pg_catalog.setval('public.handled_n_seq', 11, true);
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
ALTER TABLE ONLY bothends_broker.owners
    ADD CONSTRAINT owners_pkey PRIMARY KEY (group_name);
ALTER TABLE ONLY bothends_broker.partitions
    ADD CONSTRAINT partitions_pkey PRIMARY KEY (topic, number);
ALTER TABLE ONLY bothends_broker.records_10
    ADD CONSTRAINT records_10_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_1
    ADD CONSTRAINT records_1_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_2
    ADD CONSTRAINT records_2_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_3
    ADD CONSTRAINT records_3_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_4
    ADD CONSTRAINT records_4_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_5
    ADD CONSTRAINT records_5_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_6
    ADD CONSTRAINT records_6_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_7
    ADD CONSTRAINT records_7_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_8
    ADD CONSTRAINT records_8_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.records_9
    ADD CONSTRAINT records_9_pkey PRIMARY KEY (topic, partition, "offset");
ALTER TABLE ONLY bothends_broker.segments
    ADD CONSTRAINT segments_pkey PRIMARY KEY (topic, number);
ALTER TABLE ONLY bothends_broker.topics
    ADD CONSTRAINT topics_name_key UNIQUE (name);
ALTER TABLE ONLY bothends_broker.topics
    ADD CONSTRAINT topics_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_group
    ADD CONSTRAINT auth_group_name_key UNIQUE (name);
ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissions_group_id_permission_id_0cd325b0_uniq UNIQUE (group_id, permission_id);
ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissions_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_group
    ADD CONSTRAINT auth_group_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_permission
    ADD CONSTRAINT auth_permission_content_type_id_codename_01ab375a_uniq UNIQUE (content_type_id, codename);
ALTER TABLE ONLY public.auth_permission
    ADD CONSTRAINT auth_permission_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_user_id_group_id_94350c0c_uniq UNIQUE (user_id, group_id);
ALTER TABLE ONLY public.auth_user
    ADD CONSTRAINT auth_user_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permissions_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permissions_user_id_permission_id_14a6b632_uniq UNIQUE (user_id, permission_id);
ALTER TABLE ONLY public.auth_user
    ADD CONSTRAINT auth_user_username_key UNIQUE (username);
ALTER TABLE ONLY public.django_content_type
    ADD CONSTRAINT django_content_type_app_label_model_76bd3d3b_uniq UNIQUE (app_label, model);
ALTER TABLE ONLY public.django_content_type
    ADD CONSTRAINT django_content_type_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.django_migrations
    ADD CONSTRAINT django_migrations_pkey PRIMARY KEY (id);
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
CREATE INDEX auth_group_name_a6ea08ec_like ON public.auth_group USING btree (name varchar_pattern_ops);
CREATE INDEX auth_group_permissions_group_id_b120cbf9 ON public.auth_group_permissions USING btree (group_id);
CREATE INDEX auth_group_permissions_permission_id_84c5c92e ON public.auth_group_permissions USING btree (permission_id);
CREATE INDEX auth_permission_content_type_id_2f476e4b ON public.auth_permission USING btree (content_type_id);
CREATE INDEX auth_user_groups_group_id_97559544 ON public.auth_user_groups USING btree (group_id);
CREATE INDEX auth_user_groups_user_id_6a12ed8b ON public.auth_user_groups USING btree (user_id);
CREATE INDEX auth_user_user_permissions_permission_id_1fbb5f2c ON public.auth_user_user_permissions USING btree (permission_id);
CREATE INDEX auth_user_user_permissions_user_id_a95ead1b ON public.auth_user_user_permissions USING btree (user_id);
CREATE INDEX auth_user_username_6821ab7c_like ON public.auth_user USING btree (username varchar_pattern_ops);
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
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_1 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_10 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_2 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_3 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_4 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_5 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_6 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_7 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_8 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
CREATE TRIGGER unchanged BEFORE DELETE OR UPDATE OR TRUNCATE ON bothends_broker.records_9 FOR EACH STATEMENT WHEN ((current_setting('bothends_broker.removing'::text, true) IS DISTINCT FROM 'on'::text)) EXECUTE FUNCTION bothends_broker.refuse_change();
ALTER TABLE ONLY bothends.relay_lanes
    ADD CONSTRAINT relay_lanes_relay_fkey FOREIGN KEY (relay) REFERENCES bothends.relays(id) ON DELETE SET NULL;
ALTER TABLE ONLY bothends.relay_log
    ADD CONSTRAINT relay_log_relay_fkey FOREIGN KEY (relay) REFERENCES bothends.relays(id) ON DELETE SET NULL;
ALTER TABLE ONLY bothends_broker.partitions
    ADD CONSTRAINT partitions_topic_fkey FOREIGN KEY (topic) REFERENCES bothends_broker.topics(id) ON DELETE CASCADE;
ALTER TABLE ONLY bothends_broker.segments
    ADD CONSTRAINT segments_topic_fkey FOREIGN KEY (topic) REFERENCES bothends_broker.topics(id) ON DELETE CASCADE;
ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissio_permission_id_84c5c92e_fk_auth_perm FOREIGN KEY (permission_id) REFERENCES public.auth_permission(id) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ONLY public.auth_group_permissions
    ADD CONSTRAINT auth_group_permissions_group_id_b120cbf9_fk_auth_group_id FOREIGN KEY (group_id) REFERENCES public.auth_group(id) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ONLY public.auth_permission
    ADD CONSTRAINT auth_permission_content_type_id_2f476e4b_fk_django_co FOREIGN KEY (content_type_id) REFERENCES public.django_content_type(id) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_group_id_97559544_fk_auth_group_id FOREIGN KEY (group_id) REFERENCES public.auth_group(id) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ONLY public.auth_user_groups
    ADD CONSTRAINT auth_user_groups_user_id_6a12ed8b_fk_auth_user_id FOREIGN KEY (user_id) REFERENCES public.auth_user(id) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permi_permission_id_1fbb5f2c_fk_auth_perm FOREIGN KEY (permission_id) REFERENCES public.auth_permission(id) DEFERRABLE INITIALLY DEFERRED;
ALTER TABLE ONLY public.auth_user_user_permissions
    ADD CONSTRAINT auth_user_user_permissions_user_id_a95ead1b_fk_auth_user_id FOREIGN KEY (user_id) REFERENCES public.auth_user(id) DEFERRABLE INITIALLY DEFERRED;
