"""Tests everything that a store must do. Subclass ``StoreConformance`` in a test module and give it a fixture ``store``: an
open store with our tables. Each test removes all rows first, and works with connections of its own, as relays and workers do.

    @pytest.fixture(scope="module")
    def database(): ...

    class TestMyStore(StoreConformance):
        dialect = MyStore.dialect

        @pytest.fixture
        def store(self, database): ...
"""

from __future__ import annotations

import pytest

from bothends.stores import Store
from bothends.stores.connection import CommitRefused
from bothends.stores.schema import apply, status
from bothends.testing.conformance.bench import StoreTestConnection, concerns
from bothends.testing.conformance.causes import DeadLetterCauseConformance
from bothends.testing.conformance.effects import ExternalEffectConformance
from bothends.testing.conformance.erasures import ErasureConformance
from bothends.testing.conformance.held import HeldEventConformance
from bothends.testing.conformance.hosts import WorkerHostConformance
from bothends.testing.conformance.inboxes import InboxConformance
from bothends.testing.conformance.limits import RateLimitConformance
from bothends.testing.conformance.markers import ManualInboxConformance
from bothends.testing.conformance.operators import OperatorCommandConformance, PurgeConformance
from bothends.testing.conformance.outboxes import OutboxConformance
from bothends.testing.conformance.queues import ParkedMessageConformance
from bothends.testing.conformance.relays import OutboxReadConformance, RelayLeaseConformance
from bothends.testing.conformance.sagas import SagaConformance
from bothends.testing.conformance.sequences import EntitySequenceConformance
from bothends.testing.conformance.sql_texts import SqlDialectConformance
from bothends.testing.conformance.timers import TimerConformance

__all__ = ["StoreConformance"]


class StoreConformance(
    OutboxConformance,
    OutboxReadConformance,
    RelayLeaseConformance,
    HeldEventConformance,
    InboxConformance,
    ParkedMessageConformance,
    ExternalEffectConformance,
    ManualInboxConformance,
    OperatorCommandConformance,
    PurgeConformance,
    EntitySequenceConformance,
    DeadLetterCauseConformance,
    WorkerHostConformance,
    SqlDialectConformance,
    TimerConformance,
    RateLimitConformance,
    ErasureConformance,
    SagaConformance,
):
    """The tests that every store must pass. The docstring of a test says what its failure means for users."""

    @concerns()
    def test_the_suite_knows_the_dialect(self, store: Store) -> None:
        """Fails: ``dialect`` of the test class is not the store's, so the wrong tests have run."""
        assert self.dialect == store.dialect

    def test_tables_are_removed_and_made_again(self, store: Store, work: StoreTestConnection) -> None:
        """Fails: a release cannot be taken back, or the command line does not find the tables."""
        version = status(store)
        for target, there in ((0, False), (version.latest, True)):
            assert apply(store, target)
            assert bool(work.connection.execute(store.admin.exists()).rows[0][0]) is there
        assert status(store) == version

    def test_a_commit_without_a_transaction_is_refused(self, work: StoreTestConnection) -> None:
        """Fails: after a handler has ended the worker's transaction, its message counts as handled."""
        with pytest.raises(CommitRefused):
            work.connection.commit()
