"""The planned times of jobs, across clock changes and outages."""

from datetime import datetime, timedelta
from typing import Any

import pytest

from bothends import ConfigError, Retry, Service
from bothends.core.schedule import JobSchedule


def at(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp())


@pytest.mark.parametrize(
    ("cron", "start", "expected"),
    [
        ("30 2 * * *", "2026-03-28T12:00Z", ["2026-03-29T03:00+02", "2026-03-30T02:30+02"]),
        ("30 2 * * *", "2026-10-24T12:00Z", ["2026-10-25T02:30+02", "2026-10-26T02:30+01"]),
        ("30 2 * * *", "2026-10-25T02:10+01", ["2026-10-26T02:30+01"]),
        ("30 * * * *", "2026-10-25T02:00+02", ["2026-10-25T02:30+02", "2026-10-25T02:30+01", "2026-10-25T03:30+01"]),
    ],
)
def test_clock_changes_neither_drop_nor_repeat_a_run(cron: str, start: str, expected: list[str]) -> None:
    schedule, last_s = JobSchedule("j", every=None, cron=cron, timezone="Europe/Madrid", missed="latest"), at(start)
    for planned_s in map(at, expected):
        assert schedule.after(last_s) == planned_s
        assert schedule.due(0, planned_s) == schedule.due(0, planned_s + 3599) == planned_s
        last_s = planned_s


@pytest.mark.parametrize(
    ("missed", "now_s", "expected"),
    [
        ("all", 5500, 2000),
        ("latest", 5500, 5000),
        ("skip", 5060, 5000),
        ("skip", 5061, None),
        ("all", 1999, None),
        ("latest", 2000, 2000),
        ("latest", 0, None),
    ],
)
def test_missed_runs_follow_the_policy(missed: Any, now_s: int, expected: int | None) -> None:
    assert (
        JobSchedule("j", every=timedelta(seconds=1000), cron=None, timezone="UTC", missed=missed).due(1000, now_s) == expected
    )


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"every": timedelta(0)},
        {"every": timedelta(seconds=1.5)},
        {"every": timedelta(1), "timezone": "Asia/Tokyo"},
        {"cron": "0 0 30 2 *"},
        {"cron": "* * * * * *"},
        {"cron": "* * * * *", "timezone": "Girona"},
        {"cron": "* * * * *", "missed": "some"},
        {"cron": "* * * * *", "retry": Retry(then="hold")},
    ],
)
def test_a_wrong_job_is_refused_when_it_is_declared(options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="job nightly: "):
        Service("billing").job("nightly", **options)
