"""Service and Consumer: the objects with which an application declares what it sends and handles. They do no I/O.

Each names the other in its public attributes, so they share this file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast, overload

from bothends.base.codecs.confluent import format_of
from bothends.base.codecs.foreign import ForeignJson
from bothends.base.config.resolving import broker_url
from bothends.base.config.settings import Source
from bothends.base.events import check_consumer_name
from bothends.base.versions import chain, check_upcasters
from bothends.compat import successor, upcasters, warn
from bothends.core.limits import Limit, limits_of
from bothends.core.redaction import Redactor, Rule
from bothends.core.retention import retry_horizon_s
from bothends.core.retry import Retry
from bothends.errors import ConfigError
from bothends.inbox import Inbox
from bothends.outbox import Outbox
from bothends.service.handlers import BatchHandlerDecorator, Handler, HandlerDecorator, JobDecorator, gives_coroutines, name_of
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
    "PUBLISH_RETRY",
    "BatchHandlerDecorator",
    "Consumer",
    "Handler",
    "HandlerDecorator",
    "Service",
    "gives_coroutines",
    "check_receivers",
    "name_of",
]

E = TypeVar("E")
F = TypeVar("F", bound=Callable[..., object])
R = TypeVar("R")

PUBLISH_RETRY = Retry(attempts=10, then="hold")
"""The outbox's default retry policy for events that the broker refuses."""

_SERVICE_NAME = re.compile(r"[a-z][a-z0-9-]{0,62}")
_log = logs.get("service")


@dataclass(eq=False)
class Consumer:
    """One subscription of a service, with as many event types as it has handlers. Made by ``Service.consumer``, whose
    parameters are its attributes."""

    service: Service = field(repr=False)
    short_name: str
    declared_topics: tuple[str, ...] | None
    owner: str | None
    runbook: str | None
    retry: Retry
    start: Literal["earliest", "latest"] | datetime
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
    on_dead_handlers: dict[str, Handler] = field(default_factory=dict)
    """The functions of ``on_dead``, by event type."""
    saga: SagaDefinition | None = None
    own_topic: str | None = None
    """A topic whose messages are all meant for this consumer, so that it must ignore none."""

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
        """``<service>.<consumer>``: the name of the consumer group and of the inbox, without the ``group_prefix``."""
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
        """The topics that this consumer reads. Raises ConfigError if an event type has no topic."""
        if self.declared_topics is not None:
            return self.declared_topics
        if self.saga is not None:
            return self.saga.topics()
        topics: list[str] = []
        for handler in self.handlers.values():
            if handler.event.topic is None:
                raise ConfigError(
                    f"consumer {self.name}: event {handler.event.type!r} declares no topic; "
                    f"give @event(topic=...) or consumer(topic=...)"
                )
            if handler.event.topic not in topics:
                topics.append(handler.event.topic)
        return tuple(topics)

    @overload
    def handle(
        self,
        event: type[E],
        *,
        effects: bool = False,
        batch: Literal[False] = False,
        pipeline: bool = False,
        limit: Limit | Sequence[Limit] | None = None,
    ) -> HandlerDecorator[E]: ...
    @overload
    def handle(
        self, event: type[E], *, batch: Literal[True], limit: Limit | Sequence[Limit] | None = None
    ) -> BatchHandlerDecorator[E]: ...
    def handle(
        self,
        event: type[E],
        *,
        effects: bool = False,
        batch: bool = False,
        pipeline: bool = False,
        limit: Limit | Sequence[Limit] | None = None,
    ) -> HandlerDecorator[E]:
        """Registers a handler for one event type: a function ``(event)`` or ``(event, ctx)``, or a coroutine function.

        Args:
            event: The event's class.
            effects: The handler calls other systems. No transaction is open until it calls ``ctx.begin()``; before that it may
                use ``ctx.once`` and ``ctx.reading()``.
            batch: The handler gets a list of 1 to ``batch_max`` events in one transaction, without duplicates and in order
                for each key. If it fails, each event is run again in a call of its own, and only the events that fail there
                count a failed attempt.
            pipeline: On PostgreSQL, ``ctx.connection.execute`` does not wait for an INSERT, UPDATE, DELETE or MERGE: the writes
                of a batch are sent together. If one fails, or the handler reads its result, the batch runs again without a
                pipeline, and no attempt is counted for that. Has no effect on SQLite.
            limit: One ``Limit`` or several for this handler, besides those of its consumer.

        Raises:
            ConfigError: For a second handler of the same type, for sync and async handlers in one consumer, for more than one
                of ``effects``, ``batch`` and ``pipeline``, for a class without ``@event``, and for a wrong limit.
        """
        argument: object = event
        if not isinstance(argument, type):
            named = getattr(event, "__qualname__", repr(event))
            raise ConfigError(f"{named}: consumer.handle takes the event's class; write @{self.short_name}.handle(TheEvent)")
        if effects and batch:
            raise ConfigError(
                f"{self.name}: effects=True and batch=True exclude each other: an outside call is kept per message; make it in "
                f"a handler of one event"
            )
        if pipeline and (effects or batch):
            raise ConfigError(
                f"{self.name}: a handler with {'effects' if effects else 'batch'}=True gains nothing from pipeline=True, which "
                f"sends the writes of many calls together; remove pipeline=True"
            )
        limits = limits_of(f"consumer {self.name}", limit)
        return (BatchHandlerDecorator if batch else HandlerDecorator)(self, event, effects, batch, pipeline, limits)

    def on_dead(self, event: type[object]) -> Callable[[F], F]:
        """Registers a function ``(event, ctx, failure)`` that runs when the handler of this type has failed for good.

        Its writes and events are committed with the dead letter, at most once for each message, and never if an effect of the
        message may have happened. If it fails, the dead letter is stored without them. ``failure`` is a ``HandlerFailure``;
        it may be left out, and then ``ctx`` too.

        Args:
            event: The class of a handler that is registered already.

        Raises:
            ConfigError: Without such a handler, for a second function of the same type, and for one that is not sync or async
                as the handlers are.
        """
        return build_on_dead_decorator(self, event)

    def check_versions(self) -> None:
        """Raises ConfigError if the upcasters of a handled event skip a version, or if an event does not fit its codec. Workers
        call this method."""
        if self.saga is not None:
            self.saga.check()
        for handler in self.handlers.values():
            if not upcasters.reads_older_as_is(handler.event):
                check_upcasters(handler.event)
            elif upcasters.warn_once(handler.event):
                _log.warning(
                    "no_upcaster",
                    type=handler.event.type,
                    effect="older versions are read as the handler's version",
                    do="write an upcaster, or add oldest=True to its @event",
                )
            for event in chain(handler.event, "up"):
                if event.codec is not None:
                    format_of(event)

    def _register(self, handler: Handler) -> None:
        if handler.event.type in self.handlers:
            raise ConfigError(f"consumer {self.name} has two handlers for {handler.event.type!r}")
        if self.handlers and handler.is_async != self.is_async:
            raise ConfigError(f"consumer {self.name}: its handlers are all sync or all async; make a second consumer")
        if handler.effects and self.at_most_once:
            raise ConfigError(f"consumer {self.name}: at_most_once and effects=True exclude each other")
        check_limits_of_handler(self, handler)
        if handler.event.command:
            check_command(self, handler, self.service.name)
            self.commands.append(handler.event.type)
        if handler.event.sequence is not None:
            check_sequence(self, handler)
            self.sequenced = True
        self.handlers[handler.event.type] = handler


