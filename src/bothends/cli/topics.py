"""``topics``: checks, creates and deletes topics and the queues of consumers, and maps events to services."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

import typer

from bothends.admin import broker_recovery
from bothends.admin import topics as operations
from bothends.admin.console import AdminSession, actor, console
from bothends.admin.queues import UNREAD_FIX, check_no_relay, consumer_queues, manifest_queues, resources, unread
from bothends.base.config.urls import mask
from bothends.cli.options import AppArgument, AppOption, By, Json, Reason, ServiceOption, Yes
from bothends.cli.output import as_json, ask, copyable, note, say, table

app = typer.Typer(no_args_is_help=True)
_SHAPES = {"service": '["{}"]', "event": '(["{}"])', "consumer": '[["{}"]]'}


@app.command("check")
def check_(app_: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Check that the application's topics exist at the broker.

    This checks the topics that the code declares, the topics of events that are waiting in the outbox, and each service's
    default topic. On a broker with queues, it also checks each consumer's queues. Exits with status 1 if a required topic or
    queue is missing or unusable.
    """
    rows: list[dict[str, Any]] = []
    with console(app_ or app_option) as app_console:
        for declared, name, use in operations.in_use(app_console, service, note):
            state = app_console.answering_broker(declared).topic(name)
            rows.append(
                {
                    "topic": name,
                    "service": declared.name,
                    "used_by": use.by,
                    "state": state.state,
                    "partitions": state.partitions,
                    "detail": state.detail,
                    "needed": use.needed and not (use.may_be_missing and state.state == "missing"),
                }
            )
        for consumer_queue in (*consumer_queues(app_console, service), *manifest_queues(app_console, service)):
            queue = consumer_queue.queues.state(consumer_queue.group, consumer_queue.topic)
            rows.append(
                {
                    "topic": consumer_queue.topic,
                    "service": consumer_queue.consumer.service.name,
                    "used_by": f"the queue of {consumer_queue.group}",
                    "state": "missing" if queue is None else "broken" if queue.broken else "ok",
                    "partitions": 1,
                    "detail": "" if queue is None else queue.broken or queue.name,
                    "needed": True,
                }
            )
        rows += (dropped := _unread_rows(app_console, service))
    if json:
        as_json(rows)
    else:
        lines = [row if row["needed"] or row["state"] in ("ok", "unread") else row | {"state": "not needed"} for row in rows]
        table(("topic", "service", "used by", "state", "partitions", "detail"), lines)
        if any(r["state"] == "missing" and r["needed"] for r in rows):
            say(copyable("`bothends topics create` creates the missing topics and queues", app_ or app_option))
        for row in dropped:
            say(f"{row['detail']} is no longer read, and keeps growing: {UNREAD_FIX}")
    raise typer.Exit(0 if all(r["state"] == "ok" or not r["needed"] for r in rows) else 1)


def _unread_rows(app_console: AdminSession, service: str | None) -> list[dict[str, Any]]:
    """Returns the rows of ``topics check`` for queues that their consumer no longer reads. They do not fail the check, because
    it may run before a deployment, while the running release still reads these queues."""
    groups = {queue.group: queue.consumer for queue in consumer_queues(app_console, service)}
    return [
        {
            "topic": topic,
            "service": consumer.service.name,
            "used_by": f"the queue of {group}",
            "state": "unread",
            "partitions": 1,
            "detail": state.name,
            "needed": False,
        }
        for group, consumer in groups.items()
        for topic, state in unread(consumer, group, app_console.answering_broker(consumer.service), note).items()
    ]


@app.command("create")
def create_(app_: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False) -> None:
    """Create the application's missing topics.

    This creates the topics that the code declares, and the topics of events that are waiting in the outbox. On a broker with
    queues, it also creates each consumer's queues. A new queue receives only the events that are published after its creation.
    """
    with console(app_ or app_option) as app_console:
        created, existing = _create(app_console, service)
    if json:
        as_json({"created": created, "there": existing})
    else:
        say(f"created: {', '.join(created) or 'none'}; already existed: {', '.join(existing) or 'none'}")


def _create(app_console: AdminSession, service: str | None) -> tuple[list[str], list[str]]:
    """Creates the application's missing topics and queues. Returns the names of those created, and of those that already
    existed."""
    created: list[str] = []
    existing: list[str] = []
    check_no_relay(app_console, list(consumer_queues(app_console, service)))
    for declared, name, use in operations.in_use(app_console, service, note):
        if use.needed and name not in created + existing:
            partitions = operations.partitions_of(name, app_console.app.settings[declared.name].partitions)
            (created if app_console.answering_broker(declared).create_topic(name, partitions) else existing).append(name)
    for queue in (*consumer_queues(app_console, service), *manifest_queues(app_console, service)):
        names = created if queue.queues.create(queue.group, queue.topic) else existing
        names.append(f"the queue of {queue.group} for {queue.topic}")
    return created, existing


