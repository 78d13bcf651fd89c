"""``consumers reset``: moves a consumer's position, and with ``--again`` replays its events."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

import typer

from bothends.admin import consumers as operations
from bothends.admin import open_calls, replays, resets
from bothends.admin.console import AdminSession, actor, console
from bothends.admin.queues import has_foreign_positions
from bothends.brokers.contract import StartAt
from bothends.cli.options import AppOption, By, ConsumerName, Json, Reason, Yes
from bothends.cli.output import as_json, ask, note, note_open_calls, progress, say, table
from bothends.core.display import amount
from bothends.engine.repairs.audit import AuditActor, consumer_row
from bothends.errors import ConfigError
from bothends.service import Service
from bothends.stores.consumers import StoredConsumer
from bothends.stores.operations.dropped_rows import extent
from bothends.stores.operations.replay_rows import EDITED_MAX


def reset_(
    consumer: ConsumerName,
    to: Annotated[
        str,
        typer.Option(
            "--to", metavar="earliest|latest|TIME|OFFSET", help="The position from which the consumer continues to read."
        ),
    ],
    topic: Annotated[str | None, typer.Option("--topic", help="Reset only this topic.")] = None,
    partition: Annotated[int | None, typer.Option("--partition", min=0, help="Reset only this partition.")] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Show what would be handled again or skipped, and change nothing.")
    ] = False,
    again: Annotated[
        bool,
        typer.Option(
            "--again",
            help="Handle every event from that position on again, even if it is in the inbox. The consumer must be declared "
            "with replayable=True.",
        ),
    ] = False,
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Move a consumer's read position (offset).

    Stop the consumer's workers first. Messages that are already in its inbox are dropped as duplicates, and are not handled
    again, unless you pass --again. If a reset with --again is interrupted, the consumer stays paused until you repeat it.
    """
    start = resets.target(to)
    if again:
        if topic is not None or partition is not None:
            raise ConfigError("--again replays all of the consumer's topics and partitions; remove --topic and --partition")
        _replay(consumer, start, app_, actor(by, reason), dry_run=dry_run, yes=yes, json=json)
    else:
        _move(consumer, start, topic, partition, app_, actor(by, reason), dry_run=dry_run, yes=yes, json=json)


def _move(
    consumer: str,
    start: StartAt | int,
    topic: str | None,
    partition: int | None,
    app_: str | None,
    by: AuditActor,
    *,
    dry_run: bool,
    yes: bool,
    json: bool,
) -> None:
    """Carries out ``consumers reset`` without ``--again``."""
    with console(app_) as app_console:
        service, name = operations.of_worker(app_console, consumer)
        database, broker = app_console.database(service), app_console.answering_broker(service)
        row = database.ask(consumer_row(database.store.admin, name))
        declared = app_console.declared(name)
        topics = [topic] if topic else list(declared.topics if declared is not None else row.topics)
        targets = resets.targets(broker, row, topics, start, partition)
        moves = [target for target in targets if target.is_move]
        effect = resets.effect(database, broker, row, declared, moves)
        summary = _reset_effect(moves, effect)
        parked, _ = database.ask(extent(database.store.admin, row.id))
        summary += _foreign_group(app_console, service, row)
        if any(move.to > move.lag.position for move in moves):
            note_open_calls(database.ask(open_calls.of_consumer(database.store.admin, row.id, only_unread=True)))
        if unfinished := database.ask(replays.unfinished(database.store.admin, row)):
            note(
                f"{unfinished} has not finished. A reset without --again abandons that replay, so only some events may be "
                f"handled again. The consumer stays paused until you run `bothends consumers resume {name}`"
            )
        if not dry_run:
            ask(f"{name}: {summary}. Set the position?", yes)
            resets.reset(database, broker, row, targets, by, start)
            if unfinished:
                database.transact(lambda: replays.abandon(database.store.admin, row, by))
    if json:
        as_json(_reset_report(name, moves, effect) | {"parked": parked, "dry_run": dry_run})
        return
    rows = [[*move.lag[:3], move.to] for move in moves]
    table(("topic", "partition", "position", "to"), rows, empty=f"{name} is already at that position")
    if moves:
        say(summary + ("; nothing was changed" if dry_run else ""))
    if parked:
        waiting = amount(parked, "message waits", "messages wait")
        say(
            f"{waiting} in the database, and will still run; `bothends consumers drop {name}` drops the messages whose "
            "handler has not started"
        )


