"""Notifies the sleeping relays of this machine after a commit. A lost notification does no harm, since relays also poll.

The sender writes a datagram, without waiting, to sockets in the user's runtime directory. Each relay has one socket, whose
name is derived from its database.
"""

import contextlib
import hashlib
import math
import os
import select
import socket
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import Protocol
from urllib.parse import parse_qsl, unquote

from bothends.base.config.urls import addresses, parts_of
from bothends.base.system.runtime_dir import directory
from bothends.errors import ConfigError

RELAYS_MAX = 16
"""Largest number of relays of one database that are notified."""
_LIST_AGAIN_S = 1.0


def database_of(url: str, schema: str = "bothends") -> str:
    """Returns the name of the outbox behind ``url``, from which socket names derive."""
    if url.startswith("sqlite"):
        path = url.partition("://")[2].partition("?")[0].removeprefix("/")
        memory = path == "" or path.startswith(":memory:")
        return f"sqlite {os.getpid()} {path}" if memory else f"sqlite {os.path.realpath(path)}"
    user, hosts, path, query = parts_of(url)
    options = dict(parse_qsl(query))
    named = addresses(hosts)
    host = options.get("host") or ",".join(host for host, _ in named)
    port = options.get("port") or ",".join(port for _, port in named)
    name = unquote(path.removeprefix("/")) or options.get("dbname") or unquote(user.partition(":")[0])
    return postgresql_of(host, port, name, schema)


def postgresql_of(host: str, port: str, database: str, schema: str = "bothends") -> str:
    """Returns the same name as ``database_of``, from the values of an open connection.

    ``host`` and ``port`` are as libpq has them: several separated by commas, or one port for all hosts. All names of the
    local machine count as one, and the order of the hosts does not matter.
    """
    hosts = host.split(",")
    ports = port.split(",")
    if len(ports) == 1:
        ports *= len(hosts)
    places = {f"{'local' if _is_local(host) else host}:{port or 5432}" for host, port in zip(hosts, ports, strict=False)}
    return f"postgresql {','.join(sorted(places))}/{database}/{schema}"


def _is_local(host: str) -> bool:
    return host in ("", "localhost", "127.0.0.1", "::1") or host.startswith(("/", "@"))


def _prefix(database: str) -> str:
    # Short, since the path of a socket must stay below 108 characters, also in a directory of 80.
    return "w" + hashlib.sha256(database.encode()).hexdigest()[:10] + "-"


@cache
def _sender(pid: int) -> socket.socket:
    """Returns the socket from which this process sends notifications. It is cached by ``pid``, so that a forked child gets its
    own."""
    sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    sender.setblocking(False)
    return sender


def _send(path: str) -> None:
    try:
        _sender(os.getpid()).sendto(b"r", path)
    except ConnectionRefusedError:
        _remove(path)  # its relay is dead
    except OSError:
        # the socket is gone, or full because its relay has unread notifications
        return


def _remove(path: str) -> None:
    with contextlib.suppress(OSError):
        os.unlink(path)


def notify(database: str, runtime_dir: str | None = None) -> None:
    """Wakes the relays of ``database`` (a name from ``database_of``) on this machine. Never waits, never raises."""
    for path in _find_sockets(database, runtime_dir):
        _send(path)


def _find_sockets(database: str, runtime_dir: str | None) -> list[str]:
    if not hasattr(socket, "AF_UNIX"):
        return []  # Windows, where no relay runs
    prefix = _prefix(database)
    try:
        where = directory(runtime_dir)
        paths = [entry.path for entry in os.scandir(where) if entry.name.startswith(prefix)]
    except OSError, ConfigError:
        return []  # without the directory no relay has a socket
    return paths[:RELAYS_MAX]


class RelayNotifier:
    """Does the same as ``notify`` for a process that commits often. It lists the sockets at most once a second, so a relay may
    have to rely on polling for its first second. Threads share it without a lock."""

    def __init__(self, database: str, runtime_dir: str | None, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._database, self._runtime_dir, self._clock = database, runtime_dir, clock
        self._paths: list[str] = []
        self._listed_at = -math.inf

    def notify(self) -> None:
        if (now := self._clock()) >= self._listed_at + _LIST_AGAIN_S:
            self._paths, self._listed_at = _find_sockets(self._database, self._runtime_dir), now
        for path in self._paths:
            _send(path)


class HasFileDescriptor(Protocol):
    def fileno(self) -> int: ...


class RelayWakeUpSocket:
    """Receives notifications for one relay, through a socket in the runtime directory."""

    def __init__(self, database: str, runtime_dir: str | None = None) -> None:
        self._socket: socket.socket | None = None
        """None without a runtime directory, and on Windows, where only the test kit has relays. The relay then only polls."""
        if not hasattr(socket, "AF_UNIX"):
            return
        try:
            path = directory(runtime_dir) / f"{_prefix(database)}{os.getpid()}-{os.urandom(2).hex()}"
            receiver = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            receiver.setblocking(False)
            receiver.bind(str(path))
        except OSError, ConfigError:
            return
        self._socket = receiver
        self._path = path

    def wait(self, timeout_s: float, also: Sequence[HasFileDescriptor] = ()) -> bool:
        """Waits for a notification, or until one of ``also`` can be read. Returns False if ``timeout_s`` ran out."""
        waits = also if self._socket is None else [self._socket, *also]
        if not waits:
            time.sleep(max(0.0, timeout_s))  # on Windows, select needs at least one socket
            return False
        readable, _, _ = select.select(waits, [], [], max(0.0, timeout_s))
        if self._socket in readable:
            with contextlib.suppress(BlockingIOError):
                while self._socket.recv(16):
                    pass
        return bool(readable)

    def was_notified(self) -> bool:
        return self.wait(0)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            _remove(str(self._path))
