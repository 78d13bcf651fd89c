"""Decodes messages, from a broker's record or from a stored message."""

from __future__ import annotations

import enum
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import msgspec

from bothends.base.codecs.casts import DROPPED, event_of, readings
from bothends.base.codecs.cloudevents import from_record
from bothends.base.codecs.erased import is_blank
from bothends.base.codecs.outbox_rows import sequence_of, unpack_debezium_record
from bothends.base.codecs.resent import ResentEventHeader, find, hidden
from bothends.base.events import queue_of
from bothends.core.begun import history_has_run, history_with_not_sent, history_with_undone_run
from bothends.core.consuming import DeliveryOutcome, FailureDecision, fingerprint_of_reason
from bothends.core.content_hash import content_hash
from bothends.core.error_texts import describe_error, quote_error, text_of
from bothends.core.limits import AppliedLimit
from bothends.core.message_names import SUBTYPE_LABEL, cause_of_subtype, subtype_of
from bothends.core.on_dead import OnDeadReport
from bothends.core.open_calls import MessageCalls, OpenCall
from bothends.core.redaction import NO_RULES, Redactor
from bothends.core.retry_causes import RetryCause, history_with_cause
from bothends.errors import Undecodable
from bothends.message import Message, Record
from bothends.service import Handler
from bothends.stores.common.sequences import VersionedEntityKey
from bothends.stores.outages.circuit import CircuitBreakerRecord
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage, pack_headers, queue_key
from bothends.stores.steps import Steps
from bothends.telemetry import traces

if TYPE_CHECKING:
    from bothends.service import Consumer, Handler
    from bothends.telemetry.sentry import SentryScopes


class DecodeStatus(enum.Enum):
    """The result of decoding a record."""

    RUN = "run"
    IGNORE = "ignore"
    """The record is from a topic and has no handler for its type, or an upcaster has dropped it. It is acknowledged without an
    inbox row."""
    NEWER = "newer"
    """The event's version is newer than this process knows, or only other workers handle its type, as in a rolling release."""
    BROKEN = "broken"
    """The record cannot be decoded."""


class ParkInWaitQueueDecision(NamedTuple):
    """Says that a message must be parked without using a retry, and that its key joins the wait queue named ``line``."""

    line: str
    error: str = ""
    """The text that operators see with the parked message."""
    last: bool = False
    """Whether a retried key goes to the end of the wait queue instead of back to its old place."""


class PendingOnDeadCall(Protocol):
    """The interface of the ``on_dead`` call that must be made for a new dead letter. ``on_dead.py`` implements and explains
    it."""

    stand_in: Delivery
    report: OnDeadReport | None
    error: BaseException | None

    @property
    def is_due(self) -> bool: ...

    def bind_failure(self) -> Handler: ...

    def save_cause(self, crashes: int) -> Steps[None]: ...

    def claim(self, pending: list[tuple[Delivery, bool, ParkedOrDeadMessage]]) -> Steps[bool]: ...

    def fail(self, error: BaseException) -> None: ...


