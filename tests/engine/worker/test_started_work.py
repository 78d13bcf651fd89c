"""What a timed-out coroutine handler has started ends before its retry begins, and keeps its slot of a limit until then."""

import asyncio
import contextlib
import os
import signal
import subprocess
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from bothends import Limit, Retry, Transient
from bothends.base.system.thread_programs import kill_programs, read_program
from bothends.brokers.memory import MemoryBroker
from tests.engine.worker.conftest import TOPIC
from tests.engine.worker.working import Retirement, Run, lag, move_loop_clock, publish
from tests.waiting import HANG_S, until

TIMEOUT_S = 1000
TWICE = Retry(attempts=2, first_s=0)
only_sqlite = pytest.mark.parametrize("store", ["sqlite"], indirect=True)


@pytest.fixture
def broker():
    with contextlib.closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield broker


class Export:
    """A blocking function whose first call lasts until ``may_end`` is set."""

    def __init__(self):
        self.seen, self.may_end = [], threading.Event()

    def __call__(self):
        self.seen.append("began")
        if len(self.seen) == 1:
            self.may_end.wait(2 * HANG_S)
        self.seen.append("ended")
        return 7


@pytest.fixture
def export():
    yield (export := Export())
    export.may_end.set()


async def eventually(condition):
    return await asyncio.to_thread(until, condition)


@contextlib.asynccontextmanager
async def working_on_loop(desk, broker, export=None, **options):
    assert desk.config.number  # registers the consumer, which a handler's lock on SQLite would prevent
    publish(broker, desk, [("1", "a")])
    run = await asyncio.to_thread(Run, desk, broker, loop=asyncio.get_running_loop(), **options)
    try:
        yield run.worker
    finally:
        if export is not None:
            export.may_end.set()
        await asyncio.to_thread(run.stop)


async def time_out_when(condition):
    await eventually(condition)
    move_loop_clock(TIMEOUT_S)


def abandoned(worker):
    return list(worker._slots.abandoned_threads.by_slot.values())


def is_running(pid):
    with contextlib.suppress(psutil.NoSuchProcess):
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    return False


@pytest.mark.slow
@pytest.mark.parametrize("how", ["to_thread", "own executor", "gather", "shielded call", "raises Transient"])
async def test_the_retry_waits_for_a_function_on_a_thread(desk, broker, export, monkeypatch, how):
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 10 * HANG_S)

    async def handler(event, ctx):
        if ctx.message.id == "other":
            await ctx.begin()
        elif how == "own executor":
            await asyncio.get_running_loop().run_in_executor(executor, export)
        elif how == "gather":
            await asyncio.gather(asyncio.to_thread(export), asyncio.sleep(0))
        elif how == "shielded call" and ctx.attempt == 1:
            await asyncio.shield(ctx.once("export", lambda key: asyncio.to_thread(export), result=int))
        else:
            try:
                await asyncio.to_thread(export)
            except asyncio.CancelledError:
                if how == "raises Transient":
                    raise Transient("too slow") from None
                raise

    desk.declare(handler, effects=True, timeout_s=TIMEOUT_S, retry=TWICE, concurrency=2)
    with ThreadPoolExecutor() as executor:
        async with working_on_loop(desk, broker, export) as worker:
            await time_out_when(lambda: export.seen)
            await eventually(lambda: abandoned(worker) or len(export.seen) > 1)
            publish(broker, desk, [("other", "b")])
            await eventually(lambda: ("other",) in desk.rows("id", "inbox"))
            assert export.seen == ["began"]
            assert desk.rows("id", "parked") == []
            export.may_end.set()
            await eventually(lambda: len(export.seen) == 4 and not desk.rows("id", "parked"))
    assert export.seen == ["began", "ended", "began", "ended"]
    assert desk.rows("id", "dead_letters") == []


