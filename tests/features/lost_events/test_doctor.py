"""`doctor` recommends outbox_keep where a broker can lose events, and says what it lacks. `init` turns it on."""

import runpy
from contextlib import closing
from datetime import timedelta

import pytest

from bothends.base.codecs import manifests
from bothends.brokers import open_broker
from bothends.brokers.contract import queues_for
from bothends.core.risks import ConfigurationRisk
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow


def doctor(ends, *options):
    return ends.json("doctor", "--ignore", "owner", *options, status=None)


def test_the_advice_comes_once_names_the_publisher_and_fails_no_run(ends, monkeypatch):
    assert doctor(ends)["advice"] == []
    ends.produce(outbox_keep=None)
    monkeypatch.setattr("bothends.admin.doctor._of_topic", lambda *_: [ConfigurationRisk("warning", "replicas", "one", "more")])
    found = doctor(ends, "--strict", "--ignore", "persistence", "--ignore", "replicas")
    [advice] = found["advice"]
    assert (found["ok"], "(persistence, replicas)" in advice["what"]) == (True, True)
    assert "outbox_keep=timedelta(days=7) to the Service of shop, and run" in advice["fix"]
    assert ends("doctor", status=1).count("outbox_keep") == 1
    assert doctor(ends, "--ignore", "outbox-keep")["advice"] == []


@pytest.mark.parametrize("broker_url", ["embedded:///events.db"])
def test_a_broker_without_a_risk_gets_no_advice(ends):
    ends.produce(outbox_keep=None)
    assert doctor(ends, "--strict") | {"examined": []} == {"ok": True, "examined": [], "ignored": 1, "advice": [], "risks": []}


def test_an_application_that_only_consumes_is_advised_until_manifests_come(ends):
    shop = ends.app.shop
    del ends.app.shop, ends.app.Noted
    assert "to the Service that publishes them" in doctor(ends)["advice"][0]["fix"]
    ends.app.shop = shop
    ends.start()
    ends.add("a1")
    ends.compared()
    del ends.app.shop
    assert doctor(ends)["advice"] == []


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_missing_topic_or_queue_for_manifests_is_named(ends):
    def risks():
        return {one["rule"]: one["what"] for one in doctor(ends, "--ignore", "persistence")["risks"]}

    topic = manifests.topic_for(ends.topic)
    assert risks() == {}
    with closing(open_broker(ends.broker)) as broker:
        broker.forget(manifests.group_for(ends.name))
        assert queues_for(broker, topic).state(manifests.group_for(ends.name), topic) is None
        assert risks() == {"manifest-queue": f"the consumer has no queue for {topic}, so lost events would not be detected"}
        broker.delete_topic(topic)
    assert "lost events are not detected" in risks()["topic"]
    ends.produce(outbox_keep=None)
    assert risks() == {}
    ends.produce(outbox_keep=timedelta(days=1))
    ends("topics", "create")
    assert risks() == {}


def test_the_project_of_init_keeps_its_events(tmp_path, capsys):
    Cli(tmp_path, capsys)("init", str(tmp_path))
    assert runpy.run_path(str(tmp_path / "shop.py"))["shop"].outbox_keep == timedelta(days=7)
