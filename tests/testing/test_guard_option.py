"""When the test kit refuses an action, it names ``guard=False``, and that option allows the action."""

import contextlib
import dataclasses
import sqlite3
import subprocess
import sys

import pytest

from bothends import Retry, Service, event
from bothends.testing import Harness, Scenario
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


@event("order.placed", key="order", topic="orders")
@dataclasses.dataclass
class Placed:
    order: str


def service_with(handler, **options):
    service = Service("shop", **options)
    service.consumer("stock", retry=Retry(1)).handle(Placed)(handler)
    return service


def settled(service, **options):
    with Harness(service, **options) as harness:
        with harness.session() as session, session.begin():
            service.outbox.add(session, Placed("1"))
        harness.settle()


ACTIONS = {
    "a file": lambda path: path.write_text("x"),
    "a database": lambda path: sqlite3.connect(path).close(),
    "a process": lambda path: subprocess.run([sys.executable, "-Sc", f"open({str(path)!r}, 'w')"], check=True, timeout=HANG_S),
}


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("play", [settled, lambda service, **options: Scenario(service, **options).publish(Placed("1")).run()])
def test_a_refusal_names_the_option_that_allows_the_action(tmp_path, play, action):
    service = service_with(lambda placed: ACTIONS[action](tmp_path / "made"))
    with pytest.raises(AssertionError, match="guard=False"):
        play(service)
    assert not (tmp_path / "made").exists()
    play(service, guard=False)
    assert (tmp_path / "made").exists()


async def test_the_refusal_of_a_lifespan_names_it_too(tmp_path):
    @contextlib.asynccontextmanager
    async def lifespan():
        yield ACTIONS["a file"](tmp_path / "made")

    service = service_with(lambda placed: None, lifespan=lifespan)
    with pytest.raises(ConnectionError, match="guard=False"):
        await Harness(service).__aenter__()
    async with Harness(service, guard=False):
        assert (tmp_path / "made").exists()
