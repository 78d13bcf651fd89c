"""``erase`` at the broker and along causes: nothing brings an erased customer back, and what remains is reported."""

import uuid
from contextlib import ExitStack, closing, suppress
from itertools import count

import psycopg
import pytest

import bothends as library
from bothends.base.codecs import erased
from bothends.brokers import open_broker
from bothends.brokers.embedded import EmbeddedBroker
from bothends.engine.repairs.topic_records import pages
from bothends.errors import ConfigError
from bothends.features.erasure.causes import CausationGraph
from bothends.stores.erasure import erased_ids, erased_rows
from tests.cli.erasing import Shop, add_other_application, states
from tests.conftest import fresh_database
from tests.waiting import HANG_S, until

SECRET, OTHER = "Elm-Street", "Oak-Lane"
EMBEDDED = "embedded:///events.db"
APP = """
from dataclasses import dataclass
from datetime import timedelta
from bothends import ForeignJson, Permanent, Service, command, event

@event("customer.moved", key="customer", topic="PREFIXcustomers")
@dataclass(frozen=True)
class Moved:
    customer: str
    address: str
    invoice: str = ""

@event("webhook.due", topic="PREFIXwebhooks")
@dataclass(frozen=True)
class WebhookDue:
    body: str
    hops: int

@event("invoice.written", key="number", topic="PREFIXinvoices")
@dataclass(frozen=True)
class Invoiced:
    number: str
    text: str

@command("label.print", key="customer", topic="PREFIXlabels")
@dataclass(frozen=True)
class Print:
    customer: str
    address: str

@event("label.printed")
@dataclass(frozen=True)
class Printed:
    text: str

shop = Service("PREFIXshop", replies="PREFIXshop.replies", outbox_keep=timedelta(days=30))
seen = {"totals": [], "webhooks": [], "search": []}

@shop.consumer("totals", replayable=True).handle(Moved)
def total(moved: Moved) -> None:
    seen["totals"].append(moved.address)

@shop.consumer("notify").handle(Moved)
def notify(moved: Moved, ctx) -> None:
    ctx.emit(WebhookDue(moved.address, 2))
    if moved.invoice:
        ctx.emit(Invoiced("i-" + moved.address[0], moved.invoice))

@shop.consumer("webhooks").handle(WebhookDue, effects=True)
def deliver(webhook: WebhookDue, ctx) -> None:
    ctx.once("post", lambda key: webhook.body, result=str)
    if "dead" in webhook.body:
        raise Permanent(webhook.body)
    if webhook.hops > 1:
        ctx.emit(WebhookDue(webhook.body, webhook.hops - 1))
    else:
        seen["webhooks"].append(webhook.body)

@shop.consumer("printer", reply_to=["PREFIXshop.replies"]).handle(Print)
def print_label(request: Print, ctx) -> None:
    ctx.reply(Printed(request.address))

def release_search(**options):
    shop.consumer("search", **options).handle(Moved)(lambda moved: seen["search"].append(moved.address))
"""
on = lambda *brokers: pytest.mark.parametrize(  # noqa: E731
    "shop", [pytest.param(one, marks=[] if one == "embedded" else pytest.mark.needs(one)) for one in brokers], indirect=True
)


@pytest.fixture
def shop(request, bothends, project, topic_prefix, monkeypatch):
    monkeypatch.setattr("bothends.service.requests.caller._IDLE_S", 0.05)
    monkeypatch.setattr("bothends.stores.sqlite.connection.BUSY_TIMEOUT_MS", int(HANG_S * 1000))
    broker = getattr(request, "param", "embedded")
    database = f"sqlite:///{project}/shop.db"
    with ExitStack() as stack:
        if broker == "postgresql":
            database = broker_url = stack.enter_context(fresh_database(request.getfixturevalue("postgresql_url")))
        else:
            broker_url = EMBEDDED if broker == "embedded" else request.getfixturevalue(f"{broker}_url")
        made = stack.enter_context(closing(Shop(bothends, database, broker_url, APP.replace("PREFIX", topic_prefix))))
        made.broker_url, made.prefix, made.seen = broker_url, topic_prefix, made.code.seen
        made.database_url = database
        yield made


