"""Sends a command that blocks at the server, and lets another thread end the wait for its answer."""

from __future__ import annotations

import selectors
import socket
import threading
from contextlib import suppress
from typing import Any

import redis

from bothends.brokers.redis import client

__all__ = ["Blocking"]

_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Blocking:
    """Gives up the connection when it is woken, and the next command opens another. CLIENT UNBLOCK would need a second
    connection, and an administrator's right."""

    def __init__(self, pool: Any) -> None:
        self._pool = pool
        self.woken = threading.Event()
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        """The one that waits. Nobody closes it while it stands here."""

    def ask(self, blocks_s: float, *command: Any) -> Any:
        """Returns the answer, or None if ``woken`` is set. Raises the errors of redis-py."""
        connection = self._pool.get_connection()
        try:
            connection.send_command(*command)
            if self._is_answered(connection._sock, blocks_s + client.ANSWER_S):
                return connection.read_response()
            connection.disconnect()
            return None
        except BaseException:
            connection.disconnect()  # else the next command would get this one's answer
            raise
        finally:
            self._pool.release(connection)

    def _is_answered(self, own: socket.socket, timeout_s: float) -> bool:
        with self._lock:
            self._socket = own
        try:
            with _Selector() as selector:
                selector.register(own, selectors.EVENT_READ)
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
                    socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # not that of TLS, which is for one thread
