"""Defines boundaries (points at which a run can be disturbed) and faults, and which fault is possible at which boundary."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field

from bothends.testing.guard import SourceLocation
from bothends.testing.stand_ins import RecordedExternalCall

RELAY, WORKER = "relay", "worker"
"""The two simulated processes. All consumers run in the worker."""


class FaultPointKind(enum.Enum):
    """The kind of action that follows a boundary."""

    BEGIN = "begin"
    SQL = "sql"
    COMMIT = "commit"
    ROLLBACK = "rollback"
    PUBLISH = "publish"
    DELIVER = "deliver"
    ACK = "acknowledge"
    CALL = "call"
    RECEIVE = "receive"
    """A function of the user's is called with a message."""
    POLL = "poll"
    """A loop of the user's gets a message."""
    STORE = "store"
    """A Kafka client notes an offset that its timer will commit."""
    PAUSE = "pause"
    """A coroutine of the user's sleeps, so that others run."""
    DUE = "due"
    """The planned time of a job has come."""


ARRIVALS = (FaultPointKind.DELIVER, FaultPointKind.RECEIVE, FaultPointKind.POLL)
"""The boundaries with which an attempt begins."""


class Fault(enum.Enum):
    """A failure that the checker can inject at a boundary of a run."""

    CRASH_BEFORE = "crash before"
    CRASH_AFTER = "crash after"
    FAILS = "fails"
    """The action raises an error and has no effect."""
    HAPPENED = "fails although it happened"
    STATUS_504 = "answers 504 although it happened"
    STATUS_503 = "answers 503"
    TIMES_OUT = "times out"
    LOST_ACK = "lost acknowledgement"
    DUPLICATE = "duplicate"
    DELAYED_COPY = "delayed copy"
    REORDER = "reordered"
    UNREADABLE = "unreadable message"
    TIMER = "offsets committed by the timer, then a crash"
    MEETS = "meets another one"
    """Another message is handled before this one goes on (``meetings.py``)."""
    CRASH_MEETS = "crash after, and another message first"
    CRASH_FOR_A_DAY = "crash after, and a restart on the next day"
    OVERTAKEN = "overtaken by later versions"
    LATE = "late run"
    MISSED = "missed run"
    FIRES_FIRST = "late, so that timers fire first"
    """The message is delayed until just after the timers that its handler cancels or sets have fired."""

    @property
    def is_failure(self) -> bool:
        """Whether this fault makes the action end with an error, without taking effect."""
        return self in (Fault.FAILS, Fault.STATUS_503, Fault.TIMES_OUT)

    @property
    def is_error(self) -> bool:
        """Whether this fault makes the action end with an error, whether or not it has taken effect."""
        return self.is_failure or self in (Fault.HAPPENED, Fault.STATUS_504)

    @property
    def is_crash(self) -> bool:
        return self in (Fault.CRASH_BEFORE, Fault.CRASH_AFTER, Fault.TIMER, Fault.CRASH_MEETS, Fault.CRASH_FOR_A_DAY)


FAULTS: Mapping[FaultPointKind, tuple[Fault, ...]] = {
    FaultPointKind.COMMIT: (Fault.HAPPENED, Fault.FAILS),
    FaultPointKind.CALL: (Fault.HAPPENED, Fault.FAILS),
    FaultPointKind.ACK: (Fault.LOST_ACK,),
    FaultPointKind.DELIVER: (Fault.DUPLICATE, Fault.DELAYED_COPY, Fault.REORDER),
    FaultPointKind.PUBLISH: (Fault.HAPPENED, Fault.FAILS, Fault.DUPLICATE),
    FaultPointKind.RECEIVE: (Fault.DUPLICATE, Fault.DELAYED_COPY),
    FaultPointKind.POLL: (Fault.DUPLICATE, Fault.DELAYED_COPY, Fault.UNREADABLE),
    FaultPointKind.STORE: (Fault.TIMER,),
    FaultPointKind.SQL: (Fault.FAILS,),
    FaultPointKind.DUE: (Fault.LATE, Fault.MISSED),
    FaultPointKind.PAUSE: (),
    FaultPointKind.BEGIN: (),
    FaultPointKind.ROLLBACK: (),
}
"""The possible faults by kind of boundary. Crashes are possible everywhere."""


class Crash(BaseException):
    """Raised to simulate that the process dies here.

    It is not an ``Exception``, so ``except Exception`` does not catch it. Code that catches it anyway gets it again at the
    next boundary.
    """


@dataclass(frozen=True, slots=True)
class FaultBoundary:
    """One recorded action of a run at which a fault can be injected, such as a statement, a delivery or an outside call.
    ``number`` counts from 0 over all processes."""

    number: int
    kind: FaultPointKind
    process: str
    text: str
    """The action, in words or as the text of the statement."""
    consumer: str = ""
    message: str = ""
    """The message that is being handled, by type and number of publication: ``order.paid #1``."""
    users: bool = False
    """Whether the user's code causes the action."""
    durable: bool = False
    """Whether the action has an effect that a crash does not undo."""
    where: SourceLocation | None = None
    call: RecordedExternalCall | None = None
    on_commit: bool = False
    """Whether the user's code causes the action after the handler has returned."""
    beside: bool = False
    """Whether the second of two simultaneous messages causes the action."""
    connection: int = field(default=0, compare=False, repr=False)
    """Distinguishes the connections that the user's code opens to PostgreSQL, whose transactions may overlap. Otherwise 0."""

    def repeats(self, other: FaultBoundary) -> bool:
        """Returns whether this is the same outside call as ``other``, for the same message. The idempotency key may differ."""
        if self.call is None or other.call is None or (self.consumer, self.message) != (other.consumer, other.message):
            return False
        return (self.call.name, self.call.arguments) == (other.call.name, other.call.arguments)


Plan = Mapping[int, Fault]
"""Faults by the number of their boundary. Empty for the undisturbed run."""


class LastingFaultPlan(dict[int, Fault]):
    """A plan in which the error of an outside call lasts until the attempt ends, so that a client's own retries fail too.

    It starts with the first error. Its first run adds the same fault at each retry, and later runs only replay those.
    """
