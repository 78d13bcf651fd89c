"""The broker goes silent, for one host or on all its open connections, while the database still answers."""

import re

import pytest

pytestmark = [pytest.mark.namespaces, pytest.mark.needs("postgresql"), pytest.mark.slow]

METRICS_PORT = 9466
each_broker = pytest.mark.parametrize(
    "kind",
    [
        pytest.param("kafka", marks=pytest.mark.needs("kafka")),
        pytest.param("rabbitmq", marks=pytest.mark.needs("amqp")),
        pytest.param("redis", marks=pytest.mark.needs("redis")),
    ],
)


@each_broker
def test_a_host_without_a_route_to_the_broker_makes_way_and_works_again(deployment, kind):
    broker = deployment.use_broker(kind)
    first, second = deployment.run("first"), deployment.run("second")  # the first relay has lanes, whatever its source
    deployment.see_effects_on(first, second)

    deployment.network.lose_route(first, broker)
    deployment.see_events_flow()

    deployment.network.restore_route(first, broker)
    deployment.see_effects_on(first)
    second.kill_programs()
    deployment.see_events_flow()
    assert deployment.harm() == {}


@each_broker
def test_all_clients_follow_a_broker_to_its_new_address(deployment, kind):
    broker = deployment.use_broker(kind)
    deployment.run("relay", "relay")
    worker, monitor = deployment.run("worker", "work"), deployment.host("monitor")
    deployment.start(monitor, "bothends", "metrics", "--port", METRICS_PORT)

    def lag():
        _, metrics = deployment.get(monitor, METRICS_PORT, "/metrics")
        return [float(value) for value in re.findall(r"(?m)^bothends_consumer_lag\{.*stock.*\} (.+)", metrics)]

    deployment.see_events_flow()
    deployment.until(lambda: lag() == [0])

    deployment.network.renumber(broker)
    deployment.see_events_flow()
    assert deployment.harm() == {}

    worker.kill_programs()
    deployment.place()
    deployment.until(lambda: sum(lag()) > 0)  # only a reading from the new address can show it
