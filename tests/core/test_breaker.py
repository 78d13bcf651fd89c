from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from bothends.core.backoff import PAUSE_MAX_S, BrokerCircuitBreaker


def test_a_breaker_opens_at_the_first_failure_and_closes_with_an_answer() -> None:
    breaker = BrokerCircuitBreaker()
    assert not breaker.open
    assert not breaker.due(100.0)
    breaker.fail(10.0, 0.0, "unreachable")
    assert breaker.open
    assert breaker.reason == "unreachable"
    assert not breaker.due(breaker.probe_at - 0.001)
    assert breaker.due(breaker.probe_at)
    breaker.close()
    assert not breaker.open
    assert breaker.reason == ""


def pause_after_a_failure(breaker: BrokerCircuitBreaker) -> float:
    breaker.fail(0.0, 0.0, "")
    return breaker.probe_at


def test_pauses_double_up_to_the_cap() -> None:
    breaker = BrokerCircuitBreaker()
    pauses = [pause_after_a_failure(breaker) for _ in range(8)]
    assert pauses == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5.0, 5.0]


def test_after_an_answer_a_breaker_begins_anew() -> None:
    breaker = BrokerCircuitBreaker()
    for _ in range(5):
        breaker.fail(0.0, 0.0, "")
    breaker.close()
    assert pause_after_a_failure(breaker) == 0.1


@given(st.integers(1, 5000), st.floats(0, 1, exclude_max=True))
def test_no_number_of_failures_and_no_jitter_breaks_the_bounds(failures: int, jitter: float) -> None:
    breaker = BrokerCircuitBreaker(failures=failures - 1)
    breaker.fail(1000.0, jitter, "")
    assert 1000.0 < breaker.probe_at <= 1000.0 + PAUSE_MAX_S
