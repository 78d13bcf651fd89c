"""The proxies, with real sockets; Kafka's clients through them in test_kafka_addresses."""

import socket
import threading
from collections.abc import Iterator
from contextlib import closing, suppress

import pytest

from bothends.demo.deployment import address_of, moved
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


class Echo:
    """Sends back what it gets, in upper case; after ``end`` it closes. ``heard`` has what is answered."""

    def __init__(self) -> None:
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.address = TcpAddress(*self._socket.getsockname())
        self.connections: list[socket.socket] = []
        self.heard: list[bytes] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            self.connections.append(connection)
            threading.Thread(target=self._serve, args=(connection,), daemon=True).start()

    def _serve(self, connection: socket.socket) -> None:
        with connection, suppress(OSError):
            while data := connection.recv(65536):
                connection.sendall(data.upper())
                if data == b"end":
                    connection.shutdown(socket.SHUT_RDWR)
                self.heard.append(data)

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()


@pytest.fixture
def echo() -> Iterator[Echo]:
    server = Echo()
    yield server
    server.close()


@pytest.fixture
def proxies(echo: Echo) -> Iterator[ProxyProcessController]:
    one = ProxyProcessController({"database": echo.address, "other": echo.address})
    yield one
    one.close()


def say(to: TcpAddress, text: bytes) -> bytes:
    with socket.create_connection(to, HANG_S) as connection:
        return exchange(connection, text)


def exchange(connection: socket.socket, text: bytes) -> bytes:
    connection.sendall(text)
    heard = b""
    while len(heard) < len(text) and (part := connection.recv(65536)):
        heard += part
    return heard


def is_silent(connection: socket.socket, proxies: ProxyProcessController) -> bool:
    """One loop serves all proxies. When a new connection has its answer, that loop has seen all that was sent before."""
    assert say(proxies.addresses["other"], b"after") == b"AFTER"
    connection.setblocking(False)
    try:
        connection.recv(1)
    except BlockingIOError:
        return True
    finally:
        connection.settimeout(HANG_S)
    return False


def is_broken(connection: socket.socket) -> bool:
    """A reset, or an end of file."""
    try:
        connection.sendall(b"b")
        return connection.recv(10) == b""
    except ConnectionError:
        return True


def test_bytes_pass_both_ways(proxies: ProxyProcessController) -> None:
    assert say(proxies.addresses["database"], b"hello") == b"HELLO"


def test_much_passes_without_being_kept(proxies: ProxyProcessController) -> None:
    text = b"abcdefgh" * 500_000
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        sender = threading.Thread(target=connection.sendall, args=(text,))
        sender.start()
        heard = 0
        while heard < len(text) and (part := connection.recv(65536)):
            assert part.isupper()
            heard += len(part)
        sender.join(HANG_S)
        assert not sender.is_alive()
    assert heard == len(text)


def test_a_cut_breaks_and_refuses_and_leaves_others_alone(proxies: ProxyProcessController) -> None:
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        assert exchange(connection, b"a") == b"A"
        proxies.cut("database")
        assert is_broken(connection)
    with pytest.raises(ConnectionRefusedError):
        say(proxies.addresses["database"], b"c")
    assert say(proxies.addresses["other"], b"d") == b"D"
    proxies.cut("database")  # twice is once
    proxies.restore("database")
    assert say(proxies.addresses["database"], b"e") == b"E"


def test_a_cut_keeps_the_port(proxies: ProxyProcessController) -> None:
    proxies.cut("database")
    with socket.socket() as another, pytest.raises(OSError, match="in use"):
        another.bind(proxies.addresses["database"])


def test_a_drop_resets_and_lets_in_again(proxies: ProxyProcessController) -> None:
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        assert exchange(connection, b"a") == b"A"
        proxies.drop("database")
        assert is_broken(connection)
    assert say(proxies.addresses["database"], b"b") == b"B"


def test_a_turn_resets_and_leads_there_from_now_on(proxies: ProxyProcessController, echo: Echo) -> None:
    other = Echo()
    try:
        with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
            assert exchange(connection, b"a") == b"A"
            proxies.turn("database", other.address)
            assert is_broken(connection)
        proxies.cut("database")
        proxies.restore("database")
        assert say(proxies.addresses["database"], b"moved") == b"MOVED"
        until(lambda: b"moved" in other.heard)
        assert b"moved" not in echo.heard
    finally:
        other.close()


