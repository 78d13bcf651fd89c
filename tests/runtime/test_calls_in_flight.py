"""One real worker keeps many calls in flight on few connections and threads, also after it is killed amid them."""

from __future__ import annotations

import json
import math
import resource
import selectors
import socket
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import psutil
import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing.conformance.members import publish
from tests.cli.test_processes import Running
from tests.waiting import HANG_S, until, until_none_left

pytestmark = pytest.mark.slow

APP = """
import asyncio
from dataclasses import dataclass
from bothends import Service, event

@event("order.placed", key="account", topic="orders")
@dataclass(frozen=True)
class Ordered:
    account: int
    number: int

shop = Service("shop")

@shop.consumer("charge", owner="team", concurrency={calls}, timeout_s=3600).handle(Ordered, effects=True)
async def charge(order: Ordered, ctx) -> None:
    async def call(key):
        reader, writer = await asyncio.open_connection("127.0.0.1", {port})
        try:
            writer.write(f"{{key}} {{order.account}} {{order.number}}\\n".encode())
            await asyncio.sleep({call_s})
            writer.write(b"!")
            return int(await reader.readline())
        finally:
            writer.close()

    receipt = await ctx.once("charge", call, result=int, if_unknown="repeat")
    connection = await ctx.begin()
    await connection.execute(
        "insert into paid (account, number, receipt) values (%s, %s, %s)", [order.account, order.number, receipt]
    )
"""
CONNECTIONS_MAX, THREADS_MAX = 16, 30
ORDERS = 3
"""Of each account."""


class Gateway:
    """Charges once for each idempotency key, when the call comes. Answers when the caller sends "!" to say that the call has
    lasted long enough, as long as it has ``answers`` left. It works only within ``serve``."""

    def __init__(self) -> None:
        self.answers: float = 0
        self.charges: dict[str, tuple[int, int, int]] = {}
        """Account, number and receipt by key, in the order of their first calls."""
        self.calls: list[tuple[int, int]] = []
        self.waiting: dict[socket.socket, int] = {}
        """The calls whose caller lives and has no answer, each with its receipt."""
        self._due: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=4096)
        self.port = self._listener.getsockname()[1]
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listener, selectors.EVENT_READ)

    def serve(self) -> None:
        timeout_s = 0.05
        while ready := self._selector.select(timeout_s):
            timeout_s = 0.0
            for one, _ in ready:
                if one.fileobj is self._listener:
                    self._selector.register(self._listener.accept()[0], selectors.EVENT_READ)
                else:
                    self._read(one.fileobj)
        for caller, receipt in list(self.waiting.items()):
            if self.answers > 0 and caller in self._due:
                self.answers -= 1
                caller.sendall(b"%d\n" % receipt)
                self._hang_up(caller)

    def _read(self, caller: socket.socket) -> None:
        if not (line := caller.recv(1000)):
            self._hang_up(caller)
            return
        if line.endswith(b"!"):
            self._due.add(caller)
        if line == b"!":
            return
        key, *order = line.removesuffix(b"!").decode().split()
        account, number = map(int, order)
        self.calls.append((account, number))
        *_, receipt = self.charges.setdefault(key, (account, number, len(self.charges)))
        self.waiting[caller] = receipt

    def _hang_up(self, caller: socket.socket) -> None:
        self.waiting.pop(caller, None)
        self._due.discard(caller)
        self._selector.unregister(caller)
        caller.close()

    def close(self) -> None:
        for one in list(self._selector.get_map().values()):
            one.fileobj.close()
        self._selector.close()


