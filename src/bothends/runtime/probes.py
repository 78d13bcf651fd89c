"""Checks whether a child process can reach its servers, and whether its loops are stuck. Runs only with a metrics port.

A loop may stall because it waits for a server, and then a restart would not help. So a separate thread checks the servers, and
a loop counts as stuck only while all of them answer. A single connection can die while its server is well, so a server counts
as unreachable only if a new connection fails too.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import Protocol

from bothends.brokers import open_broker
from bothends.brokers.client_thread import ClientThreadPool
from bothends.brokers.contract import Broker
from bothends.core.thread_context import empty_context
from bothends.errors import hint
from bothends.stores import Store, schema
from bothends.stores.common.hosts import ConnectionFactory
from bothends.stores.connection import Connection
from bothends.telemetry import logs

LOOKS = 6
"""How often servers and loops are checked within ``stuck_s``."""
_PING_S = 2.0
_log = logs.get("probes")


class _ProbeClient(Protocol):
    def ask(self) -> str | None:
        """Raises if the server gives no answer, and may return another problem."""

    def close(self) -> None: ...


class _DatabaseProbeClient:
    """Checks a database's tables. It connects when it is first asked, and again after an error."""

    def __init__(self, store: Store, connect: ConnectionFactory) -> None:
        self._store, self._connect = store, connect
        self._connection: Connection | None = None

    def ask(self) -> str | None:
        self._connection = self._connection or self._connect(name="bothends probe")
        try:
            tables = schema.shape(self._store, connection=self._connection)
        except Exception:
            self.close()
            raise
        if tables.refusal():
            return hint("has incompatible tables; see `bothends schema status`")
        return hint("needs `bothends schema apply`") if tables.problem() else None

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()


class _BrokerProbeClient:
    """Pings a broker, with a client of its own unless a ``shared`` one is given."""

    def __init__(self, url: str, shared: Broker | None = None) -> None:
        self._broker, self._is_shared = shared or open_broker(url), shared is not None

    def ask(self) -> None:
        self._broker.ping(_PING_S)

    def close(self) -> None:
        if not self._is_shared:
            self._broker.close()


class _ServerCheck:
    """Asks a server with the ``usual`` client, and with a ``new`` one if that fails or is slow. The usual client has a thread
    of its own, since it may wait for ever on a dead connection."""

    def __init__(self, name: str, usual: Callable[[], _ProbeClient], new: Callable[[], _ProbeClient]) -> None:
        self._name, self._new = name, new
        self._usual = ClientThreadPool(usual, 1, "probe", lambda: None)

    def ask(self) -> str | None:
        if self._usual.free():
            try:
                return self._usual.submit(lambda client: client.ask()).result(_PING_S)
            except Exception as error:
                _log.debug("probe_failed", server=self._name, error=error, effect="a new connection is tried")
        with closing(self._new()) as client:
            return client.ask()

    def close(self) -> None:
        self._usual.close(_PING_S)


class HealthProbes:
    """Checks a process's servers and loops for ``/livez`` and ``/readyz``. The problems that it reports contain neither URLs
    nor error texts, since the port has no login."""

    def __init__(self, stuck_s: float) -> None:
        self.dead: list[str] = []
        self.loops: dict[str, Callable[[], int | None]] = {}
        """For each loop, a function that returns its number of iterations, or None if it has ended."""
        self.servers: dict[str, Callable[[], str | None]] = {}
        """For each server, a function that raises if the server is unreachable, and may return another problem."""
        self._stuck_s = stuck_s
        self._urls: set[str] = set()
        self._still: dict[str, tuple[int | None, int]] = {}
        self._away = ["starting"]
        self._asking: tuple[str, float] | None = None
        self._closing = ExitStack()

    def database(self, service: str, store: Store, connect: ConnectionFactory | None = None) -> None:
        """Adds a health check for a database. ``connect`` may lend it a connection that it shares with others."""
        usual = partial(_DatabaseProbeClient, store, connect or store.connect)
        self._add_server(f"the database of {service}", usual, partial(_DatabaseProbeClient, store, store.connect))

    def broker(self, service: str, url: str, shared: Broker | None = None) -> None:
        """Adds a health check for the broker at ``url``. It opens a client of its own, unless a ``shared`` one is given."""
        if url not in self._urls:
            self._urls.add(url)
            new = partial(_BrokerProbeClient, url)
            self._add_server(f"the broker of {service}", partial(new, shared), new)

    def _add_server(self, name: str, usual: Callable[[], _ProbeClient], new: Callable[[], _ProbeClient]) -> None:
        self.servers[name] = self._closing.enter_context(closing(_ServerCheck(name, usual, new))).ask

    def event_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Adds a health check for the event loop of the asynchronous handlers. A handler that blocks the loop stops all of
        them, and their timeouts too."""
        turns = 0

        def turn() -> None:
            nonlocal turns
            turns += 1
            loop.call_later(self._stuck_s / LOOKS, turn)

        turn()
        self.loops["the event loop"] = lambda: turns

    def away(self) -> list[str]:
        asking = self._asking
        silent = asking is not None and time.monotonic() - asking[1] > 2 * _PING_S  # one for each client
        return list(dict.fromkeys([*self._away, f"{asking[0]} is not responding"])) if asking and silent else self._away

    def look(self) -> None:
        away = []
        for name, ask in self.servers.items():
            self._asking = name, time.monotonic()
            try:
                problem = ask()
            except Exception as error:
                _log.debug("probe_failed", server=name, error=error)
                problem = "is not responding"
            away += [f"{name} {problem}"] if problem else []
        self._away = away
        self._asking = None
        for name, turned in self.loops.items():
            turns, (before, looks) = turned(), self._still.get(name, (None, 0))
            self._still[name] = turns, looks + 1 if turns is not None and turns == before and not away else 0
            if self._still[name][1] == LOOKS:
                _log.error("loop_stuck", member=name, stuck_s=self._stuck_s, effect="/livez fails")
        self.dead = [f"{name} is stuck" for name, (_, looks) in self._still.items() if looks >= LOOKS]

    @contextmanager
    def running(self, stop: threading.Event) -> Iterator[None]:
        """Runs the health checks on a thread until ``stop`` is set or the block ends. An unresponsive server delays that end by
        three seconds at most."""

        def run() -> None:
            with self._closing:
                self.look()
                while not stop.wait(self._stuck_s / LOOKS):
                    self.look()

        thread = threading.Thread(target=run, name="bothends-probes", daemon=True, **empty_context())
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join(_PING_S + 1)
