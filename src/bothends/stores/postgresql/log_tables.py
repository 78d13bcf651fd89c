"""Connects to a PostgreSQL database that serves as a broker, and calls the functions of ``log_tables.sql`` and
``log_tables_2.sql``. Every wait for an answer has a limit."""

from __future__ import annotations

import json
import selectors
import struct
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.resources import files
from typing import Any, NamedTuple

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus, Format

from bothends.base.config.urls import mask, parts_of
from bothends.base.system.waiting import call_with_duty, wait_with_duty
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError, StoreUnavailable
from bothends.stores.connection import is_pooled
from bothends.stores.faults import fault_of, is_refusal, sqlstate_of
from bothends.stores.log_tables import (
    LEAP_MIN,
    BrokerAppendResult,
    BrokerTableRow,
    PartitionRecordPage,
    TopicEndOffsets,
    TopicUnusable,
)
from bothends.stores.postgresql.connection import as_text, connect
from bothends.stores.postgresql.dialect import texts
from bothends.stores.postgresql.round_trips import result_of
from bothends.stores.postgresql.tcp import apply_tcp_defaults

_CONNECT_S = 3
OF_A_TOPIC = ("BE001", "BE002")
"""The SQLSTATEs for a missing topic, and for a topic whose table is missing."""
FORMAT = 1
ANSWER_S = 5.0
_DELETE_S = 600.0
"""Seconds for which the deletion of a topic's records is awaited."""
_READ_BYTES = 4 * 1024 * 1024
_BYTEA = 17
_NULL = struct.pack("!i", -1)
_NO_TABLES = ("3F000", "42883")
"""The SQLSTATEs for a missing schema and a missing function, which mean that the broker's tables do not exist."""
_MADE_MEANWHILE = ("23505", "42P06", "42P07")
_UPGRADED_MEANWHILE, _MORE_EXPIRED = "42701", "BE005"
_UPGRADE = "as the role that created the schema bothends_broker, run: bothends topics create"
_OUTDATED = """select pg_has_role(relowner, 'member') and not current_setting('transaction_read_only')::bool
    from pg_class c where relname = 'segments' and relnamespace = to_regnamespace('bothends_broker')
    and exists (select from pg_constraint where conrelid = c.oid and contype = 'f')
    and not exists (select from pg_attribute where attrelid = c.oid and attname = 'stored_in')"""
"""A query that returns a row if ``log_tables_2.sql`` has not been applied and no restore is still at work. Its value says
whether this session can apply it."""
_REASONS_BY_SQLSTATE = {
    "42P07": ("refused", f"this table was left behind by a restore; {_UPGRADE}"),
    "42804": ("unavailable", "work resumes automatically if the broker's tables have just been upgraded"),
    "42501": (
        "denied",
        "as the schema's owner, run: grant usage on schema bothends_broker to ROLE; grant execute on all routines in schema "
        "bothends_broker to ROLE (the first `bothends topics create` needs a role that may create this schema, or owns it)",
    ),
    "53100": ("disk_full", "free some space"),
    "55P03": ("locked", "work resumes automatically when the other transaction ends"),
    "25006": ("unavailable", "use the URL of the primary"),
} | dict.fromkeys(_NO_TABLES, ("no_tables", "it has no topics yet; create them with: bothends topics create"))
_SERVER = f"""select current_setting('fsync') = 'off' and coalesce(current_setting('neon.timeline_id', true), '') = '',
    pg_is_in_recovery(), current_setting('synchronous_standby_names') = '' and exists (
        select from pg_stat_replication r join pg_stat_activity a using (pid) where a.datid is null),
    exists ({_OUTDATED})"""
_LEAPS = f"""with recursive walk (number, follows, starts, stops, high) as (
        select i::int - 1, low, low, low, high from bothends_broker.ends($1) with ordinality e (low, high, i)
        union all
        select number, r.follows, r.starts, r.stops, w.high
        from walk w, lateral (select * from bothends_broker.read($1, number, w.stops, 0, 0) limit 1) r
        where w.high - w.stops >= {LEAP_MIN} and r.stops > w.stops)
    select number, follows, starts from walk where starts > follows order by 1, 2"""
"""A query for the jumps in a topic's offsets. It walks from segment to segment of each partition, as long as a jump can lie
ahead."""
_TOPICS = """select name, t.*, array(select high from bothends_broker.ends(name) where name = any($2::text[]))
    from unnest($1::text[]) name, lateral (select * from bothends_broker.topic(name) limit 1) t"""
