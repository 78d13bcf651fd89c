"""Sets, cancels and fires named timers (ADR 73)."""

from abc import ABC, abstractmethod
from datetime import UTC, datetime
from typing import ClassVar, NamedTuple

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.timers import RequestedTimerTimes, TimerSet
from bothends.stores.common.held import FIELDS
from bothends.stores.common.outbox import columns
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

BYTES_MAX = 8 * 1024 * 1024
"""Bytes of bodies and headers in one batch; its last timer may go beyond."""
DUE = "due_at > {ago:back_s} and due_at <= {now}"
NAMED = "source = :source and name = :name"
PROBE = "(select {age:due_at} from {s}.timers where due_at > {ago:back_s} and due_at < {in:ahead_s} order by due_at limit 1)"
"""SQL for the age of the first timer that is due between two times. The range avoids scanning dead index entries on both sides
of it."""
FIRED = FIELDS.replace(" time,", " substr(replace({at:due_at}, 'Z', '000'), 1, 26) || '00Z',")
"""The SQL values for the outbox's ``FIELDS`` when a timer fires. The event's time is the timer's due time, so its age shows how
late it is."""

_REPLACED = ", ".join(f"{name} = excluded.{name}" for name in (*FIELDS.split(", "), "strict") if name != "source")
_MOVE = (
    "due_at = case when t.latest_at < excluded.due_at then t.latest_at else excluded.due_at end, "
    "latest_at = case when t.latest_at < excluded.latest_at then t.latest_at "
    f"else coalesce(excluded.latest_at, t.latest_at) end, moves = t.moves + 1, error = null, {_REPLACED}"
)
BATCH_MAX = 500
"""Most timers that fire in one transaction."""
EVER_S = 100 * 365 * 86_400.0
"""Seconds that a probe looks back to find every due timer."""


class TimerName(NamedTuple):
    source: str
    name: str


class WaitingTimer(NamedTuple):
    name: TimerName
    id: str
    due_in_s: float


def has_fired_time(time: bytes) -> bool:
    """Returns whether an event's timestamp has the format that ``FIRED`` writes, so that a restored backup may still hold the
    event as a timer. That format has eight decimals, of which the last two are zeros. Libraries write 3, 6, 7 or 9, or leave
    out trailing zeros."""
    return len(time) == len("2030-01-01T00:00:00.00000000Z") and time.endswith(b"00Z")


def due_in_s(age_s: float | None) -> float | None:
    """Converts a timer's age, as selected by ``PROBE``, into the seconds until the timer is due."""
    return None if age_s is None else -float(age_s)


