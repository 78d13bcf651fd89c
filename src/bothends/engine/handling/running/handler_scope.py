"""Gives a handler's context its session, connection, ``emit`` and ``once`` for one run of one message. Ordinary handlers get
the open transaction; handlers with ``effects=True`` begin it themselves, and may call other systems before.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any, ClassVar, NoReturn, Protocol, cast

from msgspec.structs import asdict

from bothends.base.codecs.outbox_rows import OutboxRow, outbox_row, reply_row
from bothends.base.contexts import RUNNING, BatchCausationTracker, not_allowed, second_reply
from bothends.base.ids import derived_id
from bothends.core.consuming import OutcomeUnknown
from bothends.core.error_texts import describe_error
from bothends.engine.handling.running.once import OnceCallExecutor, RunIsVoid
from bothends.engine.handling.running.runner_connections import AttachedConnection, RunAndCommitFencingCheck
from bothends.engine.handling.running.spans import traced_once
from bothends.engine.handling.transactions.commands import SleepCommand, Superseded
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.key_digests import digest_keys
from bothends.errors import EffectNotAllowed, StoreUnavailable
from bothends.service.requests.reply_rows import BufferedReply, waiting_commands
from bothends.service.requests.request import ASKING, BLOCKS, HandlerOutgoingAskTracker
from bothends.stores.faults import DatabaseErrorKind, cannot_work, fault_of
from bothends.stores.guard import too_late
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Calls, Sql, SqlExecutor, Steps
from bothends.telemetry import traces


class HandlerRunnerProtocol(Protocol):
    """The part of a runner's interface that a ``HandlerScope`` uses. On an asynchronous runner the methods return
    coroutines."""

    is_async: ClassVar[bool]
    config: ConsumerRuntime
    permit: RunAndCommitFencingCheck

    def wait_for(self, calls: Calls[Any]) -> Any: ...

    def ask(self, steps: Steps[Any], executor: SqlExecutor) -> Any: ...

    def pause(self, seconds: float) -> Any: ...

    def acquire_connection(self) -> Calls[AttachedConnection]: ...

    def release_connection(self) -> Calls[None]: ...


class HandlerScope:
    """Implements the ``ctx`` of an ordinary handler for one run: its session, its connection, ``emit`` and
    ``reply``."""

    begun = True
    """Whether the handler has a transaction."""
    failed: BaseException | None = None
    """An error that fails the run even if the handler catches it: that of ``begin``, an outage, or an unknown outcome."""
    over = False
    """Set after the handler has returned, so that asyncio tasks and threads that it has left running cannot write in another
    message's transaction."""
    has_used_transaction = False
    """Whether the handler has accessed its session or connection, or has left something to be written at the commit. Statements
    that reach the connection in another way are counted by the connection's guard."""
    requests: HandlerOutgoingAskTracker | None = None
    _replied = False

    def __init__(self, runner: HandlerRunnerProtocol, attached: AttachedConnection, delivery: Delivery) -> None:
        self.runner = runner
        self._attached = attached
        self._delivery = delivery
        self._deliveries: Sequence[Delivery] = (delivery,)
        self._emitted_count = 0
        self.expected: list[tuple[str, Any]] = []
        """The coroutines that the handler has received and must await, each with the name of the call that returned it."""

    @property
    def delivery(self) -> Delivery:
        return self._delivery

    def own(self, steps: Steps[Any]) -> Any:
        """Executes statements of bothends itself on the worker's connection: in the run's transaction, or outside a transaction
        if none has begun."""
        self.has_used_transaction = True
        return self.runner.ask(steps, cast("SqlExecutor", self._attached.connection))

    def _require_handler_running(self, what: str) -> None:
        if self.over:
            raise self._build_too_late_error(what)

    def _build_too_late_error(self, what: str) -> EffectNotAllowed:
        return too_late(
            f"ctx.{what} after the handler has returned: the transaction has ended, or now belongs to another message; make "
            "the handler wait for the tasks and threads that it starts",
            consumer=self.runner.config.consumer.name,
            id=self._delivery.name[1],
        )

    def session(self) -> object:
        self._require_handler_running("session")
        self.has_used_transaction = True
        return self._attached.orm.session()

    def connection(self) -> object:
        self._require_handler_running("connection")
        self.has_used_transaction = True
        return self._attached.connection.driver

    def begin(self) -> Any:
        raise not_allowed("begin()")

    def reading(self) -> Any:
        raise not_allowed("reading()")

    def once(self, name: str, *_: Any, **__: Any) -> Any:
        raise not_allowed(f"once({name!r})")

    def emit(self, event: object, arguments: dict[str, Any]) -> str:
        self._require_handler_running("emit()")
        row = self.make_next_row(event, arguments)
        self._buffer_outbox_row(row)
        return row.id

    def extension(self, name: str) -> Any:
        return self.runner.config.context_extensions[name](self)

    def require_open_transaction(self, what: str) -> None:
        """Raises EffectNotAllowed unless the handler is still running, and has a transaction for ``ctx.<what>``."""
        self._require_handler_running(what)
        self._require_transaction(what)

    def _require_transaction(self, what: str) -> None:
        if not self.begun:
            raise EffectNotAllowed(f"ctx.{what} before ctx.begin(): there is no transaction yet; read with ctx.reading()")

    def make_next_row(self, event: object, arguments: dict[str, Any]) -> OutboxRow:
        row = self._make_row(self._delivery, self._emitted_count, event, arguments)
        # Count the event even if a savepoint later takes it back, so that the next run derives the same ids.
        self._emitted_count += 1
        return row

    def make_row_for(self, cause: object, event: object, arguments: dict[str, Any]) -> OutboxRow:
        """Builds the next outbox row for an event that is caused by ``cause``, one of this call's messages."""
        return self.make_next_row(event, arguments)

    def _make_row(self, delivery: Delivery, ordinal: int, event: object, arguments: dict[str, Any]) -> OutboxRow:
        message = delivery.message
        consumer = self.runner.config.consumer
        assert message is not None
        for name, inherited in (("correlation_id", message.correlation_id or message.id), ("traceparent", message.traceparent)):
            if arguments.get(name) is None:
                arguments[name] = inherited
        outbox = consumer.service.outbox
        row = outbox_row(
            event,
            source=outbox.source,
            default_topic=f"{consumer.service.name}.events",
            causation_id=message.id,
            repeated_headers=outbox.repeated_headers,
            format=outbox.format,
            **{"derived_id": derived_id(message.source, message.id, self.runner.config.id_name, ordinal), **arguments},
        )
        outbox.check(row)
        if (spans := traces.active()) is not None:
            spans.create(row, message)
        return row

    def reply(self, answer: object) -> None:
        self._require_handler_running("reply()")
        handler = self._delivery.handler
        source, id = self._delivery.name
        if handler is None or not handler.event.command:
            raise EffectNotAllowed("ctx.reply in the handler of an event, which has no caller: declare its class with @command")
        if self._replied:
            raise second_reply()
        row = reply_row(answer)
        self.runner.config.consumer.service.outbox.check_reply(row)
        reply = BufferedReply(**asdict(row) | {"source": source, "id": id}, key_digest=digest_keys(self._delivery))
        self._buffer_outbox_row(reply)
        self._replied = True

    def _buffer_outbox_row(self, row: OutboxRow) -> None:
        self._attached.guard.emitted.append(row)

    def waiting(self) -> list[str]:
        """Returns the command types that this handler must not ``ask``, because their consumers are waiting for it."""
        return waiting_commands(self.runner.config.consumer.commands, dict(self._delivery.record.headers))

    def has_recorded(self, consumer: str, source: str, id: str) -> bool:
        """Returns whether the worker has written this inbox row for the present run."""
        own_consumer = self.runner.config.consumer
        return (
            own_consumer.name == consumer
            and own_consumer.inbox
            and self.begun
            and not self.over
            and any(delivery.name == (source, id) for delivery in self._deliveries)
        )


