"""Lets ``doctor`` recommend keeping published events if the broker can lose them."""

from typing import NamedTuple

from bothends.admin.console import AdminSession
from bothends.admin.doctor import Examined, risks_at
from bothends.admin.topics import known_events
from bothends.base.versions import chain
from bothends.features.lost_events import missing_events
from bothends.service import Service
from bothends.service.application import LoadedApplication
from bothends.service.jobs import JobRun
from bothends.service.verifiable import manifest_topics

_LOSSES = frozenset(
    {
        "asynchronous-standby",
        "compaction",
        "dropped",
        "durability",
        "eviction",
        "expiration",
        "fsync",
        "full-page-writes",
        "hidden-retention",
        "message_expiry",
        "min-insync-replicas",
        "persistence",
        "producer-clock",
        "queue_limit",
        "queue_size",
        "replicas",
        "retention",
        "retention-bytes",
        "servicebus-auto-delete",
        "servicebus-dead-letters",
        "servicebus-express",
        "session_expiry",
        "sqs-kms-key",
        "sqs-message-size",
        "sqs-queue-policy",
        "synchronous-commit",
        "unclean-election",
    }
)
"""The ``doctor`` rules which mean that a broker, a topic or a queue can lose confirmed events."""


class ConfigurationAdvice(NamedTuple):
    """A recommendation of ``doctor`` for mitigating risks that remain. It does not make the command fail."""

    rule: str
    what: str
    fix: str


def advise(console: AdminSession, service: str | None, examined: Examined) -> list[ConfigurationAdvice]:
    """Recommends ``outbox_keep``, once, if a broker can lose events that are not kept."""
    of_brokers = [risks for where, risks in examined.items() if where.startswith(("broker ", "topic ", "consumer "))]
    rules = sorted({risk.rule for risks in of_brokers for risk in risks} & _LOSSES)
    if not rules:
        return []
    services = console.app.chosen(service)
    names = ", ".join(chosen.name for chosen in services if _could_keep(chosen) and _publishes(console.app, chosen))
    if not names and not (all(map(_could_keep, console.app.services)) and _lacks_manifests(console, service)):
        return []
    return [
        ConfigurationAdvice(
            "outbox-keep",
            f"the broker may lose events that it has confirmed ({', '.join(rules)}), and no copy of them is kept",
            f"add outbox_keep=timedelta(days=7) to the Service {f'of {names}' if names else 'that publishes them'}, and run "
            "`bothends topics create`: consumers then report each lost event, and you can send it again",
        )
    ]


def _could_keep(service: Service) -> bool:
    return service.outbox_keep is None and not service.debezium


def _publishes(app: LoadedApplication, service: Service) -> bool:
    """Returns whether the code shows that a service publishes events. It may do so even if this returns False, by adding events
    that it also handles. Services in one module know the same events; these are then attributed to the services that keep
    events or have no consumer."""
    others = {event.type for other in app.services if other.outbox_keep or not other.consumers for event in known_events(other)}
    known = {event.type for event in known_events(service) if event.cls is not JobRun}
    handled = {
        event.type
        for consumer in service.consumers.values()
        for handler in consumer.handlers.values()
        for event in chain(handler.event, "up")
    }
    return not service.consumers or bool(known - handled - others)


def _lacks_manifests(console: AdminSession, service: str | None) -> bool:
    """Returns whether a consumer could verify its events, and none is known to get manifests."""
    if not any(map(manifest_topics, console.app.declared(service))):
        return False
    verified = []
    with risks_at({}, ""):  # `examine` has reported a database that cannot be read
        verified = missing_events.overview(console, None, service, 0)["verified"]
    return not verified
