"""Renews all leases of one worker, by the worker's name. Its supervisor process does this while the worker cannot."""

from bothends.stores.contract import Store
from bothends.stores.steps import Steps

_LEASED = (
    ("blocked_keys", "consumer, topic, key, keyed", "lease_until is not null"),
    ("effects", "consumer, source, message_id, name", "state = 'in_progress'"),
)
"""For each table with leases: its name, its key columns, and the condition of its partial index on ``worker``."""


def renew_all(store: Store, worker: str, lease_s: float) -> Steps[None]:
    """Renews a worker's session heartbeats, its leases on blocked keys, and its ``ctx.once`` calls in progress. Skips locked
    rows, which nobody can take meanwhile. A lease that expired more than ``lease_s`` ago is not renewed, since the worker has
    given it up. Runs outside a transaction."""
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