def test_delayed_bytes_come_late_whole_and_in_order(proxies: ProxyProcessController, echo: Echo) -> None:
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        assert exchange(connection, b"a") == b"A"
        proxies.delay("database", 3600)
        connection.sendall(b"there")
        echo.connections[0].sendall(b"back")
        assert is_silent(connection, proxies)
        assert b"there" not in echo.heard
    proxies.restore("database")
    text = b"".join(b"%06d;" % n for n in range(100_000))
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        assert exchange(connection, b"a") == b"A"
        proxies.delay("database", 0.05)
        sender = threading.Thread(target=connection.sendall, args=(text,))
        sender.start()
        heard = connection.recv(1)
        proxies.restore("database")  # what is on its way is not overtaken by what comes now
        while len(heard) < len(text) and (part := connection.recv(65536)):
            heard += part
        sender.join(HANG_S)
        assert not sender.is_alive()
    assert heard == text.upper()


def test_a_delayed_end_comes_after_what_was_sent_before_it(proxies: ProxyProcessController) -> None:
    proxies.delay("database", 0.05)
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        connection.sendall(b"end")
        heard = b""
        while part := connection.recv(100):
            heard += part
    assert heard == b"END"


def test_silent_answers_are_lost_and_their_connection_is_reset_at_the_end(proxies: ProxyProcessController, echo: Echo) -> None:
    with (
        socket.create_connection(proxies.addresses["database"], HANG_S) as robbed,
        socket.create_connection(proxies.addresses["database"], HANG_S) as idle,
    ):
        assert exchange(robbed, b"a") == b"A"
        assert exchange(idle, b"a") == b"A"
        proxies.silence("database", "answers")
        robbed.sendall(b"does it arrive?")
        until(lambda: b"does it arrive?" in echo.heard)
        assert is_silent(robbed, proxies)
        proxies.restore("database")
        assert is_broken(robbed)
        assert exchange(idle, b"b") == b"B"


def test_silent_requests_do_not_arrive(proxies: ProxyProcessController, echo: Echo) -> None:
    proxies.silence("database", "requests")
    with socket.create_connection(proxies.addresses["database"], HANG_S) as robbed:
        robbed.sendall(b"lost")
        assert is_silent(robbed, proxies)
        proxies.restore("database")
        assert is_broken(robbed)
    assert say(proxies.addresses["database"], b"c") == b"C"
    assert b"lost" not in echo.heard


def test_silence_hides_that_the_other_side_has_ended(proxies: ProxyProcessController, echo: Echo) -> None:
    with socket.create_connection(proxies.addresses["database"], HANG_S) as connection:
        assert exchange(connection, b"a") == b"A"
        proxies.silence("database", "answers")
        connection.sendall(b"end")
        until(lambda: b"end" in echo.heard)
        assert is_silent(connection, proxies)
        proxies.restore("database")
        assert is_broken(connection)


def test_a_server_that_is_not_there_shows_as_a_closed_connection() -> None:
    with (
        reserved_port() as nobody,
        closing(ProxyProcessController({"database": TcpAddress("127.0.0.1", nobody)})) as proxies,
        suppress(ConnectionResetError),
        socket.create_connection(proxies.addresses["database"], HANG_S) as connection,
    ):
        assert connection.recv(1) == b""


def test_an_unknown_name_is_an_error(proxies: ProxyProcessController) -> None:
    with pytest.raises(OSError, match="unknown"):
        proxies.cut("broker")


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("postgresql://a:b@db.example:5433/x?sslmode=require", TcpAddress("db.example", 5433)),
        ("postgresql://db.example/x", TcpAddress("db.example", 5432)),
        ("kafka://127.0.0.1:19092", TcpAddress("127.0.0.1", 19092)),
        ("kafka://a:1,b:2", None),
        ("postgresql:///x?host=/run/postgresql", None),
        ("sqlite:////tmp/x.db", None),
    ],
)
def test_one_server_can_be_cut_off(url: str, address: TcpAddress | None) -> None:
    assert address_of(url) == address


def test_a_moved_url_keeps_everything_else() -> None:
    to = TcpAddress("127.0.0.1", 4000)
    assert moved("postgresql://a:p%40b@db.example:5433/x?sslmode=require", to) == (
        "postgresql://a:p%40b@127.0.0.1:4000/x?sslmode=require"
    )
    assert moved("kafka://127.0.0.1:19092?security.protocol=plaintext", to) == (
        "kafka://127.0.0.1:4000?security.protocol=plaintext"
    )
