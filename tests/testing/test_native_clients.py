"""The explorer refuses clients that connect in C. Tests with a harness rely on using them. Each is aimed at a server of the
test's own."""

import asyncio
import contextlib
import multiprocessing
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import resource_tracker
from types import ModuleType, SimpleNamespace
from urllib.parse import urlsplit

import grpc
import psycopg2
import pycurl
import pytest

from bothends import Service
from bothends.explorer import explore
from tests.explorer.folders import Folder
from tests.testing.shops import OrderPlaced
from tests.testing.test_real_world import Bank, settle
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


@pytest.fixture
def web():
    with contextlib.closing(Bank()) as made:
        yield made


@pytest.fixture
def rpc():
    calls = []
    method = grpc.unary_unary_rpc_method_handler(lambda request, _: calls.append(request) or b"")
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("Bank", {"Charge": method})])
        place = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        yield SimpleNamespace(place=place, calls=calls)
        server.stop(None).wait(HANG_S)


def posting(place):
    curl = pycurl.Curl()
    curl.setopt(pycurl.URL, f"http://{place}/charges")
    curl.setopt(pycurl.POSTFIELDS, "")
    curl.setopt(pycurl.PROXY, "")
    return curl


@contextlib.contextmanager
def new_curl(place):
    def call():
        with contextlib.closing(posting(place)) as curl:
            curl.perform_rb()

    yield call


@contextlib.contextmanager
def old_curl(place):
    with contextlib.closing(posting(place)) as curl:
        yield lambda: curl.perform()


@contextlib.contextmanager
def many_curls(place):
    def call():
        with contextlib.closing(posting(place)) as curl, contextlib.closing(pycurl.CurlMulti()) as multi:
            multi.add_handle(curl)
            while multi.perform()[1]:
                multi.select(0.01)

    yield call


@contextlib.contextmanager
def old_channel(place):
    with grpc.insecure_channel(place, [("grpc.enable_http_proxy", 0)]) as channel:
        charge = channel.unary_unary("/Bank/Charge")
        yield lambda: charge(b"", timeout=HANG_S)


@contextlib.contextmanager
def channel_of_coroutines(place):
    async def call():
        async with grpc.aio.insecure_channel(place, [("grpc.enable_http_proxy", 0)]) as channel:
            await channel.unary_unary("/Bank/Charge")(b"", timeout=HANG_S)

    yield lambda: asyncio.run(call())


def calling(call):
    service = Service("charging")

    @service.consumer("pay").handle(OrderPlaced)
    def pay(order: OrderPlaced) -> None:
        with contextlib.suppress(OSError):
            call()

    return service


def explored(call):
    return str(explore(calling(call), [OrderPlaced("1")]))


@pytest.mark.parametrize(
    ("kind", "client"),
    [("web", new_curl), ("web", old_curl), ("web", many_curls), ("rpc", old_channel), ("rpc", channel_of_coroutines)],
)
def test_the_explorer_refuses_a_native_client_and_a_harness_does_not(request, kind, client):
    server = request.getfixturevalue(kind)
    with client(server.place) as call:
        assert f"a call to {server.place} with {'pycurl' if kind == 'web' else 'grpc'}" in explored(call)
        assert not server.calls
        settle(calling(call))
    assert len(server.calls) == 1


def test_the_explorer_refuses_psycopg2_and_a_harness_does_not(postgresql_url):
    opened = []

    def call():
        opened.append(psycopg2.connect(postgresql_url).close())

    assert ("with psycopg2" in explored(call), opened) == (True, [])
    settle(calling(call))
    assert opened == [None]


@pytest.mark.parametrize(
    ("module", "kind", "method", "library"),
    [
        ("curl_cffi.curl", "Curl", "perform", "curl_cffi"),
        ("curl_cffi.aio", "AsyncCurl", "add_handle", "curl_cffi"),
        ("zmq", "Socket", "send", "pyzmq"),
        ("uvloop", "Loop", "create_connection", "uvloop"),
    ],
)
def test_the_explorer_refuses_a_method_that_it_knows_by_name(monkeypatch, module, kind, method, library):
    """The tests do not install these libraries, so a class of that name stands in."""
    called = []
    client = type(kind, (), {method: lambda _: called.append(method)})
    monkeypatch.setitem(sys.modules, module, ModuleType(module))
    setattr(sys.modules[module], kind, client)
    assert (f"a call with {library}" in explored(lambda: getattr(client(), method)()), called) == (True, [])
    getattr(client(), method)()
    assert called == [method]


def test_the_explorer_refuses_a_driver_in_python_on_the_port_of_the_scratch_database(postgresql_url):
    server = urlsplit(postgresql_url)
    service = calling(lambda: socket.create_connection((server.hostname, server.port)).close())
    report = explore(service, [OrderPlaced("1")], database=postgresql_url, budget=3)
    assert [reason.story[-1].text for reason in report.unchecked] == [f"a call to {server.hostname}:{server.port}"]


def test_the_explorer_refuses_a_datagram_that_has_its_address_in_sendmsg():
    with socket.socket(type=socket.SOCK_DGRAM) as mock:
        mock.bind(("127.0.0.1", 0))
        place = mock.getsockname()
        assert f"a call to 127.0.0.1:{place[1]}" in explored(lambda: mock.sendmsg([b"x"], [], 0, place))


def test_the_explorer_refuses_a_spawned_process_and_a_harness_does_not():
    ended = []

    def call():
        process = multiprocessing.get_context("spawn").Process(target=int)
        process.start()
        process.join(HANG_S)
        ended.append(process.exitcode)

    assert ("another process (multiprocessing)" in explored(call), ended) == (True, [])
    try:
        settle(calling(call))
    finally:
        resource_tracker._resource_tracker._stop()  # a process that would stay until Python ends
    assert ended == [0]


@pytest.mark.parametrize("imports", ["import pycurl\ndef page():", "def page():\n    import pycurl"], ids=["early", "late"])
def test_the_check_sends_no_webhook_and_says_so(web, tmp_path, imports):
    folder = Folder(tmp_path)
    folder.write(
        "hooks.py",
        f"""{imports}
    curl = pycurl.Curl()
    curl.setopt(pycurl.URL, "http://{web.place}/page")
    curl.setopt(pycurl.POSTFIELDS, "")
    curl.setopt(pycurl.PROXY, "")
    curl.perform_rb()
""",
    )
    assert (folder.check("hooks:page", "--call", "", "--budget", "4"), web.calls) == (["call_without_key"], [])
    assert f"stand-ins answer POST {web.place}/page" in folder.report["notes"]
