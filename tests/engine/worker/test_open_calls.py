"""However a message ends, a ``ctx.once`` call with an unknown outcome makes it a dead letter with that reason."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from unittest.mock import patch

import pytest

from bothends import NOT_DONE, EffectNotAllowed, NotSent, Permanent, Transient
from bothends.admin import keys
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.once import effect_key
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.crash_suspects import CrashSuspect
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.redrive import decision, redrive
from bothends.stores.rows import ExternalCallPrimaryKey
from tests.engine.worker.calling import Provider, Shop
from tests.engine.worker.conftest import Booked
from tests.engine.worker.working import move_loop_clock
from tests.waiting import HANG_S

HELD, HANDLED = (["outcome_unknown"], ["held"]), ([], [])
ANN = AuditActor("ann", "")
DAY = timedelta(days=1)


@pytest.fixture(params=[False, True], ids=["plain", "coroutine"])
def shop(request, desk):
    return Shop(desk, request.param)


def charging(shop, provider, if_unknown="hold", **options):
    def script(ctx):
        yield shop.once(ctx, "charge", provider, if_unknown, **options)

    return script


def does_nothing(ctx):
    yield from ()


def begins(ctx):
    yield ctx.begin()
    pytest.fail("the transaction has begun")


def refuses(ctx):
    yield from ()
    raise Permanent("cancelled")


def leave_open_call(shop, **options):
    shop.declare(charging(shop, Provider(TimeoutError()), "repeat"), **options)
    shop.deliver()


def cut_off_a_call(desk, key="k"):
    """Leaves what a stop leaves: a row of the call, and no other trace of the run."""
    effect = ExternalCallPrimaryKey(desk.config.number, "orders", "1", "charge")
    desk.run(desk.store.effects.start(effect, key=key, worker="stopped", lease_s=-1))
    return effect


def redriven(shop, *decisions):
    [(letter,)] = shop.desk.rows("id", "dead_letters")
    shop.operate(redrive(shop.desk.store.admin, letter, ANN, {one.name: one for one in map(decision, decisions)}))
    shop.retry()


@pytest.mark.parametrize("retry", [does_nothing, begins, refuses])
def test_a_retry_that_does_not_reach_the_call(shop, retry):
    leave_open_call(shop)
    shop.declare(retry)
    shop.retry()
    assert shop.ending() == HELD
    [(error,)] = shop.desk.rows("error", "dead_letters")
    assert "whether 'charge'" in error


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"effects": False}, {"event": Booked}], ids=["without effects", "removed"])
@pytest.mark.parametrize("left", ["parked", "cut off", "cut off after its error"])
def test_a_release_that_has_changed_the_handler(shop, options, left):
    if left == "parked":
        leave_open_call(shop)
    shop.declare(does_nothing, **options)
    if left == "parked":
        shop.retry()
    else:
        effect = cut_off_a_call(shop.desk)
        if left == "cut off after its error":
            shop.desk.run(shop.desk.store.effects.mark_unknown(effect, runs=1, error="TimeoutError"))
        config = shop.desk.config
        config.suspects.interrupted = shop.desk.run(shop.desk.store.effects.undecided(config.number))
        shop.deliver(shop.desk.record("0", "other"), shop.desk.record("1"))
    assert shop.ending() == HELD


def test_a_message_that_comes_back_from_the_broker_as_if_it_were_new(shop):
    shop.declare(does_nothing)
    cut_off_a_call(shop.desk)
    shop.deliver()
    assert shop.ending() == HELD


def test_a_message_that_has_crashed_its_worker_too_often(shop):
    shop.declare(does_nothing)
    cut_off_a_call(shop.desk)
    shop.desk.config.suspects._by_name["orders", "1"] = CrashSuspect(crashes=100)
    shop.deliver()
    assert shop.ending() == HELD
    assert "the process died" in shop.desk.rows("error", "dead_letters")[0][0]


@pytest.mark.slow
def test_a_lookup_that_is_refused_can_run_again_after_a_plain_redrive(shop):
    provider, find = Provider(TimeoutError()), Provider(Permanent("400"), "receipt")
    shop.declare(charging(shop, provider, find))
    shop.deliver()
    shop.retry()
    assert shop.ending() == HELD
    redriven(shop)
    assert (shop.ending(), len(provider.keys), shop.desk.rows("state, runs", "effects")) == (HANDLED, 1, [("completed", 1)])


def test_a_held_call_needs_a_decision_and_counts_as_one_call(shop):
    shop.declare(charging(shop, Provider(TimeoutError())))
    shop.deliver()
    shop.retry()
    assert (shop.ending(), shop.desk.rows("runs", "effects")) == (HELD, [(1,)])
    with pytest.raises(OperatorCommandRefused, match="--effect charge=done"):
        redriven(shop)


@pytest.mark.slow
@pytest.mark.parametrize("last", [Permanent("550"), TimeoutError(), NotSent("refused")])
def test_a_command_that_dies_in_a_repeat_has_an_unknown_outcome_and_an_event_keeps_its_reason(shop, last):
    shop.declare(charging(shop, Provider(TimeoutError(), last), "repeat"))
    shop.deliver(shop.desk.record("event", "a"))
    shop.retry(2)
    assert shop.ending() in ((["permanent"], []), (["handler_error"], ["held"]))
    held_before = shop.ending()[1]
    shop.declare(charging(shop, Provider(TimeoutError(), last), "repeat"), as_command=True)
    shop.deliver(shop.desk.record("command", "b"))
    shop.retry(2)
    assert ("outcome_unknown" in shop.ending()[0], shop.ending()[1]) == (True, [*held_before, "held"])


@pytest.mark.slow
@pytest.mark.parametrize(("second", "ending"), [(TimeoutError(), HANDLED), (Permanent("no"), HELD), (NotSent("no"), HELD)])
def test_a_handler_decides_only_by_catching_an_unknown_outcome_and_may_decide_again(shop, second, ending):
    provider, fallback = Provider(TimeoutError(), second), Provider("other")

    def script(ctx):
        try:
            yield shop.once(ctx, "charge", provider, "repeat")
        except Exception:
            yield shop.once(ctx, "fallback", fallback)
        yield ctx.begin()
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop.declare(script)
    shop.deliver()
    shop.retry()
    assert (shop.ending(), len(fallback.keys)) == (ending, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "calls"), [({}, 0), ({"if_unknown": "repeat"}, 0), ({"if_unknown": "repeat", "repeat_within": "forever"}, 1)]
)
def test_a_renamed_call_is_made_only_if_any_repeat_is_harmless(shop, options, calls):
    leave_open_call(shop)
    renamed = Provider("receipt")

    def script(ctx):
        yield shop.once(ctx, "payment", renamed, **options)

    shop.declare(script)
    shop.retry()
    assert (shop.ending(), len(renamed.keys)) == (HELD, calls)


def test_not_done_closes_the_call(shop):
    shop.declare(charging(shop, Provider(TimeoutError(), Permanent("declined")), Provider(NOT_DONE)), as_command=True)
    shop.deliver()
    shop.retry()
    assert shop.ending() == (["permanent"], [])


@pytest.mark.slow
@pytest.mark.parametrize(("verdict", "ending"), [("repeat", HELD), ("not-done", (["permanent"], []))])
def test_an_operator_who_only_allows_a_repeat_has_not_closed_the_call(shop, verdict, ending):
    shop.declare(charging(shop, Provider(TimeoutError(), Permanent("declined"))))
    shop.deliver()
    shop.retry()
    redriven(shop, f"charge={verdict}")
    assert shop.ending() == ending


@pytest.mark.slow
@pytest.mark.parametrize("state", ["retrying", "held"])
def test_a_skipped_message_keeps_the_reason_and_frees_its_key(shop, state):
    desk = shop.desk
    shop.declare(charging(shop, Provider(TimeoutError())))
    shop.deliver()
    shop.retry(state == "held")
    assert "whether 'charge'" in desk.run(keys.show(desk.store.admin, desk.consumer.name, b"o1"))["open_calls"][0]
    assert "whether 'charge'" in shop.operate(keys.skip(desk.store.admin, desk.consumer.name, b"o1", ANN))
    shop.retry()
    assert shop.ending() == (["outcome_unknown"], [])

    shop.deliver(desk.record("2"))
    shop.retry()
    [_, (second,)] = desk.rows("id", "dead_letters")
    assert desk.run(keys.show(desk.store.admin, desk.consumer.name, b"o1"))["dead_letters"] == [second]


@pytest.mark.slow
@pytest.mark.parametrize(("hours", "calls", "ending"), [(23, 2, HANDLED), (25, 1, HELD)])
def test_a_call_is_repeated_only_within_its_bound(shop, hours, calls, ending):
    provider = Provider(TimeoutError(), "receipt")
    shop.declare(charging(shop, provider, "repeat", repeat_within=DAY))
    shop.deliver()
    shop.retry(after_s=hours * 3600)
    assert (len(provider.keys), shop.ending()) == (calls, ending)
    if ending == HELD:
        redriven(shop, "charge=repeat")
        assert (len(provider.keys), shop.ending()) == (2, HANDLED)


@pytest.mark.parametrize(
    ("bound", "hours", "ending"),
    [
        (None, 23.1, HELD),
        pytest.param(None, 22.9, HANDLED, marks=pytest.mark.slow),
        pytest.param("forever", 9_000, HANDLED, marks=pytest.mark.slow),
    ],
)
def test_the_code_that_retries_sets_the_bound_and_its_default_is_23_hours(shop, bound, hours, ending):
    provider = Provider(TimeoutError(), "receipt")
    shop.declare(charging(shop, provider, "repeat", repeat_within=7 * DAY))
    shop.deliver()
    shop.declare(charging(shop, provider, "repeat", **({"repeat_within": bound} if bound else {})))
    shop.retry(after_s=hours * 3600)
    assert (len(provider.keys), shop.ending()) == (1 if ending == HELD else 2, ending)
    assert all("repeat_within (23 h) has passed" in error for (error,) in shop.desk.rows("error", "dead_letters"))


@pytest.mark.slow
@pytest.mark.parametrize("has_lookup", [False, True])
def test_an_operators_repeat_is_bounded_whatever_the_policy(shop, has_lookup):
    provider = Provider(TimeoutError(), NotSent("down"), "second receipt")
    script = charging(shop, provider, Provider("receipt") if has_lookup else "hold")
    shop.declare(script, attempts=1)
    shop.deliver()
    shop.declare(script)
    redriven(shop, "charge=repeat")
    shop.retry(after_s=25 * 3600)
    assert (len(provider.keys), shop.ending()) == (2, HANDLED if has_lookup else HELD)


@pytest.mark.slow
@pytest.mark.parametrize(("first", "ending"), [(NotSent("down"), HANDLED), (TimeoutError(), HELD)])
def test_the_bound_counts_from_the_first_call_that_may_have_been_sent(shop, first, ending):
    shop.declare(charging(shop, Provider(first, TimeoutError(), "receipt"), "repeat", repeat_within=DAY))
    shop.deliver()
    shop.retry(2, after_s=20 * 3600)
    assert shop.ending() == ending


@pytest.mark.parametrize(
    ("if_unknown", "bound"), [("hold", DAY), ("hold", "forever"), ("repeat", 3600), ("repeat", "23h"), ("repeat", timedelta(0))]
)
def test_a_wrong_bound_is_refused_before_the_call(shop, if_unknown, bound):
    provider = Provider("receipt")
    shop.declare(charging(shop, provider, if_unknown, repeat_within=bound), attempts=1)
    shop.deliver()
    assert (provider.keys, shop.desk.rows("name", "effects")) == ([], [])
    assert shop.desk.rows("error", "dead_letters")[0][0].startswith(f"{EffectNotAllowed.__name__}: ctx.once('charge') got")


@pytest.mark.slow
@pytest.mark.parametrize("decided_after_h", [1, 48], ids=["decided in time", "decided late"])
def test_an_operators_repeat_does_not_outlast_the_bound(shop, decided_after_h):
    provider = Provider(TimeoutError(), NotSent("down"), "receipt")
    shop.declare(charging(shop, provider, "repeat", repeat_within=DAY), attempts=1)
    shop.deliver()
    shop.desk.forward(decided_after_h * 3600)
    shop.declare(charging(shop, provider, "repeat", repeat_within=DAY))
    redriven(shop, "charge=repeat")
    shop.retry(after_s=25 * 3600)
    assert (len(provider.keys), shop.ending()) == (2, HELD)


@pytest.mark.slow
@pytest.mark.parametrize(("error", "ending"), [(KeyError("401"), HELD), (TimeoutError(), HANDLED)])
def test_a_caught_error_of_the_lookup_decides_only_if_it_is_a_timeout(shop, error, ending):
    leave_open_call(shop)

    def script(ctx):
        with suppress(Exception):
            yield shop.once(ctx, "charge", Provider("receipt"), Provider(error))

    shop.declare(script)
    shop.retry()
    assert shop.ending() == ending


def test_an_event_that_dies_in_another_call_than_its_repeat_is_held(shop):
    def script(ctx):
        with suppress(TimeoutError):
            yield shop.once(ctx, "charge", Provider(TimeoutError()), "repeat")
        yield shop.once(ctx, "reserve", Provider(Permanent("sold out")))

    shop.declare(script)
    shop.deliver()
    assert shop.ending() == HELD


def test_a_handlers_decision_holds_for_a_duplicate_without_an_inbox(shop):
    provider = Provider(TimeoutError())

    def script(ctx):
        if not provider.keys:
            with suppress(TimeoutError):
                yield shop.once(ctx, "charge", provider)

    shop.declare(script, inbox=False)
    shop.deliver()
    shop.deliver()
    assert shop.ending() == HANDLED


def test_the_decision_of_a_completed_function_about_its_own_call_holds_for_the_retry(desk):
    def handler(_, ctx):
        def pay(key):
            with suppress(TimeoutError):
                ctx.once("first", Provider(TimeoutError()), result=str)
            return "by invoice"

        ctx.once("pay", pay, result=str)
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert shop.ending() == HANDLED


@pytest.mark.parametrize(("by", "ending"), [("group", HELD), ("wait_for", HANDLED), ("timeout in a group", HANDLED)])
def test_a_cancellation_decides_only_if_the_handler_has_cancelled_the_call_itself(desk, by, ending):
    async def handler(_, ctx):
        began = asyncio.Event()

        async def charge(key):
            began.set()
            if by != "group":
                move_loop_clock(10)
            await asyncio.Event().wait()

        async def reserve():
            await began.wait()
            raise Permanent("sold out")

        async def charge_in_time():
            async with asyncio.timeout(9):
                await ctx.once("charge", charge, result=str)

        try:
            if by == "wait_for":
                await asyncio.wait_for(ctx.once("charge", charge, result=str), 9)
            async with asyncio.TaskGroup() as group:
                group.create_task(charge_in_time())
                if by == "group":
                    group.create_task(reserve())
        except* Permanent, TimeoutError:
            ctx.emit(Booked("rejected"))

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    assert shop.ending() == ending


def test_an_attempt_waits_for_a_call_that_gather_has_left_running(desk):
    async def handler(_, ctx):
        began, has_failed = asyncio.Event(), asyncio.Event()

        async def charge(key):
            began.set()
            await has_failed.wait()
            ctx.emit(Booked("charged"))
            return "receipt"

        async def fail():
            await began.wait()
            raise NotSent("down")

        try:
            await asyncio.gather(ctx.once("charge", charge, result=str), fail())
        finally:
            has_failed.set()

    Shop(desk.declare(handler, effects=True), is_async=True).deliver()
    assert [(state, outputs is not None) for state, outputs in desk.rows("state, outputs", "effects")] == [("completed", True)]


def test_a_call_that_an_earlier_run_of_this_process_still_makes_is_not_looked_up(shop):
    find = Provider(NOT_DONE)
    shop.declare(charging(shop, Provider("receipt"), find), timeout_s=HANG_S)
    desk = shop.desk
    desk.config.running_calls.add(effect := cut_off_a_call(desk, effect_key(desk.config.id_name, "orders", "1", "charge")))

    def end_the_call(seconds):
        desk.run(desk.store.effects.complete(effect, result=b'"first"'))
        desk.config.running_calls.discard(effect)
        return asyncio.sleep(0) if shop.is_async else None

    with patch.object(AsyncHandlerRunner if shop.is_async else SyncHandlerRunner, "pause", staticmethod(end_the_call)):
        shop.deliver()
    assert (find.keys, shop.ending()) == ([], HANDLED)


def test_a_new_call_in_another_task_waits_until_the_open_call_is_reached(desk):
    shop = Shop(desk, is_async=True)
    leave_open_call(shop)
    paused = asyncio.Event()

    async def handler(_, ctx):
        async def charge():
            await paused.wait()
            await shop.once(ctx, "charge", Provider("receipt"), "repeat")

        await asyncio.gather(shop.once(ctx, "reserve", Provider("seat")), charge())

    desk.declare(handler, effects=True, timeout_s=HANG_S)
    pause = AsyncHandlerRunner.pause
    with patch.object(AsyncHandlerRunner, "pause", lambda runner, seconds: paused.set() or pause(runner, seconds)):
        shop.retry()
    assert shop.ending() == HANDLED


@pytest.mark.slow
@pytest.mark.parametrize("ends", ["before the return", "after the return", "after begin"])
@pytest.mark.parametrize("answer", [TimeoutError(), "receipt"], ids=["times out", "returns"])
def test_a_call_that_gather_has_left_running_is_not_decided_and_nothing_follows_it(desk, ends, answer):
    later = Provider("shipped")

    async def handler(_, ctx):
        began, may_end = asyncio.Event(), asyncio.Event()

        async def charge(key):
            began.set()
            await may_end.wait()
            return Provider(answer)(key)

        async def reserve(key):
            await began.wait()
            raise Permanent("sold out")

        async def pay():
            await ctx.once("charge", charge, result=str)
            if ends == "after the return":
                await shop.once(ctx, "ship", later)

        paying = asyncio.create_task(pay())
        with suppress(Permanent):
            await asyncio.gather(paying, ctx.once("reserve", reserve, result=str))
        may_end.set()
        if ends == "before the return":
            await asyncio.wait([paying])
        elif ends == "after begin":
            await ctx.begin()
            raise Permanent("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    assert later.keys == []
    if answer == "receipt":
        assert ("charge", "completed") in desk.rows("name, state", "effects")
    else:
        assert shop.ending() == HELD
