"""Counts the runs of limits, and stores what operators have set in place of the declared numbers."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from bothends.core.limit_turns import Turns
from bothends.core.limits import Bounds
from bothends.stores import meta
from bothends.stores.common.lines import LineSteps
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps
from bothends.system.processes import lives

__all__ = ["LimitSteps", "Slots", "read_overrides", "read_slots", "remove_override", "store_override"]

_OVERRIDES_MAX = 10_000
_SWEPT_MAX = 20_000


class Slots(NamedTuple):
    """Each counter's latest slot and turns, and the database's time, in Unix seconds. A counter without a row has 0."""

    latest: dict[str, float]
    turns: dict[str, Turns]
    now_s: float


def _to_slots(rows: Sequence[tuple[str, float, str, float]]) -> Slots:
    latest = {name: slot_at for name, slot_at, _, _ in rows}
    return Slots(latest, {name: Turns.parse(turns) for name, _, turns, _ in rows}, max(row[3] for row in rows))


def _as_rows(names: Collection[str]) -> str:
    return json.dumps([{"name": name} for name in names])


def read_slots(texts: SqlTexts, counters: Collection[str]) -> Steps[Slots]:
    """Alone, and only reads. ``counters`` must not be empty."""
    found = yield texts.sql(
        "select name, coalesce((select c.slot_at from {s}.limit_counters c where c.name = asked.name), 0), "
        "coalesce((select c.turns from {s}.limit_counters c where c.name = asked.name), '[]'), {unix} "
        "from {rows:asked name text}",
        asked=_as_rows(counters),
    )
    return _to_slots(found.rows)


def read_overrides(texts: SqlTexts) -> Steps[dict[str, Bounds]]:
    """Alone or inside. Returns what operators have set, by the name of the limit."""
    found = yield texts.sql(
        f"select name, value from {{s}}.meta where {meta.BEGINS} limit {_OVERRIDES_MAX}", **meta.beginning(meta.LIMIT)
    )
    stored = {name.removeprefix(meta.LIMIT): json.loads(value) for name, value in found.rows}
    return {name: Bounds(one["rate"], one["running"]) for name, one in stored.items()}


def store_override(texts: SqlTexts, limit: str, bounds: Bounds) -> Steps[None]:
    """Inside."""
    yield from texts.upsert(
        "insert into {s}.meta (name, value) values (:name, :value)",
        unique="name",
        update="value = excluded.value",
        name=meta.LIMIT + limit,
        value=json.dumps(bounds._asdict()),
    )


def remove_override(texts: SqlTexts, limit: str) -> Steps[None]:
    """Inside."""
    yield texts.change("delete from {s}.meta where name = :name", name=meta.LIMIT + limit)


class LimitSteps(LineSteps):
    """Slots are taken in a short transaction of their own: in a handler's it would be a hot lock, and a rollback would give
    back a call that was made. A slot of ``running`` is a note in the start marker, so it ends with the marker or its worker."""

    def lock_counters(self, counters: Collection[str]) -> Steps[Slots]:
        """Inside, as the first step. Locks the counters in the order of their names, so that two never wait in a circle."""
        found = yield from self._texts.upsert(
            "insert into {s}.limit_counters as c (name, slot_at, expires) "
            "select name, 0, 0 from {rows:asked name text} where true order by name",
            unique="name",
            update="slot_at = c.slot_at",
            returning="name, slot_at, turns, {unix}",
            asked=_as_rows(counters),
        )
        return _to_slots(found.rows)

    def store_slots(self, slots: Mapping[str, tuple[float, float, str]]) -> Steps[None]:
        """Inside, after ``lock_counters``. Stores each counter's latest slot, the time from which it may be removed, and its
        turns."""
        rows = [{"name": name, "slot_at": at, "expires": end, "turns": turns} for name, (at, end, turns) in slots.items()]
        yield from self._texts.upsert(
            "insert into {s}.limit_counters (name, slot_at, expires, turns) select name, slot_at, expires, turns "
            "from {rows:slots name text, slot_at float, expires float, turns text} where true",
            unique="name",
            update="slot_at = excluded.slot_at, expires = excluded.expires, turns = excluded.turns",
            slots=json.dumps(rows),
        )

    def replace_turns(self, turns: Mapping[str, tuple[str, str]]) -> Steps[None]:
        """Alone or inside. Gives each counter the second text if it still has the first. Skips what others have locked."""
        if turns:
            yield self._texts.change(
                "update {s}.limit_counters as c set turns = given.fresh from {rows:given name text, seen text, fresh text} "
                "where c.name = given.name and c.turns = given.seen "
                "and c.name in (select name from {s}.limit_counters where name {text:names} {skip})",
                given=json.dumps([{"name": name, "seen": seen, "fresh": fresh} for name, (seen, fresh) in turns.items()]),
                names=self._texts.values(list(turns)),
            )

    def count_running(self, select_ended: Callable[[set[int]], set[int]] = set) -> Steps[Counter[str]]:
        """Alone, or inside after ``lock_counters``. Returns by counter how many slots the live workers have.

        ``select_ended`` gets the start markers whose worker has no connection now, and returns those that no longer count."""
        found = yield self._texts.sql(
            f"select r.id, r.worker, r.slots, {self._connected} from {{s}}.runs r where r.slots is not null and not r.voided"
        )
        here = {name: lives(name, self._texts.dialect.has_server) for name in {row[1] for row in found.rows}}
        ended = select_ended({id for id, _, _, connected in found.rows if connected is not None and not connected})
        return Counter(
            counter
            for id, worker, slots, _ in found.rows
            if here[worker] is not False and id not in ended
            for counter in json.loads(slots)
        )

    def note_running(self, run: int, counters: Collection[str]) -> Steps[None]:
        """Inside, after ``count_running``. Gives the start marker ``run`` one slot of each of these counters."""
        yield self._texts.change("update {s}.runs set slots = :slots where id = :run", run=run, slots=json.dumps([*counters]))

    def sweep_counters(self) -> Steps[None]:
        """Alone. Removes counters that limit nothing any more, and skips locked ones."""
        yield self._texts.change(
            "delete from {s}.limit_counters where name in "
            f"(select name from {{s}}.limit_counters where expires < {{unix}} limit {_SWEPT_MAX} {{skip}})"
        )
