"""``trace`` and the dashboard's search follow an order through a saga and two databases, with rows that real handlers left."""

import asyncio
import re
import shlex
from contextlib import ExitStack, closing
from functools import cached_property

import pytest
from starlette.testclient import TestClient

from bothends import running
from bothends.base.ids import derived_id
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.service.application import load
from bothends.stores import open_store
from bothends.stores.dialect import SqlBuilder
from bothends.testing import Harness
from bothends.testing.relay_driver import records_of
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.backend import DashboardBackend
from bothends.web.dashboard import Dashboard
from tests.cli import orders
from tests.cli.conftest import Cli
from tests.cli.orders import Bounced, Mail, Paid, Placed
from tests.waiting import HANG_S, until
from tests.web.shop import OPERATOR

pytestmark = pytest.mark.slow

on_sqlite = pytest.mark.parametrize("app", ["sqlite"], indirect=True)
TOPICS = ("orders", "mails", "bounces", "card.charge", "shop.checkout.replies")


class App:
    """Runs the application in a harness or with real workers, and its commands on the same databases."""

    def __init__(self, urls, cli, broker_url, stack):
        self.urls, self.cli, self.broker_url, self.stack = urls, cli, broker_url, stack

    @cached_property
    def harness(self):
        return self.stack.enter_context(Harness(orders.shop, orders.backoffice, database=self.urls, guard=False))

    def add(self, *events):
        """Adds events in the harness, which runs all retries. Returns their first id."""
        ids = self.commit(self.harness.connection(orders.shop), events)
        self.harness.settle()
        return ids[0]

    def commit(self, db, events):
        db.execute("begin")
        ids = [orders.shop.outbox.add(db, event) for event in events]
        db.execute("commit")
        return ids

    def work(self, events, until_sql):
        """Adds events, and runs real relays and workers until a query of the back office's tables has a row."""
        self.cli("schema", "apply")
        self.cli("topics", "create")
        with closing(open_store(self.urls["shop"]).connect()) as connection:
            ids = self.commit(connection.driver, events)
        office = open_store(self.urls["backoffice"])

        def wait():
            with closing(office.connect()) as connection:
                until(lambda: connection.execute(office.admin.sql(until_sql)).rows)

        async def run():
            async with running(orders.shop), running(orders.backoffice):
                await asyncio.to_thread(wait)

        asyncio.run(run())
        return ids

    def keep_log(self):
        """Copies the published records to the broker that commands read. Without this, it knows none, as with queues."""
        with closing(open_broker(self.broker_url)) as broker:
            publisher = broker.publisher("test")
            for topic in self.harness.broker.topic_ids(TOPICS):
                broker.create_topic(topic, 1)
                records = records_of(self.harness.broker, topic)
                publisher.send(1, [Outgoing(topic, record.key, record.value, record.headers) for record in records])
            publisher.close(HANG_S)

    def trace(self, *arguments):
        """Returns the part about unfinished work, and the history without times and ids."""
        first, _, history = self.cli("trace", *arguments).partition("\nHistory:\n")
        return first, [re.sub(r"  id=.*", "", line[24:]) for line in history.partition("\n\n")[0].splitlines()]

    def search(self, text, path="/message"):
        with closing(DashboardBackend(lambda: load("tests.cli.orders"))) as backend:
            client = TestClient(Dashboard(backend, DashboardAuthenticator({OPERATOR: User("vic")})))
            client.headers["authorization"] = f"Bearer {OPERATOR}"
            answer = client.get(path, params={"q": text})
            links = set(re.findall(r'href="(/(?:key|dead-letters|sagas/instance|consumer)\b[^"]+)"', answer.text))
            assert {client.get(link.replace("&amp;", "&")).status_code for link in links} | {answer.status_code} == {200}
            return answer


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def app(request, tmp_path, capsys, monkeypatch):
    """The shop's database is the parameter. The back office always has an SQLite file of its own."""
    first = f"sqlite:///{tmp_path}/shop.db" if request.param == "sqlite" else request.getfixturevalue("pg_database")
    urls = {"shop": first, "backoffice": f"sqlite:///{tmp_path}/backoffice.db"}
    for service in orders.declare(*urls.values()):
        monkeypatch.setattr(orders, service.name, service)
    monkeypatch.setenv("BOTHENDS_APP", "tests.cli.orders")
    monkeypatch.delenv("BOTHENDS_DATABASE_URL", raising=False)
    monkeypatch.setenv("BOTHENDS_BROKER_URL", broker_url := f"embedded:///{tmp_path}/events.db")
    monkeypatch.setattr("bothends.admin.console._PING_S", HANG_S)
    monkeypatch.setattr("bothends.web.backend.QUERY_S", HANG_S)
    with ExitStack() as stack:
        yield App(urls, Cli(tmp_path, capsys), broker_url, stack)


