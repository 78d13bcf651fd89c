"""Gives a handler's context its session, connection, ``emit`` and ``once`` for one run of one message. Ordinary handlers get
the open transaction; handlers with ``effects=True`` begin it themselves, and may call other systems before.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any, ClassVar, Protocol, cast

from msgspec.structs import asdict

from bothends.codecs.outbox_rows import OutboxRow, outbox_row, reply_row
from bothends.contexts import RUNNING, Causes, not_allowed, second_reply
from bothends.core.consuming import OutcomeUnknown, describe_error
from bothends.errors import EffectNotAllowed, StoreUnavailable
from bothends.handling.running.once import Effects, RunIsVoid
from bothends.handling.running.permit import Permit
from bothends.handling.running.runner_connections import Link
from bothends.handling.running.spans import traced_once
from bothends.handling.transactions.commands import Pause, Superseded
from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.delivery import Delivery
from bothends.handling.transactions.replies import ReplyRow, waiting_commands
from bothends.ids import derived_id
from bothends.stores.connection import AsyncConnection, Connection
from bothends.stores.faults import StoreFault, cannot_work, fault_of
from bothends.stores.guard import too_late
from bothends.stores.steps import Calls, Executor, Sql, Steps
from bothends.telemetry import traces

__all__ = ["BatchHandlerScope", "EffectsScope", "HandlerScope"]


class Waiter(Protocol):
    """What a scope needs of its runner. On an asynchronous one the methods return coroutines."""

    is_async: ClassVar[bool]
    config: ConsumerConfig
    permit: Permit

    def wait_for(self, calls: Calls[Any]) -> Any: ...

    def ask(self, steps: Steps[Any], executor: Executor) -> Any: ...

    def pause(self, seconds: float) -> Any: ...

    def hold(self) -> Calls[Link[Connection | AsyncConnection]]: ...

    def let_go(self) -> Calls[None]: ...


class HandlerScope:
    """The scope of an ordinary handler."""

    begun = True
    """Whether the handler has a transaction."""
    failed: BaseException | None = None
    """An error that fails the run even if the handler catches it: that of ``begin``, an outage, or an unknown outcome."""
    over = False
    """Set after the handler has returned, so that tasks it has left running cannot write in another message's transaction."""
    _replied = False

    def __init__(self, runner: Waiter, link: Link[Connection | AsyncConnection], delivery: Delivery) -> None:
        self.runner = runner
        self._link = link
        self._delivery = delivery
        self._deliveries: Sequence[Delivery] = (delivery,)
        self._emitted = 0
        self.expected: list[tuple[str, Any]] = []
        """The coroutines that the handler has got and must await, each with the name of its call."""

    @property
    def delivery(self) -> Delivery:
        return self._delivery

    def own(self, steps: Steps[Any]) -> Any:
        """Runs statements of this package on the worker's connection: in the run's transaction, or alone before it."""
        return self.runner.ask(steps, cast("Executor", self._link.connection))

    def _only_within(self, what: str) -> None:
        if self.over:
            raise self._too_late(what)

    def _too_late(self, what: str) -> EffectNotAllowed:
        return too_late(
            f"ctx.{what} after the handler has returned: its transaction is over, or another message's; wait in the "
            f"handler for the tasks and threads that it starts",
            consumer=self.runner.config.consumer.name,
            id=self._delivery.name[1],
        )

    def session(self) -> object:
        self._only_within("session")
        return self._link.orm.session()

    def connection(self) -> object:
        self._only_within("connection")
        return self._link.connection.driver

    def begin(self) -> Any:
        raise not_allowed("begin()")

    def reading(self) -> Any:
        raise not_allowed("reading()")

    def once(self, name: str, *_: Any, **__: Any) -> Any:
        raise not_allowed(f"once({name!r})")

    def emit(self, event: object, arguments: dict[str, Any]) -> str:
        id = self._emit(self._delivery, self._emitted, event, arguments)
        self._emitted += 1  # even if a savepoint takes the event back, so that the next run gives the same ids
        return id

    def _emit(self, delivery: Delivery, ordinal: int, event: object, arguments: dict[str, Any]) -> str:
        self._only_within("emit()")
        message = delivery.message
        consumer = self.runner.config.consumer
        assert message is not None
        for name, inherited in (("correlation_id", message.correlation_id or message.id), ("traceparent", message.traceparent)):
            if arguments.get(name) is None:
                arguments[name] = inherited
        outbox = consumer.service.outbox
        made = outbox_row(
            event,
            source=outbox.source,
            default_topic=f"{consumer.service.name}.events",
            derived_id=derived_id(message.source, message.id, self.runner.config.id_name, ordinal),
            causation_id=message.id,
            repeated_headers=outbox.repeated_headers,
            format=outbox.format,
            **arguments,
        )
        outbox.check(made)
        if (spans := traces.active()) is not None:
            spans.create(made, message)
        self._keep(made)
        return made.id

    def reply(self, answer: object) -> None:
        self._only_within("reply()")
        handler, (source, id) = self._delivery.handler, self._delivery.name
        if handler is None or not handler.event.command:
            raise EffectNotAllowed("ctx.reply in the handler of an event, which has no caller: declare its class with @command")
        if self._replied:
            raise second_reply()
        made = reply_row(answer)
        self.runner.config.consumer.service.outbox.check_reply(made)
        self._keep(ReplyRow(**asdict(made) | {"source": source, "id": id}))
        self._replied = True

    def _keep(self, row: OutboxRow) -> None:
        self._link.guard.emitted.append(row)

    def waiting(self) -> list[str]:
        """Returns the commands that this handler must not ``ask``."""
        return waiting_commands(self.runner.config.consumer, self._delivery)

    def has_recorded(self, consumer: str, source: str, id: str) -> bool:
        """Returns whether the worker has written this inbox row for the present run."""
        own = self.runner.config.consumer
        return (
            own.name == consumer
            and own.inbox
            and self.begun
            and not self.over
            and any(delivery.name == (source, id) for delivery in self._deliveries)
        )


