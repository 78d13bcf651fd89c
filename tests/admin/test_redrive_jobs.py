"""Redrive jobs: what was seen is redriven once, whoever presses, discards or dies meanwhile."""

import os
import signal
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from typing import Any

import pytest

from bothends.admin import purge
from bothends.admin.causes import causes
from bothends.admin.dead_letters import letters, seen_now
from bothends.brokers import open_broker
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter, discard
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.engine.repairs.redrive import decision, redrive
from bothends.engine.repairs.redrive_jobs import advance, cancel, job, jobs, start
from bothends.errors import ConfigError, Permanent
from bothends.stores.transactions import in_transaction
from tests.admin.shelf import Shelf
from tests.engine.worker.conftest import TOPIC, Desk, Placed, prepared
from tests.engine.worker.working import working
from tests.waiting import HANG_S, until

ANNA = AuditActor("anna", "mended")
LETTERS = int(os.environ.get("BOTHENDS_TEST_LETTERS", "400"))
KILLED = """
import itertools, os, signal, sys
from bothends.engine.repairs import redrive_jobs
from bothends.stores import open_store

store, redrive, calls = open_store(sys.argv[1]), redrive_jobs.redrive, itertools.count()
def dying(*arguments):
    if next(calls) == int(sys.argv[3]):
        os.kill(os.getpid(), signal.SIGKILL)
    return redrive(*arguments)
redrive_jobs.redrive, redrive_jobs.WAITING_MAX, redrive_jobs._FROZEN_S = dying, 100_000, 3600
list(redrive_jobs.follow(store.connect(), store.admin, int(sys.argv[2]), patience_s=3600))
"""


def step(shelf: Shelf, number: int, names: str) -> tuple[Any, ...]:
    found = advance(shelf.connection, shelf.admin, number)
    return tuple(found[name] for name in names.split())


def end_as(shelf: Shelf, state: str) -> None:
    shelf.sql("update {s}.dead_letters set state = :state where state = 'redriven'", state=state)


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_retry_all_pressed_twice(shelf: Shelf) -> None:
    admin, mended, before_kill = shelf.admin, False, LETTERS * 3 // 8

    def handle(event: Placed, ctx: Any) -> None:
        if not mended:
            raise Permanent("no shelf")
        desk.note(ctx)

    def die(first: int, count: int) -> None:
        for low in range(first, first + count, 50):
            assert set(desk.deliver(*(desk.record(f"m{n}", f"o{n}") for n in range(low, low + 50)))) == {"dead"}

    def press(_: object = None) -> int:
        with closing(shelf.store.connect()) as connection:
            return in_transaction(connection, lambda: start(admin, wanted, ANNA))

    with closing(Desk(prepared(shelf.store.url))) as desk, closing(open_broker(f"memory://{uuid.uuid4().hex}")) as broker:
        desk.declare(handle)
        broker.create_topic(TOPIC, 2)
        die(0, LETTERS)
        [cause] = shelf.run(causes(admin))
        assert cause["place"].endswith("in handle")
        wanted = DeadLetterFilter(consumer=cause["consumer"], fingerprint=cause["fingerprint"], seen=shelf.run(seen_now(admin)))
        die(LETTERS, 50)
        with ThreadPoolExecutor(2) as pool:
            (number,) = set(pool.map(press, range(2)))
        child = subprocess.run(
            [sys.executable, "-c", KILLED, shelf.store.url, str(number), str(before_kill + 25)], check=False, timeout=HANG_S
        )
        assert (child.returncode, shelf.run(job(admin, number))["redriven"]) == (-signal.SIGKILL, before_kill)
        for letter in shelf.run(letters(admin, wanted, limit=LETTERS))[-10:]:
            shelf.run(discard(admin, letter.id, AuditActor("ben")))
        assert press() == number
        mended = True
        shelf.sql("update {s}.redrive_jobs set next_at = {now}")  # the time for which the killed process keeps it is over
        with working(desk, broker), working(desk, broker):
            until(lambda: desk.run(job(admin, number))["state"] == "finished", said=lambda: desk.run(jobs(admin)))
        assert sorted(desk.effects()) == sorted(f"m{n}" for n in range(LETTERS - 10))
    assert press() == number
    [found] = shelf.run(jobs(admin))
    assert (found["total"], found["done"], found["skipped"]) == (LETTERS, LETTERS - 10, 10)
    assert [one["count"] for one in shelf.run(causes(admin))] == [50]
    assert shelf.one("select count(*) from {s}.audit where by = 'anna'") == 1 + LETTERS - 10


