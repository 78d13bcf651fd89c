"""Brokers deliver keys of any length. One that fits into no index entry is parked, listed, held and redriven like any other."""

from __future__ import annotations

import random
from typing import Any

import pytest
from msgspec.structs import replace

from bothends import Permanent, Retry
from bothends.admin import keys
from bothends.core.display import parse
from bothends.engine.repairs.audit import AuditActor
from bothends.message import Record
from bothends.stores.rows import KEY_MAX, queue_key
from bothends.stores.transactions import in_transaction
from tests.engine.worker.conftest import Desk

ANNA = AuditActor("anna")
DRAW = random.Random(1)
LONG = DRAW.randbytes(5_000)


def record(desk: Desk, id: str, key: bytes) -> Record:
    return replace(desk.record(id), key=key)


@pytest.mark.slow
@pytest.mark.parametrize("key", [LONG, "é".encode() * 2_500, DRAW.randbytes(900_000)], ids=["binary", "text", "huge"])
def test_a_key_of_any_length_is_parked_held_and_redriven(desk: Desk, key: bytes) -> None:
    broken = [True]

    def handler(event: Any, ctx: Any) -> None:
        assert ctx.message.key in (key, key + b"other")
        if broken[0] and ctx.message.id == "1":
            raise Permanent("no") if ctx.attempt == 2 else ValueError("not yet")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(then="hold"))
    assert desk.deliver(record(desk, "1", key), record(desk, "2", key), record(desk, "3", key + b"other")) == [
        "parked",
        "parked",
        "processed",
    ]
    assert desk.retry_keys() == [("1", "dead")]

    admin, name = desk.store.admin, desk.consumer.name
    [row] = in_transaction(desk.connection, lambda: keys.keys(admin, name))
    assert (row["state"], row["waiting"], len(row["key"]) < 300) == ("held", 1, True)
    for typed in (key, parse(row["key"])):
        shown = in_transaction(desk.connection, lambda typed=typed: keys.show(admin, name, typed))
        assert [waiting["id"] for waiting in shown["waiting"]] == ["2"]
    broken[0] = False
    in_transaction(desk.connection, lambda: keys.retry(admin, name, parse(row["key"]), ANNA))
    assert desk.retry_keys() == [("1", "processed"), ("2", "processed")]
    assert desk.effects() == ["3", "1", "2"]
    assert desk.rows("state", "blocked_keys") == []


def test_keys_up_to_the_limit_of_add_are_named_as_they_are() -> None:
    assert queue_key(LONG[:KEY_MAX]) == LONG[:KEY_MAX]
    assert queue_key(LONG) != queue_key(LONG[:-1])
    assert queue_key(queue_key(LONG)) == queue_key(LONG)
