"""Parks the messages of a consumer without an inbox, which may be repeats."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from bothends.core.states import InboxState
from bothends.stores.contract import Store
from bothends.stores.rows import StoredMessage
from bothends.stores.steps import Steps

__all__ = ["park"]


def park(
    store: Store, consumer: int, messages: Sequence[StoredMessage], hashes: Mapping[tuple[str, str], bytes]
) -> Steps[None]:
    """Inside. ``hashes`` are those of the messages with an id, by source and id. The inbox rows that an earlier release has
    left of them stay as they are, so that a later release with an inbox drops them."""
    known = (yield from store.inbox.known(consumer, list(hashes))) if hashes else {}
    yield from store.inbox.park(consumer, messages, ())
    for state in sorted({row.state for row in known.values()} - {InboxState.PARKED.value}):
        if names := [name for name, row in known.items() if (row.state, row.hash) == (state, hashes[name])]:
            yield store.admin.change(
                "update {s}.inbox set state = :state where consumer = :consumer and (id, source) in {names}",
                consumer=consumer,
                state=state,
                **store.admin.names(names),
            )
