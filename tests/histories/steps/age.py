"""Time passes, the broker's retention strikes, and the purge runs."""

import time

from tests.histories import excuses
from tests.histories.application import RETENTION_S
from tests.histories.clock import DAY_S, HOUR_S, MINUTE_S
from tests.histories.steps.step import step


@step
def an_hour(world):
    _pass(world, HOUR_S + MINUTE_S)


@step(in_triples=True)
def ten_days(world):
    """Longer than the broker's retention and the inbox's memory."""
    _pass(world, 10 * DAY_S)


@step
def forty_days(world):
    """Also longer than ``outbox_keep``."""
    _pass(world, 40 * DAY_S)


@step(in_triples=True)
def retention_strikes(world):
    """The broker drops all that it has, read or not, as at a limit of its size."""
    world.ledger.lose(map(world.ledger.event_of, world.ground.trim(time.time())))


def expire(world):
    world.ledger.lose(map(world.ledger.event_of, world.ground.expire(time.time() - RETENTION_S)))


def _pass(world, seconds):
    """The age of inbox rows counts up to the consumer's last activity before a grace period, so there is some."""
    world.let_compare()
    world.clock.forward(seconds)
    expire(world)
    world.traffic()
    world.settle()
    world.clock.forward(6 * MINUTE_S)
    world.settle()
    world.change("purge")
    excuses.purged(world)