class Delivery(msgspec.Struct, eq=False):
    """One delivered copy of a message. ``failure`` and ``outcome`` are set while it is handled."""

    record: Record
    decoded: DecodeStatus
    message: Message | None = None
    """None if not even the envelope could be read."""
    event: Any = None
    handler: Handler | None = None
    hash: bytes = b""
    problem: Undecodable | None = None
    attempts: int = 0
    crashes: int = 0
    history: str = "[]"
    stored: ParkedOrDeadMessage | None = None
    """The parked message from which this delivery was read. None if it came from the broker."""
    failure: FailureDecision | None = None
    outcome: DeliveryOutcome | None = None
    contentions: int = 0
    must_run_unbatched: bool = False
    """Whether a batch handler's call or a pipeline with this message has failed. It then gets an ordinary call of its own,
    which shows whether it is to blame."""
    begun: bool = False
    """Whether the message's handler has been called."""
    doubtful_runs: int = 0
    """The number of the message's runs that are not in its history yet and may have had an effect: all that did not end with
    ``NotSent``."""
    preceding_runs: int = 0
    """How many messages had run before this one in the transaction in which it failed. It then runs again alone, which shows
    whether it is at fault. After a lock conflict, this is at least half of that transaction's messages."""
    timeout_excused: bool = False
    """Whether one timeout of this message was not counted as a failed attempt, because the database may have caused it. The
    next one is counted."""
    calls: MessageCalls | None = None
    """The message's ``ctx.once`` calls as its latest run knows them. None unless a handler with ``effects=True`` was to run."""
    asked: Sequence[str] = ()
    """The names in ``effects`` of the requests that its latest run has sent with ``ask``."""
    answered: set[str] | None = None
    """The names of the ``ctx.once`` calls in the message's latest run that got an answer."""
    circuit_names: Sequence[str] = ()
    """The names of the circuits that apply to the message. Computed when first needed."""
    circuits: dict[str, CircuitBreakerRecord] | None = None
    """The message's circuits that existed before its latest run, by name."""
    sequence: tuple[VersionedEntityKey, int] | None = None
    """The entity and its version, if the event declares ``sequence=``."""
    redactor: Redactor = NO_RULES
    dropped: bool = False
    """Whether the message's id is recorded although it does not run: an upcaster has dropped its event, its handler was
    removed, or its record is blanked."""
    handler_wait_s: float | None = None
    """Set if only other workers handle the message's type: the seconds after which this worker looks at it again."""
    resent: ResentEventHeader | None = None
    """Set if the message may be an old copy: from a resend, a restored backup or a recovery."""
    _quotable: dict[str, str] | None = None
    _other_bodies: Sequence[bytes] = ()
    name: tuple[str, str] = ("", "")
    """(source, id), by which the inbox recognises copies."""
    why: tuple[str, str, str] = ("", "", "")
    """The reason, error and fingerprint with which it was last stored."""
    scopes: SentryScopes | None = None
    """Sentry's scopes of its latest run."""
    error: BaseException | None = None
    """The exception that made the message a dead letter. Kept only if Sentry is active, because it refers to the handler's
    frames."""
    about_run: dict[str, str] | None = None
    """Extra details of the latest run, which are added to the message's history if that run fails."""
    may_be_committed: bool = False
    """Whether the COMMIT of one of the message's runs got no answer, and no later run can show that it failed."""
    on_dead: PendingOnDeadCall | None = None
    """Set once its handler has failed for good, if its type has an ``on_dead`` function."""
    waiting: ParkInWaitQueueDecision | None = None
    """Set if the message must not run now, although nothing is wrong with it."""
    uses: Sequence[AppliedLimit] | None = None
    """The limits that apply to the message. None until they have been read."""
    slot_s: float | None = None
    """The time, by ``BatchSizer.clock``, for which the message has reserved slots of its limits."""

    def __post_init__(self) -> None:
        if (message := self.message) is not None:
            self.name = message.source, message.id

    @property
    def queue(self) -> OrderingKey:
        """The ordering key under which the message is parked if that key is blocked."""
        if self.stored is not None:
            return self.stored.queue
        if self.message is not None and self.message.key is not None:
            return OrderingKey(self.record.origin.topic, True, queue_key(self.message.key))
        return OrderingKey(self.record.origin.topic, False, self.name[1].encode("utf-8", "surrogatepass"))

    @property
    def is_runnable(self) -> bool:
        """Whether the message's next transaction will call its handler, as far as is known before that transaction begins."""
        return self.decoded is DecodeStatus.RUN and self.failure is None and self.waiting is None

    @property
    def effects(self) -> bool:
        return self.handler is not None and self.handler.effects and self.decoded is DecodeStatus.RUN

    @property
    def is_command(self) -> bool:
        return self.handler is not None and self.handler.event.command

    @property
    def unknown(self) -> OpenCall | None:
        """A ``ctx.once`` call of the latest run whose outcome is unknown, and about which only an operator can decide."""
        return None if self.calls is None else self.calls.find_held()

    @property
    def batch(self) -> Hashable | None:
        """The batch key. Messages with the same value may share a call of a batch handler, and None means a call of its own. A
        message that has failed before must not share a call, so that ``ctx.attempt`` is right for every message of a call."""
        handler = self.handler
        if handler is not None and handler.batch and not (self.must_run_unbatched or self.attempts):
            return handler.event.type
        return None

    @property
    def pipelined(self) -> bool:
        """Whether its handler's writes may be sent later, together with those of other messages."""
        return self.handler is not None and self.handler.pipeline and not self.must_run_unbatched

    @property
    def ordering_key(self) -> OrderingKey:
        """The key whose order a transaction must preserve. A message from a queue has no key, but may have an entity."""
        return self.queue if self.sequence is None else OrderingKey(self.queue.topic, True, self.sequence[0].key.encode())

    def hide(self, text: str) -> str:
        """Redacts a text that may quote this message."""
        return hide_all((self,), text)

    def may_quote(self, bodies: Iterable[bytes]) -> None:
        """Registers other message bodies that the handler receives, so that ``hide`` redacts their values too. Each body takes
        effect at once, because the upcaster that produces the next one may log."""
        if self.redactor:
            noted: list[bytes] = []
            self._other_bodies = noted
            for body in bodies:
                noted.append(body)
                if self._quotable is not None:
                    self._quotable |= self.redactor.quotable(body, ())

    def read_quotable(self, message: Message) -> dict[str, str]:
        if self._quotable is None:
            headers = self.record.headers
            # Set this before the upcasters run below, because one of them may log.
            self._quotable = self.redactor.quotable(message.body, headers)
            decoded = self.event is not None or self.problem is not None
            if self.handler is not None and decoded and (others := list(readings(message, self.handler.event))):
                self._quotable = self.redactor.quotable(message.body, [*headers, *others])
            for body in self._other_bodies:
                self._quotable |= self.redactor.quotable(body, ())
        return self._quotable

    def to_stored(self, *, reason: str, error: str, fingerprint: str) -> ParkedOrDeadMessage:
        """Returns the message as it is stored when it is parked or dead, with the position of its first delivery."""
        fingerprint = cause_of_subtype(fingerprint, subtype_of(self.message))
        self.why = reason, error, fingerprint
        if self.doubtful_runs:
            self.history = history_with_undone_run(self.history, attempt=self.attempts + 1)
        if (stored := self.stored) is not None:
            return stored._replace(
                attempts=self.attempts,
                crashes=self.crashes,
                history=self.history,
                reason=reason,
                error=error,
                fingerprint=fingerprint,
            )
        origin = self.record.origin
        return ParkedOrDeadMessage(
            queue=self.queue,
            source=self.name[0],
            id=self.name[1],
            type=self.message.type if self.message is not None else "",
            hash=self.hash or None,
            log=self.record.log,
            partition=origin.partition,
            offset=origin.offset,
            timestamp_ms=self.record.timestamp_ms,
            record_key=self.record.key,
            body=self.record.value,
            headers=pack_headers(self.record.headers),
            attempts=self.attempts,
            crashes=self.crashes,
            reason=reason,
            error=error,
            fingerprint=fingerprint,
            history=self.history,
        )

    def begin(self) -> None:
        """Prepares the message for a run. Decodes the event again if it has run before, because handlers may modify their
        event. Raises Undecodable if a validator or an upcaster refuses the event this time."""
        if self.begun and self.event is not None:
            assert self.message is not None
            assert self.handler is not None
            if (event := event_of(self.message, self.handler.event)) is DROPPED:
                raise Undecodable("an upcaster has dropped the event between two attempts to handle it", reason="schema")
            self.event = event
        self.begun = True
        self.doubtful_runs += 1

    def charge(self, failure: FailureDecision, by_value: str | None = None) -> None:
        """Records a failed run as an attempt of this message. ``by_value`` is stored with a failure that will be retried."""
        self.preceding_runs = 0
        failure = replace(failure, fingerprint=cause_of_subtype(failure.fingerprint, subtype_of(self.message)))
        if failure.fate == "retry":
            cause = RetryCause(failure.fingerprint, by_value)
            failure = replace(failure, history=history_with_cause(failure.history, cause, failure.reason))
        if self.begun and not (self.doubtful_runs or history_has_run(self.history)):
            failure = replace(failure, history=history_with_not_sent(failure.history))
        self.failure = failure
        self.attempts = failure.attempts
        self.crashes = failure.crashes
        self.history = failure.history


