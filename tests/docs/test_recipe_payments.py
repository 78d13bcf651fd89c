"""The code of the guide "Call a payment provider" charges and refunds exactly once after each failure."""

import json
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from datetime import timedelta
from email.utils import formatdate
from urllib.parse import parse_qs, urlsplit

import pytest

from bothends import Service, StepFailed, TimedOut, event
from bothends.testing import Harness
from tests.acceptance.recipes import write_files
from tests.docs.pages import ROOT
from tests.docs.recipe_servers import Deployment, HttpRequest, LoopbackServer, add, edit, elapsed_s, importing
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

CROWD = [f"card-{number}" for number in range(8)]
"""More orders than are needed to open a circuit breaker."""
TABLE = "create table charges (order_id text primary key, charge_id text)"


class Provider(LoopbackServer):
    """The API that the guide describes. The next POST requests fail as ``before`` says, without an effect, or as ``after``
    says, with their effect. While ``outage`` is set, every request gets that status. With ``replays_errors``, a failure of
    ``before`` is stored in ``errors``, and repeated for its idempotency key."""

    def __init__(self):
        super().__init__(HttpRequest)
        self.before, self.after, self.outage = [], [], None
        self.statuses = {"empty": "declined", "slow-bank": "pending"}
        self.payments, self.by_key, self.requests = [], {}, []
        self.replays_errors, self.errors = False, {}
        self._lock = threading.Lock()

    def respond(self, request):
        url = urlsplit(request.path)
        with self._lock:
            self.requests.append(request.command)
            if self.outage or request.headers["Authorization"] != "Bearer secret":
                return request.send(self.outage or 401)
            if request.command == "GET":
                wanted = (url.path, *parse_qs(url.query)["reference"])
                return request.send(200, {"data": [p for p in self.payments if (p["path"], p["reference"]) == wanted]})
            key = request.headers["Idempotency-Key"]
            if key in self.errors:
                return request.send(self.errors[key])
            if self.before:
                status, headers = self.before.pop(0)
                if self.replays_errors:
                    self.errors[key] = status
                return request.send(status, headers=headers)
            payment = self._create(url.path, key, json.loads(request.body))
            failure = self.after.pop(0) if self.after else None
        if failure == "hang":
            self.released.wait(HANG_S)
        elif failure != "drop":
            request.send(failure or (402 if payment["status"] == "declined" else 201), payment)

    def _create(self, path, key, body):
        if key not in self.by_key:
            status = self.statuses.get(body.get("card", path), "succeeded")
            self.by_key[key] = {"id": f"p{len(self.payments)}", "status": status, "path": path, **body}
            self.payments.append(self.by_key[key])
        return self.by_key[key]

    @property
    def charged(self):
        return sorted(p["card"] for p in self.payments if p["path"] == "/charges" and p["status"] == "succeeded")

    @property
    def refunded(self):
        return [p["charge"] for p in self.payments if p["path"] == "/refunds" and p["status"] == "succeeded"]


@pytest.fixture
def stopped_provider(tmp_path, monkeypatch):
    write_files("call-a-payment-provider.md", tmp_path, {"timeout=10": f"timeout={HANG_S}"}, section="how-to")
    with Provider() as provider:
        monkeypatch.setenv("PROVIDER_URL", f"http://{provider.address}")
        monkeypatch.setenv("PROVIDER_TOKEN", "secret")
        monkeypatch.setenv("NO_PROXY", "*")
        yield provider


@pytest.fixture
def provider(stopped_provider):
    stopped_provider.start()
    return stopped_provider


@pytest.fixture
def load(stopped_provider, tmp_path, request):
    if hasattr(request, "param"):
        edit(tmp_path / "provider.py", *request.param)
    with importing(tmp_path) as load, load("provider").client:
        yield load


@pytest.fixture
def h(load, stopped_provider):
    with Harness(load("payments").payments, servers=[stopped_provider.address], deliver_twice=True) as harness:
        yield harness


@pytest.fixture
def order(load, h):
    """Places an order for each card, and returns the statuses of all ``PaymentFinished`` events so far."""
    page = load("payments")

    def order(*cards):
        add(h, page.payments, *(page.OrderPlaced(f"order-{card}", card, 1450) for card in cards))
        return [finished.status for finished in h.settle().published(page.PaymentFinished)]

    return order


def test_the_stop_timeout_covers_the_handlers(load):
    [timeout_s] = {load("payments").charges.timeout_s, load("cards").cards.timeout_s}
    assert f"export BOTHENDS_STOP_TIMEOUT_S={timeout_s:g}\n" in (ROOT / "docs/how-to/call-a-payment-provider.md").read_text()


