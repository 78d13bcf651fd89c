"""The circuit breaker, alone: its rules, and a model with many keys in which it must trip, probe and close."""

import random
from collections import deque

import pytest

from bothends.core.circuit import (
    DOUBTS,
    PACE_MAX,
    TRIP_KEYS,
    Circuit,
    CircuitState,
    FailedCall,
    after_failure,
    after_step,
    after_success,
    after_suspect_failure,
    is_suspect,
    weigh_failure,
    with_probe,
)

CLOSED, OPEN, RESUMING = CircuitState


def fail(circuit, *keys, now_s=0.0, was_probe=False, **failed):
    for key in keys:
        circuit = after_failure(circuit, FailedCall(str(key), "stripe", **failed), now_s, was_probe=was_probe, delay_s=1.0)
    return circuit


def is_message_to_blame(seen, present, failed, last_mark):
    return weigh_failure(seen, present, failed._replace(last_mark=last_mark), doubts=0).spends_attempt


def tripped(**failed):
    return fail(Circuit.new(0.0), *range(TRIP_KEYS), **failed)


def test_it_trips_only_on_several_keys_without_a_success_between():
    assert fail(Circuit.new(0.0), *["a"] * 100).state is CLOSED
    nearly = fail(Circuit.new(0.0), *range(TRIP_KEYS - 1))
    assert nearly.state is CLOSED
    assert fail(after_success(nearly, None, 0.0), "last").state is CLOSED
    assert fail(nearly, "last").state is OPEN


def test_runs_that_began_before_it_tripped_change_nothing():
    circuit = tripped()
    assert after_success(circuit, Circuit.new(0.0), 0.5) == after_success(circuit, None, 0.5) == circuit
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
    circuit = tripped(**failed)
    found = []
    for _ in pauses:
        found.append(circuit.next_s)
        circuit = fail(with_probe(circuit, "k", 0.0), "k", was_probe=True, **failed)
    assert found == pauses


def test_a_clock_that_is_set_back_does_not_end_the_probes():
    assert tripped(now_s=1e9).is_due(1e9 - 86_400)
    assert not tripped(now_s=1e9).is_due(1e9)


def test_it_resumes_by_doubling_after_each_step_with_a_success():
    probing = with_probe(tripped(), "k", 1.0)
    circuit = after_success(probing, probing, 1.0)
    paces = []
    for now_s in range(1, 8):
        circuit = after_step(circuit, now_s)
        paces.append(circuit.pace)
        assert after_step(circuit, now_s + 5) == circuit or circuit.state is CLOSED
        circuit = after_success(circuit, circuit, now_s)
    assert (paces, circuit.state) == ([2, 4, 8, 16, 32, PACE_MAX, 0], CLOSED)


def test_it_closes_although_each_run_outlasts_its_step():
    probing = with_probe(tripped(), "k", 1.0)
    circuit = seen = after_success(probing, probing, 1.0)
    for now_s in range(1, 80, 11):
        circuit, earlier, seen = after_step(circuit, now_s), seen, circuit
        circuit = after_success(circuit, earlier, now_s)
    assert circuit.state is CLOSED


def test_a_success_from_before_it_tripped_blames_nobody_afterwards():
    before = Circuit.new(0.0)
    circuit = fail(before, "m")
    closed = fail(after_success(circuit, circuit, 1.0), *range(TRIP_KEYS)).closed(99.0)
    assert not is_message_to_blame(closed, closed, FailedCall("m", "stripe"), before.mark)


def test_it_falls_back_when_failures_return_but_not_for_one_key():
    probing = with_probe(tripped(), "k", 1.0)
    resuming = after_step(after_success(probing, probing, 1.0), 1.0)
    assert fail(resuming, "a").state is RESUMING
    again = fail(resuming, "a", "b", now_s=2.0)
    assert (again.state, again.since_s) == (OPEN, 0.0)


