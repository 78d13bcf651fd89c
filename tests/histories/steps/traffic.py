"""Events that do not simply go through. Ordinary ones follow every step."""

from tests.histories.application import FOR_GOOD, FOR_NOW, INBOX_KEEP_S
from tests.histories.clock import HOUR_S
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
def retried_events(world):
    """They are retried each hour, and later events of their keys are parked behind them."""
    world.traffic(failure=FOR_NOW)


@step
def delayed_events(world):
    """Their delay is longer than the inbox's memory."""
    world.traffic(delay_s=INBOX_KEEP_S + HOUR_S)