def move(shop, *moves):
    """Publishes these customers' events, and waits until all that they cause is handled."""
    before = len(shop.seen["webhooks"])
    with shop.working():
        for one in moves:
            shop.add(shop.code.Moved(*one))
        until(lambda: len(shop.seen["webhooks"]) == len(shop.seen["totals"]) == before + len(moves))


def records(shop, topic):
    with closing(open_broker(shop.broker_url)) as broker:
        [lag] = broker.lag("test", [shop.prefix + topic])
        return [record for page in pages(broker, lag.topic, 0, lag.low, lag.high) for record in page]


def topics_with(shop, text):
    return {
        topic for topic in ("customers", "webhooks", "invoices", "labels", "shop.replies") if text in repr(records(shop, topic))
    }


def broker_tables_with(shop, text):
    with psycopg.connect(shop.broker_url) as connection:
        tables = connection.execute("select tablename from pg_tables where schemaname = 'bothends_broker'").fetchall()
        return {name for (name,) in tables if text in repr(connection.execute(f"table bothends_broker.{name}").fetchall())}


def replay_and_release_a_consumer(shop, expected):
    shop.seen["totals"].clear()
    shop.cli("consumers", "reset", "totals", "--to", "earliest", "--again", "--yes")
    shop.code.release_search()
    with shop.working():
        shop.add(shop.code.Moved("9", "last"))
        until(lambda: all({*expected, "last"} <= set(handled) for handled in shop.seen.values()))
    assert sorted(shop.seen["totals"]) == sorted(shop.seen["search"]) == [*expected, "last"]
    assert shop.count("dead_letters") == 0


@on("postgresql", "embedded")
def test_an_erased_customer_is_in_no_table_also_after_a_replay_and_a_new_consumer(shop):
    move(shop, ("7", SECRET), ("8", OTHER), ("7", f"{SECRET} 2"))
    with shop.working():
        shop.service.ask(shop.code.Print("7", SECRET), reply=shop.code.Printed, timeout_s=HANG_S)
    assert topics_with(shop, SECRET) == {"customers", "webhooks", "labels", "shop.replies"}
    assert {"effects", "kept", "requests"} <= shop.tables_with(SECRET)
    before = records(shop, "customers")
    preview = shop.erase("7", "--dry-run")
    assert records(shop, "customers") == before

    done = shop.erase("7")
    assert (done["erased"], done["rows"]) == (True, preview["rows"])
    first, other, _ = records(shop, "customers")
    assert (other, first.origin, first.key, first.value) == (before[1], before[0].origin, None, None)
    assert dict(first.headers)["ce_id"] == dict(before[0].headers)["ce_id"]
    assert shop.erase("7")["rows"] == []
    replay_and_release_a_consumer(shop, [OTHER])

    assert shop.tables_with(SECRET) == topics_with(shop, SECRET) == set()
    assert sorted(shop.seen["webhooks"]) == [SECRET, f"{SECRET} 2", OTHER, "last"]
    assert shop.tables_with(erased.TYPE) == set(), "it is not reported as a type without a handler"
    search = shop.shelf.consumer(f"{shop.prefix}shop.search")
    assert shop.count(f"dropped where consumer = {search}") == 2, "so no manifest makes them count as missing"
    if shop.broker_url != EMBEDDED:
        assert (broker_tables_with(shop, SECRET), bool(broker_tables_with(shop, OTHER))) == (set(), True)


@pytest.mark.slow
@on("kafka", "amqp", "redis")
def test_records_that_stay_at_the_broker_are_never_handled_again(shop):
    move(shop, ("7", SECRET), ("8", OTHER))
    assert shop.erase("7")["erased"]
    again = shop.erase("7")
    assert (again["erased"], again["rows"]) == (True, [])
    assert f"the broker's records in {shop.prefix}webhooks" in [place["what"] for place in again["out_of_reach"]]
    shop.shelf.sql("delete from {s}.inbox where consumer = :id", id=shop.shelf.consumer(f"{shop.prefix}shop.notify"))  # purged
    shop.cli("consumers", "reset", "notify", "--to", "earliest", "--yes")
    replay_and_release_a_consumer(shop, [OTHER])
    assert shop.tables_with(SECRET) == set()
    assert [SECRET in repr(record) for record in records(shop, "webhooks")].count(True) == 2


