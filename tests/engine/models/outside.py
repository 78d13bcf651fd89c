"""What handlers of the worker model meet: scripts of failures, and a bank that knows its keys."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from bothends import NOT_DONE, Context, NotDone, NotSent, Permanent, Service, Transient, event
from tests.engine.models.simulation import here

if TYPE_CHECKING:
    from tests.engine.models.workers import Workers

__all__ = ["TIMEOUT_S", "TOPIC", "Noted", "Outside", "Sent", "service_of"]

TOPIC = "model.notes"
TIMEOUT_S = 10.0


@event("model.noted", key="key", topic=TOPIC)
@dataclass(frozen=True)
class Noted:
    key: str
    number: int
    note: str = "first"


@dataclass
class Sent:
    """One event, and what may be known of it."""

    number: int
    key: str
    place: int
    """Among those of its key."""
    fails: int = 0
    """Runs that will fail yet."""
    doomed: bool = False
    runs: int = 0
    """How often its handler has begun."""
    failed: int = 0
    """Runs that have failed since it was last redriven."""
    note: str = "first"
    exempt: bool = False
    """Its key went on without it: by the policy, or by an operator."""
    discarded: bool = False
    calls: int = 0
    calls_max: int = 1
    """Where nobody may guess (``if_unknown="hold"``)."""
    keys: set[str] = field(default_factory=set)


class Outside:
    """The world that handlers meet: who fails how often, and a bank that knows its keys."""

    def __init__(self, model: Workers) -> None:
        self.model = model
        self.bank: dict[str, str] = {}
        self.answer = "yes"
        self.calling = ""
        """The process that waits for the bank."""
        self.hang: tuple[str, float] | None = None
        """Where the next handler that comes there hangs, and for how many seconds."""
        self.hanging = ""
        """The process in which that last happened."""
        self._runs: dict[object, tuple[Sent, float]] = {}
        """The runs that were not late yet, with their deadlines."""

    @contextmanager
    def running(self, number: int) -> Iterator[None]:
        self.count_late_runs()
        run = object()
        self.model.sent[number].runs += 1
        self._runs[run] = self.model.sent[number], self.model.simulation.clock.peek_s() + TIMEOUT_S - 0.001
        try:
            yield
        finally:
            self.count_late_runs()
            self._runs.pop(run, None)

    def count_late_runs(self) -> None:
        """A run that is past its deadline may be charged, whether it hangs or its process stands still."""
        for run, (sent, deadline_s) in list(self._runs.items()):
            if deadline_s <= self.model.simulation.clock.peek_s():
                del self._runs[run]
                sent.failed += 1
                self.model.disturbances += 1

    def pass_by(self, place: str) -> None:
        """Lets others go on, and hangs if it is told to."""
        simulation = self.model.simulation
        simulation.point()
        if self.hang is not None and self.hang[0] == place:
            seconds, self.hang, self.hanging = self.hang[1], None, here().process.name
            simulation.wait(seconds)
            while seconds == math.inf:  # the simulation wakes a thread if all of its process wait for ever
                simulation.wait(seconds)

    def fail_as_told(self, number: int, attempt: int) -> None:
        sent = self.model.sent[number]
        self.model.wrong(attempt > sent.failed + 1, f"{sent} was charged for what others did: attempt {attempt}")
        self.model.simulation.point()  # after the check: a handler may stand still here until its message was redriven
        if sent.doomed or sent.fails:
            sent.fails = max(0, sent.fails - 1)
            sent.failed += 1
            raise Permanent("never") if sent.doomed else Transient("not yet")

    def charge(self, number: int, key: str) -> str:
        sent, answer = self.model.sent[number], self.answer
        self.model.simulation.point()
        sent.calls += 1
        sent.keys.add(key)
        self.model.disturbances += answer != "yes"
        if answer == "not sent":
            sent.failed, sent.calls_max = sent.failed + 1, sent.calls_max + 1
            raise NotSent("the line is dead")
        if answer != "lost before":
            self.bank.setdefault(key, f"receipt {len(self.bank) + 1} for {number}")
        self.calling = here().process.name
        self.pass_by("in the call")
        self.calling = ""
        if answer != "yes":
            sent.failed += 1
            raise TimeoutError("no answer")
        return self.bank[key]

    def find(self, number: int, key: str) -> str | NotDone:
        self.model.simulation.point()
        return self.bank.get(key, NOT_DONE)


def service_of(outside: Outside, *, effects: bool, if_unknown: Any, **options: Any) -> Service:
    service = Service("model")
    consumer = service.consumer("notes", owner="model", timeout_s=TIMEOUT_S, **options)

    def write(ctx: Context[Any], db: Any, noted: Noted, receipt: str) -> None:
        db.execute("insert into model_effects (number, note, receipt) values (?, ?, ?)", [noted.number, noted.note, receipt])
        outside.pass_by("after its write")

    @consumer.handle(Noted, effects=effects)
    def handle(noted: Noted, ctx: Context[Any]) -> None:
        with outside.running(noted.number):
            run(noted, ctx)

    def run(noted: Noted, ctx: Context[Any]) -> None:
        outside.fail_as_told(noted.number, ctx.attempt)
        outside.pass_by("at its start")
        if not effects:
            write(ctx, ctx.connection, noted, "")
            return

        def find(key: str) -> str | NotDone:
            return outside.find(noted.number, key)

        try:
            receipt = ctx.once(
                "charge",
                lambda key: outside.charge(noted.number, key),
                result=str,
                if_unknown=find if if_unknown == "find" else if_unknown,
            )
        except Transient as error:  # the message's own earlier run may still hang in the call
            outside.model.sent[noted.number].failed += "is still making the call" in str(error)
            raise
        write(ctx, ctx.begin(), noted, receipt)

    return service
