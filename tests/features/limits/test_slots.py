"""What a limit accepts, and how its slots are given out."""

import enum
import math
import random
import uuid

import pytest

from bothends.core.limits import AppliedLimit, Limit, RateLimit, text_of_value
from bothends.errors import ConfigError
from bothends.features.limits.slots import LimitAvailability, LimitSlotRequest, RateSlotLatenessTracker, allot
from bothends.stores.limits.counter_rows import SharedLimitTurns

NOW = 1_800_000_000.0
API, ANNA, BEN = AppliedLimit("api"), AppliedLimit("tenant", "a"), AppliedLimit("tenant", "b")


@pytest.mark.parametrize(
    ("text", "rate"), [("100/s", (100, 1)), ("5/10s", (5, 10)), ("6/min", (6, 60)), ("1/31d", (1, 2678400))]
)
def test_a_rate_is_a_number_for_a_time(text, rate):
    assert RateLimit.parse(text) == rate


@pytest.mark.parametrize(
    "given",
    [
        *({"rate": rate} for rate in ("0/s", "1.5/s", "10", "10/s\n", "10/0s", "1/32d", "١/s", 10, "")),
        *({"running": running} for running in (0, -1, 10_001, True, 2.0, "3")),
        {},
        {"rate": "1/s", "by": "a.b"},
        {"rate": "1/s", "by": 7},
    ],
    ids=repr,
)
def test_a_wrong_limit_is_refused_by_its_name(given):
    with pytest.raises(ConfigError, match=r"^limit api: "):
        Limit("api", **given)


def test_an_asynchronous_by_is_refused_before_it_kills_every_message():
    async def find_tenant(event):
        return event.tenant

    with pytest.raises(ConfigError, match=r"^limit api: by= is never awaited"):
        Limit("api", rate="1/s", by=find_tenant)


def test_values_are_the_same_in_every_process_and_odd_ones_are_not_shown():
    plan = enum.Enum("Plan", {"FREE": 7})
    assert {text_of_value(value) for value in (7, "7", plan.FREE)} == {"7"}
    assert text_of_value(uuid.UUID(int=1)).endswith("01")
    with pytest.raises(TypeError):
        text_of_value(object())
    for text in ("a:b", "x" * 10_000, "\0", "\ud800", ""):
        use = AppliedLimit.of_value("tenant", text, is_secret=False)
        assert AppliedLimit.of_line(use.line) == use
        assert use.label == (text if text == "a:b" else "")


@pytest.mark.slow
@pytest.mark.parametrize("text", ["1/s", "10/s", "333/s", "100/min"])
@pytest.mark.parametrize("paces", [False, True])
def test_no_sliding_window_has_too_many_runs_although_they_begin_late(text, paces):
    rate, chance = RateLimit.parse(text), random.Random(text)
    now_s, slot_at, runs = NOW, 0.0, []
    while len(runs) < 6 * rate.runs + 20:
        demands = [LimitSlotRequest(key, [API]) for key in range(chance.choice([1, 50]))]
        found = allot(demands, {API.counter: LimitAvailability(rate, math.inf, slot_at, paces)}, now_s, pace_s=2.0, grace_s=0.0)
        slot_at = found.slots.get(API.counter, slot_at)
        runs += [found.start_s + chance.choice([0, rate.late_s * 0.99]) for _ in range(found.decided - len(found.refused))]
        now_s += chance.random() * rate.burst_s / 2
    runs.sort()
    assert min(later - earlier for earlier, later in zip(runs, runs[rate.runs :], strict=False)) >= rate.window_s
    assert len(runs) / (runs[-1] - runs[0]) >= 0.9 * rate.runs / rate.window_s


def test_a_message_takes_all_its_slots_or_none_and_its_key_waits_with_it():
    counters = {
        API.counter: LimitAvailability(RateLimit(1000, 1.0), math.inf, 0.0),
        ANNA.counter: LimitAvailability(None, 0, 0.0),
        BEN.counter: LimitAvailability(None, 1, 0.0),
    }
    demands = [LimitSlotRequest(1, [ANNA, API]), LimitSlotRequest(1, [BEN, API]), LimitSlotRequest(2, [BEN, API])]
    found = allot(demands, counters, NOW, pace_s=2.0, grace_s=0.0)
    assert (found.decided, found.refused) == (3, {0: ANNA, 1: ANNA})
    assert found.slots == {API.counter: NOW, BEN.counter: NOW}


def test_no_slot_is_given_out_far_ahead():
    counters = {API.counter: LimitAvailability(RateLimit(1, 3600.0), math.inf, NOW, paces=True)}
    found = allot([LimitSlotRequest(1, [API])], counters, NOW, pace_s=2.0, grace_s=0.0)
    assert (found.decided, found.slots) == (0, {})
    assert found.paced_by == (API, pytest.approx(NOW + 3600 * 1.04, abs=0.01))


def test_a_clock_that_was_set_back_stops_nothing():
    assert LimitAvailability(RateLimit(10, 1.0), math.inf, NOW + 30 * 86_400).find_ready_time(NOW) == NOW


def test_a_free_slot_of_running_is_used_at_once():
    counters = {API.counter: LimitAvailability(None, 1, NOW, paces=True)}
    assert (
        allot([LimitSlotRequest(1, [API]), LimitSlotRequest(2, [API])], counters, NOW, pace_s=2.0, grace_s=0.0).start_s == NOW
    )