@pytest.mark.slow
@on("postgresql", "embedded")
def test_a_broker_that_another_application_reads_is_only_changed_with_shared(shop):
    move(shop, ("7", SECRET), ("8", OTHER))
    add_other_application(shop.broker_url)
    for _ in range(2):
        assert not shop.erase("7", status=3)["erased"]
        assert "crm.contacts" in shop.cli.err
    assert shop.erase("nobody")["erased"]
    assert (shop.tables_with(SECRET), topics_with(shop, SECRET)) == (set(), {"customers", "webhooks"})
    replay_and_release_a_consumer(shop, [OTHER])
    assert shop.erase("7", "--shared")["erased"]
    assert topics_with(shop, SECRET) == set()


@pytest.mark.slow
@on("postgresql")
def test_a_role_that_cannot_change_records_is_told_the_right_that_it_lacks(shop, monkeypatch):
    move(shop, ("7", SECRET))
    shop.shelf.sql("grant usage on schema bothends_broker to pg_monitor")
    monkeypatch.setenv(
        "BOTHENDS_BROKER_URL", f"{shop.broker_url}{'&' if '?' in shop.broker_url else '?'}options=-crole%3Dpg_monitor"
    )
    [problem] = shop.erase("7", "--shared", status=3)["problems"]
    assert topics_with(shop, SECRET) == {"customers", "webhooks"}
    shop.shelf.sql(problem["what"].partition("run: ")[2])
    assert shop.erase("7")["erased"]
    assert broker_tables_with(shop, SECRET) == set()


@pytest.mark.slow
@on("postgresql")
def test_records_in_a_segment_from_before_the_brokers_upgrade_are_blanked(shop):
    move(shop, ("7", SECRET), ("8", OTHER))
    with psycopg.connect(shop.broker_url) as connection:
        [(topic, table)] = connection.execute(
            "select topic, stored_in from bothends_broker.segments join bothends_broker.topics on id = topic where name = %s",
            [f"{shop.prefix}customers"],
        )
        connection.execute(f"""set local search_path = bothends_broker; set local bothends_broker.removing = 'on';
            create table records_{topic}_1 as select partition, "offset", at_ms, key, value, headers
                from {table} where topic = {topic};
            create trigger unchanged before update on records_{topic}_1 execute function refuse_change();
            delete from {table} where topic = {topic}; update segments set stored_in = null where topic = {topic}""")
    assert shop.erase("7")["erased"]
    assert (broker_tables_with(shop, SECRET), "customers" in topics_with(shop, OTHER)) == (set(), True)


@pytest.mark.slow
@pytest.mark.parametrize("knows_blanks", [True, False], ids=["this release", "an earlier release"])
def test_a_consumer_with_a_format_ignores_a_blanked_record(shop, monkeypatch, knows_blanks):
    move(shop, ("7", SECRET), ("8", OTHER))
    shop.erase("7")
    if not knows_blanks:
        monkeypatch.setattr("bothends.engine.handling.transactions.delivery.is_blank", lambda _: False)
    shop.code.release_search(format=shop.code.ForeignJson(id="address", type="customer.moved"))
    with shop.working():
        until(lambda: shop.seen["search"])
    assert (shop.seen["search"], shop.count("dead_letters"), shop.count("parked")) == ([OTHER], 0, 0)


# Causes


@pytest.mark.slow
def test_a_caused_dead_letter_is_unhandled_and_erased_with_its_cause(shop):
    with shop.working():
        for customer, address in (("7", SECRET), ("8", OTHER)):
            shop.add(shop.code.Moved(customer, f"dead {address}"))
        shop.wait_for("dead_letters", 2)
        until(lambda: len(shop.seen["totals"]) == 2)
    only = ("--topic", f"{shop.prefix}customers")
    assert states(shop.erase("7", *only, status=1)["unhandled"]) == ["dead"]
    assert shop.erase("7", *only, "--unhandled")["erased"]
    assert shop.tables_with(SECRET) == topics_with(shop, SECRET) == set()
    assert shop.count("dead_letters where state = 'open'") == 1


