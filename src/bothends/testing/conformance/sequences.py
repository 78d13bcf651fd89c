"""Tests of the versions of entities. Part of ``StoreConformance``."""

from __future__ import annotations

from bothends.stores.common.sequences import JOB, VersionedEntityKey
from bothends.stores.rows import BlockedKey
from bothends.testing.conformance.bench import StoreConformanceBase, StoreTestConnection


class EntitySequenceConformance(StoreConformanceBase):
    """Tests of the steps behind ``@event(sequence=...)``."""

    def test_a_stored_version_wakes_only_the_next_one(self, work: StoreTestConnection, consumer: int) -> None:
        """Fails: an old version of an entity is applied, or a message goes on waiting although its gap is closed."""
        sequences = work.store.sequences
        inbox = work.store.inbox
        entity = VersionedEntityKey("orders", "7")
        version = 2**60
        keys = [entity.gap_key(version + ahead, ("shop", "m1")) for ahead in (1, 2)]
        with work.transaction():
            assert work.do(sequences.lock(consumer, [entity, entity])) == {entity: 0}
            work.do(inbox.park(consumer, (), [BlockedKey(key, "gap", 3600.0) for key in keys]))
            work.do(sequences.advance(consumer, {entity: version}))
        assert work.do(sequences.lock(consumer, [entity])) == {entity: version}
        assert work.do(inbox.blocked(consumer, keys)) == {keys[0]: "retrying", keys[1]: "gap"}

    def test_a_jobs_schedule_counts_until_another_release_plans_a_run(self, work: StoreTestConnection, consumer: int) -> None:
        """Fails: a changed schedule is applied to the past."""
        sequences = work.store.sequences
        with work.transaction():
            work.do(sequences.lock(consumer, [JOB]))
            work.do(sequences.advance_job(consumer, 60, "every 60"))
            work.do(sequences.advance_job(consumer, 60, "every 5"))
        assert work.do(sequences.job(consumer))[:2] == (60, "every 5")
        with work.transaction():
            work.do(sequences.advance(consumer, {JOB: 120}))
        assert work.do(sequences.job(consumer))[:2] == (120, None)
