"""An unavailable topic holds its own events, an unavailable broker holds all events. Neither costs an attempt."""

from __future__ import annotations

import json
import threading
from collections import Counter
from typing import Any

import pytest

from bothends.brokers.contract import Outgoing
from bothends.core.backoff import Backoff
from bothends.core.retry import Retry
from bothends.engine.relay.events import (
    PublishingPausedNotice,
    PublishingResumed,
    PublishRejectedNotice,
    RelayRegistered,
    TopicBecameAvailable,
    TopicBecameUnavailable,
)
from bothends.engine.relay.lease import LeasedRelayLoop
from bothends.errors import Blame
from tests.engine.relay.conftest import Rig
from tests.engine.relay.unruly import refuse


@pytest.mark.slow
def test_a_missing_topic_holds_only_its_own_events(rig: Rig) -> None:
    rig.broker.create_topic("here", 2)
    rig.add("gone", b"k", b"1", b"2")
    rig.add("gone", None, b"n")
    rig.add("here", b"k", b"1", b"2", b"3")
    relay = rig.start()
    rig.until(lambda: rig.bodies("here") == [b"1", b"2", b"3"])
    rig.until(lambda: len(rig.held()) == 3)
    assert {row[1:3] for row in rig.held()} == {("unavailable", 0)}
    rig.until(lambda: "gone (" in rig.sql(f"select detail from {rig.table('relays')}")[0][0])
    reasons = f"select value from {rig.table('meta')} where substr(name, 1, 12) = 'unavailable:'"
    rig.until(lambda: [list(json.loads(value)) for (value,) in rig.sql(reasons)] == [["gone"]])
    rig.add("gone", b"k", b"3")
    rig.add("here", b"k", b"4")
    rig.until(lambda: rig.bodies("here", b"k")[-1] == b"4")
    rig.until(lambda: len(rig.held()) == 4)
    rig.broker.create_topic("gone", 2)
    rig.until(rig.drained)
    assert rig.bodies("gone", b"k") == [b"1", b"2", b"3"]
    assert len(rig.records("gone")) == 4
    rig.until(lambda: not rig.sql(reasons))
    assert relay.saw(TopicBecameUnavailable)[0].topic == "gone"
    assert relay.saw(TopicBecameAvailable) == [TopicBecameAvailable("gone")]
    assert not relay.saw(PublishRejectedNotice)


@pytest.mark.slow
def test_new_events_do_not_overtake_those_that_wait_for_their_topic(rig: Rig) -> None:
    rig.broker.create_topic("t", 1)
    rig.broker.away.add("t")
    relay = rig.start()
    rig.add("t", b"k", *(b"%d" % n for n in range(250)))
    rig.until(lambda: len(rig.held()) == 250)
    back = threading.Event()

    def returns() -> bool:
        if not back.is_set():
            back.set()
            rig.broker.away.clear()
        return bool(relay.saw(TopicBecameAvailable))

    rig.until(returns)
    for n in range(250, 400, 10):
        rig.add("t", b"k", *(b"%d" % m for m in range(n, n + 10)))
    rig.until(rig.drained)
    assert rig.bodies("t") == [b"%d" % n for n in range(400)]


@pytest.mark.slow
def test_a_restart_finds_the_topics_that_wait(rig: Rig) -> None:
    rig.add("gone", b"k", b"1", b"2")
    first = rig.start()
    rig.until(lambda: len(rig.held()) == 2)
    first.stop()
    rig.broker.create_topic("gone", 1)
    rig.start()
    rig.until(rig.drained)
    assert rig.bodies("gone") == [b"1", b"2"]


@pytest.mark.slow
def test_an_event_that_is_itself_bad_does_not_keep_its_topic_away(rig: Rig) -> None:
    rig.add("gone", b"bad", b"bad", b"after")
    rig.add("gone", b"good", b"1")
    rig.start()
    rig.until(lambda: len(rig.held()) == 3)
    rig.broker.judge = lambda record: refuse(Blame.MESSAGE, "invalid") if record.value == b"bad" else None
    rig.broker.create_topic("gone", 1)
    rig.until(lambda: rig.bodies("gone") == [b"1"])
    rig.until(lambda: [row[:2] for row in rig.held()] == [(b"bad", "dead"), (b"after", "behind")])


@pytest.mark.slow
def test_a_topic_that_refuses_by_record_alone_is_probed_with_one(rig: Rig) -> None:
    """Metadata says that the topic is there; writing is denied all the same."""
    rig.broker.create_topic("t", 1)
    denied = threading.Event()
    denied.set()

    def judge(record: Outgoing):  # type: ignore[no-untyped-def]
        return refuse(Blame.TOPIC, "denied") if denied.is_set() and record.topic == "t" else None

    rig.broker.judge = judge
    rig.add("t", b"k", *(b"%d" % n for n in range(50)))
    relay = rig.start()
    rig.until(lambda: rig.broker.alone(b"0") >= 2)
    assert all(rig.broker.alone(b"%d" % n) == 0 for n in range(1, 50))
    denied.clear()
    rig.until(rig.drained)
    assert rig.bodies("t") == [b"%d" % n for n in range(50)]
    assert not relay.saw(PublishRejectedNotice)


