"""Stores in the table ``meta`` the last record that a broker has confirmed to each relay, so that ``status`` can determine
whether a failover of the broker has lost events. One record is enough, since a server loses only the end of what it has
written."""

from collections.abc import Sequence
from typing import Literal, NamedTuple, Protocol, runtime_checkable

from bothends.stores import dated_rows, meta
from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Steps

KEPT_S = 7 * 86_400.0
_ROWS_MAX = 1_000

Fate = Literal["no_failover", "kept", "lost"]


class BrokerPublishReceipt(NamedTuple):
    """The position of the last record that a broker has confirmed to a relay."""

    history: str
    """An identifier that changes with each failover or restore of the broker."""
    topic: str
    partition: int
    log: str
    """The topic's id."""
    end: int
    """The offset after the confirmed record."""


class StoredPublishReceipt(NamedTuple):
    row: str
    receipt: BrokerPublishReceipt
    final: bool
    """False while the relay is publishing, or if it was killed while publishing: the broker may then have confirmed later
    records."""
    at_s: float
    age_s: float


@runtime_checkable
class BrokerWithFailoverCheck(Protocol):
    """A broker that can check, after a failover, whether it still has a record that it confirmed earlier."""

    def add_outbox(self, database_url: str) -> bool:
        """Registers that a relay publishes the outbox of this database. Returns whether that relay should store receipts. It
        need not if the topics are in the same database, because a failover then rolls its cursor back too, and it publishes the
        events again."""

    def receipt(self) -> BrokerPublishReceipt | None:
        """Returns the position of the last record that the broker has confirmed to this object's publishers, or None. Does no
        I/O."""

    def fate(self, receipt: BrokerPublishReceipt) -> Fate:
        """Returns whether the broker has had a failover since ``receipt``, and if so whether it has kept or lost that record. A
        record of another broker or of a deleted topic counts as ``no_failover``. Raises PublishError."""


def store(texts: SqlBuilder, relay: str, receipt: BrokerPublishReceipt, *, final: bool) -> Steps[None]:
    """Stores the last record that the broker has confirmed to ``relay``, replacing the relay's earlier receipt from the same
    broker history."""
    yield from dated_rows.write(texts, f"{meta.RECEIPT}{relay}:{receipt.history}", [receipt, final])


def stored(texts: SqlBuilder) -> Steps[list[StoredPublishReceipt]]:
    """Returns the stored receipts of all relays, each the last record that the broker confirmed, the latest first."""
    rows = yield from dated_rows.read(texts, meta.RECEIPT, _ROWS_MAX)
    return [
        StoredPublishReceipt(row, BrokerPublishReceipt(*receipt), final, at_s, age_s)
        for row, (receipt, final, *_), at_s, age_s in rows
    ]


def remove(texts: SqlBuilder, receipts: Sequence[StoredPublishReceipt]) -> Steps[None]:
    for receipt in receipts:
        yield texts.change("delete from {s}.meta where name = :name", name=receipt.row)
