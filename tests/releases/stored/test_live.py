"""Each release's own code leaves its state, and today's ``schema apply`` and ``run`` take over in real processes."""

import contextlib
import shutil
import signal
import sqlite3
import subprocess
import sys
import uuid
from functools import partial
from pathlib import Path

import psutil
import pytest

from bothends.brokers.embedded_formats import FORMAT
from tests.programs.processes import running
from tests.releases.listed import RELEASES
from tests.releases.stored import rows
from tests.releases.stored.sites import SQLITE, Site
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.history, pytest.mark.slow]


@pytest.fixture(params=["sqlite-embedded", pytest.param("postgresql-kafka", marks=pytest.mark.needs("postgresql", "kafka"))])
def site_of(request, tmp_path):
    if request.param == "sqlite-embedded":
        return partial(Site, folder=tmp_path)
    database, broker, prefix = map(request.getfixturevalue, ("pg_database", "kafka_url", "topic_prefix"))
    return partial(
        Site, folder=tmp_path, database=database, broker=broker, topic_prefix=prefix, group_prefix=f"{uuid.uuid4().hex[:12]}-"
    )


def kill(process):
    """Kills a supervisor and its children."""
    supervisor = psutil.Process(process.pid)
    supervisor.suspend()
    for one in [*supervisor.children(recursive=True), supervisor]:
        with contextlib.suppress(psutil.NoSuchProcess):
            one.kill()
    assert process.wait(HANG_S) == -signal.SIGKILL


@contextlib.contextmanager
def bothends_run(site, **variables):
    with running(site.folder, "-m", "bothends", "run", "--json", **site.variables(), **variables) as run:
        try:
            yield run
            assert run.process.poll() == -signal.SIGKILL or run.stop() == 0
        except AssertionError as error:
            error.add_note(run.said()[-6000:])
            raise
        finally:
            if run.process.poll() is None:
                kill(run.process)


def die(when, *command):
    script = Path(__file__).with_name("dying.py")
    died = subprocess.run([sys.executable, "-P", script, when, *command], capture_output=True, text=True, timeout=HANG_S)
    assert died.returncode == -signal.SIGKILL, died.stdout + died.stderr


def format_of_log():
    with contextlib.closing(sqlite3.connect("events.db")) as log:
        return log.execute("pragma user_version").fetchone()[0]


def left_by(site, take_over):
    site.leave()
    today = take_over(site)
    rows.check_every_kind_is_there(today.before, site.release)
    return today


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_today_takes_over(release, site_of, take_over):
    today = left_by(site_of(release), take_over)
    today.upgrade()
    today.go_on()
    today.finish(partial(bothends_run, today.site))


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_killed_amid_the_upgrade(release, site_of, take_over):
    site = site_of(release)
    today = left_by(site, take_over)
    for when in ("amid", "commit") if release.first_line else ("commit",):
        die(when, "schema", "apply")
        assert rows.tables(site) == today.before
    if site.database == SQLITE and release.embedded_log < FORMAT:
        die("log", "topics", "check")
        assert format_of_log() == release.embedded_log
    today.upgrade()
    today.go_on()
    # The handler hangs after its outside call, with its row written and its event emitted.
    with bothends_run(site, SHOP_HANG_IN="unread-5") as run:
        until((site.folder / "hangs").exists)
        kill(run.process)
    today.finish(partial(bothends_run, site))


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_events_that_are_only_in_the_write_ahead_log_arrive(release, tmp_path, pg_database, take_over):
    site = Site(release, tmp_path, pg_database, relay_source="message")
    site.leave("messages")
    today = take_over(site)
    assert today.before["outbox"] == today.before["held"] == []
    today.command("schema", "apply")
    today.command("topics", "create")
    names = ["done-1", "waiting-1", "waiting-2"]
    with bothends_run(site):
        until(lambda: all("waiting-2" in today.handled()[name, "a"] for name in ("ledger", "archive")))
    assert today.handled() == {("ledger", "a"): names, ("archive", "a"): names}


@pytest.mark.parametrize("database", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
@pytest.mark.parametrize("release", [release for release in RELEASES if release.tables >= 12], ids=str)
def test_work_that_waits_for_an_outage_a_limit_a_timer_or_a_step_is_finished(release, database, request, tmp_path):
    site = Site(release, tmp_path, SQLITE if database == "sqlite" else request.getfixturevalue("pg_database"))
    shutil.copy(Path(__file__).with_name("waiting_shop.py"), tmp_path / "shop.py")

    def handled():
        return [row["name"] for row in sorted(rows.tables(site)["handled"], key=lambda row: int(row["n"]))]

    def by_today(*arguments):
        with running(tmp_path, "-m", "bothends", *arguments, **site.variables()) as command:
            assert command.process.wait(HANG_S) == 0, command.said()

    site.python_of(release, "-m", "bothends", "schema", "apply")
    site.python_of(release, "-m", "bothends", "topics", "create")
    site.python_of(release, "shop.py", "events")
    with bothends_run(site, SHOP_TROUBLE="1", PYTHONPATH=release.environment()["PYTHONPATH"]):
        until(lambda: len(handled()) == 3 and len(rows.tables(site)["parked"]) == 4 + 2 + 1)  # payments, mail, cards
    site.python_of(release, "shop.py", "timer")
    site.python_of(release, "-m", "bothends", "limits", "set", "mail", "--rate", "100/s", "--yes")
    assert sorted(handled()) == ["mailed a 1", "mailed b 1", "reserved"]

    by_today("schema", "apply")
    with bothends_run(site):
        until(lambda: len(handled()) >= 11 and not rows.tables(site)["parked"])
    for start in ("paid a", "mailed a"):
        assert [name for name in handled() if name.startswith(start)] == [f"{start} {number}" for number in (1, 2, 3)]
    assert sorted(name for name in handled() if " a " not in name) == [
        "mailed b 1", "paid b 1", "released", "reminded", "reserved"
    ]  # fmt: skip
    assert rows.tables(site)["dead_letters"] == []
