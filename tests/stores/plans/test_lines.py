"""What workers ask of lines reads no more because a line is long, or because there are many."""

from contextlib import closing

import pytest

from bothends.engine.handling.transactions.wait_queue_waker import WAIT_QUEUES_MAX
from bothends.stores import open_store, schema
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.limits.counter_rows import read_slots
from bothends.stores.operations import symptom_rows
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import run
from tests.stores.plans import filling, meter
from tests.stores.plans.test_recurring import BLOCKS_MAX, ROWS, ROWS_MAX, STEPS_MAX

pytestmark = pytest.mark.slow

WAITING = filling.ROWS["blocked_keys"][0] | {"state": "'waiting'", "turn": "g"}
FILLING = [
    ("blocked_keys", WAITING | {"line": "'long'"}),
    ("blocked_keys", WAITING | {"line": "'short' || g", "topic": "'other'"}),
    ("parked", filling.ROWS["parked"][0] | {"reason": "'waiting'"}),
    ("limit_counters", {"name": "'short' || g", "slot_at": "0", "expires": "0"}),
]


def ask_as_a_worker(store):
    inbox, key = store.inbox, OrderingKey("orders", True, b"k1")
    with closing(store.connect()) as connection:
        assert len(run(inbox.list_lines(1, after="", most=WAIT_QUEUES_MAX), connection)) == WAIT_QUEUES_MAX
        assert run(inbox.first_turns(1, ["long", "none"]), connection).keys() == {"long"}
        for steps in (
            inbox.wake_lines(1, {"long": 5, "short7": 5}),
            inbox.wake_lines(1, {"long": 5}, from_end=True),
            inbox.find_turn(1, "long", 100),
            inbox.prolong_sleep(1),
            inbox.measure(1, 100_000),
            store.hosts.look([1]),
            inbox.leave_line(1, BlockedKeyLease(key, "waiting", 0)),
            inbox.return_to_line(1, BlockedKeyLease(key, "waiting", 0), "long", last=True),
            inbox.return_to_line(1, BlockedKeyLease(key, "retrying", 0), "long", last=False),
            inbox.join_lines(1, {key: "long"}),
            read_slots(store.admin, ["short7"]),
            inbox.lock_counters(["short7"]),
            inbox.store_slots({"short7": (1.0, 2.0, "[]")}),
            inbox.replace_turns({"short7": ("[]", "[]")}),
        ):
            run(steps, connection)


@pytest.fixture(params=[pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"])
def store(request, tmp_path):
    store = open_store(f"sqlite:///{tmp_path}/a.db" if request.param == "sqlite" else request.getfixturevalue("pg_database"))
    schema.apply(store)
    with closing(store.connect()) as connection:
        run(store.inbox.register(name="a.b", service="a", owner="", start_at="earliest", topics=["orders"]), connection)
        for table, columns in FILLING:
            filling.add_rows(store, connection, table, columns, ROWS, full=1)
    return store


def test_no_statement_about_lines_reads_more_from_full_tables(store):
    for statistics in (False, True):
        if statistics:
            with closing(store.connect()) as connection:
                connection.execute(store.admin.change("analyze"))
        with pytest.MonkeyPatch.context() as monkeypatch:
            reads = meter.record(monkeypatch)
            ask_as_a_worker(store)
        assert reads
        costly = [one for one in reads if one.blocks > BLOCKS_MAX or one.rows > ROWS_MAX or one.steps > STEPS_MAX]
        assert not costly, f"{statistics=}\n" + "\n".join(map(str, costly))


def test_the_symptoms_are_read_from_a_bounded_number_of_rows(store):
    """A second consumer has one long wait queue, and as many retries that are overdue."""
    key, message = filling.ROWS["blocked_keys"][0], filling.ROWS["parked"][0]
    with closing(store.connect()) as connection:
        for table, columns in (
            ("blocked_keys", WAITING | {"line": "'long'"}),
            ("parked", message | {"reason": "'waiting'"}),
            ("blocked_keys", key | {"topic": "'other'", "next_at": "{ago:day_s}"}),
            ("parked", message | {"topic": "'other'", "reason": "'handler_error'", "attempts": "1"}),
        ):
            filling.add_rows(store, connection, table, columns, ROWS, full=2)
    for statistics in (False, True):
        with pytest.MonkeyPatch.context() as monkeypatch:
            reads = meter.record(monkeypatch)
            with closing(store.connect()) as connection:
                connection.execute(store.admin.change("analyze")) if statistics else None
                reads.clear()
                assert len(run(symptom_rows.wait_queue_heads(store.admin, 2), connection)) == 1
                assert len(run(symptom_rows.failed(store.admin, 2), connection)) == symptom_rows.FAILED_MAX
                assert run(symptom_rows.failed_behind_limits(store.admin, 2), connection) == []
                run(symptom_rows.overdue_s(store.admin, 2), connection)
        costly = [one for one in reads if one.blocks > BLOCKS_MAX or one.rows > ROWS_MAX or one.steps > 5 * STEPS_MAX]
        assert (len(reads), costly) == (4, []), f"{statistics=}\n" + "\n".join(map(str, costly))


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_waking_the_only_line_is_not_planned_as_reading_a_share_of_it(store):
    """A plan that seems costly is compiled at each execution, however little it reads."""
    with closing(store.connect()) as connection:
        connection.execute(store.admin.change("delete from {s}.blocked_keys where line <> 'long'"))
        connection.execute(store.admin.change("analyze"))
        statement = next(store.inbox.wake_lines(1, {"long": 1}))
        [([explained],)] = connection.execute(statement._replace(text=f"explain (format json) {statement.text}")).rows
    assert explained["Plan"]["Total Cost"] < 100_000, "the default of jit_above_cost"
