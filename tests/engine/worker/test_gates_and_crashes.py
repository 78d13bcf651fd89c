"""What the engine knows of a message is not lost while it waits at a gate: its crashes, its failure, and that it has run."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import pytest

from bothends import Permanent, Retry
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import CallHandlerCommand, NotBegun
from bothends.engine.handling.transactions.delivery import ParkInWaitQueueDecision
from bothends.engine.handling.transactions.gates import AdmissionGate
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler
from bothends.engine.repairs.redrive import redrive
from bothends.errors import StoreUnavailable
from bothends.features.limits.gate import limit_gates
from tests.engine.worker.conftest import LEASE_S, Desk, go_on
from tests.engine.worker.test_on_dead import OPERATOR, declare, kill, refuse, repair, reports
from tests.engine.worker.test_suspects import Killed, Life, dead, dying
from tests.features.limits.test_limits import HOUR_S, after, limit, limited, of
from tests.features.outages.test_unavailable import Shop


class Free(AdmissionGate):
    prefix = "free:"


class Overtaken(Free):
    """Another worker takes the last slot while the start marker is written."""

    def __init__(self):
        self.is_full = False

    def set_aside(self, config, deliveries):
        yield from ()
        for delivery in deliveries if self.is_full else ():
            delivery.waiting = ParkInWaitQueueDecision("full")

    def confirm(self, config, part, marker):
        yield from ()
        self.is_full = True
        return ()


def survives(desk, number, records=(), gates=None):
    """Starts a process that handles these records, or else the keys that are due an hour later."""
    config = desk.new_config(desk.config.number, dead(desk, number))
    config = replace(config, gates=limit_gates(desk.consumer) if gates is None else gates)
    config.suspects.load(desk.run(config.open_runs()))
    if records:
        works = [FetchedBatchProcessor(config, desk.read(*records))]
    else:
        desk.forward(HOUR_S)
        desk.run(ParkedKeyScheduler(config).wake_all_lines())
        leases = desk.run(desk.store.inbox.lease_due(config.number, "worker", lease_s=LEASE_S, most=100))
        works = [ParkedKeyRetrier(config, lease) for lease in leases]
    with closing(Life(config)) as runner:
        runner.connect()
        try:
            for work in works:
                commands = work.commands()
                go_on(commands, next(commands), runner)
        except Killed:
            return False
    return True


def test_a_crash_in_on_dead_goes_on_from_its_cause_although_the_limit_has_no_slot(desk):
    runs = []
    failures = declare(
        desk,
        lambda event, ctx: (runs.append(1), refuse(event, ctx)),
        then=lambda ctx: len(failures) > 1 or kill(ctx),
        limit=limit(rate="1/h"),
    )
    records = [desk.record("1")]
    assert [survives(desk, 0, records), survives(desk, 1, records), survives(desk, 2)] == [False, True, True]
    assert (runs, reports(desk), desk.rows("id", "runs")) == ([1], [("sold_out", "done", "")], [])


def test_a_message_that_has_used_up_its_crashes_waits_for_no_slot(desk):
    desk.declare(lambda event, ctx: kill(ctx), limit=limit(rate="1/h"), retry=Retry(crashes=1))
    records = [desk.record("1")]
    assert not survives(desk, 0, records)
    desk.forward(HOUR_S)
    assert [survives(desk, 1, records), survives(desk, 2, records)] == [False, True]
    assert desk.rows("reason, crashes", "dead_letters") == [("worker_lost", 1)]


@pytest.mark.slow
def test_a_suspect_that_loses_its_slot_before_each_run_does_not_kill_for_ever(desk):
    dying(desk, "1")
    records = [desk.record("1")]
    assert not survives(desk, 0, records, [Free()])
    assert survives(desk, 1, records, [Overtaken()])
    deaths = 1
    while deaths < 10 and not survives(desk, 2 * deaths, gates=[Free()]):
        assert survives(desk, 2 * deaths + 1, gates=[Overtaken()])
        deaths += 1
    assert (deaths, desk.rows("reason, crashes", "dead_letters"), desk.rows("id", "runs")) == (3, [("worker_lost", 2)], [])


class Stopping(RunAndCommitFencingCheck):
    is_stopping = False

    def may_begin(self):
        return not self.is_stopping


def test_at_most_once_gives_back_no_message_that_has_run_although_an_old_circuit_exists(desk):
    shop = Shop(desk)
    shop.deliver("a")
    desk.declare(lambda event, ctx: desk.note(ctx), at_most_once=True)
    shop.restart()
    assert shop.config.failure_gate.is_active()
    permit = Stopping()
    batch = FetchedBatchProcessor(shop.config, desk.read(desk.record("b", "b")))
    with closing(desk.runner(shop.config, permit=permit)) as runner:
        runner.connect()
        commands = batch.commands()
        command = next(commands)
        while not isinstance(command, CallHandlerCommand):
            command = commands.send(runner.perform(command))
        runner.perform(command)
        with pytest.raises(StoreUnavailable):
            go_on(commands, commands.throw(StoreUnavailable("the connection is lost")), runner)
    permit.is_stopping = True
    with closing(desk.runner(shop.config, permit=permit)) as runner:
        runner.drive(batch.commands())
    assert [id for id, _, _ in shop.dead()] == ["b"]


def test_a_failure_is_stored_although_a_stop_ends_the_wait_of_the_next_message(desk):
    class Stopped(AdmissionGate):
        def reserve(self, config, part):
            yield from ()
            if part[0].failure is not None or part[0].name[1] != "a":
                raise NotBegun
            return part

    def handler(event, ctx):
        raise Permanent("no")

    desk.declare(handler)
    with closing(desk.runner(replace(desk.config, gates=[Stopped()]))) as runner, pytest.raises(NotBegun):
        desk.deliver(desk.record("a", "a"), desk.record("b", "b"), runner=runner)
    assert desk.rows("message_id", "dead_letters") == [("a",)]


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_lock_conflicts_add_up_although_each_try_waits_for_a_slot(pg_store, monkeypatch):
    monkeypatch.setattr("bothends.engine.handling.transactions.blame.CONTENTIONS_MAX", 2)

    def handler(event, ctx):
        ctx.connection.execute("do $$ begin raise exception 'lost' using errcode = '40001'; end $$")

    with closing(Desk(pg_store)) as desk:
        limited(desk, limit(rate="1/h"), handler=handler, retry=Retry(attempts=1))
        assert desk.deliver(desk.record("a")) == ["parked"]
        for _ in range(2):
            after(desk, HOUR_S)
        assert desk.rows("message_id, attempts", "dead_letters") == [("a", 1)]


@pytest.mark.slow
@pytest.mark.parametrize(("broken", "run_s"), [("b", 0), ("d", 0), ("e", 10)])
def test_a_value_that_cannot_be_read_amid_a_retried_key_takes_no_other_message_along(desk, broken, run_s):
    unreadable = set()
    clock_s = [0.0]

    def read_tenant(event):
        if event.amount in unreadable:
            raise LookupError
        return event.amount

    def handler(event, ctx):
        if (ctx.message.id, ctx.attempt) == ("a", 1):
            raise ValueError
        clock_s[0] += run_s if ctx.message.id == "b" else 0
        desk.note(ctx)

    limited(desk, limit(rate="1000/s", by=read_tenant), handler=handler, retry=Retry(first_s=1, then="hold"))
    desk.config.batch_sizer.clock = lambda: clock_s[0]
    desk.config.batch_sizer.transaction_s = 1.0
    assert set(desk.deliver(*(of(desk, ord(id), id, "key") for id in "abcde"))) == {"parked"}
    unreadable.add(ord(broken))
    after(desk, 60)
    earlier = "abcde".partition(broken)[0]
    assert (desk.effects(), desk.rows("message_id", "dead_letters")) == (list(earlier), [(broken,)])
    unreadable.clear()
    repair(desk, redrive, OPERATOR)
    after(desk, 60)
    assert desk.effects() == list("abcde")
