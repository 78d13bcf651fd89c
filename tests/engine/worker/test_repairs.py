"""Operators repair what a real worker has left, also while it retries the key."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from bothends import ForeignJson, Permanent, Retry
from bothends.admin import keys
from bothends.admin.purge import PurgeStatistics, purge_history
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import discard, edit
from bothends.engine.repairs.redrive import decision, redrive
from bothends.stores.transactions import in_transaction
from tests.engine.worker.conftest import Desk, Placed

ANNA = AuditActor("anna")


def do(desk: Desk, verb: Any, *arguments: Any) -> Any:
    return in_transaction(desk.connection, lambda: verb(desk.store.admin, *arguments))


def letters(desk: Desk) -> list[int]:
    return [id for (id,) in desk.rows("id", "dead_letters")]


def refusing(desk: Desk, bad: set[str], **options: Any) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        if ctx.message.id in bad:
            raise Permanent("no")
        desk.note(ctx)

    desk.declare(handler, **options)


def lost_answer(key: str) -> int:
    raise TimeoutError


def test_discarding_a_conflict_leaves_the_original_and_its_key_alone(desk: Desk) -> None:
    refusing(desk, {"1"}, retry=Retry(then="hold"))
    assert desk.deliver(desk.record("1"), desk.record("2")) == ["dead", "parked"]
    assert desk.deliver(desk.record("1", body=b'{"order":"o1","amount":2}')) == ["conflict"]
    do(desk, discard, letters(desk)[1], ANNA)
    assert desk.retry_keys() == []
    assert desk.rows("id, cast(state as text)", "inbox") == [("1", "d"), ("2", "k")]


@pytest.mark.slow
@pytest.mark.parametrize("verb", [discard, redrive])
@pytest.mark.parametrize("then", ["hold", "pass"])
def test_a_later_dead_letter_does_not_free_a_key_that_an_earlier_one_holds(desk: Desk, verb: Any, then: Any) -> None:
    bad = {"1", "2"}

    def handler(placed: Placed, ctx: Any) -> None:
        if ctx.message.id in bad:
            raise Permanent("no")
        if ctx.message.id == "1":
            ctx.once("charge", lost_answer, result=int)

    desk.declare(handler, effects=True, retry=Retry(then=then))
    for id in "12":
        assert desk.deliver(desk.record(id)) == ["dead"]
        if then == "hold":
            do(desk, keys.skip, desk.consumer.name, b"o1", ANNA)
    bad.clear()
    first, second = letters(desk)
    do(desk, redrive, first, ANNA)
    assert desk.retry_keys() + desk.retry_keys() == [("1", "parked"), ("1", "dead")]
    assert desk.deliver(desk.record("3")) == ["parked"]
    do(desk, verb, second, ANNA)
    assert desk.retry_keys() == []


def test_a_discarded_message_stays_discarded_when_its_dead_letter_is_purged(desk: Desk) -> None:
    bad = {"1"}
    refusing(desk, bad, inbox_keep="forever")
    assert desk.deliver(desk.record("1")) == ["dead"]
    do(desk, discard, letters(desk)[0], ANNA)
    purge_history(desk.connection, desk.store.admin, -1.0, purged=PurgeStatistics())
    bad.clear()
    assert letters(desk) == []
    assert desk.deliver(desk.record("1")) == ["duplicate"]


@pytest.mark.slow
def test_a_result_that_an_operator_has_mistyped_can_be_corrected(desk: Desk) -> None:
    desk.declare(lambda placed, ctx: ctx.once("charge", lost_answer, result=int), effects=True)
    desk.deliver(desk.record("1"))
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.deliver(desk.record("2", body=b"broken")) == ["parked"]
    do(desk, redrive, letters(desk)[0], ANNA, {"charge": decision('charge=done:"seven"')})
    wrong = desk.retry_keys()
    do(desk, redrive, letters(desk)[0], ANNA, {"charge": decision("charge=done:7")})
    assert desk.retry_keys()[0] == ("1", "processed")
    assert wrong == [("1", "dead")]


@pytest.mark.parametrize("how", ["caught", "wrapped"])
def test_an_unknown_outcome_holds_the_key_whatever_the_handler_makes_of_it(desk: Desk, how: str) -> None:
    def handler(placed: Placed, ctx: Any) -> None:
        try:
            ctx.once("charge", lost_answer, result=int)
        except Permanent as error:  # meant for a declined card
            if how == "wrapped":
                raise Permanent("declined") from error
            ctx.begin()
            desk.note(ctx)

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1")) == ["parked"]
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.rows("reason", "dead_letters") == [("outcome_unknown",)]
    assert desk.rows("state", "blocked_keys") == [("held",)]
    assert desk.effects() == []


@pytest.mark.parametrize("retry", [Retry(attempts=1), Retry(permanent=[TimeoutError])], ids=["last", "permanent"])
def test_an_unknown_outcome_holds_the_key_though_no_run_follows(desk: Desk, retry: Retry) -> None:
    desk.declare(lambda placed, ctx: ctx.once("charge", lost_answer, result=int), effects=True, retry=retry)
    assert desk.deliver(desk.record("1"), desk.record("2")) == ["dead", "parked"]
    assert desk.rows("reason", "dead_letters") == [("outcome_unknown",)]


def retried_while(desk: Desk, meanwhile: Any) -> None:
    """Parks messages 1 and 2, and calls ``meanwhile`` during the last attempt of 1, which fails."""
    waiting = [meanwhile]

    def handler(placed: Placed, ctx: Any) -> None:
        if ctx.attempt == 2 and waiting:
            waiting.pop()()
            raise ValueError
        if ctx.attempt == 1 and ctx.message.id != "2":
            raise ValueError
        ctx.begin()
        desk.note(ctx)

    desk.declare(handler, effects=True, retry=Retry(attempts=2, then="hold"))
    assert desk.deliver(desk.record("1"), desk.record("2")) == ["parked", "parked"]
    with suppress(Released):
        desk.retry_keys()


def test_a_message_that_is_skipped_while_it_runs_is_one_dead_letter(desk: Desk) -> None:
    retried_while(desk, lambda: do(desk, keys.skip, desk.consumer.name, b"o1", ANNA))
    desk.retry_keys()
    assert desk.rows("reason", "dead_letters") == [("skipped",)]
    assert desk.effects() == ["2"]


def test_a_body_that_is_replaced_while_the_old_one_runs_gets_its_run(desk: Desk) -> None:
    retried_while(desk, lambda: do(desk, keys.replace, desk.consumer.name, b"o1", b'{"order":"o1","amount":2}', ANNA))
    desk.retry_keys()
    assert desk.effects() == ["1", "2"]


@pytest.mark.slow
def test_a_lease_is_not_valid_again_when_its_key_waits_a_second_time(desk: Desk) -> None:
    def another_worker() -> None:
        assert desk.retry_keys() == [("1", "processed"), ("2", "processed")]
        assert desk.deliver(desk.record("3")) == ["parked"]
        desk.forward(400)
        assert desk.run(desk.store.inbox.lease_due(desk.config.number, "worker", lease_s=4.0, most=1))

    retried_while(desk, another_worker)
    assert desk.effects() == ["1", "2"]
    assert letters(desk) == []  # a redrive would handle message 1 twice


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["conflict", "skipped"])
def test_a_handler_may_give_any_reason(desk: Desk, reason: str) -> None:
    def handler(placed: Placed) -> None:
        raise Permanent("HTTP 409", reason=reason)

    desk.declare(handler, retry=Retry(then="hold"))
    assert desk.deliver(desk.record("1"), desk.record("2")) == ["dead", "parked"]
    desk.declare(lambda placed: None)
    do(desk, keys.retry, desk.consumer.name, b"o1", ANNA)
    assert desk.retry_keys() == [("1", "processed"), ("2", "processed")]


def test_a_message_that_is_given_the_id_of_another_is_not_dropped(desk: Desk) -> None:
    refusing(desk, set(), format=ForeignJson(id="n", type="order.placed"))
    assert desk.deliver(desk.record(""), desk.record("", body=b'{"n":1,"order":"a"}')) == ["dead", "processed"]
    for id, outcome in (("1", "dead"), ("2", "processed")):
        do(desk, edit, letters(desk)[0], f'{{"n":{id},"order":"b"}}'.encode(), ANNA)
        do(desk, redrive, letters(desk)[0], ANNA)
        assert desk.retry_keys() == [(id, outcome)]


@pytest.mark.slow
def test_a_redriven_message_that_is_handled_in_another_way_closes_its_dead_letter(desk: Desk) -> None:
    refusing(desk, {"1"})
    assert desk.deliver(desk.record("1")) == ["dead"]
    do(desk, redrive, letters(desk)[0], ANNA)
    desk.sql(f"update {desk.table('inbox')} set state = 'p'")  # as the run of a second parked copy does
    assert desk.retry_keys() == [("1", "duplicate")]
    assert desk.rows("state", "dead_letters") == [("done",)]
