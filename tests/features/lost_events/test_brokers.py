"""On every broker: dropped records are named, and the printed commands repair them. The clouds are emulators and a stand-in."""

from contextlib import ExitStack, closing

import pytest

from bothends.brokers import open_broker
from tests.brokers.mosquitto import be_patient_with_mqtt
from tests.brokers.test_servicebus_conformance import with_options
from tests.conftest import fresh_database
from tests.waiting import until

pytestmark = pytest.mark.slow

_OPTIONS = {"sqs": "wait_s=1", "pubsub": "wait_s=0.3", "servicebus": "wait_s=0.2", "mqtt": "probe=0"}
_SERVERS = ("kafka", "amqp", "redis", "postgresql", *_OPTIONS)


@pytest.fixture(params=["embedded", *(pytest.param(name, marks=pytest.mark.needs(name)) for name in _SERVERS)])
def broker_url(request, tmp_path, monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    be_patient_with_mqtt(monkeypatch)
    with ExitStack() as stack:
        url = f"embedded:///{tmp_path}/events.db"
        if request.param != "embedded":
            url = request.getfixturevalue(f"{request.param}_url")
        if request.param == "postgresql":
            url = stack.enter_context(fresh_database(url))
        yield with_options(url, _OPTIONS[request.param]) if request.param in _OPTIONS else url


def test_single_events_a_run_the_last_one_and_a_manifest(ends, monkeypatch):
    monkeypatch.setattr("bothends.features.lost_events.verifier.QUIET_S", 15.0)
    monkeypatch.setattr("bothends.base.codecs.manifests.HEARTBEAT_S", 1.0)
    run = [f"r{n:03}-{'x' * 30}" for n in range(120)]
    ends.start()
    ends.add("a1", "a2", "b1", "_1", lost={"a1", "_1"})
    ends.add(*run, lost=True)
    ends.published()
    ends.lose_manifests.add("m1")
    ends.add("m1")
    ends.published()
    ends.add("z1", lost=True)
    ends.compared()
    assert (ends.missing(), ends.verified()["manifests_missing"]) == (sorted(["a1", "_1", "z1", *run]), 1)
    ends.repair()
    ends.whole()
    assert sorted(ends.effects()) == sorted(["a2", "b1", "_1", "m1", "z1", *run])
    assert [id for id in ends.effects() if id in run] == run
    assert ends.dead() == [("a1", "late")]
    until(lambda: ends.findings().keys() == {"dead_letters"}, said=ends.findings)
    assert ends.json("status")["abandoned"].keys().isdisjoint({ends.name, f"{ends.name}.bothends-manifests"})
    ends.stop()
    ends("topics", "delete", ends.topic, f"{ends.topic}.bothends-manifests", "--yes")
    with closing(open_broker(ends.broker)) as broker:
        assert (
            broker.features.positions
            or broker.queues.state(f"{ends.name}.bothends-manifests", f"{ends.topic}.bothends-manifests") is None
        )


@pytest.mark.parametrize("broker_url", [pytest.param(name, marks=pytest.mark.needs(name)) for name in _OPTIONS], indirect=True)
def test_each_queue_tells_the_lease_that_a_wait_must_outlast(broker_url, topic_prefix):
    topic, group = f"{topic_prefix}leased", f"{topic_prefix[-20:]}reader"
    with closing(open_broker(with_options(broker_url, "lease_s=200"))) as broker, ExitStack() as stack:
        broker.create_topic(topic, 1)
        stack.callback(broker.delete_topic, topic)
        broker.queues.create(group, topic)
        stack.callback(broker.forget, group)
        assert broker.queues.state(group, topic).lease_s == 200
