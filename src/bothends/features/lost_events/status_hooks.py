"""Adds to the status up to when each consumer's events are verified, with the findings and gauges that follow."""

from collections.abc import Sequence

from bothends.admin import troubles
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.hooks import ConsumersWithDeclarations, StatusHooks
from bothends.admin.status_types import ConsumerStatus, LostTopic
from bothends.errors import BothendsError
from bothends.features.lost_events import missing_events
from bothends.service.verifiable import cannot_verify
from bothends.stores.lost_events import kept_events
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import Series


class VerificationStatusHooks(StatusHooks):
    def add_numbers(self, consumers: ConsumersWithDeclarations, database: AdminDatabase, *, has_positions: bool) -> None:
        """Fills in ``verified`` and ``not_verified`` of each consumer's status. Stops reporting a recreated topic once none of
        its events is missing."""
        admin = database.store.admin
        started, readings = [], []
        for consumer, declared in consumers:
            if consumer["topics"] and consumer["worker_seen_age_s"] is None:
                consumer["not_verified"] = ["all events: it has never run"]
            elif consumer["topics"]:
                started.append(consumer)
                readings.append(missing_events.verification(admin, consumer["consumer"], consumer["topics"], declared))
        for consumer, coverage in zip(started, database.ask_all(readings), strict=True):
            consumer["verified"] = [{**comparison, "overdue": not has_positions} for comparison in coverage["verified"]]
            consumer["not_verified"] = coverage["not_verified"]
            consumer["topics_lost"] = [lost for lost in consumer["topics_lost"] if not _is_repaired(consumer, lost)]

    def add_troubles(
        self,
        console: AdminSession,
        consumers: Sequence[tuple[ConsumerStatus, AdminDatabase]],
        outboxes: Sequence[AdminDatabase],
    ) -> dict[str, str]:
        """Reports consumers that receive none of the manifests that an outbox sends. This is only possible if producer and
        consumer are in the same application, since otherwise it is unknown that manifests are due."""
        if all(service.outbox_keep is None for service in console.app.services):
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

    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        return missing_events.problems(consumer)

    def gauges(self, consumer: ConsumerStatus) -> dict[Series, float]:
        """Returns a consumer's verification gauges. Without manifests, the counts are left out, since it is unknown whether
        events are missing. A source that has ended with nothing missing does not count towards ``verified_age_seconds``."""
        sources = consumer["verified"]
        if not sources:
            return {("consumer_verified", consumer["consumer"]): 0} if consumer["topics"] else {}
        values: dict[str, float] = {
            "consumer_verified": not consumer["not_verified"] and not all(source["ended"] for source in sources),
            "events_missing": sum(source["missing"] for source in sources),
            "manifests_missing": sum(source["manifests_missing"] for source in sources),
            "verification_stalled": sum(problem.kind == "not_verified" for problem in self.problems(consumer)),
        }
        counted = [source for source in sources if not source["ended"] or source["missing"] or source["manifests_missing"]]
        if counted:
            values["verified_age_seconds"] = max(source["age_s"] for source in counted)
        return {(metric, consumer["consumer"]): value for metric, value in values.items()}


def _is_repaired(consumer: ConsumerStatus, lost: LostTopic) -> bool:
    spans = [(source["since"], source["until"]) for source in consumer["verified"] if source["topic"] == lost["topic"]]
    return bool(spans) and not consumer["not_verified"] and all(since < lost["at"] < until for since, until in spans)