@pytest.mark.slow
def test_a_caused_event_with_another_key_is_listed_and_counts_if_it_contains_the_key(shop):
    move(shop, ("7", SECRET, "for customer 7"), ("8", OTHER, "for customer 18"))
    harmless = shop.erase("8")
    assert [(event["key"], event["contains"]) for event in harmless["caused"]] == [("i-O", None)]
    for _ in range(2):
        assert [(event["key"], event["contains"]) for event in shop.erase("7", status=3)["caused"]] == [("i-E", "7")]
    assert "i-E" in shop.cli("erase", "--key", "7", status=3)
    assert shop.erase("7", "--keep-topic", f"{shop.prefix}invoices")["erased"]
    assert shop.erase("7", "--key", "i-E")["erased"]
    assert [record.key for record in records(shop, "invoices") if record.key] == [b"i-O"]


@pytest.mark.slow
@on("postgresql", "embedded")
def test_events_whose_cause_has_the_id_of_another_sources_event_are_left_to_the_operator(shop):
    crm = library.Service(f"{shop.prefix}crm", database=shop.database_url, broker=shop.broker_url)
    with shop.working():
        shop.add(shop.code.Moved("7", SECRET), id="1")
        with shop.transaction() as tx:
            crm.outbox.add(tx, shop.code.Moved("8", OTHER), id="1")
        until(lambda: len(shop.seen["webhooks"]) == len(shop.seen["totals"]) == 2)
    webhooks = records(shop, "webhooks")
    listed = {event["id"] for event in shop.erase("7", status=3)["caused"]}
    assert (len(listed), records(shop, "webhooks")) == (2, webhooks)
    [own] = listed.intersection(dict(one.headers)["ce_id"].decode() for one in webhooks if SECRET in repr(one))
    assert shop.erase(own)["erased"]
    assert shop.tables_with(SECRET) == topics_with(shop, SECRET) == set()
    assert [OTHER in repr(record) for record in records(shop, "webhooks")].count(True) == 2


@pytest.mark.slow
def test_an_event_that_an_earlier_erasure_has_left_is_reported_if_it_contains_the_key(shop):
    move(shop, ("7", f"{SECRET}, for customer 7"))
    assert shop.erase("7", "--keep-topic", f"{shop.prefix}webhooks")["erased"]
    [left] = shop.erase("7", status=3)["caused"]
    assert shop.erase("7", "--key", left["id"])["erased"]
    assert shop.tables_with(SECRET) == topics_with(shop, SECRET) == set()


@pytest.mark.slow
def test_a_topic_to_keep_loses_nothing_and_must_exist(shop):
    move(shop, ("7", SECRET))
    with shop.working():
        shop.service.ask(shop.code.Print("7", OTHER), reply=shop.code.Printed, timeout_s=HANG_S)
    kept = shop.tables_with(OTHER)
    shop.cli("erase", "--key", "7", "--keep-topic", "lables", "--yes", status=2)
    assert "no topic 'lables' to keep" in shop.cli.err
    assert shop.erase("7", "--keep-topic", f"{shop.prefix}labels")["erased"]
    assert (shop.tables_with(OTHER), topics_with(shop, OTHER)) == (kept, {"labels", "shop.replies"})
    assert shop.tables_with(SECRET) == topics_with(shop, SECRET) == set()


@pytest.mark.slow
def test_a_topic_that_the_code_does_not_name_is_reached(shop):
    with closing(open_broker(EMBEDDED)) as broker:
        broker.create_topic(f"{shop.prefix}old", 1)
    with shop.working():
        shop.add(shop.code.Moved("7", SECRET), topic=f"{shop.prefix}old")
    shop.shelf.sql("delete from {s}.kept")
    shop.erase("7")
    assert [erased.is_blank(record) for record in records(shop, "old")] == [True]


