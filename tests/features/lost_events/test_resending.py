"""A resent event takes effect at most once, and never after later events of its key."""

import json
import uuid
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta

import pytest
from msgspec.structs import replace

from bothends import Permanent, Retry, Service, event
from bothends.admin.purge import PurgeStatistics, purge_inbox, purge_kept
from bothends.base.codecs import resent
from bothends.features.lost_events import later_events
from bothends.stores.lost_events import kept_events
from bothends.stores.steps import run
from tests.features.lost_events.conftest import on_both_stores, on_log_and_queue
from tests.waiting import until

pytestmark = pytest.mark.slow

HOT = [f"h{n:03}-{'x' * 30}" for n in range(300)]


def settled(ends):
    """Waits until the copies have been handled: an event that is added now comes after those of its partition."""
    marks = [f"{letter}-{uuid.uuid4().hex}" for letter in "abcdefgh"]
    ends.published()
    ends.add(*marks, type="Noted")
    ends.published()
    until(lambda: not any(one["lag"] or one["parked"] for one in ends.json("status")["consumers"]))


@on_both_stores
def test_a_copy_is_the_record_of_its_first_publication_and_one_header(ends):
    ends.start()
    ends.add("a1", headers=[("tenant", b"\xff\x01"), ("tenant", b"2")], subject="é", correlation_id="c")
    ends.add("_1")
    ends.compared()
    ends.resend()
    ends.published()
    records = [one for one in ends.sent if one.topic == ends.topic]
    assert [one._replace(headers=one.headers[1:]) for one in records[2:]] == records[:2]
    assert [one.headers[0][0] for one in records[2:]] == ["bothends-resent"] * 2
    settled(ends)
    assert (sorted(ends.effects()), ends.dead(), ends.findings()) == (["_1", "a1"], [], {})


@on_both_stores
@pytest.mark.parametrize("effects", [False, True])
def test_an_event_whose_key_has_gone_on_is_dead_and_holds_nothing(ends, effects):
    ends.consume(effects=effects, retry=Retry(then="hold"))
    ends.start()
    ends.add("a1", "a2", "a3", "b1", "b2", lost={"a1", "a3", "b2"})
    ends.compared()
    ends.repair()
    ends.whole()
    ends.add("a4")
    until(lambda: "a4" in ends.effects())
    assert ends.dead() == [("a1", "late")]
    assert sorted(ends.effects()) == ["a2", "a3", "a4", "b1", "b2"]
    assert ends.json("dead", "redrive", "--consumer", ends.name, "--dry-run")["overtaken"] == 1


def test_an_overtaken_copy_runs_late_if_the_consumer_says_so(ends):
    ends.consume(late="run")
    ends.start()
    ends.add("a1", "a2", lost={"a1"})
    ends.compared()
    ends.repair()
    ends.whole()
    assert (ends.effects(), ends.dead()) == (["a2", "a1"], [])


def test_later_events_of_a_type_that_the_consumer_ignores_overtake_nothing(ends):
    ends.start()
    ends.add("a1", lost=True)
    ends.add("a2", type="Noted")
    ends.compared()
    ends.repair()
    ends.whole()
    assert (ends.effects(), ends.dead()) == (["a1"], [])


@on_both_stores
@pytest.mark.parametrize("remembered", [later_events.EVENTS_MAX, 0])
def test_an_event_that_is_published_while_the_operator_reads_the_question_overtakes_it(ends, monkeypatch, remembered):
    monkeypatch.setattr(later_events, "EVENTS_MAX", remembered)
    ends.start()
    ends.add("a1", "b1", lost=True)
    ends.compared()

    def meanwhile(question, yes):
        ends.add("a2")
        until(ends.effects)

    monkeypatch.setattr("bothends.cli.lost_events.outbox.ask", meanwhile)
    ends.resend()
    ends.whole()
    expected = (["a2", "b1"], [("a1", "late")]) if remembered else (["a2"], [("a1", "late"), ("b1", "late")])
    assert (ends.effects(), ends.dead()) == expected


@on_both_stores
@on_log_and_queue
def test_a_busy_key_whose_last_events_are_all_lost_gets_them_in_order(ends):
    ends.start()
    ends.add(*HOT, lost=HOT[20:])
    ends.published()
    ends.resend("--rate", "100000")
    until(lambda: len(ends.effects()) >= len(HOT), said=ends.dead)
    assert (ends.effects(), ends.dead()) == (HOT, [])


