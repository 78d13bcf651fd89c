"""Leads a shop into each kind of trouble, and asks each command and route for its JSON on the way.

The shop has PostgreSQL, whose documents have every field that SQLite's have, and those of slots too. What a worker reports only
now and then is read after its stop, so the fields do not depend on timing.
"""

import csv
import json
import os
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from unittest import mock

import msgspec
import psycopg

import bothends
from bothends.base.ids import derived_id
from bothends.demo.report import DemoResult
from tests.releases.surface import shop
from tests.releases.surface.documents import Documents
from tests.releases.surface.lines import Surface
from tests.waiting import HANG_S, until

_STOCK = "--consumer shop.stock"
_DEAD = ("held", "edited", "redriven", "discarded", "in-job")
_SETTINGS = {"APP": shop.__name__, "PARTITIONS": "1", "LEASE_S": "60", "STOP_TIMEOUT_S": str(HANG_S), "PURGE_INTERVAL_S": "0"}
_LOSSES = """insert into bothends.audit (by, reason, verb, target, detail) values
    ('relay', 'gone', 'lost the slot', 'slot', '{"after": "0/1", "until": "0/2"}'),
    ('worker', 'gone', 'lost a topic', 'shop.stock', '{"topic": "shop.events"}')"""

_MISSING = """
    insert into bothends.meta values ('keep:shop', '[86400, false]');
    insert into bothends.sources (consumer, topic, source, outbox, epoch, began, number, since, until, quiet_since, checked_at)
    select id, 'shop.events', 'shop', 'o', 'e', 1, 1, 1, 2, 2, 2 from bothends.consumers where name = 'shop.stock';
    insert into bothends.manifests (consumer, origin, number, since, count, missing, pages)
    select consumer, id, 1, 1, 1, true, '[[1, {"order.placed": ["lost"]}]]' from bothends.sources"""
_LINE = """
    insert into bothends.parked (consumer, topic, keyed, key, source, id, type, hash, record_log, record_partition,
        record_offset, timestamp_ms, headers, reason)
    select id, 'shop.events', true, 'lined', 'shop', 'lined', 't', '', '', 0, 0, 0, '\\x90', 'waiting'
    from bothends.consumers where name = 'shop.stock';
    insert into bothends.blocked_keys (consumer, topic, keyed, key, state, next_at, line, turn)
    select consumer, topic, keyed, key, 'waiting', now() + '1 day', 'limit:tenant:0:acme', position
    from bothends.parked where key = 'lined'"""
_RUNS = """
    insert into bothends.sessions (name, beat, lease_s, worker, renewed) values ('story', 1, 3600, 'w', now());
    insert into bothends.runs (consumer, worker, backend_pid, by_sessions, messages, call, opened)
    select id, 'w', 0, true, messages, call, now() - interval '2 s' from bothends.consumers, (values
        ('[["shop", "a"]]', '["shop", "a", "order.placed", "a", 1, 1, 0]'), ('[["shop", "b"], ["shop", "c"]]', '')
    ) given (messages, call) where name = 'shop.stock'"""
_TIMER = """insert into bothends.timers (source, name, due_at, latest_at, error, id, type, topic, key, time, version)
    values ('shop', 'remind', now() + interval '1 h', now() + interval '2 h', 'no', 'reminder', 't', 't', 'k', '', 1)"""


def told() -> Surface:
    """Plays the story in the working directory."""
    os.environ.update({f"BOTHENDS_{name}": value for name, value in _SETTINGS.items()})
    Path("body.json").write_text('{"order": "other"}')
    found = Documents()
    _before_the_start(found)
    with psycopg.connect(os.environ["SHOP_DATABASE"]) as connection:
        _add_troubles(connection)
        _while_it_runs(found)
        _add_what_waits(connection)
    letters = {letter["key"]: letter for letter in found.answer("dead list")}
    found.note("alert", _alert())
    _reading(found, letters)
    _running(found)
    _losing(found)
    _repairing(found, letters)
    _limiting(found)
    _steering(found)
    _undoing(found)
    with _dashboard(found) as ask:
        ask("/api/audit", "after repairs")
    return found.surface


