"""``erase``: what it removes, what it refuses, and what can happen to the key afterwards."""

import json
import threading
from collections import Counter
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from itertools import count

import pytest

from bothends import RequestFailed
from bothends.admin.console import AdminDatabase
from bothends.base.codecs import erased
from bothends.base.system.processes import this_process
from bothends.brokers.embedded import EmbeddedBroker
from bothends.core.lanes import LANES, lane
from bothends.errors import Blame, ConfigError, NoResult, PublishError
from bothends.features.erasure import give_up, removal
from bothends.stores.common import tasks
from bothends.stores.erasure import key_search
from bothends.stores.lost_events import received_manifests
from bothends.stores.lost_events.resends import try_lease
from bothends.stores.rows import pack_headers, queue_key
from bothends.stores.steps import run
from tests.cli.erasing import Shop, add_other_application, states
from tests.conftest import fresh_database
from tests.waiting import HANG_S, until

KEY, SECRET, OTHER = "anna@example.org", "Elm-Street-7", "Oak-Lane-9"
POSTGRESQL = pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))
only_on = lambda store: pytest.mark.parametrize("url", [store], indirect=True)  # noqa: E731


@pytest.fixture(params=[POSTGRESQL, "sqlite"])
def url(request, project, monkeypatch):
    monkeypatch.setattr("bothends.service.requests.caller._IDLE_S", 0.05)
    monkeypatch.setattr("bothends.stores.sqlite.connection.BUSY_TIMEOUT_MS", int(HANG_S * 1000))
    if request.param == "sqlite":
        yield f"sqlite:///{project}/shop.db"
        return
    with fresh_database(request.getfixturevalue("postgresql_url")) as fresh:
        yield fresh


@pytest.fixture
def shop(bothends, url):
    with closing(Shop(bothends, url)) as found:
        yield found


def plant(shop):
    """Leaves SECRET in every table that can have content, and OTHER under another key."""
    code, cli = shop.code, shop.cli
    with shop.working():
        shop.write("bob", OTHER)
        shop.write("bob", OTHER, "dead")
        shop.write(KEY, SECRET, id="handled", headers=[("address", SECRET.encode())])
        assert SECRET in shop.service.ask(code.Greet(KEY, SECRET), reply=code.Greeting, timeout_s=HANG_S, id="asked").text
        with pytest.raises(RequestFailed, match=SECRET):
            shop.service.ask(code.Greet(KEY, SECRET, "dead"), reply=code.Greeting, timeout_s=HANG_S)
        shop.write(KEY, SECRET, "unknown", id="decided")
        shop.wait_for("dead_letters where message_id = 'decided'")
        letter = shop.shelf.one("select id from {s}.dead_letters where message_id = 'decided'")
        (cli.folder / "body").write_text(json.dumps({"customer": KEY, "text": f"{SECRET}a"}))
        cli("dead", "edit", str(letter), "--body", "body", "--yes", "--reason", f"not {SECRET}")
        cli("dead", "redrive", str(letter), "--effect", f'send=done:"{SECRET}"', "--yes", "--wait")
        shop.write(KEY, SECRET, "dead", id="dead")
        shop.write(KEY, SECRET, id="behind")
        shop.write(KEY, SECRET, id="later", hours=1)
        shop.add(code.Moved(KEY, SECRET, 3), id="early")
        shop.wait_for("parked", 2)
        shop.write(KEY, SECRET, id="cancelled", hours=1)
        shop.wait_for("delayed", 2)
        cli("scheduled", "cancel", "cancelled", "--yes")
        cli("keys", "advance", KEY, "--to", "1", "--consumer", "addresses", "--yes", "--reason", SECRET)
        shop.wait_for("kept where topic = 'moves' and count > 0")
    with shop.transaction() as tx:
        shop.service.inbox.add(tx, "ledger", id="handled", source="shop", result=SECRET)
        shop.service.timers.set(tx, code.Wrote(KEY, SECRET), name=f"remind {KEY}", after=timedelta(days=1))
    shop.write(KEY, SECRET, id="waiting")
    shop.shelf.held(-5, "dead", key=KEY.encode())
    shop.shelf.sql("update {s}.held set body = :body, error = :error", body=SECRET.encode(), error=SECRET)