def entries(trace):
    for entry in trace:
        yield entry
        yield from entries(entry.get("trace", ()))


def test_an_order_is_followed_through_a_saga_to_an_email_that_has_failed_in_another_database(app):
    app.add(Placed("4711", "full"), Placed("other"))
    app.keep_log()
    first, history = app.trace("--key", "4711")
    assert re.fullmatch(
        r"Unfinished:\n  mail.requested  key=full  id=\S+\n"
        r"    Failed in backoffice.smtp: dead letter 1, which waits for an operator\n"
        r"    error: Permanent: 550 mailbox of \[redacted\] is full\n"
        r"    see: bothends dead show 1 --consumer backoffice.smtp\n",
        first,
    )
    assert [line for line in history if "Added" not in line and "Published" not in line] == [
        "order.placed  key=4711",
        "|  Handled by shop.checkout",
        "|  Saga shop.checkout 4711: finished",
        "|  |  Caused card.charge",
        "|  |  |  Handled by backoffice.cards",
        "|  |  |  |  Caused card.charged",
        "|  |  |  |  |  Handled by shop.checkout",
        "|  |  Caused order.paid  key=4711",
        "|  |  |  Handled by shop.confirmations",
        "|  |  |  |  Caused mail.requested  key=full",
        "|  |  |  |  |  Failed in backoffice.smtp: dead letter 1, which waits for an operator",
        "|  |  |  |  |    Permanent: 550 mailbox of [redacted] is full",
        "|  |  |  |  |  |  Caused mail.bounced  key=full",
        "|  |  |  |  |  |  |  Handled by backoffice.bounces",
    ]
    assert re.search(r"Searched the databases of: shop \(.+\); backoffice \(sqlite:///.+backoffice.db\)", app.cli.out)
    page = app.search("4711").text
    assert re.search(r"(?s)Unfinished.*mailbox of \[redacted\].*History.*card.charge.*mail.bounced.*<b>backoffice</b>", page)


@on_sqlite
def test_the_saga_finds_the_order_when_neither_an_outbox_nor_a_log_has_its_events(app):
    app.add(Placed("4711", "full"))
    first, history = app.trace("--key", "4711")
    assert "550 mailbox" in first
    assert [line.split()[-1] for line in history if "Caused" in line][:3] == ["card.charge", "card.charged", "order.paid"]


def test_a_retry_has_its_error_and_next_attempt_and_the_message_behind_it_says_what_it_waits_for(app):
    ahead, behind = app.work([Mail("busy"), Mail("busy")], "select count(*) from {s}.parked having count(*) = 2")
    first = app.trace(ahead)[0]
    assert re.search(r"Retrying in backoffice.smtp after 1 failed attempt\n.*421 try again\n    next attempt: 2\d{3}-", first)
    assert "421 try again" in app.cli(*shlex.split(first.partition("see: bothends ")[2]))
    [parked] = [entry for entry in entries(app.cli.json("trace", behind)) if entry.get("unfinished")]
    [key] = app.cli.json("keys", "list")
    assert (parked["next_at"], parked["behind"]["error"]) == (key["next_at"], "ConnectionError: 421 try again")
    assert f"behind message {parked['behind']['id']}" in app.trace(behind)[0]
    assert "Next attempt: 2" in app.search(behind).text


@on_sqlite
def test_a_failed_step_comes_before_the_saga_that_waits_for_it(app):
    app.work([Placed("4711", "declined")], "select 1 from {s}.parked")
    first = app.trace("--key", "4711")[0]
    assert re.search(
        r"(?s)the gateway is down.*Saga shop.checkout 4711: running, waiting for card.charge\n    next dead", first
    )
    assert "card.charge#1" in app.cli(*shlex.split(first.rpartition("see: bothends ")[2]))
    assert "/sagas/instance?" in app.search("4711").text


def test_a_reply_on_which_the_saga_fails_is_found_although_its_timeline_lacks_it(app):
    app.add(Placed("4711", "typo"), Placed("other"))
    assert "KeyError: 'total'" in app.trace("--key", "4711")[0]
    assert "No unfinished work" in app.trace("--key", "other")[0]


