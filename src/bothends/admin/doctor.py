"""Finds settings that put a delivery guarantee at risk, without changing any. ``health`` finds what is already wrong."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from bothends.admin import queues
from bothends.admin.connection_risks import connection_risks
from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.topics import in_use, needs_broker
from bothends.base.codecs import manifests
from bothends.base.config.resolving import unknown_variables
from bothends.base.config.urls import mask
from bothends.base.events import queue_of
from bothends.base.registry import ConfluentRegistryClient
from bothends.base.versions import chain, check_upcasters
from bothends.brokers.contract import Broker
from bothends.core.error_texts import text_of
from bothends.core.risks import ConfigurationRisk
from bothends.engine.repairs.inbox_retention import keep_of
from bothends.errors import BothendsError, ConfigError, RegistryError
from bothends.service import Consumer, Service
from bothends.service.application import LoadedApplication
from bothends.service.assumed_topic import find_assumed_topic
from bothends.service.handlers import JOB_TIMEOUT_S, TASK_TIMEOUT_S
from bothends.stores import schema, schema_detection
from bothends.stores.faults import fault_of, sqlstate_of
from bothends.stores.operations import cause_rows

Examined = dict[str, list[ConfigurationRisk]]


def examine(console: AdminSession, service: str | None, outage_s: float) -> Examined:
    """Returns the configuration risks of each database, broker, topic and consumer; the list may be empty. Topics must keep
    their events for ``outage_s`` seconds. An unreachable server is reported as an error, and the others are still examined."""
    app = console.app
    examined: Examined = {"settings": []}
    for name in unknown_variables(app.services):
        what = f"{name} has no effect, because it matches no setting or service"
        fix = "correct the name; `bothends config` lists the settings"
        examined["settings"].append(ConfigurationRisk("warning", "unknown-variable", what, fix))
    brokers: dict[str, Broker] = {}
    for chosen in app.chosen(service):
        settings = app.settings[chosen.name]
        with risks_at(examined, f"database {mask(settings.database_url or '') or f'of {chosen.name}'}") as risks:
            risks += _database_risks(database := console.database(chosen, any_shape=True))
            if all(risk.rule != "schema-version" for risk in risks):
                together = [
                    consumer
                    for consumer in app.declared(None)
                    if _database_of(app, consumer.service) == _database_of(app, chosen)
                ]
                risks += connection_risks(database, together, settings.connections)
        if settings.broker_url or needs_broker(chosen):
            with risks_at(examined, f"broker {mask(settings.broker_url or '') or f'of {chosen.name}'}") as risks:
                broker = console.answering_broker(chosen)
                risks += broker.risks()
                brokers[chosen.name] = broker
        if (second := chosen.second_broker) is not None:
            examined.setdefault(f"{second.name} broker {second.masked_url()}", []).extend(second.risks())
        if settings.registry_url or any(map(_reads_avro, app.declared(chosen.name))):
            registry = ConfluentRegistryClient(settings.registry_url)
            examined[f"registry {registry.url or f'of {chosen.name}'}"] = list(_registry_risks(registry))
    needed: dict[Broker, list[str]] = {}
    # An outbox that cannot be read was reported above.
    for chosen, topic, use in in_use(console, service, lambda _: None):
        if use.needed and chosen.name in brokers:
            with risks_at(examined, f"topic {topic}") as risks:
                if not use.may_be_missing or brokers[chosen.name].topic(topic).state != "missing":
                    risks += _of_topic(brokers[chosen.name], topic, outage_s)
            needed.setdefault(brokers[chosen.name], []).append(topic)
    for broker, topics in needed.items():
        if (risks_of_needing := getattr(broker, "risks_of_needing", None)) is not None:  # Event Hubs allows few topics
            with risks_at(examined, f"broker {mask(broker.url)}") as risks:
                risks += risks_of_needing(topics)
    for consumer in app.declared(service):
        with risks_at(examined, f"consumer {app.full_name(consumer)}") as risks:
            risks += _consumer_risks(consumer, brokers.get(consumer.service.name))
            risks += _stop_timeout_risks(consumer, app.settings[consumer.service.name].stop_timeout_s)
            if (consumer_broker := brokers.get(consumer.service.name)) is not None:
                risks += queues.risks(consumer, partial(console.group, consumer), consumer_broker, outage_s)
                risks += _manifest_queue_risks(console, consumer)
    return {where: list(dict.fromkeys(risks)) for where, risks in examined.items()}


@contextmanager
def risks_at(examined: Examined, where: str) -> Iterator[list[ConfigurationRisk]]:
    """Yields the list that collects the risks for ``where``. A bothends or database error in the block is added to it as a
    risk."""
    risks = examined.setdefault(where, [])
    try:
        yield risks
    except BothendsError as error:
        risks.append(_error("unusable", error))
    except Exception as error:
        if fault_of(error) is None:
            raise
        denied, first_line = sqlstate_of(error) == "42501", text_of(error).partition("\n")[0]
        risks.append(
            ConfigurationRisk(
                "error",
                "unusable",
                f"{'denied' if denied else 'a query failed'}: {first_line}",
                "`bothends schema sql --grants relay=ROLE` prints the GRANT statements that a role needs"
                if denied
                else "check the server",
            )
        )


def _error(rule: str, error: BothendsError) -> ConfigurationRisk:
    what, _, fix = str(error).partition("; ")
    return ConfigurationRisk("error", rule, what, fix or "check the server, and the URL that `bothends config` shows")


def _database_of(app: LoadedApplication, service: Service) -> tuple[str | None, str]:
    return app.settings[service.name].database_url, service.schema


def _database_risks(database: AdminDatabase) -> Iterator[ConfigurationRisk]:
    yield from database.store.risks(database.connection)
    shape = schema.shape(database.store, connection=database.connection)
    if (problem := shape.problem()) and (shape.start != shape.latest or not shape.faults):
        yield _error("schema-version", ConfigError(f"the database {problem}"))
        return
    if shape.version > shape.latest:  # a later release may have replaced indexes and triggers
        what = f"the tables have version {shape.version}, but the newest version in this release of bothends is {shape.latest}"
        fix = "upgrade bothends; until then, this release can use the tables, but cannot check them for manual changes"
        yield ConfigurationRisk("warning", "schema-version", what, fix)
        return
    changes = database.ask(schema_detection.missing(database.store.admin))
    for line in changes:
        fix = "undo the change; `bothends schema sql` prints the original statements"
        yield ConfigurationRisk("error", "schema-drift", line, fix)
    # The counts no longer match the dead letters after a data-only restore, or after the triggers were missing for a while.
    if not changes and database.ask(cause_rows.counts_are_wrong(database.store.admin)):
        what = "the stored dead letter counts are wrong, so the dashboard and alerts can miss dead letters"
        fix = f"stop the workers, and run `{cause_rows.recount_script(database.store.admin)}`"
        yield ConfigurationRisk("error", "dead-counts", what, fix)


def _reads_avro(consumer: Consumer) -> bool:
    return any(event.codec == "avro" for handler in consumer.handlers.values() for event in chain(handler.event, "up"))


def _registry_risks(registry: ConfluentRegistryClient) -> Iterator[ConfigurationRisk]:
    try:
        registry.ping()
    except RegistryError as error:
        yield _error("registry", error)


def _of_topic(broker: Broker, topic: str, outage_s: float) -> Iterator[ConfigurationRisk]:
    state = broker.topic(topic)
    if state.state == "missing":
        what = "the topic does not exist"
        if topic.endswith(manifests.SUFFIX):
            what += ", so the relay cannot send the manifests for outbox_keep=, and lost events are not detected"
        yield ConfigurationRisk("error", "topic", what, "run `bothends topics create`")
    elif state.state != "ok":
        what = f"the topic cannot be used: {state.detail}"
        yield ConfigurationRisk("error", "topic", what, "check the topic's brokers and your permissions")
    elif queue_of(topic) is None:
        keep_s = broker.window(topic).keep_s
        if keep_s is not None and keep_s < outage_s:
            what = f"the topic retains events for {keep_s / 3600:.3g} h, so a consumer that is down for longer loses them"
            fix = f"raise its retention to {outage_s / 3600:g} h, or specify the longest outage you expect with --outage"
            yield ConfigurationRisk("warning", "retention", what, fix)
        yield from broker.risks(topic)


def _manifest_queue_risks(console: AdminSession, consumer: Consumer) -> Iterator[ConfigurationRisk]:
    for queue in queues.manifest_queues(console, consumer.service.name):
        if queue.consumer is not consumer:
            continue
        if (state := queue.queues.state(queue.group, queue.topic)) is None or (why := state.broken or state.disorder):
            what = f"the consumer has no queue for {queue.topic}" if state is None else f"{state.name} is broken ({why})"
            fix = "run `bothends topics create`" if state is None else "`bothends topics resources` shows the required settings"
            # Only a warning: the consumer's events still arrive, and another application may have turned the manifests on.
            yield ConfigurationRisk("warning", "manifest-queue", f"{what}, so lost events would not be detected", fix)


def _stop_timeout_risks(consumer: Consumer, stop_timeout_s: float) -> Iterator[ConfigurationRisk]:
    """Yields a warning if a handler or task with external effects may run longer than ``stop_timeout_s``. The default
    timeouts of tasks and jobs are ignored, since they only end a run that hangs, and do not say how long a run takes."""
    if consumer.schedule is not None and consumer.timeout_s == JOB_TIMEOUT_S:
        return
    has_effects = any(handler.effects for handler in consumer.handlers.values())
    tasks = [variant for handler in consumer.handlers.values() for variant in handler.variants]
    longest_s = max((task.timeout_s or 0.0 for task in tasks if task.effects and task.timeout_s != TASK_TIMEOUT_S), default=0.0)
    if longest_s > stop_timeout_s:
        yield ConfigurationRisk(
            "warning",
            "stop-timeout",
            f"a task without a transaction may take {longest_s:g} s, but has only {stop_timeout_s:g} s to finish at shutdown, "
            "so each deployment can interrupt the task and run it again",
            f"set stop_timeout_s to {longest_s:g} and let your process manager wait 10 s longer, or lower timeout_s",
        )
    if has_effects and consumer.timeout_s > stop_timeout_s:
        yield ConfigurationRisk(
            "warning",
            "stop-timeout",
            f"a handler with effects=True may take {consumer.timeout_s:g} s, but has only {stop_timeout_s:g} s to finish at "
            "shutdown, so each deployment can interrupt an external call and leave its outcome unknown",
            f"set stop_timeout_s to {consumer.timeout_s:g} and let your process manager wait 10 s longer, or lower timeout_s",
        )


def _consumer_risks(consumer: Consumer, broker: Broker | None) -> Iterator[ConfigurationRisk]:
    if not consumer.handlers:
        fix = "list the handlers' module in Service(..., include=[...])"
        yield ConfigurationRisk("error", "no-handler", "the consumer has no handler", fix)
    states = [] if consumer.saga is None else [consumer.saga.state]
    for event in states + [handler.event for handler in consumer.handlers.values()]:
        try:
            check_upcasters(event)
        except ConfigError as error:
            yield _error("upcaster", error)
    if (assumed := find_assumed_topic(consumer)) is not None:
        what = f"it assumes the topic {assumed.topic} for {assumed.types}, and misses events that another service sends"
        yield ConfigurationRisk("warning", "topic-assumed", what, assumed.advice)
    if not consumer.owner and not consumer.built_in:
        fix = 'add owner="your-team" to the consumer'
        yield ConfigurationRisk("warning", "owner", "it has no owner, so its alerts name no team", fix)
    if consumer.at_most_once:
        fix = "remove at_most_once=True, unless these messages may be lost"
        yield ConfigurationRisk(
            "warning", "at-most-once", "the consumer acknowledges messages before handling them, so a crash loses messages", fix
        )
    if broker is not None and all(broker.topic(topic).state == "ok" for topic in consumer.topics):
        try:
            keep_of(consumer, broker)
        except ConfigError as error:
            yield _error("inbox-retention", error)
