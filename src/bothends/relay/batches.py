"""Describes a batch of events on its way to the broker, and decides what happens to its events when publishing fails."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Literal

from bothends.core.error_texts import uncut
from bothends.core.lanes import lane
from bothends.core.relay_rules import BODY_MAX, Hold
from bothends.core.retry import Retry
from bothends.errors import Blame, PublishError
from bothends.relay.records import BODY, KEY, SEQ, TOPIC, Row

if TYPE_CHECKING:
    from bothends.stores.postgresql.wal.pgoutput import LogPage

__all__ = ["RowBatch", "rejected", "too_large", "walk"]

WAITING_MAX = 2_400
"""Most bytes that topic and key of a held row may have together: an index entry of PostgreSQL takes 2,700."""
NOT_SENT = "not_sent"
"""The reason that a publisher gives for records that only failed because another one did."""

Key = tuple[str, bytes]


class RowBatch:
    """Rows that are published together, from the outbox table (``stream``), the write-ahead log, or ``held`` or ``delayed``."""

    __slots__ = (
        "blocked",
        "blocked_lanes",
        "confirmed",
        "delays",
        "done",
        "failures",
        "forget",
        "holds",
        "kept",
        "kind",
        "number",
        "page",
        "read",
        "rows",
        "segments",
        "size",
    )

    def __init__(self, kind: Literal["stream", "log", "held", "delayed"], rows: list[Row]) -> None:
        self.kind = kind
        self.rows = rows
        """The rows to send, in the order of the publisher's records."""
        self.size = sum([len(row[BODY] or b"") for row in rows])
        self.number = 0
        self.segments: list[tuple[int, int, str]] = []
        self.read: Sequence[Row] = ()
        """All rows of the page, as they were fetched. Some of them may be held or delayed instead of being sent."""
        self.holds: list[Hold] = []
        self.delays: list[int] = []
        self.forget: list[int] = []
        """Sequence numbers of rows that an earlier, failed window has already confirmed or held."""
        self.confirmed = 0
        """How many rows in ``forget`` the broker has confirmed."""
        self.blocked: set[Key] = set()
        """Keys whose later events must wait for a row of this batch."""
        self.blocked_lanes = 0
        self.page: LogPage | None = None
        self.done = False
        self.kept = False
        """Whether the hooks have been given its rows as confirmed."""
        self.failures: dict[int, PublishError] = {}

    def hold(self, row: Row, state: str, *, reason: str = "", error: str = "") -> None:
        """Moves this row to the table ``held`` instead of publishing it."""
        if len(row[KEY] or b"") + 4 * len(row[TOPIC]) > WAITING_MAX:  # too long for the table's index
            state = "passed"
            reason = "invalid"
            error = (
                f"the event cannot be held: its key has {len(row[KEY] or b''):,} bytes and its topic {len(row[TOPIC]):,} "
                "characters. It was not written by add, which refuses such keys: write it again with a shorter key, and "
                "discard this one"
            )
        if row[KEY] is not None and state != "passed":
            self.blocked.add((row[TOPIC], row[KEY]))
            self.blocked_lanes |= 1 << lane(row[KEY])
        self.holds.append(Hold(row[SEQ], state, reason, uncut(error)))

    def give_up(self, row: Row, policy: Retry, reason: str, error: str) -> None:
        """Holds a row that can never be published. ``policy.then`` says whether later events of its key wait."""
        self.hold(row, "passed" if policy.then == "pass" else "dead", reason=reason, error=error)


def too_large() -> PublishError:
    return PublishError(
        f"the event's body has more than {BODY_MAX // 2**20} MB. It was not written by add, which refuses such bodies: write "
        f"it again with a smaller body, and discard this one",
        blame=Blame.MESSAGE,
        reason="too_large",
    )


def rejected(batch: RowBatch) -> list[tuple[Row, PublishError]]:
    """Returns the rows that the broker refused, with its errors."""
    return [
        (batch.rows[index], error)
        for index, error in sorted(batch.failures.items())
        if error.reason != NOT_SENT and error.blame is Blame.MESSAGE
    ]


def walk(window: Sequence[RowBatch], unavailable: Collection[str]) -> tuple[RowBatch, dict[int, bool]]:
    """Decides which rows to hold after a window of batches of one kind has failed. Returns a batch that holds them, and the
    rows whose outcome is known now (True: the broker confirmed it, False: it is held).

    A rejected record is held and then sent alone, which shows whether it is to blame. All other unconfirmed rows of its
    key are held too, so that the key stays in order. All rows of unavailable topics are held. The rest is published again
    from the stored cursor.
    """
    refused = {row[SEQ]: error for batch in window for row, error in rejected(batch)}
    suspects = {(row[TOPIC], row[KEY]) for batch in window for row, _ in rejected(batch) if row[KEY] is not None}
    kept = RowBatch(window[0].kind if window else "stream", [])
    kept.read = [row for batch in window for row in batch.rows]
    known: dict[int, bool] = {}
    for batch in window:
        for index, row in enumerate(batch.rows):
            if batch.done and index not in batch.failures:
                known[row[SEQ]] = True
                continue
            if row[TOPIC] in unavailable:
                kept.hold(row, "unavailable")
            elif (error := refused.get(row[SEQ])) is not None:
                kept.hold(row, "retrying", reason=error.reason, error=str(error))
            elif (row[TOPIC], row[KEY]) in suspects:
                kept.hold(row, "behind")
            else:
                continue
            known[row[SEQ]] = False
    return kept, known
