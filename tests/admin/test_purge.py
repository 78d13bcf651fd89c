"""Purge: only what is old enough, in small batches, with several at work; downtime does not eat the window."""

import json
import threading
from types import SimpleNamespace

import pytest

from bothends import Service
from bothends.admin import purge as module
from bothends.admin.purge import PurgeStatistics, purge_history, purge_inbox
from bothends.base.config.resolving import resolve
from bothends.engine.repairs.inbox_retention import inbox_cutoff_s
from bothends.stores import Store
from bothends.stores.operations.purge_rows import ServiceRetentionPeriods
from tests.admin.shelf import Shelf
from tests.waiting import HANG_S

DAY_S = 86_400.0


def fill(shelf: Shelf, count: int, *, age_s: float, state: str = "p", prefix: str = "old") -> None:
    """``count`` inbox rows of one age, in one statement."""
    numbers = (
        "select generate_series(1, :count) n"
        if shelf.store.dialect.name == "postgresql"
        else "with recursive g (n) as (select 1 union all select n + 1 from g where n < :count) select n from g"
    )
    shelf.sql(
        f"insert into {{s}}.inbox (consumer, source, id, state, hash, changed_at) "
        f"select :consumer, 'orders', :prefix || n, :state, :hash, {{ago:age_s}} from ({numbers}) made",
        consumer=shelf.consumer(),
        count=count,
        prefix=prefix,
        state=state,
        hash=b"h",
        age_s=age_s,
    )


def left(shelf: Shelf) -> int:
    return int(shelf.one("select count(*) from {s}.inbox"))


def purge(shelf: Shelf, keep_s: float, grace_s: float = 300) -> PurgeStatistics:
    purged = PurgeStatistics()
    purge_inbox(shelf.connection, shelf.admin, shelf.consumer(), "inventory.stock", keep_s, grace_s=grace_s, purged=purged)
    return purged


def test_rows_older_than_the_retention_go(shelf: Shelf) -> None:
    fill(shelf, 1000, age_s=8 * DAY_S)
    fill(shelf, 10, age_s=6 * DAY_S, prefix="young")
    fill(shelf, 1, age_s=400, prefix="busy")
    assert purge(shelf, 7 * DAY_S).rows == {"inbox inventory.stock": 1000}
    assert left(shelf) == 11


def test_parked_dead_and_discarded_messages_pin_their_rows(shelf: Shelf) -> None:
    for state in "kdx":
        fill(shelf, 5, age_s=100 * DAY_S, state=state, prefix=state)
    fill(shelf, 1, age_s=400, prefix="busy")
    purge(shelf, DAY_S)
    assert left(shelf) == 16


def test_downtime_does_not_eat_the_window(shelf: Shelf) -> None:
    """Five minutes of retention, handled ten, ten minutes away: what is redelivered at the start is still known."""
    fill(shelf, 10, age_s=600)
    assert purge(shelf, 300).rows == {"inbox inventory.stock": 0}
    fill(shelf, 3, age_s=0, prefix="after")  # it is back: the first messages do not count yet
    assert purge(shelf, 300).rows == {"inbox inventory.stock": 0}
    assert left(shelf) == 13


def test_the_window_is_counted_from_activity_before_the_grace_period(shelf: Shelf) -> None:
    fill(shelf, 1, age_s=100 * DAY_S)
    fill(shelf, 1, age_s=10 * DAY_S, prefix="b")

    def cutoff_days(grace_days: int) -> float | None:
        found = shelf.run(inbox_cutoff_s(shelf.admin, shelf.consumer(), 30 * DAY_S, grace_days * DAY_S))
        return found and round(found / DAY_S, 1)

    assert [cutoff_days(grace) for grace in (60, 5, 500)] == [130, 40, None]


