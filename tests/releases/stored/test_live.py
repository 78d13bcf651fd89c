"""Each release's own code leaves its state, and today's ``schema apply`` and ``run`` take over in real processes."""

import contextlib
import signal
import sqlite3
import subprocess
import sys
import uuid
from functools import partial
from pathlib import Path

import psutil
import pytest

from bothends.brokers.embedded import FORMAT
from tests.programs.processes import running
from tests.releases.listed import RELEASES
from tests.releases.stored import rows
from tests.releases.stored.sites import SQLITE, Site
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.history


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
