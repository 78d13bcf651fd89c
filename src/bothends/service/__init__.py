"""Service and Consumer: the objects with which an application declares what it sends and handles. They do no I/O.

Each names the other in its public attributes, so they share this file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, cast, overload

from bothends.base.codecs.confluent import format_of
from bothends.base.codecs.foreign import ForeignJson
from bothends.base.config.resolving import broker_url
from bothends.base.config.settings import Source
from bothends.base.events import check_consumer_name, topic_of
from bothends.base.versions import chain, check_upcasters
from bothends.core.limits import Limit, limits_of
from bothends.core.redaction import Redactor, Rule
from bothends.core.retention import retry_horizon_s
from bothends.core.retry import CONSUMER_ATTEMPTS, FEW_ATTEMPTS, PUBLISH_ATTEMPTS, Retry
from bothends.errors import ConfigError
from bothends.inbox import Inbox
from bothends.outbox import Outbox
from bothends.service.handlers import (
    JOB_TIMEOUT_S,
    BatchHandlerDecorator,
    Handler,
    HandlerDecorator,
    JobDecorator,
    gives_coroutines,
    name_of,
)
from bothends.service.jobs import JobRun
from bothends.service.lifespans import Lifespan
from bothends.service.limits import check_limits_agree, check_limits_of_handler
from bothends.service.on_dead import build_on_dead_decorator
from bothends.service.requests.caller import DbRequestReplyClient, RequestReplyClient
from bothends.service.requests.replies import declare_replies
from bothends.service.requests.request import RequestReplyCall
from bothends.service.rules import (
    check_command,
    check_functions,
    check_keep,
    check_queues,
    check_ranges,
    check_replayable,
    check_replayable_handler,
    check_retry,
    check_sequence,
    names_of,
    whole,
)
from bothends.service.timers import Timers
from bothends.telemetry import logs

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession
    from sqlalchemy.orm import Session

    from bothends.brokers.second_broker import SecondBroker
    from bothends.core.schedule import JobSchedule
    from bothends.message import Message
    from bothends.service.sagas.definition import SagaDefinition
    from bothends.service.sagas.saga import Saga
    from bothends.stores.dialect import AdminSteps
    from bothends.stores.steps import Steps

__all__ = [
    "BatchHandlerDecorator",
    "Consumer",
    "Handler",
    "HandlerDecorator",
    "Service",
    "gives_coroutines",
    "check_receivers",
    "name_of",
]


_SERVICE_NAME = re.compile(r"[a-z][a-z0-9-]{0,62}")
_log = logs.get("service")


@dataclass(eq=False)
class Consumer:
    """A named subscription of a service, with one handler for each event type. Create a consumer with ``Service.consumer``;
    that method's parameters become the consumer's attributes."""

    service: Service = field(repr=False)
    short_name: str
    declared_topics: tuple[str, ...] | None
    owner: str | None
    runbook: str | None
    retry: Retry
    start: Literal["earliest", "latest"] | datetime
    sets_start: bool
    timeout_s: float
    format: ForeignJson | None
    aliases: tuple[str, ...]
    concurrency: int | None
    batch_max: int
    at_most_once: bool
    inbox: bool
    inbox_keep: timedelta | Literal["forever"] | None
    schema_patience: timedelta
    dead_letter_topic: str | None
    gap: Literal["wait", "pass", "dead"]
    gap_patience: timedelta
    reply_to: tuple[str, ...]
    schedule: JobSchedule | None = None
    """Set if this consumer is a job, which reads no topic."""
    sequenced: bool = False
    """Whether one of its events declares ``sequence=``."""
    handlers: dict[str, Handler] = field(default_factory=dict)
    commands: list[str] = field(default_factory=list)
    """The types of the commands that it receives."""
    built_in: bool = False
    """True for the consumers that bothends declares: for replies, and for failed Celery tasks."""
    fed_by_service: bool = False
    """True for a queue of Django's tasks: its own service publishes to its topic, which no event class names."""
    find_cancelled: Callable[[AdminSteps, Sequence[Message]], Steps[dict[tuple[str, str], Handler]]] | None = None
    """Finds the messages that their sender has cancelled. Returns the handler that settles each of them, by source and id."""
    subtype_deadlock_fix: str = ""
    """What ``health`` advises if most of the consumer's deadlocks are those of one subtype, such as one task."""
    preload: Callable[[], None] | None = None
    """Imports code that only this consumer's workers need. Workers call it when they start. Raises ConfigError."""
    bands: tuple[str, ...] = ()
    """For a queue of Django tasks, the topics of its priority bands, highest first. The consumer reads all of them, or only the
    middle one."""
    makes_bands: bool = False
    """Whether the consumer reads all priority bands by default, because its workers create their topics."""
    ordered: bool = True
    late: Literal["dead", "run"] = "dead"
    limits: tuple[Limit, ...] = ()
    """The limits that apply to all its handlers."""
    alert_late_s: float | None = None
    on_dead_handlers: dict[str, Handler] = field(default_factory=dict)
    """The functions of ``on_dead``, by event type."""
    saga: SagaDefinition | None = None
    own_topic: str | None = None
    """A topic whose messages are all meant for this consumer, so that it must ignore none."""
    replayable: bool = False
    has_default_attempts: bool = False
    """Whether the declared retry policy named no number of attempts."""

    @property
    def is_bare(self) -> bool:
        """Whether this consumer's handlers run without the service's middleware and SQLAlchemy sessions."""
        return self.built_in or self.saga is not None

    @property
    def reads_broker(self) -> bool:
        """False for a job, and for the consumer that only has the dead letters of Celery tasks."""
        return self.schedule is None and not (self.built_in and self.declared_topics == ())

    @property
    def reads_bands(self) -> bool:
        """Whether this consumer reads the topics of all its priority ``bands``."""
        return self.declared_topics == self.bands != ()

    @property
    def name(self) -> str:
        """The full name ``<service>.<consumer>``, which names the consumer group and the inbox. It does not include the
        ``group_prefix``."""
        return f"{self.service.name}.{self.short_name}"

    def former_names(self, prefix: str, *, own: bool = False) -> list[str]:
        """Returns the full names that ``aliases`` can mean.

        An alias is either a short name of this service, which gets ``prefix`` and the service's name before it, or already
        a full name. ``own`` leaves out names of other services and prefixes.
        """
        before = f"{prefix}{self.service.name}."
        names = [name for alias in self.aliases for name in (before + alias, alias)]
        return [name for name in names if name.startswith(before)] if own else names

    @property
    def is_async(self) -> bool:
        """Whether its handlers are coroutine functions."""
        return any(h.is_async for h in self.handlers.values())

    @property
    def has_batch_handlers(self) -> bool:
        """Whether a handler takes a list of events."""
        return any(h.batch for h in self.handlers.values())

    @property
    def topics(self) -> tuple[str, ...]:
        """The topics that this consumer reads. An event that names no topic is read from ``<service>.events``."""
        if self.declared_topics is not None:
            return self.declared_topics
        if self.saga is not None:
            return self.saga.topics()
        return tuple({topic_of(handler.event, self.service.name): None for handler in self.handlers.values()})

    @overload
    def handle[E](
        self,
        event: type[E],
        *,
        effects: bool = False,
        batch: Literal[False] = False,
        pipeline: bool = False,
        limit: Limit | Sequence[Limit] | None = None,
    ) -> HandlerDecorator[E]: ...
    @overload
    def handle[E](
        self, event: type[E], *, batch: Literal[True], limit: Limit | Sequence[Limit] | None = None
    ) -> BatchHandlerDecorator[E]: ...
    def handle[E](
        self,
        event: type[E],
        *,
        effects: bool = False,
        batch: bool = False,
        pipeline: bool = False,
        limit: Limit | Sequence[Limit] | None = None,
    ) -> HandlerDecorator[E]:
        """Registers a handler for one event type. The handler is a function or coroutine function that takes ``(event)`` or
        ``(event, ctx)``.

        Args:
            event: The event's class.
            effects: Pass True if the handler calls external systems. No transaction is open until the handler calls
                ``ctx.begin()``; before that, it may use ``ctx.once`` and ``ctx.reading()``.
            batch: Pass True to receive a list of 1 to ``batch_max`` events in one transaction, without duplicates and in order
                for each key. If the call fails, the handler is called again for each event separately, and only the events that
                fail then count a failed attempt.
            pipeline: If True, on PostgreSQL, ``ctx.connection.execute`` does not wait for an INSERT, UPDATE, DELETE or MERGE,
                and the writes of a batch are sent together. If a write fails, or the handler reads a write's result, the batch
                runs again without a pipeline, which does not count as an attempt. The option has no effect on SQLite.
            limit: One or more ``Limit`` objects for this handler, in addition to the consumer's limits.

        Raises:
            ConfigError: If the event type already has a handler, if the consumer would mix sync and async handlers, if more
                than one of ``effects``, ``batch`` and ``pipeline`` is set, if the class has no ``@event``, if a limit is
                invalid, or if the consumer is ``replayable`` and the handler has ``effects`` or handles a command.
        """
        argument: object = event
        if not isinstance(argument, type):
            named = getattr(event, "__qualname__", repr(event))
            raise ConfigError(f"{named}: consumer.handle takes the event's class; write @{self.short_name}.handle(TheEvent)")
        if effects and batch:
            raise ConfigError(
                f"{self.name}: effects=True and batch=True cannot be used together, because external calls are recorded per "
                "message; make the call in a handler that takes a single event"
            )
        if pipeline and (effects or batch):
            raise ConfigError(
                f"{self.name}: a handler with {'effects' if effects else 'batch'}=True gains nothing from pipeline=True, which "
                f"sends the writes of many calls together; remove pipeline=True"
            )
        limits = limits_of(f"consumer {self.name}", limit)
        return (BatchHandlerDecorator if batch else HandlerDecorator)(self, event, effects, batch, pipeline, limits)

    def on_dead[F: Callable[..., object]](self, event: type[object]) -> Callable[[F], F]:
        """Registers a function ``(event, ctx, failure)`` that runs when a message of this event type becomes a dead letter
        because its handler failed.

        The function's writes and events are committed together with the dead letter, at most once for each message. The
        function does not run if an external effect of the message may have happened. If the function fails, the dead letter is
        stored without the function's writes and events. ``failure`` is a ``HandlerFailure``. The function may omit ``failure``,
        or both ``ctx`` and ``failure``.

        Args:
            event: An event class for which this consumer already has a handler.

        Raises:
            ConfigError: If the class has no handler, if it already has an ``on_dead`` function, or if the function is sync
                while the handlers are async, or the reverse.
        """
        return build_on_dead_decorator(self, event)

    def check_versions(self) -> None:
        """Raises ConfigError if the upcasters of a handled event skip a version, or if an event does not fit its codec.
        Workers, the test kit and the explorer call this method before they handle a message."""
        if self.saga is not None:
            self.saga.check()
        for handler in self.handlers.values():
            check_upcasters(handler.event)
            for event in chain(handler.event, "up"):
                if event.codec is not None:
                    format_of(event)

    def _register(self, handler: Handler) -> None:
        if handler.event.type in self.handlers:
            raise ConfigError(f"consumer {self.name} has two handlers for {handler.event.type!r}")
        if self.handlers and handler.is_async != self.is_async:
            raise ConfigError(f"consumer {self.name}: its handlers must be all sync or all async; create a second consumer")
        if handler.effects and self.at_most_once:
            raise ConfigError(f"consumer {self.name}: at_most_once and effects=True cannot be used together")
        check_replayable_handler(self, handler)
        check_limits_of_handler(self, handler)
        if handler.event.command:
            check_command(self, handler, self.service.name)
            self.commands.append(handler.event.type)
        if handler.event.sequence is not None:
            check_sequence(self, handler, self.service.name)
            self.sequenced = True
        self.handlers[handler.event.type] = handler


