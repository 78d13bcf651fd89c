"""Dataclasses and pydantic models accept the same values, and read each other's bodies."""

import enum
from collections import defaultdict
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from asyncpg.pgproto.pgproto import UUID as LoadedUUID
from pydantic import BaseModel, ConfigDict, Field, create_model

from bothends import InvalidEvent
from bothends.base.codecs.json import codec_for, encode
from bothends.errors import Undecodable

TWICE = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Madrid"))
both = pytest.mark.parametrize("model", [False, True], ids=["dataclass", "model"])


@dataclass
class Stop:
    at: datetime


def with_default(model: bool, kind: Any, value: Any) -> Any:
    if model:
        return create_model("E", value=(kind, Field(default_factory=lambda: value)))
    return make_dataclass("E", [("value", kind, field(default_factory=lambda: value))])


@both
@pytest.mark.parametrize(
    ("kind", "value", "arrives"),
    [
        (UUID, LoadedUUID(str(UUID(int=7))), UUID(int=7)),
        (float, 0, 0.0),
        (list[str], ("a",), ["a"]),
        (dict[str, int], defaultdict(int, a=1), {"a": 1}),
        (str, type("Safe", (str,), {})("a"), "a"),
        (datetime, type("Frozen", (datetime,), {})(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, tzinfo=UTC)),
        (datetime, TWICE, TWICE.astimezone(UTC)),
        (Stop, Stop(TWICE), Stop(TWICE.astimezone(UTC))),
        (Decimal, Decimal("1E+400"), Decimal("1E+400")),
    ],
)
def test_what_keeps_its_meaning_is_accepted(model: bool, kind: Any, value: Any, arrives: Any) -> None:
    cls = with_default(model, kind, value)
    back = codec_for(cls).decode(encode(cls())).value
    assert (type(back), back) == (type(arrives), arrives)


@both
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (float, 2**53 + 1),
        (int, True),
        (float, True),
        (int, 1.0),
        (Decimal, 0.5),
        (Any, UUID(int=1)),
        (str, None),
        (tuple[int, ...], [1]),
    ],
)
def test_what_would_change_is_refused(model: bool, kind: Any, value: Any) -> None:
    with pytest.raises(InvalidEvent, match=r"^E\.value"):
        encode(with_default(model, kind, value)())


def test_a_models_default_counts_as_its_validation_would_take_it() -> None:
    class State(enum.Enum):
        OPEN = "open"

    class Order(BaseModel):
        model_config = ConfigDict(use_enum_values=True)
        state: State = State.OPEN
        total: Decimal = 0

    assert encode(Order()) == encode(Order(state=State.OPEN, total=0))


@both
def test_one_byte_order_mark_is_skipped(model: bool) -> None:
    codec = codec_for(with_default(model, Decimal, None))
    assert str(codec.decode(b'\xef\xbb\xbf{"value": 1.10}').value) == "1.10"
    for body, reason in ((b'\xef\xbb\xbf{"value": []}', "schema"), (b"\xef\xbb\xbf" * 5000 + b"{}", "undecodable")):
        with pytest.raises(Undecodable) as problem:
            codec.decode(body)
        assert problem.value.reason == reason
