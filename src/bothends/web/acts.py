"""Carries out operators' actions, submitted by form or API. A request that is sent twice takes effect once."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from bothends.admin import causes, consumers, keys, open_calls, outbox
from bothends.admin.dead_letters import letters, record_of, show
from bothends.admin.redrive_preview import plan
from bothends.core.display import amount, parse
from bothends.engine.repairs import dead_letters, redrive_jobs
from bothends.engine.repairs.audit import consumer_row
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.engine.repairs.redrive import decision
from bothends.engine.repairs.redrive import redrive as redrive_letter
from bothends.errors import ConfigError
from bothends.features.lost_events import missing_events
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.web import inputs, views
from bothends.web import lost_events as resending
from bothends.web.backend import DashboardRequestContext
from bothends.web.bodies import EditedMessageBody, edited

_CALLS_NAMED_MAX = 3
_REDRIVE_OUTCOMES = {
    "redriven": "queued for a worker to handle",
    "already_waiting": "already waiting",
    "already_done": "already done",
}
_CHANGED = "has changed since you loaded it, possibly because you submitted twice. This request changed nothing."


class OperatorActionResult(NamedTuple):
    """The result of an operator's action in the dashboard. ``said`` is the message that the operator sees."""

    said: str
    page: str | None
    """The page to which the browser is redirected. None for a preview, which shows the form again."""
    changed: bool = True
    job: int | None = None
    left_out: int = 0
    diff: Sequence[str] = ()
    problem: str | None = None


def start_job(visit: DashboardRequestContext, asked: inputs.NewJob) -> OperatorActionResult:
    """Starts a redrive job for dead letters with the same cause. Workers run the job. A repeated request returns that job.

    Without `ids`, the job leaves out the dead letters that may have been handled, and the overtaken ones unless
    `include_overtaken` is true. `left_out` counts them.
    """
    database, name = visit.consumer(asked.consumer)
    admin = database.store.admin
    wanted = dead_letters.DeadLetterFilter(ids=asked.ids, consumer=name, fingerprint=asked.fingerprint, seen=asked.seen)
    include = asked.include_overtaken
    planned = plan(visit.console, database, wanted, {}, limit=asked.count, include_overtaken=include or None)
    left_out = len(planned.left_out)
    job = database.transact(
        lambda: redrive_jobs.start(
            admin,
            wanted,
            visit.actor(asked.reason),
            only=planned.taken,
            left_out=left_out,
            include_overtaken=include,
            rate=asked.rate,
            stop_after_failures=asked.stop_after_failures,
        )
    )
    without = f", and leaves out {amount(left_out, 'dead letter')}" if left_out else ""
    said = f"Redrive job {job} has started{without}."
    return OperatorActionResult(said, f"/jobs/{database.name}/{job}", job=job, left_out=left_out)


def cancel_job(visit: DashboardRequestContext, asked: inputs.NumberedAct) -> OperatorActionResult:
    """Cancels a redrive job. Dead letters that it has not reached stay open."""
    views.job(visit, asked)  # raises OperatorTargetNotFound if the job belongs to another application
    database = visit.database(asked.service)
    changed = database.transact(lambda: redrive_jobs.cancel(database.store.admin, asked.id, visit.actor(asked.reason)))
    message = f"Redrive job {asked.id} {'was cancelled' if changed else 'had already ended'}."
    return OperatorActionResult(message, f"/jobs/{asked.service}/{asked.id}", changed)


def hold(visit: DashboardRequestContext, asked: inputs.Hold) -> OperatorActionResult:
    """Puts the dead letters with one cause on hold. They raise no alert before `until`, but are still counted."""
    (database, name), until = visit.consumer(asked.consumer), causes.until_of(asked.until)
    database.transact(lambda: causes.hold(database.store.admin, name, asked.fingerprint, until, visit.actor(asked.reason)))
    return OperatorActionResult(f"Dead letters with this cause are on hold until {until:%Y-%m-%d}.", "/causes")


def release(visit: DashboardRequestContext, asked: inputs.CauseAct) -> OperatorActionResult:
    """Ends the hold on the dead letters with one cause."""
    (database, name), who = visit.consumer(asked.consumer), visit.actor(asked.reason)
    changed = database.transact(lambda: causes.release(database.store.admin, name, asked.fingerprint, who))
    return OperatorActionResult("Dead letters with this cause are no longer on hold.", "/causes", changed)


