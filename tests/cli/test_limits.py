"""``limits``, and what the other commands say of messages that wait for one."""

from __future__ import annotations

import json

import pytest

from bothends.core.limits import AppliedLimit
from bothends.stores.limits.counter_rows import read_slots
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage, pack_headers
from bothends.stores.steps import run
from tests.cli.conftest import SHOP

pytestmark = pytest.mark.slow

ACME = AppliedLimit.of_value("tenant", "acme", is_secret=False)


@pytest.fixture(autouse=True)
def _with_a_limit(project):
    limited = SHOP.replace("Context, Retry", "Context, Limit, Retry").replace(
        'owner="team-stock"', 'owner="team-stock", limit=Limit("tenant", rate="10/s", by="sku")'
    )
    (project / "shop.py").write_text(limited)


def wait(shelf, *keys, age_s):
    number, queues = shelf.consumer(), [OrderingKey("orders.events", True, key.encode()) for key in keys]
    messages = [
        ParkedOrDeadMessage(
            queue, "orders", key, "order.created", b"h", "", 0, 0, 0, None, b"{}", pack_headers([]), reason="waiting"
        )
        for key, queue in zip(keys, queues, strict=True)
    ]
    run(shelf.store.inbox.park(number, messages, ()), shelf.connection)
    run(shelf.store.inbox.join_lines(number, dict.fromkeys(queues, ACME.line)), shelf.connection)
    shelf.sql("update {s}.parked set parked_at = {ago:age_s}", age_s=float(age_s))


def test_an_operator_sets_and_resets_numbers_and_each_change_is_audited(bothends, shelf):
    def in_force():
        [row] = bothends.json("limits", "list")
        return row["rate"], row["running"], row["overridden"], row["declared_rate"]

    assert in_force() == ("10/s", None, False, "10/s")
    for changed in (True, False):
        assert bothends.json("limits", "set", "tenant", "--rate", "5/min", "--yes")["changed"] is changed
    bothends("limits", "set", "tenant", "--running", "2", "--yes")
    assert in_force() == ("5/min", 2, True, "10/s")
    assert "5/min, 2 running (set by an operator)" in bothends("limits", "list")
    bothends("limits", "reset", "tenant", "--yes")
    assert in_force() == ("10/s", None, False, "10/s")
    audit = shelf.connection.execute(shelf.store.admin.sql("select verb, detail from {s}.audit order by id")).rows
    assert [verb for verb, _ in audit] == ["limits set", "limits set", "limits reset"]
    assert json.loads(audit[-1][1]) == {"from": {"rate": "5/min", "running": 2}, "to": None}


@pytest.mark.parametrize(
    ("arguments", "status", "said"),
    [
        (["tenant", "--yes"], 2, "neither rate nor running is set"),
        (["tenant", "--rate", "fast", "--yes"], 2, "is not a valid rate"),
        (["tenant", "--running", "0", "--yes"], 2, "from 1 to"),
        (["tenant", "--running", "1"], 2, "--yes"),
        (["tennant", "--running", "1", "--yes"], 2, "one of: tenant"),
    ],
)
def test_a_wrong_change_is_refused(bothends, shelf, arguments, status, said):
    bothends("limits", "set", *arguments, status=status)
    assert said in " ".join(bothends.err.split())
    assert not bothends.json("limits", "list")[0]["overridden"]


def test_waiting_is_told_from_failing_and_only_a_line_that_does_not_move_is_red(bothends, shelf):
    def kinds(status):
        return [one["kind"] for one in bothends.json("health", status=status)["findings"]]

    bothends("topics", "create")
    wait(shelf, "a", "b", age_s=7_200)
    [stock] = bothends.json("status")["consumers"]
    assert [stock[name] for name in ("waiting", "parked", "parked_keys", "oldest_parked_age_s")] == [2, 0, 0, None]
    assert "2 keys wait for the limit tenant" in bothends("status")
    assert "longest wait queues: acme (2)" in bothends("limits", "list")
    assert 'bothends_limit_waiting_keys{consumer="inventory.stock",limit="tenant"} 2' in bothends("metrics")
    assert 'bothends_consumer_useful_workers{consumer="inventory.stock"} 1' in bothends.out
    assert [(key["state"], key["next_at"]) for key in bothends.json("keys", "list")] == [("waiting", None)] * 2
    assert "nothing was skipped" in bothends("keys", "skip", "b", "--consumer", "stock", "--yes")

    shelf.sql("update {s}.consumers set seen_at = {now}")
    assert kinds(1) == ["limit_stuck"]
    shelf.sql("insert into {s}.limit_counters values (:name, {unix}, {unix}, '[]')", name=ACME.counter)

    def serve(consumer):
        _, turns, now_s = run(read_slots(shelf.store.admin, [ACME.counter]), shelf.connection)
        shelf.sql("update {s}.limit_counters set turns = :turns", turns=turns[ACME.counter].encode_served(consumer, now_s))

    serve(shelf.consumer() + 1)
    assert kinds(1) == ["limit_stuck"], "the runs of another consumer do not move this line"
    shelf.sql("update {s}.consumers set paused = true")
    assert bothends.json("limits", "list")[0]["waits"][0]["stuck_s"] is None
    shelf.sql("update {s}.consumers set paused = false")
    shelf.sql(
        "insert into {s}.outages "
        "values (:consumer, 'order.created', 1, 'open', 'stripe', '', {unix}, {unix}, 1, 0, '', '', 0, 0)",
        consumer=shelf.consumer(),
    )
    assert kinds(1) == ["system_unavailable"]
    shelf.sql("delete from {s}.outages")
    serve(shelf.consumer())
    assert kinds(0) == []
    shelf.sql("update {s}.consumers set seen_at = {ago:day_s}", day_s=86_400.0)
    assert kinds(1) == ["no_worker"]
