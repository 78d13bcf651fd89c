"""Reads the figures of ``status`` from databases and brokers, so that they are known even if no relay or worker runs.

Counts stop at a limit (see ``core/display.py``), so that ``status`` stays fast with a large backlog. The counts of dead
letters are exact.
"""

from collections.abc import Sequence
from datetime import UTC, datetime

from bothends.admin import celery_numbers, ignored_types, lag, mutes, running, symptoms, troubles, waits, warnings
from bothends.admin.console import AdminDatabase, AdminSession, WrongTables
from bothends.admin.consumer_numbers import consumer_status, loops, never_started
from bothends.admin.health import unreachable
from bothends.admin.hooks import StatusHooks
from bothends.admin.left_behind import left_behind, stranded
from bothends.admin.outbox_numbers import outbox_status
from bothends.admin.status_types import (
    AppStatus,
    ConsumerNumbers,
    ConsumerStatus,
    LoopStatus,
    Mute,
    OptionalFields,
    OutboxStatus,
    UnreadableOutboxStatus,
)
from bothends.base.codecs.manifests import group_for
from bothends.base.config.urls import mask
from bothends.brokers.contract import Broker
from bothends.core import consequences
from bothends.errors import BothendsError, ConfigError, PublishError
from bothends.service import Consumer, Service
from bothends.stores import receipts
from bothends.stores.consumers import by_name, one_of_each_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import consumer_counts
from bothends.stores.operations.consumer_rows import FutureWorkCountKey, find_owed
from bothends.stores.receipts import KEPT_S, BrokerWithFailoverCheck
from bothends.stores.steps import Steps
from bothends.stores.troubles import OUTBOX, HealthProblem, noted

__all__ = ["consumer_status", "outbox_status", "read", "unread"]

_TABLES_FIX = "`bothends schema status` shows the details"


def read(console: AdminSession, service: str | None, hooks: StatusHooks) -> AppStatus:
    """Reads the status of the application, or of one service: ``outboxes``, ``consumers``, ``abandoned`` groups, what is
    ``left_behind``, ``warnings``, and what is ``unknown``. Consumers that only ``inbox.add`` has used are listed as ``loops``;
    they have neither lag nor workers."""
    builder = _AppStatusBuilder(console, service, hooks)
    for chosen in console.app.chosen(service):
        builder.add_service(chosen)
    return builder.finish()


def unread(app: str, unknown: Sequence[HealthProblem]) -> AppStatus:
    """Returns an empty status that only reports what could not be read: as findings in ``unknown``, and as text in
    ``problems``."""
    return {
        "app": app,
        "outboxes": [],
        "consumers": [],
        "loops": [],
        "abandoned": {},
        "left_behind": [],
        "warnings": [],
        "unknown": [troubles.as_finding(finding) for finding in unknown],
        "problems": [f"{finding.where}: {finding.what}" for finding in unknown],
        "commands": [],
        "mutes": [],
    }


