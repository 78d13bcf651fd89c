"""The result of a ``ctx.once`` call is never thrown away, and neither is what its function has added to the transaction."""

import asyncio
import os
import queue
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from multiprocessing import get_context
from multiprocessing.pool import ThreadPool
from unittest.mock import patch

import msgspec
import pytest

from bothends import NotSent, Permanent, Retry, Transient
from bothends.base.codecs.call_outputs import decode_outputs
from bothends.brokers.memory import MemoryBroker
from bothends.errors import StoreUnavailable
from bothends.stores.steps import Sql
from tests.engine.worker.calling import Provider, Shop
from tests.engine.worker.conftest import TOPIC, Booked, Placed
from tests.engine.worker.test_handlers_settings import POSTGRESQL
from tests.engine.worker.test_open_calls import HANDLED, HELD, redriven
from tests.engine.worker.working import move_loop_clock, publish, time_out, working
from tests.waiting import HANG_S, until


@pytest.fixture(params=[False, True], ids=["plain", "coroutine"])
def shop(request, desk):
    return Shop(desk, request.param)


def published(desk):
    rows = desk.sql(
        f"select key, id from {desk.table('outbox')} where source = :source order by seq", source=desk.service.source
    )
    return [(bytes(key).decode(), id) for key, id in rows]


@pytest.mark.slow
@pytest.mark.parametrize("retry_emits_first", [False, True])
@pytest.mark.parametrize("on_a_thread", [False, True])
def test_events_of_the_function_are_added_again_under_their_ids(shop, on_a_thread, retry_emits_first):
    ids = {}

    def script(ctx):
        def emit(name):
            ids.setdefault(name, []).append(ctx.emit(Booked(name)))

        def buy(key):
            if on_a_thread:
                with ThreadPoolExecutor(1) as pool:
                    pool.submit(emit, "inside").result()
            else:
                emit("inside")
            return "label"

        if retry_emits_first and ctx.attempt == 2:
            emit("before")
        yield shop.once(ctx, "label", buy)
        emit("after")
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop.declare(script)
    shop.deliver()
    shop.retry()
    names = ["before"] * retry_emits_first + ["inside", "after"]
    assert published(shop.desk) == [(name, ids[name][-1]) for name in names]
    assert (len(ids["inside"]), len({id for _, id in published(shop.desk)})) == (1, len(names))
    assert (ids["after"][0] == ids["after"][1]) != retry_emits_first


@pytest.mark.parametrize("differs", [False, True], ids=["equal", "differs between attempts"])
def test_an_event_of_the_handlers_own_thread_is_not_doubled_by_a_call_that_ran_meanwhile(desk, differs):
    def handler(_, ctx):
        event = Booked(f"side {ctx.attempt if differs else 2}")
        with ThreadPoolExecutor(1) as pool:
            began = threading.Event()
            emitting = pool.submit(lambda: began.wait(HANG_S) and ctx.emit(event))
            ctx.once("label", lambda key: began.set() or emitting.result(), result=str)
            began.set()
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == ["side 2"]
    assert shop.ending() == HANDLED


@pytest.mark.slow
@pytest.mark.parametrize("starter", ["thread", "thread of a thread", "new pool", "running pool", "callback", "ThreadPool"])
def test_equal_events_inside_and_after_a_call_stay_two_on_any_thread(desk, starter, monkeypatch):
    # With the default start method, even a pool of threads starts a process that stays until Python ends.
    monkeypatch.setattr("multiprocessing.pool.get_context", lambda: get_context("fork"))

    def on_thread(work):
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()

    def handler(_, ctx):
        def emit():
            ctx.emit(Booked("same"))

        def in_callback(work):
            added = threading.Event()
            pool.submit(added.wait, HANG_S).add_done_callback(lambda _: work())
            added.set()
            pool.submit(int).result()

        with ThreadPoolExecutor(1) as pool, ThreadPool(1) as other_pool:
            if starter == "running pool":
                pool.submit(int).result()
            start = {
                "thread": on_thread,
                "thread of a thread": lambda work: on_thread(lambda: on_thread(work)),
                "callback": in_callback,
                "ThreadPool": other_pool.apply,
            }.get(starter, lambda work: pool.submit(work).result())
            ctx.once("label", lambda key: start(emit) or "label", result=str)
            start(emit)
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == ["same", "same"]


