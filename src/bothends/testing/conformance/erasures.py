"""Tests of finding and erasing single rows of the outbox. Part of ``StoreConformance``."""

from __future__ import annotations

from collections.abc import Callable

from bothends.testing.clock import table
from bothends.testing.conformance.bench import ManualRelay, StoreConformanceBase, StoreTestConnection, added, concerns


class ErasureConformance(StoreConformanceBase):
    """Tests of the steps behind ``bothends scheduled`` and ``bothends erase``."""

    def test_unread_events_are_those_that_no_relay_has_recorded(
        self, work: StoreTestConnection, relays: Callable[..., ManualRelay]
    ) -> None:
        """Fails: ``bothends scheduled`` misses a delayed event, or offers to cancel one that is published."""
        admin = work.store.admin
        relay = relays()
        self.add(work, added("published"))
        assert relay.publish() == ["published"]
        self.add(work, added("unread"))
        for indexed in ("", "seq > 0"):
            unread = admin.sql(f"select id from {admin.unread_events(indexed)} unread", scan_max=10)
            assert work.connection.execute(unread).rows == [("unread",)]

    @concerns(keeps_published=True)
    def test_an_erasure_tells_published_rows_from_the_others(
        self, work: StoreTestConnection, relays: Callable[..., ManualRelay]
    ) -> None:
        """Fails: an erasure deletes an unpublished event without ``--unhandled``, or refuses to erase a published one."""
        relay = relays()
        self.add(work, added("published"))
        assert relay.publish() == ["published"]
        self.add(work, added("unread"))
        published, unread = (seq for (seq,) in work.rows(f"select seq from {table(work.store, 'outbox')} order by seq"))
        assert work.do(work.store.erasure.passed_by_relays([published, unread])) == {published}

    def test_a_row_of_the_outbox_can_be_erased(self, work: StoreTestConnection, relays: Callable[..., ManualRelay]) -> None:
        """Fails: an erased event is published, or takes the next event of its key with it."""
        erasure = work.store.erasure
        relay = relays()
        self.add(work, added("erased"), added("next"))
        assert work.do(erasure.needed_for_deletes()) == []
        work.do(erasure.overwrite_deleted())
        with work.transaction():
            work.connection.execute(work.store.admin.change("delete from {s}.outbox where id = 'erased'"))
        work.do(erasure.empty_log())
        assert relay.publish() == ["next"]