def _before_the_start(found: Documents) -> None:
    for line in (
        "config",
        "init new",
        "plan --rate 1 --capacity 2 --outage 1h --within 1h",
        "check --database sqlite:///check.db",
        "contracts write",
        "contracts check",
    ):
        found.command(line)
    found.note("bothends demo", DemoResult().to_json())  # a run takes too long; this is what it prints
    for line in ("status", "schema status", "doctor"):
        found.command(line, "without tables")
    for line in ("schema apply", "schema status", "topics check", "topics create"):
        found.command(line)
    with mock.patch.dict(os.environ, BOTHENDS_BROKER_URL="memqueue://story"):
        found.command("topics resources")
    found.command("status", "before the start")


def _add_troubles(connection) -> None:
    add = shop.shop.outbox.add
    connection.execute(_LOSSES)
    add(connection, shop.Noted("ignored"))
    add(connection, shop.Placed("done"), id="done")
    for key in _DEAD:
        add(connection, shop.Placed(key, "dead"), id=key)
    add(connection, shop.Placed("held"), id="behind")
    for key in ("later", "skipped"):
        add(connection, shop.Placed(key, "later"), id=key)
    add(connection, shop.Placed("delayed"), id="delayed", delay=timedelta(days=1))
    add(connection, shop.Placed("stuck"), id="stuck", topic="missing.events")
    add(connection, shop.Changed("early", 3))
    shop.shop.inbox.add(connection, "loop", id="once")
    connection.commit()


def _add_what_waits(connection) -> None:
    """Adds what no relay takes away, and an event that a broker has refused for good."""
    connection.execute("update bothends.held set state = 'dead' where id = 'stuck'")
    shop.shop.outbox.add(connection, shop.Noted("waits"), id="waits")
    shop.shop.outbox.add(connection, shop.Noted("caused"), id=derived_id(shop.shop.source, "done", "shop.stock", 0))
    connection.commit()
    with suppress(bothends.ReplyTimeout):
        shop.shop.ask(shop.Count("nails"), reply=shop.Noted, timeout_s=0.001, id="asked")


@contextmanager
def _started(*arguments: str, **variables: str) -> Iterator[Path]:
    """Runs a command that serves until it is stopped, and gives the file with its output."""
    output = Path(f"{arguments[0]}.out")
    with (
        output.open("w") as file,
        subprocess.Popen(
            [sys.executable, "-m", "bothends", *arguments, "--json"], stdout=file, stderr=file, env=os.environ | variables
        ) as process,
    ):
        try:
            yield output
        finally:
            process.terminate()
            try:
                process.wait(HANG_S)
            finally:
                process.kill()


def _line(output: Path, **wanted: str) -> dict:
    """Waits for the first line of JSON with these values."""

    def lines():
        whole = [json.loads(line) for line in output.read_text().split("\n")[:-1] if line.startswith("{")]
        return [line for line in whole if wanted.items() <= line.items()]

    return until(lines, said=output.read_text)[0]


def _while_it_runs(found: Documents) -> None:
    with _started("run", "--metrics-port", "0") as output:
        for role in ("relay", "work"):
            ready = _line(output, event="ready", role=role)
            found.note("bothends run", ready)
            found.note(f"bothends {role}", ready)  # `run` has the children of these two commands
        keys = len(_DEAD) + 3
        until(lambda: len(found.answer("keys list")) == keys and found.answer("keys list --outbox"), said=output.read_text)
        until(lambda: len(found.answer(f"keys show held {_STOCK}")["waiting"]) == 1, said=output.read_text)
        until(lambda: found.answer("status")["outboxes"][0]["slots"], said=output.read_text)
        found.command("status", "while it runs", only=".outboxes")
        found.command("keys list --outbox")
        for path in ("/livez", "/readyz", "/metrics"):
            url = _line(output, event="metrics_served")["url"].replace("/metrics", path)
            found.surface |= {f"probe GET {path}": set()} if _is_there(url) else {}
        with _dashboard(found) as ask:
            ask("/api/outbox", "while it runs")
            until(lambda: ask("/api/consumer?consumer=shop.stock", "while it runs", only=".workers")["workers"])


def _is_there(url: str) -> bool:
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=HANG_S).close()
    except urllib.error.HTTPError as error:
        with error:
            return error.code != 404
    return True


