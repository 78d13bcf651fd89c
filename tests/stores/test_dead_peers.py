"""Both ends of a PostgreSQL connection notice a peer that has vanished, and neither cuts off one that is only slow."""

import asyncio
import ctypes
import select
import socket
import struct
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends.stores import open_store
from bothends.stores.postgresql import tcp
from bothends.stores.postgresql.dialect import POSTGRESQL
from bothends.stores.postgresql.log_tables import BrokerDatabaseConnection
from bothends.stores.postgresql.pooler import RESET_ALL
from bothends.stores.postgresql.wal.pgoutput import PgOutputDecoder
from bothends.stores.steps import Sql
from tests.platforms.test_proxies import DIRECT, Proxy
from tests.suite.pgbouncer import on_each_session
from tests.waiting import HANG_S, until

SO_ATTACH_FILTER = 26
OPTIONS = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT, socket.TCP_USER_TIMEOUT)
SERVER = "select " + ", ".join(
    f"current_setting('tcp_{name}')::int"
    for name in ("keepalives_idle", "keepalives_interval", "keepalives_count", "user_timeout")
)
WATCHED = (20, 5, 6, 50_000)
LARGE_WRITE = Sql("insert into files values (:body)", {"body": b"x" * 16_000_000})
KINDS = ["plain", "relay", "handler", "async", "async handler"]


class Client:
    """A connection of one kind with the thread that owns it. It is used alike whether it is asynchronous or not."""

    def __init__(self, url: str, kind: str = "plain") -> None:
        store = open_store(url)
        self._thread, self._loop = ThreadPoolExecutor(1), asyncio.new_event_loop()
        is_async = "async" in kind
        factory = store.guard_class(is_async=is_async) if "handler" in kind else None
        factory = store.relay.connection_factory if kind == "relay" else factory
        self.connection = self.begin(partial(store.connect_async if is_async else store.connect, factory=factory)).result(
            HANG_S
        )
        self.pgconn = self.begin(lambda: self.connection.driver.pgconn).result(HANG_S)
        self.socket = socket.fromfd(self.pgconn.socket, socket.AF_INET, socket.SOCK_STREAM)

    def begin(self, call: Callable[[], Any]) -> Future[Any]:
        def run() -> Any:
            return self._loop.run_until_complete(called) if asyncio.iscoroutine(called := call()) else called

        return self._thread.submit(run)

    def send(self, statement: Sql) -> Future[Any]:
        return self.begin(lambda: self.connection.execute(statement))

    def execute(self, statement: Sql) -> Any:
        return self.send(statement).result(HANG_S)

    def lose_all_answers(self) -> None:
        """Makes the kernel drop each packet that arrives for this socket, as if the server's host had vanished."""
        return_zero = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))
        self.socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(return_zero)))

    def blocked_for_ms(self) -> int:
        """Returns for how long the server has taken none of the data that waits to be sent."""
        since_ms, unsent = struct.unpack("44xI96xI", self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 148))
        return since_ms if unsent else 0

    def close(self) -> None:
        if not self.pgconn.status:  # ends a wait that a failed test has left behind
            self.socket.shutdown(socket.SHUT_RDWR)
        self.begin(lambda: self.connection.close()).result(HANG_S)
        self._thread.shutdown()
        self.socket.close()
        self._loop.close()


