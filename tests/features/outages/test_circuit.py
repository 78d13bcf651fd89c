"""The rules of the circuit breaker, without a database."""

import pytest

from bothends.core.limits import AppliedLimit
from bothends.stores.outages.circuit import (
    HOLD_S,
    PACE_MAX,
    TRIP_KEYS,
    CircuitBreakerRecord,
    CircuitState,
    OutageFailedRun,
    after_failure,
    after_step,
    after_success,
    circuit_name,
    split_circuit_name,
    with_probe,
)

CLOSED, OPEN, RESUMING = CircuitState
ACME = circuit_name("hook.due", AppliedLimit.of_value("", "acme", is_secret=False))


def fail(circuit, *keys, now_s=0.0, has_untried=False, **failed):
    for key in keys:
        circuit = after_failure(
            circuit, OutageFailedRun(str(key), "stripe", **failed), now_s, delay_s=1.0, has_untried=has_untried
        )
    return circuit


def succeed(circuit, now_s=0.0, *, was_answered=False):
    return after_success(circuit, now_s, began_open=circuit.is_open, was_answered=was_answered)


def tripped(**failed):
    return fail(CircuitBreakerRecord.new(0.0), *range(TRIP_KEYS), **failed)


def test_it_trips_only_on_several_keys_without_a_success_between():
    assert fail(CircuitBreakerRecord.new(0.0), *["a"] * 100).state is CLOSED
    nearly = fail(CircuitBreakerRecord.new(0.0), *range(TRIP_KEYS - 1))
    assert nearly.state is CLOSED
    assert fail(succeed(nearly), "last").state is CLOSED
    assert fail(nearly, "last").state is OPEN


def test_runs_that_began_before_it_tripped_change_nothing():
    circuit = tripped()
    assert after_success(circuit, 0.5, began_open=False, was_answered=True) == circuit
    assert fail(circuit, "late", now_s=0.5) == circuit


@pytest.mark.parametrize(
    ("failed", "pauses"),
    [
        ({}, [1, 2, 4, 8, 16, 20, 20]),
        ({"retry_after_s": 10}, [10, 10, 10, 10, 16, 20, 20]),
        ({"is_costly": True}, [30, 60, 120, 240, 480, 900, 900]),
    ],
)
def test_the_pauses_between_probes_grow(failed, pauses):
    circuit, now_s = tripped(**failed), 0.0
    for pause_s in pauses:
        assert circuit.next_s - now_s == pause_s
        now_s = circuit.next_s
        circuit = fail(with_probe(circuit, "probe", now_s), "probe", now_s=now_s, **failed)


def test_a_clock_that_is_set_back_does_not_end_the_probes():
    assert [tripped().is_due(now_s) for now_s in (-86_400.0, 0.5, 1.0)] == [True, False, True]


def test_it_resumes_by_doubling_and_opens_again_when_failures_return():
    circuit = succeed(tripped())
    assert [fail(circuit, *range(keys)).state for keys in (TRIP_KEYS - 1, TRIP_KEYS)] == [RESUMING, OPEN]
    paces = []
    while (circuit := after_step(circuit, circuit.next_s)).state is RESUMING:
        paces.append(circuit.pace)
    assert (paces, circuit.state) == ([2, 4, 8, 16, 32, PACE_MAX], CLOSED)


def test_only_a_circuit_that_may_span_several_hosts_lets_untried_messages_go():
    assert [tripped().holds_untried("hook.due", now_s) for now_s in (HOLD_S - 1, HOLD_S)] == [True, False]
    assert tripped().holds_untried(ACME, 10 * HOLD_S)
    assert tripped(is_costly=True).holds_untried("hook.due", 10 * HOLD_S), "each call might make a dead letter"
    assert [tripped(retry_after_s=3_600).holds_untried("hook.due", now_s) for now_s in (3_599, 3_600)] == [True, False]


@pytest.mark.parametrize("has_untried", [True, False])
def test_opening_again_does_not_prolong_the_wait_of_untried_messages(has_untried):
    again = fail(succeed(tripped()), *range(TRIP_KEYS), now_s=HOLD_S, has_untried=has_untried)
    assert again.holds_untried("hook.due", HOLD_S) is not has_untried


def test_after_an_unknown_outcome_only_an_answered_call_is_a_success():
    probing = with_probe(tripped(is_costly=True), "probe", 30.0)
    assert (succeed(probing, 30.0).state, succeed(probing, 30.0).is_due(30.0)) == (OPEN, True)
    assert succeed(probing, 30.0, was_answered=True).state is RESUMING


def test_a_name_tells_its_handler_and_value():
    secret = circuit_name("a #b", AppliedLimit.of_value("", "anna@example.org", is_secret=True))
    assert [split_circuit_name(name) for name in ("hook.due", ACME)] == [("hook.due", None), ("hook.due", "acme")]
    assert (split_circuit_name(secret)[0], "anna" in secret) == ("a #b", False)
