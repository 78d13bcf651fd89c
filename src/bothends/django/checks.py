"""System checks: of the settings at each start, and of the servers with ``manage.py check --deploy --database ALIAS``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from typing import Any

from django.core import checks
from django.db import connections, router

from bothends.base.config.resolving import resolve
from bothends.django import tasks
from bothends.django.conf import configured, project_service
from bothends.errors import ConfigError, hint
from bothends.stores.django_connections import may_fail_on_locks

_LEVELS = {"error": checks.ERROR, "warning": checks.WARNING, "unknown": checks.INFO}
_OUTAGE_S = 3 * 86_400
"""The longest outage that topics must outlast, in seconds. The same as the default of ``bothends doctor``."""


def check_before_database_use(databases: Sequence[str] | None = None, **_: Any) -> list[checks.CheckMessage]:
    """System check that reports configuration faults as errors, for the commands that name the databases they use: ``migrate``,
    ``test``, ``check --database`` and ``bothends``."""
    return list(_faults(checks.ERROR)) if databases else []


def check_settings(**_: Any) -> list[checks.CheckMessage]:
    """System check of the settings, run for every command. It reports faults only as warnings, since a build runs commands
    without its database and its secrets."""
    faults = list(_faults(checks.WARNING))
    return faults + (list(_risky_settings()) if _is_usable(faults) else [])


def _is_usable(faults: Iterable[checks.CheckMessage]) -> bool:
    return all(fault.id == "bothends.E001" for fault in faults)


def _faults(level: int) -> Iterator[checks.CheckMessage]:
    try:
        service, alias = project_service(), configured().alias
        locks = may_fail_on_locks(connections[alias])
    except ConfigError as error:
        yield checks.CheckMessage(level, str(error), id="bothends.E003")
        return
    if locks:
        yield checks.CheckMessage(
            level,
            f"Transactions on {alias!r} fail with 'database is locked' while a relay or worker writes.",
            hint=f"Set DATABASES[{alias!r}]['OPTIONS'] = {{'transaction_mode': 'IMMEDIATE'}}.",
            id="bothends.E001",
        )
    try:
        resolve(service)
    except ConfigError as error:
        yield checks.CheckMessage(level, str(error), id="bothends.E002")


def _risky_settings() -> Iterator[checks.CheckMessage]:
    alias = configured().alias
    isolation_level = connections[alias].settings_dict["OPTIONS"].get("isolation_level")
    if getattr(isolation_level, "name", "READ_COMMITTED") != "READ_COMMITTED":
        yield checks.Warning(
            f"Handlers run in READ COMMITTED, not in the isolation_level of {alias!r}.",
            hint="Lock the rows that a handler reads and then changes, with select_for_update().",
            id="bothends.W001",
        )
    for mistake in tasks.mistakes():
        yield checks.Warning(f"{mistake}.", hint="Correct the name, or remove it.", id="bothends.W004")
    if not router.allow_migrate(alias, "bothends"):
        yield checks.Warning(
            f"A database router keeps `migrate` from creating and upgrading the bothends tables in {alias!r}.",
            hint="Let allow_migrate accept the app 'bothends', and run `manage.py bothends schema apply` once.",
            id="bothends.W003",
        )
    if not (origin := resolve(project_service()).origins["database_url"]).startswith("Service("):
        yield checks.Warning(
            f"Relays and handlers use the database of {origin}, and views use {alias!r}.",
            hint=f"Remove {origin}, unless it points to the same database.",
            id="bothends.W002",
        )


def check_servers(databases: Sequence[str] | None = None, **_: Any) -> list[checks.CheckMessage]:
    """System check that returns the findings of ``bothends doctor``. The id of each is ``bothends.`` followed by its rule."""
    if not databases or not _is_usable(_faults(checks.ERROR)) or configured().alias not in databases:
        return []
    from bothends.admin.console import AdminSession
    from bothends.admin.doctor import examine
    from bothends.service.application import observed

    with closing(AdminSession(observed(project_service()))) as console:
        examined = examine(console, None, _OUTAGE_S)
    return [
        checks.CheckMessage(_LEVELS[risk.level], risk.what, hint(risk.fix), where, f"bothends.{risk.rule}")
        for where, risks in examined.items()
        for risk in risks
    ]