@on_both_stores
def test_one_handled_event_among_many_lost_ones_makes_those_before_it_late(ends):
    ends.start()
    ends.add(*HOT, lost=set(HOT) - {HOT[150]})
    ends.compared()
    ends.repair()
    ends.whole()
    assert (ends.effects(), ends.dead()) == (HOT[150:], [(id, "late") for id in HOT[:150]])


def test_a_lost_probe_lets_no_event_run_on_its_word(ends):
    ends.lose_copies = lambda said: said.probe == 2
    ends.start()
    ends.add(*HOT, lost=set(HOT) - {HOT[100]})
    ends.compared()
    ends.repair()
    ends.whole()
    assert ends.effects() == sorted(ends.effects())
    assert (HOT[0], "late") in ends.dead()


def test_versions_that_wait_for_the_lost_one_run_after_it(ends):
    @event("order.changed", key="key", topic=ends.topic, sequence="version")
    @dataclass
    class Changed:
        key: str
        version: int

    ends.consume(types=[Changed])
    ends.start()
    ends.lose.add("v1")
    with closing(ends.stores[0].connect()) as connection:
        connection.begin()
        for version in (1, 2):
            ends.app.shop.outbox.add(connection.driver, Changed("a", version), id=f"v{version}")
        connection.commit()
    ends.compared()
    assert (ends.missing(), ends.effects()) == (["v1"], [])
    ends.repair()
    until(lambda: len(ends.effects()) == 2)
    assert (ends.effects(), ends.dead()) == (["v1", "v2"], [])


@pytest.mark.parametrize("without", [{"inbox": False}, {"at_most_once": True}])
def test_a_neighbour_without_an_inbox_drops_copies_for_others_and_runs_none_of_its_own(ends, without):
    ends.consume("mail", anew=False, **without)
    ends.start()
    ends.add("a1", "b1", lost={"b1"})
    ends.compared()
    ends.resend()
    settled(ends)
    assert (sorted(ends.effects()), ends.effects("mail"), ends.dead()) == (["a1", "b1"], ["a1"], [])
    ends.resend("--all-consumers", "--id", "b1")
    assert "stock.mail turns each resent event that it cannot recognise into a dead letter" in ends.err
    assert until(ends.dead) == [("b1", "maybe_handled")]
    ends("dead", "redrive", "1", "--service", "stock", "--yes")
    until(lambda: ends.effects("mail") == ["a1", "b1"])
    [why] = next(one for one in ends.json("status")["consumers"] if "mail" in one["consumer"])["not_verified"]
    assert next(iter(without)) in why


@on_both_stores
@pytest.mark.parametrize("ahead_s", [0, 30 * 86_400], ids=["clocks agree", "the producer is a month ahead"])
def test_an_event_whose_inbox_row_is_purged_does_not_run_again(ends, monkeypatch, ahead_s):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.sql("update {s}.inbox set changed_at = {earlier:changed_at}", by=1_000.0)
    ends.sql("update {s}.kept set at = at - 1000", 0)
    ends.add("b1")
    until(lambda: "b1" in ends.effects())
    ends.compared()
    with closing(ends.stores[1].connect()) as connection:
        purge_inbox(connection, ends.stores[1].admin, 1, ends.name, 500.0, grace_s=0.0, purged=PurgeStatistics())
    assert ends.sql("select id from {s}.inbox") == [("b1",)]
    ends.add("c1", lost=True)
    ends.compared()
    plain = resent.encode
    monkeypatch.setattr(
        resent,
        "encode",
        lambda said: plain(
            said if said.after is not None else replace(said, first=said.first + ahead_s, sent=said.sent + ahead_s)
        ),
    )
    ends.resend("--id", "a1", "--id", "c1")
    until(lambda: ends.dead() and "c1" in ends.effects())
    assert (ends.effects(), ends.dead()) == (["a1", "b1", "c1"], [("a1", "maybe_handled")])


@on_both_stores
def test_an_event_that_an_earlier_release_has_purged_does_not_run_again(ends):
    """Such a release deletes rows, and notes nothing."""
    ends.consume(inbox_keep=timedelta(days=30))
    ends.start()
    ends.add("a1", "b1")
    ends.compared()
    with ends.stopped("stock"):
        ends.sql("update {s}.consumers set started_at = {earlier:started_at}", by=41 * 86_400.0)
        ends.sql("update {s}.kept set at = at - 40 * 86400", 0)
        ends.sql("update {s}.inbox set changed_at = {earlier:changed_at}", by=1_000.0)
        ends.sql("delete from {s}.inbox where id = 'a1'")
        ends.resend("--id", "a1")
    until(lambda: ends.dead() or len(ends.effects()) > 2)
    assert (sorted(ends.effects()), ends.dead()) == (["a1", "b1"], [("a1", "maybe_handled")])


