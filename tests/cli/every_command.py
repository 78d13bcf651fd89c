"""Runs a small application through every command that touches a database or a broker. For tests of rights."""

import json
import runpy
import sqlite3
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.cli.conftest import Cli
from tests.cli.test_processes import Running
from tests.docs.command_line import commands
from tests.waiting import HANG_S, until

__all__ = ["run_every_command"]

NO_SERVER = {"config", "init", "plan", "contracts write", "contracts check", "schema sql", "topics resources"}
APP = """
import os
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from bothends import Context, Limit, Retry, Service, StepFailed, TimedOut, command, event
from bothends.explorer import case

@event("order.placed", key="order", topic="NAME.events")
@dataclass(frozen=True)
class Placed:
    order: str
    sku: str

@event("order.changed", key="order", sequence="version", topic="NAME.events")
@dataclass(frozen=True)
class Changed:
    order: str
    version: int

@command("order.quote", receiver="NAME", topic="NAME.commands")
@dataclass(frozen=True)
class Quote:
    order: str

@event("order.wanted", key="order", topic="NAME.events")
@dataclass(frozen=True)
class Wanted:
    order: str = ""

@command("order.ship", receiver="nobody", topic="NAME.commands")
@dataclass(frozen=True)
class Ship:
    order: str

@event("order.shipped")
@dataclass(frozen=True)
class Shipped: ...

service = Service("NAME", replies="NAME.replies", outbox_keep=KEEP)
stock = service.consumer("stock", owner="team", retry=Retry(attempts=1, then="hold"))

def note(line: str) -> None:
    with open("handled", "a") as file:
        file.write(line + "\\n")

@stock.handle(Placed)
def reserve(placed: Placed, ctx: Context) -> None:
    if placed.sku == "bad" and not Path(f"mended-{placed.order}").exists():
        raise ValueError("no such article")
    if placed.order != "checked":
        note(placed.order)

@stock.handle(Changed)
def change(changed: Changed, ctx: Context) -> None:
    note(changed.order)

@service.consumer("quotes", owner="team", limit=Limit("quotes", rate="100/s", running=2)).handle(Quote)
def quote(request: Quote, ctx: Context) -> None:
    ctx.reply(Placed(request.order, "quoted"))

slow = service.consumer("slow", owner="team", retry=Retry(attempts=5, first_s=3000, cap_s=3000))

@slow.handle(Placed)
def wait(placed: Placed, ctx: Context) -> None:
    if placed.sku == "late":
        raise ValueError("not yet")
    if placed.sku == "replaced":
        note("replaced")

shipping = service.saga("shipping", state=Wanted, key="order", owner="team")
shipping.step(Ship, done=Shipped)
shipping.starts(Wanted)(lambda e, s: s.send(Ship(s.key), undo=None, within=timedelta(seconds=1 if s.key == "due" else 3000)))
shipping.on(Shipped)(lambda e, s: s.finish())
shipping.on(StepFailed, TimedOut)(lambda e, s: s.abort())
shipping.sample(Wanted("checked"))

@case
def an_order(db):
    return [Placed("checked", "a")]

if os.environ.get("WITH_OLD_CONSUMER"):
    service.consumer("old", owner="team").handle(Placed)(lambda placed: None)
"""


def run_every_command(
    bothends: Cli,
    database_url: str,
    broker_url: str,
    *,
    admin_database_url: str | None = None,
    admin_broker_url: str | None = None,
    adding_database_url: str | None = None,
    name: str = "shop",
    for_admin: tuple[str, ...] = ("schema apply", "check", "demo"),
    migrated: Callable[[], object] = lambda: None,
    accepted_risks: tuple[str, ...] = ("fsync",),
    broker_urls: dict[str, str] | None = None,
    keep: bool = False,
) -> None:
    """Asserts the result of each command, and fails if the command line has one that is neither run nor in ``NO_SERVER``.

    The service is called ``name``. Its topics are NAME.events, .commands, .replies and .shipping.replies, and its consumers
    NAME.stock, .slow, .quotes, .shipping, .old and .replies.

    The commands in ``for_admin`` get the admin's URLs, which default to the others; `demo`
    has topics of its own. ``migrated`` is called once the tables exist. Events are added through ``adding_database_url``.
    `doctor` must find no error but those of the rules ``accepted_risks``. ``broker_urls`` has commands with a user of
    their own. ``keep`` sets ``outbox_keep``.
    """
    user, admin = (database_url, broker_url), (admin_database_url or database_url, admin_broker_url or broker_url)
    with pytest.MonkeyPatch.context() as patch:
        own = {command: (database_url, url) for command, url in (broker_urls or {}).items()}
        tour = _Tour(bothends, patch, name, user, dict.fromkeys(for_admin, admin) | own, keep)
        tour("schema apply")
        migrated()
        _prepare(tour)
        with tour.process("run", ready=2, WITH_OLD_CONSUMER="1"):
            _fill(tour, adding_database_url or database_url)
        with tour.process("relay"), tour.process("work"):
            _ask(tour)
            _look(tour, accepted_risks)
            _resend(tour)
            _mend_dead_letters(tour)
            _mend_keys(tour)
            _steer(tour)
            _close_sagas(tour)
        _serve(tour)
        _clear_up(tour)
        _try_out(tour)
    every = {full.removeprefix("bothends ") for full, _ in commands()}
    assert every == tour.ran | NO_SERVER, f"neither run nor listed, or gone: {every ^ (tour.ran | NO_SERVER)}"


