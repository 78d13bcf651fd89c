"""One line when a server goes away, one a minute while it stays away, one when it is back."""

import logging
import uuid

import pytest

from bothends.telemetry import outages


class Clock:
    now_s = 1000.0

    def monotonic(self) -> float:
        return self.now_s


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Clock:
    caplog.set_level("INFO", "bothends")
    clock = Clock()
    monkeypatch.setattr(outages, "time", clock)
    return clock


@pytest.fixture
def url() -> str:
    return f"kafka://user:secret@{uuid.uuid4().hex}:9092"


def told(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.event for record in caplog.records]  # type: ignore[attr-defined]


def test_an_outage_is_a_line_at_its_beginning_each_minute_and_at_its_end(
    clock: Clock, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(40 * 150):  # 40 tries a second, for two minutes and a half
        outages.lost(url, "shop.stock 0", ConnectionRefusedError("refused"))
        clock.now_s += 1 / 40
    outages.back(url, "shop.stock 0")
    outages.back(url, "shop.stock 0")
    assert told(caplog) == ["outage_began", "outage_lasts", "outage_lasts", "outage_ended"]
    first, last = caplog.records[0], caplog.records[-1]
    assert vars(first)["error"] == "ConnectionRefusedError: refused"
    assert "secret" not in caplog.text
    assert (vars(last)["outage_s"], vars(last)["failures"]) == (150.0, 6000)
    assert (first.levelno, last.levelno) == (logging.WARNING, logging.INFO)


def test_all_who_use_a_server_share_its_outage(clock: Clock, url: str, caplog: pytest.LogCaptureFixture) -> None:
    users = [f"shop.stock {n}" for n in range(4)] + ["relay"]
    for _ in range(70):
        for user in users:
            outages.lost(url, user, "away")
        clock.now_s += 1
    for user in users[:-1]:
        outages.back(url, user)
    assert told(caplog) == ["outage_began", "outage_lasts"]
    assert vars(caplog.records[1])["waiting"] == ["relay", "shop.stock"]
    outages.back(url, users[-1])
    assert told(caplog)[2:] == ["outage_ended"]


def test_who_tries_no_more_does_not_keep_an_outage_alive(clock: Clock, url: str, caplog: pytest.LogCaptureFixture) -> None:
    outages.lost(url, "gone", "away")
    outages.lost(url, "relay", "away")
    clock.now_s += outages.SILENT_S
    outages.back(url, "relay")
    assert told(caplog) == ["outage_began", "outage_ended"]


def test_a_server_that_comes_and_goes_is_no_flood_and_no_outage_is_hidden(
    clock: Clock, url: str, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(60):
        outages.lost(url, "relay", "away")
        clock.now_s += 0.5
        outages.back(url, "relay")
        clock.now_s += 0.5
    assert len(told(caplog)) <= 2 * 60 / outages.APART_S + 2
    caplog.clear()
    clock.now_s += 1
    for _ in range(11):
        outages.lost(url, "relay", "away")
        clock.now_s += 1
    outages.back(url, "relay")
    assert told(caplog) == ["outage_began", "outage_ended"]