@pytest.fixture
def opened() -> Iterator[Callable[..., Client]]:
    with ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(closing(Client(*arguments)))


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets the timeout expire as soon as it applies."""
    monkeypatch.setitem(tcp.TCP_DEFAULTS, "tcp_user_timeout", 300)
    monkeypatch.setattr(tcp, "_UNANSWERED_MIN", 2)
    monkeypatch.setattr(tcp, "_PROBE_PAUSE_MS", 1_000)
    monkeypatch.setattr("bothends.stores.postgresql.connection._WATCH_AFTER_S", 0)


def options_of(pgconn: Any) -> tuple[int, ...]:
    with socket.fromfd(pgconn.socket, socket.AF_INET, socket.SOCK_STREAM) as own:
        assert own.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        return tuple(own.getsockopt(socket.IPPROTO_TCP, option) for option in OPTIONS)


def silent_for_ms(pgconn: Any) -> int:
    """Returns for how long no data has arrived, if some is waiting to be read."""
    with socket.fromfd(pgconn.socket, socket.AF_INET, socket.SOCK_STREAM) as own:
        [since_ms] = struct.unpack("52xI", own.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 56))
        return since_ms if select.select([own], [], [], 0)[0] else 0


def with_query(url: str, query: str) -> str:
    return f"{url}{'&' if '?' in url else '?'}{query}"


# The client


def test_every_kind_of_connection_has_the_default(postgresql_url: str, opened: Callable[..., Client]) -> None:
    store = open_store(postgresql_url)
    assert {options_of(opened(postgresql_url, kind).pgconn) for kind in KINDS} == {(4, 1, 6, 0)}
    with closing(store.connect_groups()) as groups:
        assert options_of(groups.driver.pgconn) == (4, 1, 6, 0)
    with closing(store.replicate(name="test")) as log, closing(BrokerDatabaseConnection(postgresql_url)) as broker:
        assert options_of(log._connection) == options_of(broker._pgconn) == (4, 1, 6, 10_000)


def test_values_of_the_url_and_of_a_service_file_win_one_by_one(
    postgresql_url: str, opened: Callable[..., Client], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "services").write_text("[shop]\nkeepalives_count=9\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    url = with_query(postgresql_url, "service=shop&keepalives_idle=77&tcp_user_timeout=88000")
    client = opened(url)
    tcp.watch_silent_server(client.pgconn)
    with closing(open_store(url).replicate(name="test")) as log:
        assert options_of(client.pgconn) == options_of(log._connection) == (77, 1, 9, 88_000)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("kind", KINDS)
def test_a_statement_for_a_vanished_server_fails(postgresql_url: str, opened: Callable[..., Client], kind: str) -> None:
    client = opened(postgresql_url, kind)
    client.lose_all_answers()
    assert "timed out" in str(client.send(Sql("select 1")).exception(HANG_S))


@pytest.mark.slow
@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("vanishes", [False, True], ids=["stays", "vanishes"])
def test_a_large_write_waits_for_a_lock_as_long_as_the_server_is_there(
    pg_database: str, opened: Callable[..., Client], vanishes: bool
) -> None:
    client = opened(pg_database, "handler")
    client.execute(Sql("create table files (body bytea)"))
    with psycopg.connect(pg_database) as holder:
        holder.execute("lock table files")
        writing = client.send(LARGE_WRITE)
        until(lambda: writing.done() or client.blocked_for_ms() > 1_000)
        assert not writing.done(), "the write was cut off"
        if vanishes:
            client.lose_all_answers()
            assert isinstance(writing.exception(HANG_S), psycopg.OperationalError)
    assert vanishes or writing.result(HANG_S).tag == "INSERT 0 1"


@pytest.mark.needs("pgbouncer")
@pytest.mark.usefixtures("impatient")
def test_a_large_write_waits_for_a_loaded_pooler(
    pg_database: str, opened: Callable[..., Client], pooled: Callable[..., str]
) -> None:
    client = opened(url := pooled(pg_database, size=1), "async")
    client.execute(Sql("create table files (body bytea)"))
    with psycopg.connect(url) as holder:
        holder.execute("select 1")
        writing = client.send(LARGE_WRITE)
        until(lambda: writing.done() or client.blocked_for_ms() > 1_000)
    assert writing.result(HANG_S).tag == "INSERT 0 1"


def test_connecting_works_in_a_test_suite_that_forbids_sockets(postgresql_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Plugins such as pytest-socket replace ``socket.socket``. That does not affect libpq, so such suites use PostgreSQL."""

    def forbidden(*_: Any, **__: Any) -> None:
        raise RuntimeError("a test tried to use socket.socket")

    with monkeypatch.context() as patch:
        patch.setattr(socket, "socket", forbidden)
        connection = open_store(postgresql_url).connect()
    with closing(connection):
        assert options_of(connection.driver.pgconn) == (4, 1, 6, 0)


def test_a_unix_socket_needs_no_options() -> None:
    class Unix:
        info = ()

    near, far = socket.socketpair()
    with near, far:
        Unix.socket = near.fileno()
        tcp.apply_tcp_defaults(Unix, never_waits_long=True)
        tcp.watch_silent_server(Unix)
        near.sendall(b"open")
        assert far.recv(4) == b"open"


