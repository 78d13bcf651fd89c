"""Opens replication connections, on psycopg's low-level connection. Only opening and closing them blocks."""

import selectors
import time
from collections import deque
from contextlib import closing, suppress
from struct import Struct
from typing import Any

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from bothends.stores.postgresql.connection import CONNECT_TIMEOUT_S, dsn, ending_with_client, login
from bothends.stores.postgresql.tcp import apply_tcp_defaults, watching_client
from bothends.stores.postgresql.wal.pgoutput import PgOutputDecoder, WalEventPage, WalStreamEnded
from bothends.stores.postgresql.wal.slots import FAILOVER_MIN, lsn_text

SENDER_TIMEOUT = "3s"
"""The server frees the slot of a reader that is silent for this long. A live reader answers every second."""
OPTIONS_MIN = 150_000
"""First server version whose replication commands take options in parentheses."""
_CANCEL_S, _CANCEL_AGAIN_S = 2.0, 0.05
"""Seconds for which to keep trying to cancel a command, and between two requests: one that arrives before the command has begun
is lost."""
_STATUS = Struct(">cqqqqB").pack
_GOOD = (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK, pq.ExecStatus.COPY_BOTH, pq.ExecStatus.SINGLE_TUPLE)


class ReplicationFailed(Exception):
    """Raised when the server refuses a command or the connection is lost. ``sqlstate`` is empty if the server gave none."""

    def __init__(self, text: str, sqlstate: str = "") -> None:
        super().__init__(text)
        self.sqlstate = sqlstate


