"""The code of the guide "Deliver webhooks" makes the exact number of deliveries that the guide promises after each failure.

No test asks a name server, and every connection goes to a loopback server of the test. All other addresses are only passed to
``is_allowed``, which opens no socket.
"""

import asyncio
import base64
import socket
import threading
import time
from collections import defaultdict
from datetime import timedelta
from email.utils import formatdate
from types import SimpleNamespace

import pytest

from bothends import Transient
from bothends.endpoints.webhooks import StandardWebhooks
from bothends.testing import Harness
from tests.acceptance.recipes import write_files
from tests.docs.recipe_servers import (
    Deployment,
    HttpRequest,
    LoopbackServer,
    add,
    edit,
    elapsed_s,
    importing,
    make_certificate,
    record_delays,
    server_context,
)
from tests.ports import reserved_port
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

BODY = '{"type": "order.shipped", "city": "Zürich"}'


def secret_of(endpoint):
    return "whsec_" + base64.b64encode(endpoint.encode().ljust(32)).decode()


class Customers(LoopbackServer):
    """Has one path for each endpoint, and records the id of each correctly signed request. ``script`` has an endpoint's next
    responses: a status, ``drop``, ``hang``, or a function that gets the request."""

    def __init__(self, *address):
        super().__init__(HttpRequest, *address)
        self.connections = 0
        self.script, self.ids = defaultdict(list), defaultdict(list)

    def get_request(self):
        self.connections += 1
        return super().get_request()

    def respond(self, request):
        endpoint = request.path.removeprefix("/")
        assert request.body.decode() == BODY
        self.ids[endpoint].append(StandardWebhooks(secret_of(endpoint)).verify(request.body, request.headers))
        response = self.script[endpoint].pop(0) if self.script[endpoint] else 200
        if callable(response):
            response(request)
        elif response == "hang":
            self.released.wait(HANG_S)
            request.send(200)
        elif response != "drop":
            request.send(response, headers={"Location": "/elsewhere"})

    def insert(self, endpoint):
        values = f"'{endpoint}', 'http://{self.address}/{endpoint}', '{secret_of(endpoint)}'"
        return f"insert into endpoints (id, url, secret) values ({values})"

    @property
    def counts(self):
        return {endpoint: len(ids) for endpoint, ids in list(self.ids.items())}


@pytest.fixture
def customers():
    with Customers() as server:
        server.start()
        yield server


@pytest.fixture
def neighbour(customers):
    """A second server with the same port, on an address that is not allowed by default. It is not started yet."""
    with Customers("127.0.0.2", customers.port) as server:
        yield server


@pytest.fixture
def names(monkeypatch):
    """Replaces the resolver. Maps each known name to a function that returns its addresses."""
    names = {"127.0.0.1": lambda: ["127.0.0.1"], "ann.example": lambda: ["127.0.0.1"]}

    def getaddrinfo(host, port, *_, **__):
        name = host.decode() if isinstance(host, bytes) else host.encode("idna").decode()
        if name not in names:
            raise socket.gaierror(socket.EAI_NONAME, "unknown name")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port or 0)) for address in names[name]()]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    return names


@pytest.fixture
def load(tmp_path, monkeypatch, names):
    """Returns a function that imports the guide's modules with a value of ``WEBHOOK_ALLOW_NETWORKS``, and returns both."""
    write_files("deliver-webhooks.md", tmp_path, {}, section="how-to")
    edit(tmp_path / "outbound.py", "timeout(15)", f"timeout({HANG_S})")
    edit(tmp_path / "outbound.py", "connect=5", f"connect={HANG_S}")

    def load(allowed=None):
        monkeypatch.delenv("WEBHOOK_ALLOW_NETWORKS", raising=False)
        if allowed is not None:
            monkeypatch.setenv("WEBHOOK_ALLOW_NETWORKS", allowed)
        outbound = import_module("outbound")
        return import_module("sender"), outbound

    with importing(tmp_path) as import_module:
        yield load


@pytest.fixture
def modules(load, request):
    return load(getattr(request, "param", "127.0.0.1"))