def redrive(visit: DashboardRequestContext, asked: inputs.Redrive) -> OperatorActionResult:
    """Runs the message of one dead letter again."""
    if empty := [effect for effect in asked.effects if effect.endswith("=done:")]:
        raise ConfigError(f"{empty[0].removesuffix('=done:')}: enter the call's return value as JSON (null if it has none)")
    decisions = {parsed.name: parsed for parsed in map(decision, asked.effects)}

    def steps(admin: AdminSteps) -> Steps[tuple[str, bool]]:
        outcome = yield from redrive_letter(admin, asked.id, visit.actor(asked.reason), decisions)
        return f"is {_REDRIVE_OUTCOMES[outcome]}.", outcome == "redriven"

    return _on_letter(visit, asked, steps)


def edit(visit: DashboardRequestContext, asked: inputs.Edit) -> OperatorActionResult:
    """Replaces a dead letter's body, and optionally redrives it. The id is unchanged, and the audit log records both hashes."""
    database = visit.letters(asked.service, [asked.id])
    who = visit.actor(asked.reason)
    new = edited(visit.console, *database.ask(record_of(database.store.admin, asked.id)), asked.body)

    def steps(admin: AdminSteps) -> Steps[tuple[str, bool]]:
        changed = yield from dead_letters.edit(admin, asked.id, new.body, who)
        if asked.then == "save":
            return "was saved with the new body.", changed
        outcome = yield from redrive_letter(admin, asked.id, who)
        return f"was saved with the new body, and is {_REDRIVE_OUTCOMES[outcome]}.", True

    return _with_diff(new, asked.then, lambda: _on_letter(visit, asked, steps))


def _with_diff(new: EditedMessageBody, then: str, change: Callable[[], OperatorActionResult]) -> OperatorActionResult:
    if then != "preview" and new.problem is not None:
        raise OperatorCommandRefused(f"the consumer cannot read the new body: {new.problem}; correct the body")
    done = OperatorActionResult("Nothing has been changed yet.", None, False) if then == "preview" else change()
    return done._replace(diff=new.diff, problem=new.problem)


def _on_letter(
    visit: DashboardRequestContext, asked: inputs.Redrive | inputs.Edit, steps: Callable[[AdminSteps], Steps[tuple[str, bool]]]
) -> OperatorActionResult:
    database = visit.letters(asked.service, [asked.id])
    admin = database.store.admin

    def if_as_seen() -> Steps[tuple[str, bool]]:
        yield from dead_letters.locked(admin, asked.id)
        if asked.version and asked.version != views.letter_version((yield from show(admin, asked.id))):
            return _CHANGED, False
        return (yield from steps(admin))

    outcome_text, changed = database.transact(if_as_seen)
    return OperatorActionResult(f"Dead letter {asked.id} {outcome_text}", f"/dead-letters/{asked.service}/{asked.id}", changed)


def discard(visit: DashboardRequestContext, asked: inputs.Discard) -> OperatorActionResult:
    """Discards dead letters in one transaction. Their messages are not handled, and the keys that they held are released."""
    if not (ids := sorted(set(asked.ids))):
        raise ConfigError("no dead letter is selected; select at least one")
    database = visit.letters(asked.service, ids)

    def steps() -> Steps[int]:
        count = 0
        for id_ in ids:
            count += yield from dead_letters.discard(database.store.admin, id_, visit.actor(asked.reason))
        return count

    admin = database.store.admin
    chosen = database.ask(letters(admin, dead_letters.DeadLetterFilter(ids=ids), limit=len(ids)))
    calls = "".join(f" Note that {call}." for call in database.ask(open_calls.of_letters(admin, chosen))[:_CALLS_NAMED_MAX])
    changed = database.transact(steps) > 0
    page = f"/dead-letters/{asked.service}/{ids[0]}" if len(ids) == 1 else "/causes"
    return OperatorActionResult(f"{amount(len(ids), 'dead letter was', 'dead letters were')} discarded.{calls}", page, changed)


def retry_key(visit: DashboardRequestContext, asked: inputs.KeyAct) -> OperatorActionResult:
    """Retries the key's first message now. If a dead letter holds the key, the dead letter is redriven."""
    return _on_key(visit, asked, keys.retry)


def skip_key(visit: DashboardRequestContext, asked: inputs.KeyAct) -> OperatorActionResult:
    """Keeps the key's failed first message as a dead letter, and continues with the next message."""
    receiver = keys.receiver_of(visit.console, visit.consumer(asked.consumer)[1])
    return _on_key(visit, asked, partial(keys.skip, receiver=receiver))


def replace_key(visit: DashboardRequestContext, asked: inputs.Replace) -> OperatorActionResult:
    """Replaces the body of the key's first message, and retries the message now."""
    database, name = visit.consumer(asked.consumer)
    record = database.ask(keys.record_of_head(database.store.admin, name, parse(asked.key), topic=asked.topic))
    if record is None:
        raise OperatorCommandRefused("no message is waiting for this key; retry the key to release it")
    new = edited(visit.console, name, record, asked.body)
    return _with_diff(new, asked.then, lambda: _on_key(visit, asked, partial(keys.replace, body=new.body)))


