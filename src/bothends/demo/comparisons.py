"""Reads each demo consumer's progress in comparing the received manifests with its inbox, and which events it found missing."""

from __future__ import annotations

from contextlib import closing
from dataclasses import dataclass

from bothends.admin.status import consumer_status
from bothends.demo import names
from bothends.demo.deployment import DemoDeployment
from bothends.engine.repairs.audit import consumer_row
from bothends.stores.contract import AdminSteps
from bothends.stores.lost_events import kept_events, received_manifests
from bothends.stores.steps import Steps, run

_ROWS_MAX = 10_000


@dataclass(frozen=True)
class ManifestComparisonState:
    """What one consumer has found by comparing manifests with its inbox. Events are given by id, manifests by number."""

    missing: frozenset[str]
    manifests_missing: frozenset[int]
    up_to_date: bool
    """Whether every published event is listed in a manifest, and each of these manifests is compared or known to be missing."""
    late: frozenset[str]
    """Events that became dead letters with the reason ``late``, redriven or not."""
    late_open: int

    @property
    def verified(self) -> bool:
        return self.up_to_date and not self.missing and not self.manifests_missing


def workers_alive(deployment: DemoDeployment) -> bool:
    """Returns whether each consumer has a worker."""
    alive = set()
    for service in names.SERVICES:
        store = deployment.store(service)
        with closing(store.connect(name="bothends demo")) as connection:
            alive |= {row["consumer"] for row in run(consumer_status(store.admin), connection) if row["worker_alive"]}
    return alive >= set(deployment.groups.values())


def compared(deployment: DemoDeployment) -> dict[str, ManifestComparisonState]:
    """Returns the manifest comparison state of each consumer, by name. Every consumer must have run at least once."""
    states = {}
    listed = {}
    for topic in names.TOPICS:  # each has the name of the service that publishes it
        store = deployment.store(topic)
        with closing(store.connect(name="bothends demo")) as connection:
            listed[topic] = run(last_manifest(store.admin), connection)
    for consumer, topic in names.CONSUMERS.items():
        store = deployment.store(consumer.partition(".")[0])
        with closing(store.connect(name="bothends demo")) as connection:
            states[consumer] = run(of_consumer(store.admin, deployment.groups[consumer], listed[topic]), connection)
    return states


def last_manifest(admin: AdminSteps) -> Steps[int | None]:
    """Returns the number of the outbox's last manifest, or None while some published events are not yet listed in a
    manifest."""
    if (yield from kept_events.unlisted(admin, 1)):
        return None
    return max((topic.listed for topic in (yield from kept_events.topics(admin))), default=0)


def of_consumer(admin: AdminSteps, name: str, last: int | None) -> Steps[ManifestComparisonState]:
    """Reads one consumer's manifest comparison state. ``last`` is the number of the producer's last manifest.

    The tables are read in the order in which a manifest passes through them, so none is missed by moving between two queries.
    """
    number = (yield from consumer_row(admin, name)).id
    sources = yield from received_manifests.sources(admin, number)
    waiting, _ = yield from received_manifests.pending(admin, number)
    lacking = yield from received_manifests.open_manifests(admin, number, missing=True, after=0, most=_ROWS_MAX)
    letters = yield admin.sql(
        "select message_id, state from {s}.dead_letters where consumer = :consumer and reason = 'late'", consumer=number
    )
    return ManifestComparisonState(
        missing=frozenset(
            id for manifest in lacking for _, by_type in manifest.pages for ids in by_type.values() for id in ids
        ),
        manifests_missing=frozenset(n for source in sources for gap in source.gaps for n in range(gap.first, gap.last + 1)),
        up_to_date=last is not None and max((source.number for source in sources), default=0) >= last and not waiting,
        late=frozenset(id for id, _ in letters.rows),
        late_open=sum(state == "open" for _, state in letters.rows),
    )
