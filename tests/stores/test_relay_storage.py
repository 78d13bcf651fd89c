"""Rotation and identity: what is done is truncated, what is not never is; a restore publishes nothing again."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from bothends.core.lanes import lane
from bothends.core.relay_rules import EVERY_LANE, OutboxLaneGroupCursor, RelayCheckpoint
from bothends.stores import open_store
from bothends.stores.postgresql.rotation import CHILD_ROWS, _is_done
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, run

pytestmark = pytest.mark.slow

INSERT = (
    "insert into bothends.outbox (id, source, type, topic, key, body, time) "
    "select %s || g, 's', 't', 'topic', 'k'::bytea, 'b'::bytea, '' from generate_series(1, 10) g"
)


class Outbox:
    def __init__(self, url: str) -> None:
        store = open_store(url)
        apply(store)
        self.url = url
        self.steps: Any = store.relay
        self.connection = store.connect(name="relay", factory=self.steps.connection_factory)
        self.sql = psycopg.connect(url, autocommit=True)
        self.me = run(self.steps.leases.register(name="r", pid=1, host="h", lease_s=1_000, former=None), self.connection)

    def rows(self, child: int) -> int:
        found = self.sql.execute(f"select count(*) from bothends.outbox_{child}").fetchone()
        assert found is not None
        return int(found[0])

    def next_child(self) -> None:
        self.sql.execute(
            "select setval('bothends.outbox_seq', (last_value / %s + 1) * %s) from bothends.outbox_seq",
            [CHILD_ROWS, CHILD_ROWS],
        )

    def leave_child(self) -> None:
        """The sequence is two children on: the one it left is what it comes to next."""
        self.next_child()
        self.next_child()

    def settle_all(self, lanes: int = EVERY_LANE) -> None:
        page = run(self.steps.rows.fetch([OutboxLaneGroupCursor(lanes, 0, "1:1:")], limit=10_000), self.connection)
        segments = [RelayCheckpoint(lanes, s.hwm, s.snapshot, len(page.rows), (page.rows,)) for s in page.streams]
        assert run(self.steps.rows.settle(self.me, segments, [], []), self.connection)

    def rotate(self) -> list[str]:
        return run(self.steps.rows.free(), self.connection)

    def close(self) -> None:
        self.connection.close()
        self.sql.close()


@pytest.fixture
def outbox(pg_database: str) -> Iterator[Outbox]:
    made = Outbox(pg_database)
    yield made
    made.close()


def test_a_child_that_is_done_is_truncated_once_the_sequence_has_left_it(outbox: Outbox) -> None:
    outbox.sql.execute(INSERT, ["a"])
    outbox.settle_all()
    assert outbox.rotate() == []
    outbox.next_child()
    assert outbox.rotate() == [], "the previous child still refuses the ids that it holds"
    outbox.next_child()
    outbox.sql.execute(INSERT, ["b"])
    assert outbox.rotate() == ["outbox_0"]
    assert (outbox.rows(0), outbox.rows(2)) == (0, 10)
    assert outbox.rotate() == []


def test_a_child_with_rows_that_are_not_done_stays(outbox: Outbox) -> None:
    outbox.sql.execute(INSERT, ["a"])
    outbox.settle_all(lanes=EVERY_LANE & ~(1 << lane(b"k")))
    outbox.leave_child()
    assert outbox.rotate() == []
    assert outbox.rows(0) == 10
    outbox.settle_all()
    assert outbox.rotate() == ["outbox_0"]
    assert outbox.rows(0) == 0


@pytest.mark.parametrize("prepare", [False, True])
def test_an_open_or_prepared_transaction_keeps_its_child(outbox: Outbox, prepare: bool) -> None:
    with psycopg.connect(outbox.url) as writer:
        writer.tpc_begin(writer.xid(1, f"rotate-{outbox.url[-12:]}", "q"))
        writer.execute(INSERT.replace("'k'::bytea", "null"), ["late"])
        if prepare:
            writer.tpc_prepare()
        outbox.sql.execute(INSERT, ["a"])
        outbox.leave_child()
        outbox.settle_all()
        outbox.rotate()
        assert outbox.rows(0) == 10
        writer.tpc_commit()
    assert outbox.rotate() == []
    assert outbox.rows(0) == 20, "a row that became visible after the cursor was stored"
    outbox.settle_all()
    assert outbox.rotate() == ["outbox_0"]
    assert outbox.rows(0) == 0


def test_a_transaction_that_reads_puts_rotation_off_and_stops_nobody(outbox: Outbox) -> None:
    with psycopg.connect(outbox.url) as reader:
        reader.execute("set transaction isolation level repeatable read")
        reader.execute("select count(*) from bothends.outbox")
        outbox.sql.execute(INSERT, ["a"])
        outbox.settle_all()
        outbox.leave_child()
        outbox.rotate()
        assert outbox.rows(0) == 10
    outbox.rotate()
    assert outbox.rows(0) == 0


def test_a_writer_elsewhere_that_is_older_than_the_child_puts_nothing_off(outbox: Outbox) -> None:
    with psycopg.connect(outbox.url) as writer:
        writer.execute("create table elsewhere ()")
        outbox.sql.execute(INSERT, ["a"])
        outbox.settle_all()
        outbox.leave_child()
        assert outbox.rotate() == ["outbox_0"]
        assert outbox.rows(0) == 0


@pytest.mark.parametrize("analyzed", [False, True])
def test_whether_a_child_is_done_is_asked_of_indexes_alone(outbox: Outbox, analyzed: bool) -> None:
    """A child that is full takes seconds to read: longer than a lease."""
    with psycopg.connect(outbox.url) as writer:
        writer.execute("select pg_current_xact_id()")
        outbox.sql.execute(INSERT.replace("1, 10)", "1, 20000)"), ["a"])
        outbox.settle_all()
        outbox.leave_child()
        if analyzed:
            outbox.sql.execute("analyze bothends.outbox")
        asked = open_store(outbox.url).admin.write(_is_done("outbox_0"))
        plan = "\n".join(row[0] for row in outbox.sql.execute("explain " + asked).fetchall())
    assert "outbox_0_seq_idx" in plan
    assert "outbox_0_xid_idx" in plan
    assert "Seq Scan on outbox_0" not in plan


def test_progress_is_kept_as_long_as_a_lane_needs_it(outbox: Outbox) -> None:
    outbox.settle_all()
    outbox.sql.execute("select setval('bothends.relay_progress_seq', 65536)")
    outbox.settle_all(lanes=EVERY_LANE & ~1)
    assert outbox.rotate() == []
    outbox.settle_all(lanes=1)
    assert outbox.rotate() == ["relay_progress_0"]
    found = run(outbox.steps.leases.cursors(EVERY_LANE), outbox.connection)
    assert len(found) == 64


def test_another_cluster_goes_on_above_everything_that_is_stored(outbox: Outbox) -> None:
    """What a dump of a much older cluster leaves, without its sequence. The rows "w" were committed after the cursor."""
    outbox.sql.execute(INSERT, ["a"])
    outbox.sql.execute(INSERT, ["w"])
    outbox.sql.execute(
        "update bothends.outbox set xid = case when id like 'a%' then '899999999999' else '900000000000' end::xid8"
    )
    outbox.sql.execute(
        "insert into bothends.relay_progress (relay, lanes, hwm, snapshot) values (1, -1, 500000, '900000000000:900000000000:')"
    )
    leases = outbox.steps.leases
    mine = run(leases.identity(), outbox.connection)
    assert run(leases.stamp("cluster", "other/00000001/1/other"), outbox.connection) != mine
    outbox.connection.begin()
    assert run(leases.rewind_all("cluster", mine), outbox.connection)
    outbox.connection.commit()
    assert run(leases.stamp("cluster", "anything"), outbox.connection) == mine
    assert not run(leases.renew(outbox.me, lease_s=4, state="ok", detail=""), outbox.connection)
    outbox.sql.execute(INSERT, ["b"])
    cursors = run(leases.cursors(EVERY_LANE), outbox.connection)
    page = run(outbox.steps.rows.fetch([OutboxLaneGroupCursor(EVERY_LANE, *cursors[0])], limit=100), outbox.connection)
    assert [row[3][:1] for row in page.rows] == [b"w"] * 10 + [b"b"] * 10
    assert min(row[1] for row in page.rows if row[3].startswith(b"b")) > 500_000
    covered = outbox.sql.execute("select bool_and(pg_visible_in_snapshot(xid, pg_current_snapshot())) from bothends.outbox")
    assert covered.fetchone() == (True,), "no row looks unfinished for years"


def test_a_repair_that_fails_again_and_again_does_not_use_up_the_sequence(outbox: Outbox) -> None:
    """A copy without its sequence. First an open transaction lets the repair time out, then it fails after its lock."""
    outbox.sql.execute("insert into bothends.relay_progress (relay, lanes, hwm, snapshot) values (1, -1, 500, '3:3:')")
    outbox.sql.execute(INSERT, ["a"])
    leases = outbox.steps.leases
    run(leases.stamp("cluster", "other/00000001/1/other"), outbox.connection)

    def repair(end):
        outbox.connection.begin()
        try:
            outbox.connection.execute(Sql("set local lock_timeout = '10ms'"))
            run(leases.rewind_all("cluster", "mine"), outbox.connection)
        finally:
            end()

    def last_number():
        return outbox.sql.execute("select last_value from bothends.outbox_seq").fetchone()[0]

    with psycopg.connect(outbox.url) as importing:
        importing.execute(INSERT, ["b"])
        with pytest.raises(Exception, match="lock timeout"):
            repair(outbox.connection.rollback)
        assert last_number() == 20
    for _ in range(10):
        repair(outbox.connection.rollback)
    repair(outbox.connection.commit)
    outbox.sql.execute(INSERT, ["c"])
    assert last_number() < 1_000
    cursors = run(leases.cursors(EVERY_LANE), outbox.connection)
    page = run(outbox.steps.rows.fetch([OutboxLaneGroupCursor(EVERY_LANE, *cursors[0])], limit=100), outbox.connection)
    assert [row[3].decode() for row in page.rows] == [f"{letter}{number}" for letter in "abc" for number in range(1, 11)]


def test_renumbered_rows_stay_ahead_of_those_that_are_committed_during_the_repair(outbox: Outbox) -> None:
    outbox.sql.execute("insert into bothends.relay_progress (relay, lanes, hwm, snapshot) values (1, -1, 500, '3:3:')")
    outbox.sql.execute(INSERT, ["a"])
    run(outbox.steps.leases.stamp("cluster", "other/00000001/1/other"), outbox.connection)
    outbox.connection.begin()
    run(outbox.steps.leases.rewind_all("cluster", "mine"), outbox.connection)
    outbox.sql.execute(INSERT, ["b"])
    outbox.connection.commit()
    order = outbox.sql.execute("select string_agg(left(id, 1), '' order by seq), min(seq) > 500 from bothends.outbox")
    assert order.fetchone() == ("a" * 10 + "b" * 10, True)


def test_two_relays_that_find_another_cluster_start_over_once(outbox: Outbox) -> None:
    leases = outbox.steps.leases
    run(leases.stamp("cluster", "other"), outbox.connection)
    for expected in (True, False):
        outbox.connection.begin()
        assert run(leases.rewind_all("cluster", "mine"), outbox.connection) is expected
        outbox.connection.commit()


def test_rows_of_a_dump_in_which_no_relay_has_run_are_published_once(outbox: Outbox) -> None:
    outbox.sql.execute(INSERT, ["a"])
    outbox.sql.execute("update bothends.outbox set xid = '900000000000'")
    leases = outbox.steps.leases
    identity = run(leases.identity(), outbox.connection)
    assert not run(leases.is_current(identity), outbox.connection)
    outbox.connection.begin()
    assert not run(leases.rewind_all("cluster", identity), outbox.connection), "a first start is no restore"
    outbox.connection.commit()
    assert run(leases.is_current(identity), outbox.connection)
    first = run(outbox.steps.rows.fetch([OutboxLaneGroupCursor(EVERY_LANE, 0, "1:1:")], limit=100), outbox.connection)
    second = run(outbox.steps.rows.fetch(first.streams, limit=100), outbox.connection)
    assert (len(first.rows), second.rows) == (10, [])


def test_a_lease_from_the_future_is_over_too(outbox: Outbox) -> None:
    """The database's clock went back: a lease that ends in an hour would keep the lanes for an hour."""
    assert len(run(outbox.steps.leases.take(outbox.me, 64), outbox.connection)) == 64
    assert run(outbox.steps.leases.expire(), outbox.connection) == (1, 0)
    outbox.sql.execute("update bothends.relays set lease_until = clock_timestamp() + interval '1 hour'")
    assert run(outbox.steps.leases.expire(), outbox.connection) == (0, 64)


