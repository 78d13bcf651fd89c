"""Today's code takes over the data that each release's own code wrote, as ``record.py`` keeps it."""

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

import bothends
from bothends.runtime.assembly import RelayAndWorkerBuilder
from tests.releases.listed import RELEASES
from tests.releases.stored import rows
from tests.releases.stored.conftest import slow_except_latest
from tests.releases.stored.record import load
from tests.releases.stored.sites import Site
from tests.waiting import HANG_S, until


@contextmanager
def running_here(service):
    entered, stop = threading.Event(), Future()

    async def main():
        async with bothends.running(service):
            entered.set()
            await asyncio.wrap_future(stop)

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(asyncio.run, main())
        try:
            until(lambda: entered.is_set() or done.done())
            assert entered.is_set()
            yield
        finally:
            stop.set_result(None)
            done.result(HANG_S)


@pytest.fixture
def check(take_over, monkeypatch):
    """Takes over as ``bothends run --adopt`` does, which restored data needs, but in this process."""
    threads = RelayAndWorkerBuilder.threads
    monkeypatch.setattr(RelayAndWorkerBuilder, "threads", lambda self, task: threads(self, task | {"adopt": True}))

    def check(site, *, stamped=False):
        load(site, stamped=stamped)
        today = take_over(site)
        rows.check_every_kind_is_there(today.before, site.release)
        assert {"name": "schema_version", "value": str(6 if stamped else site.release.tables)} in today.before["meta"]
        today.upgrade()
        today.go_on()
        today.finish(partial(running_here, today.shop.shop))

    return check


@pytest.mark.parametrize("release", slow_except_latest(RELEASES))
def test_recorded_data_is_taken_over_on_sqlite(release, check, tmp_path):
    check(Site(release, tmp_path))


@pytest.mark.slow
def test_a_file_that_the_second_release_stamped_as_its_own(check, tmp_path):
    check(Site(RELEASES[0], tmp_path), stamped=True)


@pytest.mark.parametrize("release", slow_except_latest(RELEASES))
def test_recorded_data_is_taken_over_on_postgresql(release, check, tmp_path, pg_database):
    check(Site(release, tmp_path, pg_database))


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_recorded_data_is_taken_over_on_the_newest_postgresql(release, check, tmp_path, pg18_database):
    check(Site(release, tmp_path, pg18_database))