def problem_with(consumer: Consumer | None, record: Record, body: bytes | None) -> str | None:
    """Returns why the consumer could not decode ``record`` with an edited body. None if it could, or is not declared."""
    if consumer is None:
        return None
    delivery = read(consumer, msgspec.structs.replace(record, value=body))
    # Errors in the CloudEvents headers are not caused by the body.
    if delivery.problem is None or (delivery.message is None and consumer.format is None):
        return None
    return delivery.hide(text_of(delivery.problem))


def read(consumer: Consumer, record: Record) -> Delivery:
    """Decodes one record. Never raises, whatever is in it."""
    return with_body(read_envelope(consumer, record))


def read_envelope(consumer: Consumer, record: Record) -> Delivery:
    """Decodes all of a record but its event, and so runs no validator and no upcaster."""
    delivery = _decode_envelope(consumer, unpack_debezium_record(record))
    if consumer.format is not None or delivery.message is None or delivery.message.headers:  # most have no other headers
        delivery.resent = find(record.headers)
        if delivery.resent is not None and delivery.message is not None:
            delivery.message = hidden(delivery.message)
    return delivery


def parse_message(consumer: Consumer, record: Record) -> Message:
    return from_record(record) if consumer.format is None or is_blank(record) else consumer.format.message(record)


