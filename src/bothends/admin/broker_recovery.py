"""Lets an application continue after its broker has lost all data, or has been replaced by another broker."""

from functools import partial

from bothends.admin import resets
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.base.events import queue_of
from bothends.base.system.processes import lives
from bothends.brokers.contract import Broker, StartAt
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.service import Service
from bothends.stores.common.leases import broker_stamp
from bothends.stores.coverage import note_recovery
from bothends.stores.meta import BROKER
from bothends.stores.operations.outbox_counts import relay_processes
from bothends.stores.second_broker import split_mark
from bothends.stores.steps import Steps


def check_stopped(console: AdminSession, service: str | None) -> None:
    """Raises OperatorCommandRefused while a relay runs, since it would publish new events before the lost ones."""
    for database in console.databases(service):
        admin = database.store.admin
        if any(lives(process, admin.dialect.has_server) is not False for process in database.ask(relay_processes(admin))):
            raise OperatorCommandRefused(
                f"a relay of {database.name} is running; stop the relays and workers, and run this command again"
            )


def adopt(database: AdminDatabase, broker: Broker, actor: AuditActor) -> bool:
    """Records that the outbox belongs to this broker. Returns whether it belonged to another one."""
    return database.transact(partial(_adopt, database, broker_stamp(broker.url, broker.cluster_id()), actor))


def _adopt(database: AdminDatabase, stamp: str, actor: AuditActor) -> Steps[bool]:
    leases = database.store.relay.leases
    mark, before = split_mark((yield from leases.recorded(BROKER)) or "")
    if before in ("", stamp):
        return False
    yield from leases.restamp(BROKER, mark + stamp)
    yield from audit(database.store.admin, actor, "topics recover", database.name, {"before": before, "now": stamp})
    return True


def restart_consumers(console: AdminSession, service: Service, actor: AuditActor) -> list[str]:
    """Resets consumers to the first record wherever the broker has lost their position. Returns the names of those that were
    reset.

    A restored broker may have an old position, or old messages in a queue. So all earlier records are marked as old copies,
    unless the consumer has no inbox with which to distinguish them from its backlog.
    """
    reset_names = []
    for consumer in service.consumers.values():
        row = console.recorded(service, *console.names(consumer))
        broker = console.answering_broker(service)
        # Skip topics that are new in this release. They have lost no position, and a reset would be mistaken for a handler that
        # has moved between consumers.
        if row is None or not (topics := [topic for topic in consumer.topics if topic in row.topics]):
            continue
        database = console.database(service)
        for topic in topics if consumer.inbox else ():
            if queue_of(topic) is None:  # Queues that another program fills are not recovered.
                lost = range(max(1, broker.topic(topic).partitions))
                database.transact(partial(note_recovery, database.store.admin, row.id, topic, lost=lost))
        if not broker.features.positions:
            continue
        moves = [move for move in resets.moves(broker, row, topics, StartAt(), None) if not move.lag.has(move.lag.position)]
        if moves:
            resets.reset(database, broker, row, moves, actor, StartAt())
            reset_names.append(row.name)
    return reset_names
