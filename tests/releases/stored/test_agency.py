"""Today's code finishes the sagas, the timer, the Django tasks and the Celery calls that a release has left in the agency."""

from contextlib import closing

import pytest

from tests.celery.test_losses_under_load import open_letters
from tests.releases.stored.agency import CALLS, LEFT, WITH_AGENCY, Agency
from tests.releases.stored.conftest import slow_except_latest
from tests.releases.stored.record import load_agency

FINISHED = [
    "call in the outbox",
    "call that has failed",
    "call with a countdown",
    "released oslo",
    "task in the outbox",
    "ticket 12A for rome",
]


@pytest.mark.parametrize("vendor", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
@pytest.mark.parametrize("release", slow_except_latest(WITH_AGENCY))
def test_today_finishes_the_work(release, vendor, request, tmp_path, redis_url):
    url = request.getfixturevalue("pg_database") if vendor == "postgresql" else None
    with closing(Agency(release, tmp_path, url, redis_url)) as agency:

        def count(rows):
            return agency.sql(f"select count(*) from {agency.table(rows)}")[0][0]

        load_agency(agency)
        assert agency.effects() == LEFT
        assert [count(rows) for rows in ("sagas where closed is null", "timers", "tasks")] == [2, 1, 2]
        if release.tables >= 14:
            assert agency.calls() == CALLS

        agency.migrate()
        agency.write("mended", "")
        agency.spawn("manage.py", "bothends", "run", "--adopt")
        agency.worker("--pool", "solo")
        agency.until(lambda: "released oslo" in agency.effects())
        agency.manage("bothends", "dead", "redrive", *map(str, open_letters(agency)), "--yes")
        agency.script("with transaction.atomic(): outbox.add(Paid('rome'))")
        agency.until(lambda: set(FINISHED) <= set(agency.effects()) and set(agency.calls()) == {"ended"})
        assert (agency.effects(), agency.letters(), count("timers")) == (sorted(LEFT + FINISHED), [], 0)

        ids = [id for (id,) in agency.sql(f"select id from {agency.table('tasks')}")]
        results = agency.script(f"print(sorted(invoice.get_result(id).return_value for id in {ids!r}))")
        assert results.splitlines()[-1] == "['TASK IN THE OUTBOX', 'TASK THAT HAS ENDED']"
