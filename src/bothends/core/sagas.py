"""Defines what is stored of a saga's instance, and what follows from it without the user's code.

    open ─▶ done ─▶ undoing ─▶ undone        A step is *given up* when it times out or fails, and when its instance aborts.
     │  ╲     ▲                              Handlers hear no more of it then. A step that is done and given up is undone,
     ▼   ╲    │ redriven                     whichever of the two came first.
  refused ◀─ failed

These forms are stored as MessagePack. A row that has a new field or value needs a higher ``format``, so that workers of earlier
releases leave it alone. Times are seconds since the instance's first message.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from hashlib import sha256
from typing import Literal, NamedTuple

from msgspec import Struct

__all__ = [
    "PATIENCE_S",
    "Alarm",
    "Entry",
    "Instance",
    "Packed",
    "Step",
    "Trouble",
    "Wait",
    "digest_of",
    "instance_of",
    "message_id",
]

OVERDUE_S = 300.0
"""Seconds after which a deadline that has not fired is reported."""
PATIENCE_S = 3_600.0
"""Seconds after which a missing start is reported, or a missing answer that has no deadline."""
Trouble = Literal["undo_failed", "outcome_unknown", "step_failed", "unanswered", "overdue", "idle", "unstarted"]


class Packed(Struct, frozen=True, omit_defaults=True, cache_hash=True, gc=False):
    """An encoded message or state. It can be sent although its class has changed since."""

    type: str
    version: int
    body: bytes
    topic: str = ""
    key: str | None = None
    headers: tuple[tuple[str, bytes], ...] = ()
    content_type: str | None = "application/json"
    strict: bool = False


class Step(Struct, frozen=True, omit_defaults=True, cache_hash=True, gc=False):
    """One command that an instance has sent."""

    name: str
    """The command's type, and its number among those of that type: ``card.charge#1``."""
    command: Packed
    undo: Packed | None = None
    status: Literal["open", "failed", "refused", "done", "undoing", "undone"] = "open"
    is_given_up: bool = False
    since_s: float = 0.0
    """When the command or its undo was sent, or when it timed out."""
    due_s: float | None = None
    trouble: Literal["undo_failed", "outcome_unknown"] | None = None

    @property
    def is_awaited(self) -> bool:
        """Whether a handler will get its result."""
        return self.status == "open" and not self.is_given_up

    @property
    def is_unsettled(self) -> bool:
        """Whether an answer can still change it."""
        return self.status in ("open", "failed", "undoing")

    @property
    def owes_undo(self) -> bool:
        return self.status == "done" and self.is_given_up and self.undo is not None


class Wait(Struct, frozen=True, omit_defaults=True):
    """An instance expects an event of one of these types."""

    name: str
    types: tuple[str, ...]
    due_s: float | None = None


class Alarm(NamedTuple):
    """From this time on a person must look at an instance, unless it moves on."""

    at_s: float
    trouble: Trouble


class Instance(Struct, frozen=True, omit_defaults=True):
    stage: Literal["unstarted", "running", "finished", "aborted"] = "unstarted"
    state: Packed | None = None
    steps: tuple[Step, ...] = ()
    waits: tuple[Wait, ...] = ()
    waits_made: int = 0
    early: tuple[Packed, ...] = ()
    """The events that have come before its start."""

    @property
    def status(self) -> str:
        return "undoing" if self.stage == "aborted" and any(step.status == "undoing" for step in self.steps) else self.stage

    @property
    def _awaited_steps(self) -> list[Step]:
        return [step for step in self.steps if step.status == "open" and not step.is_given_up]

    @property
    def awaited(self) -> list[str]:
        """The types of its open commands and expected events."""
        commands = [step.command.type for step in self._awaited_steps]
        return commands + [type for wait in self.waits for type in wait.types]

    @property
    def phase(self) -> str:
        """What it waits for while it runs, and else its status."""
        return ", ".join(sorted(set(self.awaited))) or self.status

    @property
    def is_closed(self) -> bool:
        """Whether no message can change it any more."""
        return self.stage in ("finished", "aborted") and not any(step.is_unsettled for step in self.steps)

    def deadlines(self) -> list[tuple[float, str]]:
        """Returns the time and the name of each deadline, the earliest first."""
        timed: list[Step | Wait] = [*self._awaited_steps, *self.waits]
        return sorted((one.due_s, one.name) for one in timed if one.due_s is not None)

    def alarm(self) -> Alarm | None:
        first = min(self._list_alarms(), default=None)
        return None if first is None else Alarm(*first)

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


class Entry(Struct, frozen=True, omit_defaults=True, gc=False):
    """One line of an instance's timeline. It has types and ids, and no content."""

    at_s: float
    what: str
    message_id: str
    phase: str
    sent: tuple[str, ...] = ()
    emitted: tuple[str, ...] = ()
    note: str = ""


def message_id(instance: str, name: str, role: Literal["do", "undo", "due"]) -> str:
    """Returns the id of a step's command, undo or deadline. A reply repeats it, and so finds its instance and its step. It is
    the same if a restored database handles its messages again in another order."""
    return f"{instance}.{digest_of(name)}.{role}"


@lru_cache(maxsize=10_000)
def digest_of(name: str) -> str:
    """Returns the part of a message's id that names its step or wait. All instances of a saga use the same names."""
    return sha256(name.encode()).hexdigest()[:12]


def instance_of(message_id: str) -> str:
    return message_id.partition(".")[0]