class _AppStatusBuilder:
    """Collects the parts of one status, service by service. Services may share a database or a broker."""

    def __init__(self, console: AdminSession, chosen: str | None, hooks: StatusHooks) -> None:
        self._console = console
        self._chosen = chosen
        self._hooks = hooks
        self._outboxes: list[OutboxStatus | UnreadableOutboxStatus] = []
        self._consumers: list[ConsumerStatus] = []
        self._loops: list[LoopStatus] = []
        self._left_behind: list[HealthProblem] = []
        self._warnings: list[HealthProblem] = []
        self._unknown: list[HealthProblem] = []
        self._mutes: list[Mute] = []
        self._brokers: list[Broker] = []
        self._outbox_databases: list[AdminDatabase] = []
        self._consumer_databases: dict[str, AdminDatabase] = {}
        self._owed: dict[AdminDatabase, dict[FutureWorkCountKey, int]] = {}

    def add_service(self, service: Service) -> None:
        try:
            database = self._console.database(service)
            outbox = None if database in self._outbox_databases else self._read_outbox(service, database)
            consumers = _consumers_of(self._console, service, database, self._hooks)
            self._add_ignored_types(service, database, consumers)
            with_celery = {one["consumer"] for one in consumers if not one["topics"] and "job" not in one}
            found_loops = database.ask(loops(database.store.admin, service.name))
            self._loops += [loop for loop in found_loops if loop["consumer"] not in with_celery]
            self._add_warnings(service, database, with_outbox=outbox is not None)
        except BothendsError as error:
            self._outboxes.append({"name": service.name, "error": str(error), "wrong_tables": isinstance(error, WrongTables)})
            self._unknown.append(
                HealthProblem("tables", str(error), _TABLES_FIX, where=service.name)
                if isinstance(error, WrongTables)
                else unreachable(service.name, str(error))
            )
            return
        if outbox is not None:
            self._outbox_databases.append(database)
            self._outboxes.append(outbox)
        broker = self._answering_broker(service) if any(consumer["topics"] for consumer in consumers) else None
        reading = None if broker is None else lag.BrokerReading(broker, consumers)
        for consumer in consumers:
            self._add_consumer(consumer, database, reading)

    def finish(self) -> AppStatus:
        console = self._console
        celery_numbers.add_to_consumers(self._outboxes, self._consumers)
        placed = [(consumer, self._consumer_databases[consumer["consumer"]]) for consumer in self._consumers]
        for where, what in self._hooks.add_troubles(console, placed, self._outbox_databases).items():
            self._unknown.append(unreachable(where, what))
        gone = {consumer["consumer"] for consumer in self._consumers if not (consumer["declared"] or consumer["worker_alive"])}
        self._left_behind += stranded(console, gone, self._owed)
        names = {name for consumer in console.app.declared() for name in console.names(consumer)}
        names |= {consumer["group"] for consumer in self._consumers if consumer["consumer"] in names}
        names |= set(map(group_for, names))
        commands = self._find_command_problems()
        self._add_unmuted_failures()
        abandoned = lag.abandoned(self._brokers, names, self._unknown)
        return {
            **unread(console.app.name, self._unknown),
            "outboxes": self._outboxes,
            "consumers": self._consumers,
            "loops": self._loops,
            "abandoned": abandoned,
            "left_behind": [troubles.as_finding(finding) for finding in self._left_behind],
            "warnings": [troubles.as_finding(finding) for finding in self._warnings],
            "commands": [troubles.as_finding(finding) for finding in commands],
            "mutes": mutes.merged(self._mutes),
        }

    def _add_unmuted_failures(self) -> None:
        muted = {mute["where"]: mute["only"] for mute in mutes.merged(self._mutes) if mute["kind"] == "failing"}
        for consumer in self._consumers:
            if consumer["failing"] and (names := muted.get(name := consumer["consumer"])):
                database = self._consumer_databases[name]
                try:
                    database.ask(symptoms.add_unmuted(database.store.admin, consumer, names))
                except BothendsError as error:
                    self._unknown.append(unreachable(name, f"the failures that are not muted are unknown: {error}"))

    def _find_command_problems(self) -> list[HealthProblem]:
        away = {outbox["name"] for outbox in self._outboxes if "error" in outbox}
        try:
            return self._hooks.command_problems(self._console, self._chosen, away)
        except BothendsError as error:
            self._unknown.append(unreachable("requests", str(error)))
            return []

    def _read_outbox(self, service: Service, database: AdminDatabase) -> OutboxStatus:
        """Reads the status of a service's outbox. Also collects the pending work and the messages of undeclared consumers in
        its database."""
        outbox = database.ask(outbox_status(database.store.admin))
        celery_numbers.add_to_outbox(self._console, service, database, outbox)
        outbox["troubles"] += map(troubles.as_json, _find_failover_losses(self._console, service, database, self._unknown))
        self._owed[database] = database.ask(find_owed(database.store.admin, whole=False))
        namesakes, strangers = _find_left_behind(self._console, database, self._chosen)
        self._left_behind += namesakes
        self._warnings += strangers
        self._mutes += database.ask(mutes.active(database.store.admin, [one.name for one in self._console.app.services]))
        return {"name": service.name, "database": mask(database.store.url), **outbox}

    def _add_warnings(self, service: Service, database: AdminDatabase, *, with_outbox: bool) -> None:
        app = self._console.app
        full_names = {
            name: app.full_name(consumer) for consumer in app.declared(service.name) for name in self._console.names(consumer)
        }
        places = {**full_names, service.name: service.name} | ({OUTBOX: f"outbox {service.name}"} if with_outbox else {})
        self._warnings += database.ask(warnings.stored(database.store.admin, places))

    def _add_ignored_types(self, service: Service, database: AdminDatabase, consumers: Sequence[ConsumerStatus]) -> None:
        """Adds the findings and warnings about events that were ignored although a live worker handles their type."""
        ignoring = {consumer["group"]: consumer for consumer in consumers if consumer["ignored_types"]}
        for row, owner, declared in self._console.owned(database) if ignoring else ():
            if owner is service and (consumer := ignoring.get(row.group)) is not None:
                has_positions = self._console.has_positions(service)
                reports = database.ask(ignored_types.find(database.store.admin, row, declared, has_positions=has_positions))
                consumer["troubles"] += map(troubles.as_json, reports.findings)
                self._warnings += [report._replace(where=consumer["consumer"]) for report in reports.warnings]

    def _answering_broker(self, service: Service) -> Broker | None:
        """Returns the service's broker, or None if it does not answer. Adds one finding for each unreachable broker."""
        if (broker := self._console.broker_or_none(service)) is not None:
            self._brokers.append(broker)
            return broker
        url = mask(self._console.app.settings[service.name].broker_url or "")
        description = f"the broker {url or '(none configured)'} is not responding, so the lag is unknown"
        if all(finding.what != description for finding in self._unknown):
            self._unknown.append(unreachable(service.name, description))
        return None

    def _add_consumer(self, consumer: ConsumerStatus, database: AdminDatabase, reading: lag.BrokerReading | None) -> None:
        declared = self._console.declared(consumer["consumer"]) if consumer["declared"] else None
        if declared is not None:
            consumer["runbook"] = declared.runbook
            consumer["alert_late_s"] = declared.alert_late_s
            consumer["never_received_types"] = sorted(set(declared.handlers) - set(consumer["received_types"]))
        if not consumer["topics"]:
            consumer |= {"lag": 0, "lag_shares": 0, "drain_s": 0.0}
            waits.add_at_broker(consumer, [], is_known=True)
        elif reading is not None:
            lag.add_from_broker(consumer, declared, database, reading, self._unknown)
        self._consumers.append(consumer)
        self._consumer_databases[consumer["consumer"]] = database


