"""Overlapping transactions on one key: the consumer sees the versions of each key in order."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from tests.acceptance.audit import audit, clean
from tests.acceptance.ground import Ground, ground

KEYS, WRITERS, TRANSACTIONS = 10, 8, 20_000
_MOVED = "select count(*) from bothends.outbox where xmin <> xid::xid"
"""A moved row is written by a subtransaction."""


def prove(pg: int, tell: Callable[[str], None], transactions: int = TRANSACTIONS) -> dict[str, Any]:
    """State first and then ``add``; then ``add`` first, with ``strict=True``, and without it under kills."""
    found: dict[str, Any] = {}
    ok = True
    for name, options in (("state_first", {}), ("add_first_strict", {"strict": True})):
        with ground(pg, keys=KEYS, told=tell) as here:
            one = _run(here, transactions, options)
        tell(f"{name}: {one}")
        found[name] = one
        ok = ok and clean(one) and one["events"] > 0.9 * transactions
    for source in ("poll", "wal"):
        found[name := f"add_first_{source}"] = one = under_kills(pg, tell, source, kills=20)
        tell(f"{name}: {one}")
        ok = ok and clean(one) and one["moved"] > 0
    return {**found, "ok": ok}


def under_kills(pg: int, tell: Callable[[str], None], source: str, kills: int) -> dict[str, Any]:
    """Six writers add first. The relay is killed each time that more events have taken effect, and the writers at the end."""
    rng = random.Random(pg)
    with ground(pg, keys=2, told=tell, BOTHENDS_RELAY_SOURCE=source) as here:
        (relay,) = here.relays(1)
        here.workers(1)
        writers = here.writers(6, keys=2, add_first=True, backlog=300)
        latest = 0
        for _ in range(kills):
            latest = _await_progress(here, source, latest)
            assert relay.kill(rng)
        _await_progress(here, source, latest)
        assert all(writer.kill(rng) for writer in writers), "a writer has failed"
        here.until("everything has settled", here.settled)
        return audit(here) | {"moved": here.ask(_MOVED)}


def _await_progress(here: Ground, source: str, former: int) -> int:
    """Waits until a later registration than ``former`` reads ``source``, and new events have taken effect. Returns its id."""
    newest = "select coalesce(max(id), 0) from bothends.relays where source = %s"
    here.until(f"a new relay reads with {source}", lambda: here.ask(newest, source) > former)
    wanted = here.ask("select count(*) from written") + 300
    here.until("more events take effect", lambda: here.ask("select count(*) from effects_log") >= wanted)
    return int(here.ask("select coalesce(max(id), 0) from bothends.relays"))


def _run(here: Ground, transactions: int, options: dict[str, Any]) -> dict[str, Any]:
    here.relays(2)
    here.workers(2)
    writers = here.writers(WRITERS, keys=KEYS, count=transactions // WRITERS, linger=0.05, **options)
    here.until(
        "writers are done",
        lambda: all(w.running is not None and w.running.poll() == 0 for w in writers),
        timeout_s=600,
        tend=False,
    )
    here.until("everything has settled", here.settled)
    return audit(here)