@pytest.fixture
def page(modules):
    return modules[0]


@pytest.fixture
def outbound(modules):
    return modules[1]


def post(page, url):
    return page.post(url, BODY, page.sign(secret_of("ann"), "id-1", BODY))


@pytest.fixture
def closed_address():
    with reserved_port() as port:
        yield f"127.0.0.1:{port}"


@pytest.fixture
def h(page, customers, closed_address, tmp_path):
    with Harness(page.sender, servers=[customers.address, closed_address], deliver_twice=True) as harness:
        for sql in ((tmp_path / "endpoints.sql").read_text(), customers.insert("ann"), customers.insert("bob")):
            harness.connection().execute(sql)
        yield harness


@pytest.fixture
def send(page, h):
    """Sends a webhook to each endpoint, and returns the endpoints that are disabled afterwards."""

    def send(*endpoints):
        add(h, page.sender, *(page.WebhookDue(endpoint, BODY) for endpoint in endpoints))
        return [endpoint for (endpoint,) in h.settle().connection().execute("select id from endpoints where not enabled")]

    return send


def test_each_webhook_is_signed_and_has_its_own_id(customers, send):
    assert send("ann", "ann", "bob", "deleted") == []
    assert customers.counts == {"ann": 2, "bob": 1}
    assert len({*customers.ids["ann"], *customers.ids["bob"]}) == 3


@pytest.mark.parametrize("failure", [302, 400, 404, 429, 500, "drop"])
def test_a_failure_is_retried_with_the_same_id(customers, h, send, failure):
    customers.script["ann"] = [failure] * 2
    assert (send("ann", "bob"), h.dead) == ([], [])
    assert (customers.counts, len(set(customers.ids["ann"]))) == ({"ann": 3, "bob": 1}, 1)


def test_a_410_disables_the_endpoint(customers, h, send):
    customers.script["ann"] = [410]
    assert send("ann", "ann", "bob") == ["ann"]
    assert (customers.counts, h.dead) == ({"ann": 1, "bob": 1}, [])


def test_an_endpoint_that_fails_for_three_days_is_disabled(customers, h, send, monkeypatch):
    delays_s = record_delays(monkeypatch)
    send("ann")
    h.connection().execute("update endpoints set succeeded_at = succeeded_at - 60")
    customers.script["ann"] = [500] * 20
    assert send("ann", "bob") == ["ann"]
    assert [(dead.attempts, dead.on_dead) for dead in h.dead] == [(20, "done")]
    assert 3 < sum(delays_s) / 86_400 < 3.5
    send("ann")
    assert customers.counts == {"ann": 21, "bob": 1}


def test_one_rejected_webhook_does_not_disable_a_working_endpoint(customers, h, send):
    customers.script["ann"] = [400, 200, *[400] * 19]
    assert (send("ann", "ann"), len(h.dead), customers.counts) == ([], 1, {"ann": 21})


@pytest.mark.parametrize(
    "url",
    [
        *("http://{}/ann", "ftp://{}/ann", "{}/ann", "", "http://127.0.0.1:port/ann", "http://127.0.0.1:99999/ann"),
        *("http://unknown.example/ann", "http://ann..example/ann", "http://xn--/ann"),
    ],
)
def test_an_unreachable_endpoint_is_disabled_in_the_end(customers, closed_address, h, send, url):
    h.connection().execute("update endpoints set url = ? where id = 'ann'", [url.format(closed_address)])
    assert (send("ann", "bob"), customers.counts) == (["ann"], {"bob": 1})


def test_a_bug_of_the_sender_disables_no_endpoint(page, h, send):
    page.sign = None
    assert (send("ann"), [dead.reason for dead in h.dead]) == ([], ["handler_error"])


