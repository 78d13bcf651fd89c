"""Events that do not simply go through. Ordinary ones follow every step."""

import sys
import time
from contextlib import closing
from datetime import timedelta

from bothends.stores import open_store
from bothends.stores.outages.circuit import TRIP_KEYS
from bothends.stores.steps import Sql
from tests.histories import oracle, repairs
from tests.histories.application import CLASS_OF, FOR_GOOD, FOR_NOW, INBOX_KEEP_S, MODULE, unavailable
from tests.histories.clock import HOUR_S, MINUTE_S
from tests.histories.ledger import Event
from tests.histories.steps.step import require, step


@step
def stop_relay(world):
    """A backlog grows in the outbox, until a step starts the relay."""
    require(world.relay)
    world.stop(workers=False)


@step(in_triples=True)
def stop_workers(world):
    """A backlog grows at the broker, until a step starts the workers."""
    require(world.workers)
    world.stop(relay=False)


@step
def start(world):
    require(not world.relay or not world.workers)
    world.start()


@step(in_triples=True)
def failing_events(world):
    """They become dead letters, until an operator mends their cause."""
    world.traffic(failure=FOR_GOOD)


@step
def redrive_too_early(world):
    """Their cause is not mended, so the dead letters come back. ``on_dead`` has been called for them already."""
    letters = [one for one in world.dead_letters() if one["reason"] == "permanent"]
    require(letters and world.failures)
    repairs.redrive(world, letters)


@step
def retried_events(world):
    """They are retried each hour, and later events of their keys are parked behind them."""
    world.traffic(failure=FOR_NOW)


@step
def provider_down(world):
    """Enough keys find another system unavailable to trip the circuits of their handlers, whose later events are set aside."""
    world.has_had_outage = True
    for number in range(TRIP_KEYS):
        world.traffic(failure=unavailable, keys=[f"key-{number}"])


@step
def provider_returns(world):
    """An outage that ends without an operator."""
    require(world.relay and world.workers and not world.paused and not world.failures)
    known = set(world.ledger.events)
    provider_down(world)
    for _ in range(2):
        world.settle()
    world.failures.clear()
    world.clock.forward(HOUR_S + MINUTE_S)
    for _ in range(2):
        world.settle()
        world.let_lines_move()
    oracle.check_outage_is_over(world, [id for id in world.ledger.events if id not in known])


@step
def delayed_events(world):
    """Their delay is longer than the inbox's memory."""
    world.traffic(delay_s=INBOX_KEEP_S + HOUR_S)


@step
def timers(world):
    """Each is moved to an hour from now, and its twin is cancelled. The ledger knows only the events that must fire."""
    named = sys.modules[MODULE].shop.timers
    with closing(open_store(world.ground.urls["shop"]).connect()) as connection:
        connection.begin()
        for type_, make in CLASS_OF.items():
            label = f"{type_}-{len(world.ledger.events) + 1}"
            connection.execute(Sql(f"insert into orders values ('{label}')"))
            for name in (label, "twin"):
                named.set(connection.driver, make("key-1", "withdrawn"), name=name, after=timedelta(0))
            moved = named.set(connection.driver, make("key-1", label), name=label, after=timedelta(seconds=HOUR_S))
            assert (moved.moved, named.cancel(connection.driver, "twin")) == (True, True)
            world.ledger.events[moved.id] = Event(label, type_, time.time() + HOUR_S)
        connection.commit()
    world.note(f"timers are set for the events up to {len(world.ledger.events)}")