def test_what_has_died_again_since_is_not_run_again(shelf: Shelf) -> None:
    first, _ = shelf.letter("m1"), shelf.letter("m2")
    wanted = DeadLetterFilter(seen=shelf.run(seen_now(shelf.admin)))
    number = shelf.run(start(shelf.admin, wanted, ANNA))
    shelf.run(redrive(shelf.admin, first, AuditActor("ben")))
    until(lambda: shelf.run(seen_now(shelf.admin)) > wanted.seen)
    shelf.sql("update {s}.dead_letters set state = 'open', changed_at = {now} where id = :id", id=first)
    other = shelf.run(start(shelf.admin, replace(wanted, consumer="inventory.stock"), ANNA))
    assert step(shelf, number, "total skipped waiting") == (2, 1, 1)
    assert step(shelf, other, "total skipped state") == (1, 1, "finished")


def test_a_job_begins_small_and_stops_after_failures(shelf: Shelf) -> None:
    shelf.many_letters(40)
    number = shelf.run(start(shelf.admin, DeadLetterFilter(), ANNA, stop_after_failures=3, most=30))
    assert [step(shelf, number, "waiting left") for _ in range(2)] == [(3, 27)] * 2
    end_as(shelf, "done")
    assert step(shelf, number, "done waiting") == (3, 6)
    end_as(shelf, "open")
    assert step(shelf, number, "state failed_again waiting left") == ("stopped", 6, 0, 21)


def test_rate_cancel_and_purge(shelf: Shelf) -> None:
    shelf.many_letters(5)
    number = shelf.run(start(shelf.admin, DeadLetterFilter(), ANNA, rate=0.001))
    assert [step(shelf, number, "waiting") for _ in range(2)] == [(1,)] * 2
    shelf.sql("update {s}.redrive_jobs set paced = paced - 86400, next_at = {ago:day_s}", day_s=86_400)
    assert shelf.run(job(shelf.admin, number))["unattended"]
    assert step(shelf, number, "waiting") == (2,)  # time without a worker is not made up for
    assert [shelf.run(cancel(shelf.admin, number, ANNA)) for _ in range(2)] == [True, False]
    shelf.sql("update {s}.redrive_jobs set rate = null")
    purge.purge_history(shelf.connection, shelf.admin, -1, purged=purge.PurgeStatistics())
    end_as(shelf, "done")
    assert step(shelf, number, "state done left") == ("cancelled", 2, 3)
    assert shelf.one("select count(*) from {s}.redrive_letters") == 0
    assert [len(shelf.run(jobs(shelf.admin, prefixes=[prefix]))) for prefix in ("inventory.", "other.")] == [1, 0]
    purge.purge_history(shelf.connection, shelf.admin, -1, purged=purge.PurgeStatistics())
    with pytest.raises(OperatorTargetNotFound):
        shelf.run(cancel(shelf.admin, number, ANNA))
    with pytest.raises(ConfigError, match="rate"):
        shelf.run(start(shelf.admin, DeadLetterFilter(), ANNA, rate=float("nan")))


def test_a_job_waits_for_workers_but_not_for_itself(shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redrive_jobs, "WAITING_MAX", 1)
    shelf.letter("passed")
    shelf.letter("holds")
    shelf.block()
    shelf.letter("other", b"k2")
    number = shelf.run(start(shelf.admin, DeadLetterFilter(), ANNA))
    assert [step(shelf, number, "waiting") for _ in range(3)] == [(1,), (2,), (2,)]
    assert (shelf.waiting(), shelf.key_state()) == (["passed", "holds"], ("retrying", True))


def test_a_refused_letter_keeps_no_decision_and_stops_no_other(shelf: Shelf) -> None:
    for id_, names in (("m1", ["charge"]), ("m2", ["charge", "mail"])):
        shelf.letter(id_, id_.encode(), reason="outcome_unknown")
        for name in names:
            shelf.sql(
                "insert into {s}.effects (consumer, message_id, source, name, state, key) "
                "values (:consumer, :id, 'orders', :name, 'unknown', 'k')",
                consumer=shelf.consumer(),
                id=id_,
                name=name,
            )
    made = {one.name: one for one in map(decision, ['charge=done:{"a":"="}', "mail=repeat"])}
    assert step(shelf, shelf.run(start(shelf.admin, DeadLetterFilter(), ANNA, decisions=made)), "refused waiting") == (1, 1)
    assert shelf.sql("select state, result from {s}.effects order by message_id, name") == [
        ("unknown", None),
        ("completed", b'{"a":"="}'),
        ("not_sent", None),
    ]


def test_a_dead_letter_from_before_the_clock_was_set_back_is_redriven(shelf: Shelf) -> None:
    shelf.letter()
    shelf.sql("update {s}.dead_letters set changed_at = {in:day_s}", day_s=86_400.0)
    number = shelf.run(start(shelf.admin, DeadLetterFilter(seen=shelf.run(seen_now(shelf.admin))), ANNA))
    assert step(shelf, number, "total waiting") == (1, 1)
