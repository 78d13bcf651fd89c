"""Alerts: told once when a problem begins and once when it ends, also when the relay, the database or the receiver is away."""

import json
import re
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from bothends import Retry
from bothends.admin import alerts, status
from bothends.admin.alerts import AlertMonitor
from bothends.admin.console import AdminSession
from bothends.admin.metrics import DatabaseMetrics
from bothends.core.consuming import FailureDecision, decide_failure
from bothends.core.limits import AppliedLimit
from bothends.core.retry_causes import RetryCause, history_with_cause
from bothends.errors import ConfigError
from bothends.features.wiring import status_hooks
from bothends.service.application import load
from bothends.stores import troubles
from bothends.stores.outages import outage_rows
from bothends.stores.outages.circuit import CircuitBreakerRecord, CircuitState, circuit_name
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import text
from tests.admin.shelf import Shelf
from tests.cli.conftest import SHOP, Cli
from tests.docs.pages import ROOT
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow


class Receiver(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://anna:p%40ss@127.0.0.1:{self.server_port}/s3cret"
        self.got: list[Any] = []
        self.failures: list[int] = []
        """The next answers; 0 hangs up."""


class Handler(BaseHTTPRequestHandler):
    server: Receiver

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = self.server.failures.pop(0) if self.server.failures else 204
        if (answer, self.path, self.headers["Authorization"]) == (204, "/s3cret", "Basic YW5uYTpwQHNz"):
            self.server.got.append(body)
        if answer:
            self.send_response_only(answer)
            self.end_headers()


@pytest.fixture
def receiver(project: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Receiver]:
    (project / "shop.py").write_text(
        "import re"
        + SHOP.replace("owner=", 'runbook="https://wiki/stock", owner=').replace(
            'Service("inventory"', 'Service("inventory", redact=[re.compile("DE[0-9]+")]'
        )
    )
    with Receiver() as server:
        monkeypatch.setenv("BOTHENDS_INVENTORY_ALERT_WEBHOOK_URL", server.url)
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setattr(alerts, "_TIMEOUT_S", HANG_S)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


class Watch:
    def __init__(self, receiver: Receiver) -> None:
        self.receiver, self.now, self.app = receiver, 0.0, load("shop")
        self.alerts = AlertMonitor(self.app, status_hooks(), clock=lambda: self.now)

    def after(self, seconds: float) -> list[str]:
        """What the receiver gets from a look so much later."""
        self.now += seconds
        with closing(AdminSession(self.app)) as console:
            numbers = status.read(console, None, status_hooks())
        self.receiver.got.clear()
        self.alerts.look(numbers)
        self.alerts.send(lambda _: False)
        return [f"{one['state']} {one['id']}" for one in self.receiver.got]


@pytest.fixture
def watch(receiver: Receiver, shelf: Shelf, bothends: Cli) -> Watch:
    bothends("topics", "create")
    return Watch(receiver)


def test_a_cause_is_told_once_then_when_it_is_old_and_not_on_hold(watch: Watch, shelf: Shelf, bothends: Cli) -> None:
    assert watch.after(0) == []
    shelf.letter("m1", fingerprint="aa")
    shelf.sql("update {s}.dead_letters set error = 'no account DE1234 <!channel>'")
    assert watch.after(1) == ["firing inventory.stock/new_cause/aa"]
    [told] = watch.receiver.got
    assert (told["owner"], told["runbook"]) == ("team-stock", "https://wiki/stock")
    assert told["what"] == "1 dead letter with a new cause: handler_error (fingerprint aa)"
    assert [name for name in told if f"`{name}`" not in (ROOT / "docs/reference/health.md").read_text("utf-8")] == []
    shelf.letter("m2", fingerprint="aa", age_s=4000)
    assert watch.after(1) == ["firing inventory.stock/old_dead_letter"]
    assert watch.alerts.gauges()["alerts_firing", "new_cause", "inventory.stock"] == [1]
    bothends("dead", "hold", "aa", "--until", "1d", "--reason", "known")
    shelf.letter("m3", fingerprint="bb")
    assert watch.after(1) == ["firing inventory.stock/new_cause/bb"]
    assert watch.after(60) == ["resolved inventory.stock/new_cause/aa", "resolved inventory.stock/old_dead_letter"]


def test_a_problem_that_a_worker_has_stored_is_an_alert(watch: Watch, shelf: Shelf) -> None:
    shelf.consumer()
    shelf.run(troubles.note(shelf.admin, "inventory.stock", "", HealthProblem("of_a_later_release", "what", "fix")))
    assert watch.after(0) + watch.after(60) == ["firing inventory.stock/of_a_later_release"]


def test_a_command_without_a_receiver_is_an_alert(receiver: Receiver, shelf: Shelf, project: Path) -> None:
    with (project / "shop.py").open("a") as shop:
        shop.write(
            "from bothends import command\n@command('order.refund', topic='refunds')\n@dataclass\nclass Refund:\n    n: int\n"
        )
    watch = Watch(receiver)
    assert watch.after(0) + watch.after(60) == ["firing command order.refund/other"]


def test_a_mute_ends_an_alert_without_saying_that_it_is_resolved(watch: Watch, shelf: Shelf, bothends: Cli) -> None:
    shelf.block()
    assert watch.after(0) + watch.after(60) == ["firing inventory.stock/held_keys"]
    bothends("mute", "held_keys", "stock", "--until", "1h", "--reason", "known", "--yes")
    assert watch.after(1) == ["resolved inventory.stock/held_keys"]
    assert watch.receiver.got[0]["text"].startswith("Muted: inventory.stock")


@pytest.mark.parametrize("kind", ["unreachable", "tables"])
def test_a_short_problem_is_not_told_and_a_database_that_cannot_be_read_ends_none(
    watch: Watch,
    shelf: Shelf,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
) -> None:
    shelf.outbox()
    assert watch.after(0) + watch.after(59) == []
    shelf.sql("delete from {s}.outbox")
    assert watch.after(1) == []
    shelf.outbox()
    assert [watch.after(60), watch.after(60)] == [[], ["firing outbox inventory/no_relay"]]
    shelf.sql("alter table {s}.meta rename to away")
    with monkeypatch.context() as away:
        if kind == "unreachable":
            away.setattr("bothends.stores.sqlite.connection.location", lambda _: "file:no/such/folder.db")
        assert watch.after(60) + watch.after(60) == [f"firing inventory/{kind}"]
    shelf.sql("alter table away rename to {s}.meta")
    assert watch.after(60) == [f"resolved inventory/{kind}"]


def test_an_outbox_that_keeps_up_is_not_slow(watch: Watch, shelf: Shelf) -> None:
    shelf.relay("r", left_s=3600)
    shelf.outbox(9)
    shelf.sql("update {s}.outbox set time = '2100-01-01T00:00:00Z'")
    assert watch.after(60) + watch.after(60) == []
    shelf.sql("update {s}.outbox set time = '2026-01-01T00:00:00Z'")
    assert [watch.after(60), watch.after(60)] == [
        [],
        ["firing outbox inventory/outbox_late", "firing outbox inventory/slow_drain"],
    ]


def test_alerts_wait_for_their_receiver_in_order(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alerts, "WAITING_MAX", 3)
    hook = alerts.AlertWebhookSender(receiver.url)
    for id_ in ("one too many", "refused", "first", "second"):
        hook.add({"id": id_})
    receiver.failures = [400, 0, 302, 503, 429]
    hook.send(lambda _: False)
    assert (receiver.got, len(hook.waiting)) == ([], 2)
    hook.send(lambda _: False)
    assert [one["id"] for one in receiver.got] == ["first", "second"]


def test_a_reading_that_fails_is_an_alert(watch: Watch, shelf: Shelf) -> None:
    shelf.sql("insert into {s}.consumers (name, group_name, service, topics) values ('a', 'a', 'a', 'no JSON')")
    for _ in range(2):
        watch.now += 60
        watch.alerts.look(DatabaseMetrics(watch.app, status_hooks()).numbers())
    assert 'bothends_alerts_firing{kind="unreachable",where="shop"} 1.0' in text(watch.alerts.gauges())


def test_the_address_is_a_secret(receiver: Receiver, bothends: Cli) -> None:
    assert "s3cret" not in bothends("config")
    for url in ("file:///s3cret", "https://host/s3cret x", "https://host:s3cret/", "s3cret", "http://a..b/s3cret"):
        with pytest.raises(ConfigError) as caught:
            alerts.AlertWebhookSender(url)
        assert "s3cret" not in str(caught.value)


def test_the_process_sends_without_a_scrape_and_without_a_relay(
    watch: Watch,
    shelf: Shelf,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shelf.outbox()
    monkeypatch.setenv("BOTHENDS_ALERT_AFTER_S", "0")
    command = [sys.executable, "-m", "bothends", "metrics", "--port", "0", "--app", "shop"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            until(lambda: any(one["kind"] == "no_relay" for one in watch.receiver.got))
        finally:
            process.terminate()
        log = process.communicate(timeout=HANG_S)[0]
    assert (process.returncode, "alert_firing" in log, "s3cret" in log) == (0, True, False)
    assert "start `bothends relay --app shop`" in [one["do"] for one in watch.receiver.got]


def test_missing_events_are_told_at_once_for_each_source_and_an_id_mentions_nobody(watch: Watch, shelf: Shelf) -> None:
    for source, id_, gaps in (("a", "a1", "[]"), ("b", "<!channel>", "[]"), ("c", None, "[[3, 3, 0]]")):
        shelf.sql(
            "insert into {s}.sources (consumer, topic, source, outbox, epoch, began, number, gaps, since, until, quiet_since, "
            "checked_at) values (:consumer, 'orders.events', :source, 'o', 'e', 1, 4, :gaps, 1, {unix}, {unix}, {unix})",
            consumer=shelf.consumer(),
            source=source,
            gaps=gaps,
        )
        if id_:
            shelf.sql(
                "insert into {s}.manifests (consumer, origin, number, since, count, missing, pages) "
                "select max(consumer), max(id), 1, {unix}, 1, true, :pages from {s}.sources",
                pages=json.dumps([[1.0, {"order.created": [id_]}]]).encode(),
            )
    assert watch.after(0) == [f"firing inventory.stock/events_missing/orders.events/{name}" for name in "ab"]
    first, second = watch.receiver.got
    assert (" --id a1 " in first["text"], first["owner"]) == (True, "team-stock")
    assert ("<" in second["text"], "`bothends health`" in second["text"]) == (False, True)
    shelf.sql("delete from {s}.manifests where id = 1")
    assert watch.after(60) == [
        "firing inventory.stock/manifests_missing/orders.events/c",
        "resolved inventory.stock/events_missing/orders.events/a",
    ]


def test_a_name_does_not_steer_the_chat_or_terminal_that_shows_its_alert(watch: Watch, shelf: Shelf) -> None:
    shelf.letter()
    shelf.sql("update {s}.dead_letters set reason = :reason", reason="\x1b[2J\u202e<!channel>")
    watch.after(0)
    assert r"a new cause: \x1b[2J\u202e‹!channel›" in watch.receiver.got[0]["text"]


SECRET = "eve_example"


def _failure() -> FailureDecision:
    try:
        raise KeyError(SECRET)
    except KeyError as error:
        return decide_failure(Retry(), error, attempts=0, at="2026-01-01T00:00:00Z")


def _add_dead_letter(shelf: Shelf) -> None:
    failure = _failure()
    shelf.letter(key=SECRET.encode(), fingerprint=failure.fingerprint)
    shelf.sql("update {s}.dead_letters set error = :error, history = :history", error=failure.error, history=failure.history)


def _add_failing_message(shelf: Shelf) -> None:
    failure = _failure()
    shelf.block(SECRET.encode(), "retrying")
    shelf.parked("p1", SECRET.encode())
    shelf.sql(
        "update {s}.parked set reason = 'handler_error', attempts = 1, parked_at = {ago:age_s}, error = :error, "
        "history = :history",
        age_s=1000,
        error=failure.error,
        history=history_with_cause(failure.history, RetryCause(failure.fingerprint, SECRET)),
    )


def _add_outage(shelf: Shelf) -> None:
    _add_failing_message(shelf)
    shelf.sql("update {s}.parked set reason = 'transient'")
    now_s = shelf.run(outage_rows.read(shelf.admin, shelf.consumer())).now_s
    circuit = CircuitBreakerRecord(1, now_s - 600, now_s + 600, CircuitState.OPEN, system="stripe")
    name = circuit_name("order.created", AppliedLimit.of_value("", SECRET, is_secret=False))
    shelf.run(outage_rows.write(shelf.admin, shelf.consumer(), name, circuit, None))


_ORIGIN = r"KeyError at test_alerts.py:\d+, in _failure \(fingerprint [0-9a-f]{16}\)$"


@pytest.mark.parametrize(
    ("add_problem", "kind", "what"),
    [
        (_add_dead_letter, "new_cause", _ORIGIN),
        (_add_failing_message, "failing", _ORIGIN),
        (_add_outage, "system_unavailable", "has waited .* for 'stripe'"),
    ],
    ids=["dead", "failing", "outage"],
)
def test_an_alert_holds_no_data_and_its_first_command_shows_the_error(
    watch: Watch,
    shelf: Shelf,
    bothends: Cli,
    caplog: pytest.LogCaptureFixture,
    add_problem: Callable[[Shelf], None],
    kind: str,
    what: str,
) -> None:
    add_problem(shelf)
    alerted = []
    for seconds in (0, 60):
        watch.after(seconds)
        alerted += watch.receiver.got
    [alert] = [one for one in alerted if one["kind"] == kind]
    assert re.search(what, alert["what"])
    assert SECRET not in f"{alerted} {caplog.text} {text(watch.alerts.gauges())} {bothends('metrics')}"
    assert f"KeyError: '{SECRET}'" in bothends(*shlex.split(alert["do"].split("`")[1])[1:])


@pytest.mark.parametrize("history", ["[]", "", "{}", "[7]", '[{"at": "2026-01-01T00:00:00Z", "error": "eve_example: no"}]'])
def test_the_first_word_of_an_error_without_a_traceback_is_not_taken_for_its_class(
    watch: Watch, shelf: Shelf, history: str
) -> None:
    shelf.letter()
    shelf.sql("update {s}.dead_letters set error = 'eve_example: no', history = :history", history=history)
    watch.after(0)
    assert watch.receiver.got[0]["what"] == "1 dead letter with a new cause: handler_error (fingerprint 8f31c0de)"
