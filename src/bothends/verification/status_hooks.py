"""Adds to the status up to when each consumer's events are verified, with the findings and gauges that follow."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.admin import troubles
from bothends.admin.console import Console, Database
from bothends.admin.hooks import Problem, StatusHooks
from bothends.admin.status_types import ConsumerStatus, LostTopic
from bothends.errors import BothendsError
from bothends.service import Consumer
from bothends.service.verifiable import cannot_verify
from bothends.stores import kept_events
from bothends.verification import missing_events

__all__ = ["VerificationStatus"]


class VerificationStatus(StatusHooks):
    def add_numbers(
        self, consumer: ConsumerStatus, database: Database, declared: Consumer | None, *, has_positions: bool
    ) -> None:
        """A topic that was made anew is no finding once none of its events is missing."""
        if not consumer["topics"]:
            return
        if consumer["worker_seen_age_s"] is None:
            consumer["not_verified"] = ["all events: it has never run"]
            return
        admin = database.store.admin
        found = database.ask(missing_events.verification(admin, consumer["consumer"], consumer["topics"], declared))
        consumer["verified"] = [{**one, "overdue": not has_positions} for one in found["verified"]]
        consumer["not_verified"] = found["not_verified"]
        consumer["topics_lost"] = [lost for lost in consumer["topics_lost"] if not _is_repaired(consumer, lost)]

    def add_troubles(
        self, console: Console, consumers: Sequence[tuple[ConsumerStatus, Database]], outboxes: Sequence[Database]
    ) -> dict[str, str]:
        """Only where producer and consumer are in one application is it known that manifests are due."""
        if all(one.outbox_keep is None for one in console.app.services):
            return {}
        try:
            sent = [topic for database in outboxes for topic in database.ask(kept_events.topics(database.store.admin))]
            for consumer, database in consumers:
                declared = console.declared(consumer["consumer"])
                if declared is not None and not cannot_verify(declared):
                    unheard = database.ask(missing_events.unheard(database.store.admin, consumer, sent))
                    consumer["troubles"] += map(troubles.as_json, unheard)
        except BothendsError as error:
            return {"manifests": str(error)}
        return {}

    def problems(self, consumer: ConsumerStatus) -> list[Problem]:
        return missing_events.problems(consumer)

    def gauges(self, consumer: ConsumerStatus) -> dict[str, float]:
        """Without manifests it is unknown whether events are missing. A source that has ended, and is whole, does not age."""
        sources = consumer["verified"]
        if not sources:
            return {"consumer_verified": 0} if consumer["topics"] else {}
        found: dict[str, float] = {
            "consumer_verified": not consumer["not_verified"] and not all(one["ended"] for one in sources),
            "events_missing": sum(one["missing"] for one in sources),
            "manifests_missing": sum(one["manifests_missing"] for one in sources),
            "verification_stalled": sum(one.kind == "not_verified" for one in self.problems(consumer)),
        }
        if ages_s := [one["age_s"] for one in sources if not one["ended"] or one["missing"] or one["manifests_missing"]]:
            found["verified_age_seconds"] = max(ages_s)
        return found


def _is_repaired(consumer: ConsumerStatus, lost: LostTopic) -> bool:
    spans = [(one["since"], one["until"]) for one in consumer["verified"] if one["topic"] == lost["topic"]]
    return bool(spans) and not consumer["not_verified"] and all(since < lost["at"] < until for since, until in spans)