@contextmanager
def job_queue():
    """Yields a function that runs a job on a thread which was started before, and waits for it."""
    jobs = queue.Queue()

    def serve():
        for job in iter(jobs.get, None):
            try:
                job()
            finally:
                jobs.task_done()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield lambda job: jobs.put(job) or jobs.join()
    finally:
        jobs.put(None)
        thread.join()


@pytest.mark.slow
@pytest.mark.parametrize("begins", [False, True])
@pytest.mark.parametrize("way", ["copied context", "copied context in a pool"])
def test_an_event_that_the_function_has_handed_over_is_added_again(desk, way, begins):
    ids = []

    def handler(_, ctx):
        with ThreadPoolExecutor(1) as pool:
            copied, jobs = copy_context(), queue.Queue()

            def run(job):
                jobs.put(job)
                job = jobs.get()  # using a queue does not end the work for the call
                return copied.run(job) if way == "copied context" else pool.submit(copied.run, job).result()

            run(lambda: ctx.emit(Booked("same")))
            for name in ("same", "other"):
                ctx.once(name, lambda key, name=name: run(lambda: ids.append(ctx.emit(Booked(name)))) or "done", result=str)
        if begins:
            ctx.begin()
        ctx.emit(Booked("after"))
        if ctx.attempt < 3:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True, retry=Retry(attempts=3)), is_async=False)
    shop.deliver()
    shop.retry(2)
    assert [key for key, _ in published(desk)] == ["same", "same", "other", "after"]
    assert [id for _, id in published(desk)][1:3] == ids


def test_an_event_that_the_function_has_put_on_an_asyncio_queue_is_not_lost(desk):
    async def handler(_, ctx):
        jobs = asyncio.Queue()

        async def serve():
            while True:
                ctx.emit(Booked(await jobs.get()))
                jobs.task_done()

        async def buy(key):
            jobs.put_nowait("inside")
            await jobs.join()
            return "label"

        server = asyncio.create_task(serve())
        await ctx.once("label", buy, result=str)
        server.cancel()
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    shop.retry()
    assert (published(desk), shop.ending()) == ([], HELD)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [queue.Queue, queue.PriorityQueue])
def test_an_event_is_not_doubled_if_its_thread_shares_a_pool_of_clients_with_the_function(desk, kind):
    def handler(_, ctx):
        clients = kind()

        def use_client():
            clients.get(timeout=HANG_S)
            ctx.emit(Booked("side"))

        with ThreadPoolExecutor(1) as pool:
            side = pool.submit(use_client)
            ctx.once("label", lambda key: clients.put("client") or side.result() or "label", result=str)
            clients.put("client")
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == ["side"]


@pytest.mark.slow
@pytest.mark.parametrize("emitter", ["handler", "function"])
def test_a_missing_event_is_reported_although_an_equal_one_follows(desk, emitter):
    def handler(_, ctx):
        emit = partial(ctx.emit, Booked("same"))
        with job_queue() as hand_over:
            ctx.once("label", lambda key: hand_over(emit) or "label", result=str)
        if emitter == "handler":
            emit()
        else:
            ctx.once("mail", lambda key: emit(), result=str)
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == []
    assert shop.ending() == HELD


