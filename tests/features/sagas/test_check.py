"""The search over a saga's states, and the machine's own promise on which its shortcuts rest."""

import dataclasses
import functools
import itertools

import pydantic
import pytest

from bothends import Service
from bothends.base.codecs.requests import FailureReply
from bothends.explorer import explore, explore_saga
from bothends.features.sagas.search import search_from_samples
from bothends.service.sagas.machine import CARRIED_OUT, IncomingStepReplySignal, SagaDeadlineSignal, SagaEventSignal, advance
from bothends.stores.sagas.instance import SagaInstanceState
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Ended, Free, Full, Wanted, declare, trips


async def abort_later(s):
    s.abort()


COUNTER = itertools.count()
MISTAKES = {
    "no end": ({"booked": lambda e, s: None}, "SAGA_NEVER_ENDS", "waits for nothing"),
    "no join": ({"booked": lambda e, s: s.finish()}, "SAGA_RAISES", "has no result"),
    "no undo": ({"start": lambda e, s: s.send(Book("a"))}, "SAGA_RAISES", "argument: 'undo'"),
    "emitted step": ({"failed": lambda e, s: s.abort(Book("c"))}, "SAGA_RAISES", "is a step"),
    "no reply": ({"failed": lambda e, s: None if "no_reply" in repr(e) else s.abort()}, "SAGA_NEVER_ENDS", "does not reply"),
    "undo by hand": ({"cancelled": lambda e, s: s.abort(Free("a"))}, "SAGA_UNDO", "sent by a handler"),
    "same undo": ({"samples": [Wanted("t", "aa"), Cancelled("t")]}, "SAGA_UNDO", "the same part.free"),
    "endless": ({"booked": lambda e, s: s.send(Book("a"), undo=None)}, "SAGA_NEVER_ENDS", "forever"),
    "impure": ({"failed": lambda e, s: s.abort(Ended(s.key, str(next(COUNTER))))}, "SAGA_IMPURE", "two runs differ"),
    "no field": ({"cancelled": lambda e, s: setattr(s.state, "cents", 5)}, "SAGA_RAISES", "cents is not a field"),
    "no await": ({"cancelled": lambda e, s: abort_later(s) and None}, "SAGA_RAISES", "abort_later"),
    "overtaken": (
        {"booked": lambda e, s: s.expect(Cancelled, within=HOUR), "cancelled": lambda e, s: None},
        "SAGA_NEVER_ENDS",
        "expects trip.cancelled, which has already arrived",
    ),
    "never finishes": ({"booked": lambda e, s: s.abort()}, "SAGA_NEVER_ENDS", "every order aborts"),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_is_found(name):
    handlers, cause, said = MISTAKES[name]
    report = explore_saga(declare(**handlers)[1])
    assert {one.cause.name for one in report.findings} == {cause}
    assert said in str(report)


def test_a_right_saga_is_proved_and_a_broken_invariant_has_its_shortest_story():
    saga = declare()[1]
    saga.invariant(lambda end: len(end.done(Book)) == (2 if end.status == "finished" else 0))
    assert explore_saga(saga).ok
    saga.invariant(lambda end: end.emitted(Ended) != [Ended("t", "booked")])
    [finding] = explore_saga(saga).findings
    assert [line.text for line in finding.story if line.actor == "outside"][1:] == [
        "part.book#1 is answered with Booked()",
        "part.book#2 is answered with Booked()",
    ]


def test_an_invariant_meets_each_set_of_undos():
    saga = declare()[1]
    met = set()
    saga.invariant(lambda end: met.add("".join(one.part for one in end.undos(Free))))
    assert (explore_saga(saga).ok, met) == (True, {"", "a", "b", "ab"})


def test_a_missing_sample_a_bound_and_a_write_give_no_proof(tmp_path):
    report = explore_saga(declare(samples=[Wanted("t")])[1])
    assert (report.findings, [one.ending for one in report.unchecked]) == ((), [("Cancelled has no sample",)])
    assert "more than 3 states" in search_from_samples(trips.definition, 3).gaps.pop()
    report = explore_saga(declare(start=lambda e, s: (tmp_path / "real").write_text("x"))[1])
    assert ([one.cause.name for one in report.unchecked], list(tmp_path.iterdir())) == (["REAL_WRITE"], [])


@pytest.mark.parametrize("second", [Booked(), Full()], ids=["booked", "full"])
def test_in_every_order_and_with_copies_a_step_is_undone_once_if_it_was_done_and_aborted(second):
    """Any message that can exist may come at any time, and again. Only equal instances are merged here."""
    saga = trips.definition
    first = (advance(saga, "t", SagaInstanceState(), SagaEventSignal(Wanted("t"))).instance, ())
    seen = {first}
    left = [first]
    ends = set()
    while left:
        instance, undos = left.pop()
        assert len(set(undos)) == len(undos)
        signals = [SagaEventSignal(Cancelled("t"))]
        for step, answer in zip(instance.steps, [Booked(), second], strict=True):
            replies = [answer, FailureReply("permanent", ""), FailureReply("outcome_unknown", "")]
            signals += [SagaDeadlineSignal(step.name), *(IncomingStepReplySignal(step, reply) for reply in replies)]
            signals += [IncomingStepReplySignal(step, reply, True) for reply in (CARRIED_OUT, replies[1]) if step.name in undos]
        changes = [advance(saga, "t", instance, signal) for signal in signals]
        reached = {(one.instance, (*undos, *(sent.step for sent in one.outgoing if sent.role == "undo"))) for one in changes}
        assert instance.is_closed == (reached == {(instance, undos)})
        assert instance.is_closed == (instance.alarm() is None)
        if instance.is_closed:
            ends.add((instance.status, *sorted(undos)))
        left += reached - seen
        seen |= reached
    both = {("finished",), ("aborted", "part.book#1", "part.book#2")}
    assert ends == (both if second == Booked() else {("aborted", "part.book#1")})


@pytest.mark.slow
def test_the_repeated_answer_to_a_copy_of_a_command_is_no_harm():
    agency = Service("agency")
    agency.consumer("parts").handle(Book)(lambda command, ctx: ctx.reply(Booked()))
    report = explore([declare()[0], agency], [Wanted("t", "a")], budget=40)
    assert report.ok, str(report)


@pytest.mark.slow
def test_a_private_attribute_is_a_finding_only_if_a_handler_sets_it():
    class State(pydantic.BaseModel):
        email: str = ""
        _cents: int = 0
        _marker: object = pydantic.PrivateAttr(default_factory=object)

        @functools.cached_property
        def domain(self):
            return self.email.partition("@")[2]

    report = explore_saga(declare(state=State, cancelled=lambda e, s: s.abort(Ended(s.key, s.state.domain)))[1])
    assert report, str(report)
    report = explore_saga(declare(state=State, cancelled=lambda e, s: setattr(s.state, "_cents", 5))[1])
    assert "_cents is not a field" in str(report)


def test_values_that_the_state_derives_are_neither_computed_nor_blamed():
    @dataclasses.dataclass
    class State:
        email: str = ""

        def __post_init__(self):
            self.length = len(self.email)

        @functools.cached_property
        def initial(self):
            return self.email[0]

    def cancelled(e, s):
        s.abort(Ended(s.key, s.state.initial))
        s.state.email = ""

    def failed(e, s):
        s.state = State("another")
        s.abort()

    report = explore_saga(declare(state=State, cancelled=cancelled, failed=failed)[1])
    assert report, str(report)


@pytest.mark.slow
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_change_inside_an_attribute_that_is_no_field_is_a_finding(is_replaced):
    class State(pydantic.BaseModel):
        email: str = ""
        _seen: list = pydantic.PrivateAttr(default_factory=list)
        _always_new: object = pydantic.PrivateAttr(default_factory=object)

    def cancelled(e, s):
        s.state._seen.append(e.trip)
        if is_replaced:
            s.state = s.state.model_copy()

    report = str(explore_saga(declare(state=State, cancelled=cancelled)[1]))
    assert ("_seen is not a field" in report, "_always_new" in report) == (True, False)


def test_derived_objects_that_cannot_be_compared_are_no_finding():
    @dataclasses.dataclass
    class State:
        email: str = ""

        def __post_init__(self):
            self.letters = [object() for _ in self.email]

    saga = Service("travel").saga("trips", state=State, key="trip")
    saga.starts(Wanted)(lambda e, s: setattr(s, "state", State(e.email)) or s.finish())
    saga.sample(Wanted("t"))
    report = explore_saga(saga)
    assert report, str(report)
