"""A count that has stopped at its limit, and a list that is cut, say so wherever they are shown."""

import re

import pytest

from bothends.core.display import CappedCount, amount
from bothends.web.formats import number

pytestmark = pytest.mark.slow

ROWS = "with recursive n (i) as (select :first union all select i + 1 from n where i < :last) insert into {s}."
EVENT = "seq, lane, id, source, type, topic, time, version"
VALUES = "i, 1, i, 'orders', 'order.created', 'orders.events', '2026-01-01T00:00:00Z', 1"


def fill(shelf, insert, last, first=1, **params):
    shelf.sql(f"{ROWS}{insert} from n", first=first, last=last, consumer=shelf.consumer(), **params)


def delay(shelf, last, first=1, in_s=86_400.0):
    fill(shelf, f"delayed ({EVENT}, deliver_at) select {VALUES}, {{in:in_s}}", last, first, in_s=in_s)


def block(shelf, state, last, first=1):
    keys = "select :consumer, 'orders.events', true, cast(i as blob), :state, {now}"
    fill(shelf, f"blocked_keys (consumer, topic, keyed, key, state, next_at) {keys}", last, first, state=state)


def park(shelf, count):
    """All behind the key ``1``."""
    fill(
        shelf,
        "parked (consumer, topic, keyed, key, position, source, id, type, hash, record_log, record_partition, record_offset, "
        "timestamp_ms, headers) select :consumer, 'orders.events', true, x'31', i, 'orders', i, 't', x'', '', 0, i, 0, x'90'",
        count,
    )


def test_delayed_events_beyond_the_limit_are_not_shown_as_exact(bothends, shelf):
    delay(shelf, 9_999)
    assert " 9999 delayed;" in bothends("status")
    assert bothends.json("status")["outboxes"][0]["capped"] == []
    delay(shelf, 10_050, first=10_000)
    assert " 10000+ delayed;" in bothends("status")
    [outbox] = bothends.json("status")["outboxes"]
    assert (outbox["delayed"], outbox["capped"]) == (10_000, ["delayed"])
    assert "10000+ waiting events" in bothends("topics", "check", status=1)


def test_due_events_beyond_the_limit_hide_no_later_ones(bothends, shelf):
    delay(shelf, 10_050, in_s=-1.0)
    delay(shelf, 10_057, first=10_051)
    assert "10000+ events wait and no relay is alive" in bothends("health", status=1)
    assert 'bothends_outbox_delayed{outbox="inventory"} 7' in bothends("metrics")


def test_dead_events_behind_many_held_ones_are_not_said_to_be_none(bothends, shelf):
    fill(shelf, f"held ({EVENT}, state) select {VALUES}, 'behind'", 10_050)
    shelf.held(20_000, "dead")
    assert " 10000+ held, 0+ dead," in bothends("status")
    assert re.search(r"orders.events\t0\t.*\t10000\+\t0\+", bothends.out)


def test_many_keys_that_retry_hide_no_key_that_needs_an_operator(bothends, shelf):
    bothends("topics", "create")
    block(shelf, "retrying", 20_000, first=10_000)
    block(shelf, "schema", 30_000, first=30_000)
    block(shelf, "held", 30_002, first=30_001)
    assert {one["kind"] for one in bothends.json("health", status=1)["findings"]} == {"held_keys", "newer_version"}
    assert bothends.json("status")["consumers"][0]["parked_keys"] == 10_004


def test_parked_messages_are_counted_beyond_their_default_limit(bothends, shelf, monkeypatch):
    bothends("topics", "create")
    block(shelf, "retrying", 1)
    park(shelf, 10_050)
    assert bothends.json("status")["consumers"][0]["parked"] == 10_050
    assert "\t10000+\t" in bothends("keys", "list")
    assert bothends.json("keys", "list")[0]["capped"] == ["waiting"]
    assert re.search(r"waiting +10000\+\n", bothends("keys", "show", "1", "--consumer", "stock"))
    monkeypatch.setattr("bothends.admin.consumer_numbers.SCAN_MAX", 20)
    assert bothends.json("status")["consumers"][0]["capped"] == ["parked", "due"]


def test_forget_does_not_understate_what_it_removes(bothends, shelf, project):
    (project / "shop.py").write_text('from bothends import Service\ninventory = Service("inventory")\n')
    park(shelf, 10_050)
    assert re.search(r"parked +10000\+\n", bothends("consumers", "forget", "inventory.stock", "--dry-run"))
    assert bothends.json("consumers", "forget", "inventory.stock", "--dry-run")["capped"] == ["parked"]
    bothends("consumers", "forget", "inventory.stock", "--yes", status=2)
    assert "has 10000+ parked messages" in bothends.err


@pytest.mark.parametrize("line", ["dead list", "dead list --group fingerprint", "dead list --outbox", "keys list"])
def test_a_list_that_is_cut_says_so(bothends, shelf, line):
    for n in range(3):
        shelf.letter(f"m{n}", fingerprint=f"f{n}")
        shelf.held(n, "dead", key=b"%d" % n)
    block(shelf, "held", 3)
    assert len(bothends(*line.split(), "--limit", "2").splitlines()) == 3
    assert "--limit" in bothends.err
    bothends(*line.split(), "--limit", "4")
    assert bothends.err == ""


def test_a_sum_with_a_count_that_has_stopped_is_not_exact_either():
    total = sum([1, CappedCount(10_000), 2])
    assert (total, amount(total, "key"), amount(total, "key", grouped=True), number(total)) == (
        10_003,
        "10003+ keys",
        "10,003+ keys",
        "10,003+",
    )


def test_the_trace_of_a_key_says_that_it_has_more(bothends, shelf):
    shelf.outbox(21)
    assert "and at least 1 earlier events" in bothends("trace", "--key", "k1")
    assert len(bothends.json("trace", "--key", "k1")) == 20
    assert "the latest 20 of at least 21 events" in bothends.err