@pytest.mark.slow
@pytest.mark.parametrize("retry_emits", [None, "in stock", "sold out"])
def test_an_unrelated_threads_event_is_never_added_but_its_type_is_required_of_the_retry(desk, retry_emits):
    def handler(_, ctx):
        name = "in stock" if ctx.attempt == 1 else retry_emits
        ctx.emit(Booked("in stock"))
        with ThreadPoolExecutor(1) as pool:
            began = threading.Event()
            emitting = pool.submit(lambda: began.wait(HANG_S) and name and ctx.emit(Booked(name)))
            ctx.once("label", lambda key: began.set() or emitting.result(), result=str)
            began.set()
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == (["in stock", retry_emits] if retry_emits else [])
    assert shop.ending() == (HANDLED if retry_emits else HELD)


def handing_over(desk, after):
    """Declares a handler whose call emits through a queue, and which then calls ``after(ctx)``."""

    def handler(_, ctx):
        with job_queue() as hand_over:
            ctx.once("label", lambda key: hand_over(partial(ctx.emit, Booked("inside"))) or "label", result=str)
        after(ctx)

    return Shop(desk.declare(handler, effects=True), is_async=False)


def fails_first(ctx):
    if ctx.attempt == 1:
        raise Transient("a later step fails")


def test_a_retry_without_the_event_of_another_thread_is_a_dead_letter_until_it_is_redriven(desk):
    def write(ctx):
        ctx.begin()
        desk.note(ctx)
        fails_first(ctx)

    shop = handing_over(desk, write)
    told = []
    desk.consumer.on_dead(Placed)(lambda event, ctx: told.append(event))
    shop.deliver()
    shop.retry()
    assert (shop.ending(), desk.effects(), told) == (HELD, [], [])
    [(error,)] = desk.rows("error", "dead_letters")
    assert all(part in error for part in ("booked", "'label'", "after ctx.once"))
    redriven(shop)
    shop.retry()
    assert (shop.ending(), desk.effects(), published(desk)) == (HANDLED, ["1"], [])


@pytest.mark.slow
def test_the_redrive_of_another_failure_does_not_accept_a_missing_event(desk):
    def refuse(ctx):
        raise Permanent("a bug")

    handing_over(desk, refuse).deliver()
    redriven(shop := handing_over(desk, lambda ctx: None))
    assert shop.ending() == HELD


@pytest.mark.slow
def test_the_event_of_the_next_call_does_not_hide_a_missing_one(desk):
    def handler(_, ctx):
        def ship(item, key):
            if item == "b" and ctx.attempt == 1:
                raise NotSent("down")
            return hand_over(partial(ctx.emit, Booked(item))) or "shipped"

        with job_queue() as hand_over:
            for item in "ab":
                ctx.once(item, partial(ship, item), result=str)

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert (published(desk), shop.ending()) == ([], HELD)


@pytest.mark.slow
@pytest.mark.parametrize("is_late", [False, True])
def test_the_dead_letter_also_names_the_events_that_its_own_rollback_loses(desk, is_late):
    def handler(_, ctx):
        returned = threading.Event()

        def ship(key):
            if ctx.attempt == 1:
                raise NotSent("down")
            if is_late:
                pool.submit(lambda: returned.wait(HANG_S) and ctx.emit(Placed("shipped")))
            else:
                hand_over(partial(ctx.emit, Placed("shipped")))
            return "done"

        with job_queue() as hand_over, ThreadPoolExecutor(1) as pool:
            ctx.once("book", lambda key: hand_over(partial(ctx.emit, Booked("inside"))) or "done", result=str)
            ctx.once("ship", ship, result=str)
            returned.set()

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    [(error,)] = desk.rows("error", "dead_letters")
    assert all(part in error for part in ("order.booked", "'book'", "order.placed", "'ship'"))


@pytest.mark.slow
def test_an_event_that_the_handlers_own_task_has_emitted_for_a_call_is_not_lost(desk):
    async def handler(_, ctx):
        items = asyncio.Queue()

        async def stream(key):
            items.put_nowait("inside")
            await items.join()
            return "done"

        calling = asyncio.ensure_future(ctx.once("stream", stream, result=str))
        calling.add_done_callback(lambda _: items.put_nowait(None))
        while item := await items.get():
            ctx.emit(Booked(item))
            items.task_done()
        fails_first(ctx)

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    shop.retry()
    assert (published(desk), shop.ending()) == ([], HELD)


