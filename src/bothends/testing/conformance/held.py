"""Tests of events that cannot be published yet. Part of ``StoreConformance``."""

import random
from datetime import timedelta

import pytest

from bothends.admin import outbox
from bothends.core.lanes import lane
from bothends.core.relay_rules import BLOCKED, EVERY_LANE, OutboxRowToHold, RelayHeldWorkSummary
from bothends.engine.relay.records import ATTEMPTS, FLAG, LANE, SEQ, STATE
from bothends.engine.repairs.audit import AuditActor
from bothends.stores.common.held import FenceableStatement
from bothends.testing.conformance.bench import ManualRelay, Relays, StoreConformanceBase, Work, added

ACTOR = AuditActor("operator")


class HeldOutboxEventConformance(StoreConformanceBase):
    """Tests of events that the broker refused, events behind them, events of unavailable topics, and delayed events."""

    def held(self, work: Work, relay: ManualRelay, *events: tuple[str, str | None, str]) -> dict[str, int]:
        """Adds events, given as (id, key, state), and has the relay hold each in its state. Returns their sequence numbers by
        id."""
        self.add(work, *(added(id, key) for id, key, _ in events))
        assert relay.fetch() == [id for id, _, _ in events]
        seqs = {id: row[SEQ] for (id, _, _), row in zip(events, relay.page.rows, strict=True)}
        assert relay.settle([OutboxRowToHold(seqs[id], state, "refused", "the broker says no") for id, _, state in events])
        return seqs

    def due(self, relay: ManualRelay, *away: str) -> list[str]:
        """Returns the ids of the held events that the relay may try to publish now, leaving out the topics in ``away``."""
        return sorted(bytes(row[3]).decode() for row in relay.do(relay.steps.held.due(relay.lanes, away, 100)))

    def test_changes_to_other_tables_are_fenced_too(self, work: Work, relays: Relays) -> None:
        """Fails: a relay that was frozen keeps events out of order, or numbers a manifest twice."""
        relay = relays()
        change = "insert into {s}.meta (name, value) select cast(:name as text), 'set' where true"
        assert relay.do(relay.steps.held.fenced(relay.me, [FenceableStatement(change, {"name": "before"})], flush=False))
        relay.do(relay.steps.leases.leave(relay.me))
        assert not relay.do(relay.steps.held.fenced(relay.me, [FenceableStatement(change, {"name": "after"})]))
        assert [relay.do(relay.steps.leases.recorded(name)) for name in ("before", "after")] == ["set", None]

    def test_a_held_event_is_kept_and_not_handed_out_again(self, work: Work, relays: Relays) -> None:
        """Fails: an event that the broker has refused once is lost, or blocks the outbox."""
        relay = relays()
        (seq,) = self.held(work, relay, ("a", "17", "retrying")).values()
        assert relay.settle([OutboxRowToHold(seq, "dead")]), "what is held already stays as it is"
        relay.restart()
        assert relay.publish() == []
        (row,) = relay.do(relay.steps.held.due(relay.lanes, (), 100))
        number = lane(b"17")
        assert (row[SEQ], bytes(row[3]), row[7], row[8]) == (seq, b"a", b"17", b"x")
        assert (row[ATTEMPTS], row[STATE], row[LANE]) == (0, "retrying", number)
        assert relay.do(relay.steps.held.work(EVERY_LANE)) == RelayHeldWorkSummary(1 << number, None, False)
        assert relay.do(relay.steps.held.due(EVERY_LANE & ~(1 << number), (), 100)) == [], "another relay's lanes"
        assert relay.do(relay.steps.held.release(relay.me, [seq]))
        assert relay.do(relay.steps.held.work(EVERY_LANE)) == RelayHeldWorkSummary(0, None, False)

    def test_later_events_of_a_held_key_are_recognised(self, work: Work, relays: Relays) -> None:
        """Fails: a later event overtakes one that the broker has refused. The relay asks for the keys of each page."""
        relay = relays()
        self.held(work, relay, ("a", "17", "retrying"), ("b", "18", "passed"), ("c", "19", "dead"), ("d", "20", "unavailable"))
        keys = [(lane(key), "orders", key) for key in (b"17", b"18", b"19", b"20", b"21")]
        blocked = relay.do(relay.steps.held.blocked([*keys, (lane(b"17"), "other", b"17")]))
        assert {(topic, bytes(key)) for topic, key in blocked} == {("orders", b"17"), ("orders", b"19"), ("orders", b"20")}

    def test_a_key_goes_on_in_order(self, work: Work, relays: Relays) -> None:
        """Fails: held events of a key are published out of order, or never. Only the first event of a key may be due."""
        relay = relays()
        seqs = self.held(work, relay, ("a", "17", "retrying"), ("b", "17", "behind"), ("c", "17", "behind"))
        steps = relay.steps.held
        queue = relay.do(steps.run(lane(b"17"), "orders", b"17", 2))
        assert [row[SEQ] for row in queue] == [seqs["a"], seqs["b"]]
        for id in "abc":
            assert self.due(relay) == [id]
            assert relay.do(steps.release(relay.me, [seqs[id]]))
        assert self.due(relay) == []

    def test_events_without_a_key_wait_for_no_other(self, work: Work, relays: Relays) -> None:
        """Fails: one refused event without a key blocks all other events without a key."""
        relay = relays()
        self.held(work, relay, ("a", None, "retrying"), ("b", None, "retrying"))
        assert self.due(relay) == ["a", "b"]

    def test_a_refused_event_is_due_after_its_delay(self, work: Work, relays: Relays) -> None:
        """Fails: the relay tries a refused event without a pause, or never again."""
        relay = relays()
        seqs = self.held(work, relay, ("a", "17", "retrying"), ("b", "17", "behind"))
        steps = relay.steps.held
        retry = steps.retry(relay.me, seqs["a"], attempts=3, delay_s=600.0, passed=False, reason="too_large", error="E")
        assert relay.do(retry)
        assert self.due(relay) == []
        self.forward(work, 601)
        (row,) = relay.do(steps.due(relay.lanes, (), 100))
        assert (row[SEQ], row[ATTEMPTS], row[STATE]) == (seqs["a"], 3, "retrying")

    @pytest.mark.parametrize("passed", [False, True])
    def test_a_dead_event_holds_its_key_or_not(self, work: Work, relays: Relays, passed: bool) -> None:
        """Fails: with ``then="hold"``, later events of a key overtake a dead event that an operator has to look at, or with
        ``then="pass"`` they are blocked by it."""
        relay = relays()
        seqs = self.held(work, relay, ("a", "17", "retrying"), ("b", "17", "behind"))
        assert relay.do(
            relay.steps.held.retry(relay.me, seqs["a"], attempts=9, delay_s=None, passed=passed, reason="too_large", error="E")
        )
        self.forward(work, 1_000_000)
        assert self.due(relay) == (["b"] if passed else [])
        (dead,) = work.do(outbox.dead(work.store.admin))
        assert (dead["id"], dead["attempts"], dead["reason"]) == ("a", 9, "too_large")

    def test_events_refused_together_are_tried_one_by_one(self, work: Work, relays: Relays) -> None:
        """Fails: a batch with one bad event is refused again and again."""
        relay = relays()
        seqs = self.held(work, relay, ("a", "17", "behind"), ("b", "18", "behind"))
        assert relay.do(relay.steps.held.suspect(relay.me, [seqs["a"]], "refused", "E"))
        rows = relay.do(relay.steps.held.due(relay.lanes, (), 100))
        assert {row[SEQ]: row[STATE] for row in rows} == {seqs["a"]: "retrying", seqs["b"]: "behind"}

    def test_a_topic_that_is_away_holds_its_own_events(self, work: Work, relays: Relays) -> None:
        """Fails: a missing topic stops others, or its events are not published in order when it is back."""
        relay = relays()
        events = [("a", "17", "retrying"), ("b", "17", "unavailable"), ("c", "18", "unavailable"), ("d", "18", "unavailable")]
        seqs = self.held(work, relay, *events)
        steps = relay.steps.held
        assert relay.do(steps.unavailable_topics(relay.lanes, 10)) == ["orders"]
        assert relay.do(steps.unavailable_topics(relay.lanes & ~(1 << lane(b"17") | 1 << lane(b"18")), 10)) == []
        assert self.due(relay) == ["a"]
        assert self.due(relay, "orders") == []
        waits = relay.do(steps.waiting(relay.lanes, "orders", 10))
        expected = [(seqs["b"], True), (seqs["c"], False), (seqs["d"], False)]
        assert [(row[SEQ], behind_another) for row, behind_another in waits] == expected
        assert relay.do(steps.get_behind(relay.me, [seqs["b"]]))
        assert [row[SEQ] for row, _ in relay.do(steps.waiting(relay.lanes, "orders", 10))] == [seqs["c"], seqs["d"]]
        assert relay.do(steps.release(relay.me, [seqs["a"], seqs["c"], seqs["d"]]))
        assert self.due(relay) == ["b"]

    @pytest.mark.parametrize("seed", range(3))
    def test_whatever_happens_the_first_of_each_key_has_its_turn(self, work: Work, relays: Relays, seed: int) -> None:
        """Fails: after some sequence of refusals and releases, a key waits for ever, or two of its events are tried at once.
        After every change, the store itself must track which event of each key is next."""
        chance = random.Random(seed)
        relay = relays()
        steps = relay.steps.held
        keys = ("17", "18")
        rows = [(f"e{n}", chance.choice(keys), chance.choice(("retrying", "behind", "unavailable"))) for n in range(12)]
        seqs = self.held(work, relay, *rows)
        model = {id: (key, state, False) for id, key, state in rows}
        for _ in range(40):
            if not model:
                break
            id = chance.choice(list(model))
            key, state, _ = model[id]
            match chance.choice(("release", "suspect", "get_behind", "dead", "passed")):
                case "release":
                    assert relay.do(steps.release(relay.me, [seqs[id]]))
                    del model[id]
                case "suspect":
                    assert relay.do(steps.suspect(relay.me, [seqs[id]], "r", "e"))
                    model[id] = key, "retrying", model[id][2]
                case "get_behind":
                    assert relay.do(steps.get_behind(relay.me, [seqs[id]]))
                    model[id] = key, "behind" if state == "unavailable" else state, model[id][2]
                case how:
                    assert relay.do(
                        steps.retry(relay.me, seqs[id], attempts=1, delay_s=None, passed=how == "passed", reason="r", error="e")
                    )
                    model[id] = key, "dead", how == "passed"
            first = {key: next((i for i, (k, _, over) in model.items() if k == key and not over), None) for key in keys}
            expected = [i for i in first.values() if i is not None and model[i][1] in ("retrying", "behind")]
            assert self.due(relay) == sorted(expected)

    @pytest.mark.parametrize(("request_", "left"), [("retry", ["a"]), ("skip", ["b"]), ("discard", ["b"])])
    def test_the_relay_carries_out_what_operators_ask(self, work: Work, relays: Relays, request_: str, left: list[str]) -> None:
        """Fails: ``bothends dead`` and ``bothends keys`` with ``--outbox`` do nothing, or do it twice."""
        relay = relays()
        seqs = self.held(work, relay, ("a", "17", "dead"), ("b", "17", "behind"))
        assert self.due(relay) == []
        for new in (True, False):
            assert work.transact(outbox.request(work.store.admin, seqs["a"], request_, ACTOR)) is new  # type: ignore[arg-type]
        assert relay.expects_work()
        assert relay.do(relay.steps.held.work(relay.lanes)).requests
        assert relay.do(relay.steps.held.requests(relay.lanes, 10)) == [(seqs["a"], request_)]
        assert relay.do(relay.steps.held.grant(relay.me, seqs["a"], request_))
        assert relay.do(relay.steps.held.requests(relay.lanes, 10)) == []
        assert self.due(relay) == left

    # Due later

    def test_a_delayed_event_is_published_when_it_is_due(self, work: Work, relays: Relays) -> None:
        """Fails: an event with ``delay=`` is lost, or published at the wrong time."""
        relay = relays()
        self.add(work, added("b", delay=timedelta(hours=2)), added("a", delay=timedelta(hours=1)))
        assert relay.fetch() == ["b", "a"]
        seqs = [row[SEQ] for row in relay.page.rows]
        assert relay.settle(delays=seqs)
        relay.restart()
        assert relay.publish() == []
        steps = relay.steps.held
        delayed_in_s = relay.do(steps.work(relay.lanes)).delayed_in_s
        assert delayed_in_s is not None
        assert 3_000 < delayed_in_s <= 3_600
        assert relay.do(steps.delayed_due(relay.lanes, 10)) == []
        self.forward(work, 7_201)
        assert relay.expects_work()
        rows = relay.do(steps.delayed_due(relay.lanes, 10))
        assert [(bytes(row[3]), row[FLAG]) for row in rows] == [(b"a", 0), (b"b", 0)]
        assert relay.do(steps.delayed_done(relay.me, seqs, []))
        assert relay.do(steps.delayed_due(relay.lanes, 10)) == []
        assert relay.do(steps.work(relay.lanes)) == RelayHeldWorkSummary(0, None, False)

    def test_a_delayed_event_of_a_held_key_gets_behind_it(self, work: Work, relays: Relays) -> None:
        """Fails: a delayed event overtakes a refused event of the same key, or is lost when it is queued behind that event."""
        relay = relays()
        self.add(work, added("later", delay=timedelta(hours=1)))
        relay.fetch()
        seq = relay.page.rows[0][SEQ]
        assert relay.settle(delays=[seq])
        blocking = self.held(work, relay, ("a", "17", "retrying"))["a"]
        self.forward(work, 3_601)
        steps = relay.steps.held
        (row,) = relay.do(steps.delayed_due(relay.lanes, 10))
        assert row[FLAG] == BLOCKED
        assert relay.do(steps.delayed_done(relay.me, [], [(seq, "behind", "", "")]))
        assert relay.do(steps.delayed_due(relay.lanes, 10)) == []
        queue = relay.do(steps.run(lane(b"17"), "orders", b"17", 10))
        assert {row[SEQ] for row in queue} == {seq, blocking}
