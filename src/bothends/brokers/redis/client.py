"""Connects to Redis, sends blocking commands whose wait another thread can end, and says what its errors mean. Also asks the
server about itself, and finds settings that can lose confirmed records."""

from __future__ import annotations

import re
import selectors
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.exceptions import NoPermissionError
from redis.retry import Retry

from bothends.base.config.urls import mask
from bothends.brokers.time_limit import time_left
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, PublishError

ANSWER_S = 2.0
"""Seconds after which a server that has not answered counts as unreachable. This is shorter than any lease."""
_KEYS = "~bothends:* and ~TOPIC:* for each topic"
_DURABILITY_RULES = ("persistence", "eviction", "fsync", "asynchronous-standby")
_INFO_DENIED = ConfigurationRisk(
    "unknown",
    "eviction",
    "INFO is denied, so bothends cannot check whether the server evicts keys or loses them on restart",
    "grant +info, or make sure that appendonly is yes and that maxmemory-policy is not allkeys-*",
)
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


@contextmanager
def errors(url: str) -> Iterator[None]:
    """Raises the errors of Redis in the block as PublishError."""
    try:
        yield
    except redis.OutOfMemoryError as error:
        raise PublishError(
            f"{mask(url)} has no memory left: raise maxmemory, or keep records for a shorter time",
            blame=Blame.BROKER,
            reason="disk_full",
        ) from error
    except redis.AuthenticationError as error:
        raise PublishError(
            f"{mask(url)}: denied ({error}); correct the user and the password in the URL", blame=Blame.BROKER, reason="denied"
        ) from error
    except redis.RedisError as error:
        detail = str(error).rpartition("caused error: ")[2]  # the text before it quotes the record
        if isinstance(error, NoPermissionError) or "NOPERM" in detail:
            command = re.search(r"'([^']+)' command", detail)
            raise PublishError(
                f"{mask(url)}: denied ({detail}); grant it with ACL SETUSER: " + (f"+{command[1]}" if command else _KEYS),
                blame=Blame.BROKER,
                reason="denied",
            ) from error
        raise PublishError(f"{mask(url)}: {detail}", blame=Blame.BROKER, reason="unavailable") from error


def fields_of(answer: list[Any]) -> dict[bytes, Any]:
    """Turns a Redis answer in which names and values alternate into a dict."""
    return dict(zip(answer[::2], answer[1::2], strict=True))


class _RedisTimeoutMixin:
    """A mixin for redis-py connections that limits connecting and each answer to the timeout from ``time_left``."""

    _sock: Any
    socket_timeout: Any
    socket_connect_timeout: Any

    def _connect(self) -> Any:
        self.socket_connect_timeout = time_left(self.socket_timeout)
        return super()._connect()  # type: ignore[misc]

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        if self._sock is not None:
            self._sock.settimeout(time_left(self.socket_timeout))
        super().send_packed_command(command, check_health)  # type: ignore[misc]


def connect(url: str, timeout_s: float | None = None) -> Any:
    """Returns a client, without any I/O yet."""
    timeout_s = ANSWER_S if timeout_s is None else timeout_s
    # No retries: a repeated transaction would append its entries twice. No callbacks: dictionaries would lose repeated headers.
    client = redis.Redis.from_url(
        url, protocol=2, socket_timeout=timeout_s, socket_connect_timeout=timeout_s, retry=Retry(NoBackoff(), 0)
    )
    client.response_callbacks.clear()
    pool = client.connection_pool
    pool.connection_class = type("InTime", (_RedisTimeoutMixin, pool.connection_class), {})
    return client


class InterruptibleRedisRead:
    """Runs a blocking Redis command that another thread can interrupt. An interruption drops the connection, and the next
    command opens another. CLIENT UNBLOCK would need a second connection and an administrator's permission."""

    def __init__(self, pool: Any) -> None:
        self._pool = pool
        self.woken = threading.Event()
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        """The socket that is waiting for an answer. It is never closed while it is stored here."""

    def ask(self, blocks_s: float, *command: Any) -> Any:
        """Sends a command that blocks for up to ``blocks_s``, and returns its answer, or None if ``wake`` interrupts it. Raises
        the errors of redis-py."""
        connection = self._pool.get_connection()
        try:
            connection.send_command(*command)
            if self._is_answered(connection._sock, blocks_s + ANSWER_S):
                return connection.read_response()
            connection.disconnect()
            return None
        except BaseException:
            connection.disconnect()  # else the next command would get this one's answer
            raise
        finally:
            self._pool.release(connection)

    def _is_answered(self, sock: socket.socket, timeout_s: float) -> bool:
        with self._lock:
            self._socket = sock
        try:
            with _Selector() as selector:
                selector.register(sock, selectors.EVENT_READ)
                if not (self.woken.is_set() or selector.select(timeout_s)):
                    raise redis.TimeoutError("no answer in time")
        finally:
            with self._lock:
                self._socket = None
        return not self.woken.is_set()

    def wake(self) -> None:
        with self._lock:
            self.woken.set()
            if self._socket is not None:
                with suppress(OSError):  # it has ended already
                    # Shut down the plain socket. The TLS socket's own method is not safe to call from another thread.
                    socket.socket.shutdown(self._socket, socket.SHUT_RDWR)


