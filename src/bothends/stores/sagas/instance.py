"""Defines what is stored of a saga's instance, and what follows from it without the user's code.

    open ─▶ done ─▶ undoing ─▶ undone        A step is *given up* when it times out or fails, and when its instance aborts.
     │  ╲     ▲                              Handlers hear no more of it then. A step that is done and given up is undone,
     ▼   ╲    │ redriven                     whichever of the two came first.
  refused ◀─ failed

A step without an undo has the trouble ``late_success`` if it is done, its instance has aborted, and no handler has received
its success. Only an operator clears that.

These forms are stored as MessagePack. A row that has a new field or value needs a higher ``format``, so that workers of earlier
releases leave it alone. Times are seconds since the instance's first message.
"""

from collections.abc import Iterator
from functools import lru_cache
from hashlib import sha256
from typing import Literal, NamedTuple

from msgspec import Struct

OVERDUE_S = 300.0
"""Seconds after which a deadline that has not fired is reported."""
ENDED_STATUSES = ("finished", "aborted", "undoing")
PATIENCE_S = 3_600.0
"""Seconds after which a missing start is reported, or a missing answer that has no deadline."""
Trouble = Literal["undo_failed", "outcome_unknown", "late_success", "step_failed", "unanswered", "overdue", "idle", "unstarted"]


class EncodedSagaValue(Struct, frozen=True, omit_defaults=True, cache_hash=True, gc=False):
    """An encoded saga message or saga state. It can still be sent if its class has changed since it was encoded."""

    type: str
    version: int
    body: bytes
    topic: str = ""
    key: str | None = None
    headers: tuple[tuple[str, bytes], ...] = ()
    content_type: str | None = "application/json"
    strict: bool = False


class SagaStepRecord(Struct, frozen=True, omit_defaults=True, cache_hash=True, gc=False):
    """One command that a saga instance has sent, with its undo command and its status."""

    name: str
    """The command's type, and its number among those of that type: ``card.charge#1``."""
    command: EncodedSagaValue
    undo: EncodedSagaValue | None = None
    status: Literal["open", "failed", "refused", "done", "undoing", "undone"] = "open"
    is_given_up: bool = False
    since_s: float = 0.0
    """When the command or its undo was sent, or when it timed out."""
    due_s: float | None = None
    trouble: Literal["undo_failed", "outcome_unknown", "late_success"] | None = None
    is_sent_with_abort: bool = False
    """Whether the handler that aborted the instance has sent the step, which is then meant to succeed after the abort. Earlier
    releases ignore this field, so it needs no higher format."""

    @property
    def is_awaited(self) -> bool:
        """Whether the saga still waits for this step's result, so that a handler will get it."""
        return self.status == "open" and not self.is_given_up

    @property
    def is_unsettled(self) -> bool:
        """Whether a reply can still change this step's status."""
        return self.status in ("open", "failed", "undoing")

    @property
    def owes_undo(self) -> bool:
        return self.status == "done" and self.is_given_up and self.undo is not None


class SagaEventWait(Struct, frozen=True, omit_defaults=True):
    """A saga instance's wait for an event of one of these types, with an optional deadline."""

    name: str
    types: tuple[str, ...]
    due_s: float | None = None


class StuckSagaAlarmTime(NamedTuple):
    """The time from which a saga instance needs a person's attention unless it makes progress, and the kind of problem."""

    at_s: float
    trouble: Trouble


class SagaInstanceState(Struct, frozen=True, omit_defaults=True):
    """The stored state of one saga instance."""

    stage: Literal["unstarted", "running", "finished", "aborted"] = "unstarted"
    state: EncodedSagaValue | None = None
    steps: tuple[SagaStepRecord, ...] = ()
    waits: tuple[SagaEventWait, ...] = ()
    waits_made: int = 0
    early: tuple[EncodedSagaValue, ...] = ()
    """The events that arrived before the event that starts the instance."""

    @property
    def status(self) -> str:
        return "undoing" if self.stage == "aborted" and any(step.status == "undoing" for step in self.steps) else self.stage

    @property
    def _awaited_steps(self) -> list[SagaStepRecord]:
        return [step for step in self.steps if step.status == "open" and not step.is_given_up]

    @property
    def awaited(self) -> list[str]:
        """The types of the commands whose replies the saga instance waits for, and of the events that it expects."""
        commands = [step.command.type for step in self._awaited_steps]
        return commands + [type for wait in self.waits for type in wait.types]

    @property
    def phase(self) -> str:
        """The message types that the saga instance waits for, separated by commas, or its status if it waits for nothing."""
        return ", ".join(sorted(set(self.awaited))) or self.status

    @property
    def is_settled(self) -> bool:
        """Whether the saga instance has ended and all its steps are settled, so that no message can change it any more."""
        return self.stage in ("finished", "aborted") and not any(step.is_unsettled for step in self.steps)

    @property
    def is_closed(self) -> bool:
        """Whether the saga instance is settled and needs no operator, so that it may be purged."""
        return self.is_settled and not any(step.trouble for step in self.steps)

    def deadlines(self) -> list[tuple[float, str]]:
        """Returns the time and the name of each deadline, the earliest first."""
        timed: list[SagaStepRecord | SagaEventWait] = [*self._awaited_steps, *self.waits]
        return sorted((pending.due_s, pending.name) for pending in timed if pending.due_s is not None)

    def alarm(self) -> StuckSagaAlarmTime | None:
        first = min(self._list_alarms(), default=None)
        return None if first is None else StuckSagaAlarmTime(*first)

    def _list_alarms(self) -> Iterator[tuple[float, Trouble]]:
        if self.stage == "unstarted":
            yield PATIENCE_S, "unstarted"
        if self.stage == "running" and not self.awaited:
            yield 0.0, "idle"
        for due_s, _ in self.deadlines()[:1]:
            yield due_s + OVERDUE_S, "overdue"
        for step in self.steps:
            if step.trouble is not None:
                yield step.since_s, step.trouble
            elif step.status == "open":
                yield max(step.since_s, step.due_s or 0.0) + PATIENCE_S, "unanswered"
            elif step.status in ("failed", "undoing"):
                yield step.since_s + PATIENCE_S, "step_failed" if step.status == "failed" else "unanswered"


class SagaTimelineEntry(Struct, frozen=True, omit_defaults=True, gc=False):
    """One line of a saga instance's timeline. It has message types and ids, but no content."""

    at_s: float
    what: str
    message_id: str
    phase: str
    sent: tuple[str, ...] = ()
    emitted: tuple[str, ...] = ()
    note: str = ""


def message_id(instance: str, name: str, role: Literal["do", "undo", "due"]) -> str:
    """Returns the message id of a saga step's command, undo or deadline. A reply repeats this id, which identifies the instance
    and the step. The id is the same even if a restored database handles its messages again in another order."""
    return f"{instance}.{digest_of(name)}.{role}"


@lru_cache(maxsize=10_000)
def digest_of(name: str) -> str:
    """Returns the part of a saga message's id that identifies its step or wait. Cached, since all instances of a saga use the
    same names."""
    return sha256(name.encode()).hexdigest()[:12]


def instance_of(message_id: str) -> str:
    return message_id.partition(".")[0]
