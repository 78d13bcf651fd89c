"""Tests of the instances of sagas. Part of ``StoreConformance``."""

from collections.abc import Callable

from bothends.stores.operations import purge_rows
from bothends.stores.sagas import instance_rows, operations
from bothends.stores.sagas.instance import SagaEventWait, SagaInstanceState
from bothends.stores.sagas.instance_rows import SagaRow
from bothends.testing.conformance.bench import StoreConformanceBase, Work, concerns, message, waiting

_HOUR_S = 3_600.0
_FINISHED = SagaInstanceState("finished")


def _due_in(hours: float) -> SagaInstanceState:
    return SagaInstanceState("running", waits=(SagaEventWait("wait#1", ("approved",), hours * _HOUR_S),))


def _save(work: Work, consumer: int, key: str, instance: SagaInstanceState) -> SagaRow:
    """Saves ``instance`` under ``key`` in the caller's transaction. A new instance gets the id ``id-KEY``."""
    [row] = work.do(instance_rows.lock_or_add(work.store.admin, consumer, {key: f"id-{key}"}))
    row.record.instance = instance
    work.do(instance_rows.save(work.store.admin, [row]))
    return row


def _add(work: Work, consumer: int, **instances: SagaInstanceState) -> None:
    with work.transaction():
        rows = work.do(instance_rows.lock_or_add(work.store.admin, consumer, {key: f"id-{key}" for key in instances}))
        for row in rows:
            row.record.instance = instances[row.key]
        work.do(instance_rows.save(work.store.admin, rows))


def _keys(work: Work, consumer: int, selection: operations.Selection) -> list[str]:
    return [row.key for row in work.do(operations.page(work.store.admin, consumer, selection, "", 10))]