def info_of(client: Any) -> dict[str, str]:
    """Returns the fields of the server's INFO. If that command is withheld (it is in ``@dangerous``), returns only the version
    and the cluster mode, from HELLO."""
    try:
        text = client.execute_command("INFO").decode(errors="replace")
    except redis.ResponseError as error:
        if not _is_withheld(error):
            raise
        hello = fields_of(client.execute_command("HELLO", 2))
        return {"redis_version": hello[b"version"].decode(), "cluster_enabled": str(int(hello[b"mode"] == b"cluster"))}
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def server_ms(client: Any) -> int | None:
    """Returns the server's time in milliseconds, or None if this user may not ask for it."""
    try:
        seconds, microseconds = client.execute_command("TIME")
    except redis.ResponseError as error:
        if not _is_withheld(error):
            raise
        return None
    return int(seconds) * 1000 + int(microseconds) // 1000


def _is_withheld(error: redis.ResponseError) -> bool:
    """Returns whether the command is denied, or was removed from the server (``rename-command``)."""
    return isinstance(error, NoPermissionError) or "unknown command" in str(error)


def durability_risks(client: Any, waiver: str) -> list[ConfigurationRisk]:
    """Returns the settings with which a server can lose another library's messages. ``client`` is that library's redis-py
    client, and must be discarded afterwards. ``waiver`` is as for ``errors_of``."""
    client.response_callbacks.clear()
    try:
        info = info_of(client)
        risks = [*errors_of(info, True, waiver), *warnings_of(client, info)]
    except redis.ResponseError:  # a proxy may refuse commands in words of its own
        return [_INFO_DENIED]
    return [risk for risk in risks if risk.rule in _DURABILITY_RULES]


def errors_of(
    info: dict[str, str], persistent: bool, waiver: str = "add ?persistence=unchecked to the URL"
) -> Iterator[ConfigurationRisk]:
    """Yields the reasons for which the server cannot carry events. ``waiver`` says how to accept a server without
    ``appendonly``."""
    if int(info["redis_version"].partition(".")[0]) < 7:
        yield ConfigurationRisk("error", "version", f"it is version {info['redis_version']}", "version 7 is needed")
    if info.get("cluster_enabled") == "1":
        yield ConfigurationRisk(
            "error",
            "cluster",
            "it is a cluster, whose transactions cannot span a topic's partitions",
            "use one server with replicas",
        )
    policy = info.get("maxmemory_policy", "noeviction")
    if policy != "noeviction" and not policy.startswith("volatile-"):  # those evict only keys that expire
        yield ConfigurationRisk(
            "error",
            "eviction",
            f"it deletes keys when memory is short (maxmemory-policy is {policy})",
            "run CONFIG SET maxmemory-policy noeviction, and write it into redis.conf",
        )
    if persistent and info.get("aof_enabled") == "0":
        yield ConfigurationRisk(
            "error",
            "persistence",
            "a restart would lose messages (appendonly is no)",
            "run CONFIG SET appendonly yes, and write it into redis.conf; where the provider keeps data safe by other "
            f"means, {waiver}",
        )


def warnings_of(client: Any, info: dict[str, str]) -> Iterator[ConfigurationRisk]:
    if "used_memory" not in info:
        yield _INFO_DENIED
    if server_ms(client) is None:
        yield ConfigurationRisk("warning", "clock", "TIME is denied, so this user cannot remove expired records", "grant +time")
    if 0 < 0.8 * int(info.get("maxmemory", 0)) < int(info.get("used_memory", 0)):
        yield ConfigurationRisk(
            "warning",
            "memory",
            "more than 80 % of maxmemory is used, and a full server rejects events",
            "raise maxmemory, or keep records for a shorter time",
        )
    if int(info.get("connected_slaves", 0)):
        yield ConfigurationRisk(
            "warning",
            "asynchronous-standby",
            "writes do not wait for a replica, so a failover can lose the latest messages",
            "restart a failed primary instead of promoting a replica",
        )
    try:
        answer = client.execute_command("CONFIG", "GET", "appendfsync")
        syncs = list(answer.values()) if isinstance(answer, dict) else answer[1:]  # a dict in protocol 3
    except redis.ResponseError:  # providers often forbid CONFIG
        syncs = []
    if not syncs or info.get("aof_enabled") != "1":
        yield ConfigurationRisk(
            "unknown",
            "fsync",
            "it does not show when messages reach the disk",
            "ask the server's operator how much data a power failure can lose",
        )
    elif syncs != [b"always"]:
        yield ConfigurationRisk(
            "warning",
            "fsync",
            f"appendfsync is {syncs[0].decode()}, so a power failure can lose the latest messages",
            "set appendfsync always",
        )