def test_a_message_is_blamed_only_for_a_success_that_began_after_its_failure():
    before = Circuit.new(0.0)
    failed = FailedCall("m", "stripe")
    circuit = fail(before, "m")
    early = after_success(circuit, before, 1.0)
    proven = after_success(circuit, circuit, 1.0)
    assert is_message_to_blame(proven, proven, failed, before.mark)
    assert not is_message_to_blame(early, early, failed, before.mark)
    assert not is_message_to_blame(circuit, proven, failed, before.mark), "its own run began before that success"
    assert not is_message_to_blame(proven, fail(proven, "other"), failed, before.mark), "the system is down again"
    assert not is_message_to_blame(proven, proven, failed._replace(call="mail"), before.mark), "another call has worked"


@pytest.mark.parametrize("state", [CLOSED, RESUMING])
def test_suspects_do_not_hide_that_the_system_is_down_again(state):
    probing = with_probe(tripped(), "k", 1.0)
    circuit = after_success(probing, probing, 1.0)._replace(state=state)
    failed = FailedCall("m", "stripe", last_mark=probing.serial)
    calls = 0
    while is_suspect(circuit, circuit, failed) and calls < 1_000:
        calls += max(1, circuit.pace)
        circuit = after_suspect_failure(circuit, 1.0, delay_s=30.0)
        circuit = after_step(circuit, circuit.next_s + 10) if state is RESUMING else circuit
    assert 10 < calls < 40
    assert fail(circuit, *range(TRIP_KEYS)).state is OPEN


@pytest.mark.parametrize("seed", range(30))
def test_under_overlapping_runs_it_trips_calls_little_and_closes(seed):
    """Runs take up to three seconds. Some keys always fail, and some probes die without a word."""
    draw = random.Random(seed)
    down_s = range(10, 610)
    poisoned = set(draw.sample(range(2_000), draw.choice([0, 3, 40])))
    circuit = Circuit.new(0.0)
    untried, tried, running = deque(), deque(), []
    marks, doubts, blamed, done = {}, {}, set(), set()
    calls_while_down = 0
    closed_at = None

    def take(count):
        return [(untried or tried).popleft() for _ in range(min(count, len(untried) + len(tried)))]

    for now_s in range(900):
        untried.extend(range(4 * now_s, min(4 * now_s + 4, 2_000)))
        starting = []
        if circuit.state is CLOSED:
            starting = take(20)
        elif circuit.state is RESUMING and (stepped := after_step(circuit, now_s)) != circuit:
            circuit = stepped
            starting = take(circuit.pace)
        elif circuit.state is OPEN and circuit.is_due(now_s) and all(seen.state is not OPEN for *_, seen, _ in running):
            starting = take(1)
            circuit = with_probe(circuit, str(starting), now_s)
        calls_while_down += len(starting) * (now_s in down_s)
        running += [(now_s + draw.randrange(3), key, circuit, now_s not in down_s and key not in poisoned) for key in starting]
        ended = [run for run in running if run[0] <= now_s]
        running = [run for run in running if run[0] > now_s]
        for _, key, seen, succeeds in draw.sample(ended, len(ended)):
            if seen.state is OPEN and draw.random() < 0.1:
                tried.append(key)
            elif succeeds:
                done.add(key)
                circuit = after_success(circuit, seen, now_s)
            else:
                failed = FailedCall(str(key), "stripe", last_mark=marks.get(key, 0))
                spends_attempt, doubts[key] = weigh_failure(seen, circuit, failed, doubts.get(key, DOUBTS))
                if spends_attempt:
                    blamed.add(key)
                else:
                    tried.append(key)
                marks[key] = circuit.mark
                if is_suspect(seen, circuit, failed):
                    circuit = after_suspect_failure(circuit, now_s, delay_s=1.0)
                else:
                    circuit = after_failure(circuit, failed, now_s, was_probe=seen.state is OPEN, delay_s=1.0)
        if closed_at is None and now_s >= down_s.stop and circuit.state is CLOSED:
            closed_at = now_s
    assert calls_while_down < 100
    assert closed_at in range(down_s.stop, down_s.stop + 120)
    assert done == set(range(2_000)) - poisoned
    assert blamed <= poisoned
