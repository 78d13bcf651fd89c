"""Judges each instance of the saga by its receiver's rows and by the ends that have reached the broker, and not by its row."""

from collections import Counter

from tests.histories import excuses
from tests.histories.clock import HOUR_S
from tests.histories.excuses import Excuse
from tests.histories.faults import Fault
from tests.histories.trips import PARTS, RECEIVER, STARTS, label_of

_SETTLES_MAX = 8
"""Enough for two steps, a deadline on queues, and two undos."""


def settle_until(world, has_happened):
    """Lets the product work until then, or for as long as a whole instance may take. Returns whether it has happened."""
    for _ in range(_SETTLES_MAX):
        if has_happened():
            return True
        world.settle()
    return bool(has_happened())


def bookings(world):
    return Counter(map(tuple, world.sql("shop", "select label, verb from bookings")))


def check_trips(world):
    """Holds once the causes of failures are mended and `health` is followed. It may let hours pass, so it comes last."""
    if not world.ledger.trips:
        return
    _redrive(world)
    if not settle_until(world, lambda: not _uneven(world)):
        world.clock.forward(2 * HOUR_S)  # until `health` reports what has no answer
        _redrive(world)
        settle_until(world, lambda: not _uneven(world))
    world.settle()  # for a message too many
    rows = bookings(world)
    if doubled := [f"{verb}({label})" for (label, verb), count in rows.items() if count > 1]:
        raise Fault("doubled", ", ".join(doubled))
    for trip in world.ledger.trips.values():
        world.note(_story(trip, rows))
        if len(trip.ends) > 1 + trip.restores.count("stock") or not trip.outcomes.issuperset(trip.ends.values()):
            raise Fault("wrong_end", _story(trip, rows))
        if len(set(trip.ends.values())) < len(trip.ends):
            raise Fault("doubled", _story(trip, rows))
        if len(trip.ends) > 1:
            world.ledger.trips_excused_by.add(Excuse.DECIDED_ANEW)
    for trip in _uneven(world):
        is_undone = any(rows[label_of(trip.key, part), "unbook"] for part in PARTS)
        excuse = excuses.uneven_trip(world, trip, has_finished_undone=is_undone and trip.outcome == "finished")
        if excuse is None:
            raise Fault("half_done", _story(trip, rows))
        world.ledger.trips_excused_by.add(excuse)


def _uneven(world):
    rows = bookings(world)
    return [trip for trip in world.ledger.trips.values() if not _is_even(trip, rows)]


def _is_even(trip, rows):
    """Returns whether it has ended with all its effects, or with each command that it has sent carried out and undone.
    A car that has timed out may have been withdrawn instead."""
    if not trip.ends:
        return False
    labels = [label_of(trip.key, part) for part in PARTS]
    if trip.outcome == "finished":
        return all(rows[label, "book"] and not rows[label, "unbook"] for label in labels)
    car = label_of(trip.key, "car")
    if trip.outcome == "TimedOut" and not (rows[car, "book"] or rows[car, "unbook"]):
        labels.remove(car)
    return all(rows[label, "book"] and rows[label, "unbook"] for label in labels if label in trip.sent)


def _story(trip, rows):
    done = [f"{verb}({part})" for part in PARTS for verb in ("book", "unbook") if rows[label_of(trip.key, part), verb]]
    return f"{trip.key} has {', '.join(done) or 'no effect'} after {', '.join(trip.ends.values()) or 'no end'}"


def _redrive(world):
    """For ``maybe_handled``: "Redrive it only if its effect is missing"."""
    for consumer in (RECEIVER, world.release.saga):
        for letter in world.run("dead", "list", "--consumer", consumer) or ():
            is_missing = letter["topic"] == STARTS and world.ledger.trips[letter["key"]] in _uneven(world)
            verb = "redrive" if letter["reason"] != "maybe_handled" or is_missing else "discard"
            world.change("dead", verb, str(letter["id"]), "--consumer", consumer)
            world.settle()  # until a redriven car is booked, its trip looks as if the car had been withdrawn