def test_a_header_that_cannot_be_read_lets_nothing_run(ends):
    ends.start()
    ends.add("a1", headers=[("bothends-resent", b"{")])
    assert until(ends.dead) == [("a1", "maybe_handled")]


@on_both_stores
@on_log_and_queue
def test_after_the_loss_of_the_broker_the_runbook_restores_every_event_in_order(ends, broker):
    ends.start()
    ends.add("a1", "b1", HOT[0])
    ends.compared()
    ends.stop("stock")
    ends.add("a2", "_1", *HOT[1:200])
    ends.published()
    ends.resend("--first", status=2)
    assert "a relay is running" in ends.err
    ends("topics", "recover", "--yes", status=2)
    ends.stop()
    ends.add("a3", "b2", *HOT[200:])
    ends.broker = f"{broker}://{uuid.uuid4().hex}"
    ends.produce()
    ends.consume()
    done = ends.json("topics", "recover", "--yes")
    assert (done["moved"], done["reset"]) == (["shop", "stock"], [ends.name] if broker == "memory" else [])
    ends.resend("--first", "--all-consumers", "--since", "1h")
    ends.start()
    until(lambda: len(ends.effects()) >= 306, said=ends.dead)
    ends.whole()
    assert sorted(ends.effects(), key=lambda id: id[0]) == ["_1", "a1", "a2", "a3", "b1", "b2", *HOT]
    assert (ends.dead(), ends.findings()) == ([], {})


@on_both_stores
def test_events_are_chosen_by_topic_time_key_and_id_and_a_dry_run_sends_none(ends):
    ends.start("shop")
    ends.add("a1", "b1")
    ends.published()
    [(between,)] = ends.sql("select {at:now} from (select {now} as now) t", 0)
    ends.add("a2")
    ends.add("a3", topic=f"{ends.topic}.replies")
    ends("topics", "create")
    until(lambda: ends.sql("select sum(count) from {s}.kept", 0) == [(4,)])

    def counted(*arguments, status=0):
        return json.loads(ends.resend(*arguments, "--dry-run", "--json", status=status))

    assert [
        counted(*one)["events"]
        for one in (
            (),
            ("--topic", ends.topic),
            ("--since", between),
            ("--until", between),
            ("--key", "a"),
            ("--id", "b1", "--id", "a3"),
            ("--key", "a", "--until", between),
            ("--since", "1h"),
            ("--source", "shop"),
        )
    ] == [4, 3, 2, 2, 3, 2, 1, 4, 4]
    assert counted("--id", "a1", "--id", "typo", status=1)["not_kept"] == ["event typo"]
    assert counted("--key", "a", "--key", "typo", status=1)["not_kept"] == ["key typo"]
    assert counted("--topic", ends.topic, "--manifests", "1-999999", status=1)["not_kept"][0].endswith("-999999")
    assert ends.sql("select count(*) from {s}.audit", 0) == [(0,)]
    assert not [one for one in ends.sent if resent.find(one.headers)]
    ends.resend("--key", "b", "--by", "ada", "--reason", "a failover")
    [(by, reason, verb, detail)] = ends.sql("select by, reason, verb, detail from {s}.audit", 0)
    assert (by, reason, verb, json.loads(detail)["events"]) == ("ada", "a failover", "outbox resend", 1)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--for", "stock.count", "--all-consumers"], "either for named consumers or for all"),
        (["--for", "count"], "is not a full consumer name"),
        (["--since", "2026-03-01 12:00"], "is not a valid time"),
        (["--since", "nan"], "is not a valid time"),
        (["--manifests", "5"], "give --topic"),
        (["--topic", "t", "--manifests", "7-5"], "is not a valid list of manifests"),
        (["--rate", "0"], "cannot have the rate"),
        (["--rate", "nan"], "cannot have the rate"),
        (["--source", "elsewhere"], "run this command in the application that publishes"),
        (["--service", "stock"], "has kept no published events"),
        (["--id", "typo"], "no events are kept"),
        (["--id", "\udcff"], "is not valid UTF-8"),
    ],
)
def test_a_wrong_request_is_refused_with_its_reason(ends, arguments, said):
    ends.start("shop")
    ends.resend(*arguments, status=2)
    assert said in ends.err


