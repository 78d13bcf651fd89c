"""A row of ``meta`` that cannot be read is a finding, and everything else is still shown."""

import json
import time
from random import Random
from typing import get_args

import pytest

from bothends.stores.meta import Seen
from tests.features.lost_events import odd
from tests.features.lost_events.conftest import on_both_stores
from tests.features.lost_events.readers import dashboard, failed_commands, failed_routes
from tests.features.lost_events.test_odd_records import compared, losing
from tests.waiting import until

pytestmark = pytest.mark.slow

TIMES = ["", "soon", "NaN", "inf", "-1", "1e300", "9" * 5_000]
FIELDS = ["", "[", "{}", "null", "[1]", "[[], [], [], [], []]", "[" * 5_000 + "]" * 5_000, f"[{'9' * 5_000}]"]
DATED = ("trouble:", "warning:", "receipt:", "reads:1:", "answers:1:", "recovered:1:")


def write(ends, name, value, end=1):
    ends.sql(
        "insert into {s}.meta (name, value) values (:name, :value) on conflict (name) do update set value = excluded.value "
        "returning name",
        end,
        name=name,
        value=value,
    )


@on_both_stores
def test_unreadable_rows_of_each_kind_are_named_and_everything_else_is_shown(ends, pytestconfig, caplog):
    random = Random(pytestconfig.getoption("--seed") or 0)
    ends.start()
    ends.add("b1")
    ends.published()
    compared(ends, losing(ends, "a1"))
    ends.stop()
    rows = {f"{kind}:1:{ends.topic}": random.choice(TIMES) for kind in get_args(Seen)} | {"debezium": random.choice(TIMES)}
    rows |= {f"{kind}time {n}": f"{at} []" for kind in DATED for n, at in enumerate(TIMES)}
    rows |= {f"{kind}fields {n}": f"{time.time() + 60} {fields}" for kind in DATED for n, fields in enumerate(FIELDS)}
    for name, value in rows.items():
        write(ends, name, value)
    write(ends, "warning:new", f"{time.time() + 1e6} {json.dumps([ends.name, 'new', chr(0xD800), chr(0), 'a later field'])}")

    health = ends.json("health", status=1)
    assert [one["kind"] for one in health["warnings"]] == ["new"]
    assert "events_missing" in [one["kind"] for one in health["findings"]]
    [what] = [one["what"] for one in health["findings"] if one["kind"] == "row_unreadable"]
    named = [name for name in rows if name.startswith((*DATED, "debezium"))]
    assert what == f"{len(named)} rows of the table meta cannot be read: the first is 'debezium'"
    assert f"received:1:{ends.topic}" in caplog.text + ends.err
    lists = {"dead show": [], "keys show": [], "requests show": [], "trace": [["a1"]]}
    assert failed_commands(ends, lists) + failed_routes(ends) == []


@on_both_stores
def test_an_event_that_another_program_has_added_with_any_time_is_shown(ends):
    ends.add("a1")
    for at in odd.TIMES:
        ends.sql("update {s}.outbox set time = :at returning id", 0, at=at)
        with dashboard(ends) as client:
            assert [client.get(path).status_code for path in ("/", "/outbox", "/message?q=a1", "/metrics")] == [200] * 4, at


@pytest.mark.parametrize("name", ["reads:1:", "answers:1:"])
def test_an_unreadable_row_that_decides_what_may_run_is_never_passed_over(ends, name):
    ends.start("stock")
    ends.stop()
    ends.start("shop")
    ends.add("a1")
    ends.published()
    write(ends, name + ends.topic, "odd")
    ends("consumers", "reset", ends.name, "--to", "latest", "--yes", status=2)
    assert f"the row {name + ends.topic!r} of the table meta cannot be read" in ends.err


@on_both_stores
def test_an_unreadable_row_without_a_time_is_named_and_takes_down_no_page_of_all(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.stop()
    values = [*FIELDS, "[NaN, true]", "[-1, true]", '["a", "b", -1, -1]']
    rows = {f"{kind}:{n}": value for kind in ("keep", "retention", "carried_over") for n, value in enumerate(values, 1)}
    for name, value in rows.items():
        write(ends, name, value)

    lists = {"dead show": [], "keys show": [], "requests show": [], "trace": [["a1"], ["--key", "a"]]}
    assert failed_commands(ends, lists) + failed_routes(ends, by_path={"/message": {"q": "a"}}) == []
    what = ends.findings()["row_unreadable"]["what"]
    assert what == f"{len(rows)} rows of the table meta cannot be read: the first is 'keep:1'"


@on_both_stores
def test_a_relay_that_cannot_read_how_long_to_keep_goes_on_and_nothing_kept_is_purged(ends):
    ends.start()
    ends.add("a1")
    ends.published()
    write(ends, "keep:shop", "[-1, true]", end=0)
    with ends.stopped("shop"):
        ends("purge", "--service", "shop", "--yes")
        assert ends.sql("select sum(count) from {s}.kept", 0) == [(1,)]
        write(ends, "keep:shop", "odd", end=0)
    ends.add("a2", "b1", lost=["b1"])
    ends.compared()
    assert (ends.effects(), ends.missing()) == (["a1", "a2"], ["b1"])
    assert "'keep:shop'" in ends.findings()["row_unreadable"]["what"]
    ends.repair()
    ends.whole()


@pytest.mark.parametrize("name", ["reads:1:", "answers:1:"])
def test_health_is_red_while_an_unreadable_row_keeps_a_loss_from_being_named(ends, name):
    ends.start()
    write(ends, name + ends.topic, "odd")
    ends.add("a1", lost=True)
    until(lambda: ends.sql("select 1 from {s}.manifests"))
    assert repr(name + ends.topic) in ends.findings()["row_unreadable"]["what"]


def test_a_purge_removes_no_history_while_a_retention_cannot_be_read(ends):
    write(ends, "retention:other", '["other", "shop", null, 0]', end=0)
    ends("purge", "--service", "shop", "--yes", status=2)
    assert "the row 'retention:other' of the table meta cannot be read" in ends.err


def test_times_from_far_ahead_that_an_earlier_record_has_left_hide_no_loss(ends):
    """One is the broker's timestamp of the log's oldest record, and one is from the dismissal of an odd manifest."""
    ends.start("stock")
    ends.stop()
    [(value,)] = ends.sql("select value from {s}.meta where name like 'answers:%'")
    at, _, fields = value.partition(" ")
    write(ends, f"answers:1:{ends.topic}", f"{at} {json.dumps([*json.loads(fields)[:2], 253_402_300_799.0])}")
    write(ends, f"reads:1:{ends.topic}", f"{at} [true, 1e11, 1e11]")
    ends.start("stock")
    compared(ends, losing(ends, "a1"))
    assert ends.missing() == ["a1"]
