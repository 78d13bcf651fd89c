"""A handler fails if the next one would not get the state as it was left, and its message can be redriven."""

import threading
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from bothends import Permanent
from bothends.service.sagas.machine import SagaEventSignal, advance
from bothends.stores.sagas.instance import EncodedSagaValue, SagaInstanceState
from tests.features.sagas.test_operating import bothends as bothends
from tests.features.sagas.trips import HOUR, Book, Booked, Cancelled, Ended, Wanted, declare, start


@dataclass
class Line:
    count: int = 0
    notes: dict = field(default_factory=dict)


@dataclass
class Box[T]:
    content: T


@dataclass
class Order:
    plain: dict = field(default_factory=dict)
    loose: dict[Any, int] = field(default_factory=dict)
    frozen: frozendict = frozendict()
    typed: dict[int, int] = field(default_factory=dict)
    lines: list[Line] = field(default_factory=list)
    box: Box[int] | None = None
    anything: Any = None
    price: float = 0.0
    at: datetime | None = None
    code: str = field(default="", compare=False)
    total: int = field(init=False, default=0)

    def __post_init__(self):
        if self.price < 0:
            raise ValueError("a negative price")
        self.code = self.code.upper()
        self.total = sum(line.count for line in self.lines)
        self.lock = threading.Lock()
        for line in self.lines:
            line.order = self


@dataclass
class Stock:
    shelves: dict = field(default_factory=lambda: {1: 0})


class Seats(msgspec.Struct):
    taken: dict = {}


class Part(pydantic.BaseModel):
    _cents: int = 0


class Parts(pydantic.BaseModel):
    parts: list[Part] = []


def after(change, state=Order, stored=None):
    """Returns the stored state after a handler that calls ``change`` with it."""

    def cancelled(e, s):
        change(s.state)

    _, saga = declare(state=state, cancelled=cancelled)
    instance = SagaInstanceState("running", None if stored is None else EncodedSagaValue("state", 1, stored))
    return advance(saga.definition, "t", instance, SagaEventSignal(Cancelled("t"))).instance.state.body


def setting(**values):
    return lambda state: [setattr(state, name, value) for name, value in values.items()]


def with_attribute(value, name):
    setattr(value, name, 5)
    return value


@pytest.mark.parametrize(
    ("state", "change", "said"),
    [
        (Order, setting(plain={7: 3}), "Order.plain has keys that would come back as strings; declare the type of its keys"),
        (Order, setting(plain={"7": 2, 7: 3}), "Order.plain has keys"),
        (Order, setting(plain={None: 3}), "Order.plain[name None]: JSON object keys are strings"),
        (Order, setting(loose={1.5: 3}), "Order.loose has keys"),
        (Order, setting(frozen=frozendict({7: 3})), "Order.frozen has keys"),
        (Order, setting(lines=[Line(1, {7: 3})]), "Order.lines[...].notes has keys"),
        (Stock, setting(), "Stock.shelves has keys"),
        (Seats, setting(taken={7: "ann"}), "Seats.taken has keys"),
        (Order, setting(cents=5), "Order.cents is not a field, so its value would be lost; declare it as a field"),
        (Order, setting(lock=5), "Order.lock is not a field"),
        (Order, setting(lines=[with_attribute(Line(), "cents")]), "Order.lines[...].cents is not a field"),
        (Parts, setting(parts=[with_attribute(Part(), "_cents")]), "Parts.parts[...]._cents is not a field"),
        (Order, setting(code="a"), "Order.code would come back with another value"),
        (Order, setting(total=5), "Order.total would come back with another value"),
        (Order, setting(price=-1.0), "it could not be read again"),
        (Order, setting(anything=Decimal(1)), "Order.anything: Decimal in a field of type Any"),
    ],
)
def test_a_state_that_would_not_come_back_as_it_was_is_refused(state, change, said):
    with pytest.raises(Permanent, match="then redrive the message") as raised:
        after(change, state)
    assert said in str(raised.value)
    assert raised.value.reason == "saga_state"


@pytest.mark.parametrize(
    "change",
    [
        setting(plain={"7": 3}, typed={7: 3}),
        setting(typed=Counter([7]), price=3, lines=()),
        setting(at=datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))),
        setting(box=Box[int](7)),
        lambda state: state.lines.append(Line(2)),
        lambda state: setattr(state.lines[0], "count", 2),
    ],
    ids=["keys", "equal values", "repeated hour", "generic", "computed from a list", "computed from an item"],
)
def test_equal_values_and_those_that_the_class_computes_are_accepted(change):
    assert after(change, stored=b'{"lines":[{"count":1}]}') != after(setting(), stored=b'{"lines":[{"count":1}]}')


def test_keys_that_an_earlier_release_has_stored_as_strings_are_read_with_and_without_their_type():
    read = []
    after(lambda state: read.extend([state.plain, state.typed]), stored=b'{"plain":{"7":3},"typed":{"7":3}}')
    assert read == [{"7": 3}, {7: 3}]


@dataclass
class Untyped:
    email: str = ""
    counts: dict = field(default_factory=dict)


@dataclass
class Typed:
    email: str = ""
    counts: dict[int, int] = field(default_factory=dict)


def test_a_refused_start_sends_nothing(world):
    def count_and_start(e, s):
        s.state.counts[7] = 3
        start(e, s)

    world.deploy(state=Untyped, start=count_and_start).add(Wanted("t"), Wanted("u"))
    assert ([(dead.reason, dead.attempts) for dead in world.h.dead], world.h.published(Book)) == ([("saga_state", 1)] * 2, [])


def redrive(world, bothends, **handlers):
    world.deploy(state=Typed, **handlers)
    bothends("dead", "redrive", "--consumer", "travel.trips", "--yes")
    world.settle()


@pytest.mark.slow
def test_later_events_of_its_key_wait_for_a_refused_event(world, bothends):
    def again(e, s):
        s.state.email += e.parts
        if e.parts == "1":
            s.state.counts[7] = 3

    handlers = {"again": again, "booked": lambda e, s: s.finish(Ended(s.key, f"{s.state.email} {s.state.counts}"))}
    world.deploy(state=Untyped, **handlers).add(Wanted("t", "a", ""), Wanted("t", "1"), Wanted("t", "2"))
    redrive(world, bothends, **handlers)
    world.answer(Book("a"), Booked())
    assert (world.ended, world.h.dead) == (["12 {7: 3}"], [])


@pytest.mark.slow
def test_a_deadline_waits_for_a_refused_reply(world, bothends):
    def booked(e, s):
        s.state.counts[7] = 3
        s.finish(Ended(s.key, "booked"))

    world.deploy(state=Untyped, booked=booked).add(Wanted("t", "a"), Wanted("u", "b"))
    world.answer(Book("a"), Booked())
    world.h.advance(2 * HOUR).settle()
    assert [(ended.trip, ended.why) for ended in world.h.published(Ended)] == [("u", "TimedOut")]
    redrive(world, bothends, booked=booked)
    assert (world.ended, world.freed, world.h.dead) == (["booked"], "", [])