def test_the_timeout_ends_a_response_that_never_completes(customers, outbound, h, send):
    timeouts = []

    def timeout(seconds):
        timeouts.append((asyncio.get_running_loop(), asyncio.timeout(seconds)))
        return timeouts[-1][1]

    def stall_in_the_headers(request):
        request.wfile.write(b"HTTP/1.1 200 OK\r\nX-Slow: ")
        loop, running = timeouts[-1]
        loop.call_soon_threadsafe(running.reschedule, 0)
        customers.released.wait(HANG_S)

    def stall_in_the_body(request):
        request.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000000000\r\n\r\n")
        customers.released.wait(HANG_S)

    outbound.asyncio = SimpleNamespace(timeout=timeout)
    customers.script["ann"] = [stall_in_the_headers, stall_in_the_body]
    assert (send("ann"), h.dead, customers.counts) == ([], [], {"ann": 2})


def busy(retry_after, status=429):
    return lambda request: request.send(status, headers={"Retry-After": retry_after})


@pytest.mark.parametrize(
    ("status", "value", "wait_s"),
    [(429, "600", 600), (503, "date", 1800), (429, "86400", 3600), (429, "9" * 400, 3600)]
    + [(429, value, 10) for value in ("0", "-5", "soon", "nan", "²", "Thu, 01 Jan 1970 00:00:00 GMT")],
    ids=lambda value: str(value)[:8],
)
def test_retry_after_lengthens_the_delay_up_to_an_hour(customers, h, send, status, value, wait_s):
    customers.script["ann"] = [busy(formatdate(time.time() + wait_s, usegmt=True) if value == "date" else value, status)]
    assert (send("ann"), h.dead, customers.counts) == ([], [], {"ann": 2})
    assert wait_s - HANG_S < elapsed_s(h) < wait_s + 1


def test_retry_after_holds_back_the_webhooks_of_its_endpoints_and_of_no_other(customers, page, h, send):
    """Five busy endpoints would open a circuit breaker that all endpoints share."""
    crowd, early = [f"busy-{number}" for number in range(6)], defaultdict(int)

    def respond(request):
        endpoint = request.path.removeprefix("/")
        early[endpoint] += elapsed_s(h) < 0.5
        (busy("3000") if elapsed_s(h) < 2000 and endpoint != "bob" else lambda request: request.send(200))(request)

    for endpoint in crowd:
        h.connection().execute(customers.insert(endpoint))
    customers.script |= {endpoint: [respond] * 100 for endpoint in (*crowd, "ann", "bob")}
    assert (send(*crowd, *["ann"] * 20, "bob"), h.dead) == ([], [])
    assert early == dict.fromkeys(crowd, 1) | {"ann": 5, "bob": 1}
    assert (customers.counts["ann"], len(set(customers.ids["ann"]))) == (25, 20)


def test_a_webhook_that_always_gets_retry_after_runs_out_of_attempts(customers, h, send):
    customers.script["ann"] = [busy("1")] * 20
    assert (send("ann"), customers.counts) == (["ann"], {"ann": 20})
    assert timedelta(days=3) < timedelta(seconds=elapsed_s(h)) < timedelta(days=3.5)


def test_dead_name_servers_delay_no_other_lookup(customers, page, names):
    def never_answer():
        customers.released.wait(HANG_S)
        raise socket.gaierror(socket.EAI_AGAIN, "no answer")

    async def deliver():
        urls = [f"http://dead.example:{customers.port}/ann"] * 99 + [f"http://ann.example:{customers.port}/ann"]
        *stuck, healthy = [asyncio.create_task(post(page, url)) for url in urls]
        await asyncio.wait([*stuck, healthy], return_when=asyncio.FIRST_COMPLETED)
        finished = [task for task in (*stuck, healthy) if task.done()]
        customers.released.set()
        errors = await asyncio.gather(*stuck, return_exceptions=True)
        assert (finished, (await healthy).status_code, {type(error) for error in errors}) == ([healthy], 200, {Transient})

    names["dead.example"] = never_answer
    asyncio.run(deliver())


def test_a_lookup_cannot_keep_the_process_from_exiting(outbound, names):
    threads = []
    names["ann.example"] = lambda: threads.append(threading.current_thread()) or ["127.0.0.1"]
    asyncio.run(outbound.resolve("ann.example"))
    assert [thread.daemon for thread in threads] == [True]