class Shop:
    """``bothends work`` with a backlog. Whenever the test waits, it counts the worker's connections and threads."""

    def __init__(self, stack: ExitStack, folder: Path, url: str, calls: int, call_s: float) -> None:
        self.gateway = stack.enter_context(closing(Gateway()))
        self.connections = self.threads = 0
        """The most so far."""
        self._killed: list[int] = []
        """The sessions of killed workers, which the server may list for a moment longer."""
        (folder / "shop.py").write_text(APP.format(calls=calls, call_s=call_s, port=self.gateway.port))
        (folder / "bothends.toml").write_text(f'app = "shop"\ndatabase_url = "{url}"\nbroker_url = "{url}"\n')
        apply(open_store(url))
        assert Running(folder, "topics", "create").process.wait(HANG_S) == 0
        with closing(open_broker(url)) as broker:
            publish(broker, [_order(account, number) for account in range(calls) for number in range(ORDERS)])
        self._database = stack.enter_context(psycopg.connect(url, autocommit=True))
        self._database.execute("create table paid (seq bigserial, account int, number int, receipt int)")
        until(lambda: not self._sessions())
        self.worker = Running(folder, "work", BOTHENDS_LOG_COUNTS_S="60")
        stack.callback(self.worker.process.wait, HANG_S)
        stack.callback(self.worker.process.kill)

    def _sessions(self) -> list[int]:
        found = self._database.execute(
            "select pid from pg_stat_activity where datname = current_database() and backend_type = 'client backend' "
            "and pid <> pg_backend_pid() and pid <> all(%s)",
            [self._killed],
        )
        return [pid for (pid,) in found]

    def _children(self) -> list[psutil.Process]:
        return psutil.Process(self.worker.process.pid).children()

    def _look(self) -> None:
        self.gateway.serve()
        self.connections = max(self.connections, len(self._sessions()))
        for child in self._children():
            try:
                self.threads = max(self.threads, child.num_threads())
            except psutil.NoSuchProcess:
                continue

    def until(self, what: Callable[[], object]) -> None:
        def said() -> str:
            return f"{len(self.gateway.waiting)} calls wait\n{self.worker.log.read_text()[-4000:]}"

        until(what, meanwhile=self._look, said=said)

    def until_calls_wait(self, count: int) -> None:
        until_none_left(lambda: max(0, count - len(self.gateway.waiting)), wait=self.until)

    def kill(self) -> None:
        """Sends SIGKILL to the worker, and waits until its calls have ended. Its supervisor starts another."""
        [child] = self._children()
        calls = set(self.gateway.waiting)
        self._killed += self._sessions()
        child.kill()
        self.until(lambda: calls.isdisjoint(self.gateway.waiting))

    def paid(self) -> list[tuple[int, int, int]]:
        return self._database.execute("select account, number, receipt from paid order by seq").fetchall()

    def count(self, table: str) -> int:
        [(count,)] = self._database.execute(f"select count(*) from {table}")
        return count


def _order(account: int, number: int) -> Outgoing:
    headers = {"specversion": "1.0", "source": "test", "type": "order.placed", "id": f"{account}-{number}"}
    body = json.dumps({"account": account, "number": number}).encode()
    return Outgoing("orders", b"%d" % account, body, [(f"ce_{name}", value.encode()) for name, value in headers.items()])


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    """Also allows a socket for each call, here and in the worker."""
    soft, hard = before = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as made:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4096), hard))
        made.callback(resource.setrlimit, resource.RLIMIT_NOFILE, before)
        yield made


@pytest.mark.alone
@pytest.mark.parametrize(("calls", "call_s"), [pytest.param(100, 0.1, id="short"), pytest.param(1000, 5.0, id="a thousand")])
def test_all_calls_wait_at_once_and_each_effect_happens_once_under_kills(
    stack: ExitStack, tmp_path: Path, pg_database: str, calls: int, call_s: float
) -> None:
    """The gateway answers nothing while the test waits for all calls, so a worker that runs fewer at a time never gets on."""
    shop = Shop(stack, tmp_path, pg_database, calls, call_s)
    gateway = shop.gateway
    shop.until_calls_wait(calls)
    shop.kill()
    shop.until_calls_wait(calls)
    assert len(gateway.waiting) == calls

    gateway.answers = calls // 2
    shop.until(lambda: shop.count("paid") >= calls // 10)
    gateway.answers = 0
    shop.kill()  # amid calls, stored results and transactions
    shop.until_calls_wait(calls // 2)

    gateway.answers = math.inf
    until_none_left(lambda: max(0, calls * ORDERS - shop.count("paid")), wait=shop.until)
    shop.worker.stop()

    paid = shop.paid()
    assert sorted(paid) == sorted(gateway.charges.values()), "each order has one charge, and one row with its receipt"
    assert _by_account(paid) == _by_account(gateway.charges.values()) == {one: list(range(ORDERS)) for one in range(calls)}
    assert all(numbers == sorted(numbers) for numbers in _by_account(gateway.calls).values())
    assert shop.count("bothends.dead_letters") == 0
    print(f"connections: {shop.connections}, threads: {shop.threads}")
    assert 0 < shop.connections <= CONNECTIONS_MAX
    assert 0 < shop.threads <= THREADS_MAX


def _by_account(orders: Iterable[tuple[int, ...]]) -> dict[int, list[int]]:
    numbers = defaultdict(list)
    for account, number, *_ in orders:
        numbers[account].append(number)
    return numbers
