"""Tests that a store can show operators what waits and what failed, and can carry out their commands. Part of
``StoreConformance``."""

from datetime import timedelta

import pytest

from bothends.admin import causes, consumers, dead_letters, keys, purge, status, trace
from bothends.base.codecs.requests import EncodedReply
from bothends.core.relay_rules import OutboxRowToHold
from bothends.engine.relay.records import SEQ
from bothends.engine.repairs import redrive
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import DeadLetterFilter, discard, edit
from bothends.engine.repairs.errors import OperatorCommandRefused, OperatorTargetNotFound
from bothends.errors import DuplicateEventId
from bothends.stores.operations.audit_log import audit_rows
from bothends.stores.requests import request_rows
from bothends.stores.rows import BlockedKey, ExternalCallPrimaryKey
from bothends.testing.clock import earlier, table
from bothends.testing.conformance.bench import KEY, LEASE_S, Relays, StoreConformanceBase, Work, added, hash_of, message

ACTOR = AuditActor("operator", "conformance")
NAME = "shop.stock"
DAY_S = 86_400.0


class OperatorConformance(StoreConformanceBase):
    """Tests of the statements behind ``bothends status``, ``dead``, ``keys``, ``consumers`` and ``trace``."""

    def dies(self, work: Work, consumer: int, id: str = "m1", *, holds: bool = False, reason: str = "permanent") -> int:
        """Makes a message a dead letter, and returns the dead letter's number."""
        with self.admitting(work, consumer, id):
            failed = message(id, reason=reason, fingerprint=f"f-{reason}", attempts=5)
            work.do(work.store.inbox.dead_letter(consumer, "team", [failed]))
            if holds:
                work.do(work.store.inbox.park(consumer, [], [BlockedKey(KEY, "held", 0.0)]))
        letters = work.do(dead_letters.letters(work.store.admin, DeadLetterFilter(consumer=NAME)))
        return next(letter.id for letter in letters if letter.message_id == id)

    def queue(self, work: Work, consumer: int) -> list[str]:
        return [head.id for head in work.do(work.store.inbox.heads(consumer, KEY, 10))]

    def test_the_parts_of_the_tables_are_listed(self, work: Work) -> None:
        """Fails: ``bothends doctor`` cannot notice a dropped column or index, or workers refuse tables that fit."""
        parts = [part for name, part in work.connection.execute(work.store.admin.objects()).rows if name.endswith("inbox")]
        assert any("index" in part for part in parts)
        columns = [names for name, names in work.do(work.store.admin.columns()).items() if name.endswith("inbox")]
        assert columns == [{part.split()[1] for part in parts if part.startswith("column ")}]
        assert {"consumer", "source", "id"} <= columns[0]

    def test_status_tells_what_waits_in_the_outbox(self, work: Work, relays: Relays) -> None:
        """Fails: ``bothends status`` and the alarms on it are wrong."""
        relay = relays()
        self.add(work, added("a", "1"), added("b", "2"), added("c", "3", delay=timedelta(days=1)))
        outbox = work.do(status.outbox_status(work.store.admin))
        assert (outbox["waiting"], outbox["held"], outbox["dead"], outbox["delayed"]) == (3, 0, 0, 0)
        assert [row["name"] for row in outbox["relays"]] == ["conformance"]
        relay.fetch()
        a, b, c = (row[SEQ] for row in relay.page.rows)
        assert relay.settle([OutboxRowToHold(a, "retrying"), OutboxRowToHold(b, "dead")], [c])
        self.add(work, added("d", topic="others"))
        outbox = work.do(status.outbox_status(work.store.admin))
        assert (outbox["waiting"], outbox["held"], outbox["dead"], outbox["delayed"]) == (1, 1, 1, 1)
        assert [(row["topic"], row["waiting"]) for row in outbox["topics"]] == [("orders", 0), ("others", 1)]
        assert relay.publish() == ["d"]
        assert work.do(status.outbox_status(work.store.admin))["waiting"] == 0
        assert work.connection.execute(work.store.admin.backlog()).rows[0][0] == 0

    def test_status_tells_how_a_consumer_does(self, work: Work, consumer: int) -> None:
        """Fails: ``bothends status`` and ``health`` are wrong about consumers."""
        self.process(work, consumer, "m0")
        self.dies(work, consumer)
        self.park(work, consumer, message("m2"), message("m3"), delay_s=600)
        work.do(work.store.inbox.consumed(consumer, 1, joined=True))
        (consumer_status,) = work.do(status.consumer_status(work.store.admin))
        wanted = {
            "consumer": NAME,
            "owner": "team",
            "paused": False,
            "parked_keys": 1,
            "held_keys": 0,
            "parked": 2,
            "dead": 1,
            "fingerprints": 1,
            "worker_alive": True,
        }
        assert {name: value for name, value in consumer_status.items() if name in wanted} == wanted

    def test_dead_letters_are_found_and_shown(self, work: Work, consumer: int) -> None:
        """Fails: an operator cannot find a dead letter, or is shown the wrong body for it."""
        number = self.dies(work, consumer)
        self.dies(work, consumer, "m2", reason="conflict")
        admin = work.store.admin
        for wanted, count in (
            (DeadLetterFilter(), 2),
            (DeadLetterFilter(ids=[number]), 1),
            (DeadLetterFilter(fingerprint="f"), 2),
            (DeadLetterFilter(reason="x"), 0),
            (DeadLetterFilter(older_than_s=DAY_S), 0),
            (DeadLetterFilter(prefixes=["shop."]), 2),
            (DeadLetterFilter(prefixes=["other."]), 0),
        ):
            assert len(work.do(dead_letters.letters(admin, wanted))) == count, wanted
        shown = work.do(dead_letters.show(admin, number))
        assert (shown["message_id"], shown["body"], shown["key"], shown["attempts"]) == ("m1", "{}", "17", 5)
        assert shown["headers"] == [["ce_id", "m1"]]
        assert {group["reason"]: group["count"] for group in work.do(causes.causes(admin))} == {"permanent": 1, "conflict": 1}

    def test_a_redriven_message_runs_in_its_old_place(self, work: Work, consumer: int) -> None:
        """Fails: a redrive applies an old event after newer ones of its key, or applies it twice."""
        number = self.dies(work, consumer, holds=True)
        self.park(work, consumer, message("m2"))
        assert self.lease(work, consumer) == [], "the dead letter holds its key"
        admin = work.store.admin
        assert [work.transact(redrive.redrive(admin, number, ACTOR)) for _ in range(2)] == ["redriven", "already_waiting"]
        assert self.queue(work, consumer) == ["m1", "m2"]
        assert len(self.lease(work, consumer)) == 1
        assert self.state(work, consumer, "m1") == "k"

    def test_an_unknown_effect_needs_a_decision(self, work: Work, consumer: int) -> None:
        """Fails: a redrive charges a card again although the first charge may have happened."""
        number = self.dies(work, consumer, reason="outcome_unknown")
        admin = work.store.admin
        effects = work.store.effects
        effect = ExternalCallPrimaryKey(consumer, "shop", "m1", "charge")
        work.do(effects.start(effect, key="k", worker="w1", lease_s=LEASE_S))
        work.do(effects.fail(effect, worker="w1", runs=1, state="unknown", error="timeout"))
        with pytest.raises(OperatorCommandRefused, match="charge"):
            work.transact(redrive.redrive(admin, number, ACTOR))
        done = {"charge": redrive.decision('charge=done:"r1"')}
        assert work.transact(redrive.redrive(admin, number, ACTOR, done)) == "redriven"
        row = work.do(effects.read(effect, worker="w2", lease_s=LEASE_S))
        assert row is not None
        assert (row.state, bytes(row.result or b"")) == ("completed", b'"r1"')

    def test_a_discarded_dead_letter_lets_its_key_go_on(self, work: Work, consumer: int) -> None:
        """Fails: a key stays blocked for ever by a message that an operator has discarded, or the message comes back."""
        number = self.dies(work, consumer, holds=True)
        self.park(work, consumer, message("m2"))
        assert [work.transact(discard(work.store.admin, number, ACTOR)) for _ in range(2)] == [True, False]
        assert (self.state(work, consumer, "m1"), self.queue(work, consumer)) == ("x", ["m2"])
        assert len(self.lease(work, consumer)) == 1
        assert self.process(work, consumer, "m1") == set()

    def test_an_edited_dead_letter_runs_with_its_new_body(self, work: Work, consumer: int) -> None:
        """Fails: a repaired message fails again with its old body, or copies of the original count as a conflict."""
        number = self.dies(work, consumer)
        admin = work.store.admin
        assert [work.transact(edit(admin, number, b'{"a":1}', ACTOR)) for _ in range(2)] == [True, False]
        work.transact(redrive.redrive(admin, number, ACTOR))
        (head,) = work.do(work.store.inbox.heads(consumer, KEY, 1))
        assert (head.body, head.hash, head.dead_letter) == (b'{"a":1}', hash_of(b"{}"), number)

    def test_waiting_keys_are_listed_retried_and_skipped(self, work: Work, consumer: int) -> None:
        """Fails: an operator cannot unblock a key that waits for its next attempt."""
        admin = work.store.admin
        self.park(work, consumer, message("m1", attempts=2), message("m2"), delay_s=600)
        (row,) = work.do(keys.keys(admin, NAME))
        assert (row["key"], row["state"], row["waiting"]) == ("17", "parked", 2)
        assert work.transact(keys.retry(admin, NAME, b"17", ACTOR)) == "due now"
        (lease,) = self.lease(work, consumer)
        work.do(work.store.inbox.give_up(consumer, lease))
        assert [parked["id"] for parked in work.do(keys.show(admin, NAME, b"17"))["waiting"]] == ["m1", "m2"]
        for _ in range(2):
            work.transact(keys.skip(admin, NAME, b"17", ACTOR))
        assert (self.queue(work, consumer), self.state(work, consumer, "m1")) == (["m2"], "d"), "skipped once"
        with pytest.raises(OperatorTargetNotFound):
            work.transact(keys.retry(admin, NAME, b"18", ACTOR))

    def test_a_paused_consumer_is_told_so(self, work: Work, consumer: int) -> None:
        """Fails: ``bothends consumers pause`` does not stop the workers."""
        admin = work.store.admin
        inbox = work.store.inbox
        assert not work.do(inbox.consumed(consumer, 0)).paused
        assert [work.transact(consumers.set_paused(admin, NAME, True, ACTOR)) for _ in range(2)] == [True, False]
        assert work.do(inbox.consumed(consumer, 0)).paused
        assert work.transact(consumers.set_paused(admin, NAME, False, ACTOR))
        assert not work.do(inbox.consumed(consumer, 0)).paused
        acts = work.do(audit_rows(admin))
        assert [(act["by"], act["verb"]) for act in acts] == [("operator", "consumers resume"), ("operator", "consumers pause")]

    def test_the_life_of_an_event_is_told(self, work: Work, consumer: int) -> None:
        """Fails: ``bothends trace`` does not find an event that is there."""
        self.add(work, added("m1"))
        self.dies(work, consumer)
        places = [(entry["where"], entry.get("consumer")) for entry in work.do(trace.trace(work.store.admin, "m1"))]
        assert {("outbox", None), ("inbox", NAME), ("dead letter", NAME)} <= set(places)