class TimerSteps(ABC):
    """Step functions that set, cancel and fire named timers.

    A timer is pending as long as its row exists. Both ``cancel`` and ``fire`` delete the row, and ``fire`` adds the timer's
    event in the same transaction. So no timer can be both cancelled and fired.
    """

    _from_unix: ClassVar[str]
    """SQL that converts the parameter ``{}`` from Unix seconds to a timestamp."""
    _due_unix: ClassVar[str]
    """The SQL for ``due_at`` in Unix seconds."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts
        wanted = self._moment("wanted")
        latest = self._moment("latest")
        self._insert = (
            f"insert into {{s}}.timers as t (name, due_at, latest_at, strict, {FIELDS}) "
            f"values (:name, case when {latest} < {wanted} then {latest} else {wanted} end, {latest}, :strict, "
            f"{', '.join(f':{name}' for name in FIELDS.split(', '))})"
        )

    def _moment(self, name: str) -> str:
        """Returns the SQL for the timestamp given by the parameters ``<name>_after_s`` or ``<name>_at_s``, like
        ``RelativeOrAbsoluteTime.unix_s``. It is null if neither is set."""
        at = self._from_unix.replace("{}", f"{name}_at_s")
        return f"coalesce({{in:{name}_after_s}}, case when {at} < {{now}} then {{now}} else {at} end)"

    def set(self, name: str, row: OutboxRow, times: RequestedTimerTimes) -> Steps[TimerSet]:
        """Creates the timer ``name`` for the row's source, or reschedules it and replaces its event, with the times of
        ``core.timers.due_and_latest``. Waits for an open transaction that has changed this timer. Runs in the caller's
        transaction."""
        values = columns(row)
        done = yield from self._texts.upsert(
            self._insert,
            unique="source, name",
            update=_MOVE,
            returning=f"{self._due_unix}, moves",
            name=name,
            strict=row.strict,
            wanted_after_s=times.wanted.after_s,
            wanted_at_s=times.wanted.at_s,
            latest_after_s=times.latest.after_s,
            latest_at_s=times.latest.at_s,
            **{field: values[field] for field in FIELDS.split(", ")},
        )
        due_s, moves = done.rows[0]
        return TimerSet(row.id, datetime.fromtimestamp(due_s, UTC), moved=moves > 0)

    def cancel(self, source: str, name: str) -> Steps[bool]:
        """Deletes a timer, and returns whether it was pending. Waits for an open transaction that has changed it. Runs in or
        outside a transaction."""
        done = yield from self._texts.change_returning(
            f"delete from {{s}}.timers where {NAMED}", returning="moves", source=source, name=name
        )
        return bool(done.rows)

    def make_due(self, source: str, name: str) -> Steps[bool]:
        """Makes a timer fire as soon as possible, and returns whether it was pending. Runs in or outside a transaction."""
        query = f"update {{s}}.timers set due_at = {{now}} where {NAMED}"
        done = yield from self._texts.change_returning(query, returning="moves", source=source, name=name)
        return bool(done.rows)

    def probe(self, back_s: float, ahead_s: float) -> Steps[float | None]:
        """Returns the seconds until the first timer between ``back_s`` ago and ``ahead_s`` from now is due: below zero if it is
        due already, None if there is none. Only reads. A relay learns the same from ``RelayLeaseSteps.renew_and_survey``."""
        result = yield self._texts.sql(f"select {PROBE}", back_s=float(back_s), ahead_s=float(ahead_s))
        return due_in_s(result.rows[0][0])

    @abstractmethod
    def fire_inside(self, back_s: float = EVER_S, only: TimerName | None = None) -> Steps[int]:
        """Fires due timers in the caller's transaction: deletes the first that became due within the last ``back_s`` seconds,
        up to BATCH_MAX and BYTES_MAX, and adds their events to the outbox in the order of their due times. Returns how many.
        ``only`` restricts it to one timer.

        It skips, and never waits for, a timer that another transaction has changed, and a ``strict`` one whose key another has
        locked. Any number of processes may call it at once.
        """

    @abstractmethod
    def fire(self, back_s: float = EVER_S, only: TimerName | None = None) -> Steps[int]:
        """Fires due timers like ``fire_inside``, but outside the caller's transaction. The commit must reach the disk: a timer
        that reappeared after a crash could be cancelled although it has fired."""

    def first_due(self, back_s: float, most: int = BATCH_MAX) -> Steps[list[TimerName]]:
        query = f"select source, name from {{s}}.timers where {DUE} order by due_at limit (select {int(most)})"
        result = yield self._texts.sql(query, back_s=float(back_s))
        return [TimerName(*row) for row in result.rows]

    def first_waiting(self, most: int) -> Steps[list[WaitingTimer]]:
        """Returns the first timers in the order in which they fire, whether they are due or not."""
        result = yield self._texts.sql(
            f"select source, name, id, {{age:due_at}} from {{s}}.timers order by due_at, time, name limit {int(most)}"
        )
        return [WaitingTimer(TimerName(source, name), id, -float(age_s)) for source, name, id, age_s in result.rows]

    def postpone(self, timer: TimerName, error: str, delay_s: float) -> Steps[None]:
        """Records why a due timer could not fire, and makes it due again in ``delay_s`` seconds. Never waits for its row. Runs
        outside a transaction."""
        yield self._texts.change(
            f"update {{s}}.timers set due_at = {{in:delay_s}}, error = :error where {NAMED} "
            f"and exists (select 1 from {{s}}.timers where {NAMED} and due_at <= {{now}} {{skip}})",
            **timer._asdict(),
            error=error,
            delay_s=float(delay_s),
        )