# Internal addresses


@pytest.mark.parametrize("modules", [None, ""], indirect=True)
@pytest.mark.parametrize("host", ["ann.example", "127.0.0.1"])
def test_a_host_that_resolves_to_loopback_is_refused(customers, h, send, host):
    h.connection().execute("update endpoints set url = ?", [f"http://{host}:{customers.port}/ann"])
    assert (send("ann"), customers.connections) == (["ann"], 0)
    assert f"{host} has only internal addresses: 127.0.0.1" in h.dead[0].error


def test_the_connection_goes_to_the_address_that_was_checked(customers, neighbour, page, names):
    neighbour.start()
    names["ann.example"] = iter([["127.0.0.1"], ["127.0.0.2"]]).__next__
    asyncio.run(post(page, f"http://ann.example:{customers.port}/ann"))
    assert (customers.counts, neighbour.connections) == ({"ann": 1}, 0)


def test_an_internal_address_among_several_is_skipped(customers, neighbour, page, names):
    neighbour.start()
    names["ann.example"] = lambda: ["127.0.0.2", "127.0.0.1"]
    asyncio.run(post(page, f"http://ann.example:{customers.port}/ann"))
    assert (customers.counts, neighbour.connections) == ({"ann": 1}, 0)


@pytest.mark.parametrize("modules", ["127.0.0.0/8"], indirect=True)
def test_the_next_address_is_tried_only_if_nothing_was_sent(customers, neighbour, page, names):
    names["ann.example"] = lambda: ["127.0.0.2", "127.0.0.1"]
    assert asyncio.run(post(page, f"http://ann.example:{customers.port}/ann")).status_code == 200
    neighbour.script["ann"] = ["drop"]
    neighbour.start()
    with pytest.raises(Transient):
        asyncio.run(post(page, f"http://ann.example:{customers.port}/ann"))
    assert (customers.counts, neighbour.counts) == ({"ann": 1}, {"ann": 1})


def test_neither_a_redirect_nor_a_proxy_variable_leads_elsewhere(customers, neighbour, page, monkeypatch):
    neighbour.start()
    for name in ("http_proxy", "all_proxy", "no_proxy"):
        monkeypatch.setenv(name, "unused.example" if name == "no_proxy" else f"http://{neighbour.address}")
    customers.script["ann"] = [lambda request: request.send(307, headers={"Location": f"http://{neighbour.address}/ann"})]
    assert asyncio.run(post(page, f"http://{customers.address}/ann")).status_code == 307
    assert neighbour.connections == 0


def test_tls_verifies_the_name_and_the_server_sees_the_original_url(page, outbound, names, tmp_path):
    certificate, seen = make_certificate(tmp_path, "DNS:ann.example,IP:127.0.0.1"), []
    outbound.TLS.load_verify_locations(certificate)
    names["other.example"] = names["ann.example"]
    with Customers() as server:
        server.socket = server_context(certificate).wrap_socket(server.socket, server_side=True)
        server.script["ann"] = [lambda request: (seen.append(request.headers), request.send(200))]
        server.start()
        asyncio.run(post(page, f"https://user:word@ann.example:{server.port}/ann"))
        with pytest.raises(Transient, match="Hostname mismatch"):
            asyncio.run(post(page, f"https://other.example:{server.port}/ann"))
    assert [(one.get_all("Host"), one["Authorization"]) for one in seen] == [
        ([f"ann.example:{server.port}"], "Basic dXNlcjp3b3Jk")
    ]


