"""A dead letter holds its key, unless somebody has decided the outcome."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any

import pytest

from bothends import Permanent, Retry, RetryAfter, command
from bothends.admin import keys
from bothends.engine.repairs.dead_letters import discard, edit
from bothends.engine.repairs.redrive import redrive
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed
from tests.engine.worker.test_repairs import ANNA, do, letters

HELD, PASSED = ["dead", "parked"], ["dead", "processed"]


@command("order.charge", key="order", topic=TOPIC)
@dataclass(frozen=True)
class Charge:
    order: str


def failing(desk: Desk, errors: dict[str, Exception], **options: Any) -> None:
    """Declares a handler that raises ``errors[id]``, for as long as that entry exists."""

    def handler(event: object, ctx: Any) -> None:
        if ctx.message.id in errors:
            raise errors[ctx.message.id]
        desk.note(ctx)

    desk.declare(handler, **options)


def test_by_default_a_key_waits_through_twelve_attempts_and_for_the_redrive(desk: Desk) -> None:
    errors: dict[str, Exception] = {"placed": OSError("the price service is down")}
    failing(desk, errors)
    assert desk.deliver(desk.record("placed"), desk.record("moved")) == ["parked", "parked"]
    assert [desk.retry_keys() for _ in range(11)] == [[("placed", "parked")]] * 10 + [[("placed", "dead")]]
    assert desk.deliver(desk.record("paid"), desk.record("other", "o2")) == ["parked", "processed"]
    assert desk.retry_keys() == []
    errors.clear()
    do(desk, redrive, letters(desk)[0], ANNA)
    desk.retry_keys()
    assert desk.effects() == ["other", "placed", "moved", "paid"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("error", "options", "outcomes"),
    [
        (ValueError(), {}, HELD),
        (RetryAfter(1), {}, HELD),
        (Permanent("declined"), {}, PASSED),
        (KeyError(), {"retry": Retry(permanent=[KeyError])}, PASSED),
        (Permanent("declined"), {"retry": Retry(then="hold")}, HELD),
        (ValueError(), {"retry": Retry(1, then="pass")}, PASSED),
        (ValueError(), {"at_most_once": True}, PASSED),
        (ValueError(), {"gap": "pass"}, PASSED),
        (ValueError(), {"gap": "pass", "retry": Retry(1, then="hold")}, HELD),
    ],
)
def test_which_failures_hold(desk: Desk, error: Exception, options: dict[str, Any], outcomes: list[str]) -> None:
    failing(desk, {"1": error}, **{"retry": Retry(1)} | options)
    assert desk.deliver(desk.record("1"), desk.record("2")) == outcomes


def test_a_body_that_cannot_be_decoded_holds(desk: Desk) -> None:
    failing(desk, {})
    assert desk.deliver(desk.record("1", body=b"{"), desk.record("2")) == HELD


@pytest.mark.slow
def test_a_version_for_which_no_worker_came_holds(desk: Desk) -> None:
    failing(desk, {})
    assert desk.deliver(desk.record("1", version=3), desk.record("2")) == ["parked", "parked"]
    assert desk.retry_keys(forward_s=2 * 86_400) == [("1", "dead")]
    assert desk.rows("state", "blocked_keys") == [("held",)]


@pytest.mark.slow
@pytest.mark.parametrize("retry", [Retry(), Retry(then="hold")])
def test_a_message_whose_handler_was_removed_never_holds(desk: Desk, retry: Retry) -> None:
    failing(desk, {"1": ValueError()})
    assert desk.deliver(desk.record("1"), desk.record("2", type="order.booked", version=1)) == ["parked", "ignored"]
    failing(desk, {}, event=Booked, topic=TOPIC, retry=retry)
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.rows("reason", "dead_letters") == [("no_handler",)]
    assert desk.deliver(desk.record("3", type="order.booked", version=1)) == ["processed"]


@pytest.mark.slow
@pytest.mark.parametrize("body", [b"", b"{"], ids=["handler", "undecodable"])
@pytest.mark.parametrize(
    ("address", "options", "outcomes"),
    [
        ("orders.replies", {}, PASSED),
        ("orders.replies", {"retry": Retry(1, then="hold")}, HELD),
        ("orders.replies", {"reply_to": "billing.replies"}, HELD),
        ("orders.events", {}, HELD),
        (None, {}, HELD),
    ],
)
def test_a_command_passes_if_its_caller_is_told_of_the_failure(
    desk: Desk, body: bytes, address: str | None, options: dict[str, Any], outcomes: list[str]
) -> None:
    failing(desk, {"1": ValueError()}, event=Charge, **{"retry": Retry(1)} | options)
    headers = [] if address is None else [("ce_replyto", address.encode())]
    first = desk.record("1", type="order.charge", version=1, headers=headers, body=body)
    assert desk.deliver(first, desk.record("2", type="order.charge", version=1)) == outcomes


@pytest.mark.slow
def test_on_dead_does_not_free_the_key(desk: Desk) -> None:
    told: list[Placed] = []
    failing(desk, {"1": ValueError()}, retry=Retry(1))
    desk.consumer.on_dead(Placed)(lambda placed: told.append(placed))
    assert desk.deliver(desk.record("1"), desk.record("2")) == HELD
    assert told == [Placed("o1")]


@pytest.mark.slow
@pytest.mark.parametrize("verb", [discard, redrive])
def test_an_earlier_refusal_of_the_key_does_not_release_it(desk: Desk, verb: Any) -> None:
    errors: dict[str, Exception] = {"1": Permanent("declined"), "2": ValueError()}
    failing(desk, errors, retry=Retry(1))
    assert desk.deliver(*map(desk.record, "123")) == ["dead", "dead", "parked"]
    del errors["1"]
    do(desk, verb, letters(desk)[0], ANNA)
    assert desk.retry_keys() == []


@pytest.mark.slow
def test_a_redriven_refusal_that_meets_a_bug_is_the_letter_that_holds(desk: Desk) -> None:
    errors: dict[str, Exception] = {"1": Permanent("declined"), "2": Permanent("declined")}
    failing(desk, errors, retry=Retry(1))
    assert desk.deliver(*map(desk.record, "12")) == ["dead", "dead"]
    first, second = sorted(letters(desk))
    errors["1"] = ValueError()
    do(desk, redrive, first, ANNA)
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.deliver(desk.record("3")) == ["parked"]
    assert do(desk, keys.show, desk.consumer.name, b"o1")["dead_letters"] == [first]
    do(desk, discard, second, ANNA)
    assert desk.retry_keys() == []


@pytest.mark.slow
def test_editing_an_earlier_dead_letter_does_not_make_it_the_one_that_holds(desk: Desk) -> None:
    errors: dict[str, Exception] = {"1": ValueError(), "2": ValueError()}
    failing(desk, errors, event=Charge, retry=Retry(1))
    charge = partial(desk.record, type="order.charge", version=1)
    assert desk.deliver(charge("1", headers=[("ce_replyto", b"shop.replies")])) == ["dead"]  # its caller is told
    [first] = letters(desk)
    do(desk, redrive, first, ANNA)
    assert desk.retry_keys() == [("1", "dead")]
    desk.forward(1)  # SQLite's clock has only milliseconds
    assert desk.deliver(charge("2"), charge("3")) == HELD
    do(desk, edit, first, b'{"order": "o1"}', ANNA)
    assert do(desk, keys.show, desk.consumer.name, b"o1")["dead_letters"] == [max(letters(desk))]
    do(desk, discard, first, ANNA)
    assert desk.retry_keys() == []
