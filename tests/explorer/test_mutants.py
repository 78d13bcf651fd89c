"""The evidence that the explorer would find bugs of relay, worker and effects: it finds nearly all mutants of them."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from bothends import NOT_DONE, Context, NotDone, Permanent, Retry, Service, Transient
from bothends.explorer import recorded
from bothends.explorer.databases import ScratchDatabase
from bothends.explorer.databases.saved_states import VaryingColumnMasks, masks_of
from bothends.explorer.fault_order import singles
from bothends.explorer.findings.references import judge
from bothends.explorer.simulations import ANOTHER_DAY_S, CheckerSimulation, SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, FaultPointKind
from tests.explorer.mutants import MUTANTS, Mutant
from tests.explorer.planted.events import ONE, TWO, Paid, StockMoved

pytestmark = pytest.mark.slow

EVENTS = (ONE, Paid("1001", 3), TWO)
EQUIVALENT = {
    "the key retry does not look whether it is done": "the key's lease is asked before the commit, and is gone",
    "a drained message is not taken out": "its inbox row says that it is done: it is dropped at the next look",
    "a failed head keeps its lease": "the lease runs out",
    "an effect's result is not kept": "the run that lost it finds out from the other side",
}
"""Mutants that no single history shows, and why."""


class Bank:
    """Knows no keys: whoever charges twice is charged twice."""

    def __init__(self) -> None:
        self.charged: list[str] = []

    def charge(self, order: str, units: int) -> str:
        self.charged.append(f"{order} {units}")
        return f"receipt for {order}"

    def find(self, order: str, units: int) -> str | None:
        return f"receipt for {order}" if f"{order} {units}" in self.charged else None


bank = recorded(Bank(), reads=["find"])
DB = Context[sqlite3.Connection]


def start(db: sqlite3.Connection) -> None:
    db.executescript("create table log (no text, units integer, nth integer); create table paid (no text, receipt text);")


def note(db: sqlite3.Connection, paid: Paid) -> None:
    """The how many-th of its key it was shows its place in the order."""
    db.execute("insert into log select ?, ?, count(*) from log where no = ?", [paid.order, paid.units, paid.order])


def plain() -> Service:
    service = Service("plain")

    @service.consumer("log").handle(Paid)
    def log(paid: Paid, ctx: DB) -> None:
        note(ctx.connection, paid)
        ctx.emit(StockMoved(paid.order, paid.units))

    return service


def effects() -> Service:
    service = Service("effects")

    @service.consumer("pay").handle(Paid, effects=True)
    def pay(paid: Paid, ctx: DB) -> None:
        def find(_: str) -> str | NotDone:
            return bank.find(paid.order, paid.units) or NOT_DONE

        receipt = ctx.once("charge", lambda _: bank.charge(paid.order, paid.units), result=str, if_unknown=find)
        ctx.begin().execute("insert into paid values (?, ?)", [paid.order, receipt])

    return service


def failing() -> Service:
    """Each message fails at first, one for ever."""
    service = Service("failing")

    @service.consumer("log", retry=Retry(attempts=4)).handle(Paid)
    def log(paid: Paid, ctx: DB) -> None:
        note(ctx.connection, paid)
        if paid.order == TWO.order:
            raise Permanent("never")
        if ctx.attempt == 1:
            raise Transient("not yet")

    return service


SERVICES = (plain, effects, failing)
SHOWN_BY = {
    "a copy replaces the inbox row": (plain, FaultPointKind.COMMIT, Fault.CRASH_AFTER),
    "waiting keys are not seen": (plain, FaultPointKind.SQL, Fault.FAILS),
    "waiting keys are ignored": (plain, FaultPointKind.SQL, Fault.FAILS),
    "a failed COMMIT passes": (plain, FaultPointKind.COMMIT, Fault.FAILS),
    "an outage ends a batch as done": (plain, FaultPointKind.COMMIT, Fault.FAILS),
    "an effect is not recorded before the call": (effects, FaultPointKind.CALL, Fault.CRASH_AFTER),
    "an effect that is done is called again": (effects, FaultPointKind.COMMIT, Fault.FAILS),
    "an unknown effect is called again unasked": (effects, FaultPointKind.CALL, Fault.HAPPENED),
    "an effect in progress is called again unasked": (effects, FaultPointKind.CALL, Fault.CRASH_AFTER),
    "an effect's key is made anew": (effects, FaultPointKind.CALL, Fault.CRASH_AFTER),
    "the other side's error is taken for a no": (effects, FaultPointKind.CALL, Fault.HAPPENED),
    "the relay marks before the confirmation": (plain, FaultPointKind.COMMIT, Fault.CRASH_AFTER),
    "the relay forgets failures": (plain, FaultPointKind.PUBLISH, Fault.FAILS),
    "after a failure all in flight counts as confirmed": (plain, FaultPointKind.PUBLISH, Fault.FAILS),
    "the client reports before it has written": (plain, FaultPointKind.COMMIT, Fault.CRASH_AFTER),
    "a rewind is forgotten": (plain, FaultPointKind.ACK, Fault.LOST_ACK),
    "the position is stored before anything is done": (plain, FaultPointKind.COMMIT, Fault.CRASH_AFTER),
}
"""The service and the fault to try first. The other mutants show in an undisturbed run, or not at all."""


@contextmanager
def opened(make: Callable[[], Service]) -> Iterator[CheckerSimulation]:
    service = make()

    def prepare(db: Any, database: ScratchDatabase) -> None:
        start(db)
        database.publish(db, [service], EVENTS)

    with CheckerSimulation([service], prepare, modules=[__name__]).opened() as simulation:
        yield simulation


Right = dict[str, tuple[SimulatedRunResult, VaryingColumnMasks]]


@pytest.fixture(scope="session")
def right() -> Right:
    """How each service ends without a mutant."""
    found: Right = {}
    for make in SERVICES:
        with opened(make) as simulation:
            undisturbed = simulation.run({})
            found[make.__name__] = (
                undisturbed,
                masks_of(undisturbed.saved_state, simulation.run({}, noise_s=ANOTHER_DAY_S).saved_state),
            )
    return found


def caught(
    make: Callable[[], Service], right: Right, only: Container[tuple[FaultPointKind, Fault]] | None = None
) -> str | None:
    """The first history that ends otherwise than it should, of all or of those with ``only`` these faults.

    An exception is no catch: a mutant that no longer fits the code raises one too."""
    undisturbed, masks = right[make.__name__]
    with opened(make) as simulation:
        ending = simulation.run({})
        if not judge(undisturbed, ending, masks).ok:
            return "undisturbed"
        for candidate in singles(ending.recording.boundaries, set()):
            if only is not None and (ending.recording.boundaries[candidate.number].kind, candidate.fault) not in only:
                continue
            plan = {candidate.number: candidate.fault}
            if not judge(undisturbed, simulation.run(plan), masks).ok:
                return f"{candidate.fault.value} at {ending.recording.boundaries[candidate.number].text[:40]}"
    return None


@pytest.mark.parametrize("make", SERVICES, ids=lambda make: make.__name__)
def test_the_product_as_it_is_survives(make: Callable[[], Service], right: Right) -> None:
    assert caught(make, right) is None


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_the_mutant_is_caught(mutant: Mutant, right: Right, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mutant.owner, mutant.attribute, mutant.replace(getattr(mutant.owner, mutant.attribute)))
    shown = SHOWN_BY.get(mutant.name)
    likely = [(shown[0], [shown[1:]])] if shown else [(make, []) for make in SERVICES]
    searches = [*likely, *((make, None) for make in SERVICES)]
    found = next((how for make, only in searches if (how := caught(make, right, only)) is not None), None)
    assert (found is None) == (mutant.name in EQUIVALENT), found


def test_nine_in_ten_are_caught() -> None:
    assert len(MUTANTS) >= 50
    assert len(EQUIVALENT) <= len(MUTANTS) / 10
    assert {mutant.name for mutant in MUTANTS} >= EQUIVALENT.keys() | SHOWN_BY.keys()