INTERNAL = {
    "loopback and unspecified": "127.0.0.1 127.255.255.254 0.0.0.0 0.1.2.3 ::1 ::",
    "private": "10.0.0.1 172.16.0.1 172.31.255.255 192.168.1.1 fc00::1 fd00:ec2::254 fec0::1",
    "link-local": "169.254.169.254 fe80::1 fe80::1%eth0",
    "shared address space": "100.64.0.0 100.100.100.200 100.127.255.255",
    "multicast and broadcast": "224.0.0.1 233.252.0.1 255.255.255.255 ff02::1 ff0e::1",
    "reserved": "192.0.0.192 192.0.2.1 198.18.0.1 240.0.0.1 2001:db8::1 100::1 5f00::1",
    "Azure's platform address": "168.63.129.16 ::ffff:168.63.129.16",
    "IPv4 in IPv6": "::ffff:127.0.0.1 ::ffff:100.64.0.1 ::ffff:224.0.0.1 ::10.0.0.1 ::ffff:0:10.0.0.1",
    "NAT64": "64:ff9b::10.0.0.1 64:ff9b::169.254.169.254 64:ff9b::100.64.0.1 64:ff9b:1::10.0.0.1",
    "6to4 and Teredo": "2002:7f00:1:: 2002:a00:1::1 2001:0:a00:1::f5ff:fffe",
}
PUBLIC = "93.184.215.14 100.128.0.0 172.32.0.1 2606:2800:21f::1 ::ffff:93.184.215.14 64:ff9b::93.184.215.14"


def test_only_public_addresses_are_allowed_by_default(load):
    _, outbound = load()
    addresses = " ".join([*INTERNAL.values(), PUBLIC]).split()
    assert list(filter(outbound.is_allowed, addresses)) == PUBLIC.split()


@pytest.mark.parametrize(
    ("value", "allowed"),
    [
        ("10.1.0.0/16,fd00::/8", ["10.1.2.3", "::ffff:10.1.2.3", "fd00::1"]),
        (" 10.1.0.0/16 , fd00::/8,\n", ["10.1.2.3", "::ffff:10.1.2.3", "fd00::1"]),
        ("10.2.0.1 fd00::1", ["10.2.0.1", "fd00::1"]),
        (" ", []),
    ],
)
def test_the_variable_lists_exceptions(load, value, allowed):
    _, outbound = load(value)
    assert list(filter(outbound.is_allowed, ["10.1.2.3", "::ffff:10.1.2.3", "10.2.0.1", "fd00::1", "127.0.0.1"])) == allowed


@pytest.mark.parametrize("value", ["localhost", "10.1.2.3/8", "10.0.0.0/8;fd00::/8", "10.*"])
def test_a_mistake_in_the_variable_is_named_at_import(load, value):
    with pytest.raises(ValueError, match=r"^WEBHOOK_ALLOW_NETWORKS: ") as raised:
        load(value)
    assert value in str(raised.value)


def test_with_real_workers_slow_and_broken_endpoints_delay_nobody(customers, page, pg_database, tmp_path, monkeypatch):
    """The slow endpoint has more webhooks than the worker has slots, and they are ahead of all the others."""
    edit(tmp_path / "sender.py", "?", "%s")
    edit(tmp_path / "sender.py", '"deliveries",', f'"deliveries", timeout_s={HANG_S},')
    edit(tmp_path / "sender.py", "attempts=20, first_s=10", "attempts=2, first_s=0")
    deployment = Deployment(pg_database, tmp_path, monkeypatch)
    webhooks = {"slow": 120, "broken": 1, "flaky": 1, "gone": 1, "fast": 10}
    for sql in ((tmp_path / "endpoints.sql").read_text(), *map(customers.insert, webhooks)):
        deployment.query(sql)
    customers.script |= {"slow": ["hang"] * 2, "broken": [500] * 2, "flaky": ["drop"], "gone": [410]}
    deployment.add(page.sender, *(page.WebhookDue(name, BODY) for name, count in webhooks.items() for _ in range(count)))
    with deployment.running("sender"):
        deployment.until(lambda: [deployment.count(state) for state in "pkd"] == [12, 118, 1] and customers.counts["slow"] >= 2)
        assert customers.counts == {"slow": 2, "broken": 2, "flaky": 2, "gone": 1, "fast": 10}
        customers.released.set()
        deployment.until(lambda: deployment.count("p") == 132)
    assert len(customers.ids["slow"]) == len(set(customers.ids["slow"])) == 120
    assert deployment.query("select id from endpoints where not enabled order by id") == [("broken",), ("gone",)]
