"""Carries a connection's session state through a pooler, which may give each transaction another server process.

What a direct connection sets once is set at each BEGIN here, and nothing stays behind for the pooler's next client. A pooler
lends a server process until the server says that it is ready, which is after the last statement of a query or a pipeline. So
statements that follow a COMMIT or ROLLBACK in the same round trip still reach the same process.

A pooler in session mode cannot be distinguished from one in transaction mode, and is treated the same. No driver is imported
here.
"""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from bothends.errors import ConfigError
from bothends.stores.dialect import dollar_quote
from bothends.stores.steps import Sql

RESET_ALL = Sql("reset all", rows=False)
AS_NEW = (
    Sql("reset session authorization", rows=False),
    Sql("reset role", rows=False),
    Sql("discard temp", rows=False),
    RESET_ALL,
)
"""Statements that reset a session's settings, and drop its temporary tables. RESET ALL comes last, since an ORM's setup follows
it."""
KEPT_FOR_CLIENTS = ("client_encoding", "DateStyle", "TimeZone", "standard_conforming_strings", "application_name")
"""The settings that PgBouncer keeps for each client. It sets them with SET, so RESET ALL loses them."""

POOLER_ATTRIBUTE = "_bothends_pooler"
"""The attribute of a driver connection that has its ``PgBouncerSessionState``."""
_SETUP_MAX = 100
_KEY_BITS = 58
_HOLD_UNTIL_THE_END = """
    select case when objsubid = 1 and mode = 'ShareLock' then pg_advisory_xact_lock_shared(classid::int8 << 32 | objid::int8)
                when objsubid = 1 then pg_advisory_xact_lock(classid::int8 << 32 | objid::int8)
                when mode = 'ShareLock' then pg_advisory_xact_lock_shared(classid::int4, objid::int4)
                else pg_advisory_xact_lock(classid::int4, objid::int4) end
    from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()"""
"""SQL that takes the session's advisory locks for the transaction too, so that they protect its writes until these are
committed."""
_TIME_LIMIT = """
    select set_config('statement_timeout', least(
        :ms::int, nullif(1000 * extract(epoch from current_setting('statement_timeout')::interval), 0))::int::text, true)"""
"""SQL that sets a timeout for the later statements of a transaction, unless they have a shorter one already."""
_TIME_LIMIT_MAX_MS = 2**31 - 1
_CLEAR_SESSION = (
    "select pg_advisory_unlock_all()",
    "close all",
    "unlisten *",
    # Statements that a pooler has prepared for its clients must stay.
    "do $$ declare one text; begin for one in select name from pg_prepared_statements where from_sql loop "
    "execute 'deallocate ' || quote_ident(one); end loop; end $$",
)


class BoundSqlStatement(NamedTuple):
    """A statement with its parameters, as libpq takes them."""

    text: bytes
    values: Sequence[Any] | None = None
    types: Sequence[int] | None = None
    formats: Sequence[Any] | None = None
    result_format: int = 0

    def as_one(self) -> BoundSqlStatement:
        """Returns this SQL as a single statement, by wrapping it in a DO block if it may contain several. libpq's pipeline mode
        accepts only one at a time."""
        if b";" not in self.text or self.values:
            return self
        body = f"begin execute {_quoted(self.text.decode())}; end"
        return BoundSqlStatement(f"do {_quoted(body)}".encode())


def has_fake_backend_pid(driver: Any, server_pid: int) -> bool:
    """Returns whether a psycopg connection goes through a pooler. A pooler announces a fake process id at login, which differs
    from ``server_pid``, that of the server process that has answered."""
    return bool(driver.pgconn.backend_pid != server_pid)


def pooler_of(driver: object) -> PgBouncerSessionState | None:
    """Returns the pooler state of a driver connection that bothends has opened, or None if it leads directly to the server."""
    pooler: PgBouncerSessionState | None = getattr(driver, POOLER_ATTRIBUTE, None)
    return pooler


