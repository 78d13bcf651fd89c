"""Gives a handler's context its session, connection, ``emit`` and ``reply`` for one run of one message. Ordinary handlers get
the open transaction. Handlers with ``effects=True`` begin it themselves (``effects_scope.py``).
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Protocol, cast

from msgspec.structs import asdict

from bothends.base.codecs.outbox_rows import OutboxRow, outbox_row, reply_row
from bothends.base.contexts import ADD_TO_OUTBOX, BatchCausationTracker, not_allowed, refuse_in_replayable, second_reply
from bothends.base.events import default_topic_of
from bothends.base.ids import derived_id
from bothends.engine.handling.running.runner_connections import AttachedConnection, RunAndCommitFencingCheck
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.key_digests import digest_keys
from bothends.errors import EffectNotAllowed
from bothends.message import Message
from bothends.service.requests.reply_rows import BufferedReply, waiting_commands
from bothends.service.requests.request import HandlerOutgoingAskTracker
from bothends.stores.guard import too_late
from bothends.stores.steps import Calls, SqlExecutor, Steps
from bothends.telemetry import traces

if TYPE_CHECKING:
    from bothends.base.started_work import StartedWork
    from bothends.integrations.sqlalchemy_writes import OutsideWrites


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
    requests: HandlerOutgoingAskTracker | None = None
    outside_writes: OutsideWrites | None = None
    """Set when the handler first uses a SQLAlchemy session or connection other than the worker's."""
    started: StartedWork | None = None
    """Set when a coroutine handler first starts something that can outlast it, or else at its timeout."""
    _replied = False

    def __init__(self, runner: HandlerRunnerProtocol, attached: AttachedConnection, delivery: Delivery) -> None:
        self.runner = runner
        self._attached = attached
        self._delivery = delivery
        self._deliveries: Sequence[Delivery] = (delivery,)
        self._next_ordinal = 0
        self._taken_ordinals: dict[int, OutboxRow | None] = {}
        self.expected: list[tuple[str, Any]] = []
        """The coroutines that the handler has received and must await, each with the name of the call that returned it."""

    @property
    def delivery(self) -> Delivery:
        return self._delivery

    def only_message(self) -> Message | None:
        """Returns the message of this run, or None if the run has several."""
        return self._delivery.message if len(self._deliveries) == 1 else None

    def own(self, steps: Steps[Any]) -> Any:
        """Executes statements of bothends itself on the worker's connection: in the run's transaction, or outside a transaction
        if none has begun."""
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
        return self._attached.orm.session()

    def framework_session(self, name: str) -> object:
        """Returns the session behind a framework's global ``name``, which also works inside ``ctx.reading()``."""
        return self.session()

    def connection(self) -> object:
        self._require_handler_running("connection")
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
        return self._make_numbered_row(event, arguments)[1]

    def _make_numbered_row(self, event: object, arguments: dict[str, Any]) -> tuple[int, OutboxRow]:
        """Builds an event's row with the next free ordinal, and returns both. The ordinal stays taken even if a savepoint later
        takes the event back, so that the next run derives the same ids."""
        for ordinal in count(self._next_ordinal):
            if ordinal not in self._taken_ordinals:
                row = self._make_row(self._delivery, ordinal, event, arguments)
                if self._taken_ordinals.setdefault(ordinal, row) is row:  # else another thread of the handler was faster
                    break
        self._next_ordinal = ordinal + 1
        return ordinal, row

    def make_row_for(self, cause: object, event: object, arguments: dict[str, Any]) -> OutboxRow:
        """Builds the next outbox row for an event that is caused by ``cause``, one of this call's messages."""
        return self.make_next_row(event, arguments)

    def _make_row(self, delivery: Delivery, ordinal: int, event: object, arguments: dict[str, Any]) -> OutboxRow:
        message = delivery.message
        consumer = self.runner.config.consumer
        assert message is not None
        if consumer.replayable:
            refuse_in_replayable(ADD_TO_OUTBOX, self)
        for name, inherited in (("correlation_id", message.correlation_id or message.id), ("traceparent", message.traceparent)):
            if arguments.get(name) is None:
                arguments[name] = inherited
        outbox = consumer.service.outbox
        row = outbox_row(
            event,
            source=outbox.source,
            default_topic=default_topic_of(consumer.service.name),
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
        if not self._delivery.is_command:
            raise EffectNotAllowed("ctx.reply in the handler of an event, which has no caller: declare its class with @command")
        if self._replied:
            raise second_reply()
        row = reply_row(answer)
        self.runner.config.consumer.service.outbox.check_reply(row)
        self._buffer_reply(row)
        self._replied = True

    def _buffer_reply(self, row: OutboxRow) -> None:
        source, id = self._delivery.name
        values = asdict(row)
        values.update(source=source, id=id)
        reply = BufferedReply(**values, key_digest=digest_keys(self._delivery))
        self._buffer_outbox_row(reply)

    def _buffer_outbox_row(self, row: OutboxRow) -> None:
        self._attached.guard.emitted.append(row)

    def note_outside_commit(self, line: str) -> None:
        """Records that the handler has committed a write on a connection other than the worker's, at this line of code."""
        self.runner.config.outside_commits.note(line)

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
