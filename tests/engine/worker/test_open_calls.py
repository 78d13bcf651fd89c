"""However a message ends, a ``ctx.once`` call with an unknown outcome makes it a dead letter with that reason."""

from datetime import timedelta

import pytest

from bothends import NOT_DONE, EffectNotAllowed, NotSent, Permanent, Transient
from bothends.admin import keys
from bothends.engine.handling.transactions.crash_suspects import CrashSuspect
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.redrive import decision, redrive
from bothends.stores.rows import ExternalCallPrimaryKey
from tests.engine.worker.calling import Provider, Shop
from tests.engine.worker.conftest import Booked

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


def cut_off_a_call(desk):
    """Leaves what a stop leaves: a row of the call, and no other trace of the run."""
    effect = ExternalCallPrimaryKey(desk.config.number, "orders", "1", "charge")
    desk.run(desk.store.effects.start(effect, key="k", worker="stopped", lease_s=-1))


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


@pytest.mark.parametrize("options", [{"effects": False}, {"event": Booked}], ids=["without effects", "removed"])
@pytest.mark.parametrize("left", ["parked", "cut off"])
def test_a_release_that_has_changed_the_handler(shop, options, left):
    if left == "parked":
        leave_open_call(shop)
    shop.declare(does_nothing, **options)
    if left == "parked":
        shop.retry()
    else:
        cut_off_a_call(shop.desk)
        config = shop.desk.config
        config.suspects.interrupted = shop.desk.run(shop.desk.store.effects.in_progress(config.number))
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


@pytest.mark.parametrize("last", [Permanent("550"), TimeoutError(), NotSent("refused")])
def test_a_command_that_dies_in_a_repeat_is_held_and_an_event_is_not(shop, last):
    shop.declare(charging(shop, Provider(TimeoutError(), last), "repeat"))
    shop.deliver(shop.desk.record("event", "a"))
    shop.retry(2)
    assert shop.ending() in ((["permanent"], []), (["handler_error"], []))
    shop.declare(charging(shop, Provider(TimeoutError(), last), "repeat"), as_command=True)
    shop.deliver(shop.desk.record("command", "b"))
    shop.retry(2)
    assert ("outcome_unknown" in shop.ending()[0], shop.ending()[1]) == (True, ["held"])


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


@pytest.mark.parametrize(
    ("options", "calls"), [({}, 0), ({"if_unknown": "repeat"}, 1), ({"if_unknown": "repeat", "repeat_within": DAY}, 0)]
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


@pytest.mark.parametrize(("verdict", "ending"), [("repeat", HELD), ("not-done", (["permanent"], []))])
def test_an_operator_who_only_allows_a_repeat_has_not_closed_the_call(shop, verdict, ending):
    shop.declare(charging(shop, Provider(TimeoutError(), Permanent("declined"))))
    shop.deliver()
    shop.retry()
    redriven(shop, f"charge={verdict}")
    assert shop.ending() == ending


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


@pytest.mark.parametrize(("first", "ending"), [(NotSent("down"), HANDLED), (TimeoutError(), HELD)])
def test_the_bound_counts_from_the_first_call_that_may_have_been_sent(shop, first, ending):
    shop.declare(charging(shop, Provider(first, TimeoutError(), "receipt"), "repeat", repeat_within=DAY))
    shop.deliver()
    shop.retry(2, after_s=20 * 3600)
    assert shop.ending() == ending


@pytest.mark.parametrize(("if_unknown", "bound"), [("hold", DAY), ("repeat", 3600), ("repeat", timedelta(0))])
def test_a_wrong_bound_is_refused_before_the_call(shop, if_unknown, bound):
    provider = Provider("receipt")
    shop.declare(charging(shop, provider, if_unknown, repeat_within=bound), attempts=1)
    shop.deliver()
    assert (provider.keys, shop.desk.rows("name", "effects")) == ([], [])
    assert shop.desk.rows("error", "dead_letters")[0][0].startswith(f"{EffectNotAllowed.__name__}: ctx.once('charge') got")
