"""The outbox, the timers and the inbox of the project's service, on Django's connection."""

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Any, Unpack

from django.db import connections

from bothends.base.contexts import AsyncContext, Context
from bothends.base.events import UNSET, EventId
from bothends.base.timers import TimerOptions, TimerSet
from bothends.django.conf import configured, database_url, project_service
from bothends.django.orm import HANDLER
from bothends.errors import ConfigError, EffectNotAllowed
from bothends.outbox import AddOptions


def _connection(using: str | None) -> Any:
    alias = configured().alias
    if using not in (None, alias) and database_url(using or alias) != database_url(alias):
        raise ConfigError(
            f"using={using!r} is a different database from {alias!r}, which contains the bothends tables; keep these rows in "
            f"{alias!r}, or give {using!r} a Service of its own and pass connections[{using!r}] to its outbox"
        )
    return connections[using or alias]


def _transaction(using: str | None, instead: str = "add its events with ctx.emit") -> Any:
    """Returns the transaction to write in: inside a handler its ``ctx``, so that new events record their cause, and otherwise
    Django's connection. Raises EffectNotAllowed in an ``async def`` handler."""
    connection = _connection(using)
    ctx = HANDLER.get()
    if isinstance(ctx, AsyncContext):
        raise EffectNotAllowed(f"an `async def` handler has no Django transaction; {instead}")
    return ctx if isinstance(ctx, Context) else connection


class DjangoOutbox:
    """Adds events to the open ``transaction.atomic()``, or to the transaction of the handler that calls it."""

    def add(self, event: object, *, using: str | None = None, id: str | None = None, **options: Unpack[AddOptions]) -> EventId:
        """Adds one event as ``Outbox.add`` does, with its parameters, and returns its id.

        ``using`` is the alias of your transaction, by default ``BOTHENDS["DATABASE"]``. Raises ConfigError if it is another
        database, and NoTransaction outside of ``atomic()``.
        """
        return project_service().outbox.add(_transaction(using), event, id=id, **options)

    def add_many(self, events: Iterable[object], *, using: str | None = None) -> list[EventId]:
        """Adds many events as ``Outbox.add_many`` does, with its parameters. ``using`` is as in ``add``."""
        return project_service().outbox.add_many(_transaction(using), events)


class DjangoTimers:
    """Sets and cancels named timers in the open ``transaction.atomic()``, or in the transaction of the handler that calls
    it."""

    def set(
        self,
        event: object,
        *,
        name: str,
        after: timedelta | None = None,
        at: datetime | None = None,
        at_latest: timedelta | datetime | None = None,
        using: str | None = None,
        **options: Unpack[TimerOptions],
    ) -> TimerSet:
        """Sets a timer as ``Timers.set`` does, with its parameters. ``using`` is as in ``outbox.add``."""
        tx = _transaction(using, "await ctx.timers.set")
        return project_service().timers.set(tx, event, name=name, after=after, at=at, at_latest=at_latest, **options)

    def cancel(self, name: str, *, using: str | None = None) -> bool:
        """Cancels the timer ``name`` as ``Timers.cancel`` does. ``using`` is as in ``outbox.add``."""
        return project_service().timers.cancel(_transaction(using, "await ctx.timers.cancel"), name)


class DjangoInbox:
    """Detects duplicate messages in a view or a command, in the open ``transaction.atomic()``."""

    def add(
        self,
        consumer: str,
        *,
        id: str,
        source: str = "",
        body: object = None,
        result: object = UNSET,
        keep: timedelta | None = None,
        wait: bool = True,
        using: str | None = None,
    ) -> bool:
        """Records a message as ``Inbox.add`` does, with its parameters, and returns False for a duplicate. ``using`` is as in
        ``outbox.add``."""
        return project_service().inbox.add(
            _connection(using), consumer, id=id, source=source, body=body, result=result, keep=keep, wait=wait
        )

    def set_result(self, consumer: str, *, id: str, source: str = "", result: object, using: str | None = None) -> None:
        """Stores a result as ``Inbox.set_result`` does, with its parameters. ``using`` is as in ``outbox.add``."""
        project_service().inbox.set_result(_connection(using), consumer, id=id, source=source, result=result)

    def result[T](self, consumer: str, *, id: str, source: str = "", type: type[T], using: str | None = None) -> T:
        """Returns a result as ``Inbox.result`` does, with its parameters. ``using`` is as in ``outbox.add``."""
        return project_service().inbox.result(_connection(using), consumer, id=id, source=source, type=type)


outbox = DjangoOutbox()
timers = DjangoTimers()
inbox = DjangoInbox()
