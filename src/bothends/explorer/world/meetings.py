"""Plans runs in which two messages race (a *meeting*), or in which messages come in a given order.

Workers handle messages of one key in order. Those of other keys and consumers may run at any moment. Data that a handler has
read, or has sent elsewhere, may then be out of date when it goes on or is retried, so a second message runs at these points. If
neither order of the two messages gives the same result, that is a finding.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from bothends.explorer.world.boundaries import Fault, FaultBoundary, FaultPointKind
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.explorer.world.statements import writes

COPY = "a copy of "
"""The prefix in the name of a duplicate that races with its original message."""
TASK, AFTERWARDS = "its task", "afterwards"
"""The names of messages whose code is not disturbed: a queued task, and the function of ``then=``."""
GETS = (FaultPointKind.DELIVER, FaultPointKind.RECEIVE)


def kind_of_message(name: str) -> str:
    """Returns ``order.paid`` for ``order.paid #1``."""
    return name.rpartition(" #")[0]


class ConsumerMessagePair(NamedTuple):
    """Identifies one message at one consumer, by the names of both."""

    consumer: str
    message: str

    @property
    def kind(self) -> tuple[str, str]:
        return self.consumer, kind_of_message(self.message)


class MessageRacePlan(dict[int, Fault]):
    """A fault plan for a race: the message ``other`` runs right after the boundary with the fault ``MEETS`` or
    ``CRASH_MEETS``."""

    def __init__(
        self, faults: Mapping[int, Fault], other: ConsumerMessagePair, *, task: int | None = None, sweeps: int = 1
    ) -> None:
        super().__init__(faults)
        self.other = other
        self.task = task
        """The boundary of the call that has queued ``other``, if that is a task."""
        self.sweeps = sweeps
        """How often the code of ``--then`` runs at least."""

    @property
    def is_of_follow_up(self) -> bool:
        """Whether an earlier fault makes the code queue the task."""
        return self.task is not None and len(self) > 1


class FixedDeliveryOrderPlan(dict[int, Fault]):
    """A plan without faults, in which messages are delivered in ``order``. Those that it leaves out come last."""

    def __init__(self, order: Iterable[ConsumerMessagePair], *, jobs: bool = True, sweeps: int = 1) -> None:
        super().__init__()
        self.order, self.jobs = tuple(order), jobs
        """``jobs`` says whether scheduled jobs run."""
        self.sweeps = sweeps


class FreshMemoryPerAttemptPlan(dict[int, Fault]):
    """A fault plan in which, from the first fault on, each attempt begins with the memory of a new process."""


def meetings(
    recording: FaultInjectingRunRecorder,
    lossy: Set[str],
    closely: Set[str],
    only: ConsumerMessagePair | None = None,
) -> Iterator[tuple[MessageRacePlan, MessageRacePlan]]:
    """Yields a plan for each race that is possible in a recorded run, with the plan in which the same two messages run one
    after the other.

    Consumers in ``closely`` are interrupted at each of their steps. Of several other messages of one kind, only the first is
    used. ``only`` is set if that message was held back until all others were done.
    """
    delivered = _deliveries(recording.boundaries)
    held = {n: fault for n, fault in recording.plan.items() if fault is Fault.REORDER}
    for boundary, following in zip(recording.boundaries, recording.boundaries[1:], strict=False):
        handling = ConsumerMessagePair(boundary.consumer, boundary.message)
        is_step = boundary.consumer in closely and following.users and boundary.kind not in GETS
        if handling not in delivered or boundary.consumer in lossy or not (is_step or _is_race_point(boundary)):
            continue
        for other in _others(recording, delivered, boundary, only):
            if other.consumer not in lossy:
                after = MessageRacePlan(held | {delivered[handling].number: Fault.MEETS}, other)
                yield MessageRacePlan(held | {boundary.number: Fault.MEETS}, other), after
                if boundary.kind is FaultPointKind.CALL and boundary.durable and not other.message.startswith(COPY):
                    yield MessageRacePlan(held | {boundary.number: Fault.CRASH_MEETS}, other), after


def early_tasks(recording: FaultInjectingRunRecorder) -> Iterator[tuple[MessageRacePlan, MessageRacePlan]]:
    """Yields a plan in which a queued task runs at once, and one in which it runs after all else, for the first task of each
    name and line that is followed by a commit."""
    seen: set[tuple[str, object]] = set()
    for b in recording.boundaries:
        if b.call is None or b.call.task is None or b.call.role is None:  # one with a long delay has no role
            continue
        if (b.call.name, b.where) in seen or b.message == AFTERWARDS:
            continue
        rest = (step for step in recording.boundaries[b.number :] if (step.consumer, step.message) == (b.consumer, b.message))
        if any(step.durable and step.kind in (FaultPointKind.COMMIT, FaultPointKind.SQL) for step in rest):
            seen.add((b.call.name, b.where))
            other = ConsumerMessagePair(b.call.name.removesuffix(".delay"), TASK)
            yield MessageRacePlan({b.number: Fault.MEETS}, other, task=b.number), MessageRacePlan({}, other, task=b.number)


def _others(
    recording: FaultInjectingRunRecorder,
    delivered: Mapping[ConsumerMessagePair, FaultBoundary],
    boundary: FaultBoundary,
    only: ConsumerMessagePair | None,
) -> Iterator[ConsumerMessagePair]:
    handling = ConsumerMessagePair(boundary.consumer, boundary.message)
    is_call = delivered[handling].kind is FaultPointKind.RECEIVE
    if is_call and only is None:
        yield ConsumerMessagePair(handling.consumer, COPY + handling.message)
    met: set[tuple[str, str]] = set()
    for other, delivery in delivered.items():
        if delivery.number <= boundary.number or other == handling or only not in (None, other):
            continue
        if is_call or delivery.kind is FaultPointKind.RECEIVE:
            if other.consumer == handling.consumer:
                yield other
        elif other.kind not in met and (only is None or other.kind != handling.kind) and _may_meet(recording, boundary, other):
            met.add(other.kind)
            yield other


def _deliveries(boundaries: Sequence[FaultBoundary]) -> dict[ConsumerMessagePair, FaultBoundary]:
    """Returns the last delivery of each message to each consumer."""
    return {ConsumerMessagePair(b.consumer, b.message): b for b in boundaries if b.kind in GETS}


def _is_race_point(boundary: FaultBoundary) -> bool:
    """Returns whether the handler reads or sends data at this boundary, or lets other coroutines run.

    That includes the end of ``ctx.reading()``, the only rollback of an undisturbed run. Within it, SQLite in memory lets no
    other connection write.
    """
    if boundary.kind in (FaultPointKind.ROLLBACK, FaultPointKind.PAUSE):
        return True
    return boundary.users and (
        boundary.kind is FaultPointKind.CALL or (boundary.kind is FaultPointKind.SQL and not writes(boundary.text))
    )


def _may_meet(recording: FaultInjectingRunRecorder, boundary: FaultBoundary, other: ConsumerMessagePair) -> bool:
    """Returns whether the message ``other`` is already published at ``boundary``, and can run concurrently with the message
    there. Messages with the same key and consumer cannot."""
    earlier = recording.boundaries[: boundary.number]
    if not any(b.kind is FaultPointKind.PUBLISH and other.message in b.text.split(", ") for b in earlier):
        return False
    if boundary.consumer != other.consumer:
        return True
    keys = [recording.keys.get(message) for message in (boundary.message, other.message)]
    return keys[0] != keys[1] or keys[0] is None or keys[0][1] is None
