"""A segment carries the rows that it settles. What was not handed out stays in the outbox, wherever its number lies."""

from pathlib import Path

from bothends.base.codecs.outbox_rows import outbox_row
from bothends.core.relay_rules import EVERY_LANE, OutboxLaneGroupCursor, RelayCheckpoint, newest
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, run


def test_a_row_that_was_not_handed_out_is_not_deleted(tmp_path: Path) -> None:
    """An operator puts back an event from a backup, with the number that it had."""
    store = open_store(f"sqlite:///{tmp_path}/shop.db")
    apply(store)
    connection = store.connect()
    added = [outbox_row({}, source="shop", default_topic="orders", type="t", key=str(n)) for n in range(4)]
    connection.begin()
    run(store.outbox.add(added), connection)
    connection.commit()
    connection.execute(Sql("create temp table backup as select * from bothends_outbox where seq = 2"))
    connection.execute(Sql("delete from bothends_outbox where seq = 2"))
    me = run(store.relay.leases.register(name="r", pid=1, host="h", lease_s=4.0, former=None), connection)
    page = run(store.relay.rows.fetch([OutboxLaneGroupCursor(EVERY_LANE, 0, "")], limit=10), connection)
    assert [row[1] for row in page.rows] == [1, 3, 4]
    names = "seq, id, source, type, topic, key, body, content_type, time, version, attributes, headers"
    connection.execute(Sql(f"insert into bothends_outbox ({names}) select {names} from backup"))
    (stream,) = page.streams
    assert run(
        store.relay.rows.settle(me, [RelayCheckpoint(stream.lanes, stream.hwm, stream.snapshot, 3, (page.rows,))], [], []),
        connection,
    )
    assert connection.execute(Sql("select seq from bothends_outbox")).rows == [(2,)]
    connection.close()


def test_segments_of_the_same_lanes_become_one_with_all_their_rows() -> None:
    first, second = [(0, 1), (0, 2)], [(0, 3)]
    (one,) = newest([RelayCheckpoint(EVERY_LANE, 2, "", 2, (first,)), RelayCheckpoint(EVERY_LANE, 3, "", 1, (second,))])
    assert (one.hwm, one.published, one.pages) == (3, 3, (first, second))