@pytest.mark.slow
def test_an_event_that_the_thread_of_an_outer_call_has_emitted_for_an_inner_one_is_not_lost(desk):
    def handler(_, ctx):
        def outer(key):
            with job_queue() as hand_over:
                ctx.once("inner", lambda key: hand_over(partial(ctx.emit, Booked("inside"))) or "done", result=str)
            fails_first(ctx)
            return "done"

        ctx.once("outer", outer, result=str, if_unknown="repeat")

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert (published(desk), shop.ending()) == ([], HELD)


@pytest.mark.slow
def test_a_task_may_emit_other_content_after_its_call_while_further_calls_run(desk):
    async def handler(_, ctx):
        began, emitted = {name: asyncio.Event() for name in "bc"}, asyncio.Event()

        async def slow(name, key):
            began[name].set()
            await emitted.wait()
            if name == "c" and ctx.attempt == 1:
                raise NotSent("down")
            return name

        async def pay():
            await ctx.once("a", lambda key: asyncio.sleep(0, "a"), result=str)
            for name in "bc" if ctx.attempt == 1 else "c":
                await began[name].wait()
            ctx.emit(Booked(f"paid {ctx.attempt}"))
            emitted.set()

        await asyncio.gather(pay(), *(ctx.once(name, partial(slow, name), result=str) for name in "bc"))

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    shop.retry()
    assert ([key for key, _ in published(desk)], shop.ending()) == (["paid 2"], HANDLED)


@pytest.mark.slow
@pytest.mark.parametrize("begins", [False, True])
def test_the_event_of_a_thread_that_outlives_its_call_is_not_lost(desk, begins):
    def handler(_, ctx):
        ended = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            ctx.once("a", lambda key: bool(pool.submit(lambda: ended.wait(HANG_S) and ctx.emit(Booked("late")))), result=bool)
            if begins:
                ctx.begin()
            ended.set()
        fails_first(ctx)

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    [(outputs,)] = desk.rows("outputs", "effects")
    assert len(decode_outputs(outputs).unstored_events) == 1, "another process may make the retry"
    shop.retry()
    assert (published(desk), shop.ending()) == ([], HELD)


@pytest.mark.slow
def test_the_notes_about_events_have_the_fields_of_earlier_releases(desk):
    shop = handing_over(desk, fails_first)
    shop.deliver()
    [(outputs,)] = desk.rows("outputs", "effects")
    [note] = msgspec.json.decode(outputs)["unstored_events"]
    assert {name: type(value) for name, value in note.items()} == {"type": str, "digest": str, "count": int}


def test_a_call_works_while_a_test_has_replaced_the_thread_class(desk):
    def handler(_, ctx):
        with patch("threading.Thread", lambda **options: None):
            ctx.emit(Booked(ctx.once("label", lambda key: "label", result=str)))

    Shop(desk.declare(handler, effects=True), is_async=False).deliver()
    assert [key for key, _ in published(desk)] == ["label"]


@pytest.mark.slow
@pytest.mark.parametrize("order", ["sentry(); wrap()", "wrap(); sentry()"])
def test_a_thread_inherits_although_sentry_wraps_the_same_method(order):
    program = f"""
import threading, sentry_sdk
from bothends.base.system.thread_inheritance import get_inherited, set_inherited
sentry, wrap = sentry_sdk.init, lambda: set_inherited(("call",))
{order}
threading.Thread(target=lambda: print(*get_inherited())).start()
"""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SENTRY_")}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr) == ("call\n", "")


