"""Adds the keys that wait for limits to the status, with the findings and gauges that follow."""

from collections.abc import Sequence

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.hooks import StatusHooks
from bothends.admin.status_types import ConsumerStatus
from bothends.core.display import amount
from bothends.features.limits.operations import read_waits
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import Series


class LimitStatusHooks(StatusHooks):
    def add_service_numbers(self, console: AdminSession, database: AdminDatabase, consumers: Sequence[ConsumerStatus]) -> None:
        """Fills in ``limits`` in the status of each consumer that has messages in wait queues."""
        if waiting := {consumer["consumer"]: consumer for consumer in consumers if consumer["waiting"]}:
            for row, _, declared in console.owned(database):
                if (status := waiting.get(database.renamed.get(row.name, row.name))) is not None:
                    status["limits"] = database.ask(read_waits(database.store.admin, row.id, status["consumer"], declared))

    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        """Returns a problem for each limit whose wait queue makes no progress; waiting alone is not a problem. Returns none for
        a consumer without a live worker, which has a finding of its own."""
        return [
            HealthProblem(
                "limit_stuck",
                f"{amount(wait['keys'], 'key waits', 'keys wait')} for the limit {wait['limit']}, and a handler call is "
                "overdue",
                "make sure that its workers run a release that supports limits, and check in `bothends running` whether they "
                "are all busy",
                wait["stuck_s"],
            )
            for wait in consumer.get("limits", ())
            if wait["stuck_s"] is not None and consumer["worker_alive"]
        ]

    def gauges(self, consumer: ConsumerStatus) -> dict[Series, float]:
        name = consumer["consumer"]
        values: dict[Series, float] = {("consumer_troubles", name): len(self.problems(consumer))}
        for wait in consumer["limits"]:
            values["limit_waiting_keys", name, wait["limit"]] = wait["keys"]
            values["limit_oldest_age_seconds", name, wait["limit"]] = wait["oldest_age_s"]
        return values
