"""What handlers do to the real world: while the explorer runs nothing leaves the process, and each attempt is reported."""

from __future__ import annotations

import asyncio
import contextlib
import io
import logging
import socket
import sqlite3
import subprocess
import threading
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryDirectory
from typing import Any

import aiosqlite
import confluent_kafka
import psycopg
import pytest

from bothends import AsyncContext, Context, Service
from bothends.explorer import Report, answering, explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted.events import ONE, Paid
from tests.testing.background import connecting, library_thread

pytestmark = pytest.mark.slow


class Server:
    """Counts who connects, and what is sent on the connection that is open from the start."""

    def __init__(self) -> None:
        self._listening = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listening.getsockname()[1]
        self.pooled = socket.create_connection(("127.0.0.1", self.port))
        self._accepted = self._listening.accept()[0]

    def heard(self) -> int:
        """Connections and bytes."""
        count = 0
        hearing: list[tuple[socket.socket, Callable[[], Any]]] = [
            (self._listening, self._listening.accept),
            (self._accepted, lambda: self._accepted.recv(9)),
        ]
        for one, hear in hearing:
            one.setblocking(False)
            try:
                hear()
                count += 1
            except BlockingIOError:
                continue
        return count

    def close(self) -> None:
        for one in (self.pooled, self._accepted, self._listening):
            one.close()


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server()
    yield made
    assert made.heard() == 0
    made.close()


def explored(handler: Callable[..., Any], **options: Any) -> Report:
    service = Service("real")
    service.consumer("act").handle(Paid)(handler)
    return explore(service, [ONE], **options)


def the_one(report: Report, cause: FindingCause, said: str) -> None:
    (finding,) = report.findings + report.unchecked
    assert finding in (report.findings if cause is FindingCause.LEFT_RUNNING else report.unchecked)
    assert (finding.cause, finding.consumer) == (cause, "real.act"), str(report)
    assert said in finding.story[0].text
    assert finding.where is not None
    assert finding.where.file == __file__
    assert "# here" in Path(__file__).read_text().splitlines()[finding.where.line - 1]


def test_a_connection_is_refused_and_found(server: Server) -> None:
    def action(paid: Paid, ctx: Context[Any]) -> None:
        try:
            socket.create_connection(("127.0.0.1", server.port))  # here
        except OSError:
            return  # fire and forget

    the_one(explored(action), FindingCause.REAL_CALL, f"a call to 127.0.0.1:{server.port}")


def test_a_send_on_a_connection_from_before_is_refused_and_found(server: Server) -> None:
    def action(paid: Paid, ctx: Context[Any]) -> None:
        server.pooled.sendall(b"charge")  # here

    the_one(explored(action), FindingCause.REAL_CALL, f"a call to 127.0.0.1:{server.port}")


def test_a_coroutine_s_connection_is_refused_and_found(server: Server) -> None:
    async def action(paid: Paid, ctx: AsyncContext[Any]) -> None:
        await asyncio.open_connection("127.0.0.1", server.port)  # here

    the_one(explored(action), FindingCause.REAL_CALL, f"a call to 127.0.0.1:{server.port}")


def test_a_thread_that_outlives_its_handler_is_found_and_does_nothing(server: Server) -> None:
    def post() -> None:
        with contextlib.suppress(OSError):
            urllib.request.urlopen(f"http://127.0.0.1:{server.port}/")

    def action(paid: Paid, ctx: Context[Any]) -> None:
        threading.Thread(target=post, name="post").start()

    report = explored(action)
    assert [(one.cause, one.where.function) for one in report.unchecked] == [(FindingCause.REAL_CALL, "post")]
    assert report.findings == ()
    report = explored(action, stand_ins=[answering(f"http://127.0.0.1:{server.port}", lambda *request: (200, b""))])
    assert [(one.cause, one.where.function) for one in report.findings] == [(FindingCause.LEFT_RUNNING, "action")], str(report)


@pytest.mark.parametrize("by_child", [False, True], ids=["itself", "a thread that it starts"])
def test_a_call_of_a_library_s_older_thread_is_refused_and_only_noted(server: Server, by_child: bool) -> None:
    def action(paid: Paid, ctx: Context[Any]) -> None:
        child = threading.Thread(target=connecting(server.port))
        meanwhile(*([child.start, child.join] if by_child else [connecting(server.port)]))

    with library_thread() as meanwhile:
        report = explored(action)
    assert report.ok, str(report)
    assert f"ran before the check began: a call to 127.0.0.1:{server.port}." in report.notes[-1]


@pytest.mark.parametrize("way", ["own thread", "older pool", "own code in an older thread"])
def test_a_call_that_the_handler_hands_to_another_thread_is_found(server: Server, way: str) -> None:
    def action(paid: Paid, ctx: Context[Any]) -> None:
        connect = connecting(server.port)
        if way == "own thread":
            (thread := threading.Thread(target=connect)).start()
            thread.join()
        elif way == "older pool":
            pool.submit(connect).result()
        else:
            meanwhile(lambda: connect())

    with library_thread() as meanwhile, ThreadPoolExecutor(1) as pool:
        pool.submit(len, "starts its thread").result()
        report = explored(action)
    assert ([one.cause for one in report.unchecked], report.findings) == ([FindingCause.REAL_CALL], ()), str(report)


