"""``--faults loss``: what is dropped, and how the naming is judged. A whole run is in ``test_runs``."""

import json
from pathlib import Path

import pytest

from bothends.base.codecs.manifests import topic_for
from bothends.demo.audit import DemoEffectLogRow, audit, plain_sums
from bothends.demo.deployment import DemoDeployment
from bothends.demo.fault_injector import LOST_RUN, lost_positions
from bothends.demo.losses import naming_errors
from bothends.demo.lossy_relay import DemoDroppedRecords, read_dropped
from bothends.demo.orders import make_orders
from bothends.demo.report import DemoLossDetectionCounts, DemoProgressDisplay, DemoResult

DROPPED = DemoDroppedRecords({"a", "b", "c"}, {1: ["a", "z"]})


@pytest.mark.parametrize("orders", [1, 2, 11, 1_000])
@pytest.mark.parametrize("seed", range(5))
def test_the_first_and_the_last_order_are_lost_and_none_beyond(seed: int, orders: int) -> None:
    lost = lost_positions(seed, orders)
    assert (min(lost), max(lost)) == (0, orders - 1)


def test_a_run_and_single_ones_are_lost() -> None:
    lost = set(lost_positions(1, 1_000))
    assert any(set(range(first, first + LOST_RUN)) <= lost for first in lost)
    assert any(0 < one < 999 and not {one - 1, one + 1} & lost for one in lost)


def test_a_line_that_is_being_written_is_not_read(tmp_path: Path) -> None:
    ledger = tmp_path / "dropped.jsonl"
    assert read_dropped(ledger) == DemoDroppedRecords(set(), {})
    ledger.write_text('{"event": "a"}\n{"event": "a"}\n{"manifest": 1, "ids": ["a"]}\n{"event": "b')
    assert read_dropped(ledger) == DemoDroppedRecords({"a"}, {1: ["a"]})


@pytest.mark.parametrize(
    ("events", "manifests", "wrongly", "never"),
    [
        ({"b", "c"}, {1}, [], []),
        ({"a", "b", "c"}, {1}, [], []),
        ({"b"}, set(), [], ["event c", "manifest 1"]),
        ({"b", "c", "z"}, {1, 2}, ["event z", "manifest 2"], []),
    ],
)
def test_exactly_what_was_dropped_must_be_named(
    events: set[str],
    manifests: set[int],
    wrongly: list[str],
    never: list[str],
) -> None:
    assert naming_errors(DROPPED, events, manifests) == (wrongly, never)


@pytest.mark.parametrize(
    ("loss", "ok"),
    [
        (DemoLossDetectionCounts(dropped=3, late=2), True),
        (DemoLossDetectionCounts(named_wrongly=1), False),
        (DemoLossDetectionCounts(not_named=1), False),
    ],
)
def test_late_events_are_ok_and_wrong_names_are_not(
    loss: DemoLossDetectionCounts, ok: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    result = DemoResult(loss=loss)
    result.judge(settled=True)
    with DemoProgressDisplay(as_json=True) as report:
        report.show(result)
    out, err = capsys.readouterr()
    assert (json.loads(out)["ok"], json.loads(out)["loss"]["late"]) == (ok, loss.late)
    assert f"{loss.late} late deliveries: 0 lost, 0 doubled" in err


def test_only_events_that_were_redriven_as_late_may_be_out_of_order() -> None:
    orders = make_orders(1, 3)
    for order in orders:
        order.key = "one"
    rows = [DemoEffectLogRow(seq, f"id-{seq}", order.invoice, order.key) for seq, order in enumerate(reversed(orders))]
    found = audit(orders, {"told": rows, "untold": rows}, [], plain_sums(orders), late={"told": {orders[0].invoice}})
    assert found.order_violations == 1 + 2


def test_other_runs_keep_nothing_and_have_no_new_topic_or_key(fresh_deployment: DemoDeployment) -> None:
    assert not fresh_deployment.environ({})["DEMO_OUTBOX_KEEP"]
    assert {fresh_deployment.broker.topic(topic_for(topic)).state for topic in fresh_deployment.topics.values()} == {"missing"}
    assert "loss" not in DemoResult().to_json()
