"""Instances of a saga. Each step leaves one open for the next step to meet: its car is retried until the cause is mended."""

import sys
from contextlib import closing
from dataclasses import replace

from bothends.stores import open_store
from tests.histories import trips
from tests.histories.application import FOR_NOW, KEYS, MODULE
from tests.histories.faults import Fault
from tests.histories.steps.step import require, step
from tests.histories.trip_oracle import settle_until


@step
def saga_finishes(world):
    """Two instances, of which one does so at once. The first of a history has the key that ``erase`` takes."""
    _deploy(world)
    _start(world, key=None if world.ledger.trips else KEYS[0], is_slow=False)
    _let_send_car(world, _start(world))


@step
def saga_times_out(world):
    """The room is undone at once, and the car after its late success, unless it was withdrawn before its first run."""
    _deploy(world)
    trip = _start(world, car_within_s=world.ground.settle_s)
    trip.outcomes.add("TimedOut")
    if _let_send_car(world, trip) and not settle_until(world, lambda: trip.ends):
        raise Fault("half_done", f"the deadline of {trip.key} does not fire")


@step
def abort_saga(world):
    require(world.relay and world.workers)
    _deploy(world)
    trip = _start(world)
    _let_send_car(world, trip)
    answer = world.change("sagas", "abort", world.release.saga, trip.key)
    if answer and not answer[0]["refused"]:
        trip.outcomes = {"AbortRequested"}


def _deploy(world):
    if not world.release.has_saga:
        with world.stopped():
            world.declare(replace(world.release, has_saga=True))
            world.ground.topics += trips.TOPICS
            world.run("topics", "create")


def _start(world, *, key=None, is_slow=True, car_within_s=0):
    key = key or f"trip-{len(world.ledger.trips) + 1}"
    trip = world.ledger.trips[key] = trips.Trip(key, {"finished"})
    if is_slow:
        world.failures[trips.label_of(key, "car")] = FOR_NOW
    with closing(open_store(world.ground.urls["shop"]).connect()) as connection:
        connection.begin()
        sys.modules[MODULE].shop.outbox.add(connection.driver, trips.Wanted(key, car_within_s))
        connection.commit()
    world.note(f"the start of {key} is added")
    return trip


def _let_send_car(world, trip):
    return world.relay and world.workers and settle_until(world, lambda: trips.label_of(trip.key, "car") in trip.sent)