"""A query that describes topics. The planner expects 1,000 rows from a function, so without the LIMITs it would compile this
and ``_LEAPS`` each time (JIT)."""
_READ = "select * from bothends_broker.read(case set_config('jit', 'off', true) when 'off' then $1 end, $2, $3, $4, $5)"
"""A query that reads one page, with JIT turned off: the planner takes a page for a share of its partition, and would compile
the query for a large one. The setting is made before the function runs, and ends with the statement's transaction, so it also
works behind a pooler."""
_READ_MANY = """select "offset", at_ms, key, value, headers, log, low, high, follows, starts, stops from (
        select r.*, sum(coalesce(length(key), 0) + coalesce(length(value), 0) + length(headers))
            over (rows between unbounded preceding and 1 preceding) as before
        from unnest($1::text[], $2::int[], $3::bigint[], $4::int[]) u (name, part, wanted, most)
        left join bothends_broker.read(
            case set_config('jit', 'off', true) when 'off' then name end, part, wanted, most, $5) r on true) pages
    where coalesce(before, 0) < $6"""
"""A query that reads several pages. Each has at least one record, however large, so their sum needs a limit of its own. A page
begins with a row that describes it and has no size, so this limit never separates that row from the first record."""
_FIRST_MARK = """select pg_current_snapshot()::text, '{}'::text[]
    where has_table_privilege(to_regclass('bothends_broker.partitions'), 'select')
    and has_table_privilege(to_regclass('bothends_broker.topics'), 'select')"""
_NEWS = """select pg_current_snapshot()::text, array(
    select concat(number, ' ', (select name from bothends_broker.topics where id = topic)) from bothends_broker.partitions
    where age(xmax) between 0 and age($1::xid) or xmax = any($2::xid[]))"""
"""An append locks the rows of its partitions, which leaves its transaction's id in their ``xmax``. This finds the rows whose
last lock was taken by a transaction that had not ended for the previous snapshot: it began later, or was still running."""
_OWNERS = """select name, bothends_broker.owner(name, claimant, false)
    from unnest($1::text[], $2::text[]) u (name, claimant)"""
_MAY_BLANK = """select quote_ident(current_user),
    bool_and(has_table_privilege(oid, 'select') and (relname !~ '^records_' or has_table_privilege(oid, 'update'))),
    bool_or(relname = 'segments' and exists (select from pg_attribute where attrelid = c.oid and attname = 'stored_in'))
    from pg_class c where relnamespace = to_regnamespace('bothends_broker') and relkind = 'r'
    and relname ~ '^(owners|topics|segments|records_[0-9_]+)$'"""
"""A query for this role's name, whether it has the rights to blank records, and whether ``log_tables_2.sql`` allows that. No
routine blanks records, since every role that publishes could then destroy them."""
_RECORD_TABLES = """select distinct its_table::text, case when s.stored_in is not null then s.topic end
    from bothends_broker.segments s join bothends_broker.topics t on t.id = s.topic,
    to_regclass(coalesce(s.stored_in, concat('bothends_broker.records_', s.topic, '_', s.number))) its_table
    where t.log = $1 and its_table is not null order by 1"""
"""A query for the tables that have a topic's records, each with the topic's number if other topics share the table."""
_BLANK = """update {} set key = null, value = null, headers = ($3::bytea[])[array_position($2::bigint[], "offset")]
    where {} and partition = $1 and "offset" = any($2::bigint[])"""
_BLANK_S = 60.0
_RISKS = (
    ConfigurationRisk(
        "error", "broker-fsync", "fsync is off, so a crash of the server can lose confirmed events", "set fsync = on"
    ),
    ConfigurationRisk(
        "error", "broker-standby", "this server is a standby, and cannot accept events", "use the URL of the primary"
    ),
    ConfigurationRisk(
        "warning",
        "broker-asynchronous-standby",
        "commits do not wait for a standby, so a failover can lose confirmed events",
        "set synchronous_standby_names, or never promote that standby",
    ),
    ConfigurationRisk(
        "warning",
        "broker-tables-outdated",
        "its topics create and drop a table each day, which breaks logical replication and pg_restore --clean",
        _UPGRADE,
    ),
)