class _Tour:
    """Runs commands with the URLs that are meant for them, and notes which have run."""

    def __init__(
        self,
        cli: Cli,
        patch: pytest.MonkeyPatch,
        name: str,
        urls: tuple[str, str],
        special: dict[str, tuple[str, str]],
        keep: bool,
    ) -> None:
        self.cli, self.name, self.keep, self.ran = cli, name, keep, set()
        self.topics = [f"{name}.{topic}" for topic in ("commands", "events", "replies", "shipping.replies")]
        self.topics += [f"{topic}.bothends-manifests" for topic in self.topics[:2] if keep]
        self._patch, self._urls, self._special, self._running = patch, urls, special, []
        (cli.folder / "toured.py").write_text(APP.replace("NAME", name).replace("KEEP", "timedelta(1)" if keep else "None"))
        (cli.folder / "bothends.toml").write_text('app = "toured"\npartitions = 2\n')
        (cli.folder / "handled").touch()
        self.declared = runpy.run_path("toured.py")

    def urls(self, command: str) -> dict[str, str]:
        self.ran.add(command)
        return dict(zip(("BOTHENDS_DATABASE_URL", "BOTHENDS_BROKER_URL"), self._special.get(command, self._urls), strict=True))

    def text(self, command: str, *more: object, status: int = 0) -> str:
        for variable, url in self.urls(command).items():
            self._patch.setenv(variable, url)
        return self.cli(*command.split(), *map(str, more), status=status)

    def __call__(self, command: str, *more: object, status: int = 0) -> Any:
        return json.loads(self.text(command, *more, "--json", status=status))

    @contextmanager
    def process(self, command: str, ready: int = 1, **variables: str) -> Iterator[None]:
        one = Running(self.cli.folder, command, **self.urls(command), **variables)
        self._running.append(one)
        try:
            self.until(lambda: len(one.lines("ready")) >= ready)
            yield
        finally:
            self._running.remove(one)
            one.process.terminate()
            one.process.wait(2 * HANG_S)
        log = one.log.read_text()
        assert one.process.returncode == 0, log[-4000:]
        assert not [line for line in log.splitlines() if "denied" in line.lower() or "child_died" in line]

    def until(self, condition: Callable[[], Any]) -> Any:
        def logs() -> str:
            return "\n".join(one.log.read_text()[-3000:] for one in self._running)

        def meanwhile() -> None:
            assert all(one.process.poll() is None for one in self._running), logs()
            with pytest.raises(subprocess.TimeoutExpired):
                self._running[-1].process.wait(0.1)

        return until(condition, said=logs, meanwhile=meanwhile)

    def handled(self, line: str) -> None:
        self.until(lambda: line in Path("handled").read_text().split())


def _prepare(tour: _Tour) -> None:
    assert tour("schema status")[0]["ok"]
    assert {row["state"] for row in tour("topics check", status=1)} == {"missing"}
    assert set(tour("topics create")["created"]) == set(tour.topics)
    assert {row["state"] for row in tour("topics check") if row["needed"]} == {"ok"}


