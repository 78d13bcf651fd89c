"""Another system's outage uses no retry: the circuit of a handler, on real tables, driven by hand."""

from __future__ import annotations

import logging
from contextlib import closing
from dataclasses import replace

import pytest

from bothends import NOT_DONE, ConfigError, Limit, NotSent, Retry, Unavailable
from bothends.admin import consumers, health, keys, status
from bothends.core.times import rfc3339
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.wait_queue_waker import ParkedKeyScheduler
from bothends.engine.repairs.audit import AuditActor
from bothends.features.limits.gate import limit_gates
from bothends.features.outages.gate import OutageGate
from bothends.features.outages.status_hooks import OutageStatusHooks
from bothends.stores.outages.circuit import HOLD_S, TRIP_KEYS
from tests.engine.worker.conftest import LEASE_S, Booked, Desk, go_on
from tests.features.requests.test_expired_requests import Cancel


class Shop:
    """A consumer whose handler calls a provider, and a clock that the test moves."""

    def __init__(self, desk: Desk, handler=None, **options):
        self.desk = desk
        self.is_down = True
        self.poisoned = set()
        self.calls = []
        self.now_s = 0.0
        self.declare(handler, **options)

    def declare(self, handler=None, **options):
        self.desk.declare(handler or self.handle, **{"retry": Retry(attempts=1)} | options)
        self.restart()

    def restart(self):
        """Becomes a worker that knows only what the database has."""
        self.config = replace(
            self.desk.config, now=lambda: rfc3339(self.now_s), failure_gate=OutageGate(), gates=limit_gates(self.desk.consumer)
        )
        self.desk.run(self.config.failure_gate.refresh(self.config))

    def call(self, name, **how):
        self.calls.append(name)
        if self.is_down or name in self.poisoned:
            raise Unavailable("stripe", **how)
        return name

    def handle(self, event, ctx):
        self.call(ctx.message.id)
        self.desk.note(ctx)

    def deliver(self, *ids, **record):
        """The key of ``a1`` is ``a``."""
        with closing(self.desk.runner(self.config)) as runner:
            return self.desk.deliver(*(self.desk.record(id, id[0], **record) for id in ids), runner=runner)

    def lease(self):
        desk = self.desk
        desk.run(self.config.failure_gate.refresh(self.config))
        desk.run(ParkedKeyScheduler(self.config).wake_next_lines())
        return desk.run(desk.store.inbox.lease_due(self.config.number, "worker", lease_s=LEASE_S, most=100))

    def wait(self, seconds, times=1):
        with closing(self.desk.runner(self.config)) as runner:
            for _ in range(times):
                self.now_s += seconds
                self.desk.forward(seconds)
                for lease in self.lease():
                    runner.drive(ParkedKeyRetrier(self.config, lease).commands())

    def dead(self):
        return self.desk.rows("message_id, reason, attempts", "dead_letters")

    def status(self):
        [row] = self.desk.run(status.consumer_status(self.desk.store.admin, [self.config.number]))
        return row

    def findings(self):
        row = self.status()
        return health.of_consumer(row, OutageStatusHooks().problems(row))

    def operate(self, steps):
        self.desk.connection.begin()
        answer = self.desk.run(steps)
        self.desk.connection.commit()
        return answer


def test_an_outage_costs_no_attempt_and_few_calls_and_then_all_run_in_order(desk, caplog):
    caplog.set_level(logging.INFO)
    shop = Shop(desk)
    ids = [key + number for number in "12" for key in "abcdefghij"]
    assert set(shop.deliver(*ids)) == {"parked"}
    assert shop.calls == ids[:TRIP_KEYS]
    shop.restart()
    shop.wait(30, times=8)
    assert shop.calls[TRIP_KEYS:] == ["j1", "f1", "i1", "g1", "h1", "a1", "b1", "c1"], "untried keys first, from both ends"
    [finding] = [one for one in shop.findings() if one.kind == "system_unavailable"]
    assert "order.placed has waited" in finding.what
    assert finding.since_s >= 240
    shop.is_down = False
    done = []
    for seconds in (30, 1, 1, 1, 1):
        shop.wait(seconds)
        done.append(len(desk.effects()))
    assert done[:3] == [2, 6, 14], "one key, then two, then four"
    shop.wait(30, times=6)
    assert sorted(desk.effects(), key=lambda id: id[0]) == sorted(ids)
    assert {attempt for _, attempt in desk.attempts()} == {1}
    assert (shop.dead(), desk.rows("handler", "outages"), shop.config.failure_gate.is_active()) == ([], [], False)
    assert [caplog.text.count(event) for event in ("system_unavailable", "system_wait_ended")] == [1, 1]