@app.command("recover")
def recover_(
    app_: AppOption = None,
    service: ServiceOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Recover after the broker lost its topics or was replaced.

    Stop all relays and workers first. The command creates the application's topics and queues, assigns its outboxes to this
    broker, and resets each consumer whose position was lost to the first record. Afterwards, run `bothends outbox resend
    --first` to restore the events.
    """
    with console(app_) as app_console:
        broker_recovery.check_stopped(app_console, service)
        services = [declared for declared in app_console.app.chosen(service) if operations.needs_broker(declared)]
        urls = sorted({mask(app_console.answering_broker(declared).url) for declared in services})
        ask(f"Continue with the broker {', '.join(urls)}?", yes)
        created, _ = _create(app_console, service)
        who = actor(by, reason)
        moved = [
            declared.name
            for declared in services
            if broker_recovery.adopt(app_console.database(declared), app_console.answering_broker(declared), who)
        ]
        reset = [name for declared in services for name in broker_recovery.restart_consumers(app_console, declared, who)]
    if json:
        as_json({"created": created, "moved": moved, "reset": reset})
        return
    say(
        f"created: {', '.join(created) or 'none'}; outboxes moved: {', '.join(moved) or 'none'}; consumers reset: "
        f"{', '.join(reset) or 'none'}"
    )
    command = "bothends outbox resend --first --all-consumers --since TIME"
    say(copyable(f"before you start the relays, run `{command}` to resend the events that may have been lost", app_))


@app.command("resources")
def resources_(
    app_: AppArgument = None, app_option: AppOption = None, service: ServiceOption = None, json: Json = False
) -> None:
    """Print the resources needed on a broker with queues.

    The output lists what `bothends topics create` would create, and the minimum permissions for relays and workers. Use it if
    you manage the broker with a tool such as Terraform.
    """
    with console(app_ or app_option) as app_console:
        listed = resources(app_console, service, note)
    if json:
        as_json([resource._asdict() for resource in listed])
        return
    for resource in listed:
        say(f"{resource.kind} {resource.name}")
        for name, value in resource.settings.items():
            say(f"  {name} = {value}")


@app.command("delete")
def delete_(
    topics: Annotated[list[str], typer.Argument(metavar="TOPIC...", help="The topics to delete.")],
    app_: AppOption = None,
    by: By = None,
    reason: Reason = "",
    yes: Yes = False,
    json: Json = False,
) -> None:
    """Delete topics and all of their events.

    This also deletes the application's consumer groups that read no other topic. The command is meant for test environments,
    and cannot be undone. Stop all relays and workers first.
    """
    with console(app_) as app_console:
        users = operations.users_of(app_console, topics, note)
        ask(f"Delete {', '.join(sorted(users))}, with every event in them?", yes)
        groups = operations.delete(app_console, users, actor(by, reason))
    if json:
        as_json({"deleted": sorted(users), "groups": groups})
    else:
        say(f"deleted: {', '.join(sorted(users))}; consumer groups: {', '.join(groups) or 'none'}")


@app.command("map")
def map_(
    app_: AppArgument = None,
    app_option: AppOption = None,
    service: ServiceOption = None,
    newest: Annotated[
        int, typer.Option("--newest", min=1, help="How many of the newest records to read from each partition.")
    ] = 1_000,
    mermaid: Annotated[bool, typer.Option("--mermaid", help="Print a Mermaid flowchart, for use in Markdown.")] = False,
    json: Json = False,
) -> None:
    """Show the producers and consumers of each event type.

    The producers are found in the newest records of each topic. Only this application's consumers are shown, although other
    applications may handle the same events.
    """
    with console(app_ or app_option) as app_console:
        flows = operations.flows(app_console, service, newest)
        name = app_console.app.name
        if not all(map(app_console.has_positions, app_console.app.chosen(service))):
            note("a broker with queues does not retain delivered events, so their producers cannot be shown")
    if json:
        as_json([flow._asdict() for flow in flows])
    elif mermaid:
        say(_flowchart(flows))
    else:
        rows = []
        for flow in flows:
            added_by = ", ".join(flow.added_by) or "(none seen)"
            handled_by = ", ".join(flow.handled_by) or f"(none in {name})"
            rows.append([flow.event, flow.topic, added_by, handled_by])
        table(("event", "topic", "added by", "handled by"), rows, empty="no event was added yet, and no consumer has a handler")


def _flowchart(flows: Sequence[operations.EventCatalogEntry]) -> str:
    numbers: dict[tuple[str, str], str] = {}
    lines = ["flowchart LR"]

    def node(kind: str, name: str) -> str:
        if (kind, name) not in numbers:
            number = numbers[kind, name] = f"{kind}{len(numbers)}"
            text = name.replace("&", "&amp;").replace('"', "&quot;").replace("<", "&lt;")
            lines.append(f"  {number}{_SHAPES[kind].format(text)}")
        return numbers[kind, name]

    for flow in flows:
        event = node("event", f"{flow.event} ({flow.topic})")
        lines += [f"  {node('service', source)} --> {event}" for source in flow.added_by]
        lines += [f"  {event} --> {node('consumer', consumer)}" for consumer in flow.handled_by]
    return "\n".join(lines)
