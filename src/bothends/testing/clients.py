"""Watches network clients and threads that Python's audit hook does not report: clients written in C, and connections that
were already open.

The watched functions are replaced in every module that has a reference to them, and restored when the guard ends.
"""

from __future__ import annotations

import ssl
import sys
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import MethodType
from typing import Any

from bothends.base.system import wakeup
from bothends.testing.guard import SideEffectGuardForTests, SideEffectKind, is_user_file
from bothends.testing.leftovers import AbortableThreadJob
from bothends.testing.native import native_watched
from bothends.testing.patches import Put, replacing

PSYCOPG_OPTIONS = frozenset({"autocommit", "prepare_threshold", "context", "row_factory", "cursor_factory"})
"""The arguments of psycopg's ``connect`` that are not passed on to libpq."""
_SENDING = ("send", "sendall", "sendmsg", "sendfile")
_RECORDED = "use ctx.connection or ctx.session; for another database, wrap a stand-in in recorded(...)"
_EMIT = "publish with ctx.emit(event), which is written in the handler's transaction, or wrap a stand-in in recorded(...)"


@contextmanager
def watched(guard: SideEffectGuardForTests) -> Iterator[None]:
    """Patches network clients to check with ``guard`` before they connect or send, until the end of the block. Nothing is
    refused until the guard is activated with ``up``."""
    with replacing() as put, native_watched(guard, put):
        put(wakeup, "_send", lambda path: None)  # tests must not wake real relays
        _watch_threads(guard, put)
        _watch_sockets(guard, put)
        _watch_psycopg(guard, put)
        _watch_kafka(guard, put)
        yield


def _held(types: Set[type[Any]], objects: Collection[Any] = ()) -> Iterator[tuple[Any, str, Any]]:
    """Yields (module, name, value) for each global of a loaded module that has one of ``types`` or is one of ``objects``."""
    ids = set(map(id, objects))
    for module in list(sys.modules.values()):
        names = dict(getattr(module, "__dict__", {}))
        if types.isdisjoint(map(type, names.values())) and ids.isdisjoint(map(id, names.values())):
            continue  # most modules have no such global
        for name, value in names.items():
            if type(value) in types or id(value) in ids:
                yield module, name, value