@pytest.mark.slow
def test_a_message_that_always_fails_waits_beside_successes_and_health_says_so(desk):
    shop = Shop(desk)
    shop.is_down = False
    shop.poisoned = {"a1"}
    shop.deliver("a1")
    for number in range(40):
        shop.wait(150)
        assert shop.deliver(f"b{number}") == ["processed"]
    assert (shop.dead(), desk.rows("attempts", "parked")) == ([], [(0,)])
    assert shop.calls.count("a1") < 30, "its delay has grown to minutes"
    [finding] = [one for one in shop.findings() if one.kind == "system_unavailable"]
    assert finding.since_s > 5_000


@pytest.mark.slow
def test_the_patience_can_be_shorter(desk):
    shop = Shop(desk, retry=Retry(attempts=2, patience_s=100))
    shop.deliver("a1")
    shop.wait(40, times=2)
    assert desk.rows("attempts", "parked") == [(0,)]
    shop.wait(40, times=2)
    assert shop.dead() == [("a1", "unavailable", 2)]


@pytest.mark.slow
def test_the_success_of_another_handler_proves_nothing(desk):
    shop = Shop(desk)
    desk.consumer.handle(Booked)(lambda event: None)
    for ids in ("a", "bcdefg"):
        shop.deliver(*ids)
        assert shop.deliver(f"z{ids}", type="order.booked", version=1) == ["processed"]
        shop.wait(30)
    assert (shop.dead(), [one["state"] for one in shop.status()["outages"]]) == ([], ["probing"])


@pytest.mark.slow
def test_a_lone_message_spends_attempts_after_a_day_in_which_it_was_tried(desk):
    shop = Shop(desk)
    shop.deliver("a1")
    shop.wait(7 * 86_400)
    shop.wait(3_600, times=22)
    assert shop.dead() == []
    shop.wait(3_600)
    assert shop.dead() == [("a1", "unavailable", 1)]


def test_retry_after_is_honoured_by_a_message_and_by_probes_until_an_operator_says_now(desk):
    shop = Shop(desk, lambda event, ctx: shop.call(ctx.message.id, retry_after=600))
    shop.deliver(*"abcdefg")
    shop.wait(500)
    assert shop.calls == list("abcde")
    anna = AuditActor("anna", "")
    assert shop.operate(consumers.set_paused(desk.store.admin, desk.consumer.name, False, anna))
    shop.wait(1, times=2)
    shop.operate(keys.retry(desk.store.admin, desk.consumer.name, b"c", anna))
    shop.wait(1, times=2)
    assert shop.calls == list("abcdegc")


@pytest.mark.slow
def test_poisoned_keys_in_a_row_do_not_stop_the_rest(desk):
    shop = Shop(desk)
    shop.is_down = False
    shop.poisoned = set("abcdef")
    shop.deliver(*"abcdef")
    shop.wait(30, times=3)
    shop.deliver("x")
    shop.wait(30)
    assert desk.effects() == ["x"]


@pytest.mark.slow
def test_untried_messages_get_their_run_although_failing_ones_surround_them(desk):
    shop = Shop(desk)
    shop.is_down = False
    failing = [chr(0x100 + number) for number in range(120)]
    shop.poisoned = set(failing)
    shop.deliver(*failing[:60], "x", *failing[60:])
    shop.wait(HOLD_S / 6, times=3)
    assert (desk.effects(), len(shop.calls)) == ([], TRIP_KEYS + 3)
    shop.wait(HOLD_S / 2)
    shop.wait(3)
    assert (desk.effects(), shop.dead()) == (["x"], [])


