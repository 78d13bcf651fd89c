"""Adds a saga's open and stuck instances to the status, with the findings and gauges that follow."""

from bothends.admin.console import AdminDatabase
from bothends.admin.hooks import ConsumersWithDeclarations, StatusHooks
from bothends.admin.status_types import ConsumerStatus
from bothends.core.command_texts import argument
from bothends.core.display import amount
from bothends.service import Consumer
from bothends.stores.consumers import by_name, recorded
from bothends.stores.sagas import operations
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import Series

_TROUBLES = {
    "undo_failed": (
        "a compensation has failed",
        "redrive the receiver's dead letter, or discard it, compensate by hand and resolve the step",
    ),
    "outcome_unknown": ("a step's outcome is unknown", "decide on the receiver's dead letter, and redrive it"),
    "late_success": (
        "a step without a compensation has succeeded, although the saga has aborted",
        "reverse or accept the step's effect, and resolve the step with --done",
    ),
    "step_failed": (
        "a failed command may have partly taken effect",
        "redrive it, or find out what happened and resolve the step",
    ),
    "unanswered": (
        "a command has had no answer for an hour",
        "make sure that its receiver is running; resolve the step if the answer is lost",
    ),
    "overdue": (
        "a deadline is overdue",
        "make sure that the saga has a worker and a relay, and no lag, parked or dead message",
    ),
    "idle": ("the handler has left nothing to wait for", "correct the handler, and abort the instances"),
    "unstarted": (
        "events have waited an hour for the starting event",
        "redrive the starting event if it is a dead letter, and abort the other instances",
    ),
}


class SagaStatusHooks(StatusHooks):
    def add_numbers(self, consumers: ConsumersWithDeclarations, database: AdminDatabase, *, has_positions: bool) -> None:
        for consumer, declared in consumers:
            self._add_counts(consumer, database, declared)

    def _add_counts(self, consumer: ConsumerStatus, database: AdminDatabase, declared: Consumer | None) -> None:
        """Adds a saga's counts of open and stuck instances to its consumer's status. A consumer that was removed from the code
        is checked too, since it may have been a saga."""
        if declared is not None and declared.saga is None:
            return
        admin = database.store.admin
        if (row := by_name(database.ask(recorded(admin.table)), consumer["consumer"])) is None:
            return
        if (count := database.ask(operations.count_open(admin, row.id))) or declared is not None:
            consumer["saga"] = {"open": count, "stuck": database.ask(operations.count_troubles(admin, row.id))}

    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        if "saga" not in consumer:
            return []
        listing = f"`bothends sagas list {argument(consumer['consumer'])} --stuck` lists them"
        problems = []
        for trouble, count in consumer["saga"]["stuck"].items():
            what, fix = _TROUBLES.get(trouble, (trouble, "run this command with the newest release"))
            kind = "saga_overdue" if trouble == "overdue" else "saga_stuck"
            problems.append(HealthProblem(kind, f"in {amount(count, 'instance')} {what}", f"{listing}; {fix}", subject=trouble))
        return problems

    def gauges(self, consumer: ConsumerStatus) -> dict[Series, float]:
        if "saga" not in consumer:
            return {}
        stuck = dict(consumer["saga"]["stuck"])
        overdue = stuck.pop("overdue", 0)
        values = {"sagas_open": consumer["saga"]["open"], "sagas_overdue": overdue, "sagas_stuck": sum(stuck.values())}
        return {(metric, consumer["consumer"]): value for metric, value in values.items()}