@pytest.mark.slow
def test_a_search_of_only_the_newest_records_is_not_complete(shop):
    move(shop, ("7", SECRET), ("8", OTHER))
    assert "were not searched" in shop.erase("7", "--newest", "1", status=3)["problems"][0]["what"]
    assert shop.erase("7")["erased"]
    assert shop.tables_with(SECRET) == topics_with(shop, SECRET) == set()


@pytest.mark.slow
def test_an_erasure_that_is_killed_before_any_change_is_completed_by_the_next(shop, monkeypatch):
    for survived in count():
        key, secret = f"customer-{survived}", f"{SECRET}-{survived}-"
        move(shop, (key, secret))
        left = iter(range(survived))

        def dying(change, left=left):
            def unless_killed(*arguments):
                if next(left, None) is None:
                    raise KeyboardInterrupt
                return change(*arguments)

            return unless_killed

        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(erased_rows, "erase_kept", dying(erased_rows.erase_kept))
            patch.setattr(EmbeddedBroker, "blank", dying(EmbeddedBroker.blank))
            assert library.erase(shop.service, key).erased
            break
        assert library.erase(shop.service, key).erased
        assert shop.tables_with(secret) == topics_with(shop, secret) == set(), survived
    assert survived >= 6


def test_causes_are_followed_in_any_order_and_through_a_cycle():
    graph = CausationGraph()
    for cause, id in ("cd", "bc", "db", "ab", "xy", "ab"):
        graph.link(cause, id)
    graph.follow(["a"])
    graph.follow(["a", "c"])
    assert [graph.depth(id) for id in "abcd"] == [0, 1, 2, 3]
    assert [graph.is_erased(id) for id in "dxy"] == [True, False, False]


@pytest.mark.slow
def test_ids_are_forgotten_only_when_the_topic_has_lost_their_records(shop):
    def remembered():
        return len(shop.shelf.run(erased_ids.names_in(shop.store.admin, [f"{shop.prefix}customers"])))

    add_other_application(EMBEDDED)
    move(shop, ("7", SECRET), ("8", OTHER), ("9", OTHER))
    shop.erase("7", status=3)
    shop.erase("8", status=3)
    assert remembered() == 2
    with closing(open_broker(EMBEDDED)) as broker:
        broker.trim(f"{shop.prefix}customers", partition=0, before=1)
    shop.erase("9", status=3)
    assert remembered() == 2


# From Python


@pytest.mark.slow
def test_the_function_does_what_the_command_does(shop):
    shop.add(shop.code.Moved("7", SECRET))
    with pytest.raises(library.BothendsError, match="nothing was erased") as raised:
        library.erase(shop.service, 7, uuid.UUID(int=1))
    assert isinstance(raised.value, library.ErasureIncomplete)
    refused = raised.value.result
    assert (refused.erased, [message.state for message in refused.unhandled]) == (False, ["unpublished"])
    assert library.erase(shop.service, "7", dry_run=True).problems == refused.problems
    assert not library.erase([shop.service], "7", unhandled=True, dry_run=True).erased
    assert shop.tables_with(SECRET) == {"outbox"}
    done = library.erase(shop.service, b"7", "nobody", unhandled=True, by="dpo")
    assert (done.erased, done.problems, done.not_found, shop.tables_with(SECRET)) == (True, [], ["nobody"], set())
    assert set(shop.shelf.sql("select by from {s}.audit where verb = 'erase'")) == {("dpo",)}


@pytest.mark.parametrize(
    ("keys", "options", "error"),
    [
        ((), {}, "0 keys"),
        ((["7", "8"],), {}, r"pass a list as \*keys"),
        ((None,), {}, "not a NoneType"),
        (("",), {}, "empty"),
        (("7",), {"topic": "a", "keep_topics": "a"}, "both erased and kept"),
        (("7",), {"newest": 0}, "at least 1"),
    ],
)
def test_the_function_refuses_what_cannot_be_meant(keys, options, error):
    with pytest.raises(ConfigError, match=error):
        library.erase(library.Service("shop"), *keys, **options)
