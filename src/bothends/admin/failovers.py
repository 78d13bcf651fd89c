"""Checks whether a broker still has the last records that it confirmed to the relays of an outbox."""

from __future__ import annotations

from datetime import UTC, datetime

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.health import HealthFinding, unreachable
from bothends.errors import ConfigError, PublishError
from bothends.service import Service
from bothends.stores import receipts
from bothends.stores.receipts import KEPT_S, BrokerWithPublishReceipts
from bothends.stores.troubles import HealthProblem


def losses(
    console: AdminSession, service: Service, database: AdminDatabase, unknown: list[HealthFinding]
) -> list[HealthProblem]:
    """Returns a problem report if a broker failover has lost events in the last seven days, or may have. Adds a finding to
    ``unknown`` if the broker cannot be asked."""
    stored = [row for row in database.ask(receipts.stored(database.store.admin)) if row.age_s < KEPT_S]
    try:
        if not stored or not isinstance(broker := console.broker(service), BrokerWithPublishReceipts):
            return []
        console.answering_broker(service)
        fates = [(row, broker.fate(row.receipt)) for row in stored]
    except (ConfigError, PublishError) as error:
        unknown.append(unreachable(f"outbox {service.name}", f"it is unknown whether the broker has kept its events: {error}"))
        return []
    lost = [row for row, fate in fates if fate == "lost"]
    if not (affected := lost or [row for row, fate in fates if fate == "kept" and not row.final]):
        return []
    at = datetime.fromtimestamp(affected[0].at_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    what = (
        f"has lost the last events that were published before {at}"
        if lost
        else f"may have lost the events that a relay published around {at}, when it was killed or cut off"
    )
    return [
        HealthProblem(
            "broker_lost_events",
            f"a failover or a restore of the broker {what}",
            ("" if lost else "a synchronous standby has lost nothing; else ")
            + "add what is missing again, from the business rows; this stays for seven days",
        )
    ]
