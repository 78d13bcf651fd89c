"""What only PostgreSQL has. After each of these steps but the first, the offsets of its topics leap."""

import sys
import time
from contextlib import closing

from bothends.stores import open_store
from bothends.stores.steps import Sql
from tests.histories.application import CLASS_OF, KEYS, MODULE
from tests.histories.ledger import Event
from tests.histories.steps.servers import restore
from tests.histories.steps.step import step


@step(needs_postgresql=True)
def overlapping_requests(world):
    """A request adds an event of each key, and commits only after another request has committed its own."""
    outbox, added = sys.modules[MODULE].shop.outbox, {}
    with closing(open_store(world.ground.urls["shop"]).connect()) as slow:
        slow.begin()
        for key in KEYS:
            label = f"placed-slowly-{len(world.ledger.events)}-{key}"
            id = outbox.add(slow.driver, CLASS_OF["placed"](key, label))
            slow.execute(Sql(f"insert into orders values ('{label}')"))
            added[str(id)] = Event(label, "placed", time.time(), key, is_ordered=True)
        world.traffic()
        slow.commit()
    world.ledger.events |= added
    world.note("a request that began before them commits")


@step(needs_postgresql=True)
def promote(world):
    """A standby that has everything takes over, while relay and workers run."""
    world.note("a standby is promoted")
    world.ground.promote()


@step(needs_postgresql=True)
def pg_upgrade(world):
    world.stop()
    world.note("$ pg_upgrade")
    world.ground.upgrade()
    world.start(adopt=True)


@step(needs_postgresql=True)
def move_to_new_databases(world):
    _move(world, to_another_cluster=False)


@step(needs_postgresql=True)
def move_to_another_cluster(world):
    _move(world, to_another_cluster=True)


def _move(world, *, to_another_cluster):
    """A dump that has everything."""
    world.stop()
    world.note("$ pg_dump; pg_restore")
    world.ground.move(to_another_cluster=to_another_cluster)
    world.declare(world.release)
    world.start(adopt=True)


@step(needs_postgresql=True)
def restore_producer_anew(world):
    """Into a new database. The other restores are `pg_restore --clean --if-exists`."""
    restore(world, "shop", anew=True)


@step(needs_postgresql=True)
def restore_consumer_anew(world):
    restore(world, "stock", anew=True)


@step(needs_postgresql=True)
def restore_broker_anew(world):
    restore(world, "broker", recovers=True, anew=True)


@step(needs_postgresql=True)
def restore_broker_unannounced(world):
    """As after a failover to a standby that was behind, the operator follows only what workers, relays and `health` print."""
    restore(world, "broker")