def test_a_task_that_outlives_its_handler_is_found_and_does_nothing(server: Server) -> None:
    async def post() -> None:
        await asyncio.sleep(0.1)
        await asyncio.open_connection("127.0.0.1", server.port)

    kept = []

    async def action(paid: Paid, ctx: AsyncContext[Any]) -> None:
        kept.append(asyncio.create_task(post()))  # here

    the_one(explored(action), FindingCause.LEFT_RUNNING, "post")


def test_another_sqlite_database_is_refused_and_found(tmp_path: Path) -> None:
    with sqlite3.connect(tmp_path / "neighbour.db") as neighbour:
        neighbour.execute("create table stock (units integer)")

    def action(paid: Paid, ctx: Context[Any]) -> None:
        with sqlite3.connect(tmp_path / "neighbour.db") as other:  # here
            other.execute("insert into stock values (1)")

    the_one(explored(action), FindingCause.REAL_WRITE, "another SQLite database")
    assert neighbour.execute("select count(*) from stock").fetchone() == (0,)


def test_another_sqlite_database_of_a_coroutine_is_refused_and_found(tmp_path: Path) -> None:
    async def action(paid: Paid, ctx: AsyncContext[Any]) -> None:
        async with aiosqlite.connect(tmp_path / "neighbour.db"):
            raise AssertionError("connected")

    (finding,) = explored(action).unchecked
    assert finding.cause is FindingCause.REAL_WRITE
    assert not (tmp_path / "neighbour.db").exists()


def test_a_raw_file_and_a_process_are_refused_and_found(tmp_path: Path) -> None:
    def write(paid: Paid, ctx: Context[Any]) -> None:
        io.FileIO(tmp_path / "invoice.txt", "w")  # here

    def start(paid: Paid, ctx: Context[Any]) -> None:
        subprocess.run(["touch", str(tmp_path / "invoice.txt")])  # here

    the_one(explored(write), FindingCause.REAL_WRITE, "a change of the file")
    the_one(explored(start), FindingCause.REAL_WRITE, "another process (touch)")
    assert not list(tmp_path.iterdir())


def test_libpq_which_connects_in_c_is_refused_and_found(postgresql_url: str) -> None:
    """The explorer itself is on SQLite."""

    def action(paid: Paid, ctx: Context[Any]) -> None:
        psycopg.connect(postgresql_url)  # here

    the_one(explored(action, database="sqlite://"), FindingCause.REAL_CALL, "a connection to postgresql")


class Counting(confluent_kafka.Producer):  # type: ignore[misc]
    produced = 0

    def produce(self, *arguments: Any, **options: Any) -> None:
        self.produced += 1


producer: Any = None


@pytest.mark.parametrize("before", [False, True], ids=["made in the handler", "made at import"])
def test_librdkafka_which_connects_in_c_is_refused_and_found(
    before: bool, nowhere: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = Counting({"bootstrap.servers": nowhere, "log_level": 0}) if before else None
    monkeypatch.setitem(globals(), "producer", made)

    def action(paid: Paid, ctx: Context[Any]) -> None:
        own = confluent_kafka.Producer({"bootstrap.servers": nowhere}) if producer is None else producer  # here
        own.produce("shop.mails", b"paid")  # here

    the_one(explored(action), FindingCause.REAL_CALL, "own Kafka client")
    assert made is None or made.produced == 0


def test_what_was_open_before_is_listed(tmp_path: Path, server: Server) -> None:
    def action(paid: Paid, ctx: Context[Any]) -> None:
        pass

    log = logging.FileHandler(tmp_path / "log")
    other = sqlite3.connect(tmp_path / "other.db")
    other.execute("create table stock (units integer)")
    with (tmp_path / "ledger").open("w"), (tmp_path / "log").open():
        logging.getLogger("shop").addHandler(log)
        (note,) = explored(action).notes
    logging.getLogger("shop").removeHandler(log)
    log.close()
    other.close()
    listed = set(note.partition(": ")[2].split(", "))
    assert {f"{tmp_path}/ledger", f"{tmp_path}/other.db", f"127.0.0.1:{server.port}"} <= listed
    assert f"{tmp_path}/log" not in note


def test_what_stays_in_the_process_is_no_finding() -> None:
    sent = recorded(set[str](), name="mails")

    def action(paid: Paid, ctx: Context[Any]) -> None:
        with NamedTemporaryFile("w+") as file, TemporaryDirectory() as folder:
            file.write("draft")
            Path(folder, "page.txt").write_text("draft")
        with ThreadPoolExecutor(1) as pool:
            pool.submit(len, "draft").result()
        thread = threading.Thread(target=len, args=["draft"])
        thread.start()
        thread.join()
        sqlite3.connect(":memory:").execute("create table draft (no)").connection.close()
        assert not subprocess.list2cmdline([])
        assert sent is not None

    report = explored(action)
    assert report.ok, str(report)


def test_tasks_that_are_waited_for_are_no_finding() -> None:
    async def action(paid: Paid, ctx: AsyncContext[Any]) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(1))
        await asyncio.gather(asyncio.to_thread(len, "draft"), asyncio.sleep(1))

    report = explored(action)
    assert report.ok, str(report)
