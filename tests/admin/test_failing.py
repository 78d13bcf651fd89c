"""The finding ``failing``, on the rows that a worker's failed attempts leave."""

import re
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from bothends import NotSent, Retry, RetryAfter, Transient
from bothends.admin import status, symptoms
from bothends.admin.health import of_consumer
from bothends.core.consuming import HandlerTimeout
from bothends.stores.operations import symptom_rows
from tests.engine.worker.conftest import Desk
from tests.features.limits.test_limits import limit, limited
from tests.waiting import until

SLOW = Retry(attempts=30, first_s=7_200, cap_s=7_200)


class Greylisted(NotSent): ...


@pytest.fixture
def desk(store):
    with closing(Desk(store)) as desk:
        yield desk


def fail(desk, errors):
    """Delivers one message for each of the ``errors``, whose handler raises it."""

    def handler(event, ctx):
        raise errors[int(event.order)]

    desk.declare(handler, retry=SLOW, effects=True)
    for number in range(len(errors)):
        assert desk.deliver(desk.record(f"m{number}", str(number))) == ["parked"]


def found(desk):
    [numbers] = desk.run(status.consumer_status(desk.store.admin))
    return [problem for problem in of_consumer(numbers) if problem.kind == "failing"]


@pytest.mark.slow
@pytest.mark.parametrize(("count", "quiet_s", "failing_s"), [(10, 0, 60), (9, 300, 900), (1, 300, 900)])
def test_ten_messages_are_failing_after_a_minute_and_one_after_fifteen(desk, count, quiet_s, failing_s):
    fail(desk, [KeyError("template")] * count)
    desk.forward(quiet_s)
    assert found(desk) == []
    desk.forward(failing_s - quiet_s)
    [finding] = found(desk)
    assert finding.what.startswith(f"{count} message")
    assert re.search(
        r"of order.placed keep.*: KeyError at test_failing.py:\d+, in handler \(fingerprint \w{16}\)$", finding.what
    )
    assert finding.since_s >= failing_s


def test_only_errors_that_the_handler_did_not_expect_count(desk):
    expected = [Transient("503"), RetryAfter(7_200), NotSent("451 later"), NotSent(), Greylisted("451 later")]
    fail(desk, [*expected, HandlerTimeout("30 s")])
    desk.forward(3_600)
    [finding] = found(desk)
    assert (finding.what.startswith("1 message "), ": HandlerTimeout at " in finding.what) == (True, True)


def test_expected_errors_neither_count_after_a_doubtful_attempt_nor_hide_others(desk, monkeypatch):
    monkeypatch.setattr(symptom_rows, "FAILED_MAX", 2)
    errors = [ValueError("lost")] * 5
    fail(desk, errors)
    errors[:4] = [NotSent("451 later"), NotSent(), NotSent(), Transient("503")]
    assert len(desk.retry_keys(forward_s=7_200)) == 5
    [finding] = found(desk)
    assert finding.what.startswith("1 message ")


def test_the_commonest_error_is_named_although_its_texts_differ(desk):
    fail(desk, [*[ValueError("rare")] * 3, *(KeyError(f"user {number}") for number in range(7))])
    desk.forward(60)
    [numbers] = desk.run(status.consumer_status(desk.store.admin))
    assert numbers["failing"][0]["error"].startswith("KeyError: 'user ")
    assert (": KeyError at " in found(desk)[0].what, "user " in str(found(desk))) == (True, False)


def test_time_behind_another_message_does_not_count_as_failing(desk):
    errors = {"first": Transient("503"), "second": ValueError("no")}

    def handler(event, ctx):
        if ctx.message.id in errors:
            raise errors[ctx.message.id]

    desk.declare(handler, retry=SLOW)
    assert desk.deliver(desk.record("first"), desk.record("second")) == ["parked", "parked"]
    del errors["first"]
    # Moving the database's clock does not move the times in a history, so this attempt says that it has failed later.
    desk._config = replace(desk.config, now=lambda: (datetime.now(UTC) + timedelta(days=1)).isoformat())
    assert desk.retry_keys(forward_s=7_200) == [("first", "processed"), ("second", "parked")]
    assert found(desk) == []


def test_the_finding_ends_when_the_retries_succeed(desk):
    fail(desk, [KeyError("template")])
    desk.forward(900)
    assert found(desk)
    desk.declare(lambda event: None, retry=SLOW)
    assert desk.retry_keys(forward_s=7_200) == [("m0", "processed")]
    assert found(desk) == []


def test_each_type_has_its_own_count():
    def failed(name, count):
        return [symptom_rows.FailedMessage(name, "KeyError: 1", None, 60.0, "orders", "m1")] * count

    groups = symptoms.failing_groups([*failed("a", 5), *failed("b", 10), *failed("c", 5), *failed("d", 11)])
    assert [(messages[0].name, len(messages)) for messages in groups] == [("d", 11), ("b", 10)]


def fail_behind_a_limit(desk, errors):
    """Leaves a message for each of the ``errors`` that has failed once, and whose retry waits for a limit. One more message
    waits behind them for its first attempt."""

    def handler(event, ctx):
        raise errors[int(event.order)]

    retry = Retry(attempts=30, first_s=1, cap_s=1)
    desk.declare(handler, retry=retry, effects=True)
    for number in range(len(errors)):
        assert desk.deliver(desk.record(f"m{number}", str(number))) == ["parked"]
    limited(desk, limit(rate="1/d"), handler=lambda event: None, retry=retry)
    assert desk.deliver(desk.record("takes the slot", "a"), desk.record("new", "b")) == ["processed", "parked"]
    until(lambda: not desk.retry_keys(forward_s=2))
    assert set(desk.rows("reason", "parked")) == {("waiting",)}


def test_failures_count_while_their_retries_wait_for_a_limit(desk):
    expected = [Transient("503"), RetryAfter(1), NotSent("451 later"), Greylisted("451 later")]
    fail_behind_a_limit(desk, [*expected, *[KeyError("template")] * 10])
    desk.forward(60)
    [finding] = found(desk)
    assert (finding.what.startswith("10 messages "), ": KeyError at " in finding.what) == (True, True)


def test_retries_at_the_front_of_a_wait_queue_do_not_hide_the_wait_behind_them(desk):
    fail_behind_a_limit(desk, [Transient("503")] * 21)
    desk.forward(3_600)
    [numbers] = desk.run(status.consumer_status(desk.store.admin))
    assert (numbers["failing"], [wait["age_s"] >= 3_600 for wait in numbers["waits"]]) == ([], [True])
