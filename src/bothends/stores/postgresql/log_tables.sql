-- Format 1 of the tables in which PostgreSQL serves as a broker. Never edit a released format.
--
-- The records of a topic lie in segments: one table for each stretch of time. No row is updated or deleted when records are
-- appended, read or expire, so an old snapshot keeps nothing from being vacuumed.
-- The functions run with their owner's rights, so other roles need only USAGE on the schema.

do $$ begin
    if to_regnamespace('bothends_broker') is null then  -- IF NOT EXISTS would need the right to create schemas
        create schema bothends_broker;
    end if;
end $$;
set local search_path = bothends_broker, pg_temp;

create table meta (format int not null, id text not null);
insert into meta values (1, replace(gen_random_uuid()::text, '-', ''));

create table owners (group_name text primary key, database text not null);

create table topics (
    id int generated always as identity primary key,
    name text not null unique,
    log text not null default replace(gen_random_uuid()::text, '-', ''),
    partitions int not null,
    keep interval  -- null: for ever
);

-- Appending locks these rows, in the order of their key.
create table partitions (
    topic int references topics on delete cascade,
    number int,
    trimmed bigint not null default 0,
    primary key (topic, number)
);

-- The arrays have one offset for each partition: that of partition 0 at index 1.
create table segments (
    topic int references topics on delete cascade,
    number int,
    history text not null,  -- the server and timeline that append to it
    follows bigint[] not null,  -- behind the last record of earlier segments
    starts bigint[] not null,  -- of its first record; greater than `follows` only after a failover
    ends bigint[],  -- `follows` of the next segment; null in the newest one
    closes_at timestamptz not null,
    expires_at timestamptz not null,
    primary key (topic, number)
);

-- Helpers

create function table_of(s segments) returns text language sql immutable
return 'bothends_broker.records_' || s.topic::text || '_' || s.number::text;

create function refuse_change() returns trigger language plpgsql as $$ begin
    raise 'the records of a topic cannot be changed or deleted, since their offsets would be given out again'
        using hint = 'they expire with the retention of their topic';
end $$;

create function history() returns text language plpgsql as $$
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

-- Returns the offset behind the last record of each of these partitions, up to and including this segment.
create function highs(s segments, numbers int[]) returns bigint[] language plpgsql stable as $$
declare
    found_highs bigint[];
begin
    if to_regclass(table_of(s)) is null then
        raise 'its table % was dropped', table_of(s)
            using errcode = 'BE002', detail = (select name from topics where id = s.topic);
    end if;
    execute format(
        'select array_agg(coalesce((select "offset" + 1 from %s where partition = n order by "offset" desc limit 1), $2[n + 1])
         order by i) from unnest($1) with ordinality u (n, i)', table_of(s)) into found_highs using numbers, s.follows;
    return found_highs;
end $$;

create function newest(of_topic int) returns segments language sql stable
return (select s from segments s where topic = of_topic order by number desc limit 1);

-- Begins the next segment. The caller must have locked all partitions of the topic.
--
-- After a failover or a restore, consumers may have positions in records that this server never got. So the offsets leap to
-- the clock's microseconds, which no earlier history has reached, and such a position stays recognisable for ever.
create function roll(t topics, now_history text) returns void language plpgsql as $$
declare
    old segments := newest(t.id);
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
    s.closes_at := clock_timestamp() + coalesce(t.keep / 7, interval '720 hours');
    s.expires_at := coalesce(s.closes_at + t.keep, 'infinity');
    update segments set ends = s.follows where topic = t.id and number = old.number;
    insert into segments select s.*;
    execute format(
        'create table %1$s (partition int, "offset" bigint, at_ms bigint not null, key bytea, value bytea,
            headers bytea not null, primary key (partition, "offset"));
         create trigger unchanged before update or delete or truncate on %1$s execute function refuse_change()', table_of(s));
end $$;

-- Topics

create function about() returns table (format int, id text)
language sql stable security definer set search_path from current as 'select format, id from meta';

create function topic(topic_name text) returns table (log text, partitions int, keep_s float8)
language sql stable security definer set search_path from current
as 'select log, partitions, extract(epoch from keep)::float8 from topics where name = topic_name';

create function create_topic(topic_name text, count int, keep_s float8) returns boolean
language plpgsql security definer set search_path from current as $$
declare
    t topics;
begin
    insert into topics (name, partitions, keep) values (topic_name, count, make_interval(secs => keep_s))
    on conflict (name) do nothing returning * into t;
    if not found then
        return false;
    end if;
    insert into partitions (topic, number) select t.id, generate_series(0, count - 1);
    perform roll(t, history());
    return true;
end $$;

create function delete_topic(topic_name text) returns void
language plpgsql security definer set search_path from current set lock_timeout = '2s' as $$
declare
    doomed int := (select id from topics where name = topic_name);
    s segments;
begin
    perform from partitions where topic = doomed order by number for update;
    for s in select * from segments where topic = doomed order by number loop
        execute format('drop table if exists %s', table_of(s));
    end loop;
    delete from topics where id = doomed;
end $$;

-- Writing

