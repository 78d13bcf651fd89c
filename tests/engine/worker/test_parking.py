"""Keys that wait: leases, epochs, order against live traffic at every moment, redrives."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from bothends import Retry
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.stores.inbox_types import BlockedKeyLease
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Sql
from bothends.testing.clock import earlier
from tests.engine.worker.conftest import LEASE_S, TOPIC, Desk, Placed
from tests.waiting import HANG_S

KEY = OrderingKey(TOPIC, True, b"k")


def lease(desk: Desk, worker: str = "d", lease_s: float = LEASE_S) -> list[BlockedKeyLease]:
    found: list[BlockedKeyLease] = desk.run(desk.store.inbox.lease_due(desk.config.number, worker, lease_s=lease_s, most=10))
    return found


def failing_once(desk: Desk, *ids: str, **retry: Any) -> list[bool]:
    """A handler that fails for ``ids`` while the returned list's first item is True."""
    broken = [True]

    def handler(event: Placed, ctx: Any) -> None:
        if broken[0] and ctx.message.id in ids:
            raise ValueError
        desk.note(ctx)

    desk.declare(handler, retry=Retry(**retry))
    return broken


@pytest.mark.slow
def test_live_messages_never_overtake_a_key_that_is_being_retried(desk: Desk) -> None:
    """A live message of the key is delivered between any two commands of its retry: parked behind, or after it."""
    broken = failing_once(desk, *(f"a{n}" for n in range(60)))
    next_runner = desk.runner()
    next_runner.connect()
    runner = desk.runner()
    runner.connect()
    if desk.store.dialect.name == "sqlite":
        next_runner.connection.execute(Sql("pragma busy_timeout = 0"))  # type: ignore[union-attr]
    for at in range(60):
        broken[0] = True
        assert desk.deliver(desk.record(f"a{at}", "k"), desk.record(f"b{at}", "k")) == ["parked", "parked"]
        broken[0] = False
        desk.forward(400)
        commands = ParkedKeyRetrier(desk.config, lease(desk)[0]).commands()
        count, pending, ended = 0, [desk.record(f"c{at}", "k")], False
        command = next(commands)
        while not ended:
            if count >= at and pending and try_deliver(desk, pending, next_runner):
                pending.clear()
            count += 1
            try:
                command = commands.send(runner.perform(command))
            except StopIteration:
                ended = True
        if pending:
            assert try_deliver(desk, pending, next_runner)
        while desk.retry_keys(runner=runner):
            pass
        if count < at:
            break
    assert at > 10
    order = [id for id in desk.effects() if id[0] in "abc"]
    assert order == [f"{letter}{n}" for n in range(at + 1) for letter in "abc"]
    runner.close()
    next_runner.close()


def try_deliver(desk: Desk, records: list[Any], runner: Any) -> bool:
    """One try to deliver without waiting for locks; False where one is held."""
    batch = FetchedBatchProcessor(desk.config, desk.read(*records))
    batch._choose_lock_timeout_ms = lambda part: 20  # type: ignore[method-assign]
    batch.blame.handle_lock_conflict = give_up  # type: ignore[method-assign]
    try:
        runner.drive(batch.commands())
    except Released:
        return False
    return True


def give_up(part: Any, error: BaseException) -> Any:
    raise Released("a lock is held")
    yield


def test_a_worker_whose_lease_was_taken_commits_nothing(desk: Desk) -> None:
    broken = failing_once(desk, "1")
    desk.deliver(desk.record("1", "k"), desk.record("2", "k"))
    broken[0] = False
    desk.forward(10)
    (first,) = lease(desk, "first")
    assert lease(desk, "second") == []  # one worker at a time
    desk.forward(2 * LEASE_S)
    (second,) = lease(desk, "second")
    assert second.epoch == first.epoch + 1
    runner = desk.runner()
    with pytest.raises(Released):
        runner.drive(ParkedKeyRetrier(desk.config, first).commands())
    assert desk.effects() == []
    retry = ParkedKeyRetrier(desk.config, second)
    runner.drive(retry.commands())
    runner.close()
    assert desk.effects() == ["1", "2"]