def pass_days(outbox: Outbox, days: float) -> None:
    number, *times = outbox.sql.execute("select value from bothends.meta where name = 'outbox turn'").fetchone()[0].split()
    earlier = " ".join(str(int(int(time) - days * 86_400)) for time in times)
    outbox.sql.execute("update bothends.meta set value = %s where name = 'outbox turn'", [f"{number} {earlier}"])


def test_a_quiet_outbox_keeps_a_published_row_for_one_week_at_least_and_two_at_most(outbox: Outbox) -> None:
    outbox.sql.execute("create publication theirs for all tables")
    outbox.rotate()
    pass_days(outbox, 6.9)
    outbox.rotate()
    outbox.sql.execute(INSERT, ["a"])
    outbox.settle_all()
    pass_days(outbox, 0.2)
    assert outbox.rotate() == []
    outbox.sql.execute(INSERT, ["b"])
    outbox.settle_all()
    pass_days(outbox, 6.8)
    assert (outbox.rotate(), outbox.rows(0), outbox.rows(1)) == ([], 10, 10)
    pass_days(outbox, 0.2)
    assert (outbox.rotate(), outbox.rows(0), outbox.rows(1)) == (["outbox_0"], 0, 10)


def test_age_removes_no_row_that_waits_and_a_leap_is_no_backlog(outbox: Outbox) -> None:
    outbox.rotate()
    outbox.sql.execute(INSERT, ["a"])
    pass_days(outbox, 400)
    assert outbox.rotate() == []
    outbox.sql.execute(INSERT, ["b"])
    assert outbox.connection.execute(open_store(outbox.url).admin.backlog()).rows == [(20,)]
    outbox.settle_all()
    assert (outbox.rotate(), outbox.rows(0), outbox.rows(1)) == (["outbox_0"], 0, 10)