class BatchContextBackend(HandlerScope):
    """Implements the ``ctx`` of a batch handler for one call. Each event that the handler emits belongs to one of the messages,
    its cause."""

    def __init__(self, runner: HandlerRunnerProtocol, attached: AttachedConnection, deliveries: Sequence[Delivery]) -> None:
        super().__init__(runner, attached, deliveries[0])
        events = [delivery.event for delivery in deliveries]
        self._causes = BatchCausationTracker(events, [delivery.message for delivery in deliveries])
        self._deliveries = deliveries

    def make_row_for(self, cause: object, event: object, arguments: dict[str, Any]) -> OutboxRow:
        return self.make_next_row(event, arguments | {"cause": cause})

    def make_next_row(self, event: object, arguments: dict[str, Any]) -> OutboxRow:
        index, ordinal = self._causes.look_up(arguments.pop("cause"))
        row = self._make_row(self._deliveries[index], ordinal, event, arguments)
        self._causes.count(index)
        return row


class EffectsHandlerScope(HandlerScope):
    """Implements the ``ctx`` of a handler with ``effects=True``, which starts without a transaction.

    ``enter`` begins the transaction and returns its connection. Until then the runner needs a connection only for each
    statement of ``once``, and for ``reading``. On an asynchronous runner ``begin`` and ``once`` return coroutines.
    """

    def __init__(
        self,
        runner: HandlerRunnerProtocol,
        attached: AttachedConnection,
        delivery: Delivery,
        enter: Callable[[], Calls[AttachedConnection]],
    ) -> None:
        super().__init__(runner, attached, delivery)
        self._enter_transaction = enter
        self.begun = False
        self.rows_added: list[OutboxRow] = []
        """What the handler has emitted while it had no transaction."""
        self._is_reading = False
        config = runner.config
        self._effects = OnceCallExecutor(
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
            has_on_dead=bool(config.consumer.on_dead_handlers),
            key_digest=(digest := digest_keys(delivery)),
        )
        message = ExternalCallPrimaryKey(config.number, *delivery.name, "")
        self.requests = HandlerOutgoingAskTracker(
            config.store, config.consumer.service.name, message, digest, lambda: self.over, runner.permit.may_commit
        )
        delivery.asked = self.requests.names
        delivery.unknown = self._effects.unknown
        delivery.answered = self._effects.answered

    def session(self) -> object:
        self._require_transaction("session")
        return super().session()

    def connection(self) -> object:
        self._require_transaction("connection")
        return super().connection()

    def own(self, steps: Steps[Any]) -> Any:
        return super().own(steps) if self.begun else self.runner.ask(steps, self)

    def _buffer_outbox_row(self, row: OutboxRow) -> None:
        if self.begun:
            self._attached.guard.emitted.append(row)
        else:
            self.rows_added.append(row)

    def _require_no_transaction(self, what: str) -> None:
        self._require_handler_running(what)
        if self.failed is not None:
            raise self.failed
        if self.begun:
            raise EffectNotAllowed(f"ctx.{what} after ctx.begin(): a transaction is open, and must not wait for another system")
        if self._is_reading:
            raise EffectNotAllowed(f"ctx.{what} within ctx.reading(): leave the block first")

    def begin(self) -> Any:
        return self.runner.wait_for(self._begin_transaction())

    def _begin_transaction(self) -> Calls[Any]:
        self._require_no_transaction("begin()")
        try:
            self._attached = yield from self._enter_transaction()
        except (Exception, Superseded) as error:
            self.failed = error
            raise
        self.begun = True
        self._attached.guard.emitted += self.rows_added
        return self._attached.orm.given(self._attached.connection.driver)

    def once(self, name: str, call: Any, *, result: Any, key: Any, if_unknown: Any) -> Any:
        self._require_no_transaction(f"once({name!r})")
        if not self.runner.is_async and inspect.iscoroutinefunction(call):
            raise EffectNotAllowed(
                f"ctx.once({name!r}) got a coroutine function, which this handler cannot await; no call was made: pass a "
                "plain function, or make the handler `async def`"
            )
        steps = self._call_once(name, call, result=result, key=key, if_unknown=if_unknown)
        spans = traces.active()
        return self.runner.ask(steps if spans is None else traced_once(spans, name, self._delivery, steps), self)

    def _call_once(self, name: str, call: Any, **options: Any) -> Any:
        try:
            refusal = partial(self._find_reason_to_refuse_call, name)
            return (yield from self._effects.once(name, call, refusal=refusal, **options))
        except (OutcomeUnknown, RunIsVoid) as error:
            self.failed = error
            raise

    def _find_reason_to_refuse_call(self, name: str) -> Exception | None:
        """Returns the error with which a ``ctx.once`` call must be refused, or None. A call is refused once the handler has
        returned or the run is out of date, because it could then be out of order with the calls of other messages."""
        # Read this before ``over``. Once the handler has returned, the permit describes another work item.
        void_reason = self.runner.permit.void()
        if self.over:
            return self._build_too_late_error(f"once({name!r})")
        return None if void_reason is None else RunIsVoid(void_reason)

    def _acquire_connection(self) -> Calls[AttachedConnection]:
        """Gets the connection for statements before ``begin``. ``runner.release_connection`` must follow."""
        try:
            return (yield from self.runner.acquire_connection())
        except StoreUnavailable as error:
            self.failed = error
            raise
        except Exception as error:
            self.failed = StoreUnavailable(f"a new connection has failed: {describe_error(error, self._delivery.hide)}")
            raise

    def _note_outage(self, error: Exception) -> None:
        """Fails the run as a database outage if ``error`` shows one. ``error`` must come from a statement on the worker's
        connection before ``begin``. Any other error comes from the systems that the handler calls."""
        if cannot_work(error):
            self.failed = StoreUnavailable(
                f"the database cannot process statements: {describe_error(error, self._delivery.hide)}"
            )

    def execute(self, wanted: Sql | SleepCommand | Callable[[], Any], /) -> Any:
        """Executes one step of ``ctx.once``: a statement, a pause, or the user's call. Statements run on the worker's
        connection, outside a transaction."""
        return self.runner.wait_for(self._execute_once_step(wanted))

    def _execute_once_step(self, wanted: Sql | SleepCommand | Callable[[], Any]) -> Calls[Any]:
        if not isinstance(wanted, Sql):
            asking = ASKING.get()
            ASKING.set(None)
            try:
                return (yield partial(self.runner.pause, wanted.seconds) if isinstance(wanted, SleepCommand) else wanted)
            finally:
                ASKING.set(asking)
        running = RUNNING.get()
        RUNNING.set(None)  # a call that ends after its handler has failed must still store its result
        try:
            attached = yield from self._acquire_connection()
            try:
                with attached.guard.allow_statements():
                    return (yield partial(attached.connection.execute, wanted))
            except Exception as error:
                # The statement of ``ctx.once`` lost against a lock, not one of the handler's, so this must not use a retry.
                if fault_of(error) is DatabaseErrorKind.CONTENTION:
                    attached.guard.contended = error
                self._note_outage(error)
                raise
            finally:
                yield from self.runner.release_connection()
        finally:
            RUNNING.set(running)

    def reading(self) -> Any:
        self._require_no_transaction("reading()")
        return self._open_read_block_async() if self.runner.is_async else self._open_read_block()

    @contextmanager
    def _open_read_block(self) -> Iterator[Any]:
        wait_for = self.runner.wait_for
        self._attached = wait_for(self._acquire_connection())
        try:
            with self._attached.guard.allow_statements():
                try:
                    yield wait_for(self._begin_read_transaction())
                finally:
                    wait_for(self._end_read_transaction())
        except Exception as error:
            self._note_outage(error)
            raise
        finally:
            wait_for(self.runner.release_connection())

    @asynccontextmanager
    async def _open_read_block_async(self) -> AsyncIterator[Any]:
        wait_for = self.runner.wait_for
        self._attached = await wait_for(self._acquire_connection())
        try:
            with self._attached.guard.allow_statements():
                try:
                    yield await wait_for(self._begin_read_transaction())
                finally:
                    await wait_for(self._end_read_transaction())
        except Exception as error:
            self._note_outage(error)
            raise
        finally:
            await wait_for(self.runner.release_connection())

    def _begin_read_transaction(self) -> Calls[Any]:
        for statement in self.runner.config.store.dialect.begin_reading:
            yield partial(self._attached.connection.execute, statement)
        self._is_reading = True
        BLOCKS.set(self._blocks_request)
        yield self._attached.orm.enter
        return self._attached.orm.given(self._attached.connection.driver)

    def _blocks_request(self, command: str, reply_to: str) -> bool:
        """Returns whether asking ``command`` now would deadlock, because its consumer or the consumer of its reply needs the
        connection that ``ctx.reading()`` is using."""
        # An asyncio task that was started inside the block may outlive it, so check that the block is still open.
        blocked = self.runner.permit.blocked_consumers() if self._is_reading else ()
        return any(command in consumer.handlers or (consumer.built_in and reply_to in consumer.topics) for consumer in blocked)

    def _end_read_transaction(self) -> Calls[None]:
        """Ends the transaction of ``ctx.reading()``, even if the handler is cancelled meanwhile. If that fails, the connection
        is never lent again, because it may still be read-only or in use by the ORM."""
        self._is_reading = False
        BLOCKS.set(None)
        try:
            yield from self._roll_back_read_transaction()
        except BaseException:
            try:
                yield from self._roll_back_read_transaction()
            except BaseException:  # raise the first error, which is more informative
                self._attached.guard.left_session_state = True
            raise

    def _roll_back_read_transaction(self) -> Calls[None]:
        """Rolls back, and makes the connection writable again. May be repeated."""
        yield self._attached.orm.release
        yield self._attached.connection.rollback
        yield partial(self._attached.orm.leave, committed=False)
        for statement in self.runner.config.store.dialect.end_reading:
            yield partial(self._attached.connection.execute, statement)


