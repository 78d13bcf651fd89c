"""Stores the current problems of workers and relays in the table ``meta``, where ``status`` reads them. Also reports the
failures of a relay, a purge or a worker's start, which all try again, to the log and to ``health``."""

import json
import time
import uuid
from collections.abc import Sequence
from contextlib import closing
from hashlib import sha256
from typing import NamedTuple

from bothends.base.config.urls import mask
from bothends.core import consequences
from bothends.core.display import amount
from bothends.core.error_texts import describe_error
from bothends.core.times import unix_of
from bothends.errors import BothendsError, ConfigError, PositionLost, PublishError
from bothends.stores import Store, dated_rows, meta, schema
from bothends.stores.carried_over import NOTE
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.dialect import SqlBuilder
from bothends.stores.faults import fault_of, is_refusal, sqlstate_of
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Steps, run
from bothends.telemetry import logs, outages

OUTBOX = ""
"""The ``place`` under which a relay's problem is stored. For a worker's problem, it is the full name of the consumer."""
_ROWS_MAX = 2_000
_KEPT_S = 3_600.0
"""Seconds after which a row that a killed worker has left is removed."""
_log = logs.get("troubles")
RENEW_S = 10.0
"""Seconds between two writes of a permanent error's report. ``status`` ignores a report that is not renewed."""


class HealthProblem(NamedTuple):
    """A problem with its fix, whether it becomes a finding, a warning or an alert. Workers and relays store only the first
    three fields.

    Any problem may be posted to a chat. So no field holds the text of a handler's error, or a message's key, body or value of
    ``by``. ``fix`` names the command that shows those.
    """

    kind: str
    """A name from ``admin/problem_kinds.py``, which stays the same while the numbers in ``what`` change."""
    what: str
    fix: str
    since_s: float | None = None
    """How many seconds ago the problem began, if that is known."""
    subject: str = ""
    """Gives the problem an alert of its own. Without a subject, the problems of one kind and place share an alert."""
    where: str = ""
    owner: str = ""
    runbook: str = ""
    after_s: float | None = None
    """If set, the problem counts only after repeated readings have shown it for this many seconds. It then alerts at once."""
    parts: tuple[str, ...] = ()
    """What the problem consists of, such as the event types that fail. A mute does not cover a part that is added later."""

    def all_parts(self) -> set[str]:
        return {self.subject, *self.parts} - {""}


class StoredHealthProblem(NamedTuple):
    """A problem that a worker or relay has stored, with where it occurred, who reported it, and its age."""

    row: str
    place: str
    reporter: str
    """Names the live worker that renews the row. Empty if the worker or relay has stopped."""
    trouble: HealthProblem
    age_s: float


def safe_error_text(error: object) -> str:
    """Returns a description of ``error`` that is safe to store: its text for configuration, lost-position and publish errors,
    and otherwise only its class name, since the text may quote a message."""
    return describe_error(error) if isinstance(error, ConfigError | PositionLost | PublishError) else type(error).__name__


def safe_database_error_text(error: Exception) -> str:
    """Like ``safe_error_text``, with the SQLSTATE of a database error. The database's own text may quote a row."""
    code = sqlstate_of(error)
    return safe_error_text(error) if code is None else f"{safe_error_text(error)} (SQLSTATE {code})"


def note(texts: SqlBuilder, place: str, reporter: str, trouble: HealthProblem) -> Steps[None]:
    """Stores a worker's or relay's problem with the database's time, replacing the reporter's last one for this ``place``."""
    yield from dated_rows.write(texts, _row(place, reporter), [place, reporter, trouble.kind, trouble.what, trouble.fix])


def noted(texts: SqlBuilder) -> Steps[list[StoredHealthProblem]]:
    """Returns the problems that workers and relays have stored, the latest first."""
    rows = yield from dated_rows.read(texts, meta.TROUBLE, _ROWS_MAX)
    return [
        StoredHealthProblem(row, place, reporter, HealthProblem(kind, what, fix), age_s)
        for row, (place, reporter, kind, what, fix, *_), _, age_s in rows
    ]


def unreadable(texts: SqlBuilder) -> Steps[list[HealthProblem]]:
    """Returns a problem report if any rows of ``meta`` cannot be read. Such a row may itself describe a problem, or keep a loss
    of events from being reported."""
    marks = yield texts.sql(f"select name, value from {{s}}.meta where name = '{meta.DEBEZIUM}'")
    names = [name for name, value in marks.rows if unix_of(value.partition(" ")[0]) is None]
    plain = {
        meta.KEEP: meta.EventRetentionFields,
        meta.RETENTION: meta.ServiceRetentionFields,
        meta.CARRIED_OVER: NOTE,
    }
    for kind in (*dated_rows.KINDS, *plain):
        query = f"select name, value from {{s}}.meta where {BEGINS} order by name limit :most"
        result = yield texts.sql(query, **beginning(kind), most=_ROWS_MAX)
        for name, value in result.rows:
            if (meta.parsed(value, plain[kind]) if kind in plain else dated_rows.parsed(name, value, 0.0)) is None:
                names.append(name)
    if not names:
        return []
    first = "" if len(names) == 1 else "the first is "
    message = f"{amount(len(names), 'row')} of the table meta cannot be read: {first}{names[0]!r}"
    return [HealthProblem("row_unreadable", message, meta.UNREADABLE_ROW_FIX)]


