"""What an instance has stored is read by a later release of the application."""

from dataclasses import dataclass

import pydantic

from bothends import event
from bothends.base.events import describe
from bothends.service.sagas.values import pack_state, unpack_state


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
