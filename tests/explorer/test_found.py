"""Bugs that the explorer found in this package while it was built, each as the history that showed it."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from bothends import Context, Service
from bothends.explorer import recorded
from bothends.explorer.databases import ScratchDatabase
from bothends.explorer.databases.sqlite.database import LEASE_S
from bothends.explorer.simulations import CheckerSimulation, SimulatedRunResult
from bothends.explorer.world.boundaries import Fault, FaultBoundary, FaultPointKind
from tests.explorer.planted.events import ONE, STOCK, Paid

pytestmark = pytest.mark.slow


class Desk:
    def told(self, order: str) -> None:
        """Somebody outside, who keeps nothing."""


desk = recorded(Desk())


@contextmanager
def shop() -> Iterator[CheckerSimulation]:
    service = Service("found")

    @service.consumer("stock").handle(Paid)
    def take(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        ctx.connection.execute("update stock set units = units - ?", [paid.units])

    def prepare(db: Any, database: ScratchDatabase) -> None:
        db.executescript(STOCK)
        database.publish(db, [service], [ONE])

    with CheckerSimulation([service], prepare).opened() as simulation:
        yield simulation


def numbers(ending: SimulatedRunResult, kind: FaultPointKind, *, users: bool = False) -> list[FaultBoundary]:
    return [b for b in ending.recording.boundaries if b.kind is kind and b.users == users and b.consumer == "found.stock"]


def test_a_drain_whose_commit_fails_is_done_again_at_once() -> None:
    """It took the key for free before its COMMIT, and left it to its lease when the COMMIT failed."""
    with shop() as simulation:
        statement = numbers(simulation.run({}), FaultPointKind.SQL, users=True)[0].number
        parked = simulation.run({statement: Fault.FAILS})
        usual_s = simulation.clock.passed_s
        drained = numbers(parked, FaultPointKind.COMMIT)[-1].number
        for fault in (Fault.FAILS, Fault.HAPPENED):
            ending = simulation.run({statement: Fault.FAILS, drained: fault})
            assert ending.saved_state.rows["stock"] == [("8",)]
            assert ending.saved_state.rows["waiting keys"] == []
            assert simulation.clock.passed_s - usual_s < LEASE_S / 2


def test_a_drained_effects_message_that_is_done_is_not_called_again() -> None:
    """After a COMMIT whose answer was lost, a drained message was handled once more up to ``ctx.begin()``."""
    service = Service("found")

    @service.consumer("stock").handle(Paid, effects=True)
    def take(paid: Paid, ctx: Context[sqlite3.Connection]) -> None:
        desk.told(paid.order)
        ctx.begin().execute("update stock set units = units - ?", [paid.units])

    def prepare(db: Any, database: ScratchDatabase) -> None:
        db.executescript(STOCK)
        database.publish(db, [service], [ONE])

    with CheckerSimulation([service], prepare).opened() as simulation:
        call = numbers(simulation.run({}), FaultPointKind.CALL, users=True)[0].number
        drained = numbers(simulation.run({call: Fault.FAILS}), FaultPointKind.COMMIT)[-1].number
        ending = simulation.run({call: Fault.FAILS, drained: Fault.HAPPENED})
        assert ending.saved_state.rows["stock"] == [("8",)]
        calls = numbers(ending, FaultPointKind.CALL, users=True)
    assert len(calls) == 2  # the one that failed, and the one that was committed
