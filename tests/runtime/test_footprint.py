"""What one `bothends work` with 30 consumers on 10 topics uses of the database, with default settings."""

import pytest

from bench.footprint import BURST_CONNECTIONS, IDLE_CONNECTIONS, STATEMENTS_PER_MIN, WAIT_S, footprint
from bench.replicas import Shape, site

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("broker", ["postgresql", pytest.param("kafka", marks=pytest.mark.needs("kafka"))])
def test_thirty_consumers_stay_within_the_budget(
    request: pytest.FixtureRequest, pg_database: str, topic_prefix: str, broker: str
) -> None:
    url = request.getfixturevalue("kafka_url") if broker == "kafka" else None
    with site("bothends", Shape(30, wait_s=WAIT_S, prefix=topic_prefix), pg_database, url) as running:
        [(idle, burst)] = footprint([running], settle_s=15.0, seconds=20.0, burst=20)
        assert running.ask("select count(*), count(distinct (consumer, id)) from done") == [(600, 600)]
    print(idle, burst, sep="\n")
    assert idle.connections <= IDLE_CONNECTIONS
    assert idle.statements_per_min <= STATEMENTS_PER_MIN, idle.commonest
    assert burst.connections <= BURST_CONNECTIONS