def test_no_table_and_no_file_has_the_content_of_an_erased_key(shop):
    plant(shop)
    planted = "audit dead_letters delayed effects held inbox kept outbox parked redrive_jobs requests timers"
    assert shop.tables_with(SECRET) == set(planted.split())
    before = shop.tables()

    refused = shop.erase(KEY, status=1)
    assert Counter(states(refused["unhandled"])) == {"dead": 3, "parked": 2, "scheduled": 2, "unpublished": 1}
    assert {"dead", "behind", "early", "later", "waiting"} < {one["id"] for one in refused["unhandled"]}
    assert "--unhandled" in shop.cli.err
    preview = shop.erase(KEY, "--unhandled", "--dry-run")
    assert (refused["erased"], preview["erased"], preview["given_up"], shop.tables()) == (False, False, [], before)

    done = shop.erase(KEY, "--unhandled", "--by", "dpo")
    assert (done["erased"], done["unhandled"], done["given_up"]) == (True, [], refused["unhandled"])
    assert done["rows"] == preview["rows"]
    assert shop.tables_with(SECRET) == set()
    assert shop.tables_with(KEY) == {"sequences"}
    assert {"dead_letters", "effects", "kept"} <= shop.tables_with(OTHER)
    assert SECRET not in shop.cli.out
    for file in shop.cli.folder.glob("shop.db*"):
        if not shop.shelf.one("pragma secure_delete"):  # as the command says
            shop.shelf.connection.driver.executescript("vacuum; pragma wal_checkpoint(truncate)")
        assert SECRET.encode() not in file.read_bytes(), file
    [(by, target)] = shop.shelf.sql("select by, target from {s}.audit where verb = 'erase'")
    assert (by, target) == ("dpo", f"key sha256:{sha256(KEY.encode()).hexdigest()}")
    assert shop.shelf.sql("select state from {s}.effects where message_id = 'handled'") == [("completed",)]

    after = shop.tables()
    assert "found no data for key anna@example.org" in shop.cli("erase", "--key", KEY)
    assert shop.tables() == after


@pytest.mark.slow
def test_an_erased_event_never_comes_back_and_later_ones_flow(shop):
    plant(shop)
    shop.erase(KEY, "--unhandled")
    letters = shop.count("dead_letters")
    handled, calls = list(shop.code.handled), list(shop.code.calls)
    letter = shop.shelf.one("select id from {s}.dead_letters where message_id = 'dead'")
    assert shop.shelf.one("select state from {s}.dead_letters where message_id = 'dead'") == "done"  # no release redrives it
    assert shop.cli.json("dead", "redrive", str(letter), "--yes", status=0)["redriven"] == 0
    shop.cli("outbox", "resend", "--key", KEY, "--all-consumers", "--yes", status=2)
    assert "no kept event matches" in shop.cli.err
    for consumer in ("mail", "addresses", "greeter", "replies"):
        shop.cli("consumers", "reset", consumer, "--to", "earliest", "--yes")
    shop.shelf.sql("delete from {s}.relay_progress")
    with shop.working():
        shop.write(KEY, "new")
        shop.add(shop.code.Moved(KEY, "fourth", 4))
        assert shop.service.ask(shop.code.Greet(KEY, "you"), reply=shop.code.Greeting, timeout_s=HANG_S).text == "Dear you"
        with pytest.raises(RequestFailed) as failed:
            shop.service.ask(shop.code.Greet(KEY, SECRET), reply=shop.code.Greeting, timeout_s=HANG_S, id="asked")
        until(lambda: {"new", "fourth"} <= set(shop.code.handled))
    assert failed.value.reason == "erased"
    assert (sorted(shop.code.handled), shop.code.calls) == (sorted([*handled, "new", "fourth"]), [*calls, "new"])
    assert (shop.tables_with(SECRET), shop.count("dead_letters"), shop.count("parked")) == (set(), letters, 0)
    with shop.transaction() as tx, pytest.raises(NoResult, match="erased"):
        shop.service.inbox.result(tx, "ledger", id="handled", source="shop", type=str)


