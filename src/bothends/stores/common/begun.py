"""Finds the waiting messages that are *not begun*: no run of them is in progress, and none can have had an effect."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from typing import NamedTuple

from bothends.core.begun import history_has_run
from bothends.stores import Store
from bothends.stores.on_dead import RESERVED_NAMES
from bothends.stores.steps import Steps

__all__ = ["WaitingMessage", "count_runs", "record_withdrawals", "select_not_begun", "uncount_runs"]

Name = tuple[str, str]


class WaitingMessage(NamedTuple):
    """A message that is not settled, with the columns of its row in ``parked``. The defaults describe one that has no row."""

    name: Name
    history: str = "[]"
    crashes: int = 0
    redrives: int = 0

    @property
    def has_run(self) -> bool:
        """Whether these columns alone show that it has begun."""
        return bool(self.crashes or self.redrives or history_has_run(self.history))


def select_not_begun(store: Store, consumer: int, messages: Iterable[WaitingMessage]) -> Steps[set[Name]]:
    """Alone or inside. Returns the names of those messages that are not begun.

    A run commits its start marker before it begins, and deletes it when it stores its outcome. So a caller that does not
    own the messages must lock their keys before it reads their rows, or it could miss a run that ends in between.
    Voided markers count too, since their runs are in no history."""
    names = {one.name for one in messages if not one.has_run}
    if names:
        marked = yield store.admin.sql("select messages from {s}.runs where consumer = :consumer", consumer=consumer)
        names -= {(source, id) for (messages,) in marked.rows for source, id in json.loads(messages)}
    if names:
        called = yield store.admin.sql(
            "select source, message_id from {s}.effects where consumer = :consumer and message_id {text:ids} "
            "and ((state <> 'not_sent' or decided_by = 'repeat') and not (name {text:reserved}) "
            "or name = '(deadline)' and key = 'step' and runs > 0)",
            consumer=consumer,
            ids=store.admin.values({id for _, id in names}),
            reserved=store.admin.values(RESERVED_NAMES),
        )
        names -= {(source, id) for source, id in called.rows}
    return names


def count_runs(store: Store, consumer: int, names: Collection[Name]) -> Steps[set[Name]]:
    """Alone. Counts a run of each of these saga steps that is not withdrawn, and returns those. A run whose message goes back
    to the broker leaves no other trace."""
    return _write_steps(store, consumer, names, "'step', 1", "runs = e.runs + 1 where e.key <> 'missed'")


def uncount_runs(store: Store, consumer: int, names: Collection[Name]) -> Steps[set[Name]]:
    """Alone. Takes back one ``count_runs`` for steps that were not called after all, or have raised ``NotSent``."""
    return _write_steps(store, consumer, names, "'step', 0", "runs = e.runs - 1")


def record_withdrawals(store: Store, consumer: int, names: Collection[Name]) -> Steps[set[Name]]:
    """Alone. Marks each of these saga steps as withdrawn unless it has a counted run, and returns those."""
    return _write_steps(store, consumer, names, "'missed', 0", "key = 'missed' where e.runs = 0")


def _write_steps(store: Store, consumer: int, names: Collection[Name], key_and_runs: str, update: str) -> Steps[set[Name]]:
    """Inserts each step's row among its outside calls, or applies ``update`` to it. Returns the steps that were written."""
    if not names:
        return set()
    written = yield from store.admin.upsert(
        "insert into {s}.effects as e (consumer, source, message_id, name, state, key, runs) "
        f"select :consumer, m.source, m.id, '(deadline)', 'completed', {key_and_runs} from {{pairs: :names}} m where true",
        unique="consumer, message_id, source, name",
        update=update,
        returning="source, message_id",
        consumer=consumer,
        names=json.dumps(sorted(names)),
    )
    return {(source, id) for source, id in written.rows}
