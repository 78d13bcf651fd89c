"""Mistakes in a call of ``ctx.once``: the dead letter shows the real error."""

from typing import Any

import pytest

from bothends import NOT_DONE, Retry
from tests.engine.worker.conftest import Desk, Placed

pytestmark = pytest.mark.slow


async def coroutine(key: str) -> str:
    return "receipt"


def dead_letter(desk: Desk, call: Any, attempts: int, **options: Any) -> tuple[str, str]:
    def handler(event: Placed, ctx: Any) -> None:
        ctx.once("charge", call, result=str, **options)

    desk.declare(handler, effects=True, retry=Retry(attempts=attempts)).deliver(desk.record("1"))
    desk.retry_keys()
    return desk.rows("reason, error", "dead_letters")[0]


@pytest.mark.parametrize(
    ("call", "said"),
    [(lambda: "receipt", "must take one argument"), (lambda key, cents: "receipt", "'cents'"), (coroutine, "cannot await")],
)
def test_a_function_that_cannot_be_called_has_no_unknown_outcome(desk: Desk, call: Any, said: str) -> None:
    reason, error = dead_letter(desk, call, 2)
    assert (reason, said in error, desk.rows("state", "effects")) == ("handler_error", True, [])


@pytest.mark.parametrize("attempts", [1, 2])
@pytest.mark.parametrize(
    ("work", "said"),
    [
        (lambda: 17, "has returned, but its result does not fit result=: InvalidEvent: str"),
        (lambda: {}["id"], "The call ended with KeyError: 'id'"),
        (lambda: coroutine("k"), "returned a coroutine"),
    ],
)
def test_a_call_that_was_made_is_held_with_its_error(desk: Desk, work: Any, said: str, attempts: int) -> None:
    calls = []
    reason, error = dead_letter(desk, lambda key: calls.append(key) or work(), attempts)
    assert (reason, len(calls)) == ("outcome_unknown", 1)
    assert said in error


@pytest.mark.parametrize(
    ("value", "if_unknown"),
    [(17, "repeat"), ("x" * 900_000, "repeat"), (17, lambda key: NOT_DONE)],
    ids=["repeat", "too large", "lookup"],
)
def test_a_call_whose_result_cannot_be_stored_is_not_repeated(desk: Desk, value: Any, if_unknown: Any) -> None:
    calls = []
    reason, error = dead_letter(desk, lambda key: calls.append(key) or value, 2, if_unknown=if_unknown)
    assert (len(calls), reason) == (1, "outcome_unknown")
    assert "has returned, but" in error
    assert "=done:JSON" in error