@pytest.mark.slow
@only_on("sqlite")
def test_a_command_that_is_killed_before_any_transaction_is_completed_by_the_next(shop, monkeypatch):
    """Without the broker's records, and without digests, only the messages' own rows tie ids to the key."""
    plant(shop)
    for table in ("effects", "inbox", "requests"):
        shop.shelf.sql(f"update {{s}}.{table} set key_digest = null")
    monkeypatch.setattr("bothends.features.erasure.topic_search.pages", lambda *_: ())
    driver = shop.shelf.connection.driver
    transact = AdminDatabase.transact
    with closing(type(driver)(":memory:")) as saved:
        driver.backup(saved)
        for survived in count():
            left = iter(range(survived))

            def dying(database, make, left=left):
                if next(left, None) is None:
                    raise KeyboardInterrupt
                return transact(database, make)

            saved.backup(driver)
            with monkeypatch.context() as patch, suppress(AssertionError):
                patch.setattr(AdminDatabase, "transact", dying)
                shop.erase(KEY, "--unhandled")
                break
            assert shop.erase(KEY, "--unhandled")["erased"]
            assert shop.tables_with(SECRET) == set(), survived
            assert shop.shelf.sql("select reached from {s}.sequences") == [(3,)], survived
    assert survived > 10


@pytest.mark.slow
def test_a_run_after_its_result_was_erased_makes_no_call_and_says_why(shop, monkeypatch):
    with shop.working():
        shop.write(KEY, SECRET)
        shop.wait_for("inbox")
    monkeypatch.setattr("bothends.features.erasure.topic_search.pages", lambda *_: ())  # the record escapes the erasure
    shop.erase(KEY)
    shop.shelf.sql("delete from {s}.inbox")
    shop.cli("consumers", "reset", "mail", "--to", "earliest", "--yes")
    with shop.working():
        shop.wait_for("dead_letters")
    [(reason, error)] = shop.shelf.sql("select reason, error from {s}.dead_letters")
    assert (reason, shop.code.calls) == ("erased", [SECRET])
    assert "'send' was called before" in error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fate", "reason", "reply"), [("parked", "erased", erased.REPLY), ("not sent", "dropped", erased.NOT_BEGUN_REPLY)]
)
def test_the_caller_of_a_parked_request_is_told(shop, fate, reason, reply):
    failures = []

    def ask():
        with pytest.raises(RequestFailed) as failed:
            shop.service.ask(shop.code.Greet(KEY, SECRET, fate), reply=shop.code.Greeting, timeout_s=HANG_S)
        failures.append(failed.value.reason)

    caller = threading.Thread(target=ask)
    with shop.working():
        caller.start()
        shop.wait_for("parked")
    assert states(shop.erase(KEY, "--unhandled")["given_up"]) == ["parked"]
    caller.join(HANG_S)
    assert failures == [reason]
    assert shop.shelf.sql("select body from {s}.outbox where topic = 'shop.replies'") == [(reply.body,)]
    assert shop.tables_with(KEY) == shop.tables_with(SECRET) == set()


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, True], ids=["in the topic", "lost"])
def test_an_event_that_has_not_arrived_is_unhandled_and_then_no_loss(shop, is_lost):
    with shop.working():
        shop.write("bob", OTHER)
        shop.wait_for("inbox")
    with shop.working(workers=False):
        id = shop.write(KEY, SECRET)
        shop.wait_for("kept where topic = 'customers' and count > 0", 2)
    if is_lost:
        shop.cli("topics", "delete", "customers", "--yes")
        shop.cli("topics", "create")
    assert [(one["state"], one["consumer"]) for one in shop.erase(KEY, status=1)["unhandled"]] == [("unread", "shop.mail")]
    shop.erase(KEY, "--unhandled")
    mail = shop.shelf.consumer("shop.mail")
    assert run(received_manifests.absent(shop.store.admin, mail, "shop", [id]), shop.shelf.connection) == set()
    with shop.working():
        shop.write(KEY, "new")
        until(lambda: "new" in shop.code.handled)
    assert (shop.code.handled, shop.tables_with(SECRET), shop.tables_with(id) - {"dropped"}) == (
        [OTHER, "new"],
        set(),
        {"inbox", "given_ids"} if shop.store.dialect.keeps_published else {"inbox"},
    )