class PurgeConformance(StoreConformanceBase):
    """Tests of the rows that a purge removes, and of those that must stay."""

    def age(self, work: Work, name: str, column: str, seconds: float) -> None:
        """Makes all rows of a table older."""
        work.transact(earlier(work.store, name, [column], seconds))

    def test_processed_messages_go_and_others_stay(self, work: Work, consumer: int) -> None:
        """Fails: the inbox grows for ever, or a message that still waits is forgotten and comes a second time."""
        self.process(work, consumer, "old")
        self.park(work, consumer, message("parked"))
        with self.admitting(work, consumer, "dead"):
            work.do(work.store.inbox.dead_letter(consumer, "", [message("dead", reason="permanent")]))
        self.age(work, "inbox", "changed_at", 9 * DAY_S)
        self.process(work, consumer, "last")
        self.age(work, "inbox", "changed_at", 2 * DAY_S)
        self.process(work, consumer, "new")
        removed = purge.PurgeStatistics()
        purge.purge_inbox(work.connection, work.store.admin, consumer, NAME, 8 * DAY_S, grace_s=DAY_S, purged=removed)
        assert removed.rows == {f"inbox {NAME}": 1}
        states = {id: self.state(work, consumer, id) for id in ("old", "last", "new", "parked", "dead")}
        assert states == {"old": None, "last": "p", "new": "p", "parked": "k", "dead": "d"}

    def test_a_time_out_of_service_purges_nothing(self, work: Work, consumer: int) -> None:
        """Fails: after a long outage, messages that the broker delivers again are handled twice. Ages count from the
        consumer's last activity, not from now."""
        self.process(work, consumer, "m1")
        self.age(work, "inbox", "changed_at", 100 * DAY_S)
        removed = purge.PurgeStatistics()
        purge.purge_inbox(work.connection, work.store.admin, consumer, NAME, 8 * DAY_S, grace_s=DAY_S, purged=removed)
        assert self.state(work, consumer, "m1") == "p"

    def test_history_goes_but_no_effect_before_its_message(self, work: Work, consumer: int) -> None:
        """Fails: a copy of an old message calls another system again, or closed dead letters stay for ever."""
        inbox = work.store.inbox
        effects = work.store.effects
        admin = work.store.admin
        for id in ("kept", "gone"):
            effect = ExternalCallPrimaryKey(consumer, "shop", id, "charge")
            work.do(effects.start(effect, key="k", worker="w1", lease_s=LEASE_S))
            work.do(effects.complete(effect, result=b"1"))
        self.process(work, consumer, "kept")
        with self.admitting(work, consumer, "dead", "open"):
            work.do(inbox.dead_letter(consumer, "", [message("dead", reason="permanent"), message("open", reason="permanent")]))
        letters = work.do(dead_letters.letters(admin, DeadLetterFilter()))
        number = next(letter.id for letter in letters if letter.message_id == "dead")
        work.transact(discard(admin, number, ACTOR))
        for name, column in (("effects", "changed_at"), ("dead_letters", "changed_at"), ("audit", "at")):
            self.age(work, name, column, 40 * DAY_S)
        removed = purge.PurgeStatistics()
        for id, timeout_s in (("old", -31 * DAY_S), ("new", 1.0)):
            work.do(request_rows.add_request(admin, "shop", id, type="ask", hash=b"h", timeout_s=timeout_s))
        purge.purge_history(work.connection, admin, 30 * DAY_S, purged=removed)
        purge.purge_calls(work.connection, admin, {consumer: DAY_S}, 30 * DAY_S, purged=removed)
        expected = {"dead letters": 1, "effects": 1, "requests": 1, "audit": 1, "holds": 0, "redrive jobs": 0, "trends": 0}
        assert removed.rows == expected
        assert work.rows(f"select message_id from {table(work.store, 'effects')}") == [("kept",)]
        assert [letter.message_id for letter in work.do(dead_letters.letters(admin, DeadLetterFilter()))] == ["open"]

    def test_a_request_keeps_its_first_reply(self, work: Work) -> None:
        """Fails: a caller gets a late reply, a second one, or that of another service's request."""
        admin = work.store.admin
        first = EncodedReply("yes", 1, b"\0first")
        for id, timeout_s in (("in time", DAY_S), ("late", -1.0), ("open", DAY_S)):
            assert work.do(request_rows.add_request(admin, "shop", id, type="ask", hash=b"h", timeout_s=timeout_s))
        for id, reply in (("in time", first), ("in time", EncodedReply("no", 1, b"")), ("late", first)):
            assert work.do(request_rows.record_reply(admin, "shop", id, reply))
        assert not work.do(request_rows.record_reply(admin, "other", "open", first))
        ended = work.do(request_rows.ended_requests(admin, "shop", ["in time", "late", "open"]))
        assert ended == {"in time": first, "late": None}
        assert work.do(request_rows.ask_again(admin, "shop", "late", type="ask", hash=b"h", timeout_s=1.0)) == first

    def test_a_given_id_is_free_again_after_its_retention(self, work: Work, relays: Relays) -> None:
        """Fails: an id that an application chose is accepted twice although the event was published meanwhile, or is refused
        for ever."""
        self.add(work, added(id="invoice-1"))
        assert relays().publish() == ["invoice-1"]
        removed = purge.PurgeStatistics()
        purge.purge_given_ids(work.connection, work.store.admin, DAY_S, purged=removed)
        with pytest.raises(DuplicateEventId):
            self.add(work, added(id="invoice-1"))
        self.age(work, "given_ids", "given_at", 2 * DAY_S)
        purge.purge_given_ids(work.connection, work.store.admin, DAY_S, purged=removed)
        assert removed.rows == {"given ids": 1}

    def test_a_forgotten_consumer_leaves_nothing(self, work: Work, consumer: int) -> None:
        """Fails: a new consumer with the name of a removed one skips the messages that the removed consumer had handled."""
        self.process(work, consumer, "m1")
        self.park(work, consumer, message("m2"))
        admin = work.store.admin
        with pytest.raises(OperatorCommandRefused):
            work.transact(consumers.forget(admin, NAME, ACTOR))
        work.transact(consumers.forget(admin, NAME, ACTOR, unhandled=True))
        steps = work.store.inbox.register(name=NAME, service="shop", owner="", start_at="earliest", topics=["orders"])
        again = work.transact(steps)
        assert again.first
        removed = purge.PurgeStatistics()
        purge.purge_forgotten(work.connection, admin, purged=removed)
        assert removed.rows["inbox"] == 2
        assert work.count("parked") == work.count("blocked_keys") == work.count("inbox") == 0
        assert work.count("consumers") == 1