def _fill(tour: _Tour, url: str) -> None:
    """Leaves one handled event, four dead letters, two keys that wait for a retry, one for a version, and two instances."""
    service, placed = tour.declared["service"], tour.declared["Placed"]
    events = [
        placed("good", "a"),
        *(placed(key, "bad") for key in ("redrive", "edit", "discard", "retry")),
        placed("skip", "late"),
        placed("replace", "late"),
        tour.declared["Changed"]("gap", 2),
        *map(tour.declared["Wanted"], ("due", "open")),
    ]
    sqlite = url.startswith("sqlite:///")
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"), timeout=HANG_S) if sqlite else psycopg.connect(url)) as db:
        if sqlite:
            db.execute("begin immediate")
        for event in events:
            service.outbox.add(db, event, id=f"id-{event.order}")
        for key in ("hastened", "cancelled"):
            service.outbox.add(db, placed(key, "a"), id=f"id-{key}", delay=timedelta(days=1))
        db.commit()
    tour.handled("good")
    tour.until(lambda: len(tour("dead list")) == 4 and len(tour("keys list")) == 7)


def _ask(tour: _Tour) -> None:
    asking = f"import toured as t; print(t.service.ask(t.Quote('q'), reply=t.Placed, timeout_s={HANG_S}, id='asked').sku)"
    tour("requests list")  # sets the variables that the program inherits
    done = subprocess.run([sys.executable, "-c", asking], capture_output=True, text=True, timeout=2 * HANG_S, check=False)
    assert done.stdout == "quoted\n", done.stderr
    assert [row["id"] for row in tour("requests list")] == ["asked"]
    assert tour("requests show", "asked")[0]["state"] == "answered"


def _look(tour: _Tour, accepted_risks: tuple[str, ...]) -> None:
    stock = f"{tour.name}.stock"
    assert stock in tour.text("status")
    tour.until(lambda: tour("running") == [])
    for command, status in (("status", 0), ("health", 1), ("metrics", 0)):
        said = tour.text(command, status=status) + tour.cli.err
        assert stock in said
        assert not any(word in said.lower() for word in ("denied", "not answer", "not respond", "cannot be reached")), said
    assert tour("doctor", *(f"--ignore={rule}" for rule in accepted_risks))["ok"]
    assert stock in tour.text("trace", "id-good")
    assert [event["id"] for event in tour("trace", "--key", "good")] == ["id-good"]
    assert [flow["added_by"] for flow in tour("topics map") if flow["event"] == "order.changed"] == [[tour.name]]
    assert stock in [row["consumer"] for row in tour("consumers list")]
    assert tour("limits set", "quotes", "--running", "3", "--yes")["changed"]
    assert [row["running"] for row in tour("limits list")] == [3]
    assert tour("limits reset", "quotes", "--yes")["changed"]
    assert tour("consumers drop", stock, "--value", "nobody", "--yes")["dropped"] == 0
    assert tour("consumers pause", stock, "--yes")["changed"]
    assert tour("consumers resume", stock, "--yes")["changed"]
    assert tour("dead list", "--outbox") == tour("keys list", "--outbox") == tour("missing list")["events"] == []
    assert tour("missing dismiss", stock, "--yes")["events"] == 0


def _resend(tour: _Tour) -> None:
    stock = f"{tour.name}.stock"
    tour.text("outbox resend", "--id", "id-good", "--for", stock, "--yes", status=0 if tour.keep else 2)
    if not tour.keep:
        assert "has kept no published events" in " ".join(tour.cli.err.split())
        return
    assert "1 event" in tour.cli.out
    tour.until(
        lambda: [
            source
            for one in tour("status")["consumers"]
            if one["consumer"] == stock
            for source in one["verified"]
            if source["until"]
        ]
    )


def _mend_dead_letters(tour: _Tour) -> None:
    letters = {row["key"]: row["id"] for row in tour("dead list")}
    assert "no such article" in tour.text("dead show", letters["edit"])
    [cause] = tour("dead list", "--group", "fingerprint")
    assert tour("dead hold", cause["fingerprint"], "--until", "1h", "--reason", "known")["until"]
    assert tour("dead release", cause["fingerprint"])["released"]
    muted = ("dead_letters", f"{tour.name}.stock", "--yes")
    assert tour("mute", *muted, "--until", "1h", "--reason", "known")["until"]
    assert tour("unmute", *muted)["unmuted"]
    Path("mended-redrive").touch()
    redriven = tour("dead redrive", letters["redrive"], "--yes", "--wait", "--wait-timeout", HANG_S)
    assert (redriven["done"], redriven["unsure"]) == (1, 0)
    assert [job["id"] for job in tour("dead jobs")] == [redriven["job"]]
    assert tour("dead cancel", redriven["job"])["redriven"] == 1
    Path("body").write_text('{"order":"edit","sku":"a"}')
    assert tour("dead edit", letters["edit"], "--body", "body", "--redrive", "--yes")["changed"]
    tour.handled("edit")
    assert tour("dead discard", letters["discard"], "--yes")["discarded"] == 1


