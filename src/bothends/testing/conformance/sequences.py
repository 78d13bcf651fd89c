"""Tests of the versions of entities. Part of ``StoreConformance``."""

from __future__ import annotations

from bothends.stores.common.sequences import Entity
from bothends.stores.rows import BlockedKey
from bothends.testing.conformance.bench import Bench, Work

__all__ = ["SequenceConformance"]


class SequenceConformance(Bench):
    """Tests of the steps behind ``@event(sequence=...)``."""

    def test_a_stored_version_wakes_only_the_next_one(self, work: Work, consumer: int) -> None:
        """Fails: an old version of an entity is applied, or a message goes on waiting although its gap is closed."""
        sequences = work.store.sequences
        inbox = work.store.inbox
        entity = Entity("orders", "7")
        version = 2**60
        keys = [entity.gap_key(version + ahead, ("shop", "m1")) for ahead in (1, 2)]
        with work.transaction():
            assert work.do(sequences.lock(consumer, [entity, entity])) == {entity: 0}
            work.do(inbox.park(consumer, (), [BlockedKey(key, "gap", 3600.0) for key in keys]))
            work.do(sequences.advance(consumer, {entity: version}))
        assert work.do(sequences.lock(consumer, [entity])) == {entity: version}
        assert work.do(inbox.blocked(consumer, keys)) == {keys[0]: "retrying", keys[1]: "gap"}
