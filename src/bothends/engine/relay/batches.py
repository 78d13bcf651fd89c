"""Describes a batch of events on its way to the broker, and decides what happens to its events when publishing fails."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Literal

from bothends.core.error_texts import uncut
from bothends.core.lanes import lane
from bothends.core.relay_rules import BODY_MAX, OutboxRowToHold
from bothends.core.retry import Retry
from bothends.engine.relay.records import BODY, KEY, SEQ, TOPIC, Row
from bothends.errors import Blame, PublishError

if TYPE_CHECKING:
    from bothends.stores.postgresql.wal.pgoutput import WalEventPage


HELD_KEY_BYTES_MAX = 2_400
"""The maximum combined size of a held row's topic and key. A PostgreSQL index entry is limited to 2,700 bytes."""
NOT_SENT = "not_sent"
"""The reason that a publisher gives for records that only failed because another one did."""

Key = tuple[str, bytes]


class OutboxRowBatch:
    """A batch of outbox rows that are published together. ``kind`` names their origin: the outbox table (``stream``), the
    write-ahead log (``log``), or the tables ``held`` and ``delayed``."""

    __slots__ = (
        "blocked_keys",
        "blocked_lanes",
        "body_bytes",
        "delayed_seqs",
        "done",
        "failures",
        "fetched_rows",
        "given_to_hooks",
        "holds",
        "kind",
        "known_confirmed_count",
        "known_seqs",
        "log_page",
        "number",
        "rows",
        "segments",
    )

    def __init__(self, kind: Literal["stream", "log", "held", "delayed"], rows: list[Row]) -> None:
        self.kind = kind
        self.rows = rows
        """The rows to send, in the order of the publisher's records."""
        self.body_bytes = sum([len(row[BODY] or b"") for row in rows])
        self.number = 0
        self.segments: list[tuple[int, int, str]] = []
        self.fetched_rows: Sequence[Row] = ()
        """All rows of the page, as they were fetched. Some of them may be held or delayed instead of being sent."""
        self.holds: list[OutboxRowToHold] = []
        self.delayed_seqs: list[int] = []
        self.known_seqs: list[int] = []
        """Sequence numbers of rows that an earlier, failed window has already confirmed or held."""
        self.known_confirmed_count = 0
        """How many rows in ``known_seqs`` the broker has confirmed."""
        self.blocked_keys: set[Key] = set()
        """Keys whose later events must wait for a row of this batch."""
        self.blocked_lanes = 0
        self.log_page: WalEventPage | None = None
        self.done = False
        self.given_to_hooks = False
        """Whether the batch's rows have been passed to the ``on_confirmed`` hook."""
        self.failures: dict[int, PublishError] = {}

    def hold(self, row: Row, state: str, *, reason: str = "", error: str = "") -> None:
        """Marks a row to be moved to the ``held`` table instead of being published."""
        if len(row[KEY] or b"") + 4 * len(row[TOPIC]) > HELD_KEY_BYTES_MAX:  # too long for the table's index
            state = "passed"
            reason = "invalid"
            error = (
                f"the event cannot be held: its key has {len(row[KEY] or b''):,} bytes and its topic {len(row[TOPIC]):,} "
                "characters. It was not written by add, which refuses such keys: write it again with a shorter key, and "
                "discard this one"
            )
        if row[KEY] is not None and state != "passed":
            self.blocked_keys.add((row[TOPIC], row[KEY]))
            self.blocked_lanes |= 1 << lane(row[KEY])
        self.holds.append(OutboxRowToHold(row[SEQ], state, reason, uncut(error)))

    def hold_as_dead(self, row: Row, policy: Retry, reason: str, error: str) -> None:
        """Holds a row that can never be published. ``policy.then`` says whether later events of its key wait."""
        self.hold(row, "passed" if policy.then == "pass" else "dead", reason=reason, error=error)


def too_large_error() -> PublishError:
    return PublishError(
        f"the event's body has more than {BODY_MAX // 2**20} MB. It was not written by add, which refuses such bodies: write "
        f"it again with a smaller body, and discard this one",
        blame=Blame.MESSAGE,
        reason="too_large",
    )


def rejected_rows(batch: OutboxRowBatch) -> list[tuple[Row, PublishError]]:
    """Returns the rows that the broker refused, with its errors."""
    return [
        (batch.rows[index], error)
        for index, error in sorted(batch.failures.items())
        if error.reason != NOT_SENT and error.blame is Blame.MESSAGE
    ]


def triage_failed_batches(
    window: Sequence[OutboxRowBatch], unavailable: Collection[str]
) -> tuple[OutboxRowBatch, dict[int, bool]]:
    """Decides which rows to hold after the batches in flight (``window``, all of one kind) have failed. Returns a batch with
    these holds, and the rows whose outcome is now known (True: the broker confirmed the row, False: it is held).

    A rejected record is held and later sent alone, which shows whether it caused the rejection. All other unconfirmed rows of
    its key are held too, so that the key stays in order. All rows of unavailable topics are held. The rest is published again
    from the stored cursor.
    """
    refused = {row[SEQ]: error for batch in window for row, error in rejected_rows(batch)}
    suspects = {(row[TOPIC], row[KEY]) for batch in window for row, _ in rejected_rows(batch) if row[KEY] is not None}
    to_hold = OutboxRowBatch(window[0].kind if window else "stream", [])
    to_hold.fetched_rows = [row for batch in window for row in batch.rows]
    outcomes: dict[int, bool] = {}
    for batch in window:
        for index, row in enumerate(batch.rows):
            if batch.done and index not in batch.failures:
                outcomes[row[SEQ]] = True
                continue
            if row[TOPIC] in unavailable:
                to_hold.hold(row, "unavailable")
            elif (error := refused.get(row[SEQ])) is not None:
                to_hold.hold(row, "retrying", reason=error.reason, error=str(error))
            elif (row[TOPIC], row[KEY]) in suspects:
                to_hold.hold(row, "behind")
            else:
                continue
            outcomes[row[SEQ]] = False
    return to_hold, outcomes
