"""``purge``: removes rows that are older than their retention."""

from __future__ import annotations

from functools import partial
from typing import Annotated

import typer

from bothends.admin import purge as operations
from bothends.admin.console import actor, console
from bothends.admin.purge import retentions_sharing_tables
from bothends.admin.topics import needs_broker
from bothends.brokers.contract import expire
from bothends.cli.options import AppArgument, AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, say
from bothends.engine.repairs.audit import audit
from bothends.engine.repairs.inbox_retention import keep_of


def purge(
    app: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
    history: Annotated[
        bool, typer.Option(help="Also remove old closed dead letters, records of finished external calls, and audit rows.")
    ] = True,
) -> None:
    """Remove inbox rows and history that are past their retention.

    Running workers also do this automatically.
    """
    total = operations.PurgeStatistics()
    kept = dict[str, float | None]()
    with console(app or app_option) as app_console:
        ask("Remove all rows that are older than their retention period?", yes)
        for declared in app_console.app.chosen(service):
            database, purged = app_console.database(declared), operations.PurgeStatistics()
            keeps = dict[str, float | None]()
            for consumer in declared.consumers.values():
                broker = app_console.broker(declared) if consumer.topics else None
                keeps[app_console.app.full_name(consumer)] = keep_of(consumer, broker)
            operations.purge(
                database.connection,
                database.store.admin,
                keeps,
                app_console.app.settings[declared.name],
                retentions=retentions_sharing_tables(app_console.app, declared),
                purged=purged,
                history=history,
            )
            if purged.rows.total():
                database.transact(partial(audit, database.store.admin, actor(by, reason), "purge", declared.name, purged.rows))
            total.rows.update(purged.rows)
            total.longest_s = max(total.longest_s, purged.longest_s)
            kept |= keeps
        for declared in app_console.app.chosen(service):
            if app_console.app.settings[declared.name].broker_url and needs_broker(declared):
                expire(app_console.broker(declared))
    if json:
        removed = dict(sorted(total.rows.items()))
        as_json({"removed": removed, "longest_transaction_s": round(total.longest_s, 4), "kept_s": kept})
        return
    for name, keep in kept.items():
        say(f"inbox {name}: rows are kept " + ("for ever" if keep is None else f"{keep / 3600:.1f} h"))
    say("removed: " + (", ".join(f"{n} {what}" for what, n in sorted(total.rows.items()) if n) or "nothing"))
