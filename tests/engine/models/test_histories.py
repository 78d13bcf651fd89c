"""Histories that chance hardly finds, and that no single process shows."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest

from bothends.features.lost_events.resend_selection import ResendCriteria
from bothends.stores.sqlite.inbox import SqliteInbox
from tests.engine.models.brokers import Mood
from tests.engine.models.mutants import OF_HISTORIES
from tests.engine.models.relays import Relays
from tests.engine.models.resends import Resends
from tests.engine.models.several import KEYS, LEASE_S, After
from tests.engine.models.simulation import Process
from tests.engine.models.workers import ATTEMPTS, GROUP, PARTITIONS, Workers
from tests.explorer.mutants import MUTANTS


def leases(model: Workers, key: str | None = None) -> list[tuple[str, int, bool, str]]:
    """(key, epoch, whether it is leased, the last key retry) of keys that wait."""
    rows = model.ground.rows("select key, epoch, lease_until is not null, worker from bothends_blocked_keys order by key")
    return [(bytes(name).decode(), *rest) for name, *rest in rows if key is None or bytes(name).decode() == key]


def key_retry_of_anothers(model: Workers) -> tuple[str, Process] | None:
    """A key that is leased by a worker that has not its partition: of new messages others hear."""
    claims = model.log.claims(GROUP)
    for key, _, leased, name in leases(model):
        if leased and claims.get(zlib.crc32(key.encode()) % PARTITIONS) != name:
            return key, model.simulation.processes[name]
    return None


def go_on(model: Workers, until: Callable[[], Any], only: Process | None = None) -> None:
    for _ in range(4_000):
        if until():
            return
        for process in [only] if only is not None else model.moving:
            process.step(1)
    raise AssertionError("it does not come to that")


def with_a_key_retry_of_anothers() -> Workers:
    """Returns two workers of which one drains what came in at the other. Not every seed leads there."""
    for seed in range(40):
        with ExitStack() as stack:
            model = Workers()
            stack.callback(model.teardown)
            model.begin(seed=seed, then="pass", batch=100, slots=1, workers=2, if_unknown="", events=[])
            model.send(KEYS[seed % len(KEYS)], fails=1, doomed=False)
            go_on(model, lambda model=model: key_retry_of_anothers(model) or model.ground.rows("select 1 from model_effects"))
            if key_retry_of_anothers(model):
                stack.pop_all()
                return model
    raise AssertionError("no worker drains what came in at another")


def late_key_retry() -> None:
    """A key retry is frozen with its key's head, which others run; the key is free, waits again for another message, and
    its new lease has the old number, as after a clock was set back. Only the inbox row says then that the head is done."""
    model = with_a_key_retry_of_anothers()
    try:
        key, late = key_retry_of_anothers(model) or ("", None)
        # Freeze it just before it writes its start marker, since the takeover of a marker would stop its commit too.
        with patch.object(SqliteInbox, "mark_start", autospec=True, side_effect=SqliteInbox.mark_start) as mark_start:
            go_on(model, lambda: mark_start.called, only=late)
        assert not late.writes
        [(_, old, _, _)] = leases(model, key)
        model.frozen.add(late.name)
        model.forward(LEASE_S + 1.0)
        go_on(model, lambda: not leases(model))
        model.send(key, fails=2, doomed=False)
        go_on(
            model,
            lambda: (
                any(epoch and not leased for _, epoch, leased, _ in leases(model, key))
                and not any(process.writes for process in model.moving)
            ),
        )
        model.ground.rows("update bothends_blocked_keys set epoch = :old returning 1", old=old)
        model.frozen.discard(late.name)
        late.step(300)
    finally:
        model.teardown()


@pytest.mark.slow
def test_the_head_runs_once() -> None:
    late_key_retry()


def dead_head() -> None:
    """The head is dead and its key held; nothing runs behind it when the key retry's lease is over."""
    model = Workers()
    try:
        model.begin(seed=0, then="hold", batch=100, slots=1, workers=1, if_unknown="", events=[])
        model.send("k1", fails=2 * ATTEMPTS, doomed=False)
        model.send("k1", fails=0, doomed=False)
        go_on(model, lambda: model.ground.rows("select 1 from bothends_dead_letters"))
        model.forward(LEASE_S + 1.0)
        model.running[0].step(400)
        model.check()
    finally:
        model.teardown()


def test_a_key_stays_held_when_the_lease_is_over() -> None:
    dead_head()


def relay_comes() -> None:
    """Another relay gets lanes of the first one, which has records on their way: these have to be settled before."""
    model = Relays()
    try:
        model.begin(seed=0, then="hold", batch=2, relays=1, events=[])
        model.after(After([], 1.5, 20, 8))
        model.broker.mood = Mood.SLOW
        model.after(After([(key, 0) for key in KEYS], 0.0, 20, 8))
        model.start()
        model.after(After([], 1.5, 20, 8))
        model.broker.mood = Mood.PROMPT
        model.after(After([], 0.0, 20, 8))
        model.promises()
    finally:
        model.teardown()


def test_lanes_change_hands_when_their_records_are_settled() -> None:
    relay_comes()


def second_key_waits() -> None:
    """While one key waits something of another is published; then that one has to wait too."""
    model = Relays()
    try:
        model.begin(seed=0, then="hold", batch=2, relays=1, events=[])
        for key, is_refused in (("k1", True), ("k2", False), ("k2", True), ("k2", False)):
            if is_refused:
                model.broker.refused.add(len(model.events) + 1)
            model.after(After([(key, 0)], 0.0, 20, 8))
        model.promises()
    finally:
        model.teardown()


def test_a_key_that_was_free_waits_behind_its_refused_event() -> None:
    second_key_waits()


def copy_follows_an_event_in_flight() -> None:
    """The broker has a later event of the key, and has not said so yet."""
    model = Resends()
    try:
        model.begin(seed=0, then="hold", batch=16, relays=1, events=[(KEYS[0], 0)])
        model.after(After([], 0.0, 30, 8))
        model.broker.mood = Mood.DEAF
        model.resend(ResendCriteria("model"), After([(KEYS[0], 0)], 0.0, 20, 8), After([], 0.0, 20, 8), first=False)
        [publisher] = model.broker.publishers
        publisher.arrive(2)
        assert sum(map(len, model.log.all("model.a"))) == 3
        model.promises()
    finally:
        model.teardown()


def test_a_resent_event_names_a_later_one_that_is_not_confirmed_yet() -> None:
    copy_follows_an_event_in_flight()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "history", "said"),
    [
        ("a copy does not name the events in flight", copy_follows_an_event_in_flight, "could run after"),
        ("lanes are given up with batches in flight", relay_comes, "marks lane"),
        ("a key that was free stays free", second_key_waits, "was published before"),
        ("the key retry does not look whether it is done", late_key_retry, "took effect twice"),
        ("a failed head keeps its lease", dead_head, "took effect before"),
    ],
)
def test_each_history_catches_its_mutant(
    name: str, history: Callable[[], None], said: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (mutant,) = [one for one in [*MUTANTS, *OF_HISTORIES] if one.name == name]
    plain = getattr(mutant.owner, mutant.attribute, None)
    monkeypatch.setattr(mutant.owner, mutant.attribute, mutant.replace(plain), raising=False)
    with pytest.raises(AssertionError, match=said):
        history()
