"""Charges that time out, and whose retries take another path. Each step leaves them open for the next step to meet."""

import sys
from contextlib import closing
from dataclasses import replace

from bothends.stores import open_store
from tests.histories import payment_oracle, payments
from tests.histories.application import KEYS, MODULE
from tests.histories.steps.step import require, step


@step
def charges_time_out(world):
    """They wait an hour for their retries. The first of a history has the key that ``erase`` takes."""
    require(world.release.consumer_of("refund"))
    if not world.release.has_payments:
        with world.stopped():
            world.declare(replace(world.release, has_payments=True))
            world.ground.topics += payments.TOPICS
            world.run("topics", "create")
    known = world.ledger.payments
    with closing(open_store(world.ground.urls["shop"]).connect()) as connection:
        connection.begin()
        for case in payments.CASES:
            key = f"invoice-{len(known) + 1}" if known else KEYS[0]
            known[key] = payments.Payment(key, case)
            sys.modules[MODULE].shop.outbox.add(connection.driver, payments.Due(key))
        connection.commit()
    world.note(f"the payments up to {key} are added")


@step
def charges_are_retried(world):
    """They become dead letters, until an operator looks them up at the provider."""
    require(world.relay and world.workers)
    charges_time_out(world)
    world.settle()
    payment_oracle.retry(world)
