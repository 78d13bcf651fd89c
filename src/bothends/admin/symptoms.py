"""Finds the two symptoms that most faults of a consumer share, whatever their cause: its messages keep failing, or they are
late. The other findings explain causes."""

from collections import Counter, defaultdict
from collections.abc import Sequence

from bothends.admin.celery_numbers import delay_s
from bothends.admin.forecasting import StatusHistory, backlog
from bothends.admin.status_types import CeleryStatus, CeleryTaskStatus, ConsumerNumbers, ConsumerStatus, FailingType, Wait
from bothends.admin.waits import share_of_deadline
from bothends.base.config.settings import Settings
from bothends.core.command_texts import argument
from bothends.core.display import amount, at_least, capped_names, duration, plural, rounded
from bothends.core.error_origins import describe_origin, origin_of
from bothends.core.message_names import NAME_MAX
from bothends.stores.consumers import by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import symptom_rows
from bothends.stores.operations.symptom_rows import FAILED_MAX, FailedMessage
from bothends.stores.steps import Steps
from bothends.stores.troubles import HealthProblem

MANY, MANY_S, ONE_S = 10, 60.0, 900.0
"""Messages of one type are failing if ``MANY`` wait for a retry, the oldest for ``MANY_S`` seconds, or one for ``ONE_S``."""
DEADLINE_SHARE = 0.75
"""A message with a deadline is late once it has waited for this share of its time."""
_LISTED_MAX = 10
_OTHERS_NAMED = 2
_TREND_S = (20.0, 450.0)
"""The shortest and the longest period in which a backlog must fall."""


def read_failing(
    admin: AdminSteps, consumer: int, *, parked: int, waiting: int, besides: Sequence[str] = ()
) -> Steps[list[FailingType]]:
    """Returns a consumer's failing event types and tasks, except those in ``besides``. ``parked`` and ``waiting`` are the
    counts of its status."""
    failed = (yield from symptom_rows.failed(admin, consumer, besides=besides)) if parked else []
    failed += (yield from symptom_rows.failed_behind_limits(admin, consumer)) if waiting else []
    failed = [message for message in failed if message.name not in besides]
    types = []
    for messages in failing_groups(failed):
        example = _with_commonest_error(messages)
        origin = origin_of(example.error, (yield from symptom_rows.history_of(admin, consumer, example)))
        entry: FailingType = {
            "name": example.name,
            "messages": at_least(len(messages), len(failed) >= FAILED_MAX),
            "oldest_age_s": rounded(max(message.age_s for message in messages)),
            "error": example.error,
            "fingerprint": example.fingerprint,
            "error_class": origin.error_class,
            "place": origin.place,
            "capped": [],
        }
        entry["capped"] = capped_names(entry)
        types.append(entry)
    return types


def add_unmuted(admin: AdminSteps, consumer: ConsumerStatus, muted: Sequence[str]) -> Steps[None]:
    """Adds the failing types that the ``muted`` ones have crowded out, since only so many messages are examined."""
    if (row := by_name((yield from recorded(admin.table)), consumer["consumer"])) is not None:
        others = yield from read_failing(admin, row.id, parked=consumer["parked"], waiting=consumer["waiting"], besides=muted)
        listed = {entry["name"] for entry in consumer["failing"]}
        consumer["failing"] += [entry for entry in others if entry["name"] not in listed]


def failing_groups(failed: Sequence[FailedMessage]) -> list[list[FailedMessage]]:
    """Returns the messages of each event type and task that keeps failing, the largest group first."""
    by_name = defaultdict[str, list[FailedMessage]](list)
    for message in failed:
        by_name[message.name].append(message)
    groups = [
        messages
        for messages in by_name.values()
        if max(message.age_s for message in messages) >= (MANY_S if len(messages) >= MANY else ONE_S)
    ]
    return sorted(groups, key=lambda messages: (-len(messages), messages[0].name))[:_LISTED_MAX]


def _with_commonest_error(messages: Sequence[FailedMessage]) -> FailedMessage:
    """Returns a message with the commonest text of the commonest cause. The texts of one cause may all differ, for example by
    an id."""
    [(cause, _)] = Counter(message.cause for message in messages).most_common(1)
    [(error, _)] = Counter(message.error for message in messages if message.cause == cause).most_common(1)
    return next(message for message in messages if (message.cause, message.error) == (cause, error))


def failing(consumer: ConsumerNumbers) -> list[HealthProblem]:
    """Returns the finding that a consumer's messages keep failing, with the cause for the type that has the most of them."""
    if not (types := consumer["failing"]):
        return []
    worst, name = types[0], argument(consumer["consumer"])
    others = f", as well as messages of {amount(len(types) - 1, 'other type')}" if types[1:] else ""
    origin = describe_origin(worst["error_class"], worst["place"], worst["fingerprint"], otherwise="an unexpected error")
    what = (
        f"{amount(worst['messages'], 'message')} of {worst['name']} {plural(worst['messages'], 'keeps', 'keep')} failing"
        f"{others}, for up to {duration(worst['oldest_age_s'])}: {origin}"
    )
    fix = (
        f"`bothends keys list --group fingerprint --consumer {name}` shows the errors; once the cause is fixed, "
        f"`bothends keys retry --all --consumer {name}` retries the messages without waiting"
    )
    since_s = max(entry["oldest_age_s"] for entry in types)
    return [HealthProblem("failing", what, fix, since_s, parts=tuple(entry["name"] for entry in types))]


