"""Finds settings that can break a promise, before they do. ``health`` finds what is wrong already. Changes no setting."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from inspect import signature

from bothends.admin import connections, queues
from bothends.admin.console import Console, Database
from bothends.admin.topics import in_use, needs_broker
from bothends.app import App
from bothends.brokers.contract import Broker
from bothends.codecs import manifests
from bothends.config.resolving import unknown_variables
from bothends.config.urls import mask
from bothends.core.error_texts import text_of
from bothends.core.risks import Risk
from bothends.errors import BothendsError, ConfigError, RegistryError
from bothends.events import queue_of
from bothends.registry import Registry
from bothends.repairs.purge import keep_of
from bothends.service import Consumer, Service
from bothends.service.handlers import TASK_TIMEOUT_S
from bothends.stores import drift, schema
from bothends.stores.faults import fault_of, sqlstate_of
from bothends.stores.operations import dead_letter_counts
from bothends.versions import chain, check_upcasters

__all__ = ["Examined", "examine", "risks_at"]

Examined = dict[str, list[Risk]]


def examine(console: Console, service: str | None, outage_s: float) -> Examined:
    """Returns the risks of each database, broker, topic and consumer, also if it has none. Topics must keep their events for
    ``outage_s`` seconds. A server that does not answer is an error, and the others are still examined."""
    app = console.app
    found: Examined = {
        "settings": [
            Risk(
                "warning", "unknown-variable", f"{name} sets nothing", "correct its name; `bothends config` lists the settings"
            )
            for name in unknown_variables(app.services)
        ]
    }
    brokers: dict[str, Broker] = {}
    for one in app.chosen(service):
        settings = app.settings[one.name]
        with risks_at(found, f"database {mask(settings.database_url or f'of {one.name}')}") as risks:
            risks += _of_database(database := console.database(one, any_shape=True))
            if all(risk.rule != "schema-version" for risk in risks):
                together = [its for its in app.declared(None) if _database_of(app, its.service) == _database_of(app, one)]
                risks += connections.risks(database, together, settings.connections)
        if settings.broker_url or needs_broker(one):
            with risks_at(found, f"broker {mask(settings.broker_url or f'of {one.name}')}") as risks:
                broker = console.answering_broker(one)
                risks += broker.risks()
                brokers[one.name] = broker
        if settings.registry_url or any(map(_reads_avro, app.declared(one.name))):
            registry = Registry(settings.registry_url)
            found[f"registry {registry.url or f'of {one.name}'}"] = list(_of_registry(registry))
    needed: dict[Broker, list[str]] = {}
    # An outbox that cannot be read was reported above.
    for one, topic, use in in_use(console, service, lambda _: None):
        if use.needed and one.name in brokers:
            with risks_at(found, f"topic {topic}") as risks:
                if not use.may_be_missing or brokers[one.name].topic(topic).state != "missing":
                    risks += _of_topic(brokers[one.name], topic, outage_s)
            needed.setdefault(brokers[one.name], []).append(topic)
    for broker, topics in needed.items():
        if (risks_of_needing := getattr(broker, "risks_of_needing", None)) is not None:  # Event Hubs allows few topics
            with risks_at(found, f"broker {mask(broker.url)}") as risks:
                risks += risks_of_needing(topics)
    for consumer in app.declared(service):
        with risks_at(found, f"consumer {app.full_name(consumer)}") as risks:
            risks += _of_consumer(consumer, brokers.get(consumer.service.name))
            risks += _of_stops(consumer, app.settings[consumer.service.name].stop_timeout_s)
            if (its := brokers.get(consumer.service.name)) is not None:
                risks += queues.risks(consumer, partial(console.group, consumer), its, outage_s)
                risks += _of_manifest_queues(console, consumer)
    return {where: list(dict.fromkeys(risks)) for where, risks in found.items()}


@contextmanager
def risks_at(found: Examined, where: str) -> Iterator[list[Risk]]:
    """Yields the list of risks for ``where``. An error of the block becomes one of them."""
    risks = found.setdefault(where, [])
    try:
        yield risks
    except BothendsError as error:
        risks.append(_error("unusable", error))
    except Exception as error:
        if fault_of(error) is None:
            raise
        denied, said = sqlstate_of(error) == "42501", text_of(error).partition("\n")[0]
        risks.append(
            Risk(
                "error",
                "unusable",
                f"{'denied' if denied else 'a question failed'}: {said}",
                "`bothends schema sql --grants relay=ROLE` prints the rights that a role needs"
                if denied
                else "check the server",
            )
        )


def _error(rule: str, error: BothendsError) -> Risk:
    what, _, fix = str(error).partition("; ")
    return Risk("error", rule, what, fix or "check the server, and the URL that `bothends config` shows")


def _database_of(app: App, service: Service) -> tuple[str | None, str]:
    return app.settings[service.name].database_url, service.schema


def _of_database(database: Database) -> Iterator[Risk]:
    yield from database.store.risks(database.connection)
    found = schema.shape(database.store, connection=database.connection)
    if (problem := found.problem()) and (found.start != found.latest or not found.faults):
        yield _error("schema-version", ConfigError(f"the database {problem}"))
        return
    if found.version > found.latest:  # a later release may have replaced indexes and triggers
        yield Risk(
            "warning",
            "schema-version",
            f"the tables have version {found.version}, and bothends knows {found.latest}",
            "upgrade bothends; until then it runs on them, but cannot check them for changes",
        )
        return
    changes = database.ask(drift.missing(database.store.admin))
    for line in changes:
        yield Risk("error", "schema-drift", line, "undo the change; `bothends schema sql` prints the original statements")
    # A restore of only the data, or a time without the triggers, parts dead letters and their counts.
    if not changes and database.ask(dead_letter_counts.are_wrong(database.store.admin)):
        yield Risk(
            "error",
            "dead-counts",
            "the counts of dead letters are wrong, so pages and alerts can miss some",
            f"stop the workers, and run `{dead_letter_counts.recount_script(database.store.admin)}`",
        )


def _reads_avro(consumer: Consumer) -> bool:
    return any(event.codec == "avro" for handler in consumer.handlers.values() for event in chain(handler.event, "up"))


def _of_registry(registry: Registry) -> Iterator[Risk]:
    try:
        registry.ping()
    except RegistryError as error:
        yield _error("registry", error)


def _of_topic(broker: Broker, topic: str, outage_s: float) -> Iterator[Risk]:
    state = broker.topic(topic)
    if state.state == "missing":
        so = ", so outbox_keep= cannot send its manifests, and nothing is verified" if topic.endswith(manifests.SUFFIX) else ""
        yield Risk("error", "topic", f"it does not exist{so}", "run `bothends topics create`")
    elif state.state != "ok":
        yield Risk("error", "topic", f"it cannot be used: {state.detail}", "check its brokers and your access rights")
    elif queue_of(topic) is None:
        keep_s = broker.window(topic).keep_s
        if keep_s is not None and keep_s < outage_s:
            yield Risk(
                "warning",
                "retention",
                f"it keeps events for {keep_s / 3600:.3g} h, so a consumer that is down for longer loses them",
                f"raise its retention to {outage_s / 3600:g} h, or name the longest outage you expect with --outage",
            )
        yield from broker.risks(topic)


def _of_manifest_queues(console: Console, consumer: Consumer) -> Iterator[Risk]:
    for own in queues.manifest_queues(console, consumer.service.name):
        if own.consumer is consumer and ((state := own.queues.state(own.group, own.topic)) is None or state.broken):
            what = f"it has no queue for {own.topic}" if state is None else f"{state.name} is broken ({state.broken})"
            # Its events still arrive, and another application may have turned the manifests on.
            yield Risk(
                "warning",
                "manifest-queue",
                f"{what}, so it would not notice a lost event",
                "run `bothends topics create`" if state is None else "`bothends topics resources` shows what it needs",
            )


def _of_stops(consumer: Consumer, stop_timeout_s: float) -> Iterator[Risk]:
    """A default says nothing about how long a handler takes."""
    default_s = signature(Service.consumer if consumer.schedule is None else Service.job).parameters["timeout_s"].default
    has_effects = any(handler.effects for handler in consumer.handlers.values())
    tasks = [variant for handler in consumer.handlers.values() for variant in handler.variants]
    longest_s = max((one.timeout_s or 0.0 for one in tasks if one.effects and one.timeout_s != TASK_TIMEOUT_S), default=0.0)
    if longest_s > stop_timeout_s:
        yield Risk(
            "warning",
            "stop-timeout",
            f"a task without a transaction may take {longest_s:g} s, but gets {stop_timeout_s:g} s at a stop, so each "
            "deployment can cut it off and begin it again",
            f"set stop_timeout_s to {longest_s:g} and let your process manager wait 10 s longer, or lower timeout_s",
        )
    if has_effects and consumer.timeout_s != default_s and consumer.timeout_s > stop_timeout_s:
        yield Risk(
            "warning",
            "stop-timeout",
            f"a handler with effects=True may take {consumer.timeout_s:g} s, but gets {stop_timeout_s:g} s at a stop, so each "
            "deployment can cut off a call and leave its outcome unknown",
            f"set stop_timeout_s to {consumer.timeout_s:g} and let your process manager wait 10 s longer, or lower timeout_s",
        )


def _of_consumer(consumer: Consumer, broker: Broker | None) -> Iterator[Risk]:
    if not consumer.handlers:
        yield Risk("error", "no-handler", "it has no handler", "name the handlers' module in Service(..., include=[...])")
    for handler in consumer.handlers.values():
        try:
            check_upcasters(handler.event)
        except ConfigError as error:
            yield _error("upcaster", error)
    if not consumer.owner and not consumer.built_in:
        yield Risk("warning", "owner", "it has no owner, so its alerts name no team", 'add owner="your-team" to the consumer')
    if consumer.at_most_once:
        yield Risk(
            "warning",
            "at-most-once",
            "it acknowledges before it handles, so a crash loses messages",
            "remove at_most_once=True, unless these messages may be lost",
        )
    if broker is not None and all(broker.topic(topic).state == "ok" for topic in consumer.topics):
        try:
            keep_of(consumer, broker)
        except ConfigError as error:
            yield _error("inbox-retention", error)
