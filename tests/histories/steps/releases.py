"""New code is deployed. A release that a worker refuses is taken back."""

import time
from dataclasses import replace
from datetime import UTC, datetime

from bothends.features.lost_events.event_archiver import OFF_S
from tests.histories import excuses, oracle, repairs
from tests.histories.application import Consumer
from tests.histories.steps.step import require, step


@step(in_triples=True)
def add_handler(world):
    """For a type that the consumer has ignored so far. A handler that was removed comes back first."""
    deploy(world, _with_next_handler(world))


@step
def add_handler_side_by_side(world):
    """Workers of both releases run for a while."""
    require(world.workers)
    before, release = world.release, _with_next_handler(world)
    world.declare(release)
    new_workers = world.new_process("work", member=1)
    if "orders" not in world.paused:  # only the events from before the first new worker may be ignored
        excuses.no_handler(world, set(release.consumer("orders").handlers) - set(before.consumer("orders").handlers))
    world.traffic()
    world.settle()
    world.stop(relay=False)
    world.workers = new_workers


def _with_next_handler(world):
    absent = [handler for handler in ("refund", "note") if not world.release.consumer_of(handler)]
    require(absent)
    return world.release.with_handler(absent[0], world.release.consumer("orders"))


@step(in_triples=True)
def remove_handler(world):
    require("refund" in world.release.consumer("orders").handlers)
    deploy(world, world.release.without_handler("refund"))


@step
def switch_limit(world):
    """Adds a limit, under which the events of one key wait for each other, or removes it."""
    consumer = world.release.consumer("orders")
    deploy(world, world.release.with_consumer(replace(consumer, is_limited=not consumer.is_limited)))


@step
def lift_limit(world):
    """Events wait for a limit that is far too low, until an operator resets it. Two new keys get one run each."""
    consumer = world.release.consumer("orders")
    deploy(world, world.release.with_consumer(replace(consumer, is_limited=True)))
    require(world.release.consumer("orders").is_limited)
    world.change("limits", "set", "each-key", "--rate", "1/d")
    world.settle()  # until the workers know
    world.traffic()
    keys = [f"tenant-{len(world.ledger.events)}-{number}" for number in range(2)]
    for key in keys:
        world.traffic(keys=[key])
    world.settle()
    world.let_lines_move()
    oracle.check_shares(world, "orders", keys)
    world.change("limits", "reset", "each-key")


@step
def add_topic(world):
    require(not world.release.consumer_of("freeze"))
    _deploy_reader(world, "freeze", world.release.consumer("orders"))


@step
def add_consumer(world):
    require(not world.release.consumer_of("count"))
    _deploy_reader(world, "count", Consumer("figures", ()))


@step
def add_consumer_at_the_end(world):
    require(world.ground.has_positions and not world.release.consumer_of("count"))
    _deploy_reader(world, "count", Consumer("figures", (), start="latest"))


def _deploy_reader(world, handler, consumer):
    world.stop(relay=False)
    excuses.before_its_start(world, handler, consumer)
    deploy(world, world.release.with_handler(handler, consumer), has_new_queues=True)


@step
def remove_consumer(world):
    consumer = world.release.consumer("mails")
    require(consumer and consumer.handlers == ("thank",))
    world.stop(relay=False)
    before = world.release
    world.declare(before.without_handler("thank"))
    if world.change("consumers", "forget", consumer.full_name) is None:
        world.declare(before)
    world.start(relay=False)


@step
def forget_and_bring_back(world):
    """A rollback removes a consumer, an operator forgets it, and the next release declares it again."""
    consumer = world.release.consumer("mails")
    require(world.ground.has_positions and consumer and consumer.handlers == ("thank",) and not consumer.is_renamed)
    require("mails" not in world.paused)
    repairs.repair(world)  # the backlog, parked messages, dead letters and missing events
    world.stop(relay=False)
    before = world.release
    world.declare(before.without_handler("thank"))
    if world.change("consumers", "forget", consumer.full_name) is not None:
        excuses.forgotten(world, consumer)
    world.declare(before)
    world.start(relay=False)


@step
def rename_consumer(world):
    consumer = world.release.consumer("orders")
    require(not consumer.is_renamed)
    deploy(world, world.release.with_consumer(replace(consumer, is_renamed=True)))


@step(in_triples=True)
def switch_inbox(world):
    consumer = world.release.consumer("orders")
    if not consumer.inbox:
        excuses.gets_an_inbox(world, consumer)
    deploy(world, world.release.with_consumer(replace(consumer, inbox=not consumer.inbox)), has_new_queues=not consumer.inbox)


@step
def switch_format(world):
    consumer = world.release.consumer("orders")
    deploy(
        world,
        world.release.with_consumer(replace(consumer, has_format=not consumer.has_format)),
        has_new_queues=consumer.has_format,
    )


@step(in_triples=True)
def switch_outbox_keep(world):
    world.stop(workers=False)
    world.declare(replace(world.release, keeps=not world.release.keeps))
    world.start(workers=False)
    if not world.release.keeps:
        world.settle(1.25 * OFF_S)  # until the relay has turned keeping off


@step(in_triples=True)
def move_handler(world):
    """To a consumer that has run before: to one that reads another topic, or back to the first."""
    old = world.release.consumer_of("refund")
    new = old and world.release.consumer("mails" if old.first_name == "orders" else "orders")
    require(new)
    _move(world, old, new)


@step(in_triples=True)
def move_handler_to_new_consumer(world):
    old = world.release.consumer_of("refund")
    require(old and old.first_name != "refunds")
    _move(world, old, Consumer("refunds", ()))


def _move(world, old, new):
    """On a log by "Moving a handler" in reference/operations.md, on queues by the steps in the worker's error."""
    has_run = bool(new.handlers)
    repairs.repair(world)  # the backlog, parked messages, dead letters and missing events
    world.stop()
    now = datetime.fromtimestamp(time.time(), UTC)
    release = world.release.without_handler("refund")
    if world.ground.has_positions:
        world.declare(release.with_handler("refund", new if has_run else replace(new, start=now)))
        if has_run:
            world.change("consumers", "reset", new.full_name, "--topic", "orders", "--to", now.isoformat())
    else:
        world.declare(replace(release.with_handler("refund", new), suffix=f"{release.suffix}_moved"))
        world.run("topics", "create")
        world.ground.empty_queue(new.group, "orders")
    if not world.release.consumer(old.first_name):
        world.change("consumers", "forget", old.full_name)
    world.start()


def deploy(world, release, *, has_new_queues=False):
    world.stop(relay=False)
    before = world.release
    world.declare(release)
    if has_new_queues and not world.ground.has_positions:
        world.run("topics", "create")
    if not world.start(relay=False):
        world.stop(relay=False)
        world.declare(before)
        world.start(relay=False)