class PgBouncerSessionState:
    """The session state of one connection behind a pooler. It belongs to the connection's owner.

    ``corrections`` are settings of the role or the database that bothends must override, each as ``name = value``. ``kept``
    has the values of ``KEPT_FOR_CLIENTS``."""

    def __init__(self, driver: Any, corrections: Sequence[str], kept: Mapping[str, str]) -> None:
        self.corrections = [Sql(f"set local {correction}", rows=False) for correction in corrections]
        self.setup: list[BoundSqlStatement] = []
        """The statements with which an ORM set the connection up."""
        self.ends_at: float | None = None
        """The time of the monotonic clock at which the server must cancel any statement of this connection."""
        calls = ", ".join(f"set_config('{name}', :v{number}, false)" for number, name in enumerate(kept))
        self._keep = Sql(f"select {calls}", {f"v{number}": value for number, value in enumerate(kept.values())})
        self._key: int | None = None
        driver.prepare_threshold = None
        setattr(driver, POOLER_ATTRIBUTE, self)

    def take_name(self) -> str:
        """Gives the session a new name, ``lock KEY``, and returns it. Each later transaction holds the advisory lock KEY, by
        which others can find its server process.

        Each transaction also takes a shared lock on KEY + 1 before the server process goes back to the pooler. So whoever locks
        KEY + 1, and then finds KEY held, can terminate that process without ever ending another client's transaction.
        """
        self._key = 2 * secrets.randbits(_KEY_BITS)
        return f"lock {self._key}"

    def add_setup(self, statement: BoundSqlStatement) -> None:
        """Records an ORM's setup statement, to be repeated at each BEGIN and undone at each COMMIT. Raises ConfigError if there
        are too many."""
        if statement in self.setup:
            return
        if len(self.setup) >= _SETUP_MAX:
            raise ConfigError(
                f"the application changes more than {_SETUP_MAX} settings on a new connection, and behind a pooler each "
                "transaction would repeat them; set them on the role instead: alter role ... set ..."
            )
        self.setup.append(statement)

    def after_begin(self) -> list[Sql | BoundSqlStatement]:
        named = [] if self._key is None else [Sql(f"select pg_advisory_xact_lock({self._key})")]
        return [*named, *self.corrections, *self.setup, *self.time_limit()]

    def time_limit(self) -> list[Sql]:
        """Returns the statements to send before another one in the same transaction, so that the server cancels it at
        ``ends_at``. Empty if there is no deadline."""
        if self.ends_at is None:
            return []
        left_ms = min(1000 * (self.ends_at - time.monotonic()), _TIME_LIMIT_MAX_MS)
        return [Sql(_TIME_LIMIT, {"ms": max(1, math.ceil(left_ms))})]

    def after_reset(self) -> list[Sql | BoundSqlStatement]:
        """Returns the statements that restore this connection's settings after RESET ALL in a transaction."""
        return [self._keep, *self.corrections, *self.setup]

    def before_commit(self, *, left_session_state: bool) -> list[Sql]:
        """Returns the statements to send before COMMIT. If a handler has ``left_session_state``, they clear it. That must
        happen first, because the COMMIT may fail and a rollback would not clear it."""
        texts = [_HOLD_UNTIL_THE_END, *_CLEAR_SESSION] if left_session_state else []
        return [Sql(text, rows=False) for text in (*texts, *self._gate())]

    def after_commit(self) -> list[Sql]:
        """Returns the statements to send after COMMIT, which undo the ORM's settings. These must last through the COMMIT, for
        deferred triggers; if it fails, they are rolled back."""
        return [*AS_NEW, self._keep] if self.setup else []

    def rollback(self, *, left_session_state: bool) -> str:
        """Returns the SQL that rolls back and then clears the session, as one query. ROLLBACK comes first, because a failed
        transaction accepts no other statement."""
        return "; ".join(["rollback", *self._gate(), *(_CLEAR_SESSION if left_session_state else ())])

    def _gate(self) -> list[str]:
        return [] if self._key is None else [f"select pg_advisory_xact_lock_shared({self._key + 1})"]


def _quoted(text: str) -> str:
    quote = dollar_quote(f"{text}$")
    return f"{quote}{text}{quote}"
