"""Completes the header of a resent event as it is sent, by adding the events of its key that were published after the
operator's command made its selection. Only the relay that owns the key's lane knows all of them."""

from collections.abc import Container, Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from bothends.base.codecs import resent
from bothends.base.codecs.cloudevents import pack_headers, unpack_headers
from bothends.engine.relay.records import HEADERS, ID, KEY, SEQ, SOURCE, STATE, TOPIC, TYPE, Row, is_resent
from bothends.message import Headers
from bothends.stores.dialect import SqlBuilder
from bothends.stores.lost_events import kept_events
from bothends.stores.steps import Steps

EVENTS_MAX = 250_000
"""The maximum number of later events that are remembered for one resend. Beyond that, all its keys count as overtaken."""
_RESENDS_MAX = 16
_PER_KEY = 25
"""The maximum number of later ids per key. More never fit into the part of the header that a relay may add."""


class _LaterEventIdsByKey:
    """The ids of the events that one source has published to one topic after a given kept page, by key."""

    def __init__(self, after: int) -> None:
        self.after = after
        self.count = 0
        self.ids: dict[bytes, list[bytes]] = {}


class LaterEventIdsHeaderWriter:
    """Adds to the header of each resent copy the ids of its *later events*: those with the same key that were published after
    the kept page ``after``. A consumer uses them to check whether the copy would run out of order."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts
        self._later_ids: dict[tuple[str, str, int], _LaterEventIdsByKey] = {}
        self._used = False

    def forget(self) -> None:
        """Clears the cached ids of later events. Must be called when the relay gains lanes, since the pages of their former
        relay may have become visible out of order."""
        self._later_ids.clear()

    def forget_if_unused(self) -> None:
        """Clears the cached ids of later events if no event was resent since the last call."""
        if not self._used:
            self.forget()
        self._used = False

    def complete_headers(self, rows: Sequence[Row], in_flight: Iterable[Row], kept_sources: Container[str]) -> Steps[list[Row]]:
        """Returns ``rows`` with the ids of later events added to the header of each resent copy. Every event of the
        ``kept_sources`` that the broker has confirmed must already be kept, or be among ``in_flight``."""
        unkept: dict[tuple[str, str, bytes], list[bytes]] = {}
        for row in chain(in_flight, rows):
            if row[TYPE]:
                unkept.setdefault((row[SOURCE], row[TOPIC], row[KEY]), []).append(row[ID])
        read: dict[tuple[str, str, int], _LaterEventIdsByKey] = {}
        done = list(rows)
        self._used = True
        for index, row in enumerate(rows):
            headers = unpack_headers(row[HEADERS]) if is_resent(row) else []
            if (header := resent.find(headers[:1])) is None or header.after is None:
                continue
            start = (row[SOURCE], row[TOPIC], header.after)
            if len(row) > STATE and row[STATE] == "retrying":
                # A copy that is being retried may have been dead for a long time. Other copies may have outdated its probes,
                # and later pages may have been purged.
                oldest = yield from kept_events.oldest(self._texts, row[SOURCE])
                if header.probes or oldest is None or oldest > header.sent:
                    header = replace(header, overtaken=True)
            elif row[SEQ] < 0:
                # This copy was put ahead of the outbox and never refused, so the later events of its key have waited for it.
                done[index] = _replace_header(row, replace(header, after=None), headers)
                continue
            if start not in read:
                read[start] = yield from self._read_later_ids(start)
            published = read[start]
            ids = dict.fromkeys([*published.ids.get(row[KEY], ()), *unkept.get((*start[:2], row[KEY]), ())[:_PER_KEY]])
            later = [id.decode(errors="replace") for id in ids]
            fits = len(later) < _PER_KEY and sum(map(resent.bytes_of, later)) <= resent.LATER_BYTES // 4
            if fits and published.count <= EVENTS_MAX and row[SOURCE] in kept_sources:
                header = replace(header, after=None, later=header.later + later)
            else:
                header = replace(header, after=None, overtaken=True)
            done[index] = _replace_header(row, header, headers)
        return done

    def _read_later_ids(self, start: tuple[str, str, int]) -> Steps[_LaterEventIdsByKey]:
        if start not in self._later_ids and len(self._later_ids) >= _RESENDS_MAX:
            del self._later_ids[next(iter(self._later_ids))]
        published = self._later_ids.setdefault(start, _LaterEventIdsByKey(start[2]))
        while published.count <= EVENTS_MAX:
            heads, after = yield from kept_events.heads(self._texts, start[0], start[1], published.after)
            if after == published.after:
                break
            for events in (yield from kept_events.events_of(self._texts, [head.id for head in heads])).values():
                published.count += len(events)
                for event in events:
                    if len(ids := published.ids.setdefault(event[KEY], [])) < _PER_KEY:
                        ids.append(event[ID])
            published.after = after
        return published


def _replace_header(row: Row, header: resent.ResentEventHeader, headers: Headers) -> Row:
    return (*row[:HEADERS], pack_headers([resent.encode(header), *headers[1:]]), *row[HEADERS + 1 :])
