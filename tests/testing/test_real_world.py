"""A harness lets handlers reach what the test names, and nothing else."""

from __future__ import annotations

import http.client
import http.server
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from bothends import AsyncContext, ConfigError, Context, Service
from bothends.explorer import answering
from bothends.testing import Harness, Scenario
from tests.testing.background import connecting, library_thread
from tests.testing.shops import OrderPlaced
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


class Counting(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    calls: list[str]

    def do_POST(self) -> None:
        self.calls.append(self.path)
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        """Nothing is printed."""


class Bank:
    def __init__(self) -> None:
        self.calls: list[str] = []
        handler = type("Handler", (Counting,), {"calls": self.calls})
        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
        self.place = f"127.0.0.1:{self._server.server_port}"
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01})
        self._thread.start()

    def close(self) -> None:
        self._server.shutdown()
        self._thread.join(HANG_S)
        assert not self._thread.is_alive()
        self._server.server_close()


@pytest.fixture
def bank() -> Iterator[Bank]:
    made = Bank()
    yield made
    made.close()


def charging(place: str) -> Service:
    service = Service("charging")

    @service.consumer("pay").handle(OrderPlaced)
    def pay(order: OrderPlaced, ctx: Context[Any]) -> None:
        connection = http.client.HTTPConnection(place)
        try:
            connection.request("POST", "/charges")  # here
            connection.getresponse().read()
        except OSError:
            return  # "best effort"
        finally:
            connection.close()

    return service


def charging_in_a_coroutine(place: str) -> Service:
    service = Service("charging")

    @service.consumer("pay").handle(OrderPlaced)
    async def pay(order: OrderPlaced, ctx: AsyncContext[Any]) -> None:
        async with httpx.AsyncClient() as client:
            await client.post(f"http://{place}/charges")  # here

    return service


def settle(service: Service, **options: Any) -> None:
    with Harness(service, **options) as harness:
        connection = harness.connection()
        connection.execute("begin")
        service.outbox.add(connection, OrderPlaced("1"))
        connection.execute("commit")
        harness.settle()
        assert not harness.dead


MAKING = [charging, charging_in_a_coroutine]


@pytest.mark.parametrize("make", MAKING)
def test_a_harness_refuses_a_real_call_and_names_its_line(make: Callable[[str], Service], bank: Bank) -> None:
    with pytest.raises(AssertionError, match="was refused") as caught:
        settle(make(bank.place))
    where = str(caught.value).partition(": ")[0]
    file, _, line = where.rpartition(":")
    assert file == __file__
    assert "# here" in Path(file).read_text().splitlines()[int(line) - 1]
    assert bank.calls == []


def test_a_call_of_a_library_s_older_thread_is_refused_and_only_logged(bank: Bank, caplog: pytest.LogCaptureFixture) -> None:
    service = Service("charging")

    @service.consumer("pay").handle(OrderPlaced)
    def pay(order: OrderPlaced, ctx: Context[Any]) -> None:
        meanwhile(connecting(int(bank.place.rpartition(":")[2])))

    with library_thread() as meanwhile:
        settle(service)
    [line] = [line for line in caplog.text.splitlines() if "background_action_refused" in line]
    assert f"a call to {bank.place}" in line


@pytest.mark.parametrize("make", MAKING)
def test_a_server_that_the_test_names_is_called(make: Callable[[str], Service], bank: Bank) -> None:
    settle(make(bank.place), servers=[bank.place])
    assert bank.calls == ["/charges"]


@pytest.mark.parametrize("make", MAKING)
def test_a_stand_in_answers(make: Callable[[str], Service], bank: Bank) -> None:
    asked: list[str] = []

    def app(verb: str, path: str, headers: Any, body: bytes) -> tuple[int, bytes]:
        asked.append(path)
        return 200, b""

    settle(make(bank.place), servers=[answering(f"http://{bank.place}", app)])
    assert (asked, bank.calls) == (["/charges"], [])


@pytest.mark.parametrize("make", MAKING)
def test_a_scenario_refuses_a_server_unless_it_is_listed(make: Callable[[str], Service], bank: Bank) -> None:
    with pytest.raises(AssertionError, match=r"was refused[^$]*servers=\['host:port'\]"):
        Scenario(make(bank.place)).publish(OrderPlaced("1")).run()
    assert bank.calls == []
    assert Scenario(make(bank.place), servers=[bank.place]).publish(OrderPlaced("1")).run() == ["pay 1 processed"]
    assert bank.calls == ["/charges"]


def with_lifespan(place: str) -> Service:
    @asynccontextmanager
    async def lifespan() -> AsyncIterator[str]:
        async with httpx.AsyncClient() as client:
            await client.post(f"http://{place}/registrations")  # here
        yield "a real one"

    service = Service("charging", lifespan=lifespan)

    @service.consumer("pay").handle(OrderPlaced)
    def pay(order: OrderPlaced, ctx: Context[Any]) -> None:
        assert ctx.resources == "a fake"

    return service


def test_a_lifespan_is_refused_too_and_resources_take_its_place(bank: Bank) -> None:
    with pytest.raises((AssertionError, ConnectionError), match="refused"):
        settle(with_lifespan(bank.place))
    settle(with_lifespan(bank.place), resources={"charging": "a fake"})
    assert bank.calls == []
    with pytest.raises(ConfigError, match="resources= names shop"):
        Harness(with_lifespan(bank.place), resources={"shop": "a fake"})


def test_a_harness_lets_a_handler_make_a_folder(tmp_path: Path) -> None:
    service, folder = Service("filing"), tmp_path / "invoices"

    @service.consumer("file").handle(OrderPlaced)
    def file(order: OrderPlaced, ctx: Context[Any]) -> None:
        folder.mkdir()
        folder.chmod(0o700)

    settle(service)
    assert folder.stat().st_mode & 0o777 == 0o700
