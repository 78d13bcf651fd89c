"""``on_dead``: its work is committed with the dead letter, once, and never where an effect may have happened."""

from __future__ import annotations

import asyncio
import contextlib
import json
import sqlite3
from collections.abc import Callable
from typing import Any

import psycopg
import pytest

from bothends import NOT_DONE, ConfigError, HandlerFailure, NotSent, Permanent, Retry, Service
from bothends.base.codecs.resent import NAMES
from bothends.base.ids import derived_id
from bothends.brokers import open_broker
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.running.runner_connections import RunAndCommitFencingCheck
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.commands import CallHandlerCommand, CommitCommand, ControlCommand, Released
from bothends.engine.handling.transactions.on_dead import CRASHES_MAX
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.dead_letters import discard, edit
from bothends.engine.repairs.redrive import UnknownEffectDecision, redrive
from bothends.errors import StoreUnavailable
from tests.engine.worker.conftest import TOPIC, Booked, Desk, Placed, PlacedV1
from tests.engine.worker.test_crashes import each_death
from tests.engine.worker.test_suspects import Killed, dead, live
from tests.engine.worker.working import fast_time, lag, move_loop_clock, publish, return_when_abandoned, time_out, working
from tests.waiting import HANG_S, until

OPERATOR = AuditActor("ann", "a test")
ONCE = Retry(attempts=1)


def refuse(event: Placed, ctx: Any) -> None:
    raise Permanent("out of stock", reason="sold_out")


def declare(
    desk: Desk, handler: Callable[..., Any] = refuse, then: Callable[[Any], object] | None = None, **options: Any
) -> Any:
    """Declares a function that writes a row, emits an event and calls ``then``. Returns the failures that it gets."""
    failures = []

    def rejected(event: Placed, ctx: Any, failure: HandlerFailure) -> None:
        failures.append(failure)
        desk.note(ctx)
        ctx.emit(Booked(event.order))
        if then is not None:
            then(ctx)

    desk.declare(handler, **options).consumer.on_dead(Placed)(rejected)
    return failures


def emitted(desk: Desk, columns: str = "id") -> list[tuple[Any, ...]]:
    return desk.sql(f"select {columns} from {desk.table('outbox')} where source = :s", s=desk.service.name)


def reports(desk: Desk) -> list[tuple[str, str | None, str]]:
    """Each dead letter's reason, with the state and the error of its call."""
    found = []
    for reason, history in desk.rows("reason, history", "dead_letters", "id"):
        report = (json.loads(history) or [{}])[-1].get("on_dead", {})
        found.append((reason, report.get("state"), report.get("error", "")))
    return found


def repair(desk: Desk, verb: Callable[..., Any], *arguments: Any) -> None:
    """Applies an operator's verb to the latest dead letter."""
    desk.connection.begin()
    desk.run(verb(desk.store.admin, desk.rows("id", "dead_letters")[-1][0], *arguments))
    desk.connection.commit()


def die(desk: Desk, *, parked: bool) -> None:
    """Lets one message die: when it is delivered, or after a redrive. A worker without the function has made that letter."""
    if parked:
        functions = dict(desk.consumer.on_dead_handlers)
        desk.consumer.on_dead_handlers.clear()
        assert desk.deliver(desk.record("1")) == ["dead"]
        desk.consumer.on_dead_handlers.update(functions)
        repair(desk, redrive, OPERATOR)
        assert desk.retry_keys() == [("1", "dead")]
    else:
        assert desk.deliver(desk.record("1")) == ["dead"]


either_way = pytest.mark.parametrize("parked", [False, True], ids=["new", "parked"])


