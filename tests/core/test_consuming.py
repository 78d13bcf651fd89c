"""Decisions about failed runs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Coroutine

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bothends import Permanent, Retry, RetryAfter, Transient
from bothends.base.codecs import outbox_rows
from bothends.core.consuming import (
    HISTORY_MAX,
    REASON_MAX,
    FailureDecision,
    HandlerTimeout,
    OutcomeUnknown,
    SwallowedError,
    as_bug,
    decide_crash,
    decide_failure,
    fingerprint,
    history_with,
)
from bothends.core.error_texts import ERROR_MAX, TRACEBACK_MAX, describe_error, plain
from bothends.core.retry import DELAY_MAX_S
from bothends.errors import HandlerEndedTransaction, Undecodable


class CityNotServed(Exception):
    pass


class Overloaded(CityNotServed):
    pass


@pytest.mark.parametrize(
    ("error", "fate", "reason"),
    [
        (ValueError("x"), "retry", "handler_error"),
        (Permanent("no"), "dead", "permanent"),
        (Permanent("no", reason="out_of_stock"), "dead", "out_of_stock"),
        (Transient("wait"), "retry", "transient"),
        (RetryAfter(7), "retry", "transient"),
        (HandlerEndedTransaction("commit"), "dead", "transaction_ended"),
        (Undecodable("bytes", reason="schema"), "dead", "schema"),
        (HandlerTimeout("slow"), "retry", "handler_timeout"),
        (SwallowedError("went on"), "retry", "swallowed_error"),
        (OutcomeUnknown("who knows"), "dead", "outcome_unknown"),
        (TimeoutError(), "retry", "handler_error"),
        (RecursionError(), "retry", "handler_error"),
        (MemoryError(), "retry", "handler_error"),
        (SystemExit(1), "retry", "handler_error"),
        (KeyboardInterrupt(), "retry", "handler_error"),
        (CityNotServed("Berga"), "dead", "permanent"),
        (Overloaded("Berga"), "retry", "handler_error"),
    ],
)
def test_what_an_exception_means(error: BaseException, fate: str, reason: str) -> None:
    retry = Retry(permanent=[CityNotServed], transient=[Overloaded])
    failure = decide_failure(retry, error, attempts=0)
    assert (failure.fate, failure.reason, failure.attempts) == (fate, reason, 1)


@pytest.mark.parametrize(("attempts", "runs"), [(1, 1), (2, 2), (5, 5), (None, None)])
def test_attempts_are_runs_in_all(attempts: int | None, runs: int | None) -> None:
    retry = Retry(attempts)
    fates = [decide_failure(retry, ValueError(), attempts=n).fate for n in range(10)]
    assert fates == (["retry"] * 10 if runs is None else ["retry"] * (runs - 1) + ["dead"] * (11 - runs))


def test_delays_grow_are_capped_and_follow_retry_after() -> None:
    retry = Retry(None)
    assert [decide_failure(retry, ValueError(), attempts=n).delay_s for n in range(5)] == [1, 2, 4, 8, 16]
    assert decide_failure(retry, ValueError(), attempts=0, jitter=0.999).delay_s == pytest.approx(0.75, abs=0.01)
    assert decide_failure(retry, ValueError(), attempts=5_000).delay_s == 300
    assert decide_failure(retry, RetryAfter(90), attempts=0).delay_s == 90
    for strange in (float("inf"), 1e300):
        assert decide_failure(retry, RetryAfter(strange), attempts=0).delay_s == DELAY_MAX_S
    for strange in (-5, float("nan"), "soon"):
        assert decide_failure(retry, RetryAfter(strange), attempts=0).delay_s == 0  # type: ignore[arg-type]


def test_hold_is_a_matter_of_the_policy_and_of_unknown_outcomes() -> None:
    assert decide_failure(Retry(then="hold"), Permanent("no"), attempts=0).hold
    assert not decide_failure(Retry(then="hold"), ValueError(), attempts=0).hold
    assert not decide_failure(Retry(), Permanent("no"), attempts=0).hold
    assert decide_failure(Retry(then="pass"), OutcomeUnknown("?"), attempts=0, is_reported=True).hold


@pytest.mark.parametrize(
    "error",
    [
        ValueError(),
        Transient(),
        HandlerTimeout(),
        SwallowedError(),
        HandlerEndedTransaction("committed"),
        Undecodable("no JSON"),
        as_bug(Permanent("the handler has not committed")),
    ],
)
def test_a_failure_that_nobody_has_decided_holds_unless_its_caller_is_told(error: Exception) -> None:
    assert decide_failure(Retry(1), error, attempts=0).hold
    assert not decide_failure(Retry(1), error, attempts=0, is_reported=True).hold
    assert not decide_failure(Retry(1, then="pass"), error, attempts=0).hold


@pytest.mark.parametrize("is_reported", [False, True])
def test_crashes_hold_unless_the_caller_is_told(is_reported: bool) -> None:
    dead = decide_crash(Retry(), attempts=0, crashes=2, is_reported=is_reported)
    assert dead is not None
    assert dead.hold is not is_reported


def test_crashes_have_a_limit_of_their_own() -> None:
    assert decide_crash(Retry(crashes=2), attempts=0, crashes=1) is None
    assert decide_crash(Retry(crashes=None), attempts=0, crashes=1_000) is None
    dead = decide_crash(Retry(crashes=2, then="hold"), attempts=3, crashes=2)
    assert dead is not None
    assert (dead.fate, dead.reason, dead.attempts, dead.crashes, dead.hold) == ("dead", "worker_lost", 3, 2, True)


def test_history_keeps_the_first_and_the_latest() -> None:
    history = "[]"
    for n in range(1, 40):
        history = history_with(history, at=f"t{n}", attempt=n, error="e", trace="")
    entries = json.loads(history)
    assert [e["attempt"] for e in entries] == [1, *range(31, 40)]
    assert len(entries) == HISTORY_MAX
    assert json.loads(history_with("no json", at="t", attempt=1, error="e", trace="x"))[0]["traceback"] == "x"


def test_what_is_written_down_is_bounded_whatever_the_error() -> None:
    def deep(n: int) -> None:
        if n:
            deep(n - 1)
        raise ValueError("x" * 100_000)

    with pytest.raises(ValueError) as caught:
        deep(200)
    history = "[]"
    for n in range(60):
        failure = decide_failure(Retry(None), caught.value, attempts=n, history=history)
        history = failure.history
    assert len(failure.error) <= ERROR_MAX
    assert len(history) < HISTORY_MAX * (ERROR_MAX + TRACEBACK_MAX + 200) * 2
    assert len(decide_failure(Retry(), Permanent("x", reason="r" * 500), attempts=0).reason) == REASON_MAX


def test_an_error_that_cannot_be_printed_is_still_an_error() -> None:
    class Broken(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    failure = decide_failure(Retry(), Broken(), attempts=0)
    assert failure.error.startswith("Broken: (its text cannot be read")
    assert describe_error(KeyError()) == "KeyError"


@given(st.text(st.characters(codec=None, categories=None), max_size=200))
def test_text_is_what_every_database_takes(text: str) -> None:
    assert "\0" not in plain(text)
    plain(text).encode()
    describe_error(ValueError(text)).encode()


def failing(message: str, how: type[Exception] = ValueError) -> Exception:
    try:
        raise how(message)
    except Exception as error:
        return error


def other_place(message: str) -> Exception:
    try:
        raise ValueError(message)
    except Exception as error:
        return error


def test_a_fingerprint_groups_by_kind_and_place_not_by_text() -> None:
    one = fingerprint(failing("order 1"), "handler_error")
    assert one == fingerprint(failing("order 2"), "handler_error")
    assert one != fingerprint(other_place("order 1"), "handler_error")
    assert one != fingerprint(failing("order 1", KeyError), "handler_error")
    assert one != fingerprint(failing("order 1"), "other_reason")
    assert len(one) == 16


def test_a_fingerprint_does_not_depend_on_the_depth_of_a_recursion() -> None:
    def down(n: int) -> None:
        if n:
            down(n - 1)
        raise ValueError

    found = set()
    for depth in (10, 50):
        with pytest.raises(ValueError) as caught:
            down(depth)
        found.add(fingerprint(caught.value, "r"))
    assert len(found) == 1


def _kept(error: BaseException) -> str:
    return str(json.loads(decide_failure(Retry(), error, attempts=0).history)[0]["traceback"])


def test_a_traceback_begins_at_its_first_line_and_has_no_frames_of_this_package() -> None:
    def deep(n: int) -> None:
        if n == 0:
            outbox_rows.outbox_row(None, source="s", default_topic="t")
        deep(n - 1)

    with pytest.raises(TypeError) as raised:
        deep(60)
    kept = _kept(raised.value)
    assert kept.startswith("Traceback (most recent call last):\n")
    assert "outbox_rows.py" not in kept
    assert "in deep" in kept
    assert "TypeError: None is not an event" in kept


@pytest.mark.parametrize("text", ["x", "long " * 5_000])
def test_a_chain_of_errors_is_kept_within_the_limit_from_cause_to_end(text: str) -> None:
    with pytest.raises(ValueError) as raised:  # noqa: PT012
        try:
            json.loads("{")
        except ValueError as cause:
            raise ValueError(text) from cause
    kept = _kept(raised.value)
    assert len(kept) <= TRACEBACK_MAX
    assert "JSONDecodeError" in kept
    assert "The above exception was the direct cause" in kept
    assert kept.rstrip().endswith(text[-20:].rstrip())


def test_in_a_group_of_errors_the_decisive_one_counts() -> None:
    group = ExceptionGroup("a TaskGroup's", [ValueError("x"), ExceptionGroup("inner", [RetryAfter(600)])])
    assert decide_failure(Retry(), group, attempts=0).delay_s == 600
    failure = decide_failure(
        Retry(), ExceptionGroup("a TaskGroup's", [ValueError("x"), Permanent("no", reason="declined")]), attempts=0
    )
    assert (failure.fate, failure.reason, failure.error) == ("dead", "declined", "Permanent: no")
    assert decide_failure(Retry(permanent=[KeyError]), ExceptionGroup("", [KeyError("x")]), attempts=0).fate == "dead"
    two = ExceptionGroup("two", [KeyError("x"), ValueError("y")])
    assert decide_failure(Retry(), two, attempts=0).error.startswith("ExceptionGroup: two")


def nested(depth: int, *errors: Exception) -> Exception:
    group = ExceptionGroup("a TaskGroup's", errors)
    for _ in range(depth - 1):
        group = ExceptionGroup("an outer TaskGroup's", [group])
    return group


class InvalidFields(ExceptionGroup[Exception]):
    pass


@pytest.mark.parametrize("depth", [1, 2, 2_000])
@pytest.mark.parametrize(
    ("retry", "errors", "judged"),
    [
        (Retry(permanent=[KeyError]), [KeyError()], ("dead", "permanent", False)),
        (Retry(permanent=[KeyError]), [KeyError(), KeyError()], ("dead", "permanent", False)),
        (Retry(permanent=[KeyError]), [RetryAfter(1), ValueError(), KeyError()], ("dead", "permanent", False)),
        (Retry(permanent=[Exception], transient=[OSError]), [OSError(), TimeoutError()], ("retry", "handler_error", False)),
        (Retry(permanent=[InvalidFields]), [InvalidFields("", [KeyError()])], ("dead", "permanent", False)),
        (Retry(), [ValueError(), Undecodable("no JSON")], ("dead", "undecodable", True)),
        (Retry(), [ValueError(), HandlerEndedTransaction("committed")], ("dead", "transaction_ended", True)),
        (Retry(), [Permanent("no"), OutcomeUnknown("?")], ("dead", "outcome_unknown", True)),
        (Retry(), [*(ValueError() for _ in range(1_500)), Permanent("no")], ("dead", "permanent", False)),
    ],
)
def test_a_group_is_judged_by_the_errors_inside_it(
    retry: Retry, errors: list[Exception], judged: tuple[str, str, bool], depth: int
) -> None:
    failure = decide_failure(retry, nested(depth, *errors), attempts=0)
    assert (failure.fate, failure.reason, failure.hold) == judged


def test_a_group_waits_for_its_longest_delay() -> None:
    assert decide_failure(Retry(), nested(1, RetryAfter(1), nested(2, RetryAfter(600))), attempts=0).delay_s == 600


async def look_up_price() -> None:
    raise KeyError("price")


async def look_up_stock() -> None:
    raise KeyError("stock")


def failure_of_tasks(depth: int, *functions: Callable[[], Coroutine[None, None, None]]) -> FailureDecision:
    async def run(depth: int) -> None:
        async with asyncio.TaskGroup() as tasks:
            for coroutine in [run(depth - 1)] if depth > 1 else [function() for function in functions]:
                tasks.create_task(coroutine)

    with pytest.raises(ExceptionGroup) as raised:
        asyncio.run(run(depth))
    return decide_failure(Retry(), raised.value, attempts=0)


def test_a_group_has_the_fingerprint_of_the_kinds_of_errors_inside_it() -> None:
    price, stock = failure_of_tasks(1, look_up_price), failure_of_tasks(1, look_up_stock)
    both = failure_of_tasks(1, look_up_price, look_up_stock)
    assert len({price.fingerprint, stock.fingerprint, both.fingerprint}) == 3
    again = failure_of_tasks(3, look_up_price, look_up_price)
    assert (again.fingerprint, again.error) == (price.fingerprint, "KeyError: 'price'")
    assert failure_of_tasks(2, look_up_stock, look_up_price, look_up_stock).fingerprint == both.fingerprint