@pytest.mark.slow
@pytest.mark.parametrize("effects", [True, False])
async def test_a_function_on_a_thread_keeps_its_slot_and_retires_the_process(desk, broker, export, monkeypatch, effects):
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 0.1)

    async def handler(event, ctx):
        await asyncio.to_thread(export)

    one = Limit(f"one-{uuid.uuid4().hex}", running=1, by="amount")
    desk.declare(handler, effects=effects, limit=one, timeout_s=TIMEOUT_S, retry=Retry(attempts=1))
    async with working_on_loop(desk, broker, export, retire_process=(retirement := Retirement())):
        await time_out_when(lambda: export.seen)
        assert await eventually(lambda: desk.rows("reason", "dead_letters")) == [("handler_timeout",)]
        publish(broker, desk, [("next", "b")])
        await eventually(lambda: len(export.seen) > 1 or desk.rows("id", "parked"))
        assert export.seen == ["began"]
        await eventually(lambda: retirement.is_asked)
        export.may_end.set()
        await eventually(lambda: len(export.seen) == 4)


@only_sqlite
async def test_a_stuck_function_makes_a_dead_letter_if_the_process_cannot_retire(desk, broker, export, monkeypatch):
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 0.1)

    async def handler(event, ctx):
        await asyncio.to_thread(export)

    desk.declare(handler, effects=True, timeout_s=TIMEOUT_S, retry=TWICE)
    async with working_on_loop(desk, broker, export):
        await time_out_when(lambda: export.seen)
        await eventually(lambda: len(export.seen) > 1 or desk.rows("id", "dead_letters"))
        assert export.seen == ["began"]
        assert "a function or call that it has started has not ended" in desk.rows("error", "dead_letters")[0][0]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["await", "gather"])
async def test_the_result_of_a_call_on_a_thread_is_stored_after_the_timeout(desk, broker, export, how):
    results, cancelled = [], []

    async def sibling():
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.append(True)

    async def handler(event, ctx):
        charge = ctx.once("charge", lambda key: asyncio.to_thread(export), result=int)
        if how == "gather" and ctx.attempt == 1:
            await asyncio.gather(charge, sibling())
        results.append((await charge, ctx.attempt))

    desk.declare(handler, effects=True, timeout_s=TIMEOUT_S, retry=TWICE)
    async with working_on_loop(desk, broker, export) as worker:
        await time_out_when(lambda: export.seen)
        [slot] = worker._slots._running
        await eventually(slot.runner._is_overdue if how == "await" else lambda: cancelled)
        export.may_end.set()
        await eventually(lambda: results or desk.rows("id", "dead_letters"))
    assert (results, export.seen) == ([(7, 2)], ["began", "ended"])


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("effects", [True, False])
@pytest.mark.parametrize("how", ["asyncio", "finished task", "to_thread", "run_in_executor"])
async def test_programs_end_with_a_timed_out_attempt_but_not_with_a_successful_one(desk, broker, how, effects):
    command, started, found = "sleep 600 & echo $!; wait", [], []

    def start_on_thread():
        shell = subprocess.Popen(["sh", "-c", command], stdout=subprocess.PIPE)
        with shell.stdout:
            return shell, int(shell.stdout.readline())

    async def start():
        if how == "to_thread":
            return await asyncio.to_thread(start_on_thread)
        if how == "run_in_executor":
            return await asyncio.get_running_loop().run_in_executor(None, start_on_thread)
        shell = await asyncio.create_subprocess_shell(command, stdout=subprocess.PIPE)
        return shell, int(await shell.stdout.readline())

    async def handler(event, ctx):
        if ctx.attempt == 2:
            found.append(True)
            return
        started.append(await (asyncio.create_task(start()) if how == "finished task" else start()))
        if ctx.message.id == "slow":
            try:
                await asyncio.Event().wait()
            finally:
                started[1][0].kill()  # this leaves the shell's program without a parent

    desk.declare(handler, effects=effects, timeout_s=TIMEOUT_S, retry=TWICE)
    try:
        async with working_on_loop(desk, broker):
            await eventually(lambda: lag(desk, broker) == 0)
            publish(broker, desk, [("slow", "b")])
            await time_out_when(lambda: len(started) == 2)
            await eventually(lambda: found)
            await eventually(lambda: not is_running(started[1][1]))
            assert is_running(started[0][1])
    finally:
        for shell, pid in started:
            with contextlib.suppress(psutil.NoSuchProcess):
                psutil.Process(pid).kill()
            await (asyncio.to_thread(shell.wait) if isinstance(shell, subprocess.Popen) else shell.communicate())