def test_a_thread_that_outlives_its_call_does_not_count_as_inside_it(desk):
    def handler(_, ctx):
        ended = threading.Event()
        thread = threading.Thread(target=lambda: ended.wait(HANG_S) and ctx.emit(Booked("late")))
        ctx.once("a", lambda key: thread.start() or "a", result=str)
        ctx.once("b", lambda key: ended.set() or thread.join() or "b", result=str)

    Shop(desk.declare(handler, effects=True), is_async=False).deliver()
    assert [key for key, _ in published(desk)] == ["late"]
    assert [decode_outputs(outputs).events for (outputs,) in desk.rows("outputs", "effects")] == [[], []]


@pytest.mark.slow
@pytest.mark.parametrize("replies_itself", [False, True])
def test_a_reply_that_the_function_has_handed_over_is_not_lost(desk, replies_itself):
    def script(ctx):
        with job_queue() as hand_over:
            yield ctx.once("charge", lambda key: hand_over(partial(ctx.reply, Booked("paid"))) or "done", result=str)
        fails_first(ctx)
        if replies_itself:
            ctx.reply(Booked("paid"))

    shop = Shop(desk, is_async=False)
    shop.declare(script, as_command=True)
    shop.deliver()
    shop.retry()
    assert shop.ending() == (HANDLED if replies_itself else HELD)


def test_equal_events_of_two_successive_calls_stay_two(desk):
    def handler(_, ctx):
        def buy(key):
            with ThreadPoolExecutor(1) as pool:
                return pool.submit(ctx.emit, Booked("same")).result()

        ctx.once("a", buy, result=str)
        if ctx.attempt == 1:
            raise Transient("the next step fails")
        ctx.once("b", buy, result=str)

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == ["same", "same"]


def test_a_repeated_call_does_not_double_what_its_thread_emitted_during_another_call(desk):
    a_began, b_emitted = threading.Event(), threading.Event()

    async def handler(_, ctx):
        def buy_a():
            a_began.set()
            return str(b_emitted.wait(HANG_S))

        def buy_b():
            a_began.wait(HANG_S)
            ctx.emit(Booked(f"b {ctx.attempt}"))
            b_emitted.set()
            if ctx.attempt == 1:
                raise NotSent("no connection")
            return "b"

        in_pool = partial(asyncio.get_running_loop().run_in_executor, None)
        a = asyncio.ensure_future(ctx.once("a", lambda key: in_pool(buy_a), result=str))
        try:
            await ctx.once("b", lambda key: in_pool(buy_b), result=str)
        finally:
            await a

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    shop.retry()
    assert [key for key, _ in published(desk)] == ["b 2"]