@pytest.mark.slow
@only_on("sqlite")
def test_an_unread_event_is_found_however_far_its_consumer_is_behind(shop):
    with shop.working():
        shop.write("bob", OTHER)
        shop.wait_for("inbox")
    with shop.working(workers=False):
        for key in (KEY, "bob", "bob"):
            shop.write(key, SECRET if key == KEY else OTHER)
    shop.shelf.sql("delete from {s}.kept")
    assert states(shop.erase(KEY, "--newest", "1", status=1)["unhandled"]) == ["unread"]


@pytest.mark.slow
@only_on("sqlite")
def test_a_letter_that_was_given_up_is_not_said_to_be_handled(shop):
    letter = shop.shelf.letter(consumer="shop.mail")
    shop.erase("k1", "--unhandled")
    shown = shop.cli("dead", "show", str(letter))
    assert f"Dead letter {letter} was closed" in shown
    assert "tombstone" not in shown


# Relays and workers


def take_lanes(shop):
    leases, connection = shop.store.relay.leases, shop.shelf.connection
    me = run(
        leases.register(
            name="r", pid=1, host="h", lease_s=3600, former=None, process=this_process(shop.store.dialect.has_server)
        ),
        connection,
    )
    assert len(run(leases.take(me, LANES), connection)) == LANES


def hold(shop, *rows):
    for seq, state in enumerate(rows, 1):
        shop.shelf.held(seq, state, key=KEY.encode())
    shop.shelf.sql("update {s}.held set lane = :lane", lane=lane(KEY.encode()))


def delay(shop, seconds):
    hold(shop, "dead")
    fields = "seq, lane, id, source, type, topic, key, body, time, version"
    shop.shelf.sql(f"insert into {{s}}.delayed ({fields}, deliver_at) select {fields}, {{in:s}} from {{s}}.held", s=seconds)
    shop.shelf.sql("delete from {s}.held")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("leave", "is_safe"),
    [
        (lambda shop: shop.write(KEY, SECRET), False),
        (lambda shop: hold(shop, "retrying", "behind"), False),
        (lambda shop: hold(shop, "dead", "behind"), True),
        (lambda shop: delay(shop, 1), False),
        (lambda shop: delay(shop, 3600), True),
    ],
    ids=["new", "retrying", "dead", "due", "delayed"],
)
@pytest.mark.parametrize("comes", ["before", "meanwhile"])
def test_what_a_relay_may_have_read_is_not_said_to_be_given_up(shop, monkeypatch, leave, is_safe, comes):
    leave(shop)
    rows = [shop.count(table) for table in ("outbox", "held", "delayed")]
    if comes == "before":
        take_lanes(shop)
    else:
        monkeypatch.setattr(removal, "give_up", lambda *found: take_lanes(shop) or give_up.give_up(*found))
    done = shop.erase(KEY, "--unhandled", status=0 if is_safe else 1)
    assert (done["erased"], [shop.count(table) for table in ("outbox", "held", "delayed")]) == (
        is_safe,
        [0, 0, 0] if is_safe else rows,
    )
    assert is_safe or "stop the relays" in done["unhandled"][0]["stuck"]


@pytest.mark.slow
def test_an_event_that_is_handled_while_the_operator_thinks_is_erased_and_not_said_to_be_given_up(shop, monkeypatch):
    def think(*_):
        with shop.working():
            shop.wait_for("inbox")

    shop.write(KEY, SECRET)
    monkeypatch.setattr("bothends.cli.erasure.ask", think)
    assert "erased; too late for 1 message, published or handled" in shop.cli("erase", "--key", KEY, "--unhandled")
    assert (shop.code.handled, shop.tables_with(SECRET)) == ([SECRET], set())


@pytest.mark.slow
def test_a_running_handler_is_waited_for_also_with_unhandled(shop):
    began, go_on = threading.Event(), threading.Event()
    shop.code.meet_fate = lambda _: (began.set(), go_on.wait(HANG_S))
    with shop.working():
        shop.write(KEY, SECRET)
        assert began.wait(HANG_S)
        try:
            assert "running" in states(shop.erase(KEY, "--unhandled", status=1)["unhandled"])
            assert "effects" in shop.tables_with(SECRET)
        finally:
            go_on.set()
        shop.wait_for("inbox")
    assert shop.erase(KEY)["erased"]
    assert shop.tables_with(SECRET) == set()