def test_leases_are_renewed_given_up_and_distrusted_when_they_end_too_late(desk: Desk) -> None:
    failing_once(desk, "1", first_s=0.0)
    desk.deliver(desk.record("1", "k"))
    inbox, number = desk.store.inbox, desk.config.number
    lease_s = 4 * HANG_S
    (mine,) = lease(desk, lease_s=lease_s)
    desk.forward(0.75 * lease_s)
    desk.run(inbox.renew(number, [mine], lease_s=lease_s))
    desk.forward(0.75 * lease_s)
    assert lease(desk, lease_s=lease_s) == []
    desk.run(inbox.give_up(number, mine))
    (again,) = lease(desk, lease_s=lease_s)
    assert again.epoch == mine.epoch + 1
    # The clock was set back: a lease that ends so late is none. Only the lease moves, so the key stays due.
    desk.run(earlier(desk.store, "blocked_keys", ["lease_until"], -250 * lease_s))
    assert [x.epoch for x in lease(desk, lease_s=lease_s)] == [again.epoch + 1]
    desk.forward(25 * lease_s)
    assert len(lease(desk, lease_s=lease_s)) == 1


def test_a_drain_takes_what_waited_behind_together(desk: Desk) -> None:
    sizes: list[int] = []
    broken = failing_once(desk, "0")
    desk.deliver(*(desk.record(str(n), "k") for n in range(50)))
    broken[0] = False
    runner = desk.runner()
    runner.connect()
    assert runner.connection is not None
    before = runner.connection.commit
    runner.connection.commit = lambda: (sizes.append(1), before())[1]  # type: ignore[method-assign]
    assert desk.retry_keys(runner=runner) == [(str(n), "processed") for n in range(50)]
    runner.close()
    assert len(sizes) <= 3
    assert desk.effects() == [str(n) for n in range(50)]


def test_a_retry_that_fails_after_its_keys_turn_is_over_is_charged(desk: Desk) -> None:
    now_s = [0.0]

    def handler(event: Placed, ctx: Any) -> None:
        now_s[0] += 60.0  # each run outlasts a turn
        raise ValueError

    desk.declare(handler, timeout_s=HANG_S, retry=Retry(attempts=3))
    desk._config = replace(desk.config, batch_sizer=BatchSizer(0.05, lambda: now_s[0]))
    assert desk.deliver(desk.record("1", "k")) == ["parked"]
    assert desk.retry_keys() == [("1", "parked")]
    assert desk.rows("attempts", "parked") == [(2,)]
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.rows("attempts", "dead_letters") == [(3,)]


def test_a_failure_in_the_middle_of_a_drain_stops_it_there(desk: Desk) -> None:
    broken = [True]

    def handler(event: Placed, ctx: Any) -> None:
        if (ctx.message.id == "0" and broken[0]) or (ctx.message.id == "3" and ctx.attempt == 1):
            raise ValueError
        desk.note(ctx)

    desk.declare(handler)
    desk.deliver(*(desk.record(str(n), "k") for n in range(6)))
    broken[0] = False
    assert desk.retry_keys() == [("0", "processed"), ("1", "processed"), ("2", "processed"), ("3", "parked")]
    assert desk.rows("id, attempts", "parked", "position") == [("3", 1), ("4", 0), ("5", 0)]
    assert desk.retry_keys() == [("3", "processed"), ("4", "processed"), ("5", "processed")]
    assert desk.attempts() == [("0", 2), ("1", 1), ("2", 1), ("3", 2), ("4", 1), ("5", 1)]


def redrive(desk: Desk, id: str) -> None:
    """As the operator's verb does it: parked again at its old position, attempts from 0, the history kept."""
    s = desk.table
    columns = (
        "consumer, topic, keyed, key, position, source, {id}, type, hash, record_log, record_partition, record_offset, "
        "timestamp_ms, record_key, body, headers, history, redrives, dead_letter"
    )
    values = columns.format(id="message_id").replace("redrives, dead_letter", "redrives + 1, id")
    params = {"c": desk.config.number, "id": id}
    desk.sql(
        f"insert into {s('parked')} ({columns.format(id='id')}) select {values} from {s('dead_letters')} "
        "where consumer = :c and message_id = :id returning 1",
        **params,
    )
    desk.sql(f"update {s('inbox')} set state = 'k' where consumer = :c and id = :id returning 1", **params)
    desk.sql(
        f"update {s('dead_letters')} set state = 'redriven' where consumer = :c and message_id = :id returning 1", **params
    )
    now = "clock_timestamp()" if desk.store.dialect.name == "postgresql" else "0"
    true = "true" if desk.store.dialect.name == "postgresql" else "1"
    desk.sql(
        f"insert into {s('blocked_keys')} (consumer, topic, keyed, key, next_at) values (:c, :t, {true}, :k, {now}) "
        f"on conflict (consumer, topic, key, keyed) do update set state = 'retrying', next_at = {now} returning 1",
        c=desk.config.number,
        t=TOPIC,
        k=b"k",
    )


