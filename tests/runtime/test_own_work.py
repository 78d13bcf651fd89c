"""Nothing that a handler does to its process delays a stop, or prevents a restart."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from bothends import Service, running
from tests.cli.test_processes import APP, project  # noqa: F401
from tests.runtime.test_embedding import OrderPlaced, urls  # noqa: F401

pytestmark = pytest.mark.slow

BESIDE = """
import asyncio, multiprocessing, sys
odd = shop.consumer("odd", owner="team", retry=Retry(attempts=1), timeout_s=3600)

@odd.handle(OrderPlaced, effects=True)
"""


def start(project, handler, **variables):  # noqa: F811
    """Starts a worker whose second consumer has that handler, and gives both consumers one order."""
    (project.folder / "shop.py").write_text(APP + BESIDE + handler)
    started = project.start("run", **variables)
    started.ready(2)
    project.place(0, 1)
    return started


def test_a_task_that_calls_sys_exit_fails_its_handler_and_the_worker_is_restarted(project):  # noqa: F811
    handler = "async def run(order, ctx):\n    await asyncio.gather(leave())\n\nasync def leave():\n    sys.exit(2)"
    started = start(project, handler)
    started.ready(3)
    assert [line["how"] for line in started.lines("child_died")] == ["exit 1"]
    assert len(started.lines("broke")) == 1
    assert "SystemExit" in project.sql("select error from bothends_dead_letters")[0][0]
    project.place(1, 1)
    started.until(lambda: project.handled() == 2)
    project.audit(2)


def test_a_worker_that_exits_with_status_2_is_restarted(project):  # noqa: F811
    handler = """def run(order, ctx):
    if not Path("left").exists():
        Path("left").touch()
        os._exit(2)
"""
    started = start(project, handler)
    started.ready(3)
    assert [line["how"] for line in started.lines("child_died")] == ["exit 2"]


def test_a_worker_that_cannot_finish_its_exit_is_killed_and_restarted(project):  # noqa: F811
    handler = """async def run(order, ctx):
    if not Path("left").exists():
        Path("left").touch()
        threading.Thread(target=threading.Event().wait, daemon=False).start()
        asyncio.get_running_loop().call_soon(sys.exit, 2)
"""
    started = start(project, handler, watchdog=True, BOTHENDS_STOP_TIMEOUT_S="1")
    started.ready(3)
    assert started.lines("child_died")


def test_sigterm_stops_the_other_consumers_while_a_coroutine_blocks_the_event_loop(project):  # noqa: F811
    handler = """async def run(order, ctx):
    os.kill(os.getpid(), signal.SIGTERM)
    while any(thread.name == "bothends-membership" for thread in threading.enumerate()):
        threading.Event().wait(0.01)
    Path("stopped").touch()
"""
    start(project, handler).until((project.folder / "stopped").exists)


def test_a_process_that_a_handler_has_forked_can_be_terminated(project):  # noqa: F811
    handler = """def run(order, ctx):
    context = multiprocessing.get_context("fork")
    runs = context.Event()
    forked = context.Process(target=lambda: (runs.set(), threading.Event().wait()))
    forked.start(), runs.wait(), forked.terminate(), forked.join()
    Path(f"exit {forked.exitcode}").touch()
"""
    started = start(project, handler)
    started.until((project.folder / f"exit {-signal.SIGTERM}").exists)
    started.stop()
    assert not started.lines("child_died")


async def test_running_starts_and_stops_while_the_default_executor_is_full(urls):  # noqa: F811
    class Full(ThreadPoolExecutor):
        def submit(self, function, /, *arguments):
            pytest.fail(f"{function} would wait for the application's jobs")

    @contextmanager
    def lifespan():
        yield

    asyncio.get_running_loop().set_default_executor(Full())
    shop = Service("shop", lifespan=lifespan, **urls)
    shop.consumer("stock").handle(OrderPlaced)(lambda order: None)
    async with running(shop):
        assert shop.problems() == []
