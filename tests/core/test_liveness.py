"""A session is frozen when its heartbeat has stood still for its lease, while the watcher heard the database."""

import pytest

from bothends.core.liveness import FrozenSessionDetector, SessionHeartbeat

STILL = SessionHeartbeat("a", 7, 4.0)


@pytest.mark.parametrize(
    ("lease_s", "times", "first"),
    [
        pytest.param(4, [100, 101, 102, 103, 104, 105], 104, id="steady"),
        pytest.param(4, [0, 1, 2, 3, 13, 14, 15, 16, 17], 17, id="the database stalls"),
        pytest.param(1, [n / 4 for n in range(20)], 4, id="a shorter lease of the watcher"),
        pytest.param(60, [0, 20, 35], 35, id="one long gap is not enough"),
    ],
)
def test_a_session_is_frozen_only_after_a_whole_lease_was_watched_without_a_gap(lease_s, times, first):
    watch = FrozenSessionDetector(lease_s)
    assert next(now_s for now_s in times if watch.expired([STILL], now_s) == [STILL]) == first


def test_a_renewal_or_an_absence_starts_the_lease_again():
    watch = FrozenSessionDetector(4)
    for now_s in range(12):
        beating, returning = SessionHeartbeat("b", now_s // 4, 4.0), [SessionHeartbeat("c", 1, 4.0)] * (now_s % 5 != 4)
        assert watch.expired([STILL, beating, *returning], now_s) == [STILL] * (now_s >= 4)
