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

__all__ = ["Overtaking"]

EVENTS_MAX = 250_000
"""Most events that are remembered for one resend. After more, all its keys count as overtaken."""
_RESENDS_MAX = 16
_PER_KEY = 25
"""More ids than this never fit into what a relay may add."""


class _Since:
    """The ids that one source has published to one topic behind a kept page, by key."""

    def __init__(self, after: int) -> None:
        self.after = after
        self.count = 0
        self.ids: dict[bytes, list[bytes]] = {}


class Overtaking:
    def __init__(self, texts: SqlTexts) -> None:
        self._texts = texts
        self._since: dict[tuple[str, str, int], _Since] = {}
        self._used = False

    def forget(self) -> None:
        """Must be called when lanes were gained: their former relay's pages may have appeared out of order."""
        self._since.clear()

    def tidy(self) -> None:
        """Frees the memory if no event was resent since the last call."""
        if not self._used:
            self.forget()
        self._used = False

    def completed(self, rows: Sequence[Row], in_flight: Iterable[Row], keeping: Container[str]) -> Steps[list[Row]]:
        """Returns ``rows`` with complete headers. All that the broker has confirmed of the sources that are ``keeping`` must be
        kept, or be ``in_flight``."""
        unkept: dict[tuple[str, str, bytes], list[bytes]] = {}
        for row in chain(in_flight, rows):
            if row[TYPE]:
                unkept.setdefault((row[SOURCE], row[TOPIC], row[KEY]), []).append(row[ID])
        read: dict[tuple[str, str, int], _Since] = {}
        done = list(rows)
        self._used = True
        for index, row in enumerate(rows):
            headers = unpack_headers(row[HEADERS]) if is_resent(row) else []
            if (said := resent.find(headers[:1])) is None or said.after is None:
                continue
            place = (row[SOURCE], row[TOPIC], said.after)
            if len(row) > STATE and row[STATE] == "retrying":
                # It may have been dead for long: other copies have outdated its probes, and later pages may be purged.
                oldest = yield from kept_events.oldest(self._texts, row[SOURCE])
                if said.probes or oldest is None or oldest > said.sent:
                    said = replace(said, overtaken=True)
            elif row[SEQ] < 0:  # put first and never refused: its key has waited for it
                done[index] = _saying(row, replace(said, after=None), headers)
                continue
            if place not in read:
                read[place] = yield from self._read(place)
            since = read[place]
            ids = dict.fromkeys([*since.ids.get(row[KEY], ()), *unkept.get((*place[:2], row[KEY]), ())[:_PER_KEY]])
            later = [id.decode(errors="replace") for id in ids]
            fits = len(later) < _PER_KEY and sum(map(resent.bytes_of, later)) <= resent.LATER_BYTES // 4
            if fits and since.count <= EVENTS_MAX and row[SOURCE] in keeping:
                said = replace(said, after=None, later=said.later + later)
            else:
                said = replace(said, after=None, overtaken=True)
            done[index] = _saying(row, said, headers)
        return done

    def _read(self, place: tuple[str, str, int]) -> Steps[_Since]:
        if place not in self._since and len(self._since) >= _RESENDS_MAX:
            del self._since[next(iter(self._since))]
        since = self._since.setdefault(place, _Since(place[2]))
        while since.count <= EVENTS_MAX:
            heads, after = yield from kept_events.heads(self._texts, place[0], place[1], since.after)
            if after == since.after:
                break
            for events in (yield from kept_events.events_of(self._texts, [head.id for head in heads])).values():
                since.count += len(events)
                for event in events:
                    if len(ids := since.ids.setdefault(event[KEY], [])) < _PER_KEY:
                        ids.append(event[ID])
            since.after = after
        return since


def _saying(row: Row, said: resent.Resent, headers: Headers) -> Row:
    return (*row[:HEADERS], pack_headers([resent.encode(said), *headers[1:]]), *row[HEADERS + 1 :])