class Service:
    """Declares one service, with its outbox, its inbox and its consumers. Settings are not read until the first I/O.

    Args:
        name: The service's name, which must match ``[a-z][a-z0-9-]*`` and have at most 63 characters.
        database: The database URL. Environment variables override it; ``bothends config`` shows the value in effect.
        broker: The broker URL. Environment variables override it too.
        source: The CloudEvents source of the service's events. The default is the service's name.
        relay_source: How relays find events: ``auto``, ``poll``, ``wal`` or ``message``.
        schema: The PostgreSQL schema for the bothends tables.
        publish: The retry policy for events that the broker rejects. By default such an event gets 10 attempts, and
            then holds its key.
        session_factory: Creates the SQLAlchemy session for a handler call. It is called with the worker's own connection as
            ``bind=``.
        include: The modules that register handlers. Workers import these modules.
        lifespan: A function that returns a synchronous or asynchronous context manager, which opens the handlers' resources
            once per process. Handlers get the yielded value as ``ctx.resources``.
        middleware: Functions ``(event, ctx, call_next)`` that wrap each handler call. The first function is the outermost.
        repeated_headers: Pass False to reject events that have two headers with the same name, for brokers that do not support
            repeated headers.
        format: The JSON envelope that existing consumers of the service's topics expect. Each body is wrapped in this envelope,
            and the CloudEvents headers are sent as well.
        replies: The topic for replies to ``ask``, such as ``orders.replies``. The name must end with ``.replies``. The
            service's workers read the topic with a consumer named ``replies``.
        redact: The data to hide in the dashboard, command output, logs and traces. Each item is a field or header name, a
            compiled pattern, or a function ``(path, text)`` that returns the text to show.
        debezium: Pass True if Debezium publishes the service's events instead of a relay. ``add`` then rejects the options that
            only a relay supports.
        outbox_keep: How long published events are retained so that they can be resent, from a minute to ten years. Relays then
            also publish lists of these events (manifests) to the topic ``TOPIC.bothends-manifests``, which consumers use to
            detect events that never arrived.

    Raises:
        ConfigError: If a name, redaction rule, duration or function is invalid, or if ``format`` cannot be used for writing.
    """

    inbox: Inbox
    outbox: Outbox
    timers: Timers

    def __init__(
        self,
        name: str,
        *,
        database: str | None = None,
        broker: str | None = None,
        source: str | None = None,
        relay_source: Source | None = None,
        schema: str = "bothends",
        publish: Retry = Retry(),
        session_factory: Callable[..., Session] | Callable[..., AsyncSession] | None = None,
        include: Sequence[str] = (),
        lifespan: Lifespan | None = None,
        middleware: Sequence[Callable[..., Any]] = (),
        repeated_headers: bool = True,
        format: ForeignJson | None = None,
        replies: str | None = None,
        redact: Sequence[Rule] = (),
        debezium: bool = False,
        outbox_keep: timedelta | None = None,
    ) -> None:
        check_keep(name, outbox_keep, debezium=debezium)
        check_retry(f"service {name}: publish", publish)
        middleware = check_functions(middleware, lifespan=lifespan, session_factory=session_factory)
        if format is not None:
            format.check_writable()
        if not _SERVICE_NAME.fullmatch(name):
            raise ConfigError(f"a service's name must match [a-z][a-z0-9-]* and have at most 63 characters, not {name!r}")
        self.name = name
        self.database = database
        self.broker = broker
        self.source = source if source is not None else name
        self.relay_source = relay_source
        self.schema = schema
        self.publish = publish.with_defaults(PUBLISH_ATTEMPTS, "hold")
        self.outbox_keep = outbox_keep
        self.debezium = debezium
        self.session_factory = session_factory
        self.orm: Callable[[Consumer], object] | None = None
        """Makes the ``OrmAdapter`` for one connection of a consumer. ``bothends.django`` sets it."""
        self.check_database: Callable[[str, str], None] | None = None
        """Raises ConfigError if a database URL, given with its origin, is not the application's. ``bothends.flask`` sets it."""
        self.second_broker: SecondBroker | None = None
        """Where relays publish the calls of Celery tasks. ``bothends.celery.install`` sets it."""
        self.include = names_of(include)
        self.lifespan = lifespan
        self.middleware = middleware
        self.redactor = Redactor(redact)
        self.redact = tuple(redact)
        self.consumers: dict[str, Consumer] = {}
        self.embedded: Callable[[], list[str]] | None = None
        """Lists the problems of the relay and the workers in this process. ``bothends.running`` sets this function while they
        run."""
        self.inbox = Inbox(self, schema)
        self.outbox = Outbox(
            service=name,
            source=self.source,
            schema=schema,
            repeated_headers=repeated_headers,
            relay_source=relay_source,
            format=format,
            debezium=debezium,
            broker_url=self._broker_url,
        )
        self.timers = Timers(self.outbox)
        self.replies = replies
        self.caller: RequestReplyClient = DbRequestReplyClient(self, schema)
        if replies is not None:
            declare_replies(self.consumer, replies, self.source, schema)

    def __repr__(self) -> str:
        return f"Service({self.name!r})"

    def _broker_url(self) -> str | None:
        """Returns the broker's URL, or None if this process cannot read the setting. A process that only adds events needs no
        broker URL, and may lack permission to read its file."""
        try:
            return broker_url(self.name, self.broker)
        except ConfigError as error:
            _log.debug("broker_limit_unknown", error=error)
            return None

    def consumer(
        self,
        name: str,
        *,
        topic: str | Sequence[str] | None = None,
        owner: str | None = None,
        runbook: str | None = None,
        retry: Retry = Retry(),
        start: Literal["earliest", "latest"] | datetime | None = None,
        timeout_s: float = 30.0,
        format: ForeignJson | None = None,
        aliases: Sequence[str] = (),
        concurrency: int | None = None,
        batch_max: int = 100,
        at_most_once: bool = False,
        ordered: bool = True,
        inbox: bool = True,
        inbox_keep: timedelta | Literal["forever"] | None = None,
        schema_patience: timedelta = timedelta(hours=24),
        dead_letter_topic: str | None = None,
        gap: Literal["wait", "pass", "dead"] = "wait",
        gap_patience: timedelta = timedelta(minutes=15),
        reply_to: str | Sequence[str] = "*",
        late: Literal["dead", "run"] = "dead",
        limit: Limit | Sequence[Limit] | None = None,
        replayable: bool = False,
        alert_late_s: float | None = None,
    ) -> Consumer:
        """Declares a consumer, which is a named subscription to one or more topics.

        Args:
            name: 1 to 100 letters, digits, ``.``, ``_`` and ``-``, unique in the service.
            topic: One or more topics. The default is the topics that the handled event classes declare, and
                ``<service>.events`` for a class that declares none. ``queue:mails`` reads the queue ``mails``, which other
                programs write to.
            owner: The team or person responsible for the consumer's dead letters. ``dead show`` and ``health`` show the owner.
            runbook: Instructions for the owner, such as the URL of a page. The runbook is shown together with the owner.
            retry: When a failed message is retried, and what happens to its key when the message becomes a dead letter. By
                default a message gets 12 attempts in about 16 minutes, and then holds its key.
            start: Where a consumer without a stored position begins: ``earliest``, ``latest``, or a time with a time zone.
                By default, a new consumer begins with the earliest event, and a forgotten one where it had stopped.
            timeout_s: The time limit for one handler call in seconds, above 0 and at most 86,400.
            format: The JSON envelope of producers that do not use CloudEvents.
            aliases: Former names of this consumer, whose inbox and consumer group it keeps: ``"stock"``, or with service and
                prefix ``"eu-inventory.stock"``. Workers with the old and the new name may run at the same time.
            concurrency: The maximum number of messages, each with a different key, that one process handles concurrently. The
                default is 4, or 1 on SQLite. If you set it, the consumer gets that many database connections in addition to the
                shared connections, except for handlers with ``effects=True``.
            batch_max: The maximum number of messages in one transaction, 1 to 10,000.
            at_most_once: If True, messages are acknowledged before they are handled. Unfinished messages are then lost if the
                process dies.
            ordered: Pass False to read a queue that does not preserve order, such as a RabbitMQ queue.
            inbox: If False, no inbox rows are written, so the handler itself must detect duplicates.
            inbox_keep: How long inbox rows are retained. The default is computed from the topics' retention, and a shorter time
                is rejected at startup.
            schema_patience: How long a message with a newer version than the handler's event class waits for an upgraded
                worker. Later messages with the same key wait too.
            dead_letter_topic: A topic to which dead letters are also published, through the outbox, for other tools to read.
            gap: What happens when an event's ``sequence`` skips a number. With ``wait``, the event waits for the missing event;
                with ``pass``, it is handled anyway; with ``dead``, it becomes a dead letter.
            gap_patience: How long an event waits for a missing number before it becomes a dead letter; at most 7 days.
            reply_to: The addresses to which the consumer may send replies, such as ``orders.replies`` or ``queue:amq.*``. By
                default any address is allowed.
            late: What happens when a lost event is resent after newer events with the same key have arrived. With ``dead``, the
                resent event becomes a dead letter; with ``run``, it is handled.
            limit: One or more ``Limit`` objects for all of the consumer's handlers. A message that would exceed a limit waits
                without using a retry.
            replayable: Pass True if the handlers only write to the database, so that ``bothends consumers reset --again`` may
                run them again for old events. The consumer then cannot have ``effects=True`` or handle commands, and its
                handlers cannot emit events, use timers, start tasks or register ``on_commit`` callbacks.
            alert_late_s: The number of seconds for which a due message may wait before the alert ``late`` fires, unless the
                backlog is shrinking. The default is the setting ``alert_drain_s``.

        Raises:
            ConfigError: If the name is invalid or already used, if ``start`` has no time zone, if a value is out of range, or
                if an option is not supported for queues.
        """
        check_consumer_name(name)
        check_retry(f"consumer {name}: retry", retry)
        if name in self.consumers:
            raise ConfigError(f"service {self.name} already has a consumer {name!r}; give the second consumer a different name")
        consumer = Consumer(
            service=self,
            short_name=name,
            owner=owner,
            runbook=runbook,
            retry=retry.with_defaults(CONSUMER_ATTEMPTS, "default" if ordered and gap != "pass" else "pass"),
            has_default_attempts=retry.attempts == "default",
            start="earliest" if start is None else start,
            sets_start=start is not None,
            format=format,
            declared_topics=None if topic is None else names_of(topic),
            timeout_s=float(timeout_s),
            aliases=names_of(aliases),
            batch_max=whole(name, "batch_max", batch_max),
            concurrency=None if concurrency is None else whole(name, "concurrency", concurrency),
            at_most_once=at_most_once,
            inbox=inbox,
            inbox_keep=inbox_keep,
            schema_patience=schema_patience,
            dead_letter_topic=dead_letter_topic,
            gap=gap,
            gap_patience=gap_patience,
            reply_to=names_of(reply_to),
            ordered=ordered,
            late=late,
            limits=limits_of(f"consumer {name}", limit),
            replayable=replayable,
            alert_late_s=alert_late_s,
        )
        check_ranges(consumer)
        check_replayable(consumer)
        check_queues(consumer, self.consumers.values())
        self.consumers[name] = consumer
        self.inbox.alias(name, *consumer.aliases)
        return consumer

    def ask[R](
        self,
        command: object,
        *,
        reply: type[R],
        timeout_s: float,
        id: str | None = None,
        expires: bool = True,
        correlation_id: str | None = None,
        traceparent: str | None = None,
    ) -> R:
        """Sends a command, waits for its handler's reply, and returns the reply. The request is committed immediately, on a
        separate connection.

        Args:
            command: An instance of a ``@command`` class.
            reply: The ``@event`` class of the reply.
            timeout_s: The number of seconds to wait, above 0 and at most 86,400.
            id: The request's id, at most 255 bytes. If a request with this id already exists, nothing is sent, and the call
                returns that request's reply.
            expires: Pass False to let the receiver carry out the command even after the timeout.
            correlation_id: As in ``outbox.add``.
            traceparent: As in ``outbox.add``.

        Raises:
            ReplyTimeout: If no reply arrived in time. The command may have been carried out.
            RequestFailed: If the request became a dead letter, expired, or was handled without a reply.
            PayloadConflict: If ``id`` belongs to a different request.
            Undecodable: If the reply does not match the class ``reply``.
            InvalidEvent: If the command cannot be delivered unchanged.
            EffectNotAllowed: If a handler calls ``ask`` while its transaction is open, or without ``id``, or if the handler
                would wait for itself.
            ConfigError: If ``Service(replies=...)`` is not set, if an argument is invalid, or if 10,000 requests are already
                waiting in the process.
        """
        request = RequestReplyCall(
            self.outbox,
            self.replies,
            command,
            reply=reply,
            timeout_s=timeout_s,
            id=id,
            expires=expires,
            correlation_id=correlation_id,
            traceparent=traceparent,
        )
        return cast("R", self.caller.ask(request))

    async def ask_async[R](
        self,
        command: object,
        *,
        reply: type[R],
        timeout_s: float,
        id: str | None = None,
        expires: bool = True,
        correlation_id: str | None = None,
        traceparent: str | None = None,
    ) -> R:
        """Sends a command and waits for the reply without blocking the event loop, with the parameters of ``ask``. Cancelling
        the call stops the waiting, but does not cancel the request."""
        request = RequestReplyCall(
            self.outbox,
            self.replies,
            command,
            reply=reply,
            timeout_s=timeout_s,
            id=id,
            expires=expires,
            correlation_id=correlation_id,
            traceparent=traceparent,
        )
        return cast("R", await self.caller.ask_async(request))

    def job(
        self,
        name: str,
        *,
        every: timedelta | None = None,
        cron: str | None = None,
        timezone: str = "UTC",
        missed: Literal["latest", "all", "skip"] = "latest",
        effects: bool = False,
        retry: Retry = Retry(),
        timeout_s: float = JOB_TIMEOUT_S,
        owner: str | None = None,
        runbook: str | None = None,
        aliases: Sequence[str] = (),
    ) -> JobDecorator:
        """Declares a function ``(run, ctx)`` that workers run on a schedule, one run at a time.

        The function may omit ``ctx``, or both parameters.

        A job is a consumer that gets one message for each scheduled time. ``name``, ``retry``, ``timeout_s``, ``owner``,
        ``runbook`` and ``aliases`` work as in ``Service.consumer``, and ``effects`` works as in ``Consumer.handle``. By default
        a run gets 5 attempts, and the schedule continues after a dead letter.

        Args:
            every: Runs the job at each multiple of this interval since 1970 UTC. The interval must be a whole number of
                seconds, and at most 366 days.
            cron: A cron expression (minute, hour, day, month, weekday) to use instead of ``every``. It needs the ``cron``
                extra.
            timezone: The time zone of ``cron``, such as ``Europe/Madrid``.
            missed: What happens to scheduled times that passed while no worker was running, or during a previous run.
                ``latest`` runs the job for the latest missed time, and ``all`` runs it for every missed time, in order.
                ``skip`` runs it for the latest time only if that was at most 60 seconds ago.

        Raises:
            ConfigError: If the schedule is invalid, for ``Retry(then="hold")``, and in the same cases as ``Service.consumer``.
        """
        from bothends.core.schedule import JobSchedule

        schedule = JobSchedule(name, every=every, cron=cron, timezone=timezone, missed=missed)
        check_retry(f"job {name}: retry", retry)
        if retry.then == "hold":
            raise ConfigError(
                f"job {name}: Retry(then='hold') is not supported for jobs; use Retry(attempts=None) to make later runs wait "
                "until a failed run succeeds"
            )
        retry = retry.with_defaults(FEW_ATTEMPTS, "pass")
        consumer = self.consumer(
            name,
            topic=(),
            owner=owner,
            runbook=runbook,
            retry=retry,
            timeout_s=timeout_s,
            aliases=aliases,
            concurrency=1,
            batch_max=1,
            inbox_keep=timedelta(days=7, seconds=retry_horizon_s(retry) + 1),
        )
        consumer.schedule = schedule
        return JobDecorator(consumer, JobRun, effects)

    def saga[E](
        self,
        name: str,
        *,
        state: type[E],
        key: str | Callable[[Any], object],
        accepts: Callable[[Any], bool] | None = None,
        replies: str | None = None,
        owner: str | None = None,
        runbook: str | None = None,
        retry: Retry = Retry(),
        start: Literal["earliest", "latest"] | datetime | None = None,
        aliases: Sequence[str] = (),
        inbox_keep: timedelta | Literal["forever"] | None = None,
        alert_late_s: float | None = None,
    ) -> Saga[E]:
        """Declares a saga, which is a process of several steps that are compensated if the process aborts.

        A saga is a consumer that stores one row for each instance. ``name``, ``owner``, ``runbook``, ``retry``, ``start``,
        ``aliases``, ``inbox_keep`` and ``alert_late_s`` work as in ``Service.consumer``. By default a message gets 5 attempts,
        and a dead letter does not hold its key.

        Args:
            state: The class of an instance's state: a dataclass, Struct or pydantic model whose fields all have defaults.
                Decorate the class with ``@event`` to version it.
            key: The event attribute that identifies the saga instance, or a function that takes the event and returns the key.
            accepts: A pure function that returns False for an event that does not belong to this saga. Such an event is skipped
                before its key is read. By default the saga accepts all events of the classes that it handles.
            replies: The saga's own topic for replies and deadlines. The default is ``<service>.<name>.replies``. The parameter
                is required with ``aliases``, because replies to pending steps still arrive in the old topic.

        Raises:
            ConfigError: If the state cannot be stored, if the topic is invalid, and in the same cases as ``Service.consumer``.
        """
        from bothends.service.sagas.saga import Saga, define

        check_consumer_name(name)
        check_retry(f"saga {name}: retry", retry)
        if aliases and replies is None:
            raise ConfigError(
                f"saga {name}: aliases= requires replies=, because replies to pending steps still arrive in the old topic; "
                "write replies='SERVICE.OLD.replies'"
            )
        definition = define(self.name, name, state, key, replies, accepts)
        if definition.replies in (self.replies, *(other.own_topic for other in self.consumers.values())):
            raise ConfigError(
                f"saga {name}: {definition.replies} is already used for other replies; give this saga its own topic"
            )
        consumer = self.consumer(
            name,
            owner=owner,
            runbook=runbook,
            retry=retry.with_defaults(FEW_ATTEMPTS, "pass"),
            start=start,
            aliases=aliases,
            inbox_keep=inbox_keep,
            concurrency=1,
            alert_late_s=alert_late_s,
        )  # pure handlers never wait, so more threads would only make batches smaller
        consumer.saga = definition
        consumer.own_topic = definition.replies
        return Saga(definition, consumer._register)

    def problems(self) -> list[str]:
        """Returns the reasons why the relay and workers that ``bothends.running`` started in this process are not ready. Use it
        in a readiness probe.

        The list is empty if the relay and workers are ready, or if they run in other processes.
        """
        return [] if self.embedded is None else self.embedded()


def check_receivers(services: Sequence[Service]) -> None:
    """Raises ConfigError if two consumers of these services handle the same command, or disagree about a limit."""
    consumers = [consumer for service in services for consumer in service.consumers.values()]
    check_limits_agree(consumers)
    for first in consumers:
        for command in first.commands:
            if others := [other.name for other in consumers if other is not first and command in other.commands]:
                raise ConfigError(
                    f"{first.name} and {others[0]} both handle the command {command!r}, so it would be carried out twice; "
                    "keep one handler, and emit an event from it for the other consumer"
                )
