"""What the thread that takes over does with the rest of the work."""

import threading
import uuid
from contextlib import closing, suppress

import pytest

from bothends import Retry
from bothends.brokers import open_broker
from bothends.core.consuming import HandlerTimeout
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import Released, ThreadAbandoned
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.verdict import UnattributedFailure
from bothends.errors import StoreUnavailable
from bothends.stores.inbox_types import UnfinishedHandlerRun
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import TOPIC, Desk
from tests.engine.worker.working import publish, time_out, working
from tests.waiting import HANG_S, until


class TooLate(RunAndCommitFencingCheck):
    """Takes the work away at the end of each run of these messages."""

    def __init__(self, *ids):
        self.ids, self.culprits = ids, ()

    def enter(self, culprits):
        self.culprits = culprits
        return True

    def leave(self):
        return self.culprits[0].name[1] not in self.ids


def abandon(desk, batch, permit):
    with closing(desk.runner(permit=permit)) as runner, pytest.raises(ThreadAbandoned):
        runner.drive(batch.commands())
    batch.time_out(permit.culprits, HandlerTimeout("too long"))


def test_a_timeout_is_stored_before_the_next_handler_can_hang(desk: Desk) -> None:
    desk.declare(lambda event, ctx: desk.note(ctx), retry=Retry(attempts=1))
    batch = FetchedBatchProcessor(desk.config, desk.read(desk.record("1", "a"), desk.record("2", "b"), desk.record("3", "c")))
    abandon(desk, batch, TooLate("1", "2"))
    abandon(desk, batch, TooLate("1", "2"))
    assert desk.rows("message_id, reason", "dead_letters") == [("1", "handler_timeout")]
    assert desk.effects() == []


def test_an_effects_handler_does_not_begin_on_a_partition_that_was_given_up(desk: Desk) -> None:
    """If it hung before ``ctx.begin()``, it would run again after each timeout, and none would be charged."""
    runs = []
    desk.declare(lambda event, ctx: runs.append(event), effects=True)
    with closing(desk.runner(fence=lambda: True)) as runner, pytest.raises(Released):
        desk.deliver(desk.record("1"), runner=runner)
    assert runs == []
    assert desk.rows("id", "runs") == []


@pytest.mark.slow
def test_a_stuck_handlers_session_is_ended_although_its_successor_gets_no_connection(desk: Desk, monkeypatch) -> None:
    """As at the server's limit of connections, where the stuck handler has the last one."""
    began, may_return, ended = threading.Event(), threading.Event(), []
    connect, end = desk.store.connect, desk.store.sessions.end

    def limited(**options):
        if began.is_set() and not ended and options.get("name") == f"bothends {desk.consumer.name}":
            raise StoreUnavailable("too many connections")
        return connect(**options)

    def noted(session):
        yield from end(session)
        ended.append(session)

    monkeypatch.setattr(desk.store, "connect", limited)
    monkeypatch.setattr(desk.store.sessions, "end", noted)
    desk.declare(
        lambda event, ctx: (began.set(), may_return.wait(2 * HANG_S)), effects=True, concurrency=1, retry=Retry(attempts=1)
    )
    with closing(open_broker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        with working(desk, broker) as worker:
            assert began.wait(HANG_S)
            time_out(worker)
            try:
                assert until(lambda: desk.rows("reason", "dead_letters")) == [("handler_timeout",)]
            finally:
                may_return.set()
                until(lambda: not worker._slots.abandoned_threads.by_slot)


def test_a_start_marker_that_a_stop_during_an_outage_leaves_makes_no_suspect(desk: Desk, monkeypatch) -> None:
    failed = threading.Event()

    def admit(*arguments, **options):
        yield Sql("select 1")
        failed.set()
        raise StoreUnavailable("the connection was lost")

    monkeypatch.setattr(desk.store.inbox, "admit", admit)
    desk.declare(lambda event, ctx: None)
    with closing(open_broker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        with working(desk, broker):
            assert failed.wait(HANG_S)
            assert len(desk.rows("id", "runs")) == 1
    assert desk.run(desk.store.inbox.open_runs(desk.config.number, "the next worker")) == []


def test_a_suspects_retry_whose_commit_landed_without_an_answer_is_no_dead_letter(desk: Desk) -> None:
    """A redrive of that letter would double its effect."""

    def handler(event, ctx):
        if ctx.message.id == "1" and ctx.attempt == 1:
            raise ValueError("once")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=2))
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "a")) == ["parked", "parked"]
    desk.config.suspects.load([UnfinishedHandlerRun(0, "dead", '[["orders","1"]]', False, 0, False)])
    desk.forward(400.0)
    [lease] = desk.run(desk.store.inbox.lease_due(desk.config.number, "worker", lease_s=HANG_S, most=1))
    retry = ParkedKeyRetrier(desk.config, lease)
    commit = retry._check_and_commit

    def unanswered(*arguments, **options):
        marker = retry.marker.id
        yield from commit(*arguments, **options)
        retry.marker.id, retry._check_and_commit = marker, commit
        raise UnattributedFailure(HandlerTimeout("COMMIT took too long"))

    retry._check_and_commit = unanswered
    with closing(desk.runner()) as runner, suppress(Released):
        runner.drive(retry.commands())
    desk.retry_keys()
    assert (desk.effects(), desk.rows("message_id", "dead_letters")) == (["1", "2"], [])
