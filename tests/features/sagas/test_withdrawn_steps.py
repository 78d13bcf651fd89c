"""A saga's step is withdrawn after its deadline, but only if it is not begun. A withdrawn step is never undone."""

from __future__ import annotations

import uuid
from contextlib import closing
from dataclasses import replace

import pytest

from bothends import Limit, NotSent, Retry, Unavailable
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import BeginTransactionCommand, CallHandlerCommand, Released
from bothends.features.limits.gate import limit_gates
from tests.engine.worker.conftest import go_on
from tests.engine.worker.test_skipped_runs import Closed
from tests.features.requests.test_expired_requests import Cancel, set_clock

both_kinds = pytest.mark.parametrize("effects", [False, True])


def step(desk, id="a", key=None, second=10):
    deadline = [("ce_withdrawafter", b"2026-01-01T00:00:%02dZ" % second)]
    return desk.record(id, key or id, type="order.cancel", version=1, headers=deadline)


def withdrawn(desk):
    return [id for id, result in desk.rows("id, result", "inbox") if b"withdrawn" in bytes(result or b"")]


def declare(desk, *errors, **options):
    """Returns the list of the handler's calls. It raises ``errors`` one after the other, and then succeeds."""
    calls, left = [], list(errors)

    def handle(event, ctx):
        calls.append(ctx.message.id)
        if left:
            raise left.pop(0)

    desk.declare(handle, event=Cancel, retry=Retry(attempts=None), **options)
    return calls


def advance_to(kind, runner, commands):
    """Carries out the commands before the first one of this kind, and returns that."""
    runner.connect()
    command = next(commands)
    while not isinstance(command, kind):
        command = commands.send(runner.perform(command))
    return command


@pytest.mark.slow
@both_kinds
def test_a_late_step_takes_no_slot_and_passes_a_closed_gate(desk, effects):
    calls = declare(desk, effects=effects, limit=Limit(f"l{uuid.uuid4().hex}", rate="1/h"))
    set_clock(desk, 11)
    desk._config = replace(desk.config, gates=limit_gates(desk.consumer))
    assert desk.deliver(step(desk, "a"), step(desk, "b", second=20)) == ["processed"] * 2
    desk._config = replace(desk.config, gates=[Closed()])
    assert desk.deliver(step(desk, "c"), step(desk, "d", second=20)) == ["processed", "parked"]
    assert (calls, withdrawn(desk)) == (["b"], ["a", "c"])


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([NotSent(), Unavailable("bank", not_sent=True)], ["a", "behind"]),
        ([TimeoutError(), NotSent()], ["behind"]),
        ([NotSent(), Unavailable("bank")], ["behind"]),
    ],
)
def test_a_step_that_has_run_is_withdrawn_only_if_nothing_was_sent(desk, effects, errors, expected):
    calls = declare(desk, *errors, effects=effects)
    desk.deliver(step(desk), step(desk, "behind", key="a"))
    desk.retry_keys()
    set_clock(desk, 11)
    desk.retry_keys()
    assert (withdrawn(desk), calls) == (expected, ["a"] * (2 if "a" in expected else 3))


@pytest.mark.slow
@both_kinds
@pytest.mark.parametrize("later_errors", [[], [NotSent()]])
def test_a_step_runs_again_if_it_went_back_to_the_broker_during_a_run(desk, effects, later_errors):
    calls = declare(desk, Released("the worker stops"), *later_errors, effects=effects)
    with pytest.raises(Released):
        desk.deliver(step(desk))
    assert desk.rows("id", "runs") == []
    if later_errors:
        desk.deliver(step(desk))
    set_clock(desk, 11)
    desk.retry_keys() if later_errors else desk.deliver(step(desk))
    assert (len(calls), withdrawn(desk)) == (2 + len(later_errors), [])


@pytest.mark.parametrize("is_voided", [False, True])
def test_the_start_marker_of_an_earlier_release_keeps_a_step_from_being_withdrawn(desk, is_voided):
    calls = declare(desk, effects=True)
    marker = desk.run(desk.store.inbox.mark_start(desk.config.number, "old", '[["orders","a"]]'))
    if is_voided:
        desk.run(desk.store.inbox.void("old", [marker]))
    set_clock(desk, 11)
    desk.deliver(step(desk))
    assert (calls, withdrawn(desk)) == (["a"], [])


def test_a_late_copy_does_not_withdraw_a_parked_step_that_an_earlier_release_has_run(desk):
    calls = declare(desk, TimeoutError(), effects=True)
    desk.deliver(step(desk))
    desk.sql(f"delete from {desk.table('effects')} where consumer = :consumer returning 1", consumer=desk.config.number)
    set_clock(desk, 11)
    assert desk.deliver(step(desk)) == ["duplicate"]
    desk.retry_keys()
    assert (calls, withdrawn(desk)) == (["a", "a"], [])


def test_no_worker_starts_a_copy_of_a_step_that_another_is_withdrawing(desk):
    calls = declare(desk, effects=True)
    set_clock(desk, 11)
    with closing(desk.runner()) as runner:
        commands = FetchedBatchProcessor(desk.config, desk.read(step(desk))).commands()
        begin = advance_to(BeginTransactionCommand, runner, commands)
        set_clock(desk, 9)
        assert desk.deliver(step(desk)) == ["processed"]
        go_on(commands, begin, runner)
    assert (calls, withdrawn(desk)) == ([], ["a"])


@pytest.mark.slow
def test_no_worker_withdraws_a_copy_of_a_step_that_another_is_running(desk):
    declare(desk, effects=True)
    with closing(desk.runner()) as runner:
        commands = FetchedBatchProcessor(desk.config, desk.read(step(desk))).commands()
        call = advance_to(CallHandlerCommand, runner, commands)
        set_clock(desk, 11)
        desk.deliver(step(desk))
        go_on(commands, call, runner)
    assert withdrawn(desk) == []
