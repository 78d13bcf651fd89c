"""A Scenario or Harness that a test does not close neither keeps Python from exiting nor disturbs a later test."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

SERVICE = """
import asyncio, contextlib, gc, multiprocessing, threading
from dataclasses import dataclass
from bothends import Service, event
from bothends.testing import Harness, Scenario

@event("ping", key="id", topic="pings")
@dataclass(frozen=True)
class Ping:
    id: int

@contextlib.contextmanager
def lifespan():
    stop = threading.Event()
    threading.Thread(target=stop.wait).start()
    try:
        yield
    finally:
        stop.set()
        print("closed")

service = Service("shop", lifespan=lifespan)

@service.consumer("stats").handle(Ping)
async def count(ping: Ping) -> None: ...

def add(h):
    with h.session() as session, session.begin():
        service.outbox.add(session, Ping(1))
"""
PROGRAMS = {
    "scenario": "s = Scenario(service).publish(Ping(1)); s.run()",
    "harness": "h = Harness(service).__enter__(); add(h); h.settle()",
    "harness whose loop is closed": """
async def main():
    h = await Harness(service).__aenter__()
    add(h)
    await h.settle_async()
    await h.async_session().connection()
asyncio.run(main())
""",
    "scenario that is collected in a coroutine": """
own = service.inbox._store
held = [Scenario(service).publish(Ping(1))]
held[0].run()
async def later():
    held.clear()
    gc.collect()
    assert service.inbox._store is own
asyncio.run(later())
""",
    "harness of a thread that outlives the main thread": """
import threading
opened = threading.Event()
def work():
    with Harness(service) as h:
        opened.set()
        threading.main_thread().join()
        add(h)
        h.settle()
threading.Thread(target=work).start()
opened.wait()
""",
    "scenario whose process forks": """
import warnings; warnings.simplefilter("ignore", DeprecationWarning)
s = Scenario(service).publish(Ping(1)); s.run()
child = multiprocessing.get_context("fork").Process(target=int)
child.start(); child.join()
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_python_closes_it_once_and_exits(name: str, tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(SERVICE + PROGRAMS[name], "utf-8")
    done = subprocess.run(
        [sys.executable, "program.py"], cwd=tmp_path, capture_output=True, text=True, timeout=HANG_S, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "closed\n", "")
