"""Connects the features to the engine. Every relay, worker and status report gets its hooks from here, whether it runs in a
command, the test kit, the explorer or the demo.

A feature is imported when it is first needed, so that a process loads only what its role requires.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from bothends.admin.hooks import StatusHooks
    from bothends.brokers.contract import Broker
    from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
    from bothends.engine.handling.transactions.hooks import ConsumerPolicy
    from bothends.engine.relay.hooks import RelayFeatureHooks
    from bothends.engine.relay.pipeline import PublishPipeline
    from bothends.engine.worker import Worker
    from bothends.engine.worker.hooks import ConsumerUpgradeHook, JobMessageGenerator
    from bothends.engine.worker.host import WorkerHost
    from bothends.features.lost_events.verifier import DeliveryVerifier
    from bothends.features.outages.gate import OutageGate
    from bothends.features.sagas.deadlines import SagaDeadlineThread
    from bothends.service import Consumer
    from bothends.stores import Store
    from bothends.stores.connection import Connection
    from bothends.stores.consumers import StoredConsumer
    from bothends.stores.contract import AdminSteps
    from bothends.stores.steps import StepFunctionRunner, Steps


type _Threads = dict[str, DeliveryVerifier | SagaDeadlineThread]
_SAGA_TRANSACTION_S = 0.2
_IMPORTED_AT_START = (
    "features.first_release.carry_over",
    "features.jobs.planning",
    "features.limits.gate",
    "features.lost_events.relay_hooks",
    "features.lost_events.verifier",
    "features.outages.gate",
    "features.sagas.reply_topics",
    "features.sagas.withdrawal",
    "features.timers.firing",
    "features.timers.in_handlers",
    "integrations.django_writes",
)


def import_features() -> None:
    """Imports, ahead of time, the feature modules that relays and workers would import when they start."""
    for module in _IMPORTED_AT_START:
        import_module(f"bothends.{module}")


def relay_hooks(store: Store, pipeline: PublishPipeline, *, fires_timers: bool = True) -> RelayFeatureHooks:
    """Returns the hooks through which a relay keeps published events, sends their manifests, and fires timers."""
    from bothends.features.lost_events.relay_hooks import VerificationRelayHooks
    from bothends.features.timers.firing import DueTimerOutboxWriter, RelayTimerFiringHook

    hooks = VerificationRelayHooks(store, pipeline)
    if fires_timers:
        hooks.schedule = RelayTimerFiringHook(DueTimerOutboxWriter(store.timers, pipeline.settings.lease_s), pipeline.run)
    return hooks


def status_hooks() -> StatusHooks:
    """Returns the hooks through which the features add to the status, its findings, gauges and alerts."""
    from bothends.admin.hooks import CompositeStatusHooks
    from bothends.features.jobs.status_hooks import PeriodicJobStatusHooks
    from bothends.features.limits.status_hooks import LimitStatusHooks
    from bothends.features.lost_events.status_hooks import VerificationStatusHooks
    from bothends.features.outages.status_hooks import OutageStatusHooks
    from bothends.features.requests.operations import RequestStatusHooks
    from bothends.features.sagas.status_hooks import SagaStatusHooks

    return CompositeStatusHooks(
        PeriodicJobStatusHooks(),
        OutageStatusHooks(),
        VerificationStatusHooks(),
        SagaStatusHooks(),
        RequestStatusHooks(),
        LimitStatusHooks(),
    )


def policy_of(consumer: Consumer) -> ConsumerPolicy:
    """Translates what a consumer declares into the policy that the engine reads."""
    from bothends.engine.handling.transactions.hooks import ConsumerPolicy

    return ConsumerPolicy(
        may_repeat_runs=not consumer.at_most_once,
        acknowledges_first=consumer.at_most_once,
        keys_are_independent=consumer.saga is None,  # any two records of a saga may concern the same instance
        reads_broker=consumer.reads_broker,
    )


def configure_consumer(
    consumer: Consumer,
    number: int,
    group: str,
    store: Store,
    *,
    worker: str,
    lease_s: float,
    now: Callable[[], str],
    random: Callable[[], float],
    is_stopping: Callable[[], bool] | None = None,
    outages: OutageGate | None = None,
    obeys_limits: bool = True,
) -> ConsumerRuntime:
    """Returns the configuration of a consumer's transactions with all features, for workers, the test kit and the explorer.

    ``is_stopping`` ends the pauses before a run. Simulations give an ``outages`` gate of their own, and may ignore limits.
    """
    from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
    from bothends.engine.handling.transactions.hooks import HandlerTransactionHook, SkipCancelledHook
    from bothends.engine.handling.transactions.repeats import EffectsRepeatBackoff
    from bothends.features.limits.gate import limit_gates
    from bothends.features.outages.gate import OutageGate
    from bothends.features.requests.replies import RequestReplyHook
    from bothends.features.sagas.withdrawal import WithdrawLateSagaStepsHook
    from bothends.features.timers.in_handlers import HandlerRunTimers
    from bothends.integrations import django_writes

    hooks: list[HandlerTransactionHook] = [] if consumer.find_cancelled is None else [SkipCancelledHook()]
    if consumer.commands:
        hooks += [RequestReplyHook(), WithdrawLateSagaStepsHook()]
    return ConsumerRuntime(
        consumer,
        number,
        group,
        store,
        worker,
        lease_s,
        now,
        random,
        repeats=EffectsRepeatBackoff(None if consumer.at_most_once else is_stopping),
        gates=limit_gates(consumer, is_stopping) if obeys_limits else (),
        failure_gate=outages or OutageGate(),
        policy=policy_of(consumer),
        hooks=hooks,
        context_extensions={"timers": HandlerRunTimers},
        prepare_thread=django_writes.listen,
    )


def make_planner(config: ConsumerRuntime, now_s: Callable[[], float]) -> JobMessageGenerator | None:
    """Returns the planner of a job's runs, or None for any other consumer."""
    from bothends.features.jobs.planning import JobRunPlanner

    schedule = config.consumer.schedule
    return None if schedule is None else JobRunPlanner(config, schedule, now_s)


