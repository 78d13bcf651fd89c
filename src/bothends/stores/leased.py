"""Renews all that one worker has leased, by the worker's name. Its supervisor does this while the worker cannot."""

from __future__ import annotations

from bothends.stores.contract import Store
from bothends.stores.steps import Steps

__all__ = ["renew_all"]

_LEASED = (
    ("blocked_keys", "consumer, topic, key, keyed", "lease_until is not null"),
    ("effects", "consumer, source, message_id, name", "state = 'in_progress'"),
)
"""Table, key, and the condition of its index on ``worker``."""


def renew_all(store: Store, worker: str, lease_s: float) -> Steps[None]:
    """Alone. Renews the worker's sessions, its leases of keys, and its calls of ``ctx.once``. Waits for no row: nobody can take
    one that is locked. A lease that ended more than ``lease_s`` ago stays so, since the worker has given it up."""
    texts = store.admin
    yield from store.sessions.renew_all(worker)
    for table, key, leased in _LEASED:
        yield texts.change(
            f"update {{s}}.{table} set lease_until = {{lease:lease_s}} where ({key}) in (select {key} from {{s}}.{table} "
            f"where worker = :worker and {leased} and lease_until > {{lease:before_s}} {{skip}})",
            worker=worker,
            lease_s=float(lease_s),
            before_s=-float(lease_s),
            **texts.lease_clock(),
        )