def _find_left_behind(
    console: AdminSession, database: AdminDatabase, service: str | None
) -> tuple[list[HealthProblem], list[HealthProblem]]:
    """Returns findings and warnings about messages of consumers that belong to no service of this application. Ignores
    consumers of this application's services that have another database URL: it may lead to this database with another role, or
    to a copy that took their messages along."""
    rows = console.owned(database)
    prefixes = tuple(map(console.prefix, console.app.services))
    others = [row for row, owner, _ in rows if owner is None and not row.name.startswith(prefixes)]
    return database.ask(left_behind(database.store.admin, others, console.started(database, service))) if others else ([], [])


def _consumers_of(console: AdminSession, service: Service, database: AdminDatabase, hooks: StatusHooks) -> list[ConsumerStatus]:
    """Returns the status of the service's consumers and jobs: those that have run, even if they were removed from the code
    since, and those that have never started."""
    admin = database.store.admin
    owned = [(row, declared) for row, owner, declared in console.owned(database) if owner is service]
    by_group = {row.group: declared for row, declared in owned}
    started = database.ask(consumer_status(admin, [row.id for row, _ in owned]))
    entries = [(numbers, by_group.get(numbers["group"])) for numbers in started]
    unstarted = [declared for declared in console.app.declared(service.name) if declared not in by_group.values()]
    readings = [_unstarted(admin, console.app.full_name(declared), declared) for declared in unstarted]
    entries += zip(database.ask_all(readings), unstarted, strict=True)
    with_declarations = [(_with_declaration(row, declared, database, hooks), declared) for row, declared in entries]
    hooks.add_numbers(with_declarations, database, has_positions=console.has_positions(service))
    consumers = [consumer for consumer, _ in with_declarations]
    running.add_to_status(console, database, dict(owned), consumers)
    hooks.add_service_numbers(console, database, consumers)
    return consumers


