"""Tests of inbox rows that the application writes in its own transaction. Part of ``StoreConformance``."""

from __future__ import annotations

import math
from collections.abc import Callable

import pytest

from bothends.errors import InProgress
from bothends.stores.common.markers import ExistingInboxRow, StandaloneInboxKey
from bothends.testing.conformance.bench import StoreConformanceBase, StoreTestConnection, concerns

_INBOX_KEY = StandaloneInboxKey("shop.stock", "shop", "m1")


def _add(work: StoreTestConnection, *, wait: bool = True) -> ExistingInboxRow | None:
    return work.do(work.store.markers.add(_INBOX_KEY, b"hash", None, keep_s=math.inf, wait=wait))


class ManualInboxConformance(StoreConformanceBase):
    """Tests of the steps behind ``service.inbox``."""

    def test_the_application_commits_an_inbox_row_with_its_result(self, work: StoreTestConnection) -> None:
        """Fails: ``inbox.add`` lets a duplicate through, or the duplicate gets a different result than the original."""
        markers = work.store.markers
        assert work.do(markers.read(_INBOX_KEY)) is None
        with work.transaction():
            assert _add(work) is None
            assert [work.do(markers.set_result(_INBOX_KEY, result)) for result in (b"1", b"2")] == [True, False]
        with work.transaction():
            assert _add(work) == ExistingInboxRow("p", b"hash", b"1")

    def test_a_worker_takes_over_the_rows_of_a_loop(self, work: StoreTestConnection) -> None:
        """Fails: after an application moves from its own consume loop to a worker, all old messages take effect again."""
        with work.transaction():
            work.do(work.store.markers.lock_consumer(_INBOX_KEY.consumer))
            _add(work)
        registered = self.register(work)
        assert (registered.first, registered.start_at) == (True, "earliest")
        assert self.process(work, registered.id, "m1", "m2") == {("shop", "m2")}

    @concerns(many_writers=True)
    def test_a_copy_need_not_wait_for_the_first(
        self, work: StoreTestConnection, workers: Callable[[], StoreTestConnection]
    ) -> None:
        """Fails: repeated requests pile up behind a slow first one, or refuse one another after it has committed."""
        other = workers()
        with work.transaction(), other.transaction():
            assert _add(work, wait=False) is None
            with pytest.raises(InProgress):
                _add(other, wait=False)
        with work.transaction(), other.transaction():
            assert _add(work, wait=False) == _add(other, wait=False) == ExistingInboxRow("p", b"hash", None)

    @concerns(many_writers=True)
    def test_a_named_lock_ends_with_its_transaction(
        self, work: StoreTestConnection, workers: Callable[[], StoreTestConnection]
    ) -> None:
        """Fails: one consumer gets two inboxes, or a request is refused for ever."""
        admin = work.store.admin
        other = workers()
        with work.transaction():
            work.do(admin.lock("a"))
            assert [other.transact(admin.try_lock(name)) for name in "ab"] == [False, True]
        assert other.transact(admin.try_lock("a"))