@pytest.mark.slow
def test_a_key_that_a_worker_has_leased_stays_parked(shop):
    shop.shelf.block(state="retrying", consumer="shop.mail", wait_s=-1)
    shop.shelf.parked("m1", consumer="shop.mail")
    assert shop.shelf.run(shop.store.inbox.lease_due(shop.shelf.consumer("shop.mail"), "w", lease_s=600, most=1))
    done = shop.erase("k1", "--unhandled", status=1)
    assert (done["erased"], done["given_up"], shop.shelf.waiting()) == (False, [], ["m1"])


@pytest.mark.slow
@only_on("sqlite")
def test_a_resend_and_an_erasure_do_not_mix_events_up(shop, monkeypatch):
    shop.write(KEY, SECRET)
    shop.write("bob", OTHER)
    with shop.working():
        shop.wait_for("inbox", 2)
    shop.shelf.run(try_lease(shop.store.admin, "another"))
    shop.cli("erase", "--key", KEY, "--yes", status=2)
    assert "a resend is running" in shop.cli.err
    shop.shelf.sql("delete from {s}.meta where name = 'resending'")
    monkeypatch.setattr("bothends.cli.lost_events.outbox.ask", lambda *_: shop.erase(KEY))  # between its search and its sending
    shop.cli("outbox", "resend", "--all-consumers", "--since", "1h", "--topic", "customers")
    assert [key for (key,) in shop.shelf.sql("select key from {s}.outbox where topic = 'customers'")] == [b"bob"]


# Which rows


@pytest.mark.slow
def test_results_errors_and_replies_are_found_after_their_events_have_gone(shop, monkeypatch):
    with shop.working():
        for key, text in ((KEY, SECRET), ("bob", OTHER)):
            shop.write(key, text)
            shop.service.ask(shop.code.Greet(key, text), reply=shop.code.Greeting, timeout_s=HANG_S)
        shop.write(KEY, SECRET, "unknown")
        shop.wait_for("dead_letters")
    for rows in ("outbox where topic <> 'shop.replies'", "kept", "dead_letters", "blocked_keys"):
        shop.shelf.sql(f"delete from {{s}}.{rows}")
    monkeypatch.setattr("bothends.features.erasure.topic_search.pages", lambda *_: ())
    monkeypatch.setattr(key_search, "ROWS_READ", 1)
    others = shop.tables_with(OTHER)
    assert {"effects", "inbox", "requests"} <= others == shop.tables_with(SECRET)

    assert shop.erase(KEY, "--topic", "moves")["rows"] == []
    shop.erase(KEY, "--topic", "customers")
    assert shop.tables_with(SECRET) == others - {"effects"}
    shop.shelf.sql("update {s}.requests set key_digest = null")  # the receiver's row is enough
    shop.erase(KEY)
    assert (shop.tables_with(SECRET), shop.tables_with(OTHER)) == (set(), others)


@pytest.mark.slow
@only_on("sqlite")
def test_a_caller_finds_its_reply_without_the_receivers_rows(shop, monkeypatch):
    with shop.working():
        shop.service.ask(shop.code.Greet(KEY, SECRET), reply=shop.code.Greeting, timeout_s=HANG_S)
    for table in ("kept", "inbox"):
        shop.shelf.sql(f"delete from {{s}}.{table}")
    monkeypatch.setattr("bothends.features.erasure.topic_search.pages", lambda *_: ())
    assert [row["table"] for row in shop.erase(KEY)["rows"]] == ["requests"]
    assert shop.tables_with(SECRET) == set()


@pytest.mark.slow
def test_the_audit_row_of_a_cancelled_timer_loses_its_name(shop):
    for key in (KEY, "bob"):
        with shop.transaction() as tx:
            shop.service.timers.set(tx, shop.code.Wrote(key, ""), name=f"remind {key}", after=timedelta(days=1))
        shop.cli("scheduled", "cancel", "--timer", f"remind {key}", "--yes", "--reason", f"{key} has left")
    assert shop.erase(KEY, "--topic", "moves")["rows"] == []
    shop.erase(KEY)
    assert (shop.tables_with(KEY), shop.tables_with("remind bob")) == (set(), {"audit"})