def _unstarted(admin: AdminSteps, name: str, declared: Consumer) -> Steps[ConsumerNumbers]:
    """Returns the figures of a consumer that no worker has run. Celery's workers may have stored dead letters for it."""
    if celery_numbers.is_for_celery(declared) and (row := by_name((yield from recorded(admin.table)), name)):
        for numbers in (yield from consumer_status(admin, [row.id])):
            numbers["worker_alive"], numbers["worker_seen_age_s"] = False, None
            return numbers
    return never_started(name, declared, (yield from noted(admin)))


def _with_declaration(
    row: ConsumerNumbers, declared: Consumer | None, database: AdminDatabase, hooks: StatusHooks
) -> ConsumerStatus:
    """Completes a consumer's stored figures with what its declaration shows. Fields that are filled in later get defaults here,
    which fixes their order in the JSON."""
    admin = database.store.admin
    fields: OptionalFields = {} if declared is None else hooks.declared_fields(row["consumer"], database, declared)
    if declared is not None and declared.fed_by_service:
        row["applications"] = one_of_each_name(row["applications"])
    if (
        declared is not None
        and declared.schedule is None
        and (others := [topic for topic in declared.topics if topic not in row["topics"]])
    ):
        # The row has the topics of the worker that started last, which may have been one of an earlier release.
        read = database.ask(consumer_counts.topics_ever_read(admin, row["group"])) if row["topics"] else others
        row["topics"] += [topic for topic in others if topic in read]
    return {
        **row,
        "declared": declared is not None,
        **fields,
        "verified": [],
        "not_verified": [],
        "has_effects": declared is not None and any(handler.effects for handler in declared.handlers.values()),
        "running": 0,
        "long_runs": [],
        "limits": [],
        "runbook": None,
        "never_received_types": [],
        "alert_late_s": None,
    }


def _find_failover_losses(
    console: AdminSession, service: Service, database: AdminDatabase, unknown: list[HealthProblem]
) -> list[HealthProblem]:
    """Checks whether the broker still has the last records that it confirmed to the outbox's relays. Returns a problem report
    if a failover has lost events in the last seven days, or may have. Adds a finding to ``unknown`` if the broker cannot be
    asked."""
    stored = [row for row in database.ask(receipts.stored(database.store.admin)) if row.age_s < KEPT_S]
    try:
        if not stored or not isinstance(broker := console.broker(service), BrokerWithFailoverCheck):
            return []
        console.answering_broker(service)
        fates = [(row, broker.fate(row.receipt)) for row in stored]
    except (ConfigError, PublishError) as error:
        unknown.append(unreachable(f"outbox {service.name}", f"it is unknown whether the broker has kept its events: {error}"))
        return []
    lost = [row for row, fate in fates if fate == "lost"]
    if not (affected := lost or [row for row, fate in fates if fate == "kept" and not row.final]):
        return []
    at = datetime.fromtimestamp(affected[0].at_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    what = (
        f"has lost the last events that were published before {at}"
        if lost
        else f"may have lost the events that a relay published around {at}, when it was killed or disconnected"
    )
    return [
        HealthProblem(
            "broker_lost_events",
            f"a failover or a restore of the broker {what}",
            ("" if lost else "a failover to a synchronous standby loses nothing; otherwise ")
            + f"{consequences.ADD_AGAIN}; this finding is reported for seven days",
        )
    ]
