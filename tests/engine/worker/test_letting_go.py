"""Whatever an operator does with a key that waits: it is free as soon as nothing of it waits."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from bothends import Permanent, Retry, Transient
from bothends.admin import keys
from bothends.engine.repairs import dead_letters
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.redrive import redrive
from bothends.stores.transactions import in_transaction
from tests.engine.worker.conftest import Desk

ANNA = AuditActor("anna")
GOOD = b'{"order":"good"}'


def letter_of(desk: Desk) -> int:
    [(letter,)] = desk.rows("id", "dead_letters")
    return int(letter)


VERBS: dict[str, Callable[[Desk], Any]] = {
    "dead discard": lambda desk: dead_letters.discard(desk.store.admin, letter_of(desk), ANNA),
    "dead redrive": lambda desk: redrive(desk.store.admin, letter_of(desk), ANNA),
    "keys skip": lambda desk: keys.skip(desk.store.admin, desk.consumer.name, b"k", ANNA),
    "keys retry": lambda desk: keys.retry(desk.store.admin, desk.consumer.name, b"k", ANNA),
    "keys replace": lambda desk: keys.replace(desk.store.admin, desk.consumer.name, b"k", GOOD, ANNA),
}
ENDS_IT = ("dead discard", "keys skip")


@pytest.mark.slow
@pytest.mark.parametrize("behind", [0, 1])
@pytest.mark.parametrize(
    ("state", "verb"),
    [
        *(("held", verb) for verb in VERBS),
        *(("retrying", verb) for verb in VERBS if verb.startswith("keys")),
        ("schema", "keys skip"),
    ],
)
def test_a_key_behind_which_nothing_waits_is_free_at_once(desk: Desk, state: str, verb: str, behind: int) -> None:
    broken = [True]

    def handler(event: Any, ctx: Any) -> None:
        if ctx.message.id == "1" and broken[0]:
            raise (Permanent if state == "held" else Transient)("no")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(then="hold"))
    first = desk.record("1", "k", version=9 if state == "schema" else 2)
    desk.deliver(first, *(desk.record(f"behind {n}", "k") for n in range(behind)))
    assert desk.rows("state", "blocked_keys") == [(state,)]
    broken[0] = False

    in_transaction(desk.connection, lambda: VERBS[verb](desk))
    if verb in ENDS_IT and not behind:
        assert desk.rows("state", "blocked_keys") == []
    desk.retry_keys(forward_s=0.0 if state != "schema" else 100_000.0)
    assert desk.rows("state", "blocked_keys") == []
    assert desk.deliver(desk.record("next", "k")) == ["processed"]


@pytest.mark.parametrize("keyed", [True, False])
def test_a_worker_frees_a_key_that_it_finds_empty(desk: Desk, keyed: bool) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx))
    desk.deliver(desk.record("1", "k" if keyed else None, version=9))
    desk.sql(f"delete from {desk.table('parked')} where consumer = :number returning 1", number=desk.config.number)
    assert desk.retry_keys(forward_s=100_000.0) == []
    assert desk.rows("state", "blocked_keys") == []


def test_a_redrive_of_what_was_handled_meanwhile_lets_its_key_go(desk: Desk) -> None:
    def handler(event: Any, ctx: Any) -> None:
        raise Permanent("no")

    desk.declare(handler, retry=Retry(then="hold"))
    desk.deliver(desk.record("1", "k"))
    desk.connection.begin()
    desk.sql(f"update {desk.table('inbox')} set state = 'p' where consumer = :number returning 1", number=desk.config.number)
    desk.connection.commit()
    assert in_transaction(desk.connection, lambda: redrive(desk.store.admin, letter_of(desk), ANNA)) == "already_done"
    assert desk.rows("state", "blocked_keys") == []
