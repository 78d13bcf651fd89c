"""Sends a command that blocks at the server, and lets another thread end the wait for its answer."""

from __future__ import annotations

import selectors
import socket
import threading
from contextlib import suppress
from typing import Any

import redis

from bothends.brokers.redis import client

_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class InterruptibleBlockingCommand:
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
            if self._is_answered(connection._sock, blocks_s + client.ANSWER_S):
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