def tenant_of(event):
    return "broken" if event.order.islower() else "well"


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{"retry": Retry(attempts=1, by=tenant_of)}, {"limit": Limit("tenant", running=5, by=tenant_of)}]
)
def test_a_broken_tenant_delays_no_other_one(desk, options):
    shop = Shop(desk, **options)
    shop.is_down = False
    shop.poisoned = set("abcdefghij")
    assert shop.deliver(*"abcdefgAhijB") == ["parked"] * 7 + ["processed"] + ["parked"] * 3 + ["processed"]
    shop.wait(HOLD_S, times=2)
    assert (shop.calls, shop.dead()) == (list("abcdeABjf"), []), "the successes have not closed its circuit"
    [outage] = shop.status()["outages"]
    assert (outage["name"], outage["state"], outage["values"]) == ("order.placed", "probing", ["broken"])
    shop.poisoned = set()
    shop.wait(30, times=5)
    assert sorted(desk.effects()) == sorted("abcdefgAhijB")


@pytest.mark.slow
@pytest.mark.parametrize(("retry", "dead"), [(Retry(), TRIP_KEYS), (Retry(by="order"), 12)])
def test_unknown_outcomes_of_several_tenants_share_a_circuit_unless_the_retry_names_the_field(desk, retry, dead):
    def handle(event, ctx):
        ctx.once("charge", lambda key: shop.call(ctx.message.id), result=str)

    shop = Shop(desk, handle, effects=True, retry=retry, limit=Limit("tenants", running=5, by="order"))
    shop.deliver(*"abcdefghijkl")
    assert len(shop.dead()) == dead
    shop.is_down = False
    shop.wait(30, times=5)
    assert len(shop.calls) == 12


@pytest.mark.slow
def test_an_outage_of_all_tenants_uses_up_the_limits_of_only_a_few(desk):
    shop = Shop(desk, limit=Limit("quota", rate="1/d", by=lambda event: "big" if event.order.isupper() else event.order))
    for id in "abcde":
        shop.deliver(id)
    shop.deliver(*"ABCDvwxyzEFG")
    shop.wait(1)
    assert shop.calls == list("abcdeG")
    shop.is_down = False
    shop.wait(2, times=10)
    assert sorted(desk.effects()) == list("vwxyz")


@pytest.mark.slow
@pytest.mark.parametrize(
    "by",
    [lambda event: event.order[0], lambda event: event.order if event.order == "X" else None],
    ids=["with_values", "without_values"],
)
def test_the_retry_after_of_some_tenants_is_not_the_wait_of_another(desk, by):
    """The probes must pass messages of tenants over their quota at both ends of the wait queue."""
    shop = Shop(desk, lambda event, ctx: shop.call(ctx.message.id, retry_after=3_600), limit=Limit("quota", running=5, by=by))
    ids = [tenant + number for number in "123" for tenant in "abcde"]
    shop.is_down = False
    shop.poisoned = set(ids)
    with closing(desk.runner(shop.config)) as runner:
        for id in [*ids[:10], "X", *ids[10:]]:
            desk.deliver(desk.record(id, id), runner=runner)
    assert shop.calls == ids[:TRIP_KEYS], "the handler's circuit is open"
    shop.wait(1, times=15)
    assert sorted(shop.calls) == ["X", *sorted(ids)], "and no message is tried twice"


def test_health_sees_a_message_whose_first_delay_is_long(desk):
    shop = Shop(desk, lambda event, ctx: shop.call(ctx.message.id, retry_after=600))
    shop.is_down = False
    shop.poisoned = {"a"}
    shop.deliver("a")
    shop.deliver("b")
    shop.wait(120)
    assert [one["age_s"] >= 120 for one in shop.status()["outages"]] == [True]


def test_a_run_that_changes_its_event_keeps_its_circuit(desk):
    def handle(event, ctx):
        object.__setattr__(event, "order", "CHANGED")
        shop.call(ctx.message.id)

    shop = Shop(desk, handle, retry=Retry(by=tenant_of))
    shop.deliver("a")
    assert shop.status()["outages"][0]["values"] == ["broken"]


def test_a_failing_by_is_logged_and_kills_no_message(desk, caplog):
    shop = Shop(desk, retry=Retry(attempts=1, by=lambda event: 1 / 0))
    shop.deliver(*"abcdef")
    assert (shop.calls, shop.dead()) == (list("abcde"), [])
    assert "circuit_value_unreadable" in caplog.text


