"""Makes both ends of a PostgreSQL connection notice a peer that has vanished without closing it.

Keepalives cover a connection with nothing to send, and ``tcp_user_timeout`` covers one whose data is not acknowledged. But
Linux also applies that timeout to a live peer that reads nothing, such as a server that waits for a lock before it reads a
large parameter. So a connection that may send much data gets the timeout only while its packets go unanswered.

The options are set on the open socket, because only then does libpq tell which of them a URL or a service file has given.
"""

from __future__ import annotations

import _socket
import socket
import struct
import sys
from contextlib import closing, suppress
from typing import Any

TCP_DEFAULTS = {"keepalives_idle": 4, "keepalives_interval": 1, "keepalives_count": 6, "tcp_user_timeout": 10_000}
"""libpq parameters with which a connection breaks ten seconds after the server's last packet."""
_SERVER_KEEPALIVES = {"tcp_keepalives_idle": 20, "tcp_keepalives_interval": 5, "tcp_keepalives_count": 6}
"""Settings with which the server ends a session 50 seconds after the client's last packet."""
_SOCKET_OPTIONS = {
    "keepalives_idle": getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", None)),  # the second is macOS's name
    "keepalives_interval": getattr(socket, "TCP_KEEPINTVL", None),
    "keepalives_count": getattr(socket, "TCP_KEEPCNT", None),
    "tcp_user_timeout": getattr(socket, "TCP_USER_TIMEOUT", None),
}
_UNANSWERED_MIN = 4
"""The number of consecutive packets without an answer from which the timeout applies."""
_TCP_INFO = struct.Struct("2xBB140xI")
"""Three fields of Linux's ``tcp_info``: unanswered retransmissions, unanswered probes, and bytes that wait to be sent."""
_TCP_RTO_MAX_MS = 44
"""The option of Linux 6.15 that limits the pause between two probes of a peer that reads nothing. It grows to two minutes
otherwise."""
_PROBE_PAUSE_MS = 2_500


def apply_tcp_defaults(pgconn: Any, *, never_waits_long: bool = False) -> None:
    """Sets each of ``TCP_DEFAULTS`` that the connection's parameters leave open.

    The timeout is left to ``watch_silent_server``, unless the connection ``never_waits_long`` for the server to read.
    """
    wanted = _open_defaults(pgconn)
    if not never_waits_long:
        wanted.pop("tcp_user_timeout", None)
    for name, value in wanted.items():
        if (option := _SOCKET_OPTIONS[name]) is not None:
            with suppress(OSError), _socket_of(pgconn) as own:  # a Unix socket has no such options
                own.setsockopt(socket.IPPROTO_TCP, option, value)


def watch_silent_server(pgconn: Any) -> None:
    """Turns the default timeout on if the server's host has stopped answering, and off if it answers. Call it repeatedly while
    waiting for the server. The kernel counts from the first unanswered packet, and breaks the connection."""
    if sys.platform != "linux" or (timeout_ms := _open_defaults(pgconn).get("tcp_user_timeout")) is None:
        return
    with suppress(OSError), _socket_of(pgconn) as own:
        info = own.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        retransmissions, probes, unsent = _TCP_INFO.unpack(info.ljust(_TCP_INFO.size, b"\0"))
        # With nothing to send, the probes are keepalives, which have their own limit.
        unanswered = max(retransmissions, probes if unsent else 0)
        own.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms if unanswered >= _UNANSWERED_MIN else 0)
        if unsent:
            own.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, _PROBE_PAUSE_MS)


def _open_defaults(pgconn: Any) -> dict[str, int]:
    """Returns the defaults for which the connection has no value of its own. In libpq, ``keepalives=0`` turns all four off."""
    given = {option.keyword.decode(): option.val for option in pgconn.info if option.val}
    return {} if given.get("keepalives") == b"0" else {name: value for name, value in TCP_DEFAULTS.items() if name not in given}


def _socket_of(pgconn: Any) -> closing[_socket.socket]:
    """Returns a duplicate of the connection's socket, so that closing it leaves libpq's descriptor open. It is not a
    ``socket.socket``, since test suites replace that class to forbid network access from Python."""
    return closing(_socket.socket(socket.AF_INET, socket.SOCK_STREAM, 0, _socket.dup(pgconn.socket)))


def watching_client(pgconn: Any, backend_pid: int) -> str:
    """Returns a statement that makes the server end this session if the client's host vanishes. Shorter settings stay, and so
    do those in the connection's ``options``.

    It changes nothing behind a pooler, which announces a fake ``backend_pid`` at login and shares its sessions.
    """

    def at_most(name: str, limit: object) -> str:
        current = f"current_setting('{name}')::bigint"
        if name.encode() in pgconn.options:
            return current
        lowered = f"set_config('{name}', {limit}::text, false)::bigint"
        return f"case when {current} between 1 and {limit} then {current} else {lowered} end"

    idle, interval, count = (at_most(name, limit) for name, limit in _SERVER_KEEPALIVES.items())
    # On Linux the timeout also replaces the count of keepalives, so it must add up to the same time.
    return (
        f"select {at_most('tcp_user_timeout', 'ms')} from ("
        f"select least(1000 * ({idle} + {interval} * {count}), {2**31 - 1}) as ms "
        f"where pg_backend_pid()::bigint = {backend_pid}) keepalives"
    )
