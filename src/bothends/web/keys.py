"""Shows the waiting keys and the groups of retrying messages in the dashboard and its API, and retries messages together."""

from contextlib import suppress
from typing import Annotated, Any, TypedDict

from msgspec import Meta

from bothends.admin import keys as admin_keys
from bothends.admin import retries
from bothends.admin.retries import RetryingGroup
from bothends.core.display import amount, plural
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.stores.operations import audit_log
from bothends.stores.operations.retry_rows import RetryingKeySelection
from bothends.web import answers, inputs
from bothends.web.acts import OperatorActionResult
from bothends.web.backend import DashboardRequestContext

Fingerprint = Annotated[inputs.Name, Meta(description="Selects the keys whose first message failed with this fingerprint.")]
Value = Annotated[inputs.Name, Meta(description="Selects the keys whose failed first message has this value of `by`.")]


class RetryingConsumer(TypedDict):
    """A consumer's retrying messages, grouped in two ways. Pass `seen` to `POST /api/keys/retry`."""

    consumer: str
    seen: int
    by_fingerprint: list[RetryingGroup]
    by_value: list[RetryingGroup]


class Keys(TypedDict):
    keys: answers.Rows
    retrying: list[RetryingConsumer]


class KeyListQuery(inputs.DashboardListInput):
    fingerprint: Fingerprint | None = None
    value: Value | None = None


class RetryAll(inputs.ConsumerAct):
    fingerprint: Fingerprint | None = None
    value: Value | None = None
    seen: Annotated[inputs.Number, Meta(description="From `GET /api/keys`. Prevents a repeated retry.")] | None = None


def keys(visit: DashboardRequestContext, asked: KeyListQuery) -> dict[str, Any]:
    """The keys that have waiting messages, longest waiting first, and the retrying messages by error and by value of `by`."""
    rows: list[dict[str, Any]] = []
    retrying: list[RetryingConsumer] = []
    selection = RetryingKeySelection(asked.fingerprint, asked.value)
    waiting = [row["consumer"] for row in visit.status()["consumers"] if row["parked_keys"] or row["waiting"]]
    for database, name in map(visit.consumer, [asked.consumer] if asked.consumer else waiting):
        admin = database.store.admin
        with suppress(OperatorTargetNotFound):  # the consumer has never started
            rows += database.ask(admin_keys.keys(admin, name, selection=selection, limit=asked.limit))
            seen = database.ask(audit_log.last_id(admin))
            by_fingerprint, by_value = database.ask(retries.groups(admin, name, selection))
            if by_fingerprint:
                retrying.append(
                    {
                        "consumer": by_fingerprint[0]["consumer"],
                        "seen": seen,
                        "by_fingerprint": by_fingerprint[: asked.limit],
                        "by_value": by_value[: asked.limit],
                    }
                )
    rows.sort(key=lambda row: (row["state"] == "waiting", -row["age_s"]))
    retrying.sort(key=lambda entry: -entry["by_fingerprint"][0]["count"])
    return {"keys": rows[: asked.limit], "retrying": retrying, "away": visit.away()}


def retry_keys(visit: DashboardRequestContext, asked: RetryAll) -> OperatorActionResult:
    """Retries a consumer's retrying messages now. A message that fails again uses an attempt.

    Keys that wait behind a dead letter, for a limit or for an outage are not changed.
    """
    database, name = visit.consumer(asked.consumer)
    selection = RetryingKeySelection(asked.fingerprint, asked.value)
    count = retries.retry_all(visit.console, database, name, selection, visit.actor(asked.reason), seen=asked.seen)
    if count is None:
        said = f"Messages of {name} were retried since you loaded the page, possibly because you submitted twice."
        return OperatorActionResult(f"{said} This request changed nothing.", "/keys", False)
    said = f"{amount(count, 'message')} of {name} {plural(count, 'is', 'are')} due now."
    return OperatorActionResult(said if count else "None of these messages is waiting for a later retry.", "/keys", count > 0)