def test_a_by_that_the_event_lacks_is_refused(desk):
    with pytest.raises(ConfigError, match=r"Retry\(by='tenant'\) is not an attribute of Placed"):
        Shop(desk, retry=Retry(by="tenant"))


@pytest.mark.slow
def test_keys_over_their_limit_use_up_no_probe(desk):
    limit = Limit("tenant", rate="1/d", by=lambda event: "big" if event.order.isupper() else event.order)
    shop = Shop(desk, limit=limit, retry=Retry(attempts=1, by=lambda event: None))
    for id in "Abcde":
        shop.deliver(id)
    shop.deliver(*"BCDxEFG")
    shop.is_down = False
    shop.wait(1)
    shop.wait(0.001, times=6)
    assert desk.effects() == ["x"]


@pytest.mark.slow
def test_a_key_that_loses_the_race_to_be_the_probe_keeps_its_slot(desk):
    shop = Shop(desk, limit=Limit("raced", rate="1/d", by="order"))
    for id in "abcdexy":
        shop.deliver(id)
    desk.forward(2)
    loser = ParkedKeyRetrier(shop.config, next(one for one in shop.lease() if one.key.key == b"y"))
    commands = loser.commands()
    with closing(desk.runner(shop.config)) as runner:
        runner.drive(command for command in ())  # connects
        command = next(commands)
        while loser.marker.id is None:
            command = commands.send(runner.perform(command))
        shop.wait(0.001, times=3)
        go_on(commands, command, runner)
    assert shop.calls == list("abcdex")
    shop.is_down = False
    shop.wait(LEASE_S, times=4)
    assert desk.effects() == ["y"]


@pytest.mark.slow
def test_keys_that_0_3_0_has_parked_for_a_whole_handler_are_taken_over(desk):
    shop = Shop(desk)
    shop.deliver(*"abcdefghij")
    as_before = "update {s}.outages set call = 'charge', proven = 7, pace = 3 where consumer = :number"
    desk.connection.execute(desk.store.admin.change(as_before, number=shop.config.number))
    shop.declare(retry=Retry(attempts=1, by="order"))
    shop.is_down = False
    shop.wait(1, times=8)
    shop.wait(61, times=3)
    assert (sorted(desk.effects()), desk.rows("handler", "outages")) == (list("abcdefghij"), [])


@pytest.mark.slow
@pytest.mark.parametrize(("ids", "outages"), [("a", 2), ("ab", 4)])
def test_a_message_that_meets_one_outage_after_another_spends_no_attempt(desk, ids, outages):
    shop = Shop(desk)
    shop.deliver(*ids)
    shop.wait(30)
    for number in range(outages - 1):
        shop.is_down = False
        assert shop.deliver(f"x{number}") == ["processed"]
        shop.is_down = True
        shop.wait(30)
    assert shop.dead() == []


@pytest.mark.slow
def test_no_second_probe_begins_until_the_first_has_lost_its_lease(desk):
    shop = Shop(desk)
    shop.deliver(*"abcdefg")
    desk.forward(2)
    retry = ParkedKeyRetrier(shop.config, next(one for one in shop.lease() if one.key.key == b"g"))
    commands = retry.commands()
    with closing(desk.runner(shop.config)) as runner:
        runner.drive(command for command in ())  # connects
        command = next(commands)
        while desk.rows("probe", "outages") == [("",)]:
            command = commands.send(runner.perform(command))
    shop.restart()
    shop.wait(LEASE_S / 4, times=2)
    assert shop.calls == list("abcde")
    shop.wait(LEASE_S, times=2)
    assert {"f", "g"} <= set(shop.calls)


@pytest.mark.slow
def test_a_call_whose_name_differs_for_each_message_ends_an_outage_too(desk):
    def handle(event, ctx):
        ctx.once(f"mail-{event.order}", lambda key: shop.call(ctx.message.id, not_sent=True), result=str)

    shop = Shop(desk, handle, effects=True)
    shop.deliver(*"abcdefghij")
    shop.is_down = False
    shop.wait(30)
    assert [one["state"] for one in shop.status()["outages"]] == ["resuming"]
    shop.wait(1, times=5)
    assert (sorted(shop.calls[TRIP_KEYS:]), shop.status()["outages"]) == (list("abcdefghij"), [])