def test_a_decline_is_an_event_and_is_not_retried(provider, h, order):
    assert order("visa", "empty") == ["succeeded", "declined"]
    assert (provider.charged, provider.requests, h.dead) == (["visa"], ["POST", "POST"], [])


@pytest.mark.parametrize(("value", "wait_s"), [("120", 120), ("date", 1800), (None, 1), ("soon", 1), ("86400", 3600)])
def test_a_429_waits_for_retry_after(provider, h, order, value, wait_s):
    header = formatdate(time.time() + wait_s, usegmt=True) if value == "date" else value
    provider.before = [(429, {"Retry-After": header} if header else {})]
    assert order("visa") == ["succeeded"]
    assert (provider.charged, provider.requests) == (["visa"], ["POST", "POST"])
    assert wait_s - HANG_S < elapsed_s(h) < wait_s + 1


@pytest.mark.parametrize("status", [408, 409, 429, 500, 503])
def test_more_failures_than_attempts_use_no_retry(provider, h, order, status):
    provider.before = [(status, {})] * 7
    assert order("visa") == ["succeeded"]
    assert (provider.charged, provider.requests.count("POST"), h.dead) == (["visa"], 8, [])


@pytest.mark.parametrize("failure", [500, "drop"])
@pytest.mark.parametrize(("card", "status", "charged"), [("visa", "succeeded", ["visa"]), ("empty", "declined", [])])
def test_a_lost_response_is_looked_up(provider, order, failure, card, status, charged):
    provider.after = [failure]
    assert order(card) == [status]
    assert (provider.charged, provider.requests) == (charged, ["POST", "GET"])


def test_a_request_that_times_out_is_looked_up(provider, load, order):
    def time_out_after_the_charge(request):
        if request.method == "POST":
            request.extensions["timeout"]["read"] = 0.01
        else:
            until(lambda: provider.charged)

    load("provider").client.event_hooks["request"].append(time_out_after_the_charge)
    provider.after = ["hang"]
    assert order("visa") == ["succeeded"]
    assert (provider.charged, provider.requests) == (["visa"], ["POST", "GET"])


@pytest.mark.parametrize("status", [401, 503])
def test_orders_wait_for_an_outage_or_a_new_token(provider, h, order, status):
    provider.outage = status
    assert order(*CROWD) == []
    provider.outage = None
    assert order() == ["succeeded"] * len(CROWD)
    assert (provider.charged, h.dead) == (CROWD, [])


def test_orders_wait_for_an_unreachable_provider(stopped_provider, h, order):
    assert order(*CROWD) == []
    stopped_provider.start()
    assert order() == ["succeeded"] * len(CROWD)
    assert (stopped_provider.charged, stopped_provider.requests, h.dead) == (CROWD, ["POST"] * len(CROWD), [])


def test_after_a_day_an_order_gets_twelve_attempts(provider, h, order):
    provider.outage = 503
    order("visa")
    assert h.advance(timedelta(hours=22)).settle().dead == []
    h.advance(timedelta(hours=2)).settle()
    assert [(dead.reason, dead.attempts) for dead in h.dead] == [("outcome_unknown", 12)]  # a 503 may follow a charge


@pytest.mark.parametrize(
    ("load", "charges", "dead"),
    [
        (("if_unknown=find", "if_unknown=find"), 1, []),
        ((", if_unknown=find", ""), 1, ["outcome_unknown"]),
        (("if_unknown=find", 'if_unknown="repeat"'), 1, ["outcome_unknown"]),
    ],
    indirect=["load"],
    ids=["as printed", "without a lookup", "repeat"],
)
def test_an_outage_that_outlasts_the_idempotency_key(provider, load, h, order, charges, dead):
    def go_down(response):
        provider.outage = 503

    hooks = load("provider").client.event_hooks["response"]
    hooks.append(go_down)
    provider.after = [500]
    order("visa")
    h.advance(timedelta(hours=25))
    hooks.clear()
    provider.outage, provider.by_key = None, {}
    h.settle()
    assert (provider.charged, [letter.reason for letter in h.dead]) == (["visa"] * charges, dead)


def test_a_release_that_changes_the_path_does_not_charge_again(provider, load, order):
    page = load("payments")
    post_once = page.post_once

    def fail_and_move_to_a_new_path(ctx, *arguments):
        *name, path, body = arguments
        if ctx.attempt > 1:
            return post_once(ctx, *name, f"/v2{path}", body)
        post_once(ctx, *arguments)
        raise RuntimeError("the handler fails after the charge")

    page.post_once = fail_and_move_to_a_new_path
    assert order("visa") == ["succeeded"]
    assert [payment["path"] for payment in provider.payments] == ["/charges"]


