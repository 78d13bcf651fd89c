"""A whole run with every fault on each broker other than Kafka and the embedded one."""

from pathlib import Path

import pytest

from tests.demo.test_runs import assert_good, demo

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "broker",
    [
        pytest.param(f"{name}_url", marks=pytest.mark.needs(name))
        for name in ("amqp", "redis", "sqs", "pubsub", "servicebus", "mqtt")
    ]
    + ["pg_database"],
)
def test_everything_on_the_other_brokers(request: pytest.FixtureRequest, tmp_path: Path, pg_database: str, broker: str) -> None:
    result = demo(
        "--events",
        "150",
        "--seed",
        "13",
        "--faults",
        "all",
        "--database",
        pg_database,
        "--broker",
        request.getfixturevalue(broker),
        folder=tmp_path,
    )
    assert_good(result, 150)
    assert result["kills"] >= 5
    assert result["acks_lost"] >= 3, result["problems"]
    assert result["outages"] == 2