def test_one_resend_runs_at_a_time(ends, monkeypatch):
    ends.start("shop")
    ends.add("a1")
    ends.published()
    errors = []

    def another(*_):
        monkeypatch.setattr("bothends.features.lost_events.resend.is_event", lambda row: True)
        ends.resend(status=2)
        errors.append(ends.err)
        return True

    monkeypatch.setattr("bothends.features.lost_events.resend.is_event", another)
    ends.resend("--id", "a1")
    assert "another resend of this outbox is running" in errors[0]
    ends.resend()


@on_both_stores
def test_events_are_purged_after_their_time_also_when_keeping_was_turned_off(ends):
    ends.start()
    ends.add("a1")
    ends.compared()
    ends.sql("update {s}.kept set at = at - 86401", 0)
    ends.add("b1")
    ends.compared()
    with ends.stopped("shop"):
        ends.produce(outbox_keep=None)
    until(lambda: ends.verified()["ended"])
    ends.add("c1")
    until(lambda: "c1" in ends.effects())
    assert ends.json("purge", "--yes")["removed"]["kept pages"] > 0
    assert json.loads(ends.resend("--dry-run", "--json"))["events"] == 1
    ends.stop()
    ends.sql("update {s}.kept set at = at - 86401", 0)
    ends("purge", "--yes")
    assert ends.sql("select count(*) from {s}.kept where manifest is not null", 0) == [(0,)]


@on_both_stores
def test_a_purge_that_stops_leaves_no_page_without_its_later_ones(ends):
    """Pages of one statement have one time, and PostgreSQL puts rows wherever it has room."""
    store = ends.stores[0]
    for id in range(30, 0, -1):
        ends.sql(
            "insert into {s}.kept (id, source, topic, at, count, size, manifest, ids, events) "
            f"{'overriding system value' * store.dialect.has_server} "
            "values (:id, 'shop', 't', 1, 0, 0, :id, :no, :no) returning id",
            0,
            id=id,
            no=b"",
        )
    with closing(store.connect()) as connection:
        run(kept_events.set_keep(store.admin, "shop", kept_events.ResendRetentionPolicy(60.0, True)), connection)
        purge_kept(connection, store.admin, purged=PurgeStatistics(), keep_going=iter([True, False]).__next__)
    assert ends.sql("select min(id), max(id) from {s}.kept", 0) == [(11, 30)]


@pytest.mark.parametrize(
    "options", [{"outbox_keep": 7}, {"outbox_keep": timedelta(0)}, {"outbox_keep": timedelta.max}, {"debezium": True}], ids=str
)
def test_a_time_to_keep_that_cannot_work_is_refused(ends, options):
    with pytest.raises(Exception, match="outbox_keep") as raised:
        ends.produce(**options)
    assert raised.typename == "ConfigError"


def test_the_reader_of_a_dead_letter_topic_gets_the_letter_of_a_resent_event(ends):
    def fail(order):
        raise Permanent("no")

    ends.consume(before=fail, dead_letter_topic=f"{ends.topic}.dead")
    ends.consume("audit", anew=False, topic=f"{ends.topic}.dead")
    ends("topics", "create")
    ends.start()
    ends.add("a1", lost=True)
    until(ends.missing)
    ends.lose.clear()
    ends.repair()
    assert until(lambda: ends.effects("audit")) == ["a1"]


def test_a_handler_that_passes_its_headers_on_does_not_mark_its_event_as_resent(ends):
    @event("order.shipped", key="key", topic=f"{ends.topic}.shipped")
    @dataclass
    class Shipped:
        key: str

    ends.app.Shipped, got = Shipped, []
    stock = ends.app.stock = Service("stock", database=ends.urls[1], broker=ends.broker)

    @stock.consumer("count").handle(ends.app.Placed)
    def ship(order, ctx):
        stock.outbox.add(ctx.connection, Shipped(order.name), headers=ctx.message.headers)

    stock.consumer("mail").handle(Shipped)(lambda shipped, ctx: got.append((shipped.key, list(ctx.message.headers))))
    ends("topics", "create")
    ends.start()
    ends.add("a1", lost=True, headers=[("tenant", b"7")])
    until(ends.missing)
    ends.repair()
    assert until(lambda: got) == [("a1", [("tenant", b"7")])]
