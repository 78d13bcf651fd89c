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
from bothends.testing.conformance.bench import Work, concerns
from bothends.testing.conformance.causes import CauseConformance
from bothends.testing.conformance.effects import EffectConformance
from bothends.testing.conformance.erasures import ErasureConformance
from bothends.testing.conformance.held import HeldConformance
from bothends.testing.conformance.hosts import HostConformance
from bothends.testing.conformance.inboxes import InboxConformance
from bothends.testing.conformance.limits import LimitConformance
from bothends.testing.conformance.markers import MarkerConformance
from bothends.testing.conformance.operators import OperatorConformance, PurgeConformance
from bothends.testing.conformance.outboxes import OutboxConformance
from bothends.testing.conformance.queues import QueueConformance
from bothends.testing.conformance.relays import LeaseConformance, RowConformance
from bothends.testing.conformance.sagas import SagaConformance
from bothends.testing.conformance.sequences import SequenceConformance
from bothends.testing.conformance.sql_texts import SqlTextConformance
from bothends.testing.conformance.timers import TimerConformance

__all__ = ["StoreConformance"]


class StoreConformance(
    OutboxConformance,
    RowConformance,
    LeaseConformance,
    HeldConformance,
    InboxConformance,
    QueueConformance,
    EffectConformance,
    MarkerConformance,
    OperatorConformance,
    PurgeConformance,
    SequenceConformance,
    CauseConformance,
    HostConformance,
    SqlTextConformance,
    TimerConformance,
    LimitConformance,
    ErasureConformance,
    SagaConformance,
):
    """The tests that every store must pass. The docstring of a test says what its failure means for users."""

    @concerns()
    def test_the_suite_knows_the_dialect(self, store: Store) -> None:
        """Fails: ``dialect`` of the test class is not the store's, so the wrong tests have run."""
        assert self.dialect == store.dialect

    def test_tables_are_removed_and_made_again(self, store: Store, work: Work) -> None:
        """Fails: a release cannot be taken back, or the command line does not find the tables."""
        version = status(store)
        for target, there in ((0, False), (version.latest, True)):
            assert apply(store, target)
            assert bool(work.connection.execute(store.admin.exists()).rows[0][0]) is there
        assert status(store) == version

    def test_a_commit_without_a_transaction_is_refused(self, work: Work) -> None:
        """Fails: after a handler has ended the worker's transaction, its message counts as handled."""
        with pytest.raises(CommitRefused):
            work.connection.commit()