@pytest.mark.parametrize("hosts", ["localhost:{port}", "%2Fno%2Fsocket:1,localhost:{port}"], ids=["one", "several"])
async def test_connecting_by_name_needs_no_thread_of_the_default_executor(postgresql_url: str, hosts: str) -> None:
    class Full(ThreadPoolExecutor):
        def submit(self, *_: Any) -> Any:
            raise AssertionError("the default executor was used")

    asyncio.get_running_loop().set_default_executor(Full())
    address = urlsplit(postgresql_url)
    url = address._replace(netloc=f"{address.netloc.rpartition('@')[0]}@{hosts.format(port=address.port or 5432)}").geturl()
    connection = await open_store(url).connect_async()
    assert connection.driver.info.host == "localhost"
    await connection.close()


# The server


@pytest.mark.parametrize("kind", ["plain", "handler", "async handler"])
def test_the_server_watches_a_session_also_after_a_reset(postgresql_url: str, opened: Callable[..., Client], kind: str) -> None:
    client = opened(postgresql_url, kind)
    assert client.execute(Sql(SERVER)).rows == [WATCHED]
    client.execute(RESET_ALL)
    assert client.execute(Sql(SERVER)).rows == [WATCHED]


def test_the_server_watches_a_replication_connection(pg_database: str) -> None:
    with closing(open_store(pg_database).replicate(name="test")) as log:
        log.create(f"watched_{log._connection.backend_pid}", keeps=False)
        until(log.answer)
        log.send(SERVER)
        assert until(log.answer) == [tuple(map(str, WATCHED))]


@pytest.mark.slow
def test_a_relay_may_leave_its_replication_stream_unread(pg_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A relay reads no events while its broker is down. The server must not take that for a vanished host."""
    monkeypatch.setattr("bothends.stores.postgresql.wal.replication.SENDER_TIMEOUT", "0")
    for name in tcp._SERVER_KEEPALIVES:
        monkeypatch.setitem(tcp._SERVER_KEEPALIVES, name, 1)  # the timeout is then two seconds
    with closing(open_store(pg_database).replicate(name="test")) as log, psycopg.connect(pg_database, autocommit=True) as admin:
        admin.execute("create publication unread")
        pid = log._connection.backend_pid
        log.create(slot := f"unread_{pid}", keeps=False)
        until(log.answer)
        log.start(slot, 0, "unread", PgOutputDecoder("unread", messages=True, covers=None))
        until(lambda: log.answer() is not None)
        admin.execute("select pg_logical_emit_message(true, 'unread', repeat('x', 16000000))")

        def is_cut_off() -> bool:
            return not admin.execute("select from pg_stat_activity where pid = %s", [pid]).rowcount

        until(lambda: is_cut_off() or silent_for_ms(log._connection) > 4_000)
        assert not is_cut_off()


def test_shorter_settings_of_the_server_and_those_of_the_url_stay(pg_database: str, opened: Callable[..., Client]) -> None:
    admin = opened(pg_database)
    for setting in ("tcp_keepalives_idle = 3", "tcp_keepalives_count = 50"):
        admin.execute(Sql(f"alter database {admin.pgconn.db.decode()} set {setting}"))
    assert opened(pg_database).execute(Sql(SERVER)).rows == [(3, 5, 6, 33_000)]
    patient = opened(with_query(pg_database, "options=-c%20tcp_keepalives_interval%3D100"))
    assert patient.execute(Sql(SERVER)).rows == [(3, 100, 6, 603_000)]


def test_a_handler_may_read_as_slowly_as_it_likes(postgresql_url: str, opened: Callable[..., Client]) -> None:
    client = opened(postgresql_url, "handler")
    for _ in range(7):  # psycopg prepares a statement that recurs
        for statement in POSTGRESQL.begin_reading:
            client.execute(statement)
        assert client.execute(Sql(SERVER)).rows == [(20, 5, 6, 0)]
        client.execute(Sql("commit"))
    assert client.execute(Sql(SERVER)).rows == [WATCHED]


@pytest.mark.needs("pgbouncer")
def test_no_setting_stays_with_a_poolers_session(
    pg_database: str, opened: Callable[..., Client], pooled: Callable[..., str]
) -> None:
    url = pooled(pg_database, size=1)
    before = on_each_session(url, 1, SERVER)
    opened(url, "handler").execute(RESET_ALL)
    assert on_each_session(url, 1, SERVER) == before != [WATCHED]


def test_the_server_watches_a_session_that_is_declared_direct(pg_database: str) -> None:
    with closing(Proxy(pg_database)) as proxy, closing(Client(with_query(proxy.url, DIRECT))) as client:
        assert client.execute(Sql(SERVER)).rows == [WATCHED]
