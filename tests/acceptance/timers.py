"""Half of the timers are cancelled or moved around their due time, under kills: each fires once or is cancelled, as its caller
was told. Then ten times as many timers wait, and an idle process reads at most twice the blocks that it reads with none."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any

from bothends.demo.processes import DemoProcess
from tests.acceptance import timer_shop
from tests.acceptance.ground import Ground, ground

APP = "tests.acceptance.timer_shop"
RATE = 500
"""Timers that are set each second, at most."""
KILL_EVERY_S = 2.0
STALLED_S = 120.0
_WARM_S = 12.0
"""A session that has become idle reports its statistics within ten seconds."""
_BLOCKS = (
    "select sum(heap_blks_hit + heap_blks_read + coalesce(idx_blks_hit + idx_blks_read, 0))::bigint "
    "from pg_statio_user_tables where schemaname = 'bothends'"
)


def audit(told: Iterable[tuple[int, str, bool, str | None]], fired: Iterable[tuple[int, str]]) -> dict[str, int]:
    """Compares the events that were handled with what callers were told, in the order of their calls."""
    waiting: dict[int, str | None] = {}
    owed: set[tuple[int, str | None]] = set()
    withdrawn: set[tuple[int, str | None]] = set()
    answers: Counter[str] = Counter()
    for timer, act, was_waiting, id in told:
        answers[f"{act}_{'in_time' if was_waiting else 'too_late'}" if act != "set" else "timers"] += 1
        if was_waiting or timer in waiting:
            (withdrawn if was_waiting else owed).add((timer, waiting.pop(timer, None)))
        if act != "cancel":
            waiting[timer] = id
    owed |= waiting.items()
    counts = Counter(fired)
    return {
        **{name: answers[name] for name in ("timers", "cancel_in_time", "cancel_too_late", "move_in_time", "move_too_late")},
        "fired": len(counts),
        "lost": len(owed - counts.keys()),
        "double_effects": counts.total() - len(counts),
        "fired_although_withdrawn": len(withdrawn & counts.keys()),
        "never_set": len(counts.keys() - owed - withdrawn),
    }


def _start(here: Ground, name: str, *arguments: object) -> DemoProcess:
    process = here.fleet.add(name, list(map(str, arguments)), here.environ, here.folder)
    process.own_session = True
    process.start()
    return process


def _is_drained(here: Ground) -> bool:
    under_way = here.waiting()
    return not (under_way.outbox or under_way.lag or under_way.parked)


def _race(here: Ground, count: int) -> dict[str, Any]:
    here.db.execute(timer_shop.TABLES)
    relays = [_start(here, f"relay-{n}", "bothends", "relay", APP) for n in range(2)]
    worker = _start(here, "work", "bothends", "work", APP)
    here.until("the relays start", lambda: here.ask("select count(*) from bothends.relays") == len(relays))
    callers = [_start(here, role, APP, role, count, RATE) for role in ("set", "change", "change-repeatably")]
    victims = [*relays, *relays, worker, *callers]
    rng = random.Random()
    kills = 0
    left = "select %s - (select coalesce(max(timer) + 1, 0) from told where act = 'set') + (select count(*) from changes)"
    moved_at = time.monotonic()
    before = count
    while now_left := here.ask(left, count):
        if now_left != before:
            before = now_left
            moved_at = time.monotonic()
        here.until("the callers go on", lambda at=moved_at: time.monotonic() - at < STALLED_S, timeout_s=0)
        kill_at = time.monotonic() + rng.uniform(0.5, 1.5) * KILL_EVERY_S
        here.until("the next kill", lambda at=kill_at: time.monotonic() >= at)
        kills += rng.choice(victims).kill(rng) is not None
        here.told(f"{now_left} calls are left, after {kills} kills")
    here.stop(callers)
    here.until("all timers fire", lambda: not here.ask("select count(*) from bothends.timers"))
    here.until("their events are handled", lambda: _is_drained(here))
    here.stop([*relays, worker])
    found = audit(
        here.db.execute("select timer, act, answer, id from told order by seq"), here.db.execute("select timer, id from fired")
    )
    late_s = here.ask("select percentile_cont(0.5) within group (order by late_s) from fired")
    return found | {"kills": kills, "dead": len(here.dead()), "median_due_to_effect_s": round(late_s, 3)}


def _idle_blocks_per_s(here: Ground, name: str, seconds: float) -> float:
    """Lets one process relay and work, and asks the server what it reads from our tables and their indexes."""
    process = _start(here, name, "bothends", "run", APP)
    here.until("the relay starts", lambda: here.ask("select count(*) from bothends.relays where lease_until > now()") == 1)
    time.sleep(_WARM_S)
    before = here.ask(_BLOCKS)
    time.sleep(seconds)
    blocks = here.ask(_BLOCKS) - before
    here.stop([process])
    return round(blocks / seconds, 1)


def _idle(here: Ground, waiting: int, seconds: float) -> dict[str, Any]:
    here.db.execute("alter table bothends.timers set (autovacuum_enabled = false)")  # its blocks are not the process's
    without = _idle_blocks_per_s(here, "idle-none", seconds)
    here.db.execute(
        "insert into bothends.timers (source, name, due_at, id, type, topic, key, body, time, version) "
        "select 'prove', 'waits ' || g, now() + interval '1 day' + g * interval '1 s', 'e' || g, 'prove.rung', %s, "
        "convert_to(g::text, 'UTF8'), '{}', '2026-01-01T00:00:00Z', 1 from generate_series(1, %s) g",
        (here.topic, waiting),
    )
    here.db.execute("select pg_stat_force_next_flush()")
    return {"waiting": waiting, "idle_blocks_per_s": [without, _idle_blocks_per_s(here, "idle-many", seconds)]}


def prove(pg: int, tell: Callable[[str], None], count: int = 100_000, seconds: float = 30.0) -> dict[str, Any]:
    """``seconds`` is the length of each idle measurement."""
    with ground(pg, keys=1, told=tell) as here:
        found = _race(here, count)
    tell(f"the race: {found}")
    with ground(pg, keys=1, told=tell) as here:
        found |= _idle(here, 10 * count, seconds)
    has_raced = all(found[name] for name in ("kills", "cancel_in_time", "cancel_too_late", "move_in_time", "move_too_late"))
    faults = sum(found[name] for name in ("lost", "double_effects", "fired_although_withdrawn", "never_set", "dead"))
    without, with_many = found["idle_blocks_per_s"]
    return found | {"ok": has_raced and not faults and found["timers"] == count and 0 < with_many <= 2 * without}