class BinaryQueryParameter(NamedTuple):
    """A query parameter that is already encoded in PostgreSQL's binary format."""

    data: bytes


Value = str | int | float | BinaryQueryParameter | None


def _is_about_standby(notice: psycopg.errors.Diagnostic) -> bool:
    """Returns whether a server notice is the warning that a commit's wait for a standby was cancelled. That warning has no code
    of its own and its text is translated, so it is recognised by its source file. A warning without a source file counts
    too."""
    return notice.severity_nonlocalized == "WARNING" and (notice.source_file or "syncrep").startswith("syncrep")


class BrokerDatabaseConnection:
    """A connection to a PostgreSQL database that serves as a broker. It prepares no statements, so that it works behind a
    pooler. Its methods raise the driver's errors; it must then be closed, unless the SQLSTATE is in ``OF_A_TOPIC``."""

    def __init__(self, url: str) -> None:
        if "connect_timeout" not in (query := parts_of(url)[3]):
            url = f"{url.removesuffix('?')}{'&' if query else '?'}connect_timeout={_CONNECT_S}"
        connection = connect(url, name="bothends broker")
        self._driver: psycopg.Connection[Any] = connection.driver
        self._pgconn = self._driver.pgconn
        apply_tcp_defaults(self._pgconn, never_waits_long=True)  # a large statement is given up after ``ANSWER_S``
        self.pooled = is_pooled(connection)
        self.warnings: list[str] = []
        """The server's warnings during the latest statement about a cancelled wait for a standby."""
        self.notices: set[str | None] = set()
        """The codes of the latest statement's notices."""
        warnings = self.warnings
        notices = self.notices

        def note_standby_warning(notice: psycopg.errors.Diagnostic) -> None:
            if _is_about_standby(notice):
                warnings.append(notice.message_primary or "")

        self._driver.add_notice_handler(note_standby_warning)
        self._driver.add_notice_handler(lambda notice: notices.add(notice.sqlstate))

    def ask(self, statement: str, values: Sequence[Value], timeout_s: float) -> list[Any]:
        """Executes one statement and returns its rows. Raises OperationalError if the answer takes longer than
        ``timeout_s``."""
        self.warnings.clear()
        self.notices.clear()
        self._pgconn.send_query_params(
            statement.encode(),
            [value.data if isinstance(value, BinaryQueryParameter) else as_text(value) for value in values],
            param_formats=[Format.BINARY if isinstance(value, BinaryQueryParameter) else Format.TEXT for value in values],
            result_format=Format.BINARY,
        )
        return self._answer(timeout_s)

    def run_script(self, script: str, timeout_s: float) -> None:
        """Runs several statements as one transaction."""
        self._pgconn.send_query(script.encode())
        self._answer(timeout_s)

    def _answer(self, timeout_s: float) -> list[Any]:
        pgconn = self._pgconn
        deadline = time.monotonic() + timeout_s
        rows: list[Any] = []
        refusal = None
        while True:
            while (sending := pgconn.flush()) or pgconn.is_busy():
                if not self._ready(deadline - time.monotonic(), sending=bool(sending)):
                    raise psycopg.OperationalError(f"no answer within {timeout_s:.1f} s")
                pgconn.consume_input()
            if (result := pgconn.get_result()) is None:
                return rows if refusal is None else list(result_of(self._driver, refusal).rows)
            if (result.error_field(DiagnosticField.SQLSTATE) or b"").decode() in OF_A_TOPIC:
                refusal = result  # it is raised when the server is ready for the next statement
            elif result.status != ExecStatus.COMMAND_OK:
                rows = list(result_of(self._driver, result).rows)

    def _ready(self, timeout_s: float, *, sending: bool = False) -> bool:
        with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
            selector.register(self._pgconn.socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if sending else 0))
            return wait_with_duty(selector.select, timeout_s)

    def was_cut(self) -> bool:
        """Returns whether the server has ended this connection since its latest answer. Sends nothing."""
        try:
            for _ in ("its reason", "the end"):
                if self._ready(0.0):
                    self._pgconn.consume_input()
        except psycopg.OperationalError:
            return True
        return False

    def notifications(self, timeout_s: float) -> list[str]:
        """Returns the payloads of the NOTIFY messages that have arrived. Waits up to ``timeout_s`` if there is none."""
        payloads = self._arrived()
        if not payloads and self._ready(timeout_s):
            self._pgconn.consume_input()
            return self._arrived()
        return payloads

    def _arrived(self) -> list[str]:
        return [notification.extra.decode(errors="replace") for notification in iter(self._pgconn.notifies, None)]

    def close(self) -> None:
        self._driver.close()