class Service:
    """One service: its outbox, its inbox and its consumers. Reads no setting before the first I/O.

    Args:
        name: ``[a-z][a-z0-9-]*``, at most 63 characters.
        database: URL of the database. Environment variables override it; ``bothends config`` shows the result.
        broker: URL of the broker, likewise.
        source: The CloudEvents source of its events. By default the name.
        relay_source: How relays find events: ``auto``, ``poll``, ``wal`` or ``message``.
        schema: PostgreSQL's schema for the tables of bothends.
        publish: The retry policy for events that the broker refuses.
        session_factory: Makes the SQLAlchemy session of one run. It is called with ``bind=`` the worker's own connection.
        include: Modules that register handlers. Workers import them.
        lifespan: Returns a context manager, synchronous or asynchronous, that opens what handlers need, once per process.
            What it yields is ``ctx.resources``.
        middleware: Functions ``(event, ctx, call_next)`` around each run, the first one outermost.
        repeated_headers: False refuses an event with two headers of one name, for brokers that cannot carry them.
        format: The JSON envelope that older consumers of its topics expect. Each body is written inside of it, and the
            CloudEvents headers are sent as well.
        replies: The topic for replies to ``ask``, such as ``orders.replies``; its name must end so. The service's workers
            read it, as the consumer ``replies``.
        redact: What the dashboard, commands, logs and traces must not show: names of fields and headers, compiled patterns,
            and functions ``(path, text)`` that return the text to show.
        debezium: True if Debezium publishes its events in place of a relay. ``add`` then refuses what only a relay can do.
        outbox_keep: How long published events are kept, from a minute to ten years, so that they can be sent again. Relays
            then list them in the topic ``TOPIC.bothends-manifests``, by which consumers find what never arrived.

    Raises:
        ConfigError: For a wrong name, rule, duration or function, and for a ``format`` that cannot be written.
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
        publish: Retry = PUBLISH_RETRY,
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
            raise ConfigError(f"a service's name matches [a-z][a-z0-9-]* and has at most 63 characters, not {name!r}")
        self.name = name
        self.database = database
        self.broker = broker
        self.source = source if source is not None else name
        self.relay_source = relay_source
        self.schema = schema
        self.publish = publish
        self.outbox_keep = outbox_keep
        self.debezium = debezium
        self.session_factory = session_factory
        self.orm: Callable[[Consumer], object] | None = None
        """Makes the ``OrmAdapter`` for one connection of a consumer. ``bothends.django`` sets it."""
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
        start: Literal["earliest", "latest"] | datetime = "earliest",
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
    ) -> Consumer:
        """Declares one subscription.

        Args:
            name: 1 to 100 letters, digits, ``.``, ``_`` and ``-``, unique in the service.
            topic: One topic or several. By default those that its events declare. ``queue:mails`` reads the queue ``mails``
                that other programs fill.
            owner: The team or person responsible for its dead letters. ``dead show`` and ``health`` name it.
            runbook: Their instructions, such as a page's address. Shown likewise.
            retry: When a failed message runs again, and what happens to its key when it is given up.
            start: Where a consumer without a position begins: ``earliest``, ``latest``, or a time with a time zone.
            timeout_s: Seconds for one run of a handler, above 0 and at most 86,400.
            format: The JSON envelope of producers that do not use CloudEvents.
            aliases: Former names of this consumer, whose inbox and consumer group it keeps: ``"stock"``, or with service and
                prefix ``"eu-inventory.stock"``. Workers with the old and the new name may run at the same time.
            concurrency: Most messages, each of another key, that one process handles at once. Default: 4, on SQLite 1.
                Given, it adds so many connections to those that consumers share, except for handlers with ``effects=True``.
            batch_max: The most messages in one transaction, 1 to 10,000.
            at_most_once: Acknowledges messages before they are handled. Those that a dying process has not finished are lost.
            ordered: False is needed for a queue that keeps no order, such as those of RabbitMQ.
            inbox: False writes no inbox row: the handler itself must recognise copies.
            inbox_keep: How long inbox rows stay. By default it is computed from the topics' retention, and a shorter time is
                refused at start.
            schema_patience: How long a message that is newer than the handler's event waits, with its key, for a newer worker.
            dead_letter_topic: Dead letters are also published to this topic, through the outbox, for other tools.
            gap: If an event's ``sequence`` skips a number, it can ``wait`` for that one, ``pass`` it, or be ``dead``.
            gap_patience: How long it waits before it is dead, at most 7 days.
            reply_to: The addresses that get its replies, such as ``orders.replies`` or ``queue:amq.*``. By default any.
            late: A lost event that is sent again after later events of its key came is ``dead``, or may ``run``.
            limit: One ``Limit`` or several for all its handlers. A message that is over one waits, at no attempt.

        Raises:
            ConfigError: For a name that is taken or wrong, a ``start`` without a time zone, limits out of range, and what a
                queue cannot do.
        """
        check_consumer_name(name)
        check_retry(f"consumer {name}: retry", retry)
        if name in self.consumers:
            raise ConfigError(f"service {self.name} has a consumer {name!r} already; a second needs a name of its own")
        consumer = Consumer(
            service=self,
            short_name=name,
            owner=owner,
            runbook=runbook,
            retry=retry,
            start=start,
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
        )
        check_ranges(consumer)
        check_queues(consumer, self.consumers.values())
        self.consumers[name] = consumer
        self.inbox.alias(name, *consumer.aliases)
        return consumer

    def ask(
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
        """Sends a command and returns its handler's answer. The request is committed at once, on a connection of its own.

        Args:
            command: An object of a class with ``@command``.
            reply: The class of the answer, which has ``@event``.
            timeout_s: Seconds to wait, above 0 and at most 86,400.
            id: Names the request, in at most 255 bytes. With a known id nothing is sent: the call gets that request's reply.
            expires: False lets the receiver carry the command out even after the timeout.
            correlation_id: As in ``outbox.add``.
            traceparent: As in ``outbox.add``.

        Raises:
            ReplyTimeout: If no reply came in time. The command may have been carried out.
            RequestFailed: If the request became a dead letter, expired, or was handled without an answer.
            PayloadConflict: If ``id`` belongs to another request.
            Undecodable: If the answer is no ``reply``.
            InvalidEvent: For what cannot be carried exactly.
            EffectNotAllowed: In a handler: while its transaction is open, without ``id``, or if it would wait for itself.
            ConfigError: Without ``Service(replies=...)``, for wrong arguments, and while 10,000 requests wait in the process.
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

    async def ask_async(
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
        """Asks as ``ask`` does, with its parameters, without blocking the event loop. Cancelling ends only the waiting."""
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
        timeout_s: float = 3600.0,
        owner: str | None = None,
        runbook: str | None = None,
        aliases: Sequence[str] = (),
    ) -> JobDecorator:
        """Declares a function ``(run, ctx)`` that workers run on a schedule, one run at a time.

        The function may leave out ``ctx``, or both parameters.

        A job is a consumer whose messages are its planned times. ``name``, ``retry``, ``timeout_s``, ``owner``, ``runbook``
        and ``aliases`` are those of ``consumer``, and ``effects`` is that of ``Consumer.handle``.

        Args:
            every: Runs at each multiple of this time since 1970 UTC. Whole seconds, at most 366 days.
            cron: Or runs at these times: minute, hour, day, month, weekday. Needs the extra ``cron``.
            timezone: The time zone of ``cron``, such as ``Europe/Madrid``.
            missed: Of times that passed without a worker or during a run, it runs the ``latest``, or ``all`` in order.
                With ``skip`` it runs the latest only if that is at most 60 seconds ago.

        Raises:
            ConfigError: For a wrong schedule, for ``Retry(then="hold")``, and as ``consumer`` does.
        """
        from bothends.core.schedule import JobSchedule

        schedule = JobSchedule(name, every=every, cron=cron, timezone=timezone, missed=missed)
        check_retry(f"job {name}: retry", retry)
        if retry.then == "hold":
            raise ConfigError(f"job {name}: a dead run holds nothing; Retry(attempts=None) lets later runs wait for a failure")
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

    def saga(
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
        start: Literal["earliest", "latest"] | datetime = "earliest",
        aliases: Sequence[str] = (),
        inbox_keep: timedelta | Literal["forever"] | None = None,
    ) -> Saga[E]:
        """Declares a process of several steps, which are undone if it aborts.

        A saga is a consumer with a row for each instance. ``name``, ``owner``, ``runbook``, ``retry``, ``start``, ``aliases``
        and ``inbox_keep`` are those of ``consumer``.

        Args:
            state: A dataclass, Struct or pydantic model whose fields have defaults. With ``@event`` it has versions.
            key: The attribute by which its events name their instance, or a function of the event that returns it.
            accepts: A pure function that returns False for an event that is not the saga's own. Such an event is skipped
                before its key is read. By default the saga accepts all events of the classes that it handles.
            replies: Its own topic for answers and deadlines. By default ``<service>.<name>.replies``. With ``aliases`` it is
                required, since open steps are answered in the old one.

        Raises:
            ConfigError: For a state that cannot be stored, for a wrong topic, and as ``consumer`` does.
        """
        from bothends.service.sagas.saga import Saga, define

        check_consumer_name(name)
        if aliases and replies is None:
            raise ConfigError(f"saga {name}: open steps are answered in its old topic; write replies='SERVICE.OLD.replies'")
        definition = define(self.name, name, state, key, replies, accepts)
        if definition.replies in (self.replies, *(other.own_topic for other in self.consumers.values())):
            raise ConfigError(f"saga {name}: {definition.replies} has the answers of others; give it a topic of its own")
        consumer = self.consumer(
            name, owner=owner, runbook=runbook, retry=retry, start=start, aliases=aliases, inbox_keep=inbox_keep, concurrency=1
        )  # pure handlers never wait, so more threads would only make batches smaller
        consumer.saga = definition
        consumer.own_topic = definition.replies
        return Saga(definition, consumer._register)

    def problems(self) -> list[str]:
        """Says why the relay and the workers that ``bothends.running`` runs in this process are not ready. For readiness
        probes.

        Returns an empty list if they are ready, and if they run in other processes.
        """
        return [] if self.embedded is None else self.embedded()

    def running(self, *, relay: bool = True, workers: bool = True) -> AbstractAsyncContextManager[None]:
        """Deprecated: use ``bothends.running(service, relay=..., workers=...)``."""
        warn("Service.running()")
        return cast("AbstractAsyncContextManager[None]", successor("bothends.running")(self, relay=relay, workers=workers))


def check_receivers(services: Sequence[Service]) -> None:
    """Raises ConfigError if two consumers of these services handle the same command, or disagree about a limit."""
    consumers = [consumer for service in services for consumer in service.consumers.values()]
    check_limits_agree(consumers)
    for first in consumers:
        for command in first.commands:
            if others := [other.name for other in consumers if other is not first and command in other.commands]:
                raise ConfigError(
                    f"{first.name} and {others[0]} both handle the command {command!r}, so it would be carried out twice; keep "
                    f"one handler, and let it emit an event for the other"
                )
