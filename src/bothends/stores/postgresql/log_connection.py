"""Connects to a PostgreSQL database that serves as a broker. Every wait for an answer has a limit."""

from __future__ import annotations

import selectors
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

import psycopg
from psycopg.pq import DiagnosticField, ExecStatus, Format

from bothends.base.config.urls import parts_of
from bothends.stores.connection import is_pooled
from bothends.stores.postgresql.connection import UNANSWERED, as_text, connect
from bothends.stores.postgresql.round_trips import result_of

_CONNECT_S = 3
OF_A_TOPIC = ("BE001", "BE002")
"""The SQLSTATEs for a missing topic, and for a topic whose table is missing."""


class BinaryQueryParameter(NamedTuple):
    """A query parameter that is already encoded in PostgreSQL's binary format."""

    data: bytes


Value = str | int | float | BinaryQueryParameter | None


def _is_about_standby(notice: psycopg.errors.Diagnostic) -> bool:
    """Returns whether a server notice is the warning that a commit's wait for a standby was cancelled. That warning has no code
    of its own and its text is translated, so it is recognised by its source file. A warning without a source file counts
    too."""
    return notice.severity_nonlocalized == "WARNING" and (notice.source_file or "syncrep").startswith("syncrep")


class BrokerDatabaseConnection:
    """A connection to a PostgreSQL database that serves as a broker. It prepares no statements, so that it works behind a
    pooler. Its methods raise the driver's errors; it must then be closed, unless the SQLSTATE is in ``OF_A_TOPIC``."""

    def __init__(self, url: str) -> None:
        if "connect_timeout" not in (query := parts_of(url)[3]):
            url = f"{url.removesuffix('?')}{'&' if query else '?'}connect_timeout={_CONNECT_S}"
        connection = connect(url, name="bothends broker", options=UNANSWERED)
        self._driver: psycopg.Connection[Any] = connection.driver
        self._pgconn = self._driver.pgconn
        self.pooled = is_pooled(connection)
        self.warnings: list[str] = []
        """The server's warnings during the latest statement about a cancelled wait for a standby."""
        self.notices: set[str | None] = set()
        """The codes of the latest statement's notices."""
        warnings = self.warnings
        notices = self.notices

        def note_standby_warning(notice: psycopg.errors.Diagnostic) -> None:
            if _is_about_standby(notice):
                warnings.append(notice.message_primary or "")

        self._driver.add_notice_handler(note_standby_warning)
        self._driver.add_notice_handler(lambda notice: notices.add(notice.sqlstate))

    def ask(self, statement: str, values: Sequence[Value], timeout_s: float) -> list[Any]:
        """Executes one statement and returns its rows. Raises OperationalError if the answer takes longer than
        ``timeout_s``."""
        self.warnings.clear()
        self.notices.clear()
        self._pgconn.send_query_params(
            statement.encode(),
            [value.data if isinstance(value, BinaryQueryParameter) else as_text(value) for value in values],
            param_formats=[Format.BINARY if isinstance(value, BinaryQueryParameter) else Format.TEXT for value in values],
            result_format=Format.BINARY,
        )
        return self._answer(timeout_s)

    def run_script(self, script: str, timeout_s: float) -> None:
        """Runs several statements as one transaction."""
        self._pgconn.send_query(script.encode())
        self._answer(timeout_s)

    def _answer(self, timeout_s: float) -> list[Any]:
        pgconn = self._pgconn
        deadline = time.monotonic() + timeout_s
        rows: list[Any] = []
        refusal = None
        while True:
            while (sending := pgconn.flush()) or pgconn.is_busy():
                if not self._ready(deadline - time.monotonic(), sending=bool(sending)):
                    raise psycopg.OperationalError(f"no answer within {timeout_s:.1f} s")
                pgconn.consume_input()
            if (result := pgconn.get_result()) is None:
                return rows if refusal is None else list(result_of(self._driver, refusal).rows)
            if (result.error_field(DiagnosticField.SQLSTATE) or b"").decode() in OF_A_TOPIC:
                refusal = result  # it is raised when the server is ready for the next statement
            elif result.status != ExecStatus.COMMAND_OK:
                rows = list(result_of(self._driver, result).rows)

    def _ready(self, timeout_s: float, *, sending: bool = False) -> bool:
        with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
            selector.register(self._pgconn.socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if sending else 0))
            return bool(selector.select(max(0.0, timeout_s)))

    def was_cut(self) -> bool:
        """Returns whether the server has ended this connection since its latest answer. Sends nothing."""
        try:
            for _ in ("its reason", "the end"):
                if self._ready(0.0):
                    self._pgconn.consume_input()
        except psycopg.OperationalError:
            return True
        return False

    def notifications(self, timeout_s: float) -> list[str]:
        """Returns the payloads of the NOTIFY messages that have arrived. Waits up to ``timeout_s`` if there is none."""
        payloads = self._arrived()
        if not payloads and self._ready(timeout_s):
            self._pgconn.consume_input()
            return self._arrived()
        return payloads

    def _arrived(self) -> list[str]:
        return [notification.extra.decode(errors="replace") for notification in iter(self._pgconn.notifies, None)]

    def close(self) -> None:
        self._driver.close()