class ReplicationConnection:
    """A logical replication connection that reads the write-ahead log of the database at ``url``. Only opening and closing
    block, for some seconds at most."""

    def __init__(self, url: str, name: str) -> None:
        url_options = conninfo_to_dict(dsn(url))
        options = f"{url_options.get('options', '')} -c wal_sender_timeout={SENDER_TIMEOUT}".strip()
        info = make_conninfo(
            dsn(url),
            replication="database",
            application_name=name[:63],
            options=options,
            client_encoding="UTF8",
            connect_timeout=url_options.get("connect_timeout", CONNECT_TIMEOUT_S),
            **login(url),
        )
        self._connection: Any = pq.PGconn.connect(info.encode())
        if self._connection.status != pq.ConnStatus.OK:
            text = self._connection.get_error_message().strip()
            self._connection.finish()
            raise ReplicationFailed(text)
        apply_tcp_defaults(self._connection, never_waits_long=True)  # it only sends short messages
        self._connection.nonblocking = 1
        self._decoder: PgOutputDecoder | None = None
        self._creating = False
        self._todo: deque[str] = deque()
        self._rows: list[tuple[str | None, ...]] = []

    def fileno(self) -> int:
        """Returns the socket for ``select``. Raises ReplicationFailed if the connection is lost."""
        try:
            return int(self._connection.socket)
        except psycopg.Error as error:
            raise ReplicationFailed(str(error)) from error

    # Commands

    def send(self, *commands: str) -> None:
        """Sends commands, one after the other; ``answer`` returns their rows. Raises ReplicationFailed."""
        self._todo = deque(commands)
        self._rows = []
        self._next()

    def _next(self) -> None:
        try:
            self._connection.send_query(self._todo.popleft().encode())
        except psycopg.Error as error:
            raise ReplicationFailed(str(error)) from error

    def answer(self) -> list[tuple[str | None, ...]] | None:
        """Returns the rows of all replication commands given to ``send``, as text, or None while some are still running. Does
        not block. Raises ReplicationFailed."""
        connection = self._connection
        try:
            connection.flush()
            connection.consume_input()
            while not connection.is_busy():
                result = connection.get_result()
                if result is None:
                    if not self._todo:
                        self._creating = False
                        return self._rows
                    self._next()
                    return None
                if result.status not in _GOOD:
                    raise _refused(result)
                self._rows += [
                    tuple(_text(result.get_value(row, column)) for column in range(result.nfields))
                    for row in range(result.ntuples)
                ]
                if result.status == pq.ExecStatus.COPY_BOTH:
                    return self._rows
        except psycopg.Error as error:
            raise ReplicationFailed(str(error)) from error
        return None

    def create(self, slot: str, *, keeps: bool) -> None:
        """Starts to create a replication slot and read its snapshot; the rows of ``answer`` end with ((slot, consistent point,
        ...), (snapshot,)). The server first waits for all its open transactions that have written. With ``keeps`` the slot
        outlives this connection."""
        kind = "" if keeps else "TEMPORARY "
        options = "SNAPSHOT 'use'" + (", FAILOVER" if keeps and self._connection.server_version >= FAILOVER_MIN else "")
        plain = self._connection.server_version < OPTIONS_MIN
        pid = self._connection.backend_pid
        self._creating = True
        self.send(
            f"{watching_client(self._connection, pid)}; {ending_with_client(pid)}",
            "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ",
            f'CREATE_REPLICATION_SLOT "{slot}" {kind}LOGICAL pgoutput {"USE_SNAPSHOT" if plain else f"({options})"}',
            "SELECT pg_current_snapshot()",
            "COMMIT",
        )

    def start(self, slot: str, position: int, publication: str, decoder: PgOutputDecoder) -> None:
        """Begins to stream from ``position``; ``answer`` returns an empty list once the stream has begun."""
        self._decoder = decoder
        name = publication.replace("'", "''").replace('"', '""')
        self.send(
            # A relay reads nothing while its broker is down, and the timeout from ``create`` would take that for a dead client.
            # ``wal_sender_timeout`` watches the stream instead.
            "RESET tcp_user_timeout",
            f'START_REPLICATION SLOT "{slot}" LOGICAL {lsn_text(position)} '
            f"(proto_version '1', publication_names '\"{name}\"', binary 'true', messages 'true')",
        )

    # The stream

    def page(self, limit: int) -> WalEventPage:
        """Returns the outbox rows that have arrived on the replication stream, up to ``limit``. Raises ReplicationFailed and
        LogUnreadable."""
        assert self._decoder is not None
        connection = self._connection
        try:
            return self._decoder.page(connection.get_copy_data, connection.consume_input, limit)
        except WalStreamEnded as ended:
            raise self._reason() from ended
        except psycopg.Error as error:
            raise ReplicationFailed(str(error)) from error

    def _reason(self) -> ReplicationFailed:
        """Returns the server's reason for ending the stream, if it gave one."""
        try:
            result = self._connection.get_result()
        except psycopg.Error as error:
            return ReplicationFailed(str(error))
        if result is None or result.status in _GOOD:
            return ReplicationFailed("the server ended the stream")
        return _refused(result)

    def feed(self, position: int) -> None:
        """Sends a status update to the server: everything before the log ``position`` is published, and this relay is alive.
        Raises ReplicationFailed."""
        try:
            self._connection.put_copy_data(_STATUS(b"r", position, position, position, 0, 0))
            self._connection.flush()
        except psycopg.Error as error:
            raise ReplicationFailed(str(error)) from error

    def close(self) -> None:
        """Closes the replication connection. If a slot is still being created, cancels that first: the server would otherwise
        go on, since it does not read the socket while it waits."""
        try:
            if self._creating:
                with suppress(psycopg.Error):  # the server cannot be reached, and is left to notice the closed connection
                    self._cancel()
        finally:
            self._connection.finish()

    def _cancel(self) -> None:
        connection = self._connection
        until_s = time.monotonic() + _CANCEL_S
        with closing(psycopg.Connection(connection)) as driver, selectors.DefaultSelector() as selector:
            selector.register(connection.socket, selectors.EVENT_READ)
            while connection.is_busy() and (left_s := until_s - time.monotonic()) > 0:
                driver.cancel_safe(timeout=left_s)
                selector.select(_CANCEL_AGAIN_S)
                connection.consume_input()


def _refused(result: Any) -> ReplicationFailed:
    sqlstate = result.error_field(pq.DiagnosticField.SQLSTATE) or b""
    return ReplicationFailed(result.get_error_message().strip(), sqlstate.decode())


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()