@pytest.mark.slow
@only_on("sqlite")
def test_a_topic_leaves_the_audit_rows_of_other_topics(shop):
    with shop.working():
        shop.add(shop.code.Moved("bob", OTHER, 1))
        shop.wait_for("inbox")
    shop.cli("keys", "advance", KEY, "--to", "1", "--consumer", "addresses", "--yes", "--reason", SECRET)
    shop.erase(KEY, "--topic", "customers")
    assert shop.tables_with(SECRET) == {"audit"}
    shop.erase(KEY, "--topic", "moves")
    assert shop.tables_with(SECRET) == set()


@pytest.mark.slow
@only_on("sqlite")
def test_a_result_that_an_operator_has_typed_and_then_replaced_leaves_its_job(shop):
    with shop.working():
        shop.write(KEY, "hello", "unknown")
        shop.wait_for("dead_letters")
        letter = str(shop.shelf.one("select id from {s}.dead_letters"))
        shop.cli("dead", "redrive", letter, "--effect", f'send=done:["{SECRET}"]', "--yes", "--wait", status=1)
        shop.cli("dead", "redrive", letter, "--effect", 'send=done:"sent"', "--yes", "--wait")
    assert "redrive_jobs" in shop.tables_with(SECRET)
    shop.erase(KEY)
    assert shop.tables_with(SECRET) == set()


@pytest.mark.slow
def test_a_topic_narrows_it_and_takes_its_dead_letters_copies_along(shop):
    with shop.working():
        shop.write("7", SECRET, "dead")
        shop.add(shop.code.Moved("7", OTHER, 2))
        shop.wait_for("dead_letters")
        shop.wait_for("parked")
    done = shop.erase("7", "--topic", "customers", "--unhandled")
    assert (shop.tables_with(SECRET), shop.count("parked")) == (set(), 1)
    assert {row["topic"] for row in done["rows"] if row["table"] == "broker records"} - {"dead"} == {"customers"}


@pytest.mark.slow
@pytest.mark.parametrize(("key", "typed"), [(b"\xff\x00", "base64:/wA="), (b"x" * 3000, "x" * 3000)], ids=["bytes", "long"])
def test_keys_are_found_as_typed_in_every_part_of_a_table(shop, monkeypatch, key, typed):
    monkeypatch.setattr(key_search, "ROWS_READ", 3)
    monkeypatch.setattr(key_search, "ROWS_RETURNED", 2)
    monkeypatch.setattr(give_up, "_MESSAGES_AT_ONCE", 2)
    short = queue_key(key)
    for one in (short, b"other"):
        shop.shelf.block(one, consumer="shop.mail")
        shop.shelf.letter(f"d{one[0]}", one, consumer="shop.mail")
        for n in range(7):
            shop.shelf.parked(f"p{one[0]}-{n}", one, consumer="shop.mail")
    shop.shelf.sql("update {s}.parked set record_key = :key where key = :short", key=key, short=short)
    assert len(shop.erase(typed, "--unhandled")["given_up"]) == 8
    assert (shop.shelf.sql("select key from {s}.blocked_keys"), shop.count("parked")) == ([(b"other",)], 7)
    assert shop.count("inbox where state = 'x'") == shop.count("dead_letters where body is null") == 8


@pytest.mark.slow
@only_on("sqlite")
def test_another_applications_messages_are_given_up_only_in_a_named_topic(shop):
    shop.shelf.letter(consumer="inventory.stock")
    assert "another application" in shop.erase("k1", "--unhandled", status=1)["unhandled"][0]["stuck"]
    assert shop.erase("k1", "--unhandled", "--topic", "orders.events")["erased"]


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
def test_a_task_is_erased_by_its_id(shop, has_run):
    call = tasks.TaskCallRow(
        "t1", "shop", "shop.tasks.default", "tasks", json.dumps({"task": "a.b", "args": [SECRET], "kwargs": {}})
    )
    shop.shelf.run(tasks.add(shop.store.admin, call, unique_key=b"u", after_s=0.0, keep_s=60.0))
    if has_run:
        shop.shelf.run(tasks.end(shop.store.admin, "shop", "t1", tasks.DjangoTaskStatusRecord("succeeded", value=SECRET)))
    assert states(shop.erase("t1", "--unhandled")["given_up"]) == ["awaited"] * (not has_run)
    assert shop.tables_with(SECRET) == set()
    found = shop.shelf.run(tasks.read(shop.store, "shop", "t1"))
    if has_run:
        assert found is None
    else:
        assert (found[1].status, found[1].history[0]["error"]) == ("cancelled", erased.ERROR)
        assert not shop.shelf.run(tasks.begin(shop.store.admin, "shop", "t1"))