def _alert() -> dict:
    """Returns the first alert that `metrics --port` posts to a webhook."""
    posted = []

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            posted.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Webhook) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/"
        with _started("metrics", "--port", "0", BOTHENDS_ALERT_WEBHOOK_URL=url, no_proxy="127.0.0.1") as output:
            until(lambda: posted, said=output.read_text)
        server.shutdown()
    return posted[0]


@contextmanager
def _dashboard(found: Documents, service=None):
    """Gives a function that notes the answer of a route, and returns it."""
    from starlette.testclient import TestClient

    from bothends import web

    web.backend.QUERY_S = HANG_S  # a slow machine is no slow database
    application = web.app(service or shop.shop, login=lambda request: web.User("anna", "operator"))
    client = TestClient(application, headers={"sec-fetch-site": "same-origin"})

    def ask(address: str, when: str = "", *, only: str = "", post: dict | None = None, status: int = 200, **values):
        method = "GET" if post is None else "POST"
        answer = client.request(method, address.format(**values), json=post)
        assert answer.status_code == status, f"{method} {address}: {answer.text}"
        if answer.headers["content-type"].startswith("text/csv"):
            document = dict.fromkeys(next(csv.reader(answer.text.splitlines())))
        else:
            document = answer.json()
        found.note(f"{method} {address.partition('?')[0]} {when}".strip(), document, only=only)
        return document

    try:
        yield ask
    finally:
        application.backend.close()


def _reading(found: Documents, letters: dict[str, dict]) -> None:
    cause = letters["held"]["fingerprint"]
    for line in (
        "consumers pause shop.stock",
        f"dead hold {cause} --until 3d --reason known",
        f"dead edit {letters['edited']['id']} --body body.json",
    ):
        found.command(line)
    found.command("mute held_keys shop.stock --until 3d --reason known")
    job = found.command(f"dead redrive {letters['in-job']['id']} --detach")["job"]
    for line in (
        "status",
        "health",
        "doctor",
        "metrics",
        "consumers list",
        "requests list",
        "requests show asked",
        "topics map",
        "dead list",
        "dead list --group fingerprint",
        "dead list --outbox",
        f"dead show {letters['edited']['id']}",
        "dead jobs",
        "keys list",
        "keys list --group fingerprint",
        f"keys show held {_STOCK}",
        "trace --key held",
        *(f"trace {id_}" for id_ in ("done", "held", "later", "delayed", "stuck", "waits")),
    ):
        found.command(line)
    _browsing(found, cause, letters["edited"]["id"], job)
    found.command(f"dead cancel {job}")
    found.command(f"dead release {cause}")
    found.command("unmute held_keys shop.stock")


def _browsing(found: Documents, cause: str, letter: int, job: int) -> None:
    with _dashboard(found) as ask:
        for page in (
            "status",
            "health",
            "causes",
            "keys",
            "consumers",
            "outbox",
            "audit?limit=2",
            "audit",
            "settings",
            "message?q=held",
            "message?q=stuck",
            "message?q=ignored",
        ):
            ask(f"/api/{page}")
        for page in ("dead-letters", "dead-letters.csv", "redrive"):
            ask(f"/api/{page}?consumer=shop.stock&fingerprint={cause}")
        for page in ("key", "key/replace"):
            ask(f"/api/{page}?consumer=shop.stock&key=held")
        ask("/api/consumer?consumer=shop.stock")
        ask("/api/dead-letters/{service}/{id}", service="shop", id=letter)
        ask("/api/jobs/{service}/{id}", service="shop", id=job)
        ask("/api/jobs/{service}/{id}", "of no job", service="shop", id=99, status=404)
        ask("/api/consumer/pause", post={"consumer": "shop.stock"})  # every act answers with the same fields
    with _started("web", "--port", "0") as output:
        found.note("bothends web", _line(output))


def _undoing(found: Documents) -> None:
    from bothends.testing import Harness
    from tests.features.sagas import trips

    url = "sqlite:///travel.db"
    with Harness(trips.travel, database=url) as h:
        h.connection().execute("begin")
        trips.travel.outbox.add(h.connection(), trips.Wanted("t"))
        h.connection().execute("commit")
        h.settle().advance(timedelta(hours=2))
    with mock.patch.dict(os.environ, BOTHENDS_APP=trips.__name__, BOTHENDS_DATABASE_URL=url):
        with _dashboard(found, trips.travel) as ask:
            ask("/api/sagas")
            ask("/api/sagas/instance?saga=trips&key=t")
        for line in (
            "list",
            "list --status aborted",
            "show trips t",
            "check",
            "abort trips t",
            "resolve trips t part.book#1 --done",
        ):
            found.command(f"sagas {line}")


