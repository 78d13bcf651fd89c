"""Tests of adding events. Part of ``StoreConformance``."""

from __future__ import annotations

from typing import Any

import pytest

from bothends.base.codecs.outbox_rows import outbox_row
from bothends.base.events import Tombstone
from bothends.core.lanes import LANES, lane
from bothends.core.relay_rules import LaneGroupCursor
from bothends.engine.relay.records import KEY
from bothends.errors import DuplicateEventId
from bothends.testing.clock import table
from bothends.testing.conformance.bench import StoreConformanceBase, StoreTestConnection, added


class OutboxConformance(StoreConformanceBase):
    """Tests adding outbox rows in the caller's transaction."""

    def outbox(self, work: StoreTestConnection, columns: str) -> list[tuple[Any, ...]]:
        return work.rows(f"select {columns} from {table(work.store, 'outbox')} order by seq")

    def test_events_stand_in_the_order_of_add(self, work: StoreTestConnection) -> None:
        """Fails: events of one transaction are published in another order than they were added."""
        with work.transaction():
            work.do(work.store.outbox.add([added(key=str(n)) for n in range(5)]))
            work.do(work.store.outbox.add([added(key="last")]))
        keys = [bytes(key) for (key,) in self.outbox(work, "key")]
        assert keys == [b"0", b"1", b"2", b"3", b"4", b"last"]

    def test_many_events_are_one_batch_in_order(self, work: StoreTestConnection) -> None:
        """Fails: large lists of events are truncated, or reordered where they are split into several statements."""
        with work.transaction():
            work.do(work.store.outbox.add([added(key=str(n)) for n in range(1_203)]))
        assert [int(bytes(key)) for (key,) in self.outbox(work, "key")] == list(range(1_203))

    def test_a_rolled_back_event_is_not_there(self, work: StoreTestConnection) -> None:
        """Fails: events are published although their transaction was rolled back."""
        work.connection.begin()
        work.do(work.store.outbox.add([added()]))
        work.connection.rollback()
        assert work.count("outbox") == 0

    def test_bytes_keys_and_nothing_keep_their_differences(self, work: StoreTestConnection) -> None:
        """Fails: an empty key or body arrives as None, or None arrives as an empty value."""
        events = [
            added(body=b""),
            added(body=b"null"),
            added(body=bytes(range(256)), key=""),
            added(key=None),
            outbox_row(Tombstone("t", key="k"), source="shop", default_topic="orders"),
        ]
        with work.transaction():
            work.do(work.store.outbox.add(events))
        rows = [
            (key if key is None else bytes(key), body if body is None else bytes(body))
            for key, body in self.outbox(work, "key, body")
        ]
        assert rows == [(b"17", b""), (b"17", b"null"), (b"", bytes(range(256))), (None, b"x"), (b"k", None)]

    def test_the_same_id_twice_is_refused_and_the_transaction_goes_on(self, work: StoreTestConnection) -> None:
        """Fails: a request that is repeated publishes its event twice, or the refusal costs the whole transaction."""
        with work.transaction():
            work.do(work.store.outbox.add([added(id="a")]))
            with pytest.raises(DuplicateEventId, match="'a'"):
                work.do(work.store.outbox.add([added(id="a")]))
            work.do(work.store.outbox.add([added(id="b")]))
            work.do(work.store.outbox.add([added(id="a", source="other")]))
        assert [id for (id,) in self.outbox(work, "id")] == ["a", "b", "a"]

    def test_the_lane_depends_on_the_key_alone(self, work: StoreTestConnection) -> None:
        """Fails: two events of one key are published by two relays, out of order."""
        keys = ["a", "é", "a", "é", ""]
        with work.transaction():
            work.do(work.store.outbox.add([added(key=key) for key in keys]))
        lanes_and_keys: list[tuple[int, bytes]] = []
        for number in range(LANES):
            page = work.do(work.store.relay.rows.fetch([LaneGroupCursor(1 << number, 0, "")], limit=10))
            lanes_and_keys += [(number, bytes(row[KEY])) for row in page.rows]
        assert sorted(lanes_and_keys) == sorted((lane(key.encode()), key.encode()) for key in keys)