def check_restart(admin: AdminSteps, consumer: Consumer, row: StoredConsumer) -> Steps[None]:
    """Raises ConfigError if a saga would leave the topic in which its open steps are answered."""
    from bothends.features.sagas.reply_topics import check_reply_topic

    return check_reply_topic(admin, consumer, row)


def upgrade(
    consumer: Consumer,
    name: str,
    row: StoredConsumer,
    store: Store,
    connection: Connection,
    broker: Broker,
    read: StepFunctionRunner,
) -> ConsumerUpgradeHook:
    """Returns the object with which a worker carries a consumer's data over from the first release."""
    from bothends.features.first_release.carry_over import LegacyConsumerUpgrade

    return LegacyConsumerUpgrade(consumer, name, row, store, connection, broker, read)


def choose_transaction_s(consumer: Consumer, store: Store, setting: float) -> float:
    """Returns how many seconds a worker's transaction may take: ``setting``, but at least 0.2 for a saga on a database with
    concurrent writers. A saga's transaction locks only its instances, so it can be long. Larger batches of a saga also make the
    batches of its receivers larger."""
    return max(setting, _SAGA_TRANSACTION_S) if consumer.saga is not None and store.dialect.many_writers else setting


class FeatureThreadFactory:
    """Creates the threads that features run beside the workers of one process: lost-event verification and saga deadlines."""

    def __init__(self) -> None:
        self._verifiers: dict[tuple[WorkerHost, str], DeliveryVerifier] = {}
        self._deadlines: dict[tuple[WorkerHost, str], SagaDeadlineThread] = {}

    def add(
        self, worker: Worker, broker_url: str, open_broker: Callable[[], Broker] | None, *, create_queues: bool
    ) -> _Threads:
        """Returns, by name, the new feature threads that must be started for ``worker``. Threads that were returned before are
        shared, and not returned again. ``open_broker`` opens a separate broker client for them; without it they use the
        worker's."""
        threads = self._add_to_verifier(worker, broker_url, open_broker, create_queues)
        return threads if worker.consumer.saga is None else threads | self._add_to_deadlines(worker, broker_url, open_broker)

    def _add_to_deadlines(self, worker: Worker, broker_url: str, open_broker: Callable[[], Broker] | None) -> _Threads:
        from bothends.features.sagas.deadlines import SagaDeadlineThread

        thread = self._deadlines.setdefault((worker.host, broker_url), SagaDeadlineThread(open_broker))
        thread.workers.append(worker)
        return {f"deadlines {worker.consumer.service.name}": thread} if len(thread.workers) == 1 else {}

    def _add_to_verifier(
        self, worker: Worker, broker_url: str, open_broker: Callable[[], Broker] | None, create_queues: bool
    ) -> _Threads:
        from bothends.features.lost_events.verifier import DeliveryVerifier
        from bothends.service.verifiable import cannot_verify

        if cannot_verify(worker.consumer):
            return {}
        if (verifier := self._verifiers.get((worker.host, broker_url))) is not None:
            verifier.add(worker, create=create_queues)
            return {}
        verifier = self._verifiers[worker.host, broker_url] = DeliveryVerifier(worker, open_broker, create=create_queues)
        return {f"verifier {worker.consumer.service.name}": verifier}