def test_a_redrive_that_fails_again_is_the_same_dead_letter_and_one_that_succeeds_is_done(desk: Desk) -> None:
    broken = failing_once(desk, "1", attempts=1, then="hold")
    assert desk.deliver(desk.record("1", "k"), desk.record("2", "k")) == ["dead", "parked"]
    redrive(desk, "1")
    assert desk.retry_keys() == [("1", "dead")]
    assert desk.rows("message_id, state, redrives", "dead_letters") == [("1", "open", 1)]
    assert desk.rows("state", "blocked_keys") == [("held",)]
    redrive(desk, "1")
    broken[0] = False
    assert desk.retry_keys() == [("1", "processed"), ("2", "processed")]
    assert desk.rows("message_id, state", "dead_letters") == [("1", "done")]
    assert desk.effects() == ["1", "2"]
    assert desk.rows("state", "inbox") == [("p",), ("p",)]
    redrive_of_done = desk.deliver(desk.record("1", "k"))
    assert redrive_of_done == ["duplicate"]


def test_a_parked_message_that_was_done_meanwhile_is_dropped_without_a_run(desk: Desk) -> None:
    broken = failing_once(desk, "1")
    desk.deliver(desk.record("1", "k"), desk.record("2", "k"))
    broken[0] = False
    desk.sql(f"update {desk.table('inbox')} set state = 'x' where consumer = :c and id = '1' returning 1", c=desk.config.number)
    assert desk.retry_keys() == [("1", "duplicate"), ("2", "processed")]
    assert desk.effects() == ["2"]
    assert desk.rows("id", "parked") == desk.rows("state", "blocked_keys") == []


def test_a_letter_that_cannot_be_read_any_more_dies_and_holds_its_key(desk: Desk) -> None:
    failing_once(desk, "1")
    desk.deliver(desk.record("1", "k"), desk.record("2", "k"))
    desk.sql(
        f"update {desk.table('parked')} set body = :b where consumer = :c and id = '1' returning 1",
        c=desk.config.number,
        b=b"{",
    )
    assert (desk.retry_keys(), desk.rows("state", "blocked_keys")) == ([("1", "dead")], [("held",)])
    assert desk.rows("reason, attempts", "dead_letters") == [("undecodable", 1)]


def test_effects_messages_drain_as_well(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if ctx.attempt == 1:
            raise ValueError
        ctx.begin()
        desk.note(ctx)

    desk.declare(handler, effects=True)
    assert desk.deliver(desk.record("1", "k"), desk.record("2", "k")) == ["parked", "parked"]
    assert desk.retry_keys() == [("1", "processed"), ("2", "parked")]
    assert desk.retry_keys() == [("2", "processed")]
    assert desk.effects() == ["1", "2"]


def test_what_dies_has_its_place_before_what_is_parked_behind_it(desk: Desk) -> None:
    """In one transaction, too: a redrive puts it back there. Found by the worker model."""

    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id == "1":
            raise ValueError("no")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=1, then="hold"))
    assert desk.deliver(desk.record("0", "b"), desk.record("1", "a"), desk.record("2", "a")) == ["processed", "dead", "parked"]
    [(died,)] = desk.rows("position", "dead_letters")
    [(behind,)] = desk.rows("position", "parked")
    assert died < behind


@pytest.mark.slow
def test_large_messages_are_read_a_few_at_a_time(desk: Desk) -> None:
    def fails(event: Placed, ctx: Any) -> None:
        raise ValueError

    desk.declare(fails)
    body = b'{"order":"k","filler":"' + b"x" * 3_000_000 + b'"}'
    desk.deliver(*(desk.record(str(n), "k", body=body) for n in range(5)))
    read = desk.run(desk.store.inbox.heads(desk.config.number, KEY, 100))
    assert [stored.id for stored in read] == ["0", "1", "2"]
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert desk.retry_keys() == [(str(n), "processed") for n in range(5)]


@pytest.mark.slow
def test_an_id_that_was_parked_with_two_contents_without_an_inbox_is_a_conflict_with_one(desk: Desk) -> None:
    def fail(event: Any, ctx: Any) -> None:
        raise OSError

    desk.declare(fail, inbox=False)
    assert desk.deliver(desk.record("1"), desk.record("1"), desk.record("1", body=b'{"order":"o1","n":2}')) == ["parked"] * 3
    desk.declare(lambda event, ctx: desk.note(ctx))
    assert sorted(outcome for _, outcome in desk.retry_keys()) == ["conflict", "duplicate", "processed"]
    assert (desk.effects(), desk.rows("reason", "dead_letters"), desk.rows("id", "parked")) == (["1"], [("conflict",)], [])
