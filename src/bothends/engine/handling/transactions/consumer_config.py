"""Defines the settings and state that all handler transactions of one consumer share.

That state includes the failures that used no retry, while a gate makes their message wait. Only a limited number of lock
conflicts and timeouts per message go uncharged. A parked message is read anew and loses those counts. Under a slow limit it
would therefore be repeated forever, and use up all slots of its wait queue.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from bothends.base.registry import ConfluentRegistryClient
from bothends.core.retry import Retry
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.crash_suspects import CrashSuspects, Name
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.engine.handling.transactions.gates import AdmissionGate, FailureGate
from bothends.engine.handling.transactions.handler_warnings import OUTSIDE_COMMIT, HandlerWarning
from bothends.engine.handling.transactions.hooks import ConsumerPolicy, HandlerTransactionHook
from bothends.engine.handling.transactions.pause_reader import OperatorPauseReader
from bothends.engine.handling.transactions.repeats import EffectsRepeatBackoff
from bothends.engine.handling.transactions.unstored_results import UnstoredResults
from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.service.requests.reply_rows import can_reply
from bothends.stores import Store
from bothends.stores.coverage import LostOffsetReplayRange

_REMEMBERED_MAX = 10_000
LOST_CONNECTIONS_MAX = 5
"""The number of runs of one attempt that may lose a connection that they opened themselves, without using a retry. The database
accepted connections before each of these runs, so a run that loses yet another one probably breaks it itself, and repeats its
external calls each time."""
if TYPE_CHECKING:
    from bothends.service import Consumer, Handler
    from bothends.stores.contract import OutboxSteps
    from bothends.stores.inbox_types import UnfinishedHandlerRun
    from bothends.stores.rows import ExternalCallPrimaryKey
    from bothends.stores.steps import Steps

_NO_RETRY = Retry(attempts=1, then="pass")


class UnchargedFailures:
    """Counts the lock conflicts, timeouts and lost connections that were not charged to a message, for one consumer in one
    process. Threads share it without a lock, because a lost update only causes further tries."""

    def __init__(self) -> None:
        self._by_name: dict[Name, tuple[int, bool]] = {}
        self._lost_connections: dict[Name, int] = {}

    def excuse_lost_connection(self, name: Name) -> bool:
        """Counts a run that has lost a connection to the consumer's database. Returns whether that is still treated as an
        outage, which uses no retry."""
        if len(self._lost_connections) >= _REMEMBERED_MAX:
            self._lost_connections.clear()
        count = self._lost_connections.pop(name, 0) + 1
        if count <= LOST_CONNECTIONS_MAX:
            self._lost_connections[name] = count
        return count <= LOST_CONNECTIONS_MAX

    def save(self, delivery: Delivery) -> None:
        if delivery.contentions or delivery.timeout_excused:
            if len(self._by_name) >= _REMEMBERED_MAX:
                self._by_name.clear()
            self._by_name[delivery.name] = delivery.contentions, delivery.timeout_excused

    def restore(self, delivery: Delivery) -> None:
        if delivery.is_runnable and (saved := self._by_name.pop(delivery.name, None)) is not None:
            delivery.contentions, delivery.timeout_excused = saved


@dataclass(frozen=True, slots=True)
class ConsumerRuntime:
    """Configures the handler transactions of one consumer on one store. ``wiring.configure_consumer`` creates it."""

    consumer: Consumer
    number: int
    """The consumer's number in the database, from ``register``."""
    group: str
    """The consumer's group name, which stays the same when the consumer is renamed."""
    store: Store
    worker: str
    """Names this process in its start markers."""
    lease_s: float
    now: Callable[[], str]
    """Returns the database's time (RFC 3339), as far as this process knows it."""
    random: Callable[[], float]
    suspects: CrashSuspects = field(default_factory=CrashSuspects)
    uncharged_failures: UnchargedFailures = field(default_factory=UnchargedFailures)
    repeats: EffectsRepeatBackoff = field(default_factory=EffectsRepeatBackoff)
    waiting_calls: list[None] = field(default_factory=list)
    """Has one entry for each ``ctx.once`` call that is waiting for another worker's lease. It is a list instead of a number
    because several threads change it."""
    batch_sizer: BatchSizer = field(default_factory=BatchSizer)
    watch: Callable[[], Callable[[], StalledConnectionSide]] = lambda: lambda: StalledConnectionSide.NONE
    """Starts watching this process and the database for long pauses. Returns a function that reports which of them has paused
    since then."""
    by_message: bool = False
    """Whether emitted events are written only to PostgreSQL's write-ahead log (``relay_source`` is ``message``)."""
    registry: ConfluentRegistryClient | None = None
    """Set if the consumer reads Avro."""
    pipeline: bool = False
    """Whether handlers with ``pipeline=True`` get a pipeline. Without one they run like all others."""
    former_id_name: str | None = None
    """The ``id_name`` that the consumer has inherited from an earlier release."""
    prefix: str = ""
    """The setting ``group_prefix``."""
    on_queues: bool = False
    """Whether the broker has queues instead of a log with positions."""
    recovered: Mapping[str, LostOffsetReplayRange] = field(default_factory=dict)
    """By topic, the records that the consumer reads again because the broker has lost its position."""
    former_types: Mapping[str, float] = field(default_factory=dict)
    """The event types that only another release of the consumer had a handler for, each with the Unix time at which that
    handler was removed."""
    gates: Sequence[AdmissionGate] = ()
    """The gates that may make the consumer's messages wait without using a retry, in the order in which they are asked."""
    failure_gate: FailureGate = field(default_factory=FailureGate)
    """Becomes the first of the gates, so that a message that it parks uses up nothing at the others."""
    policy: ConsumerPolicy = field(default_factory=ConsumerPolicy)
    hooks: Sequence[HandlerTransactionHook] = ()
    context_extensions: Mapping[str, Callable[[Any], object]] = field(default_factory=dict)
    """The parts of a handler's ``ctx`` that features implement, by name. Each is called with the ``HandlerScope`` of the
    run."""
    running_calls: set[ExternalCallPrimaryKey] = field(default_factory=set)
    """The ``ctx.once`` calls that this process is making, also in runs that have ended."""
    unstored_results: UnstoredResults = field(default_factory=UnstoredResults)
    outside_commits: HandlerWarning = field(default_factory=lambda: HandlerWarning(OUTSIDE_COMMIT))
    pause_reader: OperatorPauseReader | None = None
    """None in the test kit and the explorer, where no operator can pause a consumer."""
    wake_relays: Callable[[], None] = lambda: None
    """Called after the commit of a transaction that has added events. It must neither wait nor raise."""
    prepare_thread: Callable[[], None] = lambda: None
    """Called on the thread that creates a runner."""
    simulated_retry: Retry | None = None
    """The policy that the explorer uses in place of the consumer's."""

    def __post_init__(self) -> None:
        others = (gate for gate in self.gates if not isinstance(gate, FailureGate))
        object.__setattr__(self, "gates", (self.failure_gate, *others))

    @property
    def id_name(self) -> str:
        """The name from which ids of emitted events and keys of ``ctx.once`` are derived."""
        return self.group if self.former_id_name is None else self.former_id_name

    @property
    def outbox(self) -> OutboxSteps:
        """The steps that add emitted events."""
        return self.store.messages if self.by_message else self.store.outbox

    @property
    def silent_s(self) -> float:
        """Seconds without traffic after which the worker or the server gives up a connection by itself. This is the last resort
        for a frozen worker that no other process ends, and for a network that drops packets."""
        return self.consumer.timeout_s + self.lease_s

    @property
    def claim_s(self) -> float:
        """The age in seconds after which other workers stop waiting for a start marker's run, even if its worker is alive. That
        is long enough for a run that fails after others in its transaction, and then runs again alone."""
        return 2 * self.silent_s

    @property
    def retry(self) -> Retry:
        """The consumer's retry policy, or a single attempt if runs must not repeat."""
        return (self.simulated_retry or self.consumer.retry) if self.policy.may_repeat_runs else _NO_RETRY

    def retry_of(self, handler: Handler | None) -> Retry:
        return self.retry if handler is None or handler.retry is None else handler.retry

    def reports_failure(self, delivery: Delivery) -> bool:
        """Returns whether the message is a request whose caller is told if it becomes a dead letter."""
        return delivery.is_command and can_reply(dict(delivery.record.headers), self.consumer.reply_to)

    def holds_undecoded(self, delivery: Delivery) -> bool:
        """Returns whether the dead letter of a message that cannot be decoded holds its key. A message without a handler never
        does, since a consumer does not depend on a type that it ignores."""
        lacks_handler = delivery.problem is not None and delivery.problem.reason == "no_handler"
        return not lacks_handler and self.retry.holds(is_decided=self.reports_failure(delivery))

    def timeout_of(self, handler: Handler | None) -> float:
        """Returns the timeout in seconds for one run of this handler."""
        return self.consumer.timeout_s if handler is None or handler.timeout_s is None else handler.timeout_s

    def open_runs(self) -> Steps[list[UnfinishedHandlerRun]]:
        """Reads the start markers of other workers, for ``suspects``."""
        inbox = self.store.inbox
        return (inbox.open_runs if self.consumer.inbox else inbox.open_runs_without_inbox)(self.number, self.worker)