def test_an_event_with_a_chosen_id_is_found_by_its_cause(app):
    placed = app.add(Placed("4711", "named"))
    if app.cli.json("trace", placed)[0]["where"] != "outbox":
        app.keep_log()
    assert "id=chosen-id" in app.trace(placed)[0]


@on_sqlite
def test_a_delayed_event_is_unfinished_until_it_is_cancelled(app):
    app.add(Placed("4711", "later"))
    first = app.trace("--key", "4711")[0]
    assert re.search(r"Scheduled by shop, for mails\n    due: 2", first)
    assert "Not received" not in first
    app.cli("scheduled", "cancel", re.search(r"id=(\S+)", first)[1], "--service", "shop", "--yes")
    assert "No unfinished work" in app.trace("--key", "4711")[0]


def test_an_event_that_waits_in_the_broker_is_unfinished(app):
    handled = "select count(*) from {s}.inbox having count(*) = %d"
    app.work([Mail("first")], handled % 1)
    app.cli("consumers", "pause", "backoffice.smtp", "--yes")
    mail, _ = app.work([Mail("anna"), Bounced("anna")], handled % 2)
    assert "Not received yet by backoffice.smtp: the consumer is paused" in app.trace(mail)[0]


@on_sqlite
def test_a_success_after_failures_promises_no_history_of_them(app):
    app.add(Placed("4711"))
    assert app.trace("--key", "4711")[0] == "No unfinished work was found.\n"
    assert "Failed attempts of a message that later succeeded are not stored" in app.cli.out
    assert "are not stored" in app.search("4711").text


@on_sqlite
def test_all_events_of_a_handler_are_followed_up_to_the_limit_of_a_story(app, monkeypatch):
    """The consumer that emits them has no inbox."""
    placed = app.add(Placed("4711", copies=60))
    assert derived_id("shop", placed, "shop.copies", 59) in app.cli("trace", placed)
    assert "incomplete" not in app.cli.err
    for limit in ("EVENTS_MAX", "DEPTH_MAX"):
        with monkeypatch.context() as patch:
            patch.setattr(f"bothends.admin.story.{limit}", 2)
            app.cli("trace", placed)
            assert "the story is incomplete" in app.cli.err


@on_sqlite
def test_a_database_that_is_not_searched_is_named(app, nobody, monkeypatch):
    app.add(Placed("4711", "full"))
    assert "backoffice (" not in app.cli("trace", "--key", "4711", "--service", "shop")
    shop, backoffice = orders.declare(f"sqlite:///{app.cli.folder}/shop.db", f"postgresql://user:hunter2@{nobody}/office")
    monkeypatch.setattr(orders, "shop", shop)
    monkeypatch.setattr(orders, "backoffice", backoffice)
    assert "Saga shop.checkout 4711: finished" in app.cli("trace", "--key", "4711", status=1)
    assert "the database of backoffice was not searched" in app.cli.err
    assert "shop.checkout" not in app.cli("trace", "--key", "4711", "--json", status=1)
    answer = app.search("4711", "/api/message").json()
    assert [one["services"] for one in answer["searched"]] == [["shop"]]
    assert "the database of backoffice was not searched" in answer["notes"][0]
    assert "hunter2" not in app.cli.out + app.cli.err + str(answer)


def test_an_old_dead_letter_of_a_busy_key_is_listed(bothends, shelf):
    shelf.letter("old", age_s=1e9)
    shelf.outbox(25)
    assert "ValueError: no" in bothends("trace", "--key", "k1").partition("History:")[0]


def test_messages_without_an_id_are_told_apart_by_their_keys(bothends, shelf):
    numbers = [shelf.letter("", key, offset=offset, inbox=None) for offset, key in enumerate((b"k1", b"k2"))]
    [event] = bothends.json("trace", "--key", "k2")
    assert [entry["dead_letter"] for entry in event["trace"]] == numbers[1:]


def test_no_consumer_is_said_to_lack_an_event_whose_inbox_row_may_be_purged(bothends, shelf):
    shelf.consumer()
    shelf.sql("update {s}.consumers set start_at = 'earliest'")
    [id_] = shelf.outbox(1)
    shelf.inbox(id_, "p", consumer="inventory.other")
    assert "Not received yet by inventory.stock" in bothends("trace", id_)
    shelf.sql("update {s}.consumers set purged_until = {unix}, seen_at = {in:day_s}", day_s=86_400)
    assert "No unfinished work" in bothends("trace", id_)
    shelf.sql("update {s}.consumers set paused = true")
    assert bothends("trace", id_).startswith("The search was incomplete")
    assert "inventory.stock is not reading" in bothends.err


