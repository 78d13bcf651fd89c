"""Implements the ``ctx`` of a handler with ``effects=True``, which calls other systems before it begins its transaction."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from bothends.base.codecs.call_outputs import CallOutputs, EventOrigin, UnstoredEvent
from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.contexts import RUNNING
from bothends.base.started_work import prepare_to_spare_programs
from bothends.base.system.served_calls import find_thread_or_task, get_served, replace_served
from bothends.base.system.thread_inheritance import get_inherited, set_inherited
from bothends.core.consuming import OutcomeUnknown
from bothends.core.error_texts import describe_error
from bothends.core.open_calls import MessageCalls
from bothends.engine.handling.running.handler_scope import HandlerRunnerProtocol, HandlerScope
from bothends.engine.handling.running.once import OnceCallExecutor, RunIsVoid, UserFunctionCall
from bothends.engine.handling.running.runner_connections import AttachedConnection
from bothends.engine.handling.running.spans import traced_once
from bothends.engine.handling.running.unstored_events import UNSTORED_REPLY, EmittedEvents, describe_unstored
from bothends.engine.handling.transactions.commands import SleepCommand, Superseded
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.key_digests import digest_keys
from bothends.engine.handling.transactions.open_calls import NOT_REACHED
from bothends.errors import EffectNotAllowed, StoreUnavailable
from bothends.service.requests.reply_rows import BufferedReply
from bothends.service.requests.request import ASKING, BLOCKS, HandlerOutgoingAskTracker
from bothends.stores.faults import DatabaseErrorKind, cannot_work, fault_of
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Calls, Sql, Steps
from bothends.telemetry import traces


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
        self.postponed_writes: list[bytes] = []
        """What the ORM adapter must write when the handler has returned, in the adapter's own encoding."""
        self._is_reading = self._has_returned = False
        self._calls = delivery.calls = delivery.calls or MessageCalls()
        # A stored event keeps its id, so no other event may derive the same one, even if this run emits in another order.
        self._taken_ordinals.update(dict.fromkeys(self._calls.taken_ordinals))
        self._running_outputs: dict[int, CallOutputs] = {}
        """The outputs of this run's calls whose functions are running, by ``id``."""
        self._returned_calls: dict[int, UserFunctionCall] = {}
        """This run's calls whose functions have returned, by the ``id`` of their outputs."""
        self._task: asyncio.Task[Any] | None = asyncio.current_task() if runner.is_async else None
        self._added_ordinals: set[int] = set()
        self._handlers_thread = find_thread_or_task()
        self._callers = {self._handlers_thread}
        """The handler's thread or task, and those that have called ``ctx.once``."""
        self._emitted = EmittedEvents()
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
            calls=self._calls,
            running_calls=config.running_calls,
            unstored_results=config.unstored_results,
            has_on_dead=bool(config.consumer.on_dead_handlers),
            key_digest=(digest := digest_keys(delivery)),
        )
        message = ExternalCallPrimaryKey(config.number, *delivery.name, "")
        self.requests = HandlerOutgoingAskTracker(
            config.store, config.consumer.service.name, message, digest, lambda: self.over, runner.permit.may_commit
        )
        delivery.asked = self.requests.names
        delivery.answered = self._effects.answered

    def session(self) -> object:
        self._require_transaction("session")
        return super().session()

    def framework_session(self, name: str) -> object:
        if not (self.begun or self._is_reading):
            raise EffectNotAllowed(f"{name} before ctx.begin(): there is no transaction yet; read inside `with ctx.reading():`")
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

    # What the function of a ``ctx.once`` call adds to the transaction is stored with the call's result.

    def _find_enclosing_calls(self) -> list[CallOutputs]:
        """Returns the outputs of the running calls whose functions the caller is in, or is working for."""
        if not self._running_outputs:
            return []
        ids = dict.fromkeys(map(id, (*get_inherited(), *get_served(find_thread_or_task()))))
        return [outputs for one in ids if (outputs := self._running_outputs.get(one)) is not None]

    def emit(self, event: object, arguments: dict[str, Any]) -> str:
        self._require_handler_running("emit()")
        ordinal, row = self._make_numbered_row(event, arguments)
        self._add_event(ordinal, row)
        emitter = find_thread_or_task()
        origin: EventOrigin = "handler" if emitter is self._handlers_thread else "thread"
        if self._find_enclosing_calls():
            origin = "call"
        count = self._emitted.add(row, origin, emitter if origin == "thread" and self._running_outputs else None)
        self._note_unstored(partial(describe_unstored, row, origin, count))
        return row.id

    def _note_unstored(self, describe: Callable[[], UnstoredEvent]) -> None:
        """Notes an event or reply in each call that does not store it, but for which the caller may be working: a call that is
        running, or one whose function has started the caller and has returned since."""
        enclosing = set(map(id, self._find_enclosing_calls()))
        if enclosing and find_thread_or_task() in self._callers:  # the caller is a call's function itself
            return
        running = dict(self._running_outputs)
        for one in running.keys() - enclosing:
            running[one].unstored_events.append(describe())
        for one in () if enclosing else self._returned_calls.keys() & map(id, get_inherited()):
            returned = self._returned_calls[one]
            returned.outputs.unstored_events.append(event := describe())
            self._effects.note_late_event(returned.effect, event)

    def find_missing_events(self) -> Exception | None:
        """Returns an error if the run lacks an event that a call's function may have caused in an earlier run."""
        if not self._emitted.expected:
            return None
        noted = {call.effect.name: call.outputs.unstored_events for call in list(self._returned_calls.values())}
        return self._emitted.build_error(self._delivery.history, self._callers, noted)

    def _add_event(self, ordinal: int, row: OutboxRow) -> None:
        self._buffer_outbox_row(row)
        for outputs in self._find_enclosing_calls():
            outputs.events.append((ordinal, row))

    def reply(self, answer: object) -> None:
        super().reply(answer)
        self._note_unstored(lambda: UNSTORED_REPLY)

    def _buffer_reply(self, row: OutboxRow) -> None:
        # A reply that was stored with a call gives way to the one that this run makes itself.
        buffered = self._attached.guard.emitted if self.begun else self.rows_added
        buffered[:] = [other for other in buffered if not isinstance(other, BufferedReply)]
        super()._buffer_reply(row)
        self._emitted.has_reply = True
        for outputs in self._find_enclosing_calls():
            outputs.reply = row

    def postpone_write(self, write: bytes) -> None:
        self.postponed_writes.append(write)
        for outputs in self._find_enclosing_calls():
            outputs.postponed_writes.append(write)

    def _add_stored_outputs(self, name: str, stored: CallOutputs) -> None:
        for ordinal, row in stored.events:
            self._taken_ordinals.setdefault(ordinal, row)
            if ordinal not in self._added_ordinals:
                self._added_ordinals.add(ordinal)
                self._add_event(ordinal, row)
                self._emitted.add(row, "call")
        if stored.unstored_events:
            self._emitted.expected[name] = stored.unstored_events
        for outputs in self._find_enclosing_calls():
            outputs.unstored_events += stored.unstored_events
        if stored.reply is not None and not self._replied:
            self._buffer_reply(stored.reply)
        for write in stored.postponed_writes:
            self.postpone_write(write)

    def _call_function(self, wanted: UserFunctionCall) -> Calls[Any]:
        """Calls the function of a ``ctx.once`` call, or its lookup function."""
        asking, outer = ASKING.get(), get_inherited()
        ASKING.set(None)
        set_inherited((*outer, wanted.outputs))
        self._running_outputs[id(wanted.outputs)] = wanted.outputs
        served = replace_served(runner := find_thread_or_task(), (*get_served(runner), wanted.outputs))
        spare_programs = prepare_to_spare_programs(wanted.outputs)
        try:
            result = yield wanted.call
            spare_programs()
            self._returned_calls[id(wanted.outputs)] = wanted
            return result
        finally:
            ASKING.set(asking)
            set_inherited(outer)
            replace_served(runner, served)
            del self._running_outputs[id(wanted.outputs)]

    # The transaction and the calls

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
        if self._running_outputs and self._find_enclosing_calls():
            self._effects.is_in_transaction = True
        elif self._effects.running_names:  # their results must be stored outside the transaction
            yield self._wait_for_running_calls
        try:
            if self._calls.open and (call := self._calls.find_preventing_success(self._effects.running_names)) is not None:
                raise call.as_error(NOT_REACHED)
            self._attached = yield from self._enter_transaction()
        except (Exception, Superseded) as error:
            self.failed = error
            raise
        self.begun = True
        if self._calls.open:
            self._calls.note_going_on()
        self._attached.guard.emitted += self.rows_added
        return self._attached.orm.given(self._attached.connection.driver)

    def once(self, name: str, call: Any, **options: Any) -> Any:
        self._require_no_transaction(f"once({name!r})")
        if not self.runner.is_async and inspect.iscoroutinefunction(call):
            raise EffectNotAllowed(
                f"ctx.once({name!r}) got a coroutine function, which this handler cannot await; no call was made: pass a "
                "plain function, or make the handler `async def`"
            )
        steps = self._call_once(name, call, **options)
        spans = traces.active()
        return self.runner.ask(steps if spans is None else traced_once(spans, name, self._delivery, steps), self)

    def _call_once(self, name: str, call: Any, **options: Any) -> Any:
        self._callers.add(find_thread_or_task())
        try:
            refusal = partial(self._find_reason_to_refuse_call, name)
            options |= {"add_again": partial(self._add_stored_outputs, name), "is_concurrent": self._is_beside_handler()}
            return (yield from self._effects.once(name, call, refusal=refusal, **options))
        except (OutcomeUnknown, RunIsVoid) as error:
            self.failed = error
            raise
        except BaseException:
            if (open_call := self._calls.open.get(name)) is not None and open_call.was_raised:
                for outputs in self._find_enclosing_calls():
                    outputs.caught_calls.append(name)
            raise

    def _is_beside_handler(self) -> bool:
        """Returns whether the caller is a task or thread that the handler has started."""
        return asyncio.current_task() is not self._task if self.runner.is_async else RUNNING.get() is None

    async def finish_running_calls(self) -> None:
        """Waits for the calls that a coroutine handler has left running, as ``asyncio.gather`` does after an error. Their
        results would otherwise come too late for this run. Only their functions may still use ``ctx``."""
        if self._effects.running_names:
            self._has_returned = True
            try:
                await self._wait_for_running_calls()
            finally:
                self._has_returned = False

    def _wait_for_running_calls(self) -> Any:
        steps: Any = self._effects.wait_for_running_calls()
        return self.runner.ask(steps, self)

    def _is_too_late(self) -> bool:
        return self.over or (self._has_returned and not self._find_enclosing_calls())

    def _require_handler_running(self, what: str) -> None:
        if self._is_too_late():
            raise self._build_too_late_error(what)

    def _find_reason_to_refuse_call(self, name: str) -> Exception | None:
        """Returns the error with which a ``ctx.once`` call must be refused, or None. A call is refused once the handler has
        returned or the run is out of date, because it could then be out of order with the calls of other messages."""
        # Read this before ``over``. Once the handler has returned, the permit describes another work item.
        void_reason = self.runner.permit.void()
        if self._is_too_late():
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

    def execute(self, wanted: Sql | SleepCommand | UserFunctionCall, /) -> Any:
        """Executes one step of ``ctx.once``: a statement, a pause, or the user's call. Statements run on the worker's
        connection, outside a transaction."""
        return self.runner.wait_for(self._execute_once_step(wanted))

    def _execute_once_step(self, wanted: Sql | SleepCommand | UserFunctionCall) -> Calls[Any]:
        if isinstance(wanted, UserFunctionCall):
            return (yield from self._call_function(wanted))
        if isinstance(wanted, SleepCommand):
            return (yield partial(self.runner.pause, wanted.seconds))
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