def _decode_envelope(consumer: Consumer, record: Record) -> Delivery:
    try:
        message = parse_message(consumer, record)
    except Undecodable as error:
        return Delivery(record, DecodeStatus.BROKEN, hash=content_hash(record.value), problem=error)
    handler = consumer.handlers.get(message.type)
    if handler is None and is_blank(record):
        return Delivery(record, DecodeStatus.IGNORE, message, dropped=True)
    # A queue delivers a message only once, so acknowledging it would lose it for every consumer.
    if handler is None and queue_of(record.origin.topic) is not None:
        problem = Undecodable(
            f"no handler for the type {message.type!r}, only for {', '.join(sorted(consumer.handlers))}; the type is read "
            "from the message's type property, or as set by format=ForeignJson(type=...)",
            reason="no_handler",
        )
        return Delivery(record, DecodeStatus.BROKEN, message, hash=content_hash(message.body), problem=problem)
    if handler is None and record.origin.topic == consumer.own_topic:
        problem = Undecodable(f"the answer {message.type!r} is not declared; declare it, then redrive", reason="no_handler")
        return Delivery(record, DecodeStatus.BROKEN, message, hash=content_hash(message.body), problem=problem)
    if handler is None:
        return Delivery(record, DecodeStatus.IGNORE, message)
    redactor = consumer.service.redactor.for_body(message.body)
    return Delivery(record, DecodeStatus.RUN, message, handler=handler, hash=content_hash(message.body), redactor=redactor)


def read_stored(consumer: Consumer, stored: ParkedOrDeadMessage) -> Delivery:
    """Decodes a parked message again, with the handlers and events that are declared now."""
    record = stored.record()
    stored_fields: dict[str, Any] = {
        "attempts": stored.attempts,
        "crashes": stored.crashes,
        "history": stored.history,
        "stored": stored,
        "hash": stored.hash or b"",
        "redactor": consumer.service.redactor.for_body(record.value),
    }
    try:
        message = hidden(parse_message(consumer, record))
    except Undecodable as error:
        # The envelope could be read when the message was stored, so the name by which the inbox knows it is stored too.
        message = Message(stored.id, stored.source, stored.type, record.key, record.headers, record.value)
        return Delivery(record, DecodeStatus.BROKEN, message, problem=error, **stored_fields)
    handler = consumer.handlers.get(message.type)
    if handler is None:
        problem = Undecodable(f"no handler for {message.type!r} any more", reason="no_handler")
        return Delivery(record, DecodeStatus.BROKEN, message, problem=problem, **stored_fields)
    delivery = Delivery(record, DecodeStatus.RUN, message, handler=handler, **stored_fields)
    if stored.id:
        delivery.name = (stored.source, stored.id)
    else:  # it had no id when it was stored, so the inbox does not know it
        delivery.hash = content_hash(message.body)
    return with_body(delivery)


