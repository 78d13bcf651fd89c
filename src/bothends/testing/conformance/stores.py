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
from bothends.stores.dialect import COUNT
from bothends.stores.schema import apply, status
from bothends.stores.steps import SqlResult, Steps
from bothends.testing.conformance.bench import StoreConformanceBase, Work, concerns
from bothends.testing.conformance.effects import ExternalEffectConformance
from bothends.testing.conformance.held import HeldOutboxEventConformance
from bothends.testing.conformance.hosts import WorkerQueriesConformance
from bothends.testing.conformance.inboxes import InboxConformance, ManualInboxConformance
from bothends.testing.conformance.limits import RateLimitConformance
from bothends.testing.conformance.operators import OperatorConformance, PurgeConformance
from bothends.testing.conformance.outboxes import ErasureConformance, OutboxConformance, TimerConformance
from bothends.testing.conformance.queues import DeadLetterCauseConformance, EntityVersionConformance, ParkedMessageConformance
from bothends.testing.conformance.relays import OutboxReadConformance, RelayLeaseConformance
from bothends.testing.conformance.sagas import SagaConformance

_INSERT = "insert into {s}.meta (name, value) values ('a', :value)"
_INSERT_TWO = _INSERT + ", ('b', :value)"
__all__ = ["StoreConformance"]


def _stored(work: Work) -> dict[str, str]:
    return dict(work.rows(work.store.admin.write("select name, value from {s}.meta where name in ('a', 'b')")))


class SqlDialectConformance(StoreConformanceBase):
    """Tests the dialect-specific helpers of ``SqlBuilder`` and ``AdminSteps`` on which the SQL shared by all stores is
    built."""

    def test_insert_new_returns_only_new_rows_and_changes_no_other(self, work: Work) -> None:
        """Fails: a copy of a message counts as new, or it ends the application's transaction."""
        texts = work.store.admin
        work.do(texts.insert_new(_INSERT, value="first"))
        with work.transaction():
            assert work.do(texts.insert_new(_INSERT, returning="name", value="second")).rows == []
            assert work.do(texts.insert_new(_INSERT, returning=COUNT, value="second")).count == 0
            assert work.do(texts.insert_new(_INSERT_TWO, unique="name", returning="name", value="third")).rows == [("b",)]
        assert _stored(work) == {"a": "first", "b": "third"}

    def test_upsert_inserts_or_updates_and_obeys_its_condition(self, work: Work) -> None:
        """Fails: reports and counts stay old, or a row is replaced that had to stay."""

        def upsert(insert: str, update: str, value: str) -> Steps[SqlResult]:
            return work.store.admin.upsert(insert, unique="name", update=update, returning="name, value", value=value)

        assert work.do(upsert(_INSERT, "value = excluded.value", "first")).rows == [("a", "first")]
        assert sorted(work.do(upsert(_INSERT_TWO, "value = 'both'", "second")).rows) == [("a", "both"), ("b", "second")]
        assert work.do(upsert(_INSERT, "value = excluded.value where excluded.value = 'other'", "third")).rows == []
        assert _stored(work) == {"a": "both", "b": "second"}

    def test_the_clause_on_conflict_skips_or_updates(self, work: Work) -> None:
        """Fails: a relay stops when it repeats a write, or live workers count as gone."""
        texts = work.store.admin
        for value in ("first", "second"):
            work.connection.execute(texts.sql(_INSERT + texts.on_conflict(), value=value))
        assert _stored(work) == {"a": "first"}
        work.connection.execute(texts.sql(_INSERT_TWO + texts.on_conflict("name", "value = excluded.value"), value="third"))
        assert _stored(work) == {"a": "third", "b": "third"}

    def test_change_returning_returns_each_row_that_it_has_matched(self, work: Work) -> None:
        """Fails: a worker believes that it owns a lease or a parked message although another worker does, or the reverse."""

        def changed(change: str, value: str) -> list[tuple[str, str]]:
            return sorted(work.do(work.store.admin.change_returning(change, returning="name, value", value=value)).rows)

        assert changed(_INSERT_TWO, "old") == [("a", "old"), ("b", "old")]
        update = "update {s}.meta set value = :value where name = 'a' and value = 'old'"
        assert changed(update, "old") == [("a", "old")], "also a row whose values stay the same"
        assert changed(update, "new") == [("a", "new")]
        assert changed(update, "newer") == []
        assert changed("delete from {s}.meta where value = :value", "old") == [("b", "old")]
        assert _stored(work) == {"a": "new"}

    def test_values_are_cast_to_each_type(self, work: Work) -> None:
        """Fails: times, numbers or bodies are stored in another form than the one that is read."""
        values = {"text": "ž", "int": 7, "bigint": 2**62, "float": 0.1, "boolean": True, "blob": b"\x00\xff"}
        casts = ", ".join(f"cast(:a_{name} as {{type:{name}}})" for name in values)
        rows = work.rows(work.store.admin.write(f"select {casts}"), **{f"a_{name}": value for name, value in values.items()})
        assert rows == [tuple(values.values())]

    def test_contains_finds_a_part_and_knows_no_wildcards(self, work: Work) -> None:
        """Fails: a search finds the wrong dead letters, and an operator redrives or discards them."""
        admin = work.store.admin
        work.do(admin.insert_new(_INSERT, value="50% Off"))
        query = admin.write(f"select name from {{s}}.meta where name = 'a' and {admin.contains('value', 'part')}")
        matches = [part for part in ("50", "% O", "Off", "off", "5_", "5%f") if work.rows(query, part=part)]
        assert matches == ["50", "% O", "Off"]

    @pytest.mark.parametrize(("value", "found"), [('{"a":"x","b":"y"}', "y"), ('{"a":"x"}', ""), ("damaged", "")])
    def test_an_attribute_is_read_from_json(self, work: Work, value: str, found: str) -> None:
        """Fails: ``bothends trace`` misses the events that an event has caused, or stops at a damaged row."""
        admin = work.store.admin
        work.do(admin.insert_new(_INSERT, value=value))
        [(attribute,)] = work.rows(admin.write(f"select {admin.attribute('value', 'b')} from {{s}}.meta where name = 'a'"))
        assert (attribute or "") == found

    @pytest.mark.parametrize(("count", "end"), [(3, "že"), (400, "aže")])
    def test_the_last_bytes_of_a_text_are_read(self, work: Work, count: int, end: str) -> None:
        """Fails: retrying messages are not grouped by their errors."""
        admin = work.store.admin
        work.do(admin.insert_new(_INSERT, value="aže"))
        [(found,)] = work.rows(admin.write(f"select {admin.last_bytes('value', count)} from {{s}}.meta where name = 'a'"))
        assert bytes(found) == end.encode()


class StoreConformance(
    OutboxConformance,
    OutboxReadConformance,
    RelayLeaseConformance,
    HeldOutboxEventConformance,
    InboxConformance,
    ParkedMessageConformance,
    ExternalEffectConformance,
    ManualInboxConformance,
    OperatorConformance,
    PurgeConformance,
    EntityVersionConformance,
    DeadLetterCauseConformance,
    WorkerQueriesConformance,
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
