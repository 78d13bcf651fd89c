"""Today's code takes over the depot that each release's own code left, as ``record.py`` keeps it."""

import pytest

from tests.releases.stored.conftest import slow_except_latest
from tests.releases.stored.depot.sites import KINDS, WITH_DEPOT, Depot
from tests.releases.stored.record import load_depot
from tests.releases.stored.sites import SQLITE


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.needs("postgresql")] * kind.on_postgresql) for name, kind in KINDS.items()]
)
@pytest.mark.parametrize("release", slow_except_latest(WITH_DEPOT))
def test_today_takes_over(release, name, request, tmp_path):
    kind = KINDS[name]
    depot = Depot(release, kind, tmp_path, request.getfixturevalue("pg_database") if kind.on_postgresql else SQLITE)
    load_depot(depot, name)
    assert depot.take_over(restored=True) == "taken over\n"


@pytest.mark.slow
@pytest.mark.parametrize("release", WITH_DEPOT, ids=str)
def test_today_blanks_the_records_of_an_erased_key(release, pg_database, tmp_path):
    depot = Depot(release, KINDS["postgresql-broker"], tmp_path, pg_database)
    load_depot(depot, "postgresql-broker")
    assert depot.erase() == "erased\n"
