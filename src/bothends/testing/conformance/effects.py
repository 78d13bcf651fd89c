"""Tests that ``ctx.once`` calls another system once. Part of ``StoreConformance``."""

from collections.abc import Callable

import pytest

from bothends.stores.rows import ExternalCallPrimaryKey, ExternalCallRow, OrderingKey
from bothends.testing.conformance.bench import LEASE_S, StoreConformanceBase, Work
from bothends.testing.conformance.members import until

CHARGE = ExternalCallPrimaryKey(1, "shop", "m1", "charge")


class ExternalEffectConformance(StoreConformanceBase):
    """Tests the table in which ``ctx.once`` records calls to external systems, which no rollback can undo."""

    def start(
        self, work: Work, effect: ExternalCallPrimaryKey = CHARGE, worker: str = "w1", lease_s: float = LEASE_S
    ) -> int | None:
        return work.do(work.store.effects.start(effect, key="k1", worker=worker, lease_s=lease_s))

    def read(self, work: Work, worker: str = "w2", effect: ExternalCallPrimaryKey = CHARGE) -> ExternalCallRow | None:
        return work.do(work.store.effects.read(effect, worker=worker, lease_s=LEASE_S))

    def test_an_effect_begins_once(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: a card is charged twice. Other workers must see the record that is written before the call."""
        other = workers()
        assert self.read(other) is None
        assert self.start(work) == 1
        assert self.start(other, worker="w2") is None
        row = self.read(other)
        assert row is not None
        assert row == ExternalCallRow("in_progress", "k1", None, "", 1, True, row.left_s, None, row.age_s, True)
        assert LEASE_S / 2 < row.left_s < LEASE_S + 1
        for others in (
            CHARGE._replace(consumer=2),
            CHARGE._replace(source="x"),
            CHARGE._replace(message_id="m2"),
            CHARGE._replace(name="refund"),
        ):
            assert self.start(other, others) == 1

    def test_the_first_result_stays(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: a repeated message gets another answer than the first run had, or calls again."""
        other = workers()
        self.start(work)
        assert work.do(work.store.effects.complete(CHARGE, result=b'{"id":"\\u0000r1"}'))
        assert not other.do(other.store.effects.complete(CHARGE, result=b'"r2"'))
        row = self.read(other)
        assert row is not None
        assert (row.state, bytes(row.result or b""), row.leased) == ("completed", b'{"id":"\\u0000r1"}', False)
        assert other.do(other.store.effects.claim(CHARGE, worker="w2", lease_s=LEASE_S, runs=1)) is None

    def test_one_worker_takes_an_open_effect_over(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: two workers that find the same unfinished call both repeat it."""
        other = workers()
        self.start(work, worker="dead")
        claims = [
            worker.do(worker.store.effects.claim(CHARGE, worker=name, lease_s=LEASE_S, runs=1))
            for worker, name in ((work, "w1"), (other, "w2"))
        ]
        assert claims == [2, None]
        row = self.read(other)
        assert row is not None
        assert (row.runs, row.key, row.leased) == (2, "k1", True)

    def test_a_call_is_believed_for_as_long_as_its_lease(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: a call that another worker is still making is repeated, or the call of a dead worker is waited for without
        end."""
        other = workers()
        self.start(work, lease_s=0.01)
        until(lambda: (row := self.read(other)) is not None and not row.leased, "the lease is over")
        work.do(work.store.effects.renew(CHARGE, worker="w1", lease_s=LEASE_S))
        seen_by_other = self.read(other)
        assert seen_by_other is not None
        assert seen_by_other.leased
        seen_by_owner = self.read(work, "w1")
        assert seen_by_owner is not None
        assert not seen_by_owner.leased, "a worker does not wait for itself"

    def test_a_lease_that_ends_later_than_it_could_is_over(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: after a clock was set back, a call waits for hours."""
        self.start(work, lease_s=100 * LEASE_S)
        row = self.read(workers())
        assert row is not None
        assert not row.leased

    @pytest.mark.parametrize("state", ["refused", "not_sent", "unknown"])
    def test_how_a_call_failed_is_kept(self, work: Work, state: str) -> None:
        """Fails: after a timeout the handler does not know that the call may have happened."""
        self.start(work)
        work.do(work.store.effects.fail(CHARGE, worker="w1", runs=1, state=state, error="no answer"))
        row = self.read(work)
        assert row is not None
        assert row == ExternalCallRow(state, "k1", None, "no answer", 1, False, age_s=row.age_s, is_open=state == "unknown")

    def test_a_late_failure_does_not_touch_a_later_run(self, work: Work, workers: Callable[[], Work]) -> None:
        """Fails: a worker that was presumed dead wakes up, and its timeout marks a call as unknown although the call has since
        succeeded."""
        successor = workers()
        self.start(work)
        assert successor.do(successor.store.effects.claim(CHARGE, worker="w2", lease_s=LEASE_S, runs=1)) == 2
        work.do(work.store.effects.fail(CHARGE, worker="w1", runs=1, state="unknown", error="timeout"))
        work.do(work.store.effects.renew(CHARGE, worker="w1", lease_s=LEASE_S))
        row = self.read(work, "w1")
        assert row is not None
        assert (row.state, row.runs, row.leased) == ("in_progress", 2, True)
        assert successor.do(successor.store.effects.complete(CHARGE, result=b"1"))
        work.do(work.store.effects.fail(CHARGE, worker="w2", runs=2, state="unknown", error="timeout"))
        row = self.read(work)
        assert row is not None
        assert row.state == "completed"

    def test_outputs_are_replaced_only_if_they_are_unchanged(self, work: Work) -> None:
        """Fails: a thread that notes its events late overwrites what a later run has stored."""
        effects = work.store.effects
        self.start(work)
        assert not work.do(effects.replace_outputs(CHARGE, old=None, new=b"[1]")), "the call has no result yet"
        assert work.do(effects.complete(CHARGE, result=b"1"))
        assert work.do(effects.replace_outputs(CHARGE, old=None, new=b"[1]"))
        assert not work.do(effects.replace_outputs(CHARGE, old=None, new=b"[2]"))
        assert [call.outputs for call in work.do(effects.of_messages(1, [("shop", "m1")]))] == [b"[1]"]

    def test_open_calls_and_outputs_are_found(self, work: Work) -> None:
        """Fails: a message ends although its card may have been charged, or a retry loses the events of a completed call."""
        effects, name, key = work.store.effects, ("shop", "m1"), OrderingKey("orders", True, b"k")
        assert work.do(effects.is_first_run(1, name, key))
        self.start(work)
        self.start(work, label := CHARGE._replace(name="label"))
        assert work.do(effects.complete(label, result=b"1", outputs=b"{}"))
        assert not work.do(effects.is_first_run(1, name, key))
        assert (work.do(effects.undecided(1)), work.do(effects.undecided(2))) == ({name}, set())

        work.do(effects.mark_unknown(CHARGE, runs=2, error="of another attempt"))
        work.do(effects.mark_unknown(CHARGE, runs=1, error="no answer"))
        work.do(effects.mark_unknown(label, runs=1, error="too late"))
        found = [(call.name, call.is_open, call.error, call.outputs) for call in work.do(effects.of_messages(1, [name]))]
        assert found == [("charge", True, "no answer", None), ("label", False, "", b"{}")]
        assert work.do(effects.of_messages(1, [("other", "m1")])) == []
        assert work.do(effects.undecided(1)) == {name}
        work.do(effects.mark_decided(CHARGE))
        assert work.do(effects.undecided(1)) == set()
        assert not any(call.is_open for call in work.do(effects.of_messages(1, [name])))
