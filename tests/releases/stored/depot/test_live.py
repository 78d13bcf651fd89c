"""Each release's own code leaves the depot on real servers, and today's takes over in place: no dump is in between."""

import pytest

from tests.releases.stored.depot.sites import KINDS, WITH_DEPOT, Depot, Kind

pytestmark = [pytest.mark.history, pytest.mark.parametrize("release", WITH_DEPOT, ids=str)]


def test_django_with_postgresql_as_the_broker(release, tmp_path, pg_database):
    depot = Depot(release, KINDS["django-postgresql"], tmp_path, pg_database)
    depot.leave()
    assert depot.take_over(restored=False) == "taken over\n"


def test_the_queues_of_a_real_broker(release, tmp_path, mqtt_url, topic_prefix):
    depot = Depot(release, Kind(False, mqtt_url), tmp_path, name=f"depot-{topic_prefix}live")
    depot.leave()
    assert depot.take_over(restored=False) == "taken over\n"
