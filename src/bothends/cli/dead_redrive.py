"""Carries out ``dead redrive`` for dead letters: previews the redrive, starts its job, follows it and prints how it ended."""

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import typer

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.dead_letters import letters, seen_now
from bothends.admin.redrive_preview import RedrivePreview, preview
from bothends.cli.output import as_json, ask, complain, copyable, note, progress, say
from bothends.core.display import describe_dead_letters
from bothends.engine.repairs import redrive_jobs
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.engine.repairs.redrive import UnknownEffectDecision
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.steps import Steps, run

_ENDS = ("redriven", "done", "waiting", "failed_again", "left")
_PATIENCE_S = 5.0
"""Seconds without progress after which a redrive without ``--wait`` leaves its job to the workers."""
MORE_MATCH = ". More than --limit match: run the command again for the rest"
_SHOWN = 5
"""Largest number of dead letters whose errors are shown after a redrive."""
_RESENT = {
    "late": "arrived late through a resend, and would run out of order (--skip-overtaken skips them)",
    "maybe_handled": "may have been handled before a resend, and would take effect twice",
}


def redrive_letters(
    console: AdminSession,
    database: AdminDatabase,
    start: Callable[[DeadLetterFilter], Steps[int]],
    wanted: DeadLetterFilter,
    decisions: Mapping[str, UnknownEffectDecision],
    who: AuditActor,
    *,
    limit: int,
    skip_overtaken: bool,
    dry_run: bool,
    detach: bool,
    wait_s: float | None,
    yes: bool,
    json: bool,
    app: str | None,
) -> None:
    """Starts a redrive job for the dead letters that ``wanted`` selects, and follows its progress.

    Exits with status 1 if a dead letter is or will be refused, if the job stopped because too many failed again, or if the
    command waited and not all were handled in time.
    """
    admin = database.store.admin
    chosen = database.ask_list(letters(admin, wanted, limit=limit))
    more = len(chosen) == limit and bool(database.ask(letters(admin, wanted, limit=1, after=chosen[-1].cursor)))
    seen = database.ask(seen_now(admin))
    parts = run(preview(console, admin, chosen, decisions), database.connection)
    line, counts = _describe_preview(chosen, parts, more=more)
    if dry_run:
        if json:
            as_json({**counts, "dry_run": True})
        else:
            say(line)
            for text in list(parts.refused.values())[:_SHOWN]:
                note(text)
        return
    left_out = set(parts.overtaken if skip_overtaken else ())
    todo = [letter.id for letter in chosen if letter.id not in left_out]
    job: dict[str, Any] = dict.fromkeys((*_ENDS, "skipped", "refused"), 0) | {"id": None, "state": "finished", "refusals": []}
    if todo:
        ask(f"{line}. Redrive {len(todo) - len(parts.refused)} of them?", yes)
        number = database.transact(partial(start, DeadLetterFilter(ids=todo, states=wanted.states, seen=seen)))
        if not detach:
            _follow(database, number, len(todo), who, wait_s)
        job = database.ask(redrive_jobs.job(admin, number))
    refusals = job["refusals"] or (list(parts.refused.values())[:_SHOWN] if job["left"] else [])
    if json:
        as_json(
            {
                **counts,
                **{name: job[name] for name in _ENDS},
                "job": job["id"],
                "already": job["skipped"],
                "refused": refusals,
                "stopped": job["state"] == "stopped",
            }
        )
    else:
        ends = [f"{job[name]} {name.replace('_', ' ')}" for name in (*_ENDS, "skipped", "refused") if job[name]]
        say(f"{line}; {', '.join(ends) or 'none redriven'}")
        if job["state"] == "running" and job["left"]:
            say(copyable(f"the workers continue the redrive as job {job['id']}; `bothends dead jobs` shows its progress", app))
        if len(chosen) < len(set(wanted.ids)):
            say("dead letters that were already redriven, or do not match the filter, were not included")
        for text in refusals:
            complain(text)
        if wait_s is not None and job["failed_again"]:
            for letter in database.ask(letters(admin, DeadLetterFilter(ids=todo), limit=min(_SHOWN, job["failed_again"]))):
                say(f"dead letter {letter.id}: {letter.error}")
            say(copyable("`bothends dead show ID` shows the details", app))
            say("workers do not reload code: after you fix the handler, restart the workers and redrive again")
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
    elif not refusals and not (wait_s is not None and job["failed_again"]):
        return
    raise typer.Exit(1)


def _describe_preview(chosen: Sequence[DeadLetter], parts: RedrivePreview, *, more: bool) -> tuple[str, dict[str, Any]]:
    """Returns the preview of a redrive as a sentence, and as the fields of its JSON."""
    others = (
        (len(parts.overtaken) - parts.unsure, "overtaken (newer events with the same key have been handled)"),
        (
            parts.unsure,
            "possibly overtaken (the broker did not respond, or the newer events have expired or are too many to check)",
        ),
        (len(parts.refused), "cannot be redriven"),
        (len(parts.needless), "already handled or waiting"),
        (len(parts.expired), "expired (requests past their deadline are closed without being run)"),
    )
    reasons = Counter(letter.reason for letter in chosen if letter.old_copy)
    line = f"{describe_dead_letters(len(chosen), [letter.consumer for letter in chosen])}: {len(parts.ready)} ready"
    line += "".join(f", {count} {text}" for count, text in others if count)
    line += "".join(f". {reasons[reason]} {text}" for reason, text in _RESENT.items() if reasons[reason])
    return line + (MORE_MATCH if more else ""), {
        "total": len(chosen),
        "more": more,
        "ready": len(parts.ready),
        "overtaken": len(parts.overtaken),
        "unsure": parts.unsure,
        "overtaken_ids": parts.overtaken,
        "refused_ids": list(parts.refused),
        "needless": len(parts.needless),
        "expired": len(parts.expired),
        **{reason: reasons[reason] for reason in _RESENT},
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