@pytest.mark.slow
def test_calls_of_tasks_that_have_a_key_are_named_and_stay_until_they_are_erased_by_their_ids(shop):
    def enqueue(id, *args, **kwargs):
        text = json.dumps({"task": "a.b", "args": args, "kwargs": kwargs, "priority": 7})
        call = tasks.TaskCallRow(id, "shop", "shop.tasks.default", "tasks", text)
        shop.shelf.run(tasks.add(shop.store.admin, call, unique_key=None, after_s=0.0, keep_s=60.0))

    def named(*options, status=3):
        return sorted(one["id"] for one in shop.erase(*options, status=status)["task_calls"])

    enqueue("number", 7, SECRET)
    enqueue("nested", to=[{"url": "/customers/7/", "name": "Zoë"}])
    enqueue("other", 17, "7b", OTHER)
    shop.shelf.letter("dead", None, body=json.dumps({"task": "a.b", "args": ["7", SECRET], "kwargs": {}}).encode())
    envelope = pack_headers([("ce_id", b"dead"), ("ce_type", b"django.task")])
    shop.shelf.sql("update {s}.dead_letters set type = 'django.task', state = 'discarded', headers = :all", all=envelope)
    assert named("7") == named("7", "--key", "8") == ["dead", "nested", "number"]
    assert named("Zoë") == ["nested"]
    assert named("7", "--topic", "customers", status=0) == []
    assert shop.tables_with(SECRET) == {"tasks", "dead_letters"}
    assert named("7", *["--key", "dead", "--key", "nested", "--key", "number", "--unhandled"], status=0) == []
    assert (shop.tables_with(SECRET), shop.tables_with(OTHER)) == (set(), {"tasks"})


@pytest.mark.slow
def test_many_keys_are_erased_in_one_pass(shop):
    plant(shop)
    shop.write("carl", "stays")
    others = [f"nobody-{n}" for n in range(3)]
    (shop.cli.folder / "keys").write_bytes("\r\n".join([KEY, "", " bob ", *others, KEY]).encode("utf-8-sig"))
    done = shop.cli.json("erase", "--keys-from", "keys", "--unhandled", "--yes")
    assert (done["erased"], done["not_found"]) == (True, others)
    assert {one["key"] for one in done["given_up"]} == {KEY, "bob"}
    assert (shop.tables_with(SECRET), shop.tables_with(OTHER), shop.tables_with(KEY)) == (set(), set(), {"sequences"})
    assert shop.count("outbox where topic = 'customers'") == 1
    assert shop.count(f"audit where target = 'key sha256:{sha256(b'bob').hexdigest()}'") == 1


@pytest.mark.parametrize("content", [b"\n \n", b'"7"\n', b"7\tanna\n", "Zoë".encode("latin-1")])
def test_a_list_of_keys_that_would_match_nothing_is_refused(bothends, project, content):
    (project / "keys").write_bytes(content)
    bothends("erase", "--keys-from", "keys", "--yes", status=2)
    assert "--keys-from: " in bothends.err


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_keys_in_utf_16_are_refused(bothends, project, encoding):
    (project / "keys").write_text("7\r\nanna\r\n", encoding)
    bothends("erase", "--keys-from", "keys", "--yes", status=2)
    assert "--keys-from: keys:1: this is not UTF-8 text, but perhaps UTF-16" in bothends.err
    assert "save it as UTF-8" in bothends.err


@pytest.mark.slow
@only_on(POSTGRESQL)
def test_a_publication_of_all_tables_lets_outbox_rows_be_erased(shop):
    shop.write(KEY, SECRET)
    shop.shelf.sql("create publication everything for all tables")
    assert shop.erase(KEY, "--unhandled")["erased"]