class OnDeadScope(HandlerScope):
    """Implements the ``ctx`` of an ``on_dead`` function, which runs in the transaction that stores the dead letter."""

    def _make_row(self, delivery: Delivery, ordinal: int, event: object, arguments: dict[str, Any]) -> OutboxRow:
        """Builds the outbox row of an emitted event, with ordinals that count down from -1. A handler's ordinals count up from
        0, so a later redrive derives none of the same event ids."""
        return super()._make_row(delivery, -1 - ordinal, event, arguments)

    def begin(self) -> NoReturn:
        raise _build_open_transaction_error("begin()")

    def reading(self) -> NoReturn:
        raise _build_open_transaction_error("reading()")

    def once(self, name: str, *_: object, **__: object) -> NoReturn:
        raise _build_open_transaction_error(f"once({name!r})")

    def reply(self, answer: object) -> NoReturn:
        raise EffectNotAllowed(
            "ctx.reply in an on_dead function: the caller of a dead-lettered command receives the failure; use ctx.emit"
        )


def _build_open_transaction_error(what: str) -> EffectNotAllowed:
    return EffectNotAllowed(
        f"ctx.{what} in an on_dead function, which runs in the dead letter's transaction: use ctx.session or ctx.connection, "
        "and for an external call emit an event whose handler has effects=True"
    )