def test_events_of_threads_in_two_concurrent_calls_are_each_added_once(desk):
    both = threading.Barrier(2, timeout=HANG_S)

    async def handler(_, ctx):
        def buy(name):
            both.wait()
            ctx.emit(Booked(name))
            both.wait()
            return name

        async def call(name):
            await ctx.once(name, lambda key: asyncio.get_running_loop().run_in_executor(None, buy, name), result=str)

        await asyncio.gather(call("a"), call("b"))
        if ctx.attempt == 1:
            raise Transient("a later step fails")

    shop = Shop(desk.declare(handler, effects=True), is_async=True)
    shop.deliver()
    shop.retry()
    assert sorted(key for key, _ in published(desk)) == ["a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize("replies_itself", [False, True])
def test_the_reply_of_the_function_is_added_again(shop, replies_itself):
    def script(ctx):
        yield shop.once(ctx, "charge", lambda key: ctx.reply(Booked("inside")) or "receipt")
        if ctx.attempt == 1:
            raise Transient("a later step fails")
        if replies_itself:
            ctx.reply(Booked("outside"))

    shop.declare(script, as_command=True)
    shop.deliver()
    shop.retry()
    [(reply,)] = shop.desk.rows("result", "inbox")
    assert (b"outside" if replies_itself else b"inside") in bytes(reply or b"")


def test_stored_outputs_stay_readable():
    stored = (
        b'{"events":[[2,{"id":"e","source":"shop","type":"t","topic":"p","key":"aw==","body":"e30=","content_type":null,'
        b'"time":"2027-01-01T00:00:00Z","version":1,"attributes":{},"headers":[["h","dg=="]],"deliver_at":null,"delay_s":1.5,'
        b'"strict":false,"given_id":false}]],"postponed_writes":["W10="]}'
    )
    outputs = decode_outputs(stored)
    [(ordinal, row)] = outputs.events
    assert (ordinal, row.key, row.headers, row.delay_s, outputs.postponed_writes) == (2, b"k", [("h", b"v")], 1.5, [b"[]"])


@POSTGRESQL
@pytest.mark.parametrize("row_is_lost", [False, True], ids=["restart", "failover to a standby that lags"])
def test_a_result_is_stored_on_a_new_connection(shop, row_is_lost):
    desk, provider = shop.desk, Provider("receipt")

    def charge(key):
        desk.sql(
            "select pg_terminate_backend(pid, 60000) from pg_stat_activity where application_name like :name",
            name=f"%{desk.consumer.name}%",
        )
        if row_is_lost:
            desk.connection.execute(Sql(f"delete from {desk.table('effects')}", rows=False))
        return provider(key)

    def script(ctx):
        yield shop.once(ctx, "charge", charge)

    shop.declare(script)
    record = desk.record("1")
    with pytest.raises(StoreUnavailable):
        shop.deliver(record)
    shop.deliver(record)
    assert (shop.ending(), len(provider.keys), desk.rows("state", "inbox")) == (HANDLED, 1, [("p",)])


@pytest.fixture
def broker(desk):
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        publish(broker, desk, [("1", "a")])
        yield broker


def test_a_result_that_a_thread_gets_after_its_timeout_is_stored(desk, broker):
    began, answered = threading.Event(), threading.Event()

    def charge(key):
        began.set()
        assert answered.wait(HANG_S)
        return "receipt"

    desk.declare(lambda _, ctx: ctx.once("charge", charge, result=str), effects=True, retry=Retry(attempts=1), concurrency=2)
    with working(desk, broker) as worker:
        assert began.wait(HANG_S)
        time_out(worker)
        until(lambda: worker._slots.abandoned_threads.by_slot)
        answered.set()
        until(lambda: desk.rows("reason", "dead_letters") and not worker._slots.abandoned_threads.by_slot)
    assert [(state, bytes(result or b"")) for state, result in desk.rows("state, result", "effects")] == [
        ("completed", b'"receipt"')
    ]


def test_a_result_that_a_coroutine_gets_after_its_timeout_is_stored(desk):
    async def charge(key):
        move_loop_clock(3600)  # as if it had blocked the loop for so long
        await asyncio.sleep(0)  # the timeout is now due, and cancels the next await
        return "receipt"

    async def handler(_, ctx):
        await ctx.once("charge", charge, result=str)

    shop = Shop(desk, is_async=True)
    shop.desk.declare(handler, effects=True)
    shop.deliver()
    shop.retry()
    assert (shop.ending(), shop.desk.rows("state, runs", "effects")) == (HANDLED, [("completed", 1)])


def test_a_function_may_begin_the_transaction_and_set_a_timer(desk):
    def handler(_, ctx):
        def buy(key):
            ctx.begin()
            desk.note(ctx)
            ctx.timers.set(Booked("later"), name=desk.service.name, after=timedelta(days=9))
            return "label"

        ctx.once("label", buy, result=str)

    shop = Shop(desk.declare(handler, effects=True), is_async=False)
    shop.deliver()
    timers = desk.sql(f"select count(*) from {desk.table('timers')} where name = :name", name=desk.service.name)
    assert (shop.ending(), desk.effects(), timers) == (HANDLED, ["1"], [(1,)])