def test_a_slot_that_is_owed_is_not_taken_ahead_and_the_others_are_used():
    def count_runs(counter):
        return allot(
            [LimitSlotRequest(key, [API]) for key in range(50)], {API.counter: counter}, NOW, pace_s=2.0, grace_s=0.0
        ).decided

    slow, fast = (LimitAvailability(RateLimit(runs, 1.0), math.inf, NOW - 0.05, paces=True) for runs in (10, 1000))
    assert (count_runs(slow), count_runs(slow._replace(owed=1))) == (1, 0)
    assert count_runs(fast._replace(owed=1)) == count_runs(fast) - 1 > 0
    assert LimitAvailability(None, 3, 0.0, owed=1).count_room(NOW, NOW) == 2


def test_a_delay_that_all_runs_have_soon_costs_no_slots():
    lateness = RateSlotLatenessTracker()
    forfeited = [lateness.forfeits_slot(number, 0.3, 0.04) for number in range(60)]
    assert forfeited[0]
    assert not any(forfeited[40:])
    assert lateness.forfeits_slot("slower", 0.4, 0.04)


def count_runs_beside_a_slow_consumer(shared, own, order):
    """Returns the runs of two consumers with a backlog in 30 seconds. The second has a limit of its own too, and each of its
    runs takes a second."""
    uses = {1: [API], 2: [API, ANNA][::order]}
    rates, slots, ends = {API: shared.rate, ANNA: own.rate}, {API: 0.0, ANNA: 0.0}, {API: [], ANNA: []}
    free = {API: shared.free, ANNA: own.free}
    turns = dict.fromkeys(rates, SharedLimitTurns.parse("[]"))
    runs = {1: 0, 2: 0}
    for step in range(6_000):
        now, consumer = NOW + step / 200, 1 + step % 2
        counters = {
            use.counter: LimitAvailability(
                rates[use],
                free[use] - sum(end > now for end in ends[use][-20:]),
                slots[use],
                paces=True,
                owed=turns[use].count_before(consumer, now),
                is_contested=turns[use].is_contested(consumer, now),
                is_shared=turns[use].count_others(consumer) > 0,
            )
            for use in uses[consumer]
        }
        found = allot([LimitSlotRequest(1, uses[consumer])], counters, now, pace_s=0.08, grace_s=0.0)
        runs[consumer] += found.decided
        for use in uses[consumer]:
            if found.decided:
                slots[use] = found.slots[use.counter]
                ends[use].append(found.start_s + (1.0 if use == ANNA else 0.05))
                turns[use] = SharedLimitTurns.parse(turns[use].encode_served(consumer, now))
            elif use.counter in found.list_refusing():
                turns[use] = SharedLimitTurns.parse(turns[use].encode_refused(consumer, now) or turns[use].text)
    return runs


@pytest.mark.slow
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    "own",
    [LimitAvailability(RateLimit(1, 1.0), math.inf, 0), LimitAvailability(None, 1, 0)],
    ids=["rate", "running"],
)
@pytest.mark.parametrize(
    "shared",
    [LimitAvailability(RateLimit(20, 1.0), math.inf, 0), LimitAvailability(None, 1, 0)],
    ids=["rate", "running"],
)
def test_a_consumer_that_waits_for_its_own_limit_leaves_a_shared_one_to_others(shared, own, order):
    runs = count_runs_beside_a_slow_consumer(shared, own, order)
    assert runs[2] >= 25
    assert runs[1] + runs[2] >= (540 if shared.rate else 450)


@pytest.mark.parametrize(("is_shared", "start_s"), [(False, pytest.approx(NOW + 1.04, abs=0.001)), (True, None)])
def test_a_shared_rate_is_not_moved_ahead_to_the_slot_of_a_slower_limit(is_shared, start_s):
    counters = {
        API.counter: LimitAvailability(RateLimit(20, 1.0), math.inf, NOW, paces=True, is_shared=is_shared),
        ANNA.counter: LimitAvailability(RateLimit(1, 1.0), math.inf, NOW, paces=True),
    }
    assert allot([LimitSlotRequest(1, [API, ANNA])], counters, NOW, pace_s=2.0, grace_s=0.0).start_s == start_s
    assert allot([LimitSlotRequest(1, [API])], counters, NOW, pace_s=2.0, grace_s=0.0).decided == 1


def test_a_consumer_that_was_served_before_the_clock_was_set_back_gets_its_turn():
    turns = SharedLimitTurns.parse(SharedLimitTurns.parse("[]").encode_served(1, NOW + 86_400))
    turns = SharedLimitTurns.parse(turns.encode_served(2, NOW))
    for consumer in (1, 2):
        turns = SharedLimitTurns.parse(turns.encode_refused(consumer, NOW))
    assert (turns.count_before(1, NOW), turns.count_before(2, NOW)) == (0, 1)


def test_a_counter_forgets_the_consumers_that_have_not_asked_for_longest():
    turns = SharedLimitTurns.parse("[]")
    for consumer in range(1, 251):
        turns = SharedLimitTurns.parse(turns.encode_served(consumer, NOW + consumer))
        turns = SharedLimitTurns.parse(turns.encode_refused(0, NOW + consumer))
    assert set(turns.by_consumer) == {0, *range(52, 251)}
