"""Works around behaviour of the Service Bus SDK that it has no option for. All uses of its private attributes are here."""

from __future__ import annotations

import math
import socket
import ssl
import threading
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from operator import attrgetter
from typing import Any

import certifi
from azure.servicebus import ServiceBusReceivedMessage, ServiceBusReceiver, ServiceBusSender

ANSWER_S = 5.0
"""Seconds that a client thread waits for an answer."""
_NEVER = datetime.max.replace(tzinfo=UTC)
_socket_of = attrgetter("_handler._connection._transport.sock")


class _HandshakeTimeoutSslContext(ssl.SSLContext):
    def wrap_socket(self, sock: socket.socket, *given: Any, **options: Any) -> ssl.SSLSocket:
        sock.settimeout(ANSWER_S)  # the SDK sets its own limit after the handshake
        return super().wrap_socket(sock, *given, **options)


@cache
def tls_context() -> ssl.SSLContext:
    """Returns a TLS context that trusts the same certificates as the SDK, but limits the handshake. The SDK's own context would
    wait for ever."""
    context = _HandshakeTimeoutSslContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(certifi.where())
    return context


def open_within(limit_s: float, handler: ServiceBusSender | ServiceBusReceiver) -> None:
    """Opens a sender or receiver, and shuts its socket down shortly after ``limit_s`` if it is still opening. The SDK would
    wait for ever for a server that accepts a connection and then stays silent."""

    def end() -> None:
        with suppress(AttributeError, OSError):  # it has no socket, or has closed it meanwhile
            _socket_of(handler).shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(limit_s + 1.0, end)
    timer.daemon = True
    timer.start()
    try:
        handler.__enter__()
    finally:
        timer.cancel()


def allow_slow_writes(sender: ServiceBusSender) -> None:
    """Raises the sender's socket timeout, since the SDK gives up a write after 0.2 s. The SDK's option for that would also
    lengthen each pause while it opens a sender."""
    _socket_of(sender).settimeout(ANSWER_S / 2)


def keep_to_one_thread(receiver: ServiceBusReceiver) -> None:
    """Disables the receiver's keep-alive thread. Without prefetch, the SDK would start one that also reads from the connection,
    whatever ``keep_alive`` says."""
    attrgetter("_handler")(receiver)._keep_alive_interval = math.inf


def ignore_lock_time(locked: ServiceBusReceiver | ServiceBusReceivedMessage) -> None:
    """Makes the SDK treat a message's or session's lock as never expiring. Call it again after each renewal.

    The SDK compares the end of a lock with this machine's clock, and refuses all work if that clock is ahead. The reader counts
    the seconds itself, and the service refuses a lock that has ended.
    """
    if isinstance(locked, ServiceBusReceivedMessage):
        locked._expiry = _NEVER
    elif locked.session is not None:
        locked.session._locked_until_utc = _NEVER
