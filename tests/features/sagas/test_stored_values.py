"""What an instance has stored is read by a later release of the application."""

from dataclasses import dataclass, field

import pydantic

from bothends import Service, event
from bothends.base.events import describe
from bothends.service.sagas.values import pack_state, unpack_state
from bothends.testing import Harness


def test_bytes_survive_a_state_that_changes_from_a_model_to_a_dataclass() -> None:
    @event("trip")
    class Before(pydantic.BaseModel):
        token: bytes = b""

    @event("trip")
    @dataclass
    class After:
        token: bytes = b""

    stored = pack_state(Before(token=b"abcd"), describe(Before), None)
    assert unpack_state(stored, describe(After)) == After(b"abcd")


@event("seat.taken", key="trip", topic="seats")
@dataclass
class Taken:
    trip: str


@dataclass
class Seats:
    plain: dict = field(default_factory=dict)
    nested: list[dict] = field(default_factory=list)
    typed: dict[int, str] = field(default_factory=dict)
    frozen: frozendict = frozendict()


def test_keys_that_come_back_as_strings_are_logged(caplog) -> None:
    shop = Service("shop")

    @shop.saga("trip", state=Seats, key="trip").starts(Taken)
    def take(taken, s):
        s.state = Seats({7: "anna"}, [{7: "anna"}], {7: "anna"}, frozendict({7: "anna"}))

    with Harness(shop) as h:
        with h.session() as session, session.begin():
            shop.outbox.add(session, Taken("t"))
        assert h.settle().dead == []
    [warning] = [str(vars(record)) for record in caplog.records if "saga_state_keys_changed" in record.getMessage()]
    assert "plain, nested, frozen" in warning
    assert "typed" not in warning
