"""Finds the waiting messages that are *not begun*: no run of them is in progress, and none can have had an effect."""

import json
from collections.abc import Collection, Iterable
from typing import NamedTuple

from bothends.core.begun import history_has_run
from bothends.stores import Store
from bothends.stores.on_dead import RESERVED_NAMES
from bothends.stores.steps import Steps

Name = tuple[str, str]


class WaitingMessageRunHistory(NamedTuple):
    """An unfinished message, with the columns of its row in ``parked`` that show whether it has run. The defaults describe a
    message without such a row."""

    name: Name
    history: str = "[]"
    crashes: int = 0
    redrives: int = 0

    @property
    def has_run(self) -> bool:
        """Whether the message's crashes, redrives or failure history show that its handler has been called."""
        return bool(self.crashes or self.redrives or history_has_run(self.history))


def select_not_begun(store: Store, consumer: int, messages: Iterable[WaitingMessageRunHistory]) -> Steps[set[Name]]:
    """Returns the (source, id) of those ``messages`` that have never started: no run is in progress, and none can have had an
    effect. Runs in or outside a transaction.

    A run commits its start marker before it begins, and deletes it when it stores its outcome. So a caller that does not own
    the messages must lock their keys before it reads their rows, or it could miss a run that ends in between. Voided markers
    count too, since their runs are in no history.
    """
    names = {message.name for message in messages if not message.has_run}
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
    """Increments the run count of each of these saga steps that is not withdrawn, and returns the steps that it counted. A run
    whose message goes back to the broker leaves no other trace. Runs outside a transaction."""
    return _write_steps(store, consumer, names, "'step', 1", "runs = e.runs + 1 where e.key <> 'missed'")


def uncount_runs(store: Store, consumer: int, names: Collection[Name]) -> Steps[set[Name]]:
    """Undoes one ``count_runs`` for saga steps that were not called after all, or have raised ``NotSent``. Runs outside a
    transaction."""
    return _write_steps(store, consumer, names, "'step', 0", "runs = e.runs - 1")


def record_withdrawals(store: Store, consumer: int, names: Collection[Name]) -> Steps[set[Name]]:
    """Marks each of these saga steps as withdrawn unless a run of it was counted, and returns the withdrawn steps. Runs outside
    a transaction."""
    return _write_steps(store, consumer, names, "'missed', 0", "key = 'missed' where e.runs = 0")


def _write_steps(store: Store, consumer: int, names: Collection[Name], key_and_runs: str, update: str) -> Steps[set[Name]]:
    """Inserts a bookkeeping row into ``effects`` for each saga step, or applies ``update`` to the existing row. Returns the
    steps whose row was written."""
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