def _bytea_array(values: Sequence[bytes | None]) -> BinaryQueryParameter:
    parts = [struct.pack("!5i", 1, None in values, _BYTEA, len(values), 1)]
    for value in values:
        parts += (_NULL,) if value is None else (len(value).to_bytes(4), value)
    return BinaryQueryParameter(b"".join(parts))


def _script(name: str) -> str:
    return files(__package__).joinpath(name).read_text("utf-8")


def _integers(values: Sequence[int]) -> str:
    return "{" + ",".join(map(str, values)) + "}"


def _partitions(payloads: Iterable[str]) -> set[tuple[str, int]]:
    parts = [payload.partition(" ") for payload in payloads]
    return {(topic, int(number)) for number, _, topic in parts if number.isdecimal()}


class PostgresqlBrokerClient:
    """Accesses the tables in which PostgreSQL serves as a broker: see ``BrokerTableClient``. ``time_left`` gets a timeout in
    seconds and returns it, shortened to the caller's deadline."""

    def __init__(self, url: str, time_left: Callable[[float], float]) -> None:
        self._url = url
        self._time_left = time_left
        self._connection: BrokerDatabaseConnection | None = None
        self._format_known = self._can_upgrade = self.listens = False

    @property
    def is_open(self) -> bool:
        return self._connection is not None

    def open(self) -> None:
        with self._connected():
            pass

    @contextmanager
    def _connected(self) -> Iterator[BrokerDatabaseConnection]:
        """Yields the connection, opening it if needed, and turns database errors into PublishError. Closes it after an error,
        since an answer may be outstanding or another server may be the primary by now. An error about a single topic keeps it
        open for the readers of other topics."""
        try:
            # Reconnect silently only if not listening. A listener must get the error, since it may have missed notifications.
            if self._connection is not None and not self.listens and self._connection.was_cut():
                self.close()
            if self._connection is None:
                self._connection = call_with_duty(lambda: BrokerDatabaseConnection(self._url))
            yield self._connection
        except BaseException as error:
            if sqlstate_of(error) not in OF_A_TOPIC:
                self.close()
            if isinstance(error, StoreUnavailable) or fault_of(error) is not None:
                raise self._explained(error) from error
            raise

    def _explained(self, error: Any) -> PublishError:
        code = sqlstate_of(error) or ""
        message = str(error).partition("\n")[0]
        if code in OF_A_TOPIC:
            topic = error.diag.message_detail
            reason, remedy = (
                ("unknown_topic", "create it")
                if code == "BE001"
                else ("storage", f"run `select bothends_broker.delete_topic('{topic}')`, and create it again")
            )
            return TopicUnusable(topic, f"topic {topic!r}: {message}; {remedy} with: bothends topics create", reason=reason)
        reason, remedy = _REASONS_BY_SQLSTATE.get(code, ("refused" if is_refusal(error) else "unavailable", ""))
        advice = f"; {remedy}" if remedy else ""
        return PublishError(f"the broker {mask(self._url)}: {message}{advice}", blame=Blame.BROKER, reason=reason)

    def _check_format(self, connection: BrokerDatabaseConnection) -> None:
        if self._format_known:
            return
        rows = connection.ask(f"select format, ({_OUTDATED}) from bothends_broker.about()", (), self._time_left(ANSWER_S))
        if not rows:
            raise StoreUnavailable("its table meta is empty; work resumes automatically when the restore or the copy has ended")
        [(stored_format, self._can_upgrade)] = rows
        if stored_format != FORMAT:
            raise ConfigError(
                f"the broker {mask(self._url)} has tables of format {stored_format}, but this version of bothends supports "
                f"only format {FORMAT}; upgrade bothends"
            )
        self._format_known = True

    def _call(self, statement: str, *values: Value, timeout_s: float | None = None) -> list[Any]:
        with self._connected() as connection:
            self._check_format(connection)
            return connection.ask(statement, values, self._time_left(timeout_s or ANSWER_S))

    def _call_if_made(self, statement: str, *values: Value) -> list[Any]:
        """Executes a statement on the broker's tables and returns its rows, or no rows if the tables do not exist yet."""
        try:
            return self._call(statement, *values)
        except PublishError as error:
            if error.reason != "no_tables":
                raise
            return []

    def identity(self) -> str:
        return str(self._call("select id from bothends_broker.about()")[0][0])

    def history(self) -> str | None:
        return next((history for (history,) in self._call_if_made("select bothends_broker.history()")), None)

    def ping(self, timeout_s: float, *, writes: bool) -> None:
        with self._connected() as connection:
            [(read_only,)] = connection.ask("select current_setting('transaction_read_only')::bool", (), timeout_s)
            if writes and read_only:
                raise StoreUnavailable("it is a standby or read-only, and cannot accept events; use the URL of the primary")

    def risks(self) -> list[ConfigurationRisk]:
        with self._connected() as connection:
            [flags] = connection.ask(_SERVER, (), ANSWER_S)
        return [risk for risk, applies in zip(_RISKS, flags, strict=True) if applies]

    def topic(self, name: str) -> tuple[str, int, float | None] | None:
        return next(iter(self._call_if_made("select * from bothends_broker.topic($1)", name)), None)

    def topics(self, names: Sequence[str], *, with_ends: Collection[str]) -> dict[str, TopicEndOffsets]:
        return {name: TopicEndOffsets(*rest) for name, *rest in self._call_if_made(_TOPICS, texts(names), texts(with_ends))}

    def create(self, topic: str, partitions: int, keep_s: float | None) -> bool:
        if not self._call_if_made("select from bothends_broker.about()"):
            self._make_tables()
        return bool(self._call("select bothends_broker.create_topic($1, $2, $3)", topic, partitions, keep_s)[0][0])

    def _make_tables(self) -> None:
        try:
            with self._connected() as connection:
                connection.run_script(_script("log_tables.sql") + _script("log_tables_2.sql"), 6 * ANSWER_S)
        except PublishError as error:
            if sqlstate_of(error.__cause__ or error) not in _MADE_MEANWHILE:
                raise
            if not self._call_if_made("select from bothends_broker.about()"):
                raise ConfigError(f"{error}: another program has tables in the schema bothends_broker; move them") from error

    def upgrade(self) -> None:
        began = False
        try:
            with self._connected() as connection:
                self._check_format(connection)
                if began := self._can_upgrade:
                    connection.run_script(_script("log_tables_2.sql"), ANSWER_S)
                    self._can_upgrade = False
        except PublishError as error:
            if error.reason == "denied" and began:  # the role may use the broker, so no grant of USAGE helps
                message = f"the broker {mask(self._url)} cannot be upgraded: {error.__cause__}; {_UPGRADE}"
                raise PublishError(message, blame=Blame.BROKER, reason="refused") from error
            # The old tables still work, and expiring their records frees space on a full disk, so carry on after a transient
            # error.
            if began:
                if error.lasts and sqlstate_of(error.__cause__ or error) != _UPGRADED_MEANWHILE:
                    raise
            elif error.reason not in ("no_tables", "locked"):
                raise

    def delete(self, topic: str) -> None:
        if self.topic(topic) is not None:
            self._call("select from bothends_broker.delete_topic($1)", topic, timeout_s=_DELETE_S)

    def append(self, rows: Sequence[BrokerTableRow]) -> BrokerAppendResult:
        topics, hashes, keys, values, headers = zip(*rows, strict=True)
        places = {name: place for place, name in enumerate(dict.fromkeys(topics), 1)}
        [(outcome,)] = self._call(
            "call bothends_broker.append($1, $2, $3, $4, $5, $6, null)",
            texts(places),
            _integers([places[t] for t in topics]),
            _integers(hashes),
            _bytea_array(keys),
            _bytea_array(values),
            _bytea_array(headers),
        )
        with self._connected() as connection:
            if connection.warnings:  # a commit whose wait for the standby was cancelled ends without an error
                raise StoreUnavailable(f"the records are not confirmed: {connection.warnings[0]}")
        return BrokerAppendResult(*json.loads(outcome))

    def ends(self, topic: str) -> list[tuple[int, int]]:
        return self._call_if_made("select * from bothends_broker.ends($1)", topic)

    def leaps(self, topic: str) -> list[tuple[int, int, int]]:
        return self._call_if_made(_LEAPS, topic)

    def read(self, topic: str, number: int, offset: int, max_records: int) -> PartitionRecordPage | None:
        rows = self._call_if_made(_READ, topic, number, offset, max_records, _READ_BYTES)
        return PartitionRecordPage._make((*rows[0][5:], [row[:5] for row in rows[1:]])) if rows else None

    def pages(self, wanted: Sequence[tuple[str, int, int, int]]) -> list[PartitionRecordPage | None]:
        if len(wanted) == 1:  # that statement costs the server a tenth less, and a fifth less for a full page
            return [self.read(*wanted[0])]
        topics, *numbers = zip(*wanted, strict=True)
        rows = self._call_if_made(_READ_MANY, texts(topics), *map(_integers, numbers), _READ_BYTES // len(wanted), _READ_BYTES)
        pages: list[PartitionRecordPage | None] = []
        records: list[Any] = []
        for row in rows:
            if row[0] is not None:
                records.append(row[:5])
            else:
                records = []
                pages.append(None if row[5] is None else PartitionRecordPage._make((*row[5:], records)))
        return pages or [None] * len(wanted)

    def listen(self) -> bool:
        with self._connected() as connection:
            # Behind a pooler, LISTEN would stay with a server's session, and its notifications would go to other clients.
            if not connection.pooled:
                connection.ask("listen bothends_broker", (), self._time_left(ANSWER_S))
                self.listens = True
        return self.listens

    def news(self, timeout_s: float) -> set[tuple[str, int]]:
        with self._connected() as connection:
            return _partitions(connection.notifications(timeout_s))

    def news_since(self, mark: str | None) -> tuple[str, set[tuple[str, int]]] | None:
        if mark is None:
            rows = self._call_if_made(_FIRST_MARK)
        else:  # a snapshot is written as oldest:next:running, with ids of 64 bits
            _, following, *running = [int(xid) % 2**32 for xid in mark.replace(":", ",").split(",") if xid]
            rows = self._call(_NEWS, following, _integers(running))
        return (rows[0][0], _partitions(rows[0][1])) if rows else None

    def trim(self, topic: str, number: int, before: int) -> None:
        self._call_if_made("select from bothends_broker.trim_partition($1, $2, $3)", topic, number, before)

    def expire(self) -> bool:
        self._call_if_made("call bothends_broker.expire()")
        return self._connection is not None and _MORE_EXPIRED in self._connection.notices

    def inventory(self) -> tuple[list[str], dict[str, str]]:
        if not self._call_if_made("select from bothends_broker.about()"):
            return [], {}
        [(role, has_rights, is_upgraded)] = self._call(_MAY_BLANK)
        if not (has_rights and is_upgraded):
            grant = f"as the schema's owner, run: grant select, update on all tables in schema bothends_broker to {role}"
            reason = f"this role cannot change records; {grant}" if is_upgraded else f"its tables are outdated; {_UPGRADE}"
            raise PublishError(f"the broker {mask(self._url)}: {reason}", blame=Blame.BROKER, reason="denied")
        topics = [name for (name,) in self._call("select name from bothends_broker.topics")]
        return topics, dict(self._call("select group_name, database from bothends_broker.owners"))

    def blank(self, topic_id: str, number: int, headers: Mapping[int, bytes]) -> None:
        values = number, _integers(list(headers)), _bytea_array(list(headers.values()))
        with self._connected() as connection:
            connection.run_script("begin; set local bothends_broker.removing = 'on'", ANSWER_S)
            for table, topic in connection.ask(_RECORD_TABLES, (topic_id,), ANSWER_S):
                connection.ask(_BLANK.format(table, "true" if topic is None else f"topic = {topic:d}"), values, _BLANK_S)
            connection.run_script("commit", _BLANK_S)

    def owner(self, group: str, database: str, *, adopt: bool) -> str:
        return str(self._call("select bothends_broker.owner($1, $2, $3)", group, database, adopt)[0][0])

    def owners(self, groups: Mapping[str, str]) -> dict[str, str]:
        return dict(self._call(_OWNERS, texts(groups), texts(groups.values())))

    def disown(self, group: str) -> None:
        self._call_if_made("select from bothends_broker.disown($1)", group)

    def close(self) -> None:
        connection, self._connection = self._connection, None
        self._format_known = self.listens = False
        if connection is not None:
            connection.close()
