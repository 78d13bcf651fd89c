"""Makes a relay's decisions: which rows are new, how long to pause, which lanes to take and give up. Lanes are bits of a
mask; lanes with the same cursor form one stream.

A cursor has a sequence number (``hwm``) and a snapshot: every row with ``seq <= hwm`` that the snapshot sees was fetched.
A row that becomes visible later is either *late* (``seq <= hwm``: its transaction committed after the snapshot) or *new*
(``seq > hwm``), in whatever order transactions commit. In stores whose sequence is their commit order (SQLite) no row is
late, and the snapshot is empty.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from bothends.core.lanes import LANES
from bothends.core.spans import LateOutboxRanges

EVERY_LANE = (1 << LANES) - 1

DELAYED = 1
"""Flag of a fetched row: it is due later."""
BLOCKED = 2
"""Flag of a fetched row: its key has rows in ``held``."""
UNREADABLE = 4
"""Flag of a fetched row: a message in the log that has the prefix of bothends and is not an event."""
TOO_LARGE = 8
"""Flag of a fetched row: its body is larger than ``BODY_MAX``, and was not read."""
BODY_MAX = 32 * 1024 * 1024
"""Most bytes of a body that a relay reads. Protects its memory from rows that were written without ``add``."""

Row = tuple[Any, ...]
LINGER_S = 0.02
"""Seconds from one page to the next while the relay lingers."""
_PAGES_PER_S_MIN = 1.5 / LINGER_S
"""The minimum pages a second at which lingering saves enough transactions to be worthwhile."""
_LARGE_PAGE_EVENTS = 100
"""A page with this many events is worth its transaction, and no pause follows it: more events may wait."""
_WINDOW_S = 0.15
"""Seconds between decisions."""
_WINDOW_MAX_S = 5.0
"""The longest time without pauses before the next decision. That time doubles whenever pauses have slowed the stream."""
_RATE_SHARE_MIN = 0.7
"""The fraction of the event rate without pauses that must remain while the relay lingers."""


class OutboxCursor(NamedTuple):
    """How far a relay has read the outbox: every row with ``seq <= hwm`` that ``snapshot`` sees was fetched."""

    hwm: int
    snapshot: str


class OutboxLaneGroupCursor(NamedTuple):
    """A set of outbox lanes that share a cursor, and so are read with one query.

    While a large transaction that committed late is read page by page, ``target`` is the snapshot up to which late rows are
    read, ``after`` is the sequence number up to which they were fetched, and ``spans`` says where they lie.
    """

    lanes: int
    hwm: int
    snapshot: str
    target: str | None = None
    after: int = 0
    spans: LateOutboxRanges | None = None


class RelayCheckpoint(NamedTuple):
    """A relay's progress that can be stored: these lanes are done up to this cursor, including the rows in ``pages``."""

    lanes: int
    hwm: int
    snapshot: str
    published: int
    pages: tuple[Sequence[Row], ...] = ()
    """The rows as they were fetched. All are published, held or delayed now. A store deletes them, or stores the cursor."""


class OutboxRowToHold(NamedTuple):
    """An outbox row that goes to the table ``held`` instead of being published."""

    seq: int
    state: str
    reason: str = ""
    error: str = ""


class RelayHeldWorkSummary(NamedTuple):
    """Summarises the events that wait in the tables ``held`` and ``delayed`` for the lanes of one relay."""

    blocked_lanes: int
    """The lanes that have held keys, as a mask."""
    delayed_in_s: float | None
    """Seconds until the first delayed event is due; 0 or less if it is due now, None if none is due within a day."""
    requests: bool
    """Whether operators have asked for a retry or another change of held events."""


_FLAG = 2
MESSAGE_SEQ = 1 << 62
"""The base for the sequence numbers of events that are written as WAL messages. A message's first event gets this plus the
message's position in the log. No table row has a number that high. A message has more bytes than events, so the numbers of two
messages never overlap."""
PAGE_BYTES = 8 * 1024 * 1024
"""Bytes of the bodies of one page. The row that exceeds this limit is the last one of its page."""


