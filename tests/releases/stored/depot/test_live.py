"""Each release's own code leaves the depot on real servers, and today's takes over in place: no dump is in between."""

import pytest

from tests.releases.stored.depot.sites import KINDS, WITH_DEPOT, Depot, Kind

pytestmark = [pytest.mark.history, pytest.mark.parametrize("release", WITH_DEPOT, ids=str), pytest.mark.slow]


def test_django_with_postgresql_as_the_broker(release, tmp_path, pg_database):
    depot = Depot(release, KINDS["django-postgresql"], tmp_path, pg_database)
    depot.leave()
    assert depot.take_over(restored=False) == "taken over\n"


@pytest.mark.parametrize(
    "broker", [pytest.param(name, marks=pytest.mark.needs(name)) for name in ("mqtt", "sqs", "pubsub", "servicebus")]
)
def test_the_queues_of_each_broker(release, broker, request, tmp_path, topic_prefix):
    """Their names, tags and labels are stored data too. The clouds' brokers are emulators or stand-ins."""
    kind = Kind(False, request.getfixturevalue(f"{broker}_url"))
    depot = Depot(release, kind, tmp_path, name=f"depot-{topic_prefix}live")
    depot.leave()
    assert depot.take_over(restored=False) == "taken over\n"