@pytest.mark.slow
def test_requests_that_expire_before_their_turn_do_not_prolong_an_outage_for_ever(desk):
    shop = Shop(desk, event=Cancel)
    for number in range(50):
        deadline = [("ce_deadline", rfc3339(shop.now_s + 1).encode())]
        ids = [f"{number}-{one}" for one in range(TRIP_KEYS)]
        with closing(desk.runner(shop.config)) as runner:
            desk.deliver(*(desk.record(id, id, type="order.cancel", version=1, headers=deadline) for id in ids), runner=runner)
        shop.is_down = False
        shop.wait(0.25, times=8)  # a worker looks more often
    assert (shop.status()["outages"], shop.dead()) == ([], [])
    assert set(ids) <= set(desk.effects())


@pytest.mark.slow
def test_runs_that_call_nobody_do_not_end_an_outage_whose_calls_make_dead_letters(desk):
    def handle(event, ctx):
        if event.order in "abcdefg":
            ctx.once("charge", lambda key: shop.call(ctx.message.id), result=str)

    shop = Shop(desk, handle, effects=True)
    shop.deliver(*"abcdefgxyz")
    shop.wait(30)
    shop.wait(0.001, times=6)
    assert (shop.calls, desk.rows("state", "outages")) == (list("abcdeg"), [("open",)])


def test_a_listed_error_is_seen_through_not_sent_and_in_a_look_up(desk):
    errors = [TimeoutError(), ConnectionError(), None, NotSent(), None]
    errors[3].__cause__ = ConnectionRefusedError()

    def ask(answer):
        if (error := errors.pop(0)) is not None:
            raise error
        return answer

    def handle(event, ctx):
        ctx.once("charge", lambda key: ask("receipt"), result=str, if_unknown=lambda key: ask(NOT_DONE))
        ctx.begin()
        desk.note(ctx)

    shop = Shop(desk, handle, effects=True, retry=Retry(attempts=1, unavailable=[OSError]))
    shop.deliver("a1")
    shop.wait(30, times=3)
    assert (desk.attempts(), errors) == ([("a1", 1)], [])


@pytest.mark.slow
def test_an_unknown_outcome_reaches_a_person_and_makes_probes_rare(desk):
    shop = Shop(desk, lambda event, ctx: ctx.once("charge", lambda key: shop.call(key), result=str), effects=True)
    for id in "abcdefghijklmnop":
        shop.deliver(id)
    shop.wait(31, times=19)
    assert [reason for _, reason, _ in shop.dead()] == ["outcome_unknown"] * (TRIP_KEYS + 4)


@pytest.mark.slow
def test_at_most_once_runs_nothing_twice_and_parks_nothing(desk):
    shop = Shop(desk, at_most_once=True, retry=Retry())
    assert [shop.deliver(id) for id in "abcdefg"] == [["dead"]] * 7
    assert shop.calls == list("abcdefg")


@pytest.mark.slow
def test_a_batch_handler_trips_its_circuit(desk):
    shop = Shop(desk)
    desk.declare_batch(lambda events, ctx: (shop.call(len(events)), desk.note_all(ctx)), retry=Retry(attempts=1))
    shop.restart()
    shop.deliver(*"abcdefghij")
    assert shop.calls == [10, 1, 1, 1, 1, 1]
    shop.is_down = False
    shop.wait(30, times=5)
    assert sorted(desk.effects()) == list("abcdefghij")


@pytest.mark.slow
@pytest.mark.parametrize("removed", ["handler", "messages"])
def test_an_outage_ends_when_nothing_waits_for_it_any_more(desk, removed):
    shop = Shop(desk)
    shop.deliver(*"abcdef")
    if removed == "handler":
        desk.declare(lambda event: None, event=Booked)
        shop.restart()
    else:
        shop.wait(30)
        for key in "abcdef":
            shop.operate(keys.skip(desk.store.admin, desk.consumer.name, key.encode(), AuditActor("anna", "")))
    shop.wait(61, times=3)
    assert (len(shop.dead()), shop.status()["outages"]) == (6, [])