def _watch_threads(guard: SideEffectGuardForTests, put: Put) -> None:
    start = threading.Thread.start
    join = threading.Thread.join
    submit = ThreadPoolExecutor.submit

    def started(thread: threading.Thread) -> None:
        guard.started(thread)
        start(thread)

    def joined(thread: threading.Thread, timeout: float | None = None) -> None:
        guard.joined(thread)
        join(thread, timeout)

    def submitted(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        guard.started(job := AbortableThreadJob(function))
        job.future = submit(pool, job, *arguments, **options)
        return job.future

    if guard.strict:
        put(ThreadPoolExecutor, "submit", submitted)
    put(threading.Thread, "start", started)
    put(threading.Thread, "join", joined)


def _watch_sockets(guard: SideEffectGuardForTests, put: Put) -> None:
    """Watches sends on connections that were opened before, for example in a client's pool."""
    import socket

    def sending(plain: Any) -> Any:
        def send(connection: Any, *arguments: Any, **options: Any) -> Any:
            wakes_a_loop = sys._getframe(1).f_code.co_name == "_write_to_self"  # on Windows, asyncio does that by TCP
            is_outward = connection.family in (socket.AF_INET, socket.AF_INET6) and not wakes_a_loop
            if is_outward and (guard.is_handling() or guard.is_helping()):
                local_address = connection.getsockname()[:2]
                # sendmsg may have an address
                peer_address = (arguments[3] if len(arguments) > 3 else connection.getpeername())[:2]
                # A send from a local test server's own address is a response, not an outgoing call.
                if not guard.is_reachable(*local_address):
                    guard.call(*peer_address)
            return plain(connection, *arguments, **options)

        return send

    for socket_class in (socket.socket, ssl.SSLSocket):
        for name in _SENDING:
            put(socket_class, name, sending(getattr(socket_class, name)))
    put(ssl.SSLSocket, "write", sending(ssl.SSLSocket.write))


# PostgreSQL


def places(conninfo: str, **options: Any) -> set[str]:
    """Returns a name for each database that this connection string can lead to. With several hosts, the driver tries one
    after the other."""
    import os

    from psycopg.conninfo import conninfo_to_dict

    params = conninfo_to_dict(conninfo, **options)
    environ = os.environ
    hosts = str(params.get("host") or params.get("hostaddr") or environ.get("PGHOST", "")).split(",")
    ports = str(params.get("port") or environ.get("PGPORT", "")).split(",")
    user = params.get("user") or environ.get("PGUSER", "")
    name = str(params.get("dbname") or environ.get("PGDATABASE") or user)
    if len(ports) == 1:
        ports *= len(hosts)
    return {wakeup.postgresql_of(host, port, name) for host, port in zip(hosts, ports, strict=False)}


def _watch_psycopg(guard: SideEffectGuardForTests, put: Put) -> None:
    if not guard.psycopg:
        return
    try:
        import psycopg
    except ImportError:
        return
    known = set().union(*(places(url) for url in guard.databases if url.startswith("postgresql:")))

    def asking(plain: Any) -> Any:
        def connect(cls: Any, conninfo: str = "", **options: Any) -> Any:
            wanted = places(conninfo, **{name: value for name, value in options.items() if name not in PSYCOPG_OPTIONS})
            if guard.is_up() and not wanted <= known:
                guard.refuse(SideEffectKind.CALL, f"a connection to {sorted(wanted - known)[0]}", _RECORDED)
            return plain(cls, conninfo, **options)

        return connect

    replace_connect({psycopg.Connection: asking, psycopg.AsyncConnection: asking}, put)


def replace_connect(making: Mapping[Any, Callable[[Any], Any]], put: Put) -> None:
    """Replaces ``connect`` of psycopg's classes, also in modules that hold a reference to it (such as ``psycopg.connect``).

    ``making`` maps each class to a function that wraps its original ``connect``. A module that was imported during an earlier
    patch still holds that patch's wrapper, and is updated too.
    """
    bound_methods = list(_held({MethodType}))
    for connection, make in making.items():
        plain = connection.connect.__func__
        put(connection, "connect", classmethod(make(plain)))
        for module, name, value in bound_methods:
            if value.__self__ is connection and value.__name__ == plain.__name__:
                put(module, name, connection.connect)


# Kafka


def _watch_kafka(guard: SideEffectGuardForTests, put: Put) -> None:
    """Patches the librdkafka client classes so that the guard refuses new clients, and calls on clients that the user's modules
    already hold."""
    try:
        from confluent_kafka import cimpl
    except ImportError:
        return
    # These may be replacements of another guard.
    client_classes: list[Any] = [cimpl.Producer, cimpl.Consumer, cimpl._AdminClientImpl]
    bases = [base for client_class in client_classes for base in client_class.__mro__[:-1]]
    derived = [subclass for base in bases for subclass in base.__subclasses__() if subclass.__module__ != __name__]

    def refuse() -> None:
        if guard.is_up():
            guard.refuse(SideEffectKind.CALL, "the handler's own Kafka client", _EMIT)

    def asking(plain: Any) -> Any:
        def make(client: Any, *arguments: Any, **options: Any) -> None:
            refuse()
            plain(client, *arguments, **options)

        return make

    references = list(_held({*client_classes, *derived, _NetworkGuardedKafkaClient}, client_classes))
    for subclass in derived:
        put(subclass, "__init__", asking(subclass.__init__))
    watched = {
        client_class: type(client_class.__name__, (client_class,), {"__init__": asking(client_class.__init__)})
        for client_class in client_classes
    }
    for module, name, value in references:
        if isinstance(value, type):
            put(module, name, watched[value])
        elif is_user_file(getattr(module, "__file__", None) or "<"):
            put(module, name, _NetworkGuardedKafkaClient(value, refuse))


def opened_client(value: object) -> object:
    """Returns the real Kafka client if ``value`` is a guard's proxy for it, otherwise None."""
    return value._client if type(value) is _NetworkGuardedKafkaClient else None


class _NetworkGuardedKafkaClient:
    """Wraps a Kafka client that was created before the guard started, and checks with the guard before each method call."""

    def __init__(self, client: Any, refuse: Callable[[], None]) -> None:
        self._client = client
        self._refuse = refuse

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._client, name)

        def call(*arguments: Any, **options: Any) -> Any:
            self._refuse()
            return value(*arguments, **options)

        return call if callable(value) else value

    def __len__(self) -> int:
        return len(self._client)
