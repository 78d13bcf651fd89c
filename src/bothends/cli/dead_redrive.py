"""Carries out ``dead redrive`` for dead letters: previews the redrive, starts its job, follows it and prints how it ended."""

import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import typer

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.dead_letters import letters, seen_now
from bothends.admin.redrive_preview import RedrivePlan, RedriveVerdict, plan
from bothends.cli.output import as_json, ask, complain, copyable, note, progress, say
from bothends.core.display import amount, describe_dead_letters
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.redrive import UnknownEffectDecision
from bothends.stores.steps import Steps

_ENDS = ("redriven", "done", "waiting", "failed_again", "left")
_PATIENCE_S = 5.0
"""Seconds without progress after which a redrive without ``--wait`` leaves its job to the workers."""
MORE_MATCH = ". More than --limit match: run the command again for the rest"
_SHOWN = 5
"""Largest number of dead letters whose errors are shown after a redrive."""
_IDS_SHOWN = 10
_NOT_READY: dict[RedriveVerdict, str] = {
    "overtaken": "overtaken (newer events with the same key have been handled)",
    "unsure": "possibly overtaken (the broker keeps no log or did not respond, or the newer events are gone or are too "
    "many to check)",
    "maybe_handled": "possibly handled already (the message would take effect twice)",
    "incomplete": "incomplete (a retry has not emitted the events of a completed call)",
    "refused": "cannot be redriven",
    "needless": "already handled or waiting",
    "expired": "expired (requests past their deadline are closed without being run)",
}


def redrive_letters(
    console: AdminSession,
    database: AdminDatabase,
    start: Callable[..., Steps[int]],
    wanted: DeadLetterFilter,
    decisions: Mapping[str, UnknownEffectDecision],
    who: AuditActor,
    *,
    limit: int,
    include_overtaken: bool | None,
    dry_run: bool,
    detach: bool,
    wait_s: float | None,
    yes: bool,
    json: bool,
    app: str | None,
) -> None:
    """Starts a redrive job for the dead letters that ``plan`` takes, and follows its progress.

    Exits with status 1 if a dead letter is or will be refused, if the job stopped because too many failed again, or if the
    command waited and not all were handled in time.
    """
    admin = database.store.admin
    wanted = replace(wanted, seen=database.ask(seen_now(admin)))
    planning = partial(plan, console, database, wanted, decisions, limit=limit, include_overtaken=include_overtaken)
    planned = planning()
    if dry_run:
        _print_preview(planned, json=json, app=app)
        return
    job: dict[str, Any] = dict.fromkeys((*_ENDS, "skipped", "refused"), 0) | {"id": None, "state": "finished", "refusals": []}
    if planned.taken:
        ask(f"{_describe(planned)}. Redrive {len(planned.taken) - len(planned.refusals)} of them?", yes)
        if planned.harmful and not yes:  # newer events may have been handled while the question was open
            planned = planning()
    if planned.taken:
        number = database.transact(partial(start, wanted, only=planned.taken, left_out=len(planned.left_out)))
        if not detach:
            _follow(database, number, len(planned.taken), who, wait_s)
        job = database.ask(redrive_jobs.job(admin, number))
    refusals = job["refusals"] or (list(planned.refusals.values())[:_SHOWN] if job["left"] else [])
    if json:
        as_json(
            {
                **_counts(planned),
                **{name: job[name] for name in _ENDS},
                "job": job["id"],
                "already": job["skipped"],
                "refused": refusals,
                "stopped": job["state"] == "stopped",
            }
        )
    else:
        _say_outcome(planned, job, app)
        if len(planned.letters) < len(set(wanted.ids)):
            say("dead letters that were already redriven, or do not match the filter, were not included")
        for text in refusals:
            complain(text)
        if wait_s is not None and job["failed_again"]:
            _say_failed_again(database, planned, job["failed_again"], app)
    _exit_if_unfinished(job, wait_s, app)
    if refusals or (wait_s is not None and job["failed_again"]):
        raise typer.Exit(1)


def _say_outcome(planned: RedrivePlan, job: Mapping[str, Any], app: str | None) -> None:
    ends = [f"{job[name]} {name.replace('_', ' ')}" for name in (*_ENDS, "skipped", "refused") if job[name]]
    say(f"{_describe(planned)}; {', '.join(ends) or 'none redriven'}")
    _say_left_out(planned, app)
    if job["state"] == "running" and job["left"]:
        say(copyable(f"the workers continue the redrive as job {job['id']}; `bothends dead jobs` shows its progress", app))


