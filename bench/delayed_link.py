"""A TCP proxy on loopback that delays all data by half a round trip in each direction, and counts round trips."""

from __future__ import annotations

import select
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlsplit

__all__ = ["DelayedLink", "delayed_link"]

_LOOK_S = 0.05


@dataclass(eq=False)
class _Connection:
    client: socket.socket
    server: socket.socket
    is_waiting: bool = False
    """Whether the client has sent something since the server's last answer."""
    place: int = 0
    """The place of its latest request in the longest chain of round trips that leads to it."""


class DelayedLink:
    """``url`` leads to the server through the proxy.

    ``round_trips`` counts the requests on all connections. ``sequential`` is the length of the longest chain in which each
    request was sent after the previous one's answer had arrived, so requests that overlap count once.
    """

    def __init__(self, url: str, round_trip_s: float) -> None:
        target = urlsplit(url)
        self._address = target.hostname, target.port or 5432
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        self.url = target._replace(
            netloc=f"{target.netloc.rpartition('@')[0]}@127.0.0.1:{self._listener.getsockname()[1]}"
        ).geturl()
        self.round_trip_s = round_trip_s
        self.round_trips = self.sequential = 0
        self._open: dict[socket.socket, _Connection] = {}
        self._under_way: deque[tuple[float, _Connection, socket.socket, bytes]] = deque()

    @property
    def connections(self) -> int:
        return len(self._open) // 2

    def serve(self, stop: threading.Event) -> None:
        under_way = self._under_way
        with self._listener:
            while not stop.is_set():
                wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else _LOOK_S
                # Unlike poll and epoll, select can wait for less than a millisecond.
                for ready in select.select([self._listener, *self._open], [], [], wait_s)[0]:
                    if ready is self._listener:
                        self._accept()
                    elif ready in self._open:
                        self._receive(ready)
                while under_way and under_way[0][0] <= time.monotonic():
                    self._deliver(*under_way.popleft()[1:])
        for connection in {*self._open.values(), *(connection for _, connection, _, _ in under_way)}:
            connection.client.close()
            connection.server.close()

    def _accept(self) -> None:
        connection = _Connection(self._listener.accept()[0], socket.create_connection(self._address))
        for end in connection.client, connection.server:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._open[end] = connection

    def _receive(self, end: socket.socket) -> None:
        connection = self._open[end]
        data = b""
        with suppress(ConnectionError):  # a reset is passed on as the end of the connection
            data = end.recv(1 << 16)
        if not data:
            del self._open[connection.client], self._open[connection.server]
        elif end is connection.client and not connection.is_waiting:
            connection.is_waiting, connection.place = True, self.sequential + 1
            self.round_trips += 1
        other = connection.server if end is connection.client else connection.client
        self._under_way.append((time.monotonic() + self.round_trip_s / 2, connection, other, data))

    def _deliver(self, connection: _Connection, end: socket.socket, data: bytes) -> None:
        if not data:
            connection.client.close()
            connection.server.close()
            return
        if end is connection.client:
            connection.is_waiting = False
            self.sequential = max(self.sequential, connection.place)
        with suppress(ConnectionError):  # the next read finds it closed
            end.sendall(data)


@contextmanager
def delayed_link(url: str, round_trip_s: float) -> Iterator[DelayedLink]:
    """Runs a proxy for the database at ``url`` in a thread."""
    link, stop = DelayedLink(url, round_trip_s), threading.Event()
    thread = threading.Thread(target=link.serve, args=[stop], name="delayed link")
    thread.start()
    try:
        yield link
    finally:
        stop.set()
        thread.join()
