"""Readers on the memory queue, without threads. Hypothesis chooses when requests run or fail, and when readers die or freeze.
Whatever it chooses, first effects are in the order of their key, and none is missing."""

from collections import deque
from concurrent.futures import Future

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bothends.brokers.queue.contract import ConsumerQueueId, QueueLost, QueueReceiveSettings
from bothends.brokers.queue.leased import AHEAD_MIN, LeasedQueueReader
from bothends.brokers.queue.memory import MemoryQueueClient, MemoryQueueServer
from bothends.errors import Blame, PublishError
from bothends.testing.conformance.queue_brokers import events

PLACE, LEASE_S, KEYS = ConsumerQueueId("g", "t"), 9.0, 3
AWAY = PublishError("no answer", blame=Blame.BROKER, reason="unavailable")


class World:
    def __init__(self, count, keys=KEYS):
        self.now_s, self.calls, self.effects, self.requests = 0.0, [], [], 0
        self.server = MemoryQueueServer(lambda: self.now_s, LEASE_S)
        self.server.create_topic("t")
        self.server.create(PLACE)
        self.server.send("t", events("t", 0, count, keys=keys))

    # Stands for ClientThreadPool: a call waits here until ``answer`` runs it.

    def free(self):
        return 1

    def submit(self, call):
        self.calls.append((call, future := Future()))
        return future

    def close(self, timeout_s):
        pass

    def answer(self, index=0, fate="answered"):
        call, future = self.calls.pop(index % len(self.calls))
        self.requests += 1
        result = None if fate == "request lost" else call(MemoryQueueClient(self.server, PLACE))
        future.set_result(result) if fate == "answered" else future.set_exception(AWAY)

    def answer_all(self):
        while self.calls:
            self.answer()


class Member:
    def __init__(self, world, most=2):
        self.world, self.most, self.losses = world, most, 0
        self.die()

    def die(self):
        world, self.in_flight = self.world, deque()
        taking = QueueReceiveSettings(LEASE_S, 0.0, self.most, self.most, threads=2)
        self.reader = LeasedQueueReader(None, taking, None, now=lambda: world.now_s, threads=lambda *_: world)

    def stop(self):
        self.reader.close(0.0)
        self.die()

    def poll(self, most=1_000):
        try:
            self.in_flight += [one.record for one in self.reader.take(most)]
        except QueueLost:
            self.losses += 1
            self.stop()

    def handle(self):
        if self.in_flight:
            record = self.in_flight.popleft()
            if int(record.value) not in self.world.effects:
                self.world.effects.append(int(record.value))
            self.reader.settle([record.origin.offset])

    def turn(self):
        self.poll()
        while self.in_flight:
            self.handle()
        self.world.answer_all()


STEPS = st.one_of(
    st.tuples(st.sampled_from(["poll"] * 4 + ["handle"] * 3 + ["die", "stop"]), st.integers(0, 1)),
    st.tuples(st.sampled_from(["answered"] * 4 + ["request lost", "answer lost"]), st.integers(0, 3)),
    st.tuples(st.just("wait"), st.sampled_from([0.1, 4.0, 6.0])),
)


@pytest.mark.slow
@given(st.lists(STEPS, min_size=30, max_size=120))
def test_first_effects_are_in_order(steps):
    world = World(12)
    members = [Member(world), Member(world)]
    for act, which in steps:
        if act == "wait":
            world.now_s += which
        elif hasattr(Member, act):
            getattr(members[which], act)()
        elif world.calls:
            world.answer(which, act)
    for _ in range(80):
        world.now_s += 0.5
        for member in members:
            member.turn()
    assert [[n for n in world.effects if n % KEYS == key] for key in range(KEYS)] == [
        list(range(key, 12, KEYS)) for key in range(KEYS)
    ]
    assert world.server.state(PLACE).waiting == 0


def test_what_waits_for_a_slow_handler_is_renewed_and_is_no_more_than_the_least_prefetch():
    world = World(3 * AHEAD_MIN, keys=1_000)
    slow, other = Member(world, 10), Member(world, 10)
    for _ in range(100):
        world.now_s += 0.5
        slow.poll(10)
        world.answer_all()
    for _ in range(100):
        world.now_s += 0.5
        slow.poll(0)
        other.turn()
    assert (slow.losses, sorted(world.effects)) == (0, list(range(AHEAD_MIN, 3 * AHEAD_MIN)))


def test_a_reader_that_cannot_renew_gives_up_its_messages_and_names_the_cause():
    world = World(1)
    member = Member(world)
    member.poll()
    world.answer_all()
    problems = set()
    while not member.losses:
        member.poll()
        problems.add(member.reader.problem)
        world.now_s += 0.5
        assert world.now_s < 2 * LEASE_S
        while world.calls:
            world.answer(0, "request lost")
    assert (AWAY in problems, list(member.in_flight)) == (True, [])


def test_requests_are_full_under_a_backlog():
    world = World(1_000, keys=500)
    member = Member(world, 10)
    while world.server.state(PLACE).waiting:
        world.now_s += 0.005
        assert world.now_s < LEASE_S
        member.turn()
    assert world.requests <= 1.5 * 200


def test_an_idle_reader_pauses_if_the_broker_ends_long_polls_early():
    world = World(0)
    member = Member(world)
    while world.now_s < 60:
        world.now_s += 0.05
        member.turn()
    assert 25 <= world.requests <= 40


def test_settlements_that_were_given_up_are_no_lasting_problem():
    world = World(1)
    member = Member(world)
    member.poll()
    world.answer_all()
    member.poll()
    member.handle()
    for turn in range(60):
        world.now_s += 1.0
        member.poll(int(turn >= 30))
        while world.calls:
            world.answer(0, "answer lost" if turn < 30 else "answered")
    assert member.reader.problem is None