-- `places` has, for each record, the index of its topic in `names`. Returns the history, the topics whose offsets have leapt,
-- and the new end of each partition that got records.
create function append_locked(names text[], places int[], hashes bigint[], keys bytea[], bodies bytea[], heads bytea[])
returns jsonb language plpgsql security definer set search_path from current set lock_timeout = '2s' as $$
declare
    now_history text := history();
    ids int[] := array(select id from topics where name = any(names));
    rolling int[] := array(
        select id from unnest(ids) id, newest(id) n where n.history <> now_history or n.closes_at <= clock_timestamp());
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
        if t.id = any(rolling) and (s.history <> now_history or s.closes_at <= clock_timestamp()) then
            leapt := leapt || case when s.history <> now_history then array[t.name] end;
            perform roll(t, now_history);
            s := newest(t.id);
        end if;
        numbers := array(select distinct u.hash % t.partitions from unnest(places, hashes) u (at, hash) where u.at = place);
        nexts := array(
            select greatest(high, s.starts[n + 1]) from unnest(numbers, highs(s, numbers)) with ordinality u (n, high, i)
            order by i);
        execute format(
            'insert into %s select n, next - 1 + row_number() over (partition by n order by i), $1, key, body, head
             from unnest($2, $3, $4, $5, $6) with ordinality u (place, hash, key, body, head, i)
             join unnest($7, $8) e (n, next) on n = hash %% $9 where place = $10', table_of(s))
        using (extract(epoch from clock_timestamp()) * 1000)::bigint, places, hashes, keys, bodies, heads, numbers, nexts,
            t.partitions, place;
        reached := reached || (
            select jsonb_agg(jsonb_build_array(t.name, n, t.log, next + added))
            from unnest(numbers, nexts) e (n, next) join (
                select u.hash % t.partitions as n, count(*) as added from unnest(places, hashes) u (at, hash)
                where u.at = place group by 1) c using (n));
        perform pg_notify('bothends_broker', n || ' ' || t.name) from unnest(numbers) n;
    end loop;
    return jsonb_build_array(now_history, leapt, reached);
end $$;

-- Commits by itself, so that the locks never wait for the client's next message.
create procedure append(
    names text[], places int[], hashes bigint[], keys bytea[], bodies bytea[], heads bytea[], inout outcome text)
language plpgsql as $$ begin
    commit;
    set transaction isolation level read committed;  -- after the wait for a lock, its holder's records must be seen
    set local client_min_messages = warning;  -- only a warning tells that the wait for a standby was cancelled
    if current_setting('synchronous_commit') <> 'remote_apply' then
        set local synchronous_commit = on;
    end if;
    outcome := bothends_broker.append_locked(names, places, hashes, keys, bodies, heads);
    commit;
end $$;

-- Reading

-- An expired segment counts as gone, also while no relay has dropped it.
create function ends(topic_name text, only_number int default null) returns table (low bigint, high bigint)
language plpgsql stable security definer set search_path from current as $$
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

-- The first row describes the partition, and the segment in which `wanted` lies. The other rows are records of that segment.
create function read(topic_name text, part int, wanted bigint, most int, most_bytes int)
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
    if wanted >= low and wanted < high and to_regclass(table_of(s)) is not null then
        -- A range and no LIMIT: without statistics of a new table, the server would sort the whole backlog for each page.
        return query execute format(
            'select "offset", at_ms, key, value, headers, null::text, null::bigint, null::bigint, null::bigint, null::bigint,
                null::bigint
             from (select *, sum(coalesce(length(key), 0) + coalesce(length(value), 0) + length(headers)) over (
                    order by "offset" rows between unbounded preceding and 1 preceding) as before
                from %1$s where partition = $1 and "offset" >= $2 and "offset" < $3 + (
                    select "offset" from %1$s where partition = $1 and "offset" >= $2 order by 1 limit 1)) r
             where coalesce(before, 0) < $4 order by "offset"', table_of(s)) using part, wanted, most, most_bytes;
    end if;
end $$;

-- Retention

create function trim_partition(topic_name text, part int, before bigint) returns void
language sql security definer set search_path from current set lock_timeout = '2s' as $$
    update partitions set trimmed = greatest(trimmed, least(before, (select high from ends(topic_name, part))))
    where topic = (select id from topics where name = topic_name) and number = part
$$;

-- Drops expired segments of any topic. One that is in use, by a backup for example, stays until a later call.
create function expire_locked() returns void
language plpgsql security definer set search_path from current set lock_timeout = '20ms' as $$
declare
    s segments;
begin
    for s in select * from (select * from segments where expires_at <= now() order by random() limit 20) g
        order by topic, number
    loop
        begin
            if s.ends is null then
                perform from partitions where topic = s.topic order by number for update;
                perform roll(t, history()) from topics t where t.id = s.topic and (newest(t.id)).number = s.number;
            end if;
            execute format('drop table if exists %s', table_of(s));
            delete from segments where topic = s.topic and number = s.number;
        exception when lock_not_available or sqlstate 'BE002' then
            continue;
        end;
    end loop;
end $$;

create procedure expire() language plpgsql as $$ begin
    commit;
    set transaction isolation level read committed;
    perform bothends_broker.expire_locked();
    commit;
end $$;

-- Names of groups

create function owner(of_group text, claimant text, adopt boolean) returns text
language plpgsql security definer set search_path from current set lock_timeout = '2s' as $$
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

create function disown(of_group text) returns void
language sql security definer set search_path from current as 'delete from owners where group_name = of_group';
