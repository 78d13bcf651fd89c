"""Tests that a store hands out each committed event, and lets only one relay at a time publish a key. Part of
``StoreConformance``."""

import random
from collections.abc import Callable
from datetime import timedelta

import pytest
from msgspec.structs import replace

from bothends.core.lanes import LANES, lane
from bothends.core.relay_rules import BODY_MAX, DELAYED, PAGE_BYTES, TOO_LARGE, OutboxRowToHold
from bothends.engine.relay.records import BODY, FLAG, SEQ
from bothends.stores.meta import IDENTITY
from bothends.testing.conformance.bench import RELAY_LEASE_S, Relays, StoreConformanceBase, Work, added, concerns, waiting

Workers = Callable[[], Work]


class OutboxReadConformance(StoreConformanceBase):
    """Tests of reading the outbox, and of storing how far it is published."""

    def turn_storage(self, work: Work) -> None:
        """Makes the store free the space of published events at its next chance, if it normally waits for a reason."""

    def test_each_event_is_handed_out_once_and_in_order(self, work: Work, relays: Relays) -> None:
        """Fails: events are lost, published twice without need, or out of order."""
        relay = relays()
        self.add(work, *(added(f"e{n}", str(n % 7)) for n in range(30)))
        assert relay.fetch(20) == [f"e{n}" for n in range(20)]
        assert relay.fetch(20) == [f"e{n}" for n in range(20, 30)]
        self.add(work, added("e30"))
        assert relay.fetch(20) == ["e30"]
        assert relay.fetch(20) == []

    def test_what_is_not_settled_comes_again_after_a_restart(self, work: Work, relays: Relays) -> None:
        """Fails: events are lost if a relay dies between reading them and the broker's confirmation."""
        relay = relays()
        self.add(work, added("a"), added("b"))
        assert relay.fetch() == ["a", "b"]
        assert relay.settle()
        self.add(work, added("c"), added("d"))
        assert relay.fetch() == ["c", "d"]
        relay.restart()
        assert relay.publish() == ["c", "d"]
        relay.restart()
        assert relay.publish() == []

    @concerns(many_writers=True)
    @pytest.mark.parametrize("when", ["before the page is settled", "after that"])
    def test_a_transaction_that_commits_late_is_published(
        self, work: Work, workers: Workers, relays: Relays, when: str
    ) -> None:
        """Fails: an event is lost whenever its transaction commits after one that began later. Sequence numbers are assigned
        before the commit, so the store must not skip or delete every row up to the highest published number."""
        relay = relays()
        late = workers()
        late.connection.begin()
        late.do(late.store.outbox.add([added("late")]))
        self.add(work, added("early", "18"))
        published = relay.fetch()
        if when == "before the page is settled":
            late.connection.commit()
        assert relay.settle()
        if when == "after that":
            late.connection.commit()
        self.add(work, added("next", "18"))
        published += relay.publish()
        assert sorted(published) == ["early", "late", "next"]
        relay.restart()
        assert relay.publish() == []

    @concerns(many_writers=True)
    def test_a_late_transaction_is_found_by_the_next_relay_too(self, work: Work, workers: Workers, relays: Relays) -> None:
        """Fails: an event is lost if its transaction commits late and the relay is replaced meanwhile. What is stored must be
        enough to find it."""
        relay = relays()
        late = workers()
        late.connection.begin()
        late.do(late.store.outbox.add([added("late")]))
        self.add(work, added("early", "18"))
        assert relay.publish() == ["early"]
        relay.do(relay.steps.leases.leave(relay.me))
        following = relays()
        late.connection.commit()
        assert following.publish() == ["late"]

    @concerns(many_writers=True)
    def test_a_large_late_transaction_comes_before_later_events_of_its_key(
        self, work: Work, workers: Workers, relays: Relays
    ) -> None:
        """Fails: events of one key are published out of order after a long import."""
        relay = relays()
        late = workers()
        late.connection.begin()
        late.do(late.store.outbox.add([added(f"e{n:03}") for n in range(130)]))
        self.add(work, added("other", "18"))
        assert relay.publish(50) == ["other"]
        late.connection.commit()
        self.add(work, added("last"))
        assert relay.publish(50) == [*(f"e{n:03}" for n in range(130)), "last"]

    @concerns(many_writers=True)
    def test_events_of_one_key_come_in_the_order_of_their_commits(self, work: Work, workers: Workers, relays: Relays) -> None:
        """Fails: if two requests add their events and then update the same row, consumers end with the older value."""
        late = workers()
        late.connection.begin()
        late.do(late.store.outbox.add([added("second"), added("third")]))
        self.add(work, added("first"))
        late.connection.commit()
        assert relays().publish() == ["first", "second", "third"]

    @pytest.mark.parametrize("seed", range(3))
    def test_random_interleavings_lose_repeat_and_reorder_nothing(self, workers: Workers, relays: Relays, seed: int) -> None:
        """Fails: there is an order of commits, rollbacks, pages and restarts in which the store loses, repeats or reorders
        events. Each key belongs to one writer, so that its order is known. A page within a large late transaction stores
        nothing yet, and may come again."""
        chance = random.Random(seed)
        relay = relays()
        writers = [workers() for _ in range(4 if relay.store.dialect.many_writers else 1)]
        open_ids: list[list[str]] = [[] for _ in writers]
        committed: list[str] = []
        published: list[str] = []
        read: list[str] = []
        for step in range(200):
            number = chance.randrange(len(writers))
            writer = writers[number]
            drawn = chance.random()
            if drawn < 0.5:
                if not writer.connection.in_transaction():
                    writer.connection.begin()
                ids = [f"{number}.{step:04}.{n:02}" for n in range(chance.choice((1, 1, 2, 40)))]
                writer.do(writer.store.outbox.add([added(id, f"key {number}") for id in ids]))
                open_ids[number] += ids
            elif writer.connection.in_transaction() and drawn < 0.75:
                if drawn < 0.7:
                    writer.connection.commit()
                    committed += open_ids[number]
                else:
                    writer.connection.rollback()
                open_ids[number] = []
            elif len(writers) > 1 or not writer.connection.in_transaction():
                read += relay.fetch(chance.choice((3, 20, 200)))
                if chance.random() < 0.2:
                    relay.restart()
                    read = []
                elif relay.settle() and not any(stream.target for stream in relay.streams):
                    published += read
                    read = []
        for number, writer in enumerate(writers):
            if writer.connection.in_transaction():
                writer.connection.commit()
                committed += open_ids[number]
        published += read + relay.publish()
        assert sorted(published) == sorted(committed)
        for number in range(len(writers)):
            of_key = [id for id in published if id.startswith(f"{number}.")]
            assert of_key == sorted(of_key)

    @concerns(many_writers=False)
    def test_a_transaction_that_writes_lets_no_other_write(self, work: Work, workers: Workers, relays: Relays) -> None:
        """Fails: the dialect declares ``many_writers=False``, but transactions do write concurrently. Declare True, so that the
        tests of late commits run for this store."""
        second = workers()
        work.connection.begin()
        work.do(work.store.outbox.add([added("first")]))
        with waiting(second, lambda: self.patiently(second, added("second"))) as done:
            work.connection.commit()
        done.result()
        assert relays().publish() == ["first", "second"]

    def test_a_rolled_back_event_leaves_no_gap_that_is_waited_for(self, work: Work, relays: Relays) -> None:
        """Fails: a transaction that rolls back stops the relay."""
        relay = relays()
        work.connection.begin()
        work.do(work.store.outbox.add([added("never")]))
        work.connection.rollback()
        self.add(work, added("a"))
        assert relay.publish() == ["a"]

    def test_a_relay_reads_its_own_lanes_alone(self, work: Work, relays: Relays) -> None:
        """Fails: two relays publish the same events, and a key gets out of order."""
        first = relays(lanes=20)
        second = relays()
        keys = [str(n) for n in range(100)]
        self.add(work, *(added(key, key) for key in keys))
        first_keys = [key for key in keys if first.lanes >> lane(key.encode()) & 1]
        assert first.publish() == first_keys
        assert second.publish() == [key for key in keys if key not in first_keys]

    def test_a_page_has_bounded_bytes(self, work: Work, relays: Relays) -> None:
        """Fails: large events fill the relay's memory. The event that goes beyond ``PAGE_BYTES`` is the last of its page, and a
        body above ``BODY_MAX``, which ``add`` refuses, is not read at all."""
        relay = relays()
        third = bytes(PAGE_BYTES // 3 + 1)
        self.add(work, *(replace(added(id), body=third) for id in "abcd"))
        assert relay.fetch() == ["a", "b", "c"]
        assert relay.page.full
        assert relay.fetch() == ["d"]
        self.add(work, replace(added("huge"), body=bytes(BODY_MAX + 1)))
        assert relay.fetch() == ["huge"]
        (row,) = relay.page.rows
        assert (row[FLAG], row[BODY]) == (TOO_LARGE, None)

    def test_an_event_that_is_due_later_is_flagged(self, work: Work, relays: Relays) -> None:
        """Fails: delayed events are published at once."""
        relay = relays()
        self.add(work, added("now"), added("later", delay=timedelta(minutes=1)))
        assert relay.fetch() == ["now", "later"]
        assert [row[FLAG] for row in relay.page.rows] == [0, DELAYED]

    def test_space_is_freed_when_all_of_it_is_published(self, work: Work, relays: Relays) -> None:
        """Fails: the outbox grows for ever, or events that were never published are deleted."""
        relay = relays()
        self.add(work, added("a"), added("b"))
        assert relay.publish() == ["a", "b"]
        self.add(work, added("c"))
        self.turn_storage(work)
        relay.do(relay.steps.rows.free())
        relay.restart()
        assert relay.publish() == ["c"]
        relay.do(relay.steps.rows.free())
        assert work.count("outbox") == 0

    @concerns(many_writers=True)
    def test_an_open_transaction_keeps_its_space(self, work: Work, workers: Workers, relays: Relays) -> None:
        """Fails: events of a transaction that is open while space is freed are deleted."""
        relay = relays()
        late = workers()
        late.connection.begin()
        late.do(late.store.outbox.add([added("late")]))
        self.add(work, added("early", "18"))
        assert relay.publish() == ["early"]
        self.turn_storage(work)
        relay.do(relay.steps.rows.free())
        late.connection.commit()
        relay.do(relay.steps.rows.free())
        assert relay.publish() == ["late"]


class RelayLeaseConformance(StoreConformanceBase):
    """Tests relay registrations, lane ownership, and the fencing of relays that were presumed dead."""

    def test_a_lane_has_one_relay(self, relays: Relays) -> None:
        """Fails: two relays publish the same keys, out of order."""
        first = relays(lanes=40)
        second = relays(lanes=40)
        third = relays()
        assert (first.lanes.bit_count(), second.lanes.bit_count(), third.lanes) == (40, 24, 0)
        assert first.lanes & second.lanes == 0

    def test_lanes_that_are_given_up_are_free(self, relays: Relays) -> None:
        """Fails: after a relay has started or ended, some keys have no relay until a lease runs out."""
        first = relays()
        second = relays()
        lanes = [0, 5, 63]
        second.do(second.steps.leases.give_up(second.me, lanes))
        assert second.take() == [], "those of another relay stay"
        first.do(first.steps.leases.give_up(first.me, lanes))
        assert sorted(second.take()) == lanes
        first.do(first.steps.leases.leave(first.me))
        assert len(second.take()) == LANES - 3

    @concerns()
    def test_a_lease_that_is_over_frees_its_lanes(self, work: Work, relays: Relays) -> None:
        """Fails: the events of a relay whose machine died are never published."""
        dead = relays(lanes=10)
        alive = relays(lanes=0)
        assert alive.expire() == (2, LANES - 10)
        self.relay_leases_pass(work, RELAY_LEASE_S + 1)
        assert alive.renew()
        assert alive.expire() == (1, LANES)
        assert len(alive.take()) == LANES
        assert not dead.renew()

    @concerns()
    def test_a_lease_that_is_renewed_stays(self, work: Work, relays: Relays) -> None:
        """Fails: live relays lose their lanes again and again."""
        relay = relays(lanes=10)
        other = relays(lanes=0)
        for _ in range(2):
            self.relay_leases_pass(work, RELAY_LEASE_S * 0.6)
            assert relay.renew()
        assert other.expire() == (1, LANES - 10)

    def test_a_new_registration_ends_the_former(self, relays: Relays) -> None:
        """Fails: a relay that registers again waits for its own lease to run out."""
        former = relays()
        again = relays(former=former.me)
        assert again.me != former.me
        assert again.lanes.bit_count() == LANES
        assert not former.renew()

    def test_relays_see_one_another(self, relays: Relays) -> None:
        """Fails: a relay waits for the lease of another relay to expire, although that relay's process has died on the same
        machine."""
        first = relays(lanes=0)
        second = relays(lanes=0)
        assert first.do(first.steps.leases.others(first.me)) == [(second.me, "here:1:1")]

    def test_relays_see_that_one_is_paused(self, relays: Relays) -> None:
        """Fails: a relay that cannot reach the broker keeps its lanes, or the other relays leave its share of them unused."""
        paused = relays(lanes=0)
        other = relays(lanes=0)
        assert (survey := other.survey()) is not None
        assert not survey.has_paused
        leases = paused.steps.leases
        assert paused.do(leases.renew(paused.me, lease_s=RELAY_LEASE_S, state="paused", detail="why", source="standby"))
        assert (survey := other.survey()) is not None
        assert survey.has_paused
        assert (survey.shares or other.expire()) == (1, LANES)
        assert other.do(leases.states(other.me)) == [("paused", "why", "standby")]

    @concerns()
    def test_a_renewal_hides_no_lease_that_is_over(self, work: Work, relays: Relays) -> None:
        """Fails: an idle relay never takes over from a dead relay, or keeps working after it was presumed dead."""
        dead = relays(lanes=10)
        alive = relays(lanes=0)
        survey = alive.survey()
        assert survey is not None
        assert (list(survey.others), survey.shares or alive.expire()) == ([(dead.me, "here:1:1")], (2, LANES - 10))
        self.relay_leases_pass(work, RELAY_LEASE_S + 1)
        survey = alive.survey()
        assert survey is not None
        assert (survey.shares or alive.expire()) == (1, LANES)
        assert dead.survey() is None

    def test_a_relay_that_was_taken_for_dead_changes_nothing(self, work: Work, relays: Relays) -> None:
        """Fails: a frozen relay wakes up and marks events as published that its successor has not published, or changes held
        events that now belong to the successor. Every statement must check that the relay is still registered."""
        zombie = relays()
        self.add(work, added("a"), added("b"), added("c", delay=timedelta(days=1)), added("d", "18"))
        assert zombie.fetch() == ["a", "b", "c", "d"]
        seqs = [row[SEQ] for row in zombie.page.rows]
        assert zombie.settle([OutboxRowToHold(seqs[0], "unavailable"), OutboxRowToHold(seqs[1], "dead")], [seqs[2]])
        self.add(work, added("e", "18", delay=timedelta(days=1)))
        assert zombie.fetch() == ["e"]
        successor = relays(lanes=0)
        successor.do(successor.steps.leases.leave(zombie.me))
        assert len(successor.take()) == LANES
        before = self.rows_of_relays(work)
        held = zombie.steps.held
        seq = zombie.page.rows[0][SEQ]
        attempts = {
            "settle": zombie.steps.rows.settle(zombie.me, [], [OutboxRowToHold(seq, "dead")], [seq]),
            "get_behind": held.get_behind(zombie.me, seqs[:1]),
            "release": held.release(zombie.me, seqs),
            "suspect": held.suspect(zombie.me, seqs, "r", "e"),
            "retry": held.retry(zombie.me, seqs[0], attempts=1, delay_s=None, passed=True, reason="r", error="e"),
            "grant": held.grant(zombie.me, seqs[1], "discard"),
            "delayed_done": held.delayed_done(zombie.me, [seqs[2]], []),
        }
        assert {name for name, steps in attempts.items() if zombie.do(steps)} == set()
        assert not zombie.settle()
        assert zombie.take() == []
        assert self.rows_of_relays(work) == before
        assert successor.publish() == ["e"]

    def rows_of_relays(self, work: Work) -> list[object]:
        """Returns the rows that relays keep beside the outbox."""
        held = work.rows(f"select seq, state, passed, attempts from {work.store.admin.table('held')} order by seq")
        delayed = work.rows(f"select seq from {work.store.admin.table('delayed')} order by seq")
        return [held, delayed, work.count("relay_progress")]

    @concerns(many_writers=True)
    def test_a_step_of_a_relay_waits_for_its_takeover(self, work: Work, relays: Relays) -> None:
        """Fails: a relay can still write while it is being declared dead, because it checked its registration before the
        deletion and wrote afterwards."""
        relay = relays()
        self.add(work, added("a"))
        assert relay.fetch() == ["a"]
        work.connection.begin()
        work.do(work.store.relay.leases.leave(relay.me))
        with waiting(relay, relay.settle) as settled:
            work.connection.commit()
        assert settled.result() is False

    def test_names_are_recorded_once(self, relays: Relays) -> None:
        """Fails: two relays with different brokers publish from one outbox."""
        relay = relays(lanes=0)
        leases = relay.steps.leases
        assert relay.do(leases.recorded("broker")) is None
        assert [relay.do(leases.stamp("broker", value)) for value in ("a", "b")] == ["a", "a"]
        relay.do(leases.restamp("broker", "b"))
        assert relay.do(leases.recorded("broker")) == "b"

    def test_a_restored_database_is_published_again(self, work: Work, relays: Relays) -> None:
        """Fails: events that a backup has brought back, or new ones with numbers that were used before, are never
        published."""
        relay = relays()
        leases = relay.steps.leases
        self.add(work, added("a"))
        identity = relay.do(leases.identity())
        assert identity == work.do(leases.identity())
        relay.do(leases.stamp("database", "another"))
        assert work.transact(leases.rewind_all("database", identity))
        assert relay.do(leases.recorded("database")) == identity
        assert not work.transact(leases.rewind_all("database", identity)), "another relay has done it"
        following = relays(former=relay.me)
        self.add(work, added("b"))
        assert following.publish() == ["a", "b"]

    def test_a_restore_publishes_nothing_again(self, work: Work, relays: Relays) -> None:
        """Fails: after a failover, events are repeated whose inbox rows are long gone."""
        relay = relays()
        leases = relay.steps.leases
        self.add(work, added("a"))
        assert relay.publish() == ["a"]
        self.add(work, added("b"))
        identity = relay.do(leases.identity())
        relay.do(leases.stamp(IDENTITY, "another"))
        assert not relay.do(leases.is_current(identity))
        assert work.do(work.store.admin.free_outbox()) == []
        work.do(work.store.admin.repair_sequences())
        assert work.transact(leases.rewind_all(IDENTITY, identity))
        assert relay.do(leases.is_current(identity))
        assert relays(former=relay.me).publish() == ["b"]