def clear(texts: SqlBuilder, place: str, reporter: str) -> Steps[None]:
    yield from _delete(texts, [_row(place, reporter)])


def clear_stops(texts: SqlBuilder, place: str) -> Steps[None]:
    """Deletes the problems that stopped or killed processes have stored for ``place``. Writes only if there are any."""
    stored = yield from noted(texts)
    rows = [problem.row for problem in stored if problem.place == place and (not problem.reporter or problem.age_s > _KEPT_S)]
    yield from _delete(texts, rows)


def note_stop(store: Store, place: str, error: Exception, connect: ConnectionFactory | None = None) -> None:
    """Stores the error with which a worker or relay stops. Never raises, so that ``error`` is the one that is reported:
    ``status`` notices by itself if the database is unreachable or has the wrong tables."""
    kind, who, command = ("relay_stopped", "relay", "relay") if place == OUTBOX else ("worker_stopped", "worker", "work")
    if isinstance(error, PositionLost):
        kind = "position_lost"
        fix = f"`bothends consumers reset {place} {error.reset_options}`, then start `bothends work`. {consequences.REWIND}"
    else:
        event = "member_stopped" if isinstance(error, ConfigError) else "broke"
        fix = f"see `{event}` in its log, remove the cause, and start `bothends {command}`"
    try:
        with closing((connect or store.connect)(name=f"bothends {who} stop")) as connection:
            schema.need(store, connection=connection)
            problem = HealthProblem(kind, f"a {who} has stopped: {safe_error_text(error)}", fix)
            run(note(store.admin, place, "", problem), connection)
    except Exception as failure:
        _log.debug("stop_not_noted", error=failure)


def _delete(texts: SqlBuilder, rows: Sequence[str]) -> Steps[None]:
    for row in rows:
        yield texts.change("delete from {s}.meta where name = :name", name=row)


def _row(place: str, reporter: str) -> str:
    return f"{meta.TROUBLE}{sha256(json.dumps([place, reporter]).encode()).hexdigest()[:32]}"


def backlog_old(queue: str, age_s: float | None, keep_s: float | None) -> HealthProblem | None:
    """Returns a problem report if the oldest message of a queue or topic has waited for half of its retention period, else
    None."""
    if age_s is None or keep_s is None or age_s < keep_s / 2:
        return None
    return HealthProblem(
        "backlog_old",
        f"a message has waited {age_s / 3600:.3g} h in {queue}, which deletes it after {keep_s / 3600:.3g} h",
        "raise its retention, and remove the cause of the lag: too few workers, a limit, an outage or a pause",
    )


class ServerErrorHealthReporter:
    """Logs a component's failures to use a server, and stores the permanent ones (refusals) for ``health``. It is for one
    thread.

    ``place`` is as in ``note``, ``user`` is the component's name in the log, and ``who`` names it in a sentence.
    """

    def __init__(self, store: Store, place: str, user: str, who: str, connect: ConnectionFactory | None = None) -> None:
        self._connect = connect or store.connect
        self._store = store
        self._place = place
        self._user = user
        self._who = who
        self._reporter = uuid.uuid4().hex
        self._renew_at = 0.0
        self._url = ""
        self.count = 0
        """The number of permanent errors since the last success."""

    def failed(self, url: str, error: Exception) -> None:
        """Logs an error of the server at ``url``. If it is permanent and not an outage, also stores it as a problem for
        ``health``."""
        outages.lost(url, self._user, error, refused=(refused := is_refusal(error)))
        if refused:
            self.count += 1
            self._url = url
            trouble = HealthProblem(
                "refused",
                f"{mask(url)} refuses {self._who}: {safe_error_text(error)}",
                "see `refused` in the log, and remove the cause; the operation is retried, and nothing is lost meanwhile",
            )
            self.report(trouble)

    def succeeded(self) -> None:
        if self.count:
            self.count = 0
            outages.back(self._url, self._user)
            self.withdraw()

    def report(self, trouble: HealthProblem) -> None:
        """Stores a problem for ``health``, at most every ``RENEW_S`` seconds. Call it for as long as the problem lasts."""
        if time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_S
            self._write(note(self._store.admin, self._place, self._reporter, trouble))

    def withdraw(self) -> None:
        """Deletes the stored problem, if there is one."""
        if self._renew_at:
            self._renew_at = 0.0
            self._write(clear(self._store.admin, self._place, self._reporter))

    def _write(self, steps: Steps[None]) -> None:
        """Runs ``steps`` on a new connection, and only logs database errors. If the report cannot be stored, ``health`` still
        notices the work that waits."""
        try:
            with closing(self._connect(name="bothends troubles")) as connection:
                run(steps, connection)
        except Exception as error:
            if not isinstance(error, BothendsError) and fault_of(error) is None:
                raise
            _log.debug("trouble_not_noted", error=error)
