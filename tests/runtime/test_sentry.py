"""Real workers with the real ``sentry_sdk``. It has no DSN, and its transport writes to a file when it is flushed."""

import json
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from importlib.metadata import version

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, write_tasks
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

SENTRY = """
import json, logging, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

class Memory(sentry_sdk.Transport):
    items = []

    def capture_envelope(self, envelope):
        self.items += [{"kind": item.type, "text": item.get_bytes().decode()} for item in envelope.items]
        self.items.append({"kind": "headers", "text": json.dumps(envelope.headers)})

    def flush(self, timeout, callback=None):
        with open("sentry", "a") as file:
            while self.items:
                print(json.dumps(self.items.pop(0)), file=file, flush=True)

def mark(event, hint):
    return event | {"dist": "marked"}

def start(logs):
    more = {"integrations": [LoggingIntegration(event_level=logging.ERROR)], "traces_sample_rate": 1.0} if logs else {}
    if logs:
        more["before_send"] = mark
    if sentry_sdk.VERSION.startswith("2."):
        more["_experiments"] = {"enable_logs": True}
    elif logs:
        more["before_send_span"] = lambda span, hint: None  # Sentry then sends the span as it was
    sentry_sdk.init(dsn="", spotlight=False, transport=Memory(), **more)
    sentry_sdk.set_tag("region", "north")
"""
APP = """
import importlib, logging, os, threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date, timedelta
from pathlib import Path
import sentry_sdk, reporting
from bothends import JobRun, Permanent, Retry, Service, event

reporting.start(logs=bool(os.environ["MORE"]))
shop = Service("shop", database="sqlite:///shop.db", broker="embedded:///events.db", redact=["email", "born"])
TWICE = Retry(attempts=2, first_s=0.01)
trace = sentry_sdk.start_transaction if sentry_sdk.VERSION.startswith("2.") else sentry_sdk.start_span

@event("user.signed_up", key="team", topic="shop.events")
@dataclass
class SignedUp:
    team: str
    name: str
    email: str
    born: date

def greet(user):
    if user.name == "earlier":
        sentry_sdk.set_user({"id": "earlier"})
        sentry_sdk.Scope.get_current_scope().set_tag("customer", "earlier")
        sentry_sdk.add_breadcrumb(message="earlier")
        return
    copy, fetched = user.email, {"email": os.environ["FETCHED"]}
    sentry_sdk.set_extra("user", user)
    sentry_sdk.add_breadcrumb(message=f"writing to {copy}", data=fetched)
    sentry_sdk.Scope.get_isolation_scope().add_attachment(bytes=copy.encode(), filename="note")
    logging.getLogger("shop").warning("no mailbox for %s", copy)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(measure, copy).result()
    if os.environ["MORE"]:
        with sentry_sdk.scope.new_scope(), trace(name=f"give up on {copy}"):
            sentry_sdk.capture_message("giving up")  # with the variables of its stack
    raise ValueError(f"{copy} has no mailbox at /lookup?token={os.getpid()}")

def measure(email):
    with sentry_sdk.scope.new_scope(), trace(name=f"look up {email}"):
        if "log" in os.environ["KINDS"]:
            importlib.import_module("sentry_sdk.logger").info("looked up {who}", who=email)
        if "trace_metric" in os.environ["KINDS"]:
            sentry_sdk.metrics.count("lookups", 1, attributes={"who": email})

@shop.consumer("plain", retry=TWICE, concurrency=1).handle(SignedUp)
def plain(user: SignedUp, ctx) -> None:
    message = ctx.message
    greet(user)

@shop.consumer("coroutine", retry=TWICE, concurrency=1).handle(SignedUp)
async def coroutine(user: SignedUp) -> None:
    greet(user)

@shop.consumer("batch", retry=TWICE, concurrency=1).handle(SignedUp, batch=True)
def batch(users: list[SignedUp]) -> None:
    for user in users:
        greet(user)

@shop.job("sweep", every=timedelta(seconds=1))
def sweep(run: JobRun) -> None:
    if not Path("swept").exists():
        Path("swept").touch()
        raise Permanent("no broom")

@shop.consumers["sweep"].on_dead(JobRun)
def complain(run: JobRun) -> None:
    raise KeyError("no janitor")

if os.environ["MORE"]:
    @shop.consumer("stuck", retry=Retry(attempts=1), timeout_s=0.2).handle(SignedUp)
    def stuck(user: SignedUp) -> None:
        if user.name == "failing":
            threading.Event().wait()

if __name__ == "__main__":
    import sqlite3
    from bothends import cli

    assert cli.run(["schema", "apply", "--app", "shop"]) == 0
    with sqlite3.connect("shop.db") as db:
        db.execute("begin")
        for name in ("earlier", "failing"):
            shop.outbox.add(db, SignedUp("a", name, os.environ["EMAIL"], date.fromisoformat(os.environ["BORN"])))
        shop.outbox.add(db, {"team": "b"}, type="user.signed_up", topic="shop.events")
"""
SECRETS = {"EMAIL": "jos\u00e9.o'hara@example.org", "BORN": "1867-11-07", "FETCHED": "fetched@example.org"}
VERSION = tuple(map(int, version("sentry-sdk").split(".")[:2]))
KINDS = {kind for kind, since in {"event": (2, 0), "log": (2, 30), "trace_metric": (2, 44)}.items() if since <= VERSION}
TRACED = "span" if VERSION >= (3, 0) else "transaction"