def _on_key(visit: DashboardRequestContext, asked: inputs.KeyAct, steps: Callable[..., Steps[str]]) -> OperatorActionResult:
    (database, name), key = visit.consumer(asked.consumer), parse(asked.key)
    admin = database.store.admin

    def if_as_seen() -> Steps[OperatorActionResult]:
        try:
            now = yield from keys.show(admin, name, key, topic=asked.topic, limit=1, lock=True)
        except OperatorTargetNotFound:
            return OperatorActionResult("This key is no longer waiting.", "/keys", False)
        if asked.version and asked.version != views.key_version(now):
            return OperatorActionResult(f"This key {_CHANGED}", "/keys", False)
        outcome_text = yield from steps(admin, name, key, actor=visit.actor(asked.reason), topic=asked.topic)
        return OperatorActionResult(f"Key {asked.key[:80]}: {outcome_text}.", "/keys")

    return database.transact(if_as_seen)


def pause(visit: DashboardRequestContext, asked: inputs.ConsumerAct) -> OperatorActionResult:
    """Stops a consumer from taking new messages, on every worker. They wait in the broker."""
    return _set_paused(visit, asked, paused=True)


def resume(visit: DashboardRequestContext, asked: inputs.ConsumerAct) -> OperatorActionResult:
    """Resumes a paused consumer."""
    return _set_paused(visit, asked, paused=False)


def _set_paused(visit: DashboardRequestContext, asked: inputs.ConsumerAct, *, paused: bool) -> OperatorActionResult:
    service, name = consumers.of_worker(visit.console, asked.consumer)
    database = visit.console.database(service)
    changed = database.transact(lambda: consumers.set_paused(database.store.admin, name, paused, visit.actor(asked.reason)))
    return OperatorActionResult(f"{name} is {'paused' if paused else 'resumed'}.", "/consumers", changed)


def repair_outbox(visit: DashboardRequestContext, asked: inputs.OutboxAct) -> OperatorActionResult:
    """Asks the relay to retry, skip or discard an event that the broker has rejected. `id` is its `seq`."""
    database = visit.database(asked.service)
    who = visit.actor(asked.reason)
    try:
        changed = database.transact(lambda: outbox.request(database.store.admin, asked.id, asked.what, who))
    except OperatorTargetNotFound:
        return OperatorActionResult(f"Event {asked.id} is no longer waiting.", "/outbox", False)
    return OperatorActionResult(f"A relay will {asked.what} event {asked.id}.", "/outbox", changed)


def resend(visit: DashboardRequestContext, asked: inputs.ResendAct) -> OperatorActionResult:
    """Resends the retained events that `GET /api/resend` has selected. `problem` lists ids and manifests that are not retained.

    If the resend is too large for a request, the response has status 409 and contains the equivalent `command`.
    """
    if (report := resending.send(visit, asked)) is None:
        return OperatorActionResult(
            "This service has resent events since your dry run, possibly because you submitted twice. Nothing more was sent.",
            "/audit",
            False,
        )
    manifests = sum(topic["manifests"] for topic in report["topics"])
    not_kept = ", ".join(report["not_kept"])
    message = f"Added to the outbox to be resent: {amount(report['events'], 'event')} and {amount(manifests, 'manifest')}."
    return OperatorActionResult(message, "/missing", problem=f"not retained: {not_kept}" if not_kept else None)


def dismiss(visit: DashboardRequestContext, asked: inputs.Dismiss) -> OperatorActionResult:
    """Stops reporting a consumer's missing events and manifests, and stops expecting manifests from inactive sources."""
    database, name = visit.consumer(asked.consumer)
    admin = database.store.admin

    def if_as_seen() -> Steps[OperatorActionResult]:
        row = yield from consumer_row(admin, name)
        now = yield from missing_events.verification(admin, name, row.topics, visit.console.declared(name))
        if asked.version and asked.version != views.missing_version(now["verified"]):
            return OperatorActionResult(f"The list of missing events for {name} {_CHANGED}", "/missing", False)
        counts = yield from missing_events.dismiss(admin, name, visit.actor(asked.reason))
        return OperatorActionResult(
            f"Dismissed: {amount(counts['events'], 'event')}, {amount(counts['manifests'], 'manifest')}, "
            f"{amount(counts['silent_sources'], 'inactive source')}.",
            "/missing",
            any(counts.values()),
        )

    return database.transact(if_as_seen)