def test_its_writes_and_events_are_committed_with_the_dead_letter_and_the_handlers_are_not(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        desk.note(ctx)
        if event.order == "bad":
            ctx.emit(Booked("never"))
            raise ValueError("no such order")

    failures = declare(desk, handler, retry=Retry(attempts=2))
    assert desk.deliver(desk.record("1", "a"), desk.record("2", "bad"), desk.record("3", "c")) == [
        "processed",
        "parked",
        "processed",
    ]
    assert failures == []
    assert desk.retry_keys() == [("2", "dead")]
    assert failures == [HandlerFailure("handler_error", "ValueError: no such order", 2)]
    assert desk.attempts() == [("1", 1), ("3", 1), ("2", 2)]
    assert [bytes(key) for (key,) in emitted(desk, "key")] == [b"bad"]
    assert reports(desk) == [("handler_error", "done", "")]
    assert desk.rows("id", "runs") == []


def test_its_events_have_ids_of_their_own_and_follow_the_message(desk: Desk) -> None:
    is_mended = False

    def handler(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked("a"))
        ctx.emit(Booked("b"))
        if not is_mended:
            raise Permanent("not yet")

    declare(desk, handler, then=lambda ctx: ctx.emit(Booked("second")))
    trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
    desk.deliver(desk.record("m-1", headers=[("ce_correlationid", b"saga-7"), ("ce_traceparent", trace.encode())]))
    rows = emitted(desk, "attributes")
    assert len(rows) == 2
    assert all(word in str(attributes) for (attributes,) in rows for word in ("saga-7", "m-1", trace))
    is_mended = True
    repair(desk, redrive, OPERATOR)
    assert desk.retry_keys() == [("m-1", "processed")]
    ids = [derived_id("orders", "m-1", desk.consumer.name, ordinal) for ordinal in (-1, -2, 0, 1)]
    assert sorted(id for (id,) in emitted(desk)) == sorted(ids)


def test_each_failed_message_of_a_batch_handler_gets_its_call_and_holds_its_key(desk: Desk) -> None:
    def handler(events: list[Placed], ctx: Any) -> None:
        if any(event.order != "good" for event in events):
            raise Permanent("no")

    desk.declare_batch(handler, retry=Retry(then="hold"), dead_letter_topic="stock.dead")
    desk.consumer.on_dead(Placed)(lambda event, ctx: desk.note(ctx))
    records = [desk.record(id, order) for id, order in (("1", "a"), ("2", "good"), ("3", "b"), ("4", "a"))]
    assert desk.deliver(*records) == ["dead", "processed", "dead", "parked"]
    assert desk.effects() == ["1", "3"]
    assert desk.rows("state", "blocked_keys") == [("held",), ("held",)]
    assert emitted(desk, "topic") == [("stock.dead",)] * 2


def test_it_gets_the_event_as_it_came_within_the_middleware(desk: Desk) -> None:
    seen = []

    def handler(event: Placed, ctx: Any) -> None:
        object.__setattr__(event, "order", "changed")
        raise Permanent("no")

    desk.service.middleware = (lambda event, ctx, call_next: (seen.append("around"), call_next(event, ctx)),)
    desk.declare(handler).consumer.on_dead(Placed)(lambda event: seen.append(event.order))
    desk.deliver(desk.record("1", "a"), desk.record("2", "b"))
    assert seen == ["around", "around", "a", "around", "around", "b"]


# A function that fails


def swallow_an_error(ctx: Any) -> None:
    try:
        ctx.connection.execute("insert or rollback into stock values ('x', null)")  # PostgreSQL refuses the words
    except sqlite3.Error, psycopg.Error:
        return


MISTAKES = {
    "raises": (lambda ctx: 1 / 0, ("ZeroDivisionError",)),
    "commit()": (lambda ctx: ctx.connection.commit(), ("HandlerEndedTransaction",)),
    "COMMIT": (lambda ctx: ctx.connection.execute("commit"), ("HandlerEndedTransaction",)),
    "swallows": (swallow_an_error, ("SwallowedError", "HandlerEndedTransaction")),
    "once": (lambda ctx: ctx.once("mail", print, result=str), ("EffectNotAllowed: ctx.once('mail') in an on_dead",)),
    "reply": (lambda ctx: ctx.reply(Booked("a")), ("EffectNotAllowed: ctx.reply in an on_dead",)),
}


@pytest.mark.slow
@either_way
@pytest.mark.parametrize("mistake", MISTAKES)
def test_if_it_fails_the_dead_letter_is_stored_with_its_own_cause(desk: Desk, mistake: str, parked: bool) -> None:
    then, errors = MISTAKES[mistake]
    failures = declare(desk, then=then)
    die(desk, parked=parked)
    [(reason, state, error)] = reports(desk)
    assert (reason, state, len(failures)) == ("sold_out", "failed", 1)
    assert error.startswith(errors)
    assert desk.rows("error, attempts", "dead_letters") == [("Permanent: out of stock", 1)]
    assert desk.effects() == emitted(desk) == desk.rows("name", "effects") == []


def test_a_constraint_that_fails_at_commit_is_its_failure(desk: Desk) -> None:
    table = f"notices_{desk.config.number}"
    desk.connection.driver.execute(f"create table {table} (sku text references stock deferrable initially deferred)")
    declare(desk, then=lambda ctx: ctx.connection.execute(f"insert into {table} values ('unknown')"))
    runner = desk.runner()
    runner.connect()
    if not desk.store.dialect.has_server:
        runner.attached.connection.driver.execute("pragma foreign_keys = on")
    assert desk.deliver(desk.record("1"), runner=runner) == ["dead"]
    runner.close()
    [(reason, state, error)] = reports(desk)
    assert (reason, state, "foreign key" in error.lower(), desk.effects()) == ("sold_out", "failed", True, [])


@pytest.mark.slow
@pytest.mark.needs("postgresql")
@pytest.mark.parametrize(("conflicts", "state"), [(3, "done"), (1_000, "failed")])
def test_lock_conflicts_are_tried_again_but_not_for_ever(pg_store: Any, conflicts: int, state: str) -> None:
    def lose(ctx: Any) -> None:
        if len(failures) <= conflicts:
            ctx.connection.execute("do $$ begin raise exception using errcode = '40P01'; end $$")

    desk = Desk(pg_store)
    failures = declare(desk, then=lose)
    desk.deliver(desk.record("1"))
    assert (reports(desk)[0][:2], len(failures)) == (("sold_out", state), min(conflicts, 50) + 1)
    desk.close()


def test_a_failed_function_is_called_again_when_a_redrive_fails(desk: Desk) -> None:
    failures = declare(desk, then=lambda ctx: 1 / (len(failures) - 1))
    desk.deliver(desk.record("1"))
    repair(desk, redrive, OPERATOR)
    desk.retry_keys()
    assert (reports(desk), desk.effects()) == ([("sold_out", "done", "")], ["1"])


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["awaits", "forgets", "hangs"])
def test_a_coroutine_is_guarded_as_a_handler_is(desk: Desk, ending: str) -> None:
    async def handler(event: Placed) -> None:
        raise Permanent("no")

    async def rejected(event: Placed, ctx: Any) -> None:
        ctx.emit(Booked(event.order))
        written = ctx.connection.execute(f"insert into log (consumer, id) values ('{desk.service.name}', '1')")
        if ending != "forgets":
            await written
        if ending == "hangs":
            move_loop_clock(desk.consumer.timeout_s)
            await asyncio.Event().wait()

    async def deliver() -> None:
        runner = AsyncHandlerRunner(desk.config)
        await runner.drive(FetchedBatchProcessor(desk.config, desk.read(desk.record("1"))).commands())
        await runner.close()

    desk.declare(handler).consumer.on_dead(Placed)(rejected)
    asyncio.run(deliver())
    [(reason, _, error)] = reports(desk)
    assert (reason, error.partition(":")[0]) == (
        "permanent",
        {"forgets": "NotAwaited", "hangs": "HandlerTimeout"}.get(ending, ""),
    )
    assert len(desk.effects()) == len(emitted(desk)) == (ending == "awaits")