@pytest.mark.slow
@only_sqlite
@pytest.mark.parametrize("how", ["task", "task in a call", "function"])
async def test_a_shared_clients_background_work_outlasts_the_attempt_that_started_it(desk, broker, export, monkeypatch, how):
    monkeypatch.setattr("bothends.engine.worker.abandoned_threads._GRACE_S", 0.1)
    background, programs, retried = [], [], []

    def serve_on_thread():
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as program:
            programs.append(program.pid)
            export()

    async def serve():
        program = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)
        try:
            programs.append(program.pid)
            await asyncio.to_thread(export)
            await asyncio.to_thread(export)
        finally:
            program.stdin.close()
            await program.wait()

    async def open_client(key=None):
        loop = asyncio.get_running_loop()
        background.append(loop.run_in_executor(None, serve_on_thread) if how == "function" else loop.create_task(serve()))

    async def handler(event, ctx):
        if ctx.attempt == 1:
            await (ctx.once("open", open_client, result=type(None)) if how == "task in a call" else open_client())
            background.append(None)
            await asyncio.Event().wait()
        retried.append(True)

    one = Limit(f"one-{uuid.uuid4().hex}", running=1)
    desk.declare(handler, effects=True, limit=one, timeout_s=TIMEOUT_S, retry=TWICE)
    async with working_on_loop(desk, broker, export):
        await time_out_when(lambda: export.seen and len(background) == 2)
        await eventually(lambda: retried or desk.rows("id", "dead_letters"))
        is_program_running = is_running(programs[0])
        export.may_end.set()
        outcomes = await asyncio.gather(background[0], return_exceptions=True)
    assert (retried, is_program_running, outcomes) == ([True], True, [None])


@pytest.mark.slow
@only_sqlite
async def test_a_command_that_a_shell_on_a_thread_begins_after_the_timeout_ends(desk, broker, export):
    programs = []

    def run_shell():
        command = ["sh", "-c", "read line; sleep 600 & echo $!; wait"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
            export()
            shell.stdin.close()
            programs.append(int(shell.stdout.readline()))
            shell.kill()  # as subprocess.run does at its own timeout

    async def handler(event, ctx):
        await asyncio.to_thread(run_shell)

    desk.declare(handler, effects=True, timeout_s=TIMEOUT_S, retry=Retry(attempts=1))
    async with working_on_loop(desk, broker, export) as worker:
        await time_out_when(lambda: export.seen)
        await eventually(lambda: abandoned(worker))
        export.may_end.set()
        await eventually(lambda: programs and not is_running(programs[0]))


@only_sqlite
@pytest.mark.parametrize("place", ["event loop", "thread"])
async def test_the_program_of_a_call_that_has_returned_outlasts_the_timeout(desk, broker, place):
    """The retry gets the stored result, and does not start the program again."""
    programs, attempts = [], []

    def start():
        programs.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))

    async def launch(key):
        start() if place == "event loop" else await asyncio.to_thread(start)
        return True

    async def handler(event, ctx):
        await ctx.once("launch", launch, result=bool)
        attempts.append(ctx.attempt)
        if ctx.attempt == 1:
            await asyncio.Event().wait()

    desk.declare(handler, effects=True, timeout_s=TIMEOUT_S, retry=TWICE)
    async with working_on_loop(desk, broker):
        await time_out_when(lambda: attempts)
        await eventually(lambda: len(attempts) == 2)
    [program] = programs
    program.communicate(timeout=HANG_S)
    assert program.returncode == 0


def test_a_shell_does_not_begin_its_next_command_while_its_programs_are_killed(monkeypatch):
    def kill_and_let_others_run(pid, number, kill=os.kill):
        kill(pid, number)
        if number == signal.SIGKILL:
            until(lambda: not is_running(pid))

    with contextlib.ExitStack() as ending:
        command = ["sh", "-c", "sleep 600 & echo began; wait; echo went on"]
        shells = [ending.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)) for _ in range(20)]
        assert {shell.stdout.readline() for shell in shells} == {b"began\n"}
        monkeypatch.setattr(os, "kill", kill_and_let_others_run)
        kill_programs({read_program(shell.pid) for shell in shells})
        assert {shell.stdout.read() for shell in shells} == {b""}
