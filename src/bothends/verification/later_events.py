"""Completes the header of a resent event, as it is sent, with the events of its key that were published after the operator's
command had looked. Only the relay that has the key's lane knows them all."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from itertools import chain

from msgspec.structs import replace

from bothends.codecs import resent
from bothends.codecs.cloudevents import pack_headers, unpack_headers
from bothends.message import Headers
from bothends.relay.records import HEADERS, ID, KEY, SEQ, SOURCE, STATE, TOPIC, TYPE, Row, is_resent
from bothends.stores import kept_events
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["LaterEvents"]

EVENTS_MAX = 250_000
"""Most events that are remembered for one resend. After more, all its keys count as overtaken."""
_RESENDS_MAX = 16
_PER_KEY = 25
"""More ids than this never fit into what a relay may add."""


class _LaterIds:
    """The ids that one source has published to one topic behind a kept page, by key."""

    def __init__(self, after: int) -> None:
        self.after = after
        self.count = 0
        self.ids: dict[bytes, list[bytes]] = {}


class LaterEvents:
    """Finds a copy's *later events*: those of its key that were published behind the page ``after`` of its header."""

    def __init__(self, texts: SqlTexts) -> None:
        self._texts = texts
        self._later_ids: dict[tuple[str, str, int], _LaterIds] = {}
        self._used = False

    def forget(self) -> None:
        """Must be called when lanes were gained: their former relay's pages may have appeared out of order."""
        self._later_ids.clear()

    def forget_if_unused(self) -> None:
        """Frees the memory if no event was resent since the last call."""
        if not self._used:
            self.forget()
        self._used = False

    def complete_headers(self, rows: Sequence[Row], in_flight: Iterable[Row], kept_sources: Container[str]) -> Steps[list[Row]]:
        """Returns ``rows`` with complete headers. All that the broker has confirmed of the ``kept_sources`` must be
        kept, or be ``in_flight``."""
        unkept: dict[tuple[str, str, bytes], list[bytes]] = {}
        for row in chain(in_flight, rows):
            if row[TYPE]:
                unkept.setdefault((row[SOURCE], row[TOPIC], row[KEY]), []).append(row[ID])
        read: dict[tuple[str, str, int], _LaterIds] = {}
        done = list(rows)
        self._used = True
        for index, row in enumerate(rows):
            headers = unpack_headers(row[HEADERS]) if is_resent(row) else []
            if (header := resent.find(headers[:1])) is None or header.after is None:
                continue
            start = (row[SOURCE], row[TOPIC], header.after)
            if len(row) > STATE and row[STATE] == "retrying":
                # It may have been dead for long: other copies have outdated its probes, and later pages may be purged.
                oldest = yield from kept_events.oldest(self._texts, row[SOURCE])
                if header.probes or oldest is None or oldest > header.sent:
                    header = replace(header, overtaken=True)
            elif row[SEQ] < 0:  # put first and never refused: its key has waited for it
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

    def _read_later_ids(self, start: tuple[str, str, int]) -> Steps[_LaterIds]:
        if start not in self._later_ids and len(self._later_ids) >= _RESENDS_MAX:
            del self._later_ids[next(iter(self._later_ids))]
        published = self._later_ids.setdefault(start, _LaterIds(start[2]))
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


def _replace_header(row: Row, header: resent.Resent, headers: Headers) -> Row:
    return (*row[:HEADERS], pack_headers([resent.encode(header), *headers[1:]]), *row[HEADERS + 1 :])
