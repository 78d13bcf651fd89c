"""A transaction commits no inbox row for a message that it has neither settled nor run."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass, replace

import pytest

from bothends import Retry, event
from bothends.base.codecs.resent import ResentEventHeader, encode
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.delivery import DecodeStatus
from bothends.engine.handling.transactions.gates import AdmissionGate
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.errors import Undecodable
from bothends.features.limits.gate import limit_gates
from tests.engine.worker.conftest import TOPIC
from tests.engine.worker.test_transaction_time import Clock, timed
from tests.features.limits.test_limits import limit


@event("order.cancelled", key="order", topic=TOPIC)
@dataclass(frozen=True)
class Cancelled:
    order: str


IGNORED_COPIES = {
    "no handler": {"type": "order.viewed"},
    "for another consumer": {"headers": [encode(ResentEventHeader("r1", first=0.0, sent=0.0, to=["mails"]))]},
    "probe": {"headers": [encode(ResentEventHeader("r1", first=0.0, sent=0.0, probe=1))]},
}


@pytest.mark.parametrize("kind", IGNORED_COPIES)
def test_a_message_without_time_left_is_not_lost_behind_an_ignored_one_with_its_id(desk, kind):
    timed(desk, 1.0)
    late = desk.record("2", "b")
    records = [desk.record("1", "a"), desk.record("2", "b", **IGNORED_COPIES[kind]), late]
    assert desk.deliver(*records) == ["processed", "ignored", "open"]
    assert desk.deliver(late) == ["processed"]
    assert desk.effects() == ["1", "2"]


def test_a_dead_letter_that_a_later_message_of_its_key_has_passed_is_not_given_back(desk):
    """One call has "1" and "4", and leaves no time for "2". Whoever reads "3" again finds nothing wrong with it."""
    clock = Clock()
    errors = {"c": LookupError(), "d": LookupError()}

    def read_tenant(event):
        if event.order in errors:
            raise errors.pop(event.order)
        return event.order

    def handler(events, ctx):
        clock.now_s += 1.0
        desk.note_all(ctx)

    desk.declare_batch(handler, limit=limit(running=10, by=read_tenant), retry=Retry(then="pass"))
    desk.consumer.handle(Cancelled, batch=True)(handler)
    desk._config = replace(desk.config, gates=limit_gates(desk.consumer), batch_sizer=BatchSizer(0.05, clock))
    records = [desk.record("1", "a"), desk.record("2", "b", type="order.cancelled", version=1)]
    records += [desk.record("3", "c"), desk.record("4", "c"), desk.record("5", "d")]
    first_outcomes = desk.deliver(*records)
    while "open" in desk.deliver(*records):
        pass
    assert (desk.effects(), desk.rows("message_id", "dead_letters")) == (["1", "4", "2", "5"], [("3",)])
    assert first_outcomes == ["processed", "open", "dead", "processed", "open"]


def park_behind_a_failure(desk, ids):
    def handler(event, ctx):
        if (ctx.message.id, ctx.attempt) == (ids[0], 1):
            raise ValueError
        desk.note(ctx)

    desk.declare(handler, retry=Retry(first_s=1, then="hold"))
    assert set(desk.deliver(*(desk.record(id) for id in ids))) == {"parked"}


class Breaking(AdmissionGate):
    """Finds a message broken at the last moment, when its transaction is chosen and its start marker written."""

    def __init__(self, id):
        self.id = id

    def confirm(self, config, part, marker):
        yield from ()
        for delivery in part:
            if delivery.name[1] == self.id:
                delivery.decoded = DecodeStatus.BROKEN
                delivery.problem = Undecodable("it is broken", reason="schema")
        return part


@pytest.mark.parametrize("broken", "bcd")
@pytest.mark.parametrize("is_parked", [False, True], ids=["new", "parked"])
def test_a_message_that_holds_its_key_at_the_last_moment_takes_no_other_along(desk, is_parked, broken):
    if is_parked:
        park_behind_a_failure(desk, "abcd")
    else:
        desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(then="hold"))
    desk._config = replace(desk.config, gates=[Breaking(broken)])
    if is_parked:
        desk.retry_keys()
    else:
        desk.deliver(*(desk.record(id) for id in "abcd"))
    earlier, _, later = "abcd".partition(broken)
    assert (desk.effects(), desk.rows("state", "blocked_keys")) == (list(earlier), [("held",)])
    assert [state for _, state in desk.rows("id, cast(state as text)", "inbox")] == [
        *"p" * len(earlier),
        "d",
        *"k" * len(later),
    ]


MISTAKES = {
    "none": lambda outcomes: outcomes.pop(),
    "two": lambda outcomes: outcomes.append(outcomes[-1]),
    "another's": lambda outcomes: outcomes.append(outcomes.pop() and outcomes[0]),
}


@pytest.mark.parametrize("mistake", MISTAKES)
@pytest.mark.parametrize("work", [FetchedBatchProcessor, ParkedKeyRetrier])
def test_a_transaction_is_rolled_back_unless_each_message_has_one_outcome(desk, monkeypatch, work, mistake):
    record_success = work._record_success

    def record_wrongly(self, deliveries, writes):
        record_success(self, deliveries, writes)
        if deliveries[0].name[1] == "c":
            MISTAKES[mistake](writes.outcomes)

    park_behind_a_failure(desk, "abc" if work is ParkedKeyRetrier else "a")
    records = [] if work is ParkedKeyRetrier else [desk.record(id, "other") for id in "bc"]
    with closing(desk.runner()) as runner:

        def handle_all():
            desk.retry_keys(runner=runner)
            desk.deliver(*records, runner=runner)

        with monkeypatch.context() as patch:
            patch.setattr(work, "_record_success", record_wrongly)
            with pytest.raises(AssertionError, match="exactly one outcome"):
                handle_all()
        assert desk.effects() == ["a"]
        assert runner.attached is None or not runner.attached.connection.in_transaction()
        handle_all()
    assert desk.effects() == list("abc")