def test_an_outage_costs_no_attempt_and_keeps_the_order(rig: Rig) -> None:
    rig.broker.create_topic("t", 4)
    relay = rig.start(silence_s=0.5, in_flight_max=4)
    rig.add("t", b"k0", b"0")
    rig.until(rig.drained)
    rig.broker.down.set()
    rig.connection.begin()
    for n in range(1, 1000):
        rig.connection.execute(rig.insert("t", b"k%d" % (n % 5), b"%d" % n))
    rig.connection.commit()
    rig.until(lambda: relay.saw(PublishingPausedNotice))
    rig.until(lambda: rig.sql(f"select state from {rig.table('relays')}") == [("paused",)])
    handed_over = sum(map(len, rig.broker.sent))
    assert handed_over <= 1 + 4 * 100, "it claimed on although the broker was away"
    assert rig.held() == []
    rig.broker.down.clear()
    rig.until(rig.drained)
    assert relay.saw(PublishingResumed)
    for n in range(5):
        bodies = list(dict.fromkeys(int(b or b"0") for b in rig.bodies("t", b"k%d" % n)))
        assert bodies == sorted(bodies)
        assert len(bodies) == 200
    assert not relay.saw(PublishRejectedNotice)


@pytest.mark.slow
def test_a_broker_that_fails_records_opens_the_breaker_and_kills_nothing(rig: Rig) -> None:
    rig.broker.create_topic("t", 1)
    failing = threading.Event()
    failing.set()
    rig.broker.judge = lambda record: refuse(Blame.BROKER, "fatal") if failing.is_set() else None
    rig.add("t", b"k", b"1", b"2", b"3")
    relay = rig.start()
    rig.until(lambda: len(relay.saw(PublishingPausedNotice)) >= 2)
    failing.clear()
    rig.until(rig.drained)
    assert rig.bodies("t") == [b"1", b"2", b"3"]
    assert not relay.saw(PublishRejectedNotice)


@pytest.mark.slow
def test_a_publisher_that_says_nothing_is_given_up(rig: Rig) -> None:
    rig.broker.create_topic("t", 1)
    rig.broker.silent.set()
    rig.add("t", b"k", b"1", b"2")
    relay = rig.start(silence_s=0.2)
    rig.until(lambda: any(p.abandoned for p in rig.broker.publishers))
    rig.broker.silent.clear()
    rig.until(rig.drained)
    bodies = rig.bodies("t")
    assert list(dict.fromkeys(bodies)) == [b"1", b"2"]
    ids = {value: {dict(r.headers)["ce_id"] for r in rig.records("t") if r.value == value} for value in (b"1", b"2")}
    assert all(len(found) == 1 for found in ids.values()), "published again under another id"
    assert not relay.saw(PublishRejectedNotice)


@pytest.mark.slow
@pytest.mark.parametrize("waiting", [240, 260, 1_100])
def test_a_topic_that_is_back_is_looked_through_to_its_end(rig: Rig, waiting: int) -> None:
    """Also where the first hundreds that waited for it belong to a key that waits for another reason."""
    rig.broker.create_topic("t", 1)
    rig.broker.judge = lambda record: refuse(Blame.MESSAGE, "policy") if record.value == b"bad" else None
    rig.start(publish=Retry(attempts=1, then="hold"))
    rig.add("t", b"hot", b"bad")
    rig.until(lambda: [row[1] for row in rig.held()] == ["dead"])
    rig.broker.away.add("t")
    rig.add("t", b"first", b"0")
    rig.until(lambda: [row[1] for row in rig.held()] == ["dead", "unavailable"])
    rig.add("t", b"hot", *[b"%d" % n for n in range(waiting)])
    rig.add("t", b"cold", b"1", b"2")
    rig.until(lambda: len(rig.held()) == waiting + 4)
    rig.broker.away.clear()
    rig.until(lambda: rig.bodies("t", b"cold") == [b"1", b"2"])
    rig.until(lambda: {row[1] for row in rig.held()} == {"dead", "behind"})


@pytest.mark.slow
def test_a_broker_that_is_away_costs_no_turns(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """With records on their way too: the relay turned 45,000 times a second, on a processor of its own."""
    turns, plain = Counter[int](), LeasedRelayLoop._do_iteration

    def turn(self: LeasedRelayLoop, *arguments: Any, **options: Any) -> None:
        turns[self._breaker.failures] += 1
        plain(self, *arguments, **options)

    monkeypatch.setattr(LeasedRelayLoop, "_do_iteration", turn)
    rig.haste.setattr("bothends.core.backoff._PAUSES", Backoff(0.1, 0.1))
    rig.broker.create_topic("t", 1)
    relay = rig.start(silence_s=0.2, renew_s=0.25)
    rig.until(lambda: relay.saw(RelayRegistered))
    rig.broker.silent.set()
    rig.broker.down.set()
    rig.add("t", b"k", b"1")
    rig.until(lambda: relay.saw(PublishingPausedNotice))
    rig.until(lambda: len(relay.saw(PublishingPausedNotice)) > 4)
    assert 0 < turns[3] + turns[4] < 300, "in two pauses of 0.1 s"
    rig.broker.silent.clear()
    rig.broker.down.clear()
    rig.until(rig.drained)
    assert rig.bodies("t") == [b"1"]


@pytest.mark.slow
@pytest.mark.parametrize(("reason", "lines"), [("not_sent", 1), ("unknown_topic", 0)])
def test_a_failure_whose_cause_is_not_reported_is_logged(
    rig: Rig, caplog: pytest.LogCaptureFixture, reason: str, lines: int
) -> None:
    once = iter([refuse(Blame.TOPIC, reason)])
    rig.broker.judge = lambda record: next(once, None)
    rig.broker.create_topic("t", 1)
    rig.add("t", b"k", b"1")
    rig.start()
    rig.until(lambda: rig.bodies("t") == [b"1"])
    assert [f"refused: {reason}" in line for line in caplog.messages if "publish_failed" in line] == [True] * lines
