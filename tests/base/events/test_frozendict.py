"""A ``frozendict`` is no subclass of ``dict``, but must pass the same checks and give the same results."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, TypedDict

import pydantic
import pytest

from bothends import Context, InvalidEvent, Service, event
from bothends.testing import Harness


class Address(TypedDict):
    town: str


@event("frozen.fields", topic="frozen")
@dataclass
class Fields:
    frozen: frozendict[str, float] = frozendict()
    plain: dict[str, float] | None = None
    mapping: Mapping[str, frozenset[str]] = frozendict()
    address: Address | None = None
    anything: Any = None


@event("frozen.model", topic="frozen")
class Model(pydantic.BaseModel):
    times: frozendict[str, datetime] = frozendict()
    numbers: frozendict[str, float | None] = frozendict()
    anything: Any = None


@pytest.fixture
def add():
    service = Service("orders")
    with Harness(service) as h:

        def add(*arguments: Any, many: bool = False, **options: Any) -> list[Any]:
            """Adds an event, and returns the body and the headers that the outbox then holds."""
            with h.session(service) as session:
                (service.outbox.add_many if many else service.outbox.add)(session, *arguments, **options)
                rows = session.connection().exec_driver_sql("select body, headers from bothends_outbox").all()
                session.rollback()
            return rows

        yield add


@pytest.mark.slow
def test_as_event_data_and_options_it_gives_the_dicts_row(add) -> None:
    def rows(kind: Any) -> list[Any]:
        data, options = kind(b=[kind(c=1)], a=2), kind(type="frozen.bare", key="k")
        return [*add(data, **options), *add([(data, options)], many=True)]

    assert rows(frozendict) == rows(dict)
    assert len(rows(dict)) == 2
    with pytest.raises(InvalidEvent, match=r"headers must be \(name, bytes\) pairs"):
        add({}, type="frozen.bare", headers=frozendict(id=b"1"))


def test_in_a_field_it_gives_the_dicts_row(add) -> None:
    def rows(kind: Any) -> list[Any]:
        fields = Fields(plain=kind(b=1.0, a=2.0), mapping=kind(z=frozenset("abc"), y=frozenset()), address=kind(town="Ely"))
        return [*add(fields), *add(Model(anything=kind(a=1)))]

    assert rows(frozendict) == rows(dict)


@pytest.mark.parametrize("sent", [Fields(frozendict(a=1.5)), Model(numbers=frozendict(a=1.5))], ids=["dataclass", "pydantic"])
def test_a_declared_frozendict_arrives_as_one(sent: Any) -> None:
    seen: list[object] = []
    service = Service("orders")
    service.consumer("mail").handle(type(sent))(lambda event: seen.append(event))
    with Harness(service) as h:
        with h.session(service) as session, session.begin():
            service.outbox.add(session, sent)
        h.settle()
    assert seen == [sent]
    assert "frozendict({'a': 1.5})" in repr(seen)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sent", "problem"),
    [
        (frozendict(a=float("nan")), r"body\.a: NaN"),
        ({"a": frozendict(b=datetime(2026, 1, 1))}, r"body\.a\.b: a datetime without a time zone"),
        (frozendict({1: 2}), "JSON object keys must be strings"),
        (frozendict(a="\ud800"), r"body\.a: the string contains a lone surrogate"),
        (Fields(frozendict(a=float("inf"))), r"Fields\.frozen\.a: NaN"),
        (Fields({"a": 1.0}), r"Fields\.frozen: expected frozendict, got dict"),
        (Fields(anything=frozendict()), "would be decoded as a different type; declare its type"),
        (Model(times=frozendict(a=datetime(2026, 1, 1))), r"Model\.times\.a: a datetime without a time zone"),
        (Model(numbers=frozendict(a=float("nan"))), r"Model\.numbers\.a: NaN"),
    ],
)
def test_its_values_are_checked(add, sent: Any, problem: str) -> None:
    with pytest.raises(InvalidEvent, match=problem):
        add(sent, **{"type": "frozen.bare"} if isinstance(sent, Mapping) else {})


def test_as_the_result_of_a_call() -> None:
    seen: list[object] = []
    service = Service("orders")

    @service.consumer("mail").handle(Fields, effects=True)
    def send(event: Fields, ctx: Context[Any]) -> None:
        frozen = ctx.once("frozen", lambda key: frozendict(a=1), result=frozendict[str, int])
        plain = ctx.once("plain", lambda key: frozendict(a=1), result=dict[str, int])
        seen.append((frozen, plain))
        if ctx.attempt == 1:
            raise RuntimeError("again")

    with Harness(service) as h:
        with h.session(service) as session, session.begin():
            service.outbox.add(session, Fields())
        assert h.settle().dead == []
    assert [repr(results) for results in seen] == ["(frozendict({'a': 1}), {'a': 1})"] * 2


def test_as_the_body_and_the_result_of_the_inbox() -> None:
    service = Service("orders")
    with Harness(service) as h, h.session(service) as session:
        assert service.inbox.add(session, "hooks", id="1", body=frozendict(a=1), result=frozendict(b=2))
        assert not service.inbox.add(session, "hooks", id="1", body={"a": 1})
        assert service.inbox.result(session, "hooks", id="1", type=dict[str, int]) == {"b": 2}
