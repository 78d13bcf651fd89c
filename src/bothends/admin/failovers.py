"""Asks a broker whether it still has the records that it has last confirmed to the relays of an outbox."""

from __future__ import annotations

from datetime import UTC, datetime

from bothends.admin.console import Console, Database
from bothends.admin.health import HealthFinding, unreachable
from bothends.errors import ConfigError, PublishError
from bothends.service import Service
from bothends.stores import receipts
from bothends.stores.receipts import KEPT_S, GivesReceipts
from bothends.stores.troubles import Trouble

__all__ = ["losses"]


def losses(console: Console, service: Service, database: Database, unknown: list[HealthFinding]) -> list[Trouble]:
    """Returns a trouble if a failover has lost events of the last seven days, or may have. Adds to ``unknown`` if the broker
    does not tell."""
    stored = [one for one in database.ask(receipts.stored(database.store.admin)) if one.age_s < KEPT_S]
    try:
        if not stored or not isinstance(broker := console.broker(service), GivesReceipts):
            return []
        console.answering_broker(service)
        fates = [(one, broker.fate(one.receipt)) for one in stored]
    except (ConfigError, PublishError) as error:
        unknown.append(unreachable(f"outbox {service.name}", f"it is unknown whether the broker has kept its events: {error}"))
        return []
    lost = [one for one, fate in fates if fate == "lost"]
    if not (found := lost or [one for one, fate in fates if fate == "kept" and not one.final]):
        return []
    at = datetime.fromtimestamp(found[0].at_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    what = (
        f"has lost the last events that were published before {at}"
        if lost
        else f"may have lost the events that a relay published around {at}, when it was killed or cut off"
    )
    return [
        Trouble(
            "broker_lost_events",
            f"a failover or a restore of the broker {what}",
            ("" if lost else "a synchronous standby has lost nothing; else ")
            + "add what is missing again, from the business rows; this stays for seven days",
        )
    ]
