"""A relay takes a replication slot from other relays, and from no other session."""

from concurrent.futures import ThreadPoolExecutor

from bothends.stores import open_store
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps
from bothends.stores.steps import Sql, run
from tests.waiting import HANG_S, until

SLOT = "be_test_free"
IN_USE = Sql("select count(*) from pg_replication_slots where slot_name = :slot and active_pid is not null", {"slot": SLOT})


def test_an_operator_at_work_on_a_slot_is_left_alone(pg_database: str) -> None:
    """Making a slot waits for open transactions, so this one is in use for as long as the test wants."""
    store = open_store(pg_database)
    writer, operator, relay = (store.connect() for _ in range(3))
    writer.begin()
    writer.execute(Sql("select pg_current_xact_id()"))
    with ThreadPoolExecutor(1) as pool:
        made = pool.submit(
            operator.execute, Sql("select pg_create_logical_replication_slot(:slot, 'pgoutput')", {"slot": SLOT})
        )
        until(lambda: made.done() or relay.execute(IN_USE).rows[0][0])
        ended = run(ReplicationSlotSteps("bothends").free(SLOT), relay)
        writer.commit()
        assert made.result(HANG_S).rows
    assert not ended
    assert run(ReplicationSlotSteps("bothends").drop(SLOT), relay)
    for connection in (writer, operator, relay):
        connection.close()