def test_a_purge_leaves_a_restored_outbox_to_the_relay(outbox: Outbox) -> None:
    """Until a relay has looked, a new row with an old number would count as published."""
    admin = open_store(outbox.url).admin
    outbox.sql.execute(INSERT, ["a"])
    outbox.settle_all()
    outbox.leave_child()
    outbox.sql.execute("insert into bothends.meta values ('cluster', 'other/00000001/1')")
    assert run(admin.free_outbox(), outbox.connection) == []
    outbox.sql.execute("delete from bothends.meta where name = 'cluster'")
    assert run(admin.free_outbox(), outbox.connection) == ["outbox_0"]


def test_a_move_to_another_cluster_is_a_loss_of_the_messages_in_its_log(outbox: Outbox) -> None:
    leases = outbox.steps.leases
    outbox.sql.execute("update bothends.relay_log set slot = 'ours', position = '1/A0'")
    run(leases.stamp("cluster", "other/00000001/1"), outbox.connection)
    outbox.connection.begin()
    run(leases.rewind_all("cluster", run(leases.identity(), outbox.connection)), outbox.connection)
    outbox.connection.commit()
    found = outbox.sql.execute("select verb, target, detail::json ->> 'after' from bothends.audit").fetchall()
    assert found == [("lost the slot", "ours", "1/A0")]
    assert outbox.sql.execute("select count(position) from bothends.relay_log").fetchone() == (0,)
