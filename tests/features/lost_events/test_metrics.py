"""The gauges count what is missing, and leave out what is unknown."""

import pytest

from tests.waiting import until

pytestmark = pytest.mark.slow

NAMES = {"consumer_verified", "events_missing", "manifests_missing", "verified_age_seconds", "verification_stalled"}


def gauges(ends, consumer="count"):
    return {
        name: one["value"]
        for one in ends.json("metrics")
        if (name := one["name"].removeprefix("bothends_")) in NAMES and one["labels"]["consumer"].endswith(f".{consumer}")
    }


def test_what_is_unknown_is_left_out_and_what_is_missing_is_counted(ends):
    ends.consume("plain", anew=False, inbox=False)
    assert gauges(ends) == {"consumer_verified": 0}
    ends.start()
    ends.add("a1", "b1", "c1", lost={"a1", "b1"})
    ends.compared()
    ends.lose_manifests.add("d1")
    ends.add("d1")
    ends.compared()
    found = gauges(ends)
    assert found.pop("verified_age_seconds") > 0
    assert found == {"consumer_verified": 1, "events_missing": 2, "manifests_missing": 1, "verification_stalled": 0}
    assert gauges(ends, "plain") == {"consumer_verified": 0}
    assert f'bothends_events_missing{{consumer="{ends.name}"}} 2.0' in ends("metrics")
    ends.repair()
    ends.whole()
    assert (gauges(ends)["events_missing"], gauges(ends)["manifests_missing"]) == (0, 0)


def test_a_silent_source_stalls_it_and_one_that_has_ended_does_not_age(ends, monkeypatch):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.stop("shop")
    monkeypatch.setattr("bothends.features.lost_events.missing_events.SILENT_S", 0.0)
    until(lambda: gauges(ends)["verification_stalled"])
    ends.stop()
    ends.sql("update {s}.sources set ended = true returning id")
    assert gauges(ends) == {"consumer_verified": 0, "events_missing": 0, "manifests_missing": 0, "verification_stalled": 0}
