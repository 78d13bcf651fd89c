"""The code of the guide "Deliver webhooks" makes the exact number of deliveries that the guide promises after each failure."""

import asyncio
import base64
from collections import defaultdict
from types import SimpleNamespace

import pytest

from bothends.endpoints.webhooks import StandardWebhooks
from bothends.testing import Harness
from tests.acceptance.recipes import write_files
from tests.docs.recipe_servers import Deployment, HttpRequest, LoopbackServer, add, edit, elapsed_s, importing
from tests.ports import reserved_port
from tests.waiting import HANG_S

BODY = '{"type": "order.shipped", "city": "Zürich"}'


def secret_of(endpoint):
    return "whsec_" + base64.b64encode(endpoint.encode().ljust(32)).decode()


class Customers(LoopbackServer):
    """Has one path for each endpoint, and records the id of each correctly signed request. ``script`` has an endpoint's next
    responses: a status, ``drop``, ``hang``, or a function that gets the request."""

    def __init__(self):
        super().__init__(HttpRequest)
        self.script, self.ids = defaultdict(list), defaultdict(list)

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
def page(tmp_path, monkeypatch):
    monkeypatch.setenv("NO_PROXY", "*")
    write_files("deliver-webhooks.md", tmp_path, {}, section="how-to")
    edit(tmp_path / "sender.py", "timeout(15)", f"timeout({HANG_S})")
    with importing(tmp_path) as load:
        yield load("sender")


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


def test_an_endpoint_that_fails_for_three_days_is_disabled(customers, h, send):
    send("ann")
    h.connection().execute("update endpoints set succeeded_at = succeeded_at - 60")
    customers.script["ann"] = [500] * 20
    assert send("ann", "bob") == ["ann"]
    assert [(dead.attempts, dead.on_dead) for dead in h.dead] == [(20, "done")]
    assert 3 < elapsed_s(h) / 86_400 < 3.5
    send("ann")
    assert customers.counts == {"ann": 21, "bob": 1}


def test_one_rejected_webhook_does_not_disable_a_working_endpoint(customers, h, send):
    customers.script["ann"] = [400, 200, *[400] * 19]
    assert (send("ann", "ann"), len(h.dead), customers.counts) == ([], 1, {"ann": 21})


@pytest.mark.parametrize("url", ["http://{}/ann", "ftp://{}/ann", "http://127.0.0.1:port/ann"])
def test_an_unreachable_endpoint_is_disabled_in_the_end(customers, closed_address, h, send, url):
    h.connection().execute("update endpoints set url = ? where id = 'ann'", [url.format(closed_address)])
    assert (send("ann", "bob"), customers.counts) == (["ann"], {"bob": 1})


def test_a_bug_of_the_sender_disables_no_endpoint(page, h, send):
    page.sign = None
    assert (send("ann"), [dead.reason for dead in h.dead]) == ([], ["handler_error"])


def test_the_timeout_ends_a_response_that_never_completes(customers, page, h, send):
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

    page.asyncio = SimpleNamespace(timeout=timeout)
    customers.script["ann"] = [stall_in_the_headers, stall_in_the_body]
    assert (send("ann"), h.dead, customers.counts) == ([], [], {"ann": 2})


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