class SagaConformance(StoreConformanceBase):
    """Tests of the table ``sagas``, whose statements all stores share."""

    def test_an_instance_is_found_by_its_key_and_by_its_id(self, work: Work, consumer: int) -> None:
        """Fails: a second event starts an instance anew, or an answer misses its instance or reaches another saga's."""
        admin = work.store.admin
        with work.transaction():
            saved = _save(work, consumer, "käse", _due_in(1))
        for steps in (
            instance_rows.lock_or_add(admin, consumer, {"käse": "other"}),
            instance_rows.lock_by_ids(admin, consumer, [saved.id]),
        ):
            [row] = work.transact(steps)
            assert row._replace(age_s=0) == saved._replace(age_s=0)
        assert work.transact(instance_rows.lock_by_ids(admin, consumer + 1, [saved.id])) == []

    def test_deadlines_are_due_in_order_until_they_are_postponed(self, work: Work, consumer: int) -> None:
        """Fails: a deadline fires early, never, or again without a pause."""
        admin = work.store.admin
        _add(work, consumer, a=_due_in(2), b=_due_in(4), c=_due_in(1), d=_FINISHED)
        assert work.do(instance_rows.find_due(admin, [consumer])) == {}
        self.forward(work, 3 * _HOUR_S)
        now_s = work.do(instance_rows.find_due(admin, [consumer]))[consumer]
        with work.transaction():
            rows = work.do(instance_rows.lock_due(admin, consumer, now_s, 10))
            for row in rows:
                work.do(instance_rows.postpone(admin, row, row.age_s + _HOUR_S))
        assert [row.key for row in rows] == ["c", "a"]
        assert work.do(instance_rows.find_due(admin, [consumer])) == {}

    def test_a_saga_reads_all_its_parked_messages_in_pages(self, work: Work, consumer: int) -> None:
        """Fails: a deadline overtakes an answer that is parked."""
        self.park(work, consumer, *map(message, "cab"))
        first = work.do(instance_rows.read_parked(work.store.admin, consumer, None, 2))
        second = work.do(instance_rows.read_parked(work.store.admin, consumer, first[-1], 2))
        assert [parked.id for parked in first + second] == ["a", "b", "c"]

    def test_a_saga_reads_the_messages_that_were_refused_for_their_state(self, work: Work, consumer: int) -> None:
        """Fails: a deadline overtakes an answer that waits for the saga's code to be corrected."""
        letters = [message(id, reason="permanent" if id == "x" else "saga_state", fingerprint="f") for id in "cxab"]
        with self.admitting(work, consumer, *"cxab"):
            work.do(work.store.inbox.dead_letter(consumer, "team", letters))
        first = work.do(instance_rows.read_refused(work.store.admin, consumer, None, 2))
        second = work.do(instance_rows.read_refused(work.store.admin, consumer, first[-1], 2))
        assert [letter.id for letter in first + second] == ["c", "a", "b"]

    def test_open_and_stuck_instances_are_counted_and_listed(self, work: Work, consumer: int) -> None:
        """Fails: ``health``, ``sagas list`` or the dashboard hides an instance that needs a person."""
        admin = work.store.admin
        _add(work, consumer, a=_FINISHED, b=_due_in(4), c=_due_in(1))
        self.forward(work, 2 * _HOUR_S)
        assert work.do(operations.count_open(admin, consumer)) == 2
        assert work.do(operations.count_troubles(admin, consumer)) == {"overdue": 1}
        assert work.do(operations.count_phases(admin, consumer, closed=False)) == ({"approved": 2}, False)
        assert len(work.do(operations.sample_paths(admin, consumer))) == 3
        expected: dict[operations.Selection, str] = {"all": "abc", "open": "bc", "stuck": "c"}
        for selection, keys in expected.items():
            listed = work.do(operations.list_instances(admin, consumer, selection, b"", 10))
            assert [instance.key.decode() for instance in listed] == _keys(work, consumer, selection) == list(keys)

    def test_no_running_instance_is_erased_or_purged(self, work: Work, consumer: int) -> None:
        """Fails: the steps of an instance are never undone, or closed instances stay for ever."""
        admin = work.store.admin
        _add(work, consumer, old=_FINISHED, running=_due_in(4))
        self.forward(work, 2 * _HOUR_S)
        _add(work, consumer, erased=_FINISHED, new=_FINISHED)
        assert work.do(operations.find_open(admin, ["id-old", "id-running"])) == [(consumer, "id-running")]
        with work.transaction():
            for key in (b"erased", b"running"):
                work.do(operations.delete(admin, consumer, key))
            work.connection.execute(admin.change("update {s}.consumers set purged_until = {unix} - :by", by=_HOUR_S))
            assert work.do(purge_rows.delete_sagas(admin, 10, consumer=consumer, topics=())) == 1
        assert _keys(work, consumer, "all") == ["new", "running"]

    @concerns(many_writers=True)
    def test_a_second_message_waits_for_a_new_instance(self, work: Work, workers: Callable[[], Work], consumer: int) -> None:
        """Fails: two events of one key each start an instance, or one overwrites what the other has done."""
        other = workers()
        work.connection.begin()
        saved = _save(work, consumer, "a", _FINISHED)
        steps = instance_rows.lock_or_add(other.store.admin, consumer, {"a": "other"})
        with waiting(other, lambda: other.transact(steps)) as second:
            work.connection.commit()
        assert [(row.id, row.record) for row in second.result()] == [(saved.id, saved.record)]

    @concerns(many_writers=True)
    def test_deadlines_pass_an_instance_that_is_locked(self, work: Work, workers: Callable[[], Work], consumer: int) -> None:
        """Fails: one handler stops all deadlines, or a deadline fires while its answer is being handled."""
        admin = work.store.admin
        _add(work, consumer, answered=_due_in(-1), free=_due_in(-1))
        now_s = work.do(instance_rows.find_due(admin, [consumer]))[consumer]
        with work.transaction():
            work.do(instance_rows.lock_by_ids(admin, consumer, ["id-answered"]))
            assert [row.key for row in workers().transact(instance_rows.lock_due(admin, consumer, now_s, 10))] == ["free"]