def is_full(rows: Sequence[Row], limit: int, body: int) -> bool:
    """Returns whether more outbox rows may follow this page, because it was cut at ``limit`` rows, at ``PAGE_BYTES``, or at a
    body that was too large. ``body`` is the index of the body in a row."""
    # An oversized body is not fetched, so the sum below would miss it, although the page may have been cut at that row.
    if len(rows) >= limit or (rows and rows[-1][_FLAG : _FLAG + 1] == (TOO_LARGE,)):
        return True
    return sum([len(row[body] or b"") for row in rows]) >= PAGE_BYTES


class FetchedOutboxPage(NamedTuple):
    """The outbox rows that one poll has fetched, and the cursors after them."""

    rows: list[Row]
    streams: list[OutboxLaneGroupCursor]
    """The streams after this page, in the order they were asked for."""
    full: bool
    """Whether there may be more rows."""


def advance(
    stream: OutboxLaneGroupCursor,
    late: Sequence[Row],
    new: Sequence[Row],
    *,
    late_full: bool,
    new_full: bool,
    now: str,
    last: int,
    seq: int,
) -> tuple[OutboxLaneGroupCursor, bool]:
    """Advances a stream's cursor past one fetched page. Returns the new stream, and whether the rows in ``new`` may be used.

    ``late`` are rows below the cursor whose transactions committed late, and ``new`` are rows above it. ``late_full`` and
    ``new_full`` say whether there may be more rows of that kind. ``now`` is the page's snapshot, ``last`` is the sequence's
    last value as read in it, and ``seq`` is the index of the sequence number in a row.

    All late rows must go before any new row. When the page of new rows is not full, ``hwm`` moves on to the sequence's last
    value, so that polls don't read the rows of an uncommitted bulk insert again and again.
    """
    # Late rows that take several pages are all read up to the snapshot of the first page. With a newer snapshot, a transaction
    # that committed between two pages could have rows below ``after``, and they would be skipped.
    target = stream.target or now
    if late_full:
        # More late rows may follow. Drop this page's new rows and keep the cursor, so that they are fetched again later. If
        # they were published now, a new row could overtake a late row with the same key.
        return stream._replace(target=target, after=late[-1][seq]), False
    hwm = max(stream.hwm, new[-1][seq]) if new else stream.hwm
    # Jump to the sequence's last value only if the page has every new row. After a full page, the jump would skip the visible
    # rows that did not fit. ``last`` also belongs to the snapshot ``now``, and not to an older target.
    if not new_full and target == now:
        hwm = max(hwm, last)
    return OutboxLaneGroupCursor(stream.lanes, hwm, target), True


def newest(segments: Sequence[RelayCheckpoint]) -> list[RelayCheckpoint]:
    """Merges progress records for the same lanes into one, which has the last cursor and the rows of all of them."""
    kept: dict[int, RelayCheckpoint] = {}
    for segment in segments:
        # Remove the entry and insert it again below, so that the result is ordered by each mask's last segment.
        before = kept.pop(segment.lanes, None)
        published = segment.published + (before.published if before else 0)
        pages = before.pages + segment.pages if before else segment.pages
        kept[segment.lanes] = segment._replace(published=published, pages=pages)
    return list(kept.values())


def merge(streams: Iterable[OutboxLaneGroupCursor]) -> list[OutboxLaneGroupCursor]:
    """Merges streams that have the same cursor, so that their lanes are read together. Drops streams without lanes."""
    lanes: dict[tuple[int, str, str | None, int, LateOutboxRanges | None], int] = {}
    for stream in streams:
        if stream.lanes:
            cursor = (stream.hwm, stream.snapshot, stream.target, stream.after, stream.spans)
            lanes[cursor] = lanes.get(cursor, 0) | stream.lanes
    return [OutboxLaneGroupCursor(mask, *cursor) for cursor, mask in lanes.items()]


