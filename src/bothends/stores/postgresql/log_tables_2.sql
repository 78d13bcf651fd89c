-- Changes the tables of log_tables.sql so that no table is created or dropped any more. Never edit a released file.
--
-- The segments of all topics lie in ten fixed tables. Segments that expire at the same time share one, which is then truncated.
-- Segments from before this change stay in their own tables until they expire.
--
-- The format stays 1: every routine keeps its signature and its grants, so earlier releases go on. No routine is added, since
-- it would lack those grants, and could keep pg_restore --clean of an earlier dump from replacing the tables.

set local search_path = bothends_broker, pg_temp;
set local lock_timeout = '200ms';  -- readers queue behind this wait, during a backup for example

do $$
declare
    owner name := (select pg_get_userbyid(relowner) from pg_class where oid = 'segments'::regclass);
begin
    if owner <> current_user then  -- the functions run with the owner's rights, so it must own the new tables
        perform set_config('role', owner, true);
    end if;
end $$;

alter table segments add column stored_in text;  -- its table; null: the one of its own that table_of names

do $$ begin
    for n in 1 .. 10 loop
        -- It exists if an earlier dump was restored over it. The trigger has a condition of its own, since a restore over
        -- earlier tables leaves the earlier refuse_change.
        execute format(
            'drop table if exists records_%1$s;
             create table records_%1$s (partition int, "offset" bigint, at_ms bigint not null, key bytea, value bytea,
                headers bytea not null, topic int, primary key (topic, partition, "offset"));
             create trigger unchanged before update or delete or truncate on records_%1$s
                when (current_setting(''bothends_broker.removing'', true) is distinct from ''on'')
                execute function refuse_change()', n);
    end loop;
end $$;

-- Helpers

-- A call that has waited for this change goes on with its earlier code, which takes each segment for a table of its own. It must
-- fail: a restore may have left a table of that name, in which nobody would look for records.
create or replace function table_of(s segments) returns text language plpgsql stable as $$ begin
    if s.stored_in is not null then
        raise 'its tables have just been upgraded' using errcode = 'serialization_failure';
    end if;
    return 'bothends_broker.records_' || s.topic::text || '_' || s.number::text;
end $$;

create or replace function refuse_change() returns trigger language plpgsql as $$ begin
    if current_setting('bothends_broker.removing', true) = 'on' then
        return null;
    end if;
    raise 'the records of a topic cannot be changed or deleted, since their offsets would be given out again'
        using hint = 'they expire with the retention of their topic';
end $$;

create or replace function highs(s segments, numbers int[]) returns bigint[] language plpgsql stable as $$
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
end $$;

-- Topics of one retention close their segments together, so that these can share a table. If no table is free, a segment
-- joins those that stay longest.
create or replace function roll(t topics, now_history text) returns void language plpgsql as $$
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

-- Topics

create or replace function create_topic(topic_name text, count int, keep_s float8) returns boolean
language plpgsql security definer set search_path from current as $$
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

create or replace function delete_topic(topic_name text) returns void
language plpgsql security definer set search_path from current set lock_timeout = '2s' as $$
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
end $$;

-- Writing

create or replace function append_locked(names text[], places int[], hashes bigint[], keys bytea[], bodies bytea[], heads bytea[])
returns jsonb language plpgsql security definer set search_path from current set lock_timeout = '2s' as $$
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
end $$;

-- Reading

create or replace function read(topic_name text, part int, wanted bigint, most int, most_bytes int)
returns table (
    "offset" bigint, at_ms bigint, key bytea, value bytea, headers bytea,
    log text, low bigint, high bigint, follows bigint, starts bigint, stops bigint)
language plpgsql stable security definer set search_path from current as $$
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
end $$;

-- Retention

-- Closes the segments that are due, and removes expired records. What is locked, by a backup for example, stays until a later
-- call. The notice BE005 says that there is more to do at once.
create or replace function expire_locked() returns void
language plpgsql security definer set search_path from current set lock_timeout = '20ms' set client_min_messages = notice as $$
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
end $$;