def test_a_message_behind_a_dead_letter_and_an_event_that_the_broker_rejects(bothends, shelf):
    number = shelf.letter("m1")
    shelf.block()
    shelf.parked("m2")
    shelf.held(1, "dead")
    assert f"behind dead letter {number}, which has the same key\n    error: ValueError: no" in bothends("trace", "m2")
    assert "next attempt" not in bothends.out
    assert "Rejected by the broker in the outbox of orders\n    error: too_large" in bothends("trace", "h1")


def test_consumers_that_have_no_row_of_a_story_add_no_statements(bothends, shelf, monkeypatch):
    def count_statements():
        statements = []
        with monkeypatch.context() as patch:
            sql = SqlBuilder.sql
            patch.setattr(SqlBuilder, "sql", lambda self, text, **params: statements.append(text) or sql(self, text, **params))
            bothends("trace", "m1")
        return len(statements)

    shelf.letter("m1")
    alone = count_statements()
    for number in range(30):
        shelf.consumer(f"inventory.other{number}")
    assert count_statements() == alone


def test_an_event_that_no_relay_has_published_is_unfinished_although_no_consumer_expects_it(bothends, shelf):
    [id_] = shelf.outbox(1, topic="of.another.application")
    assert "Unfinished:" in bothends("trace", id_)
    assert "Not published yet by orders" in bothends.out


@on_sqlite
def test_an_incomplete_search_does_not_say_that_work_is_finished_or_absent(app, nobody, monkeypatch):
    app.add(Placed("4711", "full"))
    with monkeypatch.context() as patch:
        patch.setattr("bothends.admin.story.EVENTS_MAX", 2)
        assert app.trace("--key", "4711")[0].startswith("The search was incomplete")
        assert "No unfinished work" not in app.search("4711").text
    shop, backoffice = orders.declare(app.urls["shop"], f"postgresql://user@{nobody}/office")
    monkeypatch.setattr(orders, "shop", shop)
    monkeypatch.setattr(orders, "backoffice", backoffice)
    assert "No unfinished work" not in app.cli("trace", "--key", "4711", status=1)
    assert "never added" not in app.cli("trace", "unknown", status=1)


@on_sqlite
def test_a_story_that_is_older_than_the_records_that_were_read_is_incomplete(app):
    """A published event has no row on SQLite until a consumer receives it, so only the log can show that it waits."""
    app.add(Placed("4711"))
    app.add(Placed("other"))
    app.keep_log()
    assert "No unfinished work" in app.trace("--key", "4711")[0]
    assert app.trace("--key", "4711", "--newest", "1")[0].startswith("The search was incomplete")
    assert "still waits at the broker" in app.cli.err


@pytest.mark.parametrize("app", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_an_event_with_a_chosen_id_is_found_in_a_busy_outbox_and_for_a_busy_key(app, monkeypatch):
    placed = app.add(Placed("4711", "named"))
    app.add(*[Paid("4711", "anna") for _ in range(25)])
    assert "id=chosen-id" in app.trace("--key", "4711")[0]
    monkeypatch.setattr("bothends.stores.operations.trace.SCAN_MAX", 20)
    assert "id=chosen-id" in app.trace(placed)[0]


def test_the_latest_events_of_a_key_are_followed(bothends, shelf, monkeypatch):
    *_, latest = shelf.outbox(3)
    shelf.sql("update {s}.outbox set time = '2026-01-02T00:00:00Z' where id = :id", id=latest)
    monkeypatch.setattr("bothends.stores.operations.trace._KEY_EVENTS_MAX", 2)
    assert latest in bothends("trace", "--key", "k1")


@on_sqlite
def test_the_dashboard_finds_a_timer_by_its_key(app):
    app.add(Placed("other"))
    app.harness.connection(orders.shop).execute(
        "insert into bothends_timers (name, due_at, id, source, type, topic, key, time, version) "
        "values ('reminder', 4e9, 't1', 'shop', 'mail.requested', 'mails', cast('bea' as blob), '2026-01-01T00:00:00Z', 1)"
    )
    assert "as a timer" in app.search("bea").text.partition("<h2>Unfinished")[2]