class BatchHandlerScope(HandlerScope):
    """The scope of a batch handler. Each event that it emits belongs to one of the messages, its cause."""

    def __init__(self, runner: Waiter, link: Link[Connection | AsyncConnection], deliveries: Sequence[Delivery]) -> None:
        super().__init__(runner, link, deliveries[0])
        self._causes = Causes([delivery.event for delivery in deliveries], [delivery.message for delivery in deliveries])
        self._deliveries = deliveries

    def emit(self, event: object, arguments: dict[str, Any]) -> str:
        index, ordinal = self._causes.look_up(arguments.pop("cause"))
        id = self._emit(self._deliveries[index], ordinal, event, arguments)
        self._causes.count(index)
        return id


class EffectsScope(HandlerScope):
    """The scope of a handler with ``effects=True``. ``enter`` begins the transaction, and returns its connection. Until
    then the runner needs one only for each statement of ``once``, and for ``reading``. On an asynchronous runner ``begin`` and
    ``once`` return coroutines."""

    def __init__(
        self,
        runner: Waiter,
        link: Link[Connection | AsyncConnection],
        delivery: Delivery,
        enter: Callable[[], Calls[Link[Connection | AsyncConnection]]],
    ) -> None:
        super().__init__(runner, link, delivery)
        self._enter = enter
        self.begun = False
        self.rows_added: list[OutboxRow] = []
        """What the handler has emitted while it had no transaction."""
        self._reading = False
        config = runner.config
        self._effects = Effects(
            config.store.effects,
            consumer=config.number,
            consumer_name=config.id_name,
            source=delivery.name[0],
            message_id=delivery.name[1],
            worker=config.worker,
            lease_s=config.lease_s,
            hide=delivery.hide,
            calling=runner.permit.calling,
            timeout_s=config.consumer.timeout_s,
            waiting=config.waiting_calls,
        )
        delivery.unknown = self._effects.unknown

    def session(self) -> object:
        self._only_open("session")
        return super().session()

    def connection(self) -> object:
        self._only_open("connection")
        return super().connection()

    def own(self, steps: Steps[Any]) -> Any:
        return super().own(steps) if self.begun else self.runner.ask(steps, self)

    def _keep(self, row: OutboxRow) -> None:
        (self._link.guard.emitted if self.begun else self.rows_added).append(row)

    def _only_open(self, what: str) -> None:
        if not self.begun:
            raise EffectNotAllowed(f"ctx.{what} before ctx.begin(): there is no transaction yet; read with ctx.reading()")

    def _only_before(self, what: str) -> None:
        self._only_within(what)
        if self.failed is not None:
            raise self.failed
        if self.begun:
            raise EffectNotAllowed(f"ctx.{what} after ctx.begin(): a transaction is open, and must not wait for another system")
        if self._reading:
            raise EffectNotAllowed(f"ctx.{what} within ctx.reading(): leave the block first")

    def begin(self) -> Any:
        return self.runner.wait_for(self._beginning())

    def _beginning(self) -> Calls[Any]:
        self._only_before("begin()")
        try:
            self._link = yield from self._enter()
        except (Exception, Superseded) as error:
            self.failed = error
            raise
        self.begun = True
        self._link.guard.emitted += self.rows_added
        return self._link.orm.given(self._link.connection.driver)

    def once(self, name: str, call: Any, *, result: Any, key: Any, if_unknown: Any) -> Any:
        self._only_before(f"once({name!r})")
        if not self.runner.is_async and inspect.iscoroutinefunction(call):
            raise EffectNotAllowed(
                f"ctx.once({name!r}) got a coroutine function, which this handler cannot await; no call was made: give a plain "
                f"function, or make the handler `async def`"
            )
        steps = self._once(name, call, result=result, key=key, if_unknown=if_unknown)
        spans = traces.active()
        return self.runner.ask(steps if spans is None else traced_once(spans, name, self._delivery, steps), self)

    def _once(self, name: str, call: Any, **options: Any) -> Any:
        try:
            return (yield from self._effects.once(name, call, refusal=partial(self._refusal, name), **options))
        except (OutcomeUnknown, RunIsVoid) as error:
            self.failed = error
            raise

    def _refusal(self, name: str) -> Exception | None:
        """Returns why a call must not begin: it could come after those of later messages, or before those of earlier ones."""
        why = self.runner.permit.void()  # first, since it speaks of other work once the handler has returned
        if self.over:
            return self._too_late(f"once({name!r})")
        return None if why is None else RunIsVoid(why)

    def _hold(self) -> Calls[Link[Connection | AsyncConnection]]:
        """Gets the connection for statements before ``begin``. ``runner.let_go`` must follow."""
        try:
            return (yield from self.runner.hold())
        except StoreUnavailable as error:
            self.failed = error
            raise
        except Exception as error:
            self.failed = StoreUnavailable(f"a new connection has failed: {describe_error(error, self._delivery.hide)}")
            raise

    @contextmanager
    def _own(self, link: Link[Connection | AsyncConnection]) -> Iterator[None]:
        """Surrounds statements on the worker's connection before ``begin``. Only their errors can show an outage: others
        come from the systems that the handler calls."""
        try:
            with link.guard.own():
                yield
        except Exception as error:
            if cannot_work(error):
                self.failed = StoreUnavailable(f"the database cannot do its work: {describe_error(error, self._delivery.hide)}")
            raise

    def execute(self, wanted: Sql | Pause | Callable[[], Any], /) -> Any:
        """Does one step of ``ctx.once``. Its statements run on the worker's connection, while no transaction is open."""
        return self.runner.wait_for(self._executing(wanted))

    def _executing(self, wanted: Sql | Pause | Callable[[], Any]) -> Calls[Any]:
        if not isinstance(wanted, Sql):
            return (yield partial(self.runner.pause, wanted.seconds) if isinstance(wanted, Pause) else wanted)
        running = RUNNING.get()
        RUNNING.set(None)  # a call that ends after its handler has failed must still store its result
        try:
            link = yield from self._hold()
            try:
                return (yield from self._execute_on(link, wanted))
            finally:
                yield from self.runner.let_go()
        finally:
            RUNNING.set(running)

    def _execute_on(self, link: Link[Connection | AsyncConnection], statement: Sql) -> Calls[Any]:
        with self._own(link):
            try:
                return (yield partial(link.connection.execute, statement))
            except Exception as error:
                if fault_of(error) is StoreFault.CONTENTION:  # of this statement, not of the handler's: it costs no attempt
                    link.guard.contended = error
                raise

    def reading(self) -> Any:
        self._only_before("reading()")
        return self._read_async() if self.runner.is_async else self._read()

    @contextmanager
    def _read(self) -> Iterator[Any]:
        wait_for = self.runner.wait_for
        self._link = wait_for(self._hold())
        try:
            with self._own(self._link):
                try:
                    yield wait_for(self._reading_begins())
                finally:
                    wait_for(self._reading_ends())
        finally:
            wait_for(self.runner.let_go())

    @asynccontextmanager
    async def _read_async(self) -> AsyncIterator[Any]:
        wait_for = self.runner.wait_for
        self._link = await wait_for(self._hold())
        try:
            with self._own(self._link):
                try:
                    yield await wait_for(self._reading_begins())
                finally:
                    await wait_for(self._reading_ends())
        finally:
            await wait_for(self.runner.let_go())

    def _reading_begins(self) -> Calls[Any]:
        for statement in self.runner.config.store.dialect.begin_reading:
            yield partial(self._link.connection.execute, statement)
        self._reading = True
        yield self._link.orm.enter
        return self._link.orm.given(self._link.connection.driver)

    def _reading_ends(self) -> Calls[None]:
        """Goes to its end even if it is cancelled, or else the connection is never lent again: it may be read-only still, or
        known to the ORM."""
        self._reading = False
        try:
            yield from self._leave_reading()
        except BaseException:
            try:
                yield from self._leave_reading()
            except BaseException:  # the first error tells more
                self._link.guard.occupied = True
            raise

    def _leave_reading(self) -> Calls[None]:
        """May be repeated."""
        yield self._link.orm.release
        yield self._link.connection.rollback
        yield partial(self._link.orm.leave, committed=False)
        for statement in self.runner.config.store.dialect.end_reading:
            yield partial(self._link.connection.execute, statement)