def fair_share(relays: int, lanes: int = LANES) -> int:
    """Returns how many lanes each of ``relays`` live relays may have."""
    # Round up. With 64 lanes and 3 relays, a share of 21 would leave one lane that no relay may take.
    return -(-lanes // max(1, relays))


def surplus(mine: int, relays: int, lanes: int = LANES) -> int:
    """Returns the lanes that a relay must give up because it owns more than its fair share: the highest ones of ``mine``. Both
    ``mine`` and the result are bit masks."""
    return mask_of(list(lanes_of(mine, lanes))[fair_share(relays, lanes) :])


POLL_PAUSE_FACTOR = 2
"""The pause after a poll is at least this many times as long as the poll took."""
SPARSE_PAUSE_FACTOR = 4
"""While rows keep arriving but most polls find none, pauses grow to at most this many times ``busy_s``."""


def pause_s(last_s: float, *, took_s: float, rows: int, busy: bool, busy_s: float, idle_s: float) -> float:
    """Returns the seconds from the beginning of a poll that found no full page to the beginning of the next one.
    ``last_s`` is the pause before, ``took_s`` how long the poll took, ``rows`` how many rows it found, and ``busy``
    whether rows have come lately.

    Aims at about as many polls as rows, since polls that find nothing cost the database as well. On an overloaded machine
    polls take longer, and so do the pauses; the next page is then fuller.
    """
    if not busy:
        return min(max(last_s, busy_s) * 1.5, idle_s)
    # Several rows mean that events arrive faster than polls, so halve the pause. One row keeps it, and none lengthens it.
    preferred_s = last_s / 2 if rows > 1 else last_s if rows else last_s * 1.5
    longest_s = max(busy_s, idle_s)
    return min(max(busy_s, min(preferred_s, SPARSE_PAUSE_FACTOR * busy_s), POLL_PAUSE_FACTOR * took_s), longest_s)


def lanes_of(mask: int, lanes: int = LANES) -> Iterator[int]:
    """Yields the lane numbers in a bit mask, in order. ``lanes`` is the total number of lanes (an outbox has ``LANES``)."""
    return (lane for lane in range(lanes) if mask >> lane & 1)


def mask_of(lanes: Iterable[int]) -> int:
    mask = 0
    for lane in lanes:
        mask |= 1 << lane
    return mask


def signed(mask: int) -> int:
    """Returns ``mask`` as a signed 64-bit integer, as databases store it."""
    return mask - (1 << LANES) if mask >> (LANES - 1) else mask


class RelayLingerPolicy:
    """Decides from the rate of sent pages whether a relay pauses before its next fetch, so that more events gather in one page.
    Times are seconds of one monotonic clock.

    Where a database is the broker, each page costs it a transaction that waits for the disk, whatever its size. So a relay that
    keeps up with a steady stream, event by event, takes more from that database than the events' own transactions.

    A pause must not slow the stream itself, as it would if each event were the answer to the one before. So the rate is
    measured without pauses first, and they end when it falls.
    """

    def __init__(self, page_max: int) -> None:
        self.until_s = -math.inf
        """No page should be fetched before this."""
        self._large_page_events = min(_LARGE_PAGE_EVENTS, page_max)
        self._baseline_per_s: float | None = None
        """Events a second before the pauses began. None while there are no pauses."""
        self._baseline_window_s = _WINDOW_S
        self._window_start_s = -math.inf
        self._pages = 0
        self._events = 0

    def record_page(self, events: int, now_s: float) -> None:
        self._pages += 1
        self._events += events
        window_s = self._baseline_window_s if self._baseline_per_s is None else _WINDOW_S
        if (seconds := now_s - self._window_start_s) >= window_s:
            self._start_or_stop_lingering(self._pages / seconds, self._events / seconds)
            self._window_start_s = now_s
            self._pages = 0
            self._events = 0
        if self._baseline_per_s is not None and events < self._large_page_events:
            self.until_s = now_s + LINGER_S

    def _start_or_stop_lingering(self, pages_per_s: float, events_per_s: float) -> None:
        if self._baseline_per_s is None:
            if pages_per_s >= _PAGES_PER_S_MIN:
                self._baseline_per_s = events_per_s
        elif events_per_s >= _RATE_SHARE_MIN * self._baseline_per_s:
            self._baseline_window_s = _WINDOW_S
        else:
            self._baseline_per_s = None
            self._baseline_window_s = min(2 * self._baseline_window_s, _WINDOW_MAX_S)
