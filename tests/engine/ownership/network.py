"""A proxy before PostgreSQL that can treat the connections of handlers differently from all others."""

import contextlib
import socket
import threading
from dataclasses import dataclass
from typing import Literal
from urllib.parse import urlsplit

from tests.waiting import HANG_S

_IDLE_TIMEOUT = b"\0C25P03\0"
"""The SQLSTATE field of the error with which the server ends a session that is idle in a transaction."""


@dataclass
class _Link:
    client: socket.socket
    server: socket.socket
    of_handler: bool = False
    is_swallowed: bool = False
    has_timed_out: bool = False


class Network:
    """Passes bytes on while ``flows`` is set, and answers to a connection on which a handler has written while
    ``flows_to_handlers`` is set too. Nothing is lost by either."""

    def __init__(self, database: str) -> None:
        parts = urlsplit(database)
        self._to = parts.hostname, parts.port or 5432
        self._listener = socket.create_server(("127.0.0.1", 0))
        user, at, _ = parts.netloc.rpartition("@")
        netloc = f"{user}{at}127.0.0.1:{self._listener.getsockname()[1]}"
        self.url = parts._replace(netloc=netloc, query="sslmode=disable").geturl()
        self.flows, self.flows_to_handlers = threading.Event(), threading.Event()
        self.flows.set()
        self.flows_to_handlers.set()
        self.holds_an_answer = threading.Event()
        self._swallows: str | None = None
        self._doomed: list[_Link] = []
        self._links: list[_Link] = []
        self._pumps: list[threading.Thread] = []
        self._is_closed = False
        self._acceptor = threading.Thread(target=self._accept)
        self._acceptor.start()

    def swallow(self, first: Literal["commit", "answer"]) -> None:
        """Lets the connections that handlers have now fall silent for good, from their next COMMIT or from its answer on."""
        self._swallows, self._doomed = first, [link for link in self._links if link.of_handler]

    def swallowed(self) -> int:
        return sum(link.is_swallowed for link in self._links)

    def idle_timeouts_outside_handlers(self) -> int:
        """Returns how many sessions without a handler the server has ended for being idle in a transaction."""
        return sum(link.has_timed_out and not link.of_handler for link in self._links)

    def close(self) -> None:
        self._is_closed = True
        socket.create_connection(self._listener.getsockname()).close()
        self._acceptor.join(HANG_S)
        self._listener.close()
        self.flows.set()
        self.flows_to_handlers.set()
        ends = [end for link in self._links for end in (link.client, link.server)]
        for end in ends:
            _hang_up(end)
        for pump in self._pumps:
            pump.join(HANG_S)
        for end in ends:
            end.close()

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            if self._is_closed:
                client.close()
                return
            self._links.append(link := _Link(client, socket.create_connection(self._to)))
            for source, target in ((link.client, link.server), (link.server, link.client)):
                target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._pumps.append(threading.Thread(target=self._pump, args=(link, source, target)))
                self._pumps[-1].start()

    def _pump(self, link: _Link, source: socket.socket, target: socket.socket) -> None:
        passes = self._passes_request if source is link.client else self._passes_answer
        with contextlib.suppress(ConnectionError):  # one end was killed
            while data := source.recv(65_536):
                self.flows.wait()
                if passes(link, data):
                    # Go on reading if the client has given up during a stall: the server's reason for ending may follow.
                    with contextlib.suppress(ConnectionError):
                        target.sendall(data)
        self.flows.wait()
        if not link.is_swallowed:
            # Go on receiving from the server. If it could not send the answers that a client has given up on during a stall, it
            # would count that session as one that it has ended.
            _hang_up(target, socket.SHUT_WR if target is link.server else socket.SHUT_RDWR)

    def _passes_request(self, link: _Link, data: bytes) -> bool:
        link.of_handler |= b"insert into effects" in data
        if not link.is_swallowed and link in self._doomed and b"commit" in data.lower():
            link.is_swallowed = True
            return self._swallows == "answer"
        return not link.is_swallowed

    def _passes_answer(self, link: _Link, data: bytes) -> bool:
        link.has_timed_out |= _IDLE_TIMEOUT in data
        if link.of_handler and not self.flows_to_handlers.is_set():
            self.holds_an_answer.set()
            self.flows_to_handlers.wait()
        return not link.is_swallowed


def _hang_up(end: socket.socket, how: int = socket.SHUT_RDWR) -> None:
    with contextlib.suppress(OSError):  # the other side was first
        end.shutdown(how)