def _replay(
    consumer: str, start: StartAt | int, app_: str | None, by: AuditActor, *, dry_run: bool, yes: bool, json: bool
) -> None:
    """Carries out ``consumers reset --again``."""
    with console(app_) as app_console:
        service, name = operations.of_worker(app_console, consumer)
        database = app_console.database(service)
        row = database.ask(consumer_row(database.store.admin, name))
        replay = replays.ConsumerReplay(database, app_console.answering_broker(service), row, app_console.declared(name), start)
        with progress("searching the broker", None) as advance:
            risks = replay.risks(advance)
        effect = replay.preview()
        edited = replay.edited()
        summary = _replay_effect(effect) + _foreign_group(app_console, service, row)
        if risks.gone:
            summary += (
                f". The broker no longer has {amount(risks.gone, 'event')} that the consumer has handled since that time, so "
                "data that you delete may not be rebuilt"
            )
        for event in edited:
            note(
                f"{event.type} {event.id!r} succeeded only after dead letter {event.dead_letter} was edited; the replay reads "
                "the original body, which may fail again"
            )
        if len(edited) == EDITED_MAX:
            note(f"only the first {EDITED_MAX} edited events are listed")
        for warning in risks.warnings:
            note(warning)
        if not dry_run:
            ask(f"{name}: {summary}. Replay them?", yes)
            records = sum(lag._replace(position=to).unread for lag, to in replay.partitions)
            try:
                with progress("clearing the inbox", records) as advance:
                    replay.run(by, advance)
            finally:
                if replay.is_half_done:
                    note(f"the reset has not finished; {name} stays paused until you run this command again")
        parked, _ = database.ask(extent(database.store.admin, row.id))
    if json:
        report = _reset_report(name, replay.partitions, effect) | risks._asdict()
        as_json(report | {"edited": [event._asdict() for event in edited], "parked": parked, "dry_run": dry_run})
        return
    table(("topic", "partition", "position", "to"), [[*move.lag[:3], move.to] for move in replay.partitions])
    say(summary + ("; nothing was changed" if dry_run else "; the replay begins when you start the workers"))


def _foreign_group(app_console: AdminSession, service: Service, row: StoredConsumer) -> str:
    if not has_foreign_positions(app_console, service, row):
        return ""
    return (
        f"; the group {row.group} belongs to another database: if this database is a copy, the reset also moves the position "
        "of the original"
    )


def _reset_report(
    name: str, moves: Sequence[resets.PartitionOffsetChange], effect: resets.OffsetResetPreview
) -> dict[str, Any]:
    return {"consumer": name, "moves": [move.as_json() for move in moves], **effect._asdict()}


def _replay_effect(effect: resets.OffsetResetPreview) -> str:
    parts = [amount(effect.again, "event") + " will be handled"]
    if effect.dropped:
        parts.append(f"{effect.dropped} skipped as duplicates, dead letters or discarded events")
    if effect.ignored:
        parts.append(f"{effect.ignored} ignored because no handler matches")
    return ", ".join(parts) + ("" if effect.whole else f" (only the first {resets.LOOKED_AT_MAX} records were counted)")


def _reset_effect(moves: Sequence[resets.PartitionOffsetChange], effect: resets.OffsetResetPreview) -> str:
    parts = [amount(effect.again, "message") + " will be handled (not in the inbox)"]
    if effect.forgotten:
        parts.append(f"of which {effect.forgotten} may have been purged from the inbox and would take effect again")
    if effect.doubtful:
        parts.append(f"{effect.doubtful} turned into dead letters because they may have been purged from the inbox")
    if effect.dropped:
        parts.append(f"{effect.dropped} dropped as duplicates")
    if effect.skipped:
        parts.append(f"{effect.skipped} skipped, and never handled")
    if effect.ignored:
        parts.append(f"{effect.ignored} ignored because no handler matches")
    more = "" if effect.whole else f" (only the first {resets.LOOKED_AT_MAX} records were counted)"
    return f"{amount(len(moves), 'partition')}: {', '.join(parts)}{more}"
