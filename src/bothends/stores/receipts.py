"""Keeps in the table ``meta`` what a broker has last confirmed to each relay, so that ``status`` can tell whether a failover of
the broker has lost events. One record is enough, since a server loses only the end of what it has written."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal, NamedTuple, Protocol, runtime_checkable

from bothends.stores import dated_rows, meta
from bothends.stores.dialect import SqlTexts
from bothends.stores.steps import Steps

__all__ = ["KEPT_S", "Fate", "GivesReceipts", "Receipt", "StoredReceipt", "remove", "store", "stored"]

KEPT_S = 7 * 86_400.0
_ROWS_MAX = 1_000

Fate = Literal["no_failover", "kept", "lost"]


class Receipt(NamedTuple):
    history: str
    """Changes with each failover or restore of the broker."""
    topic: str
    partition: int
    log: str
    """The topic's id."""
    end: int
    """The offset behind the confirmed record."""


class StoredReceipt(NamedTuple):
    row: str
    receipt: Receipt
    final: bool
    """False while its relay publishes, and after it was killed then: the broker may have confirmed later records."""
    at_s: float
    age_s: float


@runtime_checkable
class GivesReceipts(Protocol):
    """A broker that can tell after a failover whether it still has a record."""

    def add_outbox(self, database_url: str) -> bool:
        """Notes that a relay publishes that database's outbox. Returns whether it needs receipts: not if the database goes back
        together with the topics, and so publishes them again."""

    def receipt(self) -> Receipt | None:
        """Returns the latest one of this object's publishers. Asks the broker nothing."""

    def fate(self, receipt: Receipt) -> Fate:
        """Raises PublishError. A record of another broker or of a deleted topic has had no failover."""


def store(texts: SqlTexts, relay: str, receipt: Receipt, *, final: bool) -> Steps[None]:
    """Stores a receipt with the database's time, in place of the relay's last one of the same history."""
    yield from dated_rows.write(texts, f"{meta.RECEIPT}{relay}:{receipt.history}", [receipt, final])


def stored(texts: SqlTexts) -> Steps[list[StoredReceipt]]:
    """Returns the receipts, the latest first."""
    found = yield from dated_rows.read(texts, meta.RECEIPT, _ROWS_MAX)
    return [StoredReceipt(row, Receipt(*receipt), final, at_s, age_s) for row, (receipt, final, *_), at_s, age_s in found]


def remove(texts: SqlTexts, receipts: Sequence[StoredReceipt]) -> Steps[None]:
    for one in receipts:
        yield texts.change("delete from {s}.meta where name = :name", name=one.row)
