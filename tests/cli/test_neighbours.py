"""Commands demand of a service only what it has, and leave its neighbours' rows alone."""

import asyncio
import json

import pytest

from bothends import ConfigError, Service, running
from bothends.service.application import load
from tests.cli.conftest import SHOP
from tests.waiting import until

pytestmark = pytest.mark.slow

DAY_S = 86_400.0
JOBS = """
from datetime import timedelta
from bothends import JobRun, Service

nightly, runs = Service("nightly"), []
nightly.job("count", every=timedelta(seconds=1), owner="team")(lambda run: runs.append(run))
"""


def history(shelf, service):
    """Leaves a closed dead letter, a given id and an audit row, all 100 days old."""
    number = shelf.letter(service, consumer=f"{service}.stock")
    shelf.sql("update {s}.dead_letters set state = 'done', changed_at = {ago:s} where id = :id", id=number, s=100 * DAY_S)
    shelf.sql("insert into {s}.given_ids (id, source, given_at) values ('1', :name, {ago:s})", name=service, s=100 * DAY_S)
    shelf.sql("insert into {s}.audit (by, verb, target, at) values ('a', 'old', :name, {ago:s})", name=service, s=100 * DAY_S)


def kept(shelf):
    return [
        sorted(name for (name,) in shelf.sql(f"select {rows}"))
        for rows in (
            "message_id from {s}.dead_letters",
            "source from {s}.given_ids",
            "target from {s}.audit where verb = 'old'",
        )
    ]


def test_purge_keeps_what_a_neighbour_wants_for_longer(bothends, project, shelf, monkeypatch):
    (project / "ledger.py").write_text("from bothends import Service\nledger = Service('ledger')")
    bothends("topics", "create")
    history(shelf, "inventory")
    history(shelf, "ledger")

    def purge_ledger(days):
        with monkeypatch.context() as patch:
            patch.setenv("BOTHENDS_HISTORY_KEEP_DAYS", str(days))
            patch.setenv("BOTHENDS_GIVEN_ID_KEEP_DAYS", str(days))
            bothends("purge", "ledger", "--yes")

    bothends("purge", "--yes")
    assert kept(shelf) == [["ledger"], ["ledger"], ["inventory", "ledger"]], "the neighbour's retention is not known yet"
    purge_ledger(3650)
    bothends("purge", "--yes")
    assert kept(shelf) == [["ledger"], ["ledger"], ["inventory", "ledger"]]
    purge_ledger(30)
    assert kept(shelf) == [[], [], []]


def test_a_service_with_only_jobs_needs_no_broker(bothends, project, shelf):
    (project / "shop.py").write_text(JOBS)
    (project / "bothends.toml").write_text('app = "shop"\ndatabase_url = "sqlite:///shop.db"\n')
    [service] = load("shop").services

    async def work():
        async with running(service):
            await asyncio.to_thread(until, lambda: __import__("shop").runs)

    asyncio.run(work())
    bothends("purge", "--yes")
    assert bothends.json("topics", "create") == {"created": [], "there": []}
    bothends("doctor")
    assert "broker" not in bothends.out


def test_a_job_beside_events_still_needs_a_broker(bothends, project, shelf):
    (project / "shop.py").write_text(JOBS + SHOP.partition("inventory =")[0])
    (project / "bothends.toml").write_text('app = "shop"\ndatabase_url = "sqlite:///shop.db"\n')
    with pytest.raises(ConfigError, match="broker_url"):
        asyncio.run(running(load("shop").services[0]).__aenter__())


def test_doctor_demands_no_owner_for_replies(bothends, project, shelf):
    (project / "shop.py").write_text(SHOP.replace('Service("inventory")', 'Service("inventory", replies="inventory.replies")'))
    bothends("topics", "create")
    assert "no owner" not in json.dumps(bothends.json("doctor"))


@pytest.mark.parametrize("old", ["inventory.stock", "store.stock"])
def test_status_shows_the_dead_letters_while_an_old_worker_has_written_its_name_back(bothends, project, shelf, old):
    (project / "shop.py").write_text(SHOP.replace('consumer("stock",', f'consumer("shelf", runbook="wiki", aliases=["{old}"],'))
    bothends("topics", "create")
    for n in range(3):
        shelf.letter(f"m{n}", consumer=old)
    shelf.sql("update {s}.consumers set former = '[\"inventory.shelf\"]'")
    assert [(row["dead"], row["runbook"]) for row in bothends.json("status")["consumers"]] == [(3, "wiki")]


@pytest.mark.parametrize("option", ["concurrency", "batch_max"])
@pytest.mark.parametrize("value", [2.5, float("nan"), "4"])
def test_a_count_must_be_a_whole_number(option, value):
    with pytest.raises(ConfigError, match=f"{option}=.* is not a whole number"):
        Service("shop").consumer("stock", **{option: value})
    assert repr(getattr(Service("shop").consumer("stock", **{option: 2.0}), option)) == "2"