def received(folder):
    items = [json.loads(line) for line in (folder / "sentry").read_text().splitlines()]
    return items, [json.loads(item["text"]) for item in items if item["kind"] == "event"]


def dead_letters(folder):
    with closing(sqlite3.connect(folder / "shop.db", timeout=HANG_S)) as db:
        return db.execute("select count(*) from bothends_dead_letters").fetchone()[0]


@contextmanager
def running(folder, app, **variables):
    """Runs ``app`` as a program, and then its relay and worker until the block ends."""
    (folder / "reporting.py").write_text(SENTRY)
    (folder / "shop.py").write_text(app)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS_", "SENTRY_"))}
    environment |= variables | {"BOTHENDS_RUNTIME_DIR": str(folder / "run")}
    subprocess.run([sys.executable, "shop.py"], cwd=folder, env=environment, check=True, timeout=HANG_S)
    command = [sys.executable, "-m", "bothends", "run", "shop", "--create-topics", "--stop-timeout", f"{HANG_S:.0f}s"]
    with subprocess.Popen(command, cwd=folder, env=environment) as process:
        try:
            yield
        finally:
            process.send_signal(signal.SIGTERM)
            process.wait(HANG_S)


@pytest.fixture(scope="module", params=["default", "logging, traces and a stuck handler"])
def sentry(request, tmp_path_factory):
    """Returns whether it has more than the defaults, all items that Sentry has got, and the events among them."""
    folder, more = tmp_path_factory.mktemp("sentry"), request.param != "default"
    with running(folder, APP, MORE="yes" * more, KINDS=" ".join(KINDS), **SECRETS):
        until(lambda: dead_letters(folder) == 7 + 2 * more)
    return more, *received(folder)


def test_a_dead_letter_is_one_event_named_after_its_handler(sentry):
    more, _, events = sentry
    expected = [(f"shop.{name}", reason) for name in ("plain", "coroutine", "batch") for reason in ("handler_error", "schema")]
    expected += [("shop.sweep", "permanent"), *[("shop.stuck", "handler_timeout"), ("shop.stuck", "schema")] * more]
    expected += [("shop.complain", "on_dead_failed")]
    found = [(one.get("transaction"), one["tags"].get("bothends.dead")) for one in events if not _is_another(one)]
    assert sorted(found, key=str) == sorted(expected, key=str)