@pytest.mark.usefixtures("patient")
def test_several_purge_at_once(shelf: Shelf, store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    batches, plain = [], module._batch

    def counted(*arguments: object) -> int:
        batches.append(count := plain(*arguments))
        return count

    monkeypatch.setattr(module, "_batch", counted)
    fill(shelf, 6000, age_s=8 * DAY_S)
    fill(shelf, 1, age_s=400, prefix="busy")
    consumer, results, errors = shelf.consumer(), [], []

    def one() -> None:
        mine, purged = store.connect(), PurgeStatistics()
        try:
            purge_inbox(mine, store.admin, consumer, "x", DAY_S, grace_s=300, purged=purged)
            results.append(purged)
        except Exception as error:
            errors.append(error)
        finally:
            mine.close()

    threads = [threading.Thread(target=one) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(HANG_S)
    purge(shelf, DAY_S)  # what one of them had locked when another came past
    assert errors == []
    assert left(shelf) == 1
    assert (len(results), sum(batches)) == (3, 6000)
    assert max(batches) <= 2_000


def test_batches_grow_while_they_are_quick_and_shrink_when_they_are_slow(shelf: Shelf, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(shelf, 1500, age_s=8 * DAY_S)
    fill(shelf, 1, age_s=400, prefix="busy")
    batches, plain = [], module._batch

    def counted(*arguments: object) -> int:
        batches.append(count := plain(*arguments))
        return count

    monkeypatch.setattr(module, "_batch", counted)
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: 0.5 * max(0, len(batches) - 1)))
    assert purge(shelf, DAY_S).longest_s == 0.5
    assert batches[:5] == [200, 400, 200, 100, 50]


def test_a_purge_stops_when_told(shelf: Shelf) -> None:
    fill(shelf, 1000, age_s=8 * DAY_S)
    fill(shelf, 1, age_s=400, prefix="busy")
    answers = iter([True, False])
    purged = PurgeStatistics()
    purge_inbox(
        shelf.connection,
        shelf.admin,
        shelf.consumer(),
        "x",
        DAY_S,
        grace_s=300,
        purged=purged,
        keep_going=lambda: next(answers),
    )
    assert 0 < left(shelf) < 1001


def test_closed_letters_go_and_their_inbox_rows_stay(shelf: Shelf) -> None:
    states = {"open": "d", "redriven": "k", "done": "p", "discarded": "x"}
    for n, (state, inbox) in enumerate(states.items()):
        number = shelf.letter(f"m{n}", f"k{n}".encode(), inbox=inbox)
        shelf.sql(
            "update {s}.dead_letters set state = :state, changed_at = {ago:age} where id = :id",
            state=state,
            id=number,
            age=100 * DAY_S,
        )
    purge_history(shelf.connection, shelf.admin, 90 * DAY_S, purged=PurgeStatistics())
    assert {row[0] for row in shelf.sql("select state from {s}.dead_letters")} == {"open", "redriven"}
    assert shelf.inbox_state("m3") == "x"
    assert shelf.inbox_state("m2") == "p"


def purge_service(shelf: Shelf, keeps: dict[str, float | None], history_s: float = 90 * DAY_S) -> None:
    retentions = [ServiceRetentionPeriods("inventory", "inventory", history_s, DAY_S)]
    settings = resolve(Service("inventory"), {})
    module.purge(shelf.connection, shelf.admin, keeps, settings, retentions=retentions, purged=PurgeStatistics())


@pytest.mark.parametrize(
    ("keeps", "change", "left"),
    [
        ({"inventory.stock": 7 * DAY_S}, None, [80]),
        ({"inventory.stock": 150 * DAY_S}, None, [80, 100]),
        ({"inventory.stock": None}, None, [80, 100, 200]),
        ({}, None, [80, 100, 200]),
        ({"inventory.stock": 7 * DAY_S}, "seen_at = {ago:stopped_s}", [80, 100]),
        ({"inventory.stock": 7 * DAY_S}, "paused = true", [80, 100, 200]),
    ],
    ids=["short topic", "long topic", "endless topic", "not declared", "stopped", "paused"],
)
def test_an_effect_stays_while_the_broker_can_deliver_its_message(shelf: Shelf, keeps, change, left) -> None:
    for days in (80, 100, 200):
        shelf.sql(
            "insert into {s}.effects (consumer, source, message_id, name, state, key, runs, changed_at) "
            "values (:c, 'orders', :id, 'charge', 'completed', 'k', :days, {ago:age})",
            c=shelf.consumer(),
            id=f"m{days}",
            days=days,
            age=days * DAY_S,
        )
    if change is not None:
        shelf.sql(f"update {{s}}.consumers set {change}", stopped_s=99 * DAY_S)
    purge_service(shelf, keeps)
    assert [days for (days,) in shelf.sql("select runs from {s}.effects order by runs")] == left


def test_an_effect_outlives_its_message(shelf: Shelf) -> None:
    shelf.inbox("m1", "p")
    for id_, state in (("m1", "completed"), ("m2", "completed"), ("m3", "unknown"), ("m4", "completed"), ("m5", "completed")):
        shelf.sql(
            "insert into {s}.effects (consumer, source, message_id, name, state, key, changed_at) "
            "values (:c, 'orders', :id, 'charge', :state, 'k', {ago:age})",
            c=shelf.consumer(),
            id=id_,
            state=state,
            age=100 * DAY_S,
        )
    shelf.letter("m4", inbox=None)
    shelf.sql("update {s}.dead_letters set state = 'discarded' where id = :id", id=shelf.letter("m5", inbox=None))
    purge_service(shelf, {"inventory.stock": DAY_S})
    assert {row[0] for row in shelf.sql("select message_id from {s}.effects")} == {"m1", "m3", "m4", "m5"}


def test_an_effect_stays_while_its_message_is_unsettled_without_an_inbox_row(shelf: Shelf) -> None:
    """A message has none if its consumer has no inbox, or if its worker was killed. Its next run would make the call again."""
    for id_ in ("parked", "killed", "settled"):
        shelf.sql(
            "insert into {s}.effects (consumer, source, message_id, name, state, key, changed_at) "
            "values (:c, 'orders', :id, 'charge', 'completed', 'k', {ago:age})",
            c=shelf.consumer(),
            id=id_,
            age=2 * DAY_S,
        )
    shelf.parked("parked")
    shelf.sql("delete from {s}.inbox")
    shelf.sql(
        "insert into {s}.runs (consumer, worker, backend_pid, messages) values (:c, 'w1', 0, :messages)",
        c=shelf.consumer(),
        messages='[["orders", "killed"], ["billing", "settled"]]',
    )
    purge_service(shelf, {"inventory.stock": DAY_S}, DAY_S)
    assert {row[0] for row in shelf.sql("select message_id from {s}.effects")} == {"parked", "killed"}


def test_start_markers_are_not_searched_for_each_effect(shelf: Shelf) -> None:
    """With the markers of 32 full batches, 200 effects took seconds, for which SQLite's writers waited."""
    for n in range(200):
        shelf.sql(
            "insert into {s}.effects (consumer, source, message_id, name, state, key, changed_at) "
            "values (:c, 'orders', :id, 'charge', 'completed', 'k', {ago:age})",
            c=shelf.consumer(),
            id=f"old{n}",
            age=2 * DAY_S,
        )
    shelf.sql(
        "insert into {s}.runs (consumer, worker, backend_pid, messages) values (:c, 'w1', 0, :messages)",
        c=shelf.consumer(),
        messages=json.dumps([["orders", f"new{n}"] for n in range(1000)]),
    )
    thousands_of_steps: list[None] = []
    if shelf.store.dialect.name == "sqlite":
        shelf.connection.driver.set_progress_handler(lambda: thousands_of_steps.append(None), 1000)
    module.purge_calls(shelf.connection, shelf.admin, {shelf.consumer(): DAY_S}, DAY_S, purged=PurgeStatistics())
    assert not shelf.sql("select 1 from {s}.effects")
    assert len(thousands_of_steps) < 200


def test_old_audit_rows_go(shelf: Shelf) -> None:
    for age_s in (100 * DAY_S, 99 * DAY_S, 1.0):
        shelf.sql("insert into {s}.audit (by, verb, target, at) values ('anna', 'x', 'y', {ago:age})", age=age_s)
    purged = PurgeStatistics()
    purge_history(shelf.connection, shelf.admin, 90 * DAY_S, purged=purged)
    assert purged.rows["audit"] == 2
    assert len(shelf.audits()) == 1
