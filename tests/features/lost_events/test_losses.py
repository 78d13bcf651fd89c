"""What the broker loses is named, and the printed command brings it back."""

import re
import shlex
from contextlib import closing
from datetime import datetime

import pytest

from bothends.base.codecs import manifests, resent
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.testing.conformance.members import publish
from tests.features.lost_events.conftest import STORES, on_both_stores, on_log_and_queue
from tests.waiting import until

pytestmark = pytest.mark.slow


@on_both_stores
@on_log_and_queue
def test_single_events_a_run_and_the_very_last_are_named_and_repaired(ends):
    ends.start()
    run = [f"b{n}" for n in range(30)]
    ends.add("a1", "c1", "_1", "d1", lost={"c1", "_1"})
    ends.add(*run, lost=True)
    ends.add("a2", "e1", lost={"e1"})
    ends.compared()
    assert ends.missing() == sorted(["c1", "_1", "e1", *run])
    finding = ends.findings()["events_missing"]
    assert f"33 events of shop in topic {ends.topic} are {'overdue' if 'queue' in ends.broker else 'lost'}" in finding["what"]
    assert f"`{ends.verified()['repair']}`" in finding["fix"]
    assert ends.verified()["until"] <= ends.verified()["missing_since"]
    ends.repair()
    ends.whole()
    assert sorted(ends.effects()) == sorted(["a1", "a2", "c1", "d1", "e1", "_1", *run])
    assert [id for id in ends.effects() if id in run] == run
    assert (ends.findings(), ends.dead()) == ({}, [])
    assert until(lambda: ends.verified()["until"] > finding["what"].rpartition(" ")[2])


def test_a_few_events_are_resent_by_their_ids_whatever_these_are(ends):
    ends.start()
    odd = ["-a 'b'; $(c)", 'é"[red]']
    ends.add(*odd, "k1", lost=odd)
    ends.compared()
    assert ends.missing() == sorted(odd)
    ends.repair()
    ends.whole()
    assert len([one for one in ends.sent if resent.find(one.headers)]) == 2


@pytest.mark.parametrize("which", ["the first", "a later one"])
@on_log_and_queue
def test_a_lost_manifest_is_noticed_although_the_topic_is_silent(ends, which):
    ends.start()
    if which == "a later one":
        ends.add("a1")
        ends.compared()
    ends.lose_manifests.add("b1")
    ends.add("b1", "b2", lost={"b2"})
    assert "1 manifest of shop" in until(lambda: ends.findings().get("manifests_missing"))["what"]
    assert ends.verified()["age_s"] > 0.2
    ends.repair()
    ends.whole()
    assert [id for id in ends.effects() if id != "a1"] == ["b1", "b2"]
    assert ends.findings() == {}


def test_first_manifests_that_may_have_expired_are_not_counted_as_verified(ends, monkeypatch):
    monkeypatch.setattr("bothends.features.lost_events.verifier._YOUNG_LOG_S", -1e9)
    ends.lose_manifests.add("a1")
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    [(published,)] = ends.sql("select min(at) from {s}.kept", 0)
    assert datetime.fromisoformat(ends.verified()["since"]).timestamp() > published
    assert ends.verified()["since"] in ends("status")


@pytest.mark.parametrize("store", STORES[:1])
@pytest.mark.parametrize("source", ["wal", "message"])
def test_events_from_the_write_ahead_log_are_kept_too(ends, source):
    ends.produce(relay_source=source)
    ends.start()
    until(lambda: ends.sql("select 1 from {s}.relays where source = :source", 0, source=source))
    with closing(ends.stores[0].connect()) as connection:
        connection.begin()
        ids = [ends.app.shop.outbox.add(connection.driver, ends.app.Placed(key, "")) for key in "abc"]
        ends.lose.add(ids[1])
        connection.commit()
    until(lambda: ends.missing() == [ids[1]])
    ends.repair()
    ends.whole()
    assert sorted(ends.effects()) == sorted(ids)