def _say_failed_again(database: AdminDatabase, planned: RedrivePlan, count: int, app: str | None) -> None:
    for letter in database.ask(letters(database.store.admin, DeadLetterFilter(ids=planned.taken), limit=min(_SHOWN, count))):
        say(f"dead letter {letter.id}: {letter.error}")
    say(copyable("`bothends dead show ID` shows the details", app))
    say("workers do not reload code: after you fix the handler, restart the workers and redrive again")


def _exit_if_unfinished(job: Mapping[str, Any], wait_s: float | None, app: str | None) -> None:
    """Explains why and exits with status 1 if the job was stopped or cancelled, or has outlasted the wait."""
    if job["state"] == "stopped":
        complain(
            "the redrive stopped because too many messages failed again",
            copyable("`bothends dead list --group fingerprint` shows why", app),
        )
    elif job["state"] == "cancelled":
        complain(f"redrive job {job['id']} was cancelled", "run the command again for the remaining dead letters")
    elif job["state"] == "running" and wait_s is not None:
        complain(
            f"not all messages were handled within {wait_s:.0f} s",
            copyable("check with `bothends status` that a worker is running", app),
        )
    else:
        return
    raise typer.Exit(1)


def _print_preview(planned: RedrivePlan, *, json: bool, app: str | None) -> None:
    if json:
        as_json({**_counts(planned), "dry_run": True})
        return
    say(_describe(planned))
    _say_left_out(planned, app)
    for text in list(planned.refusals.values())[:_SHOWN]:
        note(text)


def _describe(planned: RedrivePlan) -> str:
    """Returns the plan of a redrive as a sentence."""
    selected = describe_dead_letters(len(planned.letters), [letter.consumer for letter in planned.letters])
    counts = [f"{len(planned.ids('ready'))} ready"]
    counts += [f"{count} {text}" for verdict, text in _NOT_READY.items() if (count := len(planned.ids(verdict)))]
    return f"{selected}: {', '.join(counts)}{MORE_MATCH if planned.more else ''}"


def _say_left_out(planned: RedrivePlan, app: str | None) -> None:
    """Says how many dead letters the redrive leaves out, which they are, and how to run them on purpose."""
    by_id = "pass its ID to `bothends dead redrive`"
    for ids, why in (
        (
            planned.ids("overtaken", "unsure"),
            f"could overwrite newer data. To run one out of order, {by_id}; to run all, add --include-overtaken",
        ),
        (planned.ids("maybe_handled"), f"could take effect twice. If the effect of one is missing, {by_id}"),
        (planned.ids("incomplete"), f"could lose events. Once you have done what the error of one advises, {by_id}"),
    ):
        if ids and planned.verdicts[ids[0]] in planned.harmful:
            listed = " ".join(map(str, ids[:_IDS_SHOWN])) + (" ...; --json lists all" if len(ids) > _IDS_SHOWN else "")
            say(copyable(f"left out: {amount(len(ids), 'dead letter')} (ID {listed}), which {why}", app))


def _counts(planned: RedrivePlan) -> dict[str, Any]:
    """Returns the plan of a redrive as the fields of its JSON."""
    overtaken = planned.ids("overtaken", "unsure")
    return {
        "total": len(planned.letters),
        "more": planned.more,
        **{verdict: len(planned.ids(verdict)) for verdict in ("ready", "unsure", "maybe_handled", "needless", "expired")},
        "overtaken": len(overtaken),
        "late": sum(letter.old_copy and letter.reason == "late" for letter in planned.letters),
        "left_out": len(planned.left_out),
        "overtaken_ids": overtaken,
        "maybe_handled_ids": planned.ids("maybe_handled"),
        "incomplete_ids": planned.ids("incomplete"),
        "refused_ids": list(planned.refusals),
    }


def _follow(database: AdminDatabase, number: int, total: int, who: AuditActor, wait_s: float | None) -> None:
    """Advances a redrive job until all its dead letters are redriven, or with ``wait_s`` until all are handled. Ctrl-C cancels
    the job."""
    admin = database.store.admin
    began = time.monotonic()
    shown = 0
    try:
        with progress(f"job {number}", total) as advance:
            for job in redrive_jobs.follow(database.connection, admin, number, patience_s=wait_s or _PATIENCE_S):
                open_ = job["left"] + (job["waiting"] if wait_s else 0)
                advance(total - open_ - shown)
                shown = total - open_
                if job["state"] != "running" or not open_ or (wait_s and time.monotonic() - began > wait_s):
                    return
    except KeyboardInterrupt:
        database.transact(partial(redrive_jobs.cancel, admin, number, who))
