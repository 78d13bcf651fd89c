"""Defines what a worker asks of the features. ``features/wiring.py`` provides it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

from bothends.brokers.contract import Broker
from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.hooks import ConsumerPolicy
from bothends.message import Record
from bothends.service import Consumer
from bothends.stores import Store
from bothends.stores.common.hosts import PolledConsumerState
from bothends.stores.connection import Connection
from bothends.stores.consumers import StoredConsumer
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import StepFunctionRunner, Steps


@dataclass(frozen=True)
class LegacyMessageIdScheme:
    """Describes how an earlier release read and named a consumer's messages, so that their stored ids stay the same."""

    consumer: Consumer
    """The declared consumer, with the message format that it reads with."""
    id_name: Callable[[str], str]
    """Returns, for a group, the name from which ids of emitted events and keys of ``ctx.once`` are derived."""
    adapt_record: Callable[[Record], Record]


class ConsumerUpgradeHook(Protocol):
    """Migrates what an earlier release has left behind for one consumer, before its worker reads anything."""

    def steps(self) -> Iterator[None]:
        """Does the remaining migration work, and yields at each point where the worker may stop."""

    def inherited(self) -> LegacyMessageIdScheme | None:
        """Returns the settings that the consumer inherits from the earlier release, or None if there are none. Called after the
        last step."""


class JobMessageGenerator(Protocol):
    """Creates the messages of a consumer that reads no broker, as parked messages. The maintenance thread calls it."""

    def is_due(self, state: PolledConsumerState) -> bool:
        """Returns whether ``plan`` must be called, given the consumer's latest state in the database."""

    def plan(self, connection: Connection, *, again_s: float) -> None:
        """Parks the next message if its time has come. Work that must be repeated is due again after ``again_s`` seconds."""


class WorkerFeatureHooks(Protocol):
    """The functions through which features configure a worker, and take part in its start."""

    def policy_of(self, consumer: Consumer) -> ConsumerPolicy: ...

    def check_restart(self, admin: AdminSteps, consumer: Consumer, row: StoredConsumer) -> Steps[None]:
        """Raises ConfigError if a consumer that has run before must not start as it is declared now."""

    def upgrade(
        self,
        consumer: Consumer,
        name: str,
        row: StoredConsumer,
        store: Store,
        connection: Connection,
        broker: Broker,
        read: StepFunctionRunner,
    ) -> ConsumerUpgradeHook:
        """Returns the upgrade for a consumer that has run before. ``name`` is its full name. ``read`` runs queries
        together with those of the other starting workers."""

    def configure_consumer(
        self,
        consumer: Consumer,
        number: int,
        group: str,
        store: Store,
        *,
        worker: str,
        lease_s: float,
        now: Callable[[], str],
        random: Callable[[], float],
        is_stopping: Callable[[], bool] | None,
    ) -> ConsumerRuntime: ...

    def make_planner(self, config: ConsumerRuntime, now_s: Callable[[], float]) -> JobMessageGenerator | None: ...
