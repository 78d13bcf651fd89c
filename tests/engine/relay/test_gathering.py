"""A steady stream reaches a database that is the broker in few pages, and nothing else waits for that."""

from __future__ import annotations

import pytest

from bothends.core.relay_rules import LINGER_S, RelayLingerPolicy
from tests.engine.relay.conftest import Rig

PAGE_S = 0.001


def pages_of_a_stream(per_s: int, seconds: int = 10, page_max: int = 2000) -> list[int]:
    """Returns the sizes of the pages, if events come whatever the relay does."""
    linger, now_s, sent, pages = RelayLingerPolicy(page_max), 0.0, 0, []
    while now_s < seconds:
        if events := min(page_max, int(now_s * per_s) - sent):
            linger.record_page(events, now_s)
            pages.append(events)
            sent += events
        now_s = max(now_s + PAGE_S, linger.until_s)
    return pages


def test_a_steady_stream_has_one_page_for_each_pause() -> None:
    assert len(pages_of_a_stream(500)) < 1.2 * 10 / LINGER_S


def test_a_trickle_does_not_wait() -> None:
    assert set(pages_of_a_stream(60)) == {1}


@pytest.mark.parametrize("page_max", [10, 2000])
def test_a_backlog_does_not_wait(page_max: int) -> None:
    assert len(pages_of_a_stream(10_000_000, 1, page_max)) >= 0.99 / PAGE_S


@pytest.mark.parametrize("callers", [1, 4])
def test_callers_that_wait_for_each_answer_keep_their_rate(callers: int) -> None:
    linger, now_s, answered = RelayLingerPolicy(2000), 0.0, 0
    while now_s < 60:
        linger.record_page(callers, now_s)
        now_s, answered = max(now_s + 0.005, linger.until_s), answered + 1
    assert answered > 0.95 * 60 / 0.005


def test_the_pauses_end_with_the_stream() -> None:
    linger = RelayLingerPolicy(2000)
    for number in range(1000):
        linger.record_page(1, number / 500)
    assert linger.until_s > 2
    linger.record_page(1, 5.0)
    assert linger.until_s < 5


@pytest.mark.parametrize(("is_database", "pages"), [(True, range(20, 70)), (False, range(90, 201))])
def test_only_a_database_gets_fewer_pages(
    sqlite: Rig, monkeypatch: pytest.MonkeyPatch, is_database: bool, pages: range
) -> None:
    monkeypatch.setattr("tests.engine.relay.simulated.STEP_S", 0.004)
    if is_database:
        monkeypatch.setattr("bothends.engine.relay.lease.BrokerWithFailoverCheck", object)
    sqlite.broker.create_topic("t", 1)
    sqlite.until(sqlite.start().ready.is_set)
    assert sqlite.stage is not None
    bodies = [b"%d" % number for number in range(200)]
    for body in bodies:
        sqlite.add("t", b"k", body)
        sqlite.stage.step()
    sqlite.until(sqlite.drained)
    assert sqlite.bodies("t") == bodies
    assert len(sqlite.broker.sent) in pages