def _steering(found: Documents) -> None:
    with psycopg.connect(os.environ["SHOP_DATABASE"]) as connection:
        shop.shop.outbox.add(connection, shop.Noted("soon"), id="soon", delay=timedelta(days=1), headers=[("a", b"b")])
        connection.execute(_TIMER)
    found.command("scheduled list --limit 1")
    found.command("scheduled show soon")
    found.command("scheduled show --timer remind")
    with _dashboard(found) as ask:
        ask("/api/scheduled")
        ask("/api/scheduled/event?service=shop&event_id=soon")
    found.command("scheduled run soon")
    found.command("scheduled cancel --timer remind")
    found.command("trace reminder")


def _limiting(found: Documents) -> None:
    """Declares a limit for a while, and lets a key wait for it."""
    from bothends import Limit

    consumer = shop.shop.consumers["stock"]
    consumer.limits = (Limit("tenant", rate="10/s", running=3, by=str),)
    with psycopg.connect(os.environ["SHOP_DATABASE"], autocommit=True) as connection:
        connection.execute(_LINE)
        for line in ("limits set tenant --rate 5/s", "limits list"):
            found.command(line)
        found.command("status", "with a line")
        with _dashboard(found) as ask:
            ask("/api/limits")
        found.command("limits reset tenant")
        connection.execute(
            "delete from bothends.blocked_keys where key = 'lined'; delete from bothends.parked where key = 'lined'"
        )
    consumer.limits = ()


def _running(found: Documents) -> None:
    """Leaves for a while the start markers of a message that runs alone, and of a batch."""
    with psycopg.connect(os.environ["SHOP_DATABASE"], autocommit=True) as connection:
        connection.execute(_RUNS)
        found.command("running")
        found.command("status", "with long runs")
        with _dashboard(found) as ask:
            ask("/api/running")
        connection.execute("delete from bothends.runs; delete from bothends.sessions where name = 'story'")


def _losing(found: Documents) -> None:
    """Leaves the rows of an event that was kept, and has not arrived."""
    event = [0, 1, 0, b"lost", "shop", "order.placed", "shop.events", b"lost", b"{}", None, b"", 1, None, None]
    with psycopg.connect(os.environ["SHOP_DATABASE"]) as connection:
        connection.execute(_MISSING)
        connection.execute(
            "insert into bothends.kept (source, topic, at, count, size, ids, events) "
            "values ('shop', 'shop.events', 1, 1, 1, '{}', %s)",
            [msgspec.msgpack.encode([event])],
        )
    for line in ("missing list", "outbox resend --for shop.stock --dry-run", "topics recover"):
        found.command(line)
    found.command("status", "with missing events")
    with _dashboard(found) as ask:
        ask("/api/missing")
        ask("/api/resend?all_consumers=true")
    found.command("missing dismiss shop.stock")


def _repairing(found: Documents, letters: dict[str, dict]) -> None:
    redriven, [stuck] = letters["redriven"]["id"], found.answer("dead list --outbox")
    for line in (
        "consumers resume shop.stock",
        f"dead redrive {redriven} --dry-run",
        f"dead redrive {redriven}",
        f"dead edit {letters['edited']['id']} --body body.json --redrive",
        f"dead discard {letters['discarded']['id']}",
        "dead redrive --outbox --dry-run",
        "dead redrive --outbox",
        f"dead discard {stuck['seq']} --outbox",
        f"keys retry --all {_STOCK}",
        f"keys retry later {_STOCK}",
        f"keys skip skipped {_STOCK}",
        f"keys replace later {_STOCK} --body body.json",
        "keys advance early --consumer shop.history --to 2",
        "consumers reset shop.stock --to earliest --dry-run",
        "consumers drop shop.stock --dry-run",
        "consumers forget shop.loop --dry-run",
        "consumers forget shop.loop",
        "erase --key discarded --dry-run",
        "erase --key discarded --unhandled",
        "purge",
        "topics delete shop.events",
    ):
        found.command(line)
