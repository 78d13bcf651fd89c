"""Brokers lose events, and servers fail over or are restored. A backup exists from the beginning."""

from dataclasses import replace
from typing import NamedTuple

from tests.histories import excuses, trips
from tests.histories.application import Release
from tests.histories.steps import age, operators
from tests.histories.steps.step import require, step

_RESTORE_S = 180
"""How long a restore takes: longer than the leases in its backup."""


class Backup(NamedTuple):
    parts: dict
    release: Release
    paused: frozenset
    called: frozenset
    """The keys of the payments whose call had been made."""


@step(in_triples=True)
def lose_events(world):
    """The broker confirms some events and drops them. Their manifests arrive, and consumers have the time to name them."""
    _lose(world, manifests=False)
    world.settle(world.ground.compare_s)


@step
def lose_events_and_manifests(world):
    """The next step comes before a consumer can know."""
    _lose(world, manifests=True)


def _lose(world, *, manifests):
    require(world.relay)
    world.ledger.loses_events, world.ledger.loses_manifests = True, manifests
    world.traffic()
    world.settle()
    world.ledger.loses_events = world.ledger.loses_manifests = False


@step(in_triples=True)
def broker_is_gone(world):
    """The application goes on with an empty one, by the manual."""
    world.stop()
    world.ledger.lose(world.ledger.published())
    world.ground.replace_broker()
    world.declare(world.release)
    operators.recover(world)


@step
def topics_are_deleted(world):
    """While everything runs, and the operator learns of it only from `health`."""
    world.ledger.lose(world.ledger.published())
    world.ground.delete_topics()


@step
def take_backup(world):
    """Of both databases and the broker. Like every backup of a busy service, it has events that wait in the outbox."""
    world.traffic()
    called = frozenset(key for key, payment in world.ledger.payments.items() if payment.idempotency_key)
    world.backup = Backup(world.ground.back_up(), world.release, frozenset(world.paused), called)


@step(in_triples=True)
def restore_producer(world):
    restore(world, "shop")


@step(in_triples=True)
def restore_consumer(world):
    restore(world, "stock")


@step(in_triples=True)
def restore_broker(world):
    """And goes on as if the broker was gone."""
    restore(world, "broker", recovers=True)


def restore(world, part, *, recovers=False, **how):
    """Stops everything, puts back the backup of a part and of those in its database, and starts with ``--adopt``."""
    parts = world.ground.parts_with(part)
    require(part == "shop" or "shop" not in parts or recovers)
    world.stop()
    world.note(f"restored: {', '.join(sorted(parts))}")
    for error in world.ground.restore(world.backup.parts, part, **how):
        world.note(error)
    world.clock.forward(_RESTORE_S)
    world.declare(world.release)
    if "broker" in parts:
        world.ledger.lose(world.ledger.published())
        age.expire(world)
    if "stock" in parts:
        world.paused = set(world.backup.paused)
        excuses.restored_consumer(world, world.backup.release)
        excuses.restored_payments(world, world.backup.called)
    if parts == {"stock"}:
        _read_again(world)
    excuses.restored_trips(world, parts)
    if world.release.has_saga and world.ground.has_positions and "broker" not in parts:
        _read_trips_again(world, part)
    if recovers:
        world.change("topics", "recover")
        operators.resend_unverified(world)
    world.start(adopt=True)


def _read_trips_again(world, part):
    release = world.backup.release
    if not release.has_saga:  # else the reset is refused: "start it with `bothends work`"
        release = world.release
        world.start(relay=False, adopt=True)
        world.stop()
    operators.reset_for_saga(world, release.saga if part == "stock" else trips.RECEIVER)


def _read_again(world):
    """The manual says to reset the consumer to before the backup. On queues the producer resends."""
    if world.ground.has_positions:
        for consumer in world.release.consumers:
            then = world.backup.release.consumer(consumer.first_name) or consumer
            operators.reset(world, replace(consumer, is_renamed=then.is_renamed), "earliest")  # by the name in the backup
    else:
        operators.resend_unverified(world)