@fast_time
def test_a_worker_abandons_a_function_that_hangs_and_logs_it(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    may_return = return_when_abandoned(monkeypatch)
    failures = declare(desk, then=lambda ctx: may_return.wait(HANG_S))
    broker = open_broker(f"memory://{desk.service.name}")
    broker.create_topic(TOPIC, 1)
    publish(broker, desk, [("1", "a")])
    with working(desk, broker) as worker:
        until(lambda: failures)
        time_out(worker)
        until(lambda: lag(desk, broker) == 0)
    broker.close()
    assert reports(desk) == [("sold_out", "failed", "HandlerTimeout: the handler ran longer than timeout_s=30")]
    assert desk.effects() == emitted(desk) == []
    events = [getattr(record, "event", "") for record in caplog.records]
    assert (events.count("on_dead_failed"), events.count("run_discarded")) == (1, 0)


# Crashes and outages


def kill(ctx: Any) -> None:
    raise Killed


def count_deaths(desk: Desk) -> int:
    """Starts processes until one has made a dead letter of the message."""
    records = [desk.record("1")]
    deaths = next(number for number in range(20) if live(desk, records, dead(desk, number)) is not None)
    assert desk.rows("id", "runs") == []
    return deaths


@pytest.mark.slow
@pytest.mark.parametrize(("crashes", "deaths"), [(2, 3), (None, CRASHES_MAX + 1)])
def test_a_function_that_kills_the_process_is_given_up_and_the_cause_stays(
    desk: Desk, crashes: int | None, deaths: int
) -> None:
    runs = []
    declare(desk, lambda event, ctx: (runs.append(1), refuse(event, ctx)), then=kill, retry=Retry(crashes=crashes))
    assert count_deaths(desk) == deaths
    assert reports(desk) == [("sold_out", "failed", f"the process died {deaths - 1} times while it ran this function alone")]
    assert (runs, desk.effects(), desk.rows("attempts, crashes", "dead_letters")) == ([1], [], [(1, 0)])


@pytest.mark.slow
@pytest.mark.parametrize(("kills", "state"), [(0, "done"), (1, "done"), (2, "failed")])
def test_a_message_that_kills_its_workers_gets_its_call(desk: Desk, kills: int, state: str) -> None:
    failures = declare(desk, lambda event, ctx: kill(ctx), then=lambda ctx: len(failures) > kills or kill(ctx))
    assert count_deaths(desk) == 3 + kills
    assert (reports(desk)[0][:2], failures[0].attempts) == (("worker_lost", state), 0)
    assert desk.effects() == ["1"] * (state == "done")


@pytest.mark.slow
@pytest.mark.parametrize("inbox", [True, False])
def test_every_window_commits_both_or_neither(desk: Desk, inbox: bool) -> None:
    def start(runner: SyncHandlerRunner) -> Any:
        assert bool(desk.effects()) == bool(emitted(desk)) == bool(reports(desk))
        return FetchedBatchProcessor(runner.config, desk.read(record)).commands()

    declare(desk, inbox=inbox)
    record = desk.record("1")
    assert each_death(desk, start) > 12
    assert (desk.effects(), len(emitted(desk))) == (["1"], 1)


class Unanswered(SyncHandlerRunner):
    """Loses its connection at the first COMMIT after a call of ``function``, which ``lands`` or not."""

    function = ""
    lands = True
    _is_armed = False

    def perform(self, command: Any) -> Any:
        if isinstance(command, CallHandlerCommand):
            self._is_armed = command.deliveries[0].handler.function.__name__ == self.function
        if not (self._is_armed and (command is ControlCommand.COMMIT or isinstance(command, CommitCommand))):
            return super().perform(command)
        self._is_armed = False
        self.function = ""
        if self.lands:
            super().perform(command)
        raise psycopg.OperationalError("the connection is lost")

    def drive(self, commands: Any) -> None:
        work = commands.gi_frame.f_locals["self"]
        with pytest.raises(StoreUnavailable):
            super().drive(commands)
        with contextlib.suppress(Released):
            super().drive(work.commands())


def unanswered(desk: Desk, function: str, *, lands: bool) -> Unanswered:
    runner = Unanswered(desk.config)
    runner.function = function
    runner.lands = lands
    return runner


@pytest.mark.slow
@pytest.mark.parametrize("lands", [True, False])
@pytest.mark.parametrize("options", [{}, {"inbox": False}, {"at_most_once": True}, {"retry": Retry(attempts=2)}], ids=str)
def test_a_commit_without_an_answer_neither_repeats_nor_loses_the_call(desk: Desk, options: Any, lands: bool) -> None:
    failures = declare(desk, lambda event: 1 / 0, **{"retry": ONCE} | options)
    runner = unanswered(desk, "rejected", lands=lands)
    if "retry" in options:
        desk.deliver(desk.record("1"))
        desk.retry_keys(runner=runner)
    else:
        desk.deliver(desk.record("1"), runner=runner)
    runner.close()
    assert (len(failures), desk.effects(), len(emitted(desk))) == (1 if lands else 2, ["1"], 1)
    assert reports(desk) == [("handler_error", "done", "")]


def test_it_finishes_a_run_whose_partition_has_moved(desk: Desk) -> None:
    class Moved(RunAndCommitFencingCheck):
        def may_begin(self) -> bool:
            return not runs

        def begin(self) -> bool:
            return self.may_begin()

    runs = []
    declare(desk, lambda event, ctx: (runs.append(1), refuse(event, ctx)))
    runner = desk.runner(permit=Moved())
    assert desk.deliver(desk.record("1"), runner=runner) == ["dead"]
    runner.close()
    assert desk.effects() == ["1"]


# Once


@pytest.mark.slow
@pytest.mark.parametrize("inbox", [True, False])
def test_it_is_not_called_again_after_redrives_edits_or_copies(desk: Desk, inbox: bool) -> None:
    failures = declare(desk, inbox=inbox)
    desk.deliver(desk.record("1"))
    for amount in range(12):  # more than a history retains
        repair(desk, edit, b'{"order":"o1","amount":%d}' % amount, OPERATOR)
        repair(desk, redrive, OPERATOR)
        assert desk.retry_keys() == [("1", "dead")]
    assert reports(desk) == [("sold_out", "done_before", "")]
    repair(desk, discard, OPERATOR)
    assert desk.deliver(desk.record("1")) == ["duplicate" if inbox else "dead"]
    assert desk.deliver(desk.record("1", headers=[("bothends-redrive", b"yes")])) == ["parked" if inbox else "dead"]
    desk.retry_keys()
    assert (len(failures), desk.effects()) == (1, ["1"])


def test_a_dead_letter_remembers_the_call_when_its_row_is_purged(desk: Desk) -> None:
    failures = declare(desk, inbox=False)
    desk.deliver(desk.record("1"))
    assert desk.sql(f"delete from {desk.table('effects')} where consumer = :c returning name", c=desk.config.number)
    repair(desk, redrive, OPERATOR)
    assert (desk.retry_keys(), len(failures)) == ([("1", "dead")], 1)


# Never where the effect may have happened


def calling(*outcomes: BaseException | None, if_unknown: Any = "hold") -> Callable[..., None]:
    """Returns a handler whose outside call ends with these errors in turn, and that fails after it."""
    left = list(outcomes)

    def charge(key: str) -> str:
        if (error := left.pop(0)) is not None:
            raise error
        return "paid"

    def handler(event: Placed, ctx: Any) -> None:
        ctx.once("charge", charge, result=str, if_unknown=if_unknown)
        raise Permanent("no")

    return handler


@pytest.mark.slow
@pytest.mark.parametrize(
    ("outcomes", "if_unknown", "state"),
    [
        ([Permanent("declined")], "hold", "done"),
        ([NotSent("down"), NotSent("down")], "repeat", "done"),
        ([TimeoutError(), Permanent("declined")], lambda key: NOT_DONE, "done"),
        ([None], "hold", "skipped"),
        ([TimeoutError()], "hold", "skipped"),
        ([TimeoutError(), TimeoutError()], "repeat", "skipped"),
        ([TimeoutError(), NotSent("down")], "repeat", "skipped"),
        ([TimeoutError(), Permanent("bad token")], "repeat", "skipped"),
        ([TimeoutError()], lambda key: 1 / 0, "skipped"),
    ],
)
def test_it_is_called_only_if_no_outside_call_can_have_happened(desk: Desk, outcomes: Any, if_unknown: Any, state: str) -> None:
    failures = declare(desk, calling(*outcomes, if_unknown=if_unknown), effects=True, retry=Retry(attempts=2))
    desk.deliver(desk.record("1"))
    desk.retry_keys()
    [(_, found, error)] = reports(desk)
    assert (found, "'charge'" in error, len(failures)) == (state, state == "skipped", state == "done")


def test_a_crash_within_an_outside_call_rules_it_out(desk: Desk) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        try:
            ctx.once("charge", kill, result=str, if_unknown="repeat")
        finally:
            desk.sql(
                f"update {desk.table('effects')} set lease_until = null where consumer = :c returning 1", c=desk.config.number
            )

    failures = declare(desk, handler, effects=True)
    count_deaths(desk)
    assert (reports(desk), failures) == ([("outcome_unknown", "skipped", "the external call 'charge' may have happened")], [])


def test_it_is_called_once_an_operator_has_ruled_the_outside_call_out(desk: Desk) -> None:
    declare(desk, calling(TimeoutError(), Permanent("declined")), effects=True, retry=ONCE)
    desk.deliver(desk.record("1"))
    assert reports(desk)[0][:2] == ("outcome_unknown", "skipped")
    repair(desk, redrive, OPERATOR, {"charge": UnknownEffectDecision("charge", "not-done")})
    desk.retry_keys()
    assert reports(desk) == [("permanent", "done", "")]


@pytest.mark.slow
@pytest.mark.parametrize("repeated", [NotSent("down"), Permanent("bad token")], ids=["not sent", "refused"])
def test_an_operators_repeat_does_not_rule_the_outside_call_out(desk: Desk, repeated: Exception) -> None:
    failures = declare(desk, calling(TimeoutError(), repeated, Permanent("declined")), effects=True, retry=ONCE)
    desk.deliver(desk.record("1"))
    repair(desk, redrive, OPERATOR, {"charge": UnknownEffectDecision("charge", "repeat")})
    desk.retry_keys()
    assert (reports(desk)[0][1:], failures) == (("skipped", "the external call 'charge' may have happened"), [])
    repair(desk, redrive, OPERATOR, {"charge": UnknownEffectDecision("charge", "not-done")})
    desk.retry_keys()
    assert reports(desk) == [("permanent", "done", "")]


@pytest.mark.parametrize("name", ["(on_dead)", "(deadline)"])
def test_an_outside_call_cannot_pass_for_a_row_of_the_worker(desk: Desk, name: str) -> None:
    calls = []

    def handler(event: Placed, ctx: Any) -> None:
        ctx.once(name, calls.append, result=type(None))
        raise Permanent("no")

    failures = declare(desk, handler, effects=True, retry=ONCE)
    desk.deliver(desk.record("1"))
    assert (calls, reports(desk)) == ([], [("handler_error", "done", "")])
    assert failures[0].error.startswith(f"EffectNotAllowed: ctx.once({name!r})")


def test_a_transaction_that_was_ended_before_the_function_was_declared_rules_it_out(desk: Desk) -> None:
    desk.declare(lambda event, ctx: ctx.connection.commit())
    desk.deliver(desk.record("1"))
    assert reports(desk) == [("transaction_ended", None, "")]
    failures = declare(desk)
    for _ in range(2):
        repair(desk, redrive, OPERATOR)
        assert desk.retry_keys() == [("1", "dead")]
    assert (reports(desk)[0][:2], failures) == (("sold_out", "skipped"), [])


@pytest.mark.slow
@pytest.mark.parametrize("reason", ["late", "conflict", "schema", "transaction_ended", "maybe_handled", "outcome_unknown"])
def test_a_handlers_own_reason_counts_only_where_it_states_a_doubt(desk: Desk, reason: str) -> None:
    def handler(event: Placed) -> None:
        raise Permanent("no", reason=reason)

    failures = declare(desk, handler)
    desk.deliver(desk.record("1"))
    assert len(failures) == (reason not in ("maybe_handled", "outcome_unknown"))


def test_messages_whose_handler_has_not_failed_get_no_call(desk: Desk) -> None:
    failures = declare(desk, lambda event: None)
    records = [desk.record("1"), desk.record("1", "other"), desk.record("2", body=b"{"), desk.record("3", "o3", body=b"{}")]
    assert desk.deliver(*records) == ["processed", "conflict", "dead", "dead"]
    assert (reports(desk), failures) == ([(reason, None, "") for reason in ("conflict", "undecodable", "schema")], [])


@pytest.mark.slow
@pytest.mark.parametrize("doubt", ["maybe_handled", "transaction_ended", "at_most_once"])
def test_a_message_that_may_have_been_handled_gets_no_call_even_after_redrives(desk: Desk, doubt: str) -> None:
    def handler(event: Placed, ctx: Any) -> None:
        if reports(desk):
            raise Permanent("it is shipped already")
        if doubt == "transaction_ended":
            ctx.connection.commit()

    failures = declare(desk, handler, at_most_once=doubt == "at_most_once")
    runner = unanswered(desk, "handler", lands=False) if doubt == "at_most_once" else desk.runner()
    desk.deliver(desk.record("1", headers=[(min(NAMES), b"?")] if doubt == "maybe_handled" else []), runner=runner)
    runner.close()
    assert reports(desk)[0][0] == doubt.replace("at_most_once", "handler_error")
    for _ in range(2):
        repair(desk, redrive, OPERATOR)
        assert desk.retry_keys() == [("1", "dead")]
    assert (reports(desk)[0][:2], failures) == (("permanent", "skipped"), [])


# Declarations


async def awaited(event: Placed) -> None: ...


@pytest.mark.parametrize(
    ("event", "function", "said"),
    [
        (Booked, lambda event: None, "has no handler for 'order.booked'"),
        (PlacedV1, lambda event: None, "give on_dead the handler's class"),
        (refuse, None, r"write @stock.on_dead\(TheEvent\)"),
        (Placed, awaited, "must be a plain function"),
        (Placed, lambda: None, "takes"),
        (Placed, lambda event, ctx, failure, more: None, "takes"),
        (Placed, lambda event, *, failure: None, "takes"),
        (Placed, lambda event: (yield), "contains a yield"),
    ],
)
def test_a_function_that_could_not_be_called_is_refused(event: Any, function: Any, said: str) -> None:
    consumer = Service("shop").consumer("stock")
    consumer.handle(Placed)(refuse)
    with pytest.raises(ConfigError, match=said):
        consumer.on_dead(event)(function)
    assert consumer.on_dead(Placed)(refuse) is refuse
    with pytest.raises(ConfigError, match="two on_dead functions"):
        consumer.on_dead(Placed)(refuse)