def with_body(delivery: Delivery) -> Delivery:
    """Decodes the body of a message, if it has a handler."""
    message = delivery.message
    handler = delivery.handler
    if message is None or handler is None:
        return delivery
    if (message.version or 1) > handler.event.version:
        delivery.decoded = DecodeStatus.NEWER
        text = f"{message.type} has version {message.version}; this worker supports versions up to {handler.event.version}"
        delivery.problem = Undecodable(text, reason="schema")
        return delivery
    try:
        delivery.event = event_of(message, handler.event)
        if delivery.event is DROPPED:
            delivery.decoded = DecodeStatus.IGNORE
            delivery.event = None
            delivery.dropped = True
        elif handler.refine is not None:
            delivery.handler = handler.refine(delivery.event, message)
    except Undecodable as error:
        delivery.decoded = DecodeStatus.BROKEN
        delivery.problem = error
    if handler.event.sequence is not None and delivery.decoded is DecodeStatus.RUN:
        _read_sequence(delivery, handler)
    return delivery


def _read_sequence(delivery: Delivery, handler: Handler) -> None:
    try:
        sequence = sequence_of(delivery.event, handler.event)
    except Exception as error:  # the key may be a function of the application
        delivery.decoded = DecodeStatus.BROKEN
        delivery.problem = Undecodable(quote_error(error), reason="schema")
        return
    if sequence is not None:
        delivery.sequence = VersionedEntityKey(delivery.queue.topic, queue_key(sequence[0]).decode()), sequence[1]


def hide_all(deliveries: Sequence[Delivery], text: str) -> str:
    """Redacts a text that may quote any of these messages."""
    redactions = [
        (delivery.redactor, delivery.read_quotable(delivery.message))
        for delivery in deliveries
        if delivery.redactor and delivery.message is not None
    ]
    return redactions[0][0].hide_quoted([quotable for _, quotable in redactions], text) if redactions else text


def log_fields(consumer: str, deliveries: Sequence[Delivery], attempt: int | None = None) -> dict[str, object]:
    """Returns the fields that log lines have about the messages being handled. For several messages (a batch handler's)
    these are their ids and what they share."""
    first = deliveries[0]
    message = deliveries[0].message
    shared = {"consumer": consumer, "type": message.type if message is not None else None}
    if (subtype := subtype_of(message)) is not None:
        shared[SUBTYPE_LABEL] = subtype
    if len(deliveries) > 1:
        return shared | {"id": [delivery.name[1] for delivery in deliveries], "attempt": 1, **traces.log_fields(None)}
    return shared | {
        "id": first.name[1],
        "source": first.name[0],
        "key": message.key if message is not None else first.record.key,
        "attempt": first.attempts + 1 if attempt is None else attempt,
        "correlation_id": message.correlation_id if message is not None else None,
        **traces.log_fields(message),
    }


def problem_failure(delivery: Delivery, *, hold: bool) -> FailureDecision:
    """Returns the failure of a message that cannot be decoded. It is dead, and no run is counted, since no handler ran."""
    problem = delivery.problem
    assert problem is not None
    detail = delivery.message.type if delivery.message is not None else delivery.record.origin.topic
    return FailureDecision(
        fate="dead",
        reason=problem.reason,
        error=describe_error(problem, delivery.hide),
        fingerprint=cause_of_subtype(fingerprint_of_reason(problem.reason, detail), subtype_of(delivery.message)),
        attempts=delivery.attempts,
        crashes=delivery.crashes,
        delay_s=0.0,
        history=delivery.history,
        hold=hold,
    )


def needs_run(delivery: Delivery) -> bool:
    """Returns whether the message's next transaction is to call the application's handler."""
    return delivery.is_runnable and not (delivery.handler is not None and delivery.handler.skips_run)


def skip_run(delivery: Delivery, substitute: Handler) -> None:
    """Replaces the handler of a message that needs no run by one with ``skips_run=True``, which only settles it. The gates
    never see such a message, so it uses no slot of a limit, waits for no outage, and does not affect a circuit. It still waits
    behind earlier messages of its key."""
    delivery.handler = substitute
    delivery.event = None
    delivery.uses = ()