def late(consumer: ConsumerStatus, settings: Settings, history: StatusHistory) -> list[HealthProblem]:
    """Returns the problem that a consumer's due messages wait for too long, with the place where they wait.

    A backlog that falls is a bulk of work, and may be old. That does not excuse messages with a deadline, since a backlog also
    falls when they expire. A consumer that is paused or has no worker has a finding of its own.
    """
    if consumer["paused"] or not consumer["worker_alive"] or not consumer["waits"] or "celery_workers" in consumer:
        return []
    urgent, longest = max(consumer["waits"], key=share_of_deadline), consumer["waits"][0]
    if share_of_deadline(urgent) >= DEADLINE_SHARE:
        wait, why = urgent, f"its deadline is {duration(urgent['deadline_s'] or 0.0)}"
    elif longest["age_s"] > (consumer["alert_late_s"] or settings.alert_drain_s) and _stays(consumer, longest, history):
        count = backlog(consumer)
        wait, why = longest, f"the backlog {f'of {count} ' if count else ''}is not shrinking"
    else:
        return []
    place, fix = describe_wait(consumer, wait)
    return [HealthProblem("late", f"a message has waited {duration(wait['age_s'])} {place}, and {why}", fix, wait["age_s"])]


def late_celery_calls(celery: CeleryStatus, settings: Settings) -> list[HealthProblem]:
    """Returns the problem that Celery calls have not started, or that their worker has gone and no relay has dealt with them.

    A backlog that falls is no excuse here, because Celery's broker may have lost one call while it delivers all others.
    """
    if not (tasks := [task for task in celery["tasks"] if delay_s(task) > settings.alert_drain_s]):
        return []
    worst, *others = tasks
    what, fix = _describe_late_call(worst)
    what = f"a call of {_task_and_queue(worst)} {what}"
    if others:
        more = f" and {len(others) - _OTHERS_NAMED} more" if others[_OTHERS_NAMED:] else ""
        what += f"; also late: {', '.join(map(_task_and_queue, others[:_OTHERS_NAMED]))}{more}"
    queues = tuple(dict.fromkeys(task["queue"] or task["task"] for task in tasks))
    return [HealthProblem("late", what, fix, delay_s(worst), where=celery["consumer"], parts=queues)]


def _task_and_queue(task: CeleryTaskStatus) -> str:
    return task["task"][:NAME_MAX] + (f" (queue {task['queue'][:NAME_MAX]})" if task["queue"] else "")


def _describe_late_call(task: CeleryTaskStatus) -> tuple[str, str]:
    time = duration(delay_s(task))
    if delay_s(task) == task["lapsed_s"]:
        fix = "check that `bothends relay` runs with the Celery application, and read its log output"
        return f"lost its worker {time} ago, and no relay has sent it again or made it a dead letter", fix
    if task["waits_in"] == "outbox":
        return f"has waited {time} to be sent", "check that a relay is running, and that it can reach Celery's broker"
    if task["waits_in"] == "worker":
        fix = "check whether that worker is busy with long tasks, or whether the task's rate_limit is too low"
        return f"has waited {time} to start, and a Celery worker has reserved it", fix
    if task["workers"] == 0:
        fix = "start a Celery worker for that queue, or correct the task's route"
        return f"has waited {time} to start, and no live worker with bothends reads its queue", fix
    lost = "if the broker has lost the call, it becomes a dead letter once the queue is empty"
    return f"has waited {time} to start", f"start more Celery workers, or find out why the tasks are slow; {lost}"


def _stays(consumer: ConsumerStatus, wait: Wait, history: StatusHistory) -> bool:
    """Returns whether the history shows that a backlog is not falling. Only the second half of the wait counts, because a bulk
    of work takes time to arrive. If the broker does not count, the age stands for the backlog."""
    if consumer["processed_per_s"] and not {"waiting", "due"}.isdisjoint(consumer["capped"]):
        return False  # A count that has stopped at its limit shows no trend.
    within_s = min(max(wait["age_s"] / 2, _TREND_S[0]), _TREND_S[1])
    return history.is_falling("wait" if consumer["lag"] is None else "backlog", consumer["consumer"], within_s) is False


def describe_wait(consumer: ConsumerStatus, wait: Wait) -> tuple[str, str]:
    """Returns where a message waits, and what an operator can do about that."""
    name = argument(consumer["consumer"])
    if wait["place"] == "limit":
        fix = (
            "`bothends limits list` shows the limit and what waits for it; if the other system can take more calls, raise the "
            f"limit with `bothends limits set {argument(wait['name'])}`"
        )
        return f"for the limit {wait['name']}", fix
    if wait["place"] == "outage":
        return "for an unavailable system", f"`bothends keys list --consumer {name}` shows the error; check that system"
    if wait["place"] == "retry":
        return "for a worker to retry it", advice_for_slow(consumer)
    # Workers stop fetching while their wait queues are long, and then the broker is not the cause.
    if stored := next((other for other in consumer["waits"] if other["place"] in ("limit", "outage")), None):
        place, fix = describe_wait(consumer, stored)
        return f"in {wait['name']}, behind messages that wait {place}", fix
    return f"in {wait['name']}", advice_for_slow(consumer)


def advice_for_slow(consumer: ConsumerStatus) -> str:
    running = f"bothends running --consumer {argument(consumer['consumer'])}"
    return f"start more workers, or find out why the handlers are slow: `{running}` shows their calls"