def leave_to_debezium(shop, key):
    shop.shelf.sql("create table {s}.debezium_outbox (topic text, key bytea, source bytea, id bytea)")
    shop.shelf.sql("insert into {s}.debezium_outbox values ('customers', :key, 'shop', 'e1')", key=key)
    shop.shelf.sql("insert into {s}.meta (name, value) values ('debezium', '0')")


@pytest.mark.slow
@only_on(POSTGRESQL)
@pytest.mark.parametrize(("key", "typed"), [(b"7", "7"), (None, "e1")], ids=["by its key", "by its id"])
def test_an_event_that_waits_for_debezium_is_unhandled(shop, key, typed):
    leave_to_debezium(shop, key)
    assert "Debezium may be sending it" in shop.erase(typed, "--unhandled", status=1)["unhandled"][0]["stuck"]
    assert shop.erase("e1" if key else "7")["erased"]


@pytest.mark.slow
@only_on(POSTGRESQL)
def test_a_role_that_cannot_read_what_waits_for_debezium_is_told_the_right_that_it_lacks(shop):
    leave_to_debezium(shop, b"7")
    shop.shelf.sql("grant usage on schema bothends to pg_monitor")
    shop.shelf.sql("grant select on {s}.meta to pg_monitor")
    shop.shelf.sql("set role pg_monitor")
    with pytest.raises(ConfigError, match=r"grant select on \S*debezium_outbox\S* to pg_monitor"):
        run(key_search.waiting_for_debezium(shop.store.admin, [b"7"]), shop.shelf.connection)


# What it cannot reach


def records_of(done):
    [place] = [one for one in done["out_of_reach"] if one["what"] == "the broker's records in customers"]
    return place


@pytest.mark.slow
@only_on(POSTGRESQL)
def test_the_end_of_the_brokers_records_is_that_of_their_topic(bothends, url):
    with closing(Shop(bothends, url, f"{url}{'&' if '?' in url else '?'}retention_days=14")) as shop:
        with shop.working():
            shop.write(KEY, SECRET)
            shop.wait_for("inbox")
        add_other_application(url)
        done = shop.erase(KEY, status=3)
        erased_at = shop.shelf.one("select at from {s}.audit where verb = 'erase'").astimezone(UTC)
    assert (datetime.fromisoformat(records_of(done)["until"]) - erased_at).days == 16
    assert any("old row versions" in one["what"] for one in done["out_of_reach"])
    assert any("what Celery itself stores" in one["what"] for one in done["out_of_reach"])


@pytest.mark.slow
@only_on("sqlite")
@pytest.mark.parametrize("data", ["Idempotency-Key", "--effect"])
def test_it_names_the_results_that_nothing_ties_to_a_key(shop, data):
    assert any(data in one["what"] for one in shop.erase(KEY)["out_of_reach"])


@pytest.mark.slow
@only_on("sqlite")
def test_it_says_that_a_queue_cannot_be_searched(shop, monkeypatch):
    def unsearched():
        return {one["topic"] for one in shop.erase(KEY)["out_of_reach"] if "cannot be searched" in one["what"]}

    with shop.working():
        shop.write("bob", OTHER)
        shop.wait_for("inbox")
    assert unsearched() == set()
    monkeypatch.setattr("bothends.features.erasure.topic_search.queue_of", lambda topic: topic)
    assert "customers" in unsearched()


@pytest.mark.slow
@only_on("sqlite")
def test_a_broker_that_is_away_leaves_the_erasure_in_doubt(shop, monkeypatch):
    with shop.working():
        shop.write(KEY, SECRET)
        shop.wait_for("inbox")
    add_other_application("embedded:///events.db")
    assert records_of(shop.erase(KEY, "--dry-run", status=3))["lasts"] == "for 7 d, and until every group has read them"

    def refuse(*_):
        raise PublishError("no answer", blame=Blame.BROKER, reason="silent")

    monkeypatch.setattr(EmbeddedBroker, "ping", refuse)
    done = shop.erase(KEY, status=1)
    assert (done["erased"], records_of(done)["lasts"], shop.tables_with(SECRET)) == (
        False,
        "unknown: the broker cannot be queried",
        set(),
    )