def _is_another(event):
    return event.get("message") == "giving up" or event.get("extra", {}).get("event") == "handler_abandoned"


def test_an_event_has_what_its_own_run_has_set_and_nothing_of_earlier_ones(sentry):
    failures = [one for one in sentry[2] if one["tags"].get("bothends.dead") == "handler_error"]
    assert len(failures) == 3
    for one in failures:
        assert "user" not in one
        assert one["tags"].keys() == {"region", "bothends.consumer", "bothends.type", "bothends.dead"}
        assert one["contexts"]["bothends"]["attempt"] == 2
        said = [crumb["message"] for crumb in one["breadcrumbs"]["values"] if crumb.get("category") != "shop"]
        assert said == ["writing to [redacted]"]
    assert len({one["contexts"]["trace"]["trace_id"] for one in failures}) == 3


def test_the_applications_own_hook_sees_each_event(sentry):
    more, _, events = sentry
    assert {one.get("dist") for one in events} == {"marked" if more else None}


def test_redact_applies_to_all_that_sentry_gets(sentry):
    more, items, events = sentry
    assert {"attachment", *KINDS, *[TRACED] * more} <= {item["kind"] for item in items}
    assert [
        (item["kind"], part) for item in items for part in ("hara@", "1867,", "1867-", "fetched@") if part in item["text"]
    ] == []
    [event] = [one for one in events if one.get("transaction") == "shop.plain" and "exception" in one]
    [error] = event["exception"]["values"]
    variables = error["stacktrace"]["frames"][-1]["vars"]
    assert error["value"] == "[redacted] has no mailbox at /lookup?token=***"
    assert variables["user"] == "SignedUp(team='a', name='failing', email=[redacted], born=[redacted])"
    assert (variables["copy"], variables["fetched"]) == ('"[redacted]"', {"email": "[redacted]"})


def test_an_exit_without_atexit_sends_what_waits(tmp_path):
    """The relay's dead letter is in the transport when the process ends, as it does for handlers that are stuck."""
    (tmp_path / "reporting.py").write_text(SENTRY)
    code = """
import reporting
from bothends.engine.relay.events import OutboxEventDeadLettered
from bothends.runtime import child, counters

reporting.start(logs=True)
counters.MessageCountLogger(0).observe(OutboxEventDeadLettered("shop.events", "too_large", True))
child._exit_with_threads(3)
"""
    assert subprocess.run([sys.executable, "-c", code], cwd=tmp_path, check=False, timeout=HANG_S).returncode == 3
    [event] = received(tmp_path)[1]
    assert (event["transaction"], event["tags"]["bothends.dead"]) == ("relay", "too_large")


def test_a_task_of_django_has_its_own_name_and_user(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.write("reporting.py", SENTRY)
        project.settings(f"""
            import reporting
            reporting.start(logs=True)
            TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"concurrency": 1}}}}}}
        """)
        write_tasks(
            project,
            """
            import sentry_sdk
            from bothends import Permanent

            @task
            def log_in():
                sentry_sdk.set_user({"id": "earlier"})
                transaction.on_commit(lambda: sentry_sdk.set_tag("customer", "earlier"))
                refund.enqueue()

            @task
            def refund():
                Effect.objects.count()  # Sentry 3 names a scope after each span that has no parent
                raise Permanent("no such card")
            """,
        )
        project.migrate()
        project.python("from shop.tasks import *\nlog_in.enqueue()")
        process = project.start("bothends", "run")
        project.until(lambda: project.sql("select 1 from bothends_dead_letters"))
        process.terminate()
        assert process.wait(HANG_S) == 0
    [event] = received(tmp_path)[1]
    assert (event["transaction"], event.get("user"), event["tags"].get("customer")) == ("shop.tasks.refund", None, None)
    assert event["exception"]["values"][-1]["value"] == "no such card"


def test_a_worker_does_not_import_it():
    code = "import sys, bothends.runtime.child, bothends.engine.worker; assert 'sentry_sdk' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=HANG_S)
