"""What only PostgreSQL has. After each of these steps, the offsets of its topics leap."""

from tests.histories.steps.servers import restore
from tests.histories.steps.step import step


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