def _mend_keys(tour: _Tour) -> None:
    stock, slow = (("--consumer", f"{tour.name}.{consumer}") for consumer in ("stock", "slow"))
    assert [row["id"] for row in tour("keys show", "skip", *slow)["waiting"]] == ["id-skip"]
    Path("mended-retry").touch()
    tour("keys retry", "retry", *stock, "--yes")
    tour.handled("retry")
    tour("keys skip", "skip", *slow, "--yes")
    tour.until(lambda: [row["key"] for row in tour("dead list")] == ["skip"])
    Path("body").write_text('{"order":"replace","sku":"replaced"}')
    tour("keys replace", "replace", *slow, "--body", "body", "--yes")
    tour.handled("replaced")
    assert tour("keys advance", "gap", "--to", 1, *stock, "--yes")["to"] == 1
    tour.handled("gap")


def _steer(tour: _Tour) -> None:
    assert [row["key"] for row in tour("scheduled list")["scheduled"]] == ["hastened", "cancelled"]
    assert "cancelled" in tour("scheduled show", "id-cancelled")["body"]
    assert tour("scheduled cancel", "id-cancelled", "--yes")["outcome"] == "cancelled"
    assert tour("scheduled run", "id-hastened", "--yes")["outcome"] == "due_now"
    tour.handled("hastened")


def _close_sagas(tour: _Tour) -> None:
    """Nobody answers their steps, and the deadline of one fires."""
    tour.until(lambda: {one["key"]: one["status"] for one in tour("sagas list")} == {"due": "aborted", "open": "running"})
    assert "from 2 open instances" in tour.text("sagas check")
    assert tour("sagas show", "shipping", "open")["waits_for"] == ["order.ship"]
    assert [one["status"] for one in tour("sagas abort", "shipping", "open", "--yes")] == ["aborted"]
    for key in ("due", "open"):
        tour("sagas resolve", "shipping", key, "order.ship#1", "--not-done", "--yes")
    assert tour("sagas list") == []


def _serve(tour: _Tour) -> None:
    tour("schema status")  # sets the variables that the dashboard inherits
    tour.ran.add("web")
    command = [Path(sys.executable).parent / "bothends", "web", "--port", "0", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as web:
        try:
            links = json.loads(web.stdout.readline())
            browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
            browser.open(links["login_url"], timeout=HANG_S).close()
            with browser.open(links["url"] + "api/status", timeout=HANG_S) as answer:
                said = answer.read().decode()
        finally:
            web.terminate()
    assert f"{tour.name}.stock" in said
    assert "denied" not in said


def _clear_up(tour: _Tour) -> None:
    stock = f"{tour.name}.stock"
    assert tour("erase", "--key", "skip", "--unhandled", "--yes")["erased"]
    assert tour("consumers reset", stock, "--to", "earliest", "--yes")["dropped"]
    assert tour("consumers reset", stock, "--to", "latest", "--yes")["moves"]
    assert tour("consumers reset", stock, "--to", "2020-01-01T00:00:00Z", "--yes")["moves"]
    assert tour("consumers forget", f"{tour.name}.old", "--yes")["consumer"] == f"{tour.name}.old"
    assert tour("topics recover", "--yes")["moved"] == []
    assert stock in tour("purge", "--yes")["kept_s"]
    assert set(tour("topics delete", *tour.topics, "--yes")["deleted"]) == set(tour.topics)
    assert "detached" in tour.text("consumers detach", "--yes")


def _try_out(tour: _Tour) -> None:
    """Runs the two commands that make databases, schemas or topics of their own."""
    assert tour("check", "--budget", 3)["ok"]
    database, broker = tour.urls("demo").values()
    servers = ([] if database.startswith("sqlite") else ["--database", database]) + (
        [] if broker.startswith("embedded") else ["--broker", broker]
    )
    done = subprocess.run(
        [Path(sys.executable).parent / "bothends", "demo", "--events", "5", "--faults", "none", *servers],
        capture_output=True,
        text=True,
        timeout=3 * HANG_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
