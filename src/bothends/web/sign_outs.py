"""Remembers which sessions were signed out, for all processes of a dashboard.

A sign-out is stored in each of the application's databases, so any one of them can tell that a session has ended. While none
answers, no session is accepted.
"""

from collections.abc import Sequence
from functools import partial

from starlette.exceptions import HTTPException

from bothends.admin.console import AdminSession, WrongTables
from bothends.errors import BothendsError
from bothends.service import Service
from bothends.stores.faults import fault_of
from bothends.stores.operations import sign_out_rows
from bothends.telemetry import logs
from bothends.web.access import SESSION_S, DashboardSession
from bothends.web.backend import DashboardBackend

_log = logs.get("web")


class SignOuts:
    """The sessions that were signed out. This process also keeps its own sign-outs in memory, which is enough for a session
    that no other process accepts."""

    def __init__(self, backend: DashboardBackend) -> None:
        self._backend = backend
        self._expiries: dict[str, int] = {}

    async def has(self, session: DashboardSession) -> bool:
        """Returns whether the session was signed out. Raises HTTPException if that is unknown."""
        return session.id in self._expiries or (
            session.is_shared and await self._backend.run(partial(self._is_stored, session))
        )

    async def add(self, session: DashboardSession, now_s: float) -> None:
        """Ends the session. Raises HTTPException if another process might still accept it."""
        unexpired = {id_: expires_s for id_, expires_s in self._expiries.items() if expires_s > now_s}
        self._expiries = unexpired | {session.id: session.expires_s}
        if session.is_shared:
            await self._backend.run(partial(_store, session))

    def _is_stored(self, session: DashboardSession, console: AdminSession) -> bool:
        # A database that was unreachable at the last reading is only tried if no other answers, since it may keep us waiting.
        away = self._backend.last_unreachable()
        errors: dict[str, Exception] = {}
        has_answer = False
        for service in sorted(_one_for_each_database(console), key=lambda service: service.name in away):
            if has_answer and service.name in away:
                break
            try:
                database = console.database(service)
                if database.ask(sign_out_rows.exists(database.store.admin, session.id)):
                    return True
                has_answer = True
            except Exception as error:
                if not _is_database_failure(error):
                    raise
                errors[service.name] = error
        if has_answer:
            return False
        has_wrong_tables = any(isinstance(error, WrongTables) for error in errors.values())
        what = "lacks the right bothends tables" if has_wrong_tables else "is not responding"
        raise HTTPException(
            503,
            f"the database of {', '.join(errors)} {what}, so the dashboard cannot check your session; `bothends health` shows "
            "the cause",
        )


def _store(session: DashboardSession, console: AdminSession) -> None:
    failed = []
    for service in _one_for_each_database(console):
        try:
            database = console.database(service)
            admin = database.store.admin
            database.transact(partial(sign_out_rows.add, admin, session.id, expires_s=session.expires_s, lifetime_s=SESSION_S))
        except Exception as error:
            if not _is_database_failure(error):
                raise
            _log.error("sign_out_not_stored", service=service.name, error=error, effect="a copy of the cookie may stay valid")
            failed.append(service.name)
    if failed:
        raise HTTPException(503, f"the dashboard cannot write to the database of {', '.join(failed)}")


def _one_for_each_database(console: AdminSession) -> Sequence[Service]:
    """Returns the first service of each database. A service that has none configured counts only if all are like that."""
    app = console.app
    first: dict[tuple[str, str], Service] = {}
    for service in app.services:
        if url := app.settings[service.name].database_url:
            first.setdefault((url, service.schema), service)
    return list(first.values()) or app.services


def _is_database_failure(error: Exception) -> bool:
    return isinstance(error, BothendsError) or fault_of(error) is not None
