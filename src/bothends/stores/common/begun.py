"""Finds the waiting messages that are *not begun*: no run of them is in progress, and none can have had an effect."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from bothends.core.begun import history_has_run
from bothends.stores import Store
from bothends.stores.on_dead import RESERVED_NAMES
from bothends.stores.steps import Steps

__all__ = ["WaitingMessage", "select_not_begun"]

Name = tuple[str, str]


class WaitingMessage(NamedTuple):
    """A message that is not settled, with the columns of its row in ``parked``. The defaults describe one that has no row."""

    name: Name
    history: str = "[]"
    crashes: int = 0
    redrives: int = 0


def select_not_begun(store: Store, consumer: int, messages: Iterable[WaitingMessage]) -> Steps[set[Name]]:
    """Alone or inside. Returns the names of those messages that are not begun.

    A run commits its start marker before it begins, and deletes it when it stores its outcome. So a caller that does not
    own the messages must lock their keys before it reads their rows, or it could miss a run that ends in between."""
    names = {one.name for one in messages if not (one.crashes or one.redrives or history_has_run(one.history))}
    if names:
        names -= {name for marker in (yield from store.running.begun([consumer])) for name in marker.names}
    if names:
        called = yield store.admin.sql(
            "select source, message_id from {s}.effects where consumer = :consumer and message_id {text:ids} "
            "and (state <> 'not_sent' or decided_by = 'repeat') and not (name {text:reserved})",
            consumer=consumer,
            ids=store.admin.values({id for _, id in names}),
            reserved=store.admin.values(RESERVED_NAMES),
        )
        names -= {(source, id) for source, id in called.rows}
    return names
