"""A provider answers 503 for ten minutes while 20,000 events come to three workers, which are killed now and then. No message
may die, the provider may get 200 calls and look-ups meanwhile, and then it must have each charge once and in its key's order.

The provider knows no idempotency, so a repeated call shows. While it is down, it still carries out every third charge.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import psycopg

from bothends.demo.processes import DemoProcess
from tests.acceptance.audit import audit, clean
from tests.acceptance.ground import Ground, ground
from tests.acceptance.load import change

APP = "tests.acceptance.provider_shop"
CALLS_MAX = 200
EVENTS_PER_KEY = 4
WARM_UP = 200
"""Events that are handled before the outage, so that it meets workers that are at work."""
KILL_EVERY_S = 15.0


class Provider(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Request)
        self.lock = threading.Lock()
        self.is_down = False
        self.calls_while_down = 0
        self.charges: list[str] = []
        self.charged: set[str] = set()

    def answer(self, method: str, id: str) -> int:
        with self.lock:
            self.calls_while_down += self.is_down
            if method == "POST" and (not self.is_down or self.calls_while_down % 3 == 0):
                self.charges.append(id)
                self.charged.add(id)
            return 503 if self.is_down else 200 if id in self.charged else 404


class _Request(BaseHTTPRequestHandler):
    server: Provider

    def do_GET(self) -> None:
        self.send_response(self.server.answer(self.command, self.path[1:]))
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing."""


@contextmanager
def _serving() -> Iterator[Provider]:
    with Provider() as provider:
        thread = threading.Thread(target=provider.serve_forever)
        thread.start()
        try:
            yield provider
        finally:
            provider.shutdown()
            thread.join()


class _Killer:
    def __init__(self, workers: list[DemoProcess], seed: int) -> None:
        self._workers = workers
        self._draw = random.Random(seed)
        self._next_at = time.monotonic() + KILL_EVERY_S / 3
        self.kills = 0

    def kill_if_due(self) -> None:
        if time.monotonic() >= self._next_at:
            self.kills += self._draw.choice(self._workers).kill(self._draw) is not None
            self._next_at = time.monotonic() + KILL_EVERY_S * self._draw.uniform(0.5, 1.5)


def prove(pg: int, tell: Callable[[str], None], seconds: float = 600.0, count: int = 20_000, seed: int = 0) -> dict[str, Any]:
    keys = max(1, count // EVENTS_PER_KEY)
    with (
        _serving() as provider,
        ground(pg, keys=keys, told=tell, PROVE_PROVIDER=f"http://127.0.0.1:{provider.server_port}") as here,
    ):
        here.relays(1)
        workers = here.workers(3, app=APP)
        _write(here, range(WARM_UP), keys)
        here.until("the first events are done", here.settled)
        killer = _Killer(workers, seed)
        provider.is_down = True
        _write_during_outage(here, provider, killer, seconds=seconds, events=count, keys=keys)
        waiting = here.waiting()
        provider.is_down = False
        before = _count_effects(here)
        noticed_s = here.until("the recovery is noticed", lambda: _count_effects(here) > before)
        tell(f"the provider is back, which was noticed after {noticed_s:.1f} s")
        drained_s = _drain(here, killer, WARM_UP + count)
        found = audit(here)
        figures = _audit_provider(here, provider) | {"dead_letters": len(here.dead())}
    return {
        **found,
        **figures,
        "calls_during_outage": provider.calls_while_down,
        "kills": killer.kills,
        "left_with_the_broker": waiting.lag,
        "noticed_s": round(noticed_s, 1),
        "drained_s": round(drained_s, 1),
        "ok": clean(found) and not any(figures.values()) and provider.calls_while_down <= CALLS_MAX and killer.kills > 0,
    }


def _write(here: Ground, numbers: range, keys: int) -> None:
    """The events of a key lie close together, so that some wait behind others."""
    with psycopg.connect(here.url) as connection, connection.pipeline():
        for number in numbers:
            change(connection, f"k{(number // (50 * EVENTS_PER_KEY) * 50 + number % 50) % keys}", "", False, here.topic)


def _write_during_outage(here: Ground, provider: Provider, killer: _Killer, *, seconds: float, events: int, keys: int) -> None:
    began = time.monotonic()
    written = told = 0
    while written < events:
        passed_s = time.monotonic() - began
        due = min(events, int(events * passed_s / seconds))
        _write(here, range(written, due), keys)
        written = due
        killer.kill_if_due()
        here.fleet.tend()
        if passed_s >= 10 * told:
            told += 1
            here.told(f"{written} events, {provider.calls_while_down} calls, {killer.kills} kills, {here.waiting()}")
        time.sleep(0.25)


def _drain(here: Ground, killer: _Killer, events: int) -> float:
    """Goes on killing until each event has an effect or is dead. Raises TimeoutError if that makes no progress."""
    began = time.monotonic()

    def has_passed(count: int) -> bool:
        killer.kill_if_due()
        return _count_effects(here) + len(here.dead()) >= count

    for count in (*range(2_000, events, 2_000), events):
        here.until(f"{count} events are done", lambda count=count: has_passed(count))
        here.told(f"{count} events are done, {killer.kills} kills")
    return time.monotonic() - began


def _count_effects(here: Ground) -> int:
    return int(here.ask("select count(*) from effects_log"))


def _audit_provider(here: Ground, provider: Provider) -> dict[str, int]:
    """Compares the provider's own list of charges with what was written."""
    written = {id: (key, version) for id, key, version in here.db.execute("select event_id, key, version from written")}
    reached: Counter[str] = Counter()
    out_of_order = 0
    for key, version in (written[id] for id in provider.charges):
        out_of_order += version < reached[key]
        reached[key] = max(reached[key], version)
    return {
        "never_charged": len(written.keys() - provider.charged),
        "charged_twice": len(provider.charges) - len(provider.charged),
        "charged_out_of_order": out_of_order,
    }