@pytest.mark.parametrize(
    ("then", "charged", "dead"),
    [("completes the charge", ["visa"], []), ("forgets the key", ["visa"], []), ("does nothing", [], ["outcome_unknown"])],
)
def test_a_provider_replays_a_stored_500(provider, h, order, then, charged, dead):
    provider.replays_errors, provider.before = True, [(500, {})]
    assert (order("visa"), h.dead) == ([], [])
    [key] = provider.errors
    if then == "completes the charge":
        provider._create("/charges", key, {"card": "visa", "reference": key})
    elif then == "forgets the key":
        provider.errors.clear()
    h.advance(timedelta(hours=22)).settle()
    h.advance(timedelta(hours=2)).settle()
    assert (provider.charged, [letter.reason for letter in h.dead]) == (charged, dead)


def test_an_invalid_request_and_an_unexpected_status_are_dead_letters(provider, h, order):
    provider.before = [(400, {})]
    assert order("visa", "slow-bank") == []
    assert [dead.reason for dead in h.dead] == ["provider_rejected", "outcome_unknown"]
    assert provider.requests == ["POST"] * 2 + ["GET"] * 11


# The receiver of a saga's step


@event("checkout.started", key="order_id", topic="orders")
@dataclass
class Started:
    order_id: str
    card: str


@dataclass
class NoState: ...


@pytest.fixture
def checkout(load, stopped_provider):
    """Yields a harness with a saga that aborts after the charge, and a function that starts an instance."""
    page, orders = load("cards"), Service("orders")
    saga = orders.saga("checkout", state=NoState, key="order_id")
    saga.step(page.Charge, done=page.Charged, refused=page.Declined)

    @saga.starts(Started)
    def started(e, s):
        s.send(page.Charge(s.key, e.card, 1450), undo=page.Refund(s.key), within=timedelta(hours=2))

    @saga.on(page.Charged, page.Declined, StepFailed, TimedOut)
    def abort(e, s):
        s.abort()

    def start(card):
        add(h, orders, Started("o-1", card))
        return h.settle()

    with Harness(orders, page.payments, servers=[stopped_provider.address], deliver_twice=True) as h:
        h.connection().execute(TABLE)
        yield start


def test_a_saga_refunds_once_although_both_responses_are_lost(provider, checkout):
    provider.after = ["drop", 500]
    assert checkout("visa").dead == []
    assert (provider.charged, provider.refunded, provider.requests) == (["visa"], ["p0"], ["POST", "GET"] * 2)


def test_a_saga_does_not_refund_a_declined_card(provider, checkout):
    assert (checkout("empty").dead, provider.charged, provider.requests) == ([], [], ["POST"])


def test_a_declined_refund_is_a_dead_letter(provider, checkout):
    provider.statuses["/refunds"] = "declined"
    assert [dead.reason for dead in checkout("visa").dead] == ["refund_declined"]


@pytest.mark.parametrize(("status", "charged", "refunded"), [(429, [], []), (503, ["visa"], ["p0"])])
def test_a_late_step_is_withdrawn_or_refunded(provider, checkout, status, charged, refunded):
    provider.outage = status
    h = checkout("visa")
    h.advance(timedelta(hours=2)).settle()
    provider.outage = None
    assert (h.settle().dead, provider.charged, provider.refunded) == ([], charged, refunded)


def test_real_workers_share_the_limit_and_survive_each_failure_and_a_kill(provider, load, pg_database, tmp_path, monkeypatch):
    edit(tmp_path / "provider.py", '"45/s"', '"1/h"')
    page, deployment = load("payments"), Deployment(pg_database, tmp_path, monkeypatch)
    with deployment.running("payments", "--processes 2"):
        deployment.add(page.payments, *(page.OrderPlaced(card, card, 1450) for card in CROWD))
        deployment.until(lambda: (deployment.count("p"), deployment.count("k")) == (1, len(CROWD) - 1))
        assert provider.requests == ["POST"]
        provider.before, provider.after = [(429, {"Retry-After": "1"}), (503, {})], [500, "drop"]
        command = "-m bothends limits set provider --rate 50/s --app payments --yes"
        subprocess.run([sys.executable, *command.split()], cwd=tmp_path, check=True, timeout=HANG_S)
        deployment.add(page.payments, page.OrderPlaced("empty", "empty", 1450))
        deployment.until(lambda: deployment.count("p") == len(CROWD) + 1)
        provider.after = ["hang"]
        deployment.add(page.payments, page.OrderPlaced("killed", "killed", 1450))
        deployment.until(lambda: "killed" in provider.charged)
    provider.by_key.clear()
    with deployment.running("payments"):
        deployment.until(lambda: deployment.count("p") == len(CROWD) + 2)
    assert provider.charged == [*CROWD, "killed"]
    assert (provider.requests.count("POST"), provider.requests.count("GET")) == (len(CROWD) + 4, 4)