def test_held_events_are_kept_when_their_topic_is_back_and_a_deleted_topic_is_repaired(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.stop("stock")
    ends.add("b1")
    ends.published()
    with closing(open_broker(ends.broker)) as broker:
        broker.delete_topic(ends.topic)
    ends.add("c1", "c2")
    until(lambda: ends.sql("select count(*) from {s}.held where type = 'order.placed'", 0) == [(2,)])
    ends.lose.add("c2")
    ends("topics", "create")
    ends.start("stock")
    until(lambda: ends.missing() == ["b1", "c2"], said=ends.missing)
    assert "bothends missing list" in ends.findings()["topic_lost"]["fix"]
    ends.repair()
    ends.whole()
    until(lambda: ends.findings() == {}, said=ends.findings)
    assert sorted(ends.effects()) == ["a1", "b1", "c1", "c2"]


def test_records_that_expired_unread_are_named_after_the_reset(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("stock"), closing(open_broker(ends.broker)) as broker:
        ends.add("a2", "a3")
        ends.published()
        for topic in (ends.topic, f"{ends.topic}.bothends-manifests"):
            for lag in broker.lag("", [topic]):
                broker.trim(topic, partition=lag.partition, before=lag.high)
        ends("consumers", "reset", ends.name, "--to", "earliest", "--yes")
    until(lambda: ends.findings().get("manifests_missing"))
    ends.repair()
    ends.whole()
    assert ends.effects() == ["a1", "a2", "a3"]


def test_a_producer_whose_file_was_restored_is_compared_again(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    with ends.stopped("shop"):
        ends.sql("delete from {s}.kept where manifest > 1 or manifest is null", 0)
        ends.sql("update {s}.kept_topics set listed = 1, added = 1", 0)
    ends.add("b1", lost=True)
    until(lambda: ends.missing() == ["b1"])
    ends.repair()
    ends.whole()


@on_both_stores
def test_events_that_a_restored_producer_has_forgotten_are_not_asked_for_again_and_again(ends):
    """It has given their manifests' numbers to others, so the resend succeeds."""
    ends.start()
    ends.add(*(f"a{n}" for n in range(11)), lost=True)
    number = ends.published()
    until(lambda: len(ends.missing()) == 11)
    with ends.stopped("shop"):
        ends.sql("delete from {s}.kept", 0)
        ends.sql("update {s}.kept_topics set listed = 0, added = 0", 0)
    until(lambda: ends.published() > number)
    ends.add("b1", lost=True)
    until(lambda: len(ends.missing()) == 12)
    ends.repair()
    until(lambda: ends.verified()["repair"] is None, said=ends.verified)
    finding = ends.findings()["events_missing"]
    assert ("--manifests" in finding["fix"], f"missing dismiss {ends.name}" in finding["fix"]) == (False, True)
    assert "no longer has the manifests for 11 of these events" in ends("missing", "list") + ends.err
    assert (ends.effects(), len(ends.missing()), ends.verified()["forgotten"]) == (["b1"], 11, 11)


def test_a_manifest_that_is_lost_before_a_failover_of_the_producer_is_noticed(ends, monkeypatch):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.lose_manifests.update(range(1_000))
    ends.add("b1", lost=True)
    ends.published()
    with ends.stopped("shop"):
        ends.lose_manifests.clear()
        ends.sql("delete from {s}.outbox", 0)
        monkeypatch.setattr("bothends.stores.sqlite.relay.SqliteRelayLeases.identity", lambda self: _answer("another"))
    until(lambda: ends.verified()["manifests_missing"])
    ends.repair()
    ends.whole()
    assert (ends.effects(), len(ends.sql("select 1 from {s}.sources"))) == (["a1", "b1"], 2)


def _answer(value):
    yield from ()
    return value


def test_another_programs_record_among_the_manifests_is_skipped(ends, caplog):
    ends.start()
    with closing(open_broker(ends.broker)) as broker:
        publish(broker, [Outgoing(ends.topic + manifests.SUFFIX, None, body, []) for body in (None, b"[", b'{"number": 1}')])
    ends.add("a1", lost=True)
    ends.compared()
    assert (ends.missing(), caplog.text.count("manifest_unreadable")) == (["a1"], 3)


def test_a_large_loss_is_named_in_manifests_of_limited_size(ends, monkeypatch):
    monkeypatch.setattr(manifests, "IDS_MAX", 50)
    monkeypatch.setattr(manifests, "BYTES_MAX", 1_000)
    monkeypatch.setattr("bothends.features.lost_events.inbox_comparison._ABSENT_MAX", 100)
    ids = [f"_{n:04}{'x' * (n % 7 * 10)}" for n in range(900)]
    ends.start()
    ends.add(*ids, lost=ids[100:])
    ends.compared()
    assert ends.missing() == ids[100:]
    sent = [manifests.decode(one.value) for one in ends.sent if one.topic.endswith(".bothends-manifests")]
    assert max(manifests.count_of(pages) for _, pages in sent) <= 50
    assert max(sum(map(len, manifest.pages)) for manifest, _ in sent) <= 1_050
    ends.repair()
    ends.whole()
    assert sorted(ends.effects()) == ids


def test_a_consumer_that_misses_events_is_not_forgotten_unasked(ends):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    ends.stop()
    assert "bothends missing list" in ends("trace", "a1")
    ends.app.stock.consumers.clear()
    ends("consumers", "forget", ends.name, "--yes", status=2)
    assert "is missing 1 event" in ends.err
    ends("consumers", "forget", ends.name, "--yes", "--unhandled")
    assert [ends.sql(f"select count(*) from {{s}}.{table}") for table in ("sources", "manifests")] == [[(0,)]] * 2
    assert ends.json("status")["abandoned"] == {}


@pytest.mark.parametrize("broker", ["memqueue"])
def test_an_application_that_only_consumes_is_told_of_its_queue_for_manifests(ends):
    del ends.app.shop
    assert any(f"{ends.name}.bothends-manifests" in str(one) for one in ends.json("topics", "resources"))
    ends("topics", "check")
    ends.consume(topic=f"{ends.prefix}other")
    unread = [one["topic"] for one in ends.json("topics", "check", status=1) if one["state"] == "unread"]
    assert unread == [ends.topic, f"{ends.topic}.bothends-manifests"]


def test_a_consumer_to_which_no_manifest_has_ever_come_is_a_finding(ends, monkeypatch):
    monkeypatch.setattr("bothends.features.lost_events.missing_events.SILENT_S", 1.0)
    ends.lose_manifests.update(range(100_000))
    ends.start()
    ends.add("a1")
    assert "none of the manifests of shop" in str(until(lambda: ends.findings().get("not_verified")))


def test_events_that_are_lost_with_the_last_manifests_come_by_the_command_of_the_finding(ends, monkeypatch):
    monkeypatch.setattr("bothends.features.lost_events.verifier._CHECKED_S", 0.05)
    ends.start()
    ends.add("a1")
    ends.compared()
    monkeypatch.setattr("bothends.features.lost_events.missing_events.SILENT_S", 1.0)
    ends.lose_manifests.update(range(100_000))
    ends.add("b1", lost=True)
    ends.published()
    fix = until(lambda: ends.findings().get("not_verified"))["fix"]
    ends(*shlex.split(re.search("`bothends (outbox resend .*?)`", fix)[1]), "--yes")
    until(lambda: ends.effects() == ["a1", "b1"])


@pytest.mark.parametrize("command", [("missing", "list"), ("health",)])
def test_the_printed_command_names_only_an_application_that_can_run_it(ends, monkeypatch, command):
    ends.start()
    ends.add("a1", lost=True)
    ends.compared()
    assert f"--for {ends.name} --app both_ends" in " ".join(ends(*command, "--app", "both_ends", status=None).split())
    monkeypatch.delattr(ends.app, "shop")
    said = " ".join(ends(*command, "--app", "both_ends", status=None).split())
    assert f"--for {ends.name}" in said
    assert f"--for {ends.name} --app" not in said
