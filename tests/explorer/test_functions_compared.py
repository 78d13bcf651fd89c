"""What the check of a function compares, and what it says about the rest."""

import json
import textwrap

import pytest

from tests.explorer.test_functions import GOES_ON, SUBSCRIBER

pytestmark = pytest.mark.slow

HEAD = """
import asyncio, logging, os, secrets, threading, time, uuid, celery, requests, sqlalchemy
app = celery.Celery(broker="memory://")
engine = sqlalchemy.create_engine(os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:"))
PAY, KEY = "https://pay.example/charges", {"Idempotency-Key": "charge-7"}
def sql(text):
    with engine.begin() as db:
        found = db.exec_driver_sql(text)
        return found.scalar() if found.returns_rows else None
@app.task
def other(*values): ...
"""


def check(folder, code, *arguments):
    folder.write("app.py", HEAD + textwrap.dedent(code))
    return folder.check("app:f", *arguments)


def says(folder, part, text):
    return any(text in one for one in folder.report[part])


@pytest.mark.parametrize(("unique", "causes"), [("", ["race"]), ("unique", [])])
def test_a_reference_to_a_row_that_was_there_is_compared(folder, unique, causes):
    with folder.connect() as db:
        db.execute(f"create table seats (id {'integer' if folder.url.startswith('sqlite') else 'serial'} primary key)")
        db.execute(f"create table tickets (buyer integer unique, seat integer {unique} references seats)")
        db.execute("insert into seats values (1), (2), (3)")
        db.commit()
    assert (
        check(
            folder,
            """
        def f(buyer):
            seat = sql("select min(id) from seats where id not in (select seat from tickets)")
            sql(f"insert into tickets values ({buyer}, {seat}) on conflict (buyer) do nothing")
    """,
            "--call",
            "71",
            "--call",
            "72",
        )
        == causes
    ), folder.report


@pytest.mark.parametrize(("condition", "causes"), [("", ["race"]), ("and units in (1, {user})", [])])
def test_two_requests_must_not_both_get_the_one_seat(lite, condition, causes):
    assert (
        check(
            lite,
            """
        import fastapi
        f = fastapi.FastAPI()
        @f.post("/seat")
        def book(user: int, authorization: str = fastapi.Header(pattern="^Token abc$")):
            if sql("select units from stock where id = 1") not in (1, user):
                raise fastapi.HTTPException(409)
            if not sql(f"update stock set units = {user} where id = 1 CONDITION returning id"):
                raise fastapi.HTTPException(409)
    """.replace("CONDITION", condition),
            *(f"--call=POST /seat?user={user} Authorization: Token abc" for user in (71, 72)),
        )
        == causes
    ), lite.report
    assert says(lite, "notes", "without faults, request #2 is refused: status 409")


def test_a_module_that_is_imported_late_forgets_too(lite):
    lite.warm = None
    lite.write(
        "billing.py",
        """
        import requests
        charged = set()
        def charge(url):
            if 7 not in charged:
                requests.post(url).raise_for_status()
                charged.add(7)""",
    )
    assert check(
        lite,
        """
        def f():
            sql("update orders set paid = true")
            import billing
            billing.charge(PAY)""",
    ) == ["call_without_key"], lite.report
    assert "billing.py" in json.dumps(lite.report["findings"])


@pytest.mark.parametrize(
    ("body", "causes"),
    [
        ("other.delay(['a line' * 50, str(uuid.uuid4()), 'a line' * 50])", ["new_identity"]),
        ("celery.chain(other.si(1), other.si(str(uuid.uuid4()))).delay()", ["new_identity"]),
        ("celery.chain(other.si(1), celery.group(other.si(2), other.si(3)), other.si(4)).delay()", []),
        ("requests.post(PAY, files={'bill': b'a\\r\\n\\xff'}, data={'idempotency_key': '7'}).raise_for_status()", []),
        ("requests.post(PAY, data={'grant_type': 'client_credentials'}).raise_for_status(); other.delay()", []),
        ("other.delay(len(f.chance.sample('abc', 2)))\nf.chance = chance = secrets.SystemRandom()", []),
    ],
    ids=["long", "chain", "right chain", "multipart", "token", "SystemRandom"],
)
def test_the_arguments_of_calls(lite, body, causes):
    assert check(lite, f"def f(): {body}") == causes, lite.report


def test_a_report_has_no_secrets_and_no_control_characters(lite):
    assert check(
        lite,
        """
        def f():
            body = {"client_secret": "s3cr3t", "card": {"cvc": "s3cr3t"}, "text": "\\x1b[2J" + "long" * 999, "cents": 1200}
            requests.post(PAY + "/bot1s3cr3tAAAAAAAAAAAAAAAAAAAA?api_key=s3cr3t", json=body).raise_for_status()
    """,
    ) == ["call_without_key"]
    text = json.dumps(lite.report)
    assert [part in text for part in ("s3cr3t", "\\u001b", "long" * 60, "cents=1200")] == [False, False, False, True]


def test_a_clean_report_names_what_it_could_not_judge(lite):
    assert (
        check(
            lite,
            """
        @app.task(acks_late=True, autoretry_for=(requests.Timeout,))
        def f():
            sql(f"update orders set cents = {int(time.time())}")
            try:
                requests.post(PAY, auth=(os.environ["NO_SUCH_KEY"], ""))
            except Exception:
                logging.exception("not charged")
    """,
        )
        == []
    )
    assert says(lite, "not_tried", "the values of orders.cents, which differ from run to run")
    assert says(lite, "not_tried", "races between transactions, which SQLite runs one at a time")
    assert says(lite, "notes", "without faults, the code logs an error: not charged (KeyError)")
    assert says(lite, "notes", "Celery would not retry it automatically")


def test_a_lock_of_one_process_is_named(lite):
    assert (
        check(
            lite,
            """
        lock = threading.Lock()
        def f():
            with lock:
                other.delay()
    """,
        )
        == []
    )
    assert says(lite, "not_tried", "a lock outside the database")


def test_what_may_differ_can_be_ignored(lite):
    code = """
        def f():
            sql("update orders set cents = cents + 1 where id = 7")
            requests.patch("https://crm.example/orders/7", json={"paid": True}).raise_for_status()
    """
    call = "--ignore=PATCH crm.example/orders/*"
    assert check(lite, code, call, "--ignore=orders.paid", "--ignore=orders.cnets") == ["no_mark"]
    assert says(lite, "notes", "orders.cnets is ignored, but no table, column, call or file has that name")
    assert check(lite, code, call, "--ignore=orders.cents") == []
    assert says(lite, "not_tried", "what is ignored (PATCH crm.example/orders/*, orders.cents)")


def test_a_timeout_of_asyncio_runs_out(lite):
    assert (
        check(
            lite,
            """
        async def f():
            try:
                await asyncio.wait_for(asyncio.Event().wait(), 0.5)
            except TimeoutError:
                other.delay()
    """,
            "--budget=3",
        )
        == []
    )


@pytest.mark.parametrize(
    ("answer", "causes"),
    [
        ("await message.nack(requeue=False)", ["swallowed"]),
        ("raise exceptions.NackMessage(requeue=False)", ["swallowed"]),
        ("raise exceptions.RejectMessage(requeue=True)", []),
    ],
)
def test_a_message_that_is_not_requeued_is_lost(lite, answer, causes):
    lite.write(
        "stock.py",
        SUBSCRIBER,
        GOES_ON
        | {
            "import RabbitBroker": "import RabbitBroker, RabbitMessage",
            "paid: Paid)": "paid: Paid, message: RabbitMessage)",
            "import AckPolicy": "import exceptions",
            'await broker.publish(paid, "receipts")': f'try: await broker.publish(paid, "receipts")\n'
            f"    except OSError: {answer}",
        },
    )
    assert lite.check("stock:book", "--call", '{"order": 7}') == causes, lite.report


@pytest.mark.parametrize(("requeue", "causes"), [(False, ["swallowed"]), (True, [])])
def test_a_task_that_is_not_requeued_is_lost(lite, requeue, causes):
    assert (
        check(
            lite,
            f"""
        @app.task(acks_late=True)
        def f():
            try: requests.post(PAY, headers=KEY).raise_for_status()
            except OSError as error: raise celery.exceptions.Reject(error, requeue={requeue})
    """,
        )
        == causes
    ), lite.report


def test_a_task_that_fails_anyway_is_not_taken_to_be_safe_before_the_commit(lite):
    assert check(
        lite,
        """
        @app.task
        def ship(): os.environ["NO_SUCH_KEY"]
        def f():
            with engine.begin() as db:
                db.exec_driver_sql("update orders set paid = true")
                ship.delay()
    """,
    ) == ["before_commit"], lite.report


@pytest.mark.parametrize(
    ("statement", "causes"),
    [
        ("call take()", ["no_mark"]),
        ("select taken()", ["no_mark"]),
        ("select * from public.taken()", ["no_mark"]),
        ("select pg_advisory_xact_lock(1)", ["nothing_ran"]),
    ],
)
def test_a_stored_routine_may_write(server, statement, causes):
    with server.connect() as db:
        db.execute("create procedure take() language sql as 'update stock set units = units - 1'")
        db.execute("create function taken() returns void language sql as 'update stock set units = units - 1'")
    assert (
        check(
            server,
            f"""
        import psycopg
        def f():
            with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as db: db.execute({statement!r})
    """,
        )
        == causes
    ), server.report


@pytest.mark.parametrize(
    ("value", "causes"),
    [
        ("(old or now) + timedelta(7)", ["no_mark"]),
        ("now + timedelta(7)", []),
        ("now + timedelta(secrets.randbelow(10_000))", []),
    ],
    ids=["extended", "set", "random"],
)
def test_a_date_that_depends_on_the_clock_must_not_move_twice(folder, value, causes):
    with folder.connect() as db:
        db.execute("create table plans (until timestamp)")
        db.execute("insert into plans values (null)")
        db.commit()
    assert (
        check(
            folder,
            f"""
        from datetime import datetime, timedelta
        def f():
            old, now = sql("select cast(until as text) from plans"), datetime.now()
            old = old and datetime.fromisoformat(old)
            sql("update plans set until = '%s'" % ({value}))
    """,
        )
        == causes
    ), folder.report


@pytest.mark.parametrize(("kept", "causes"), [("old", ["no_mark"]), ("[]", [])])
def test_a_list_with_random_ids_must_not_grow_twice(folder, kept, causes):
    with folder.connect() as db:
        db.execute("create table carts (items jsonb)")
        db.execute("insert into carts values ('[]')")
        db.commit()
    assert (
        check(
            folder,
            f"""
        import json
        def f():
            old = json.loads(sql("select cast(items as text) from carts"))
            sql("update carts set items = '%s'" % json.dumps({kept} + [str(uuid.uuid4())]))
    """,
        )
        == causes
    ), folder.report
    assert ("carts: items is ‹2 items› instead of ‹1 item›" in str(folder.report)) == bool(causes)


@pytest.mark.parametrize(
    "code",
    [
        """
    engine = sqlalchemy.create_engine(
        engine.url.set(drivername="postgresql+psycopg2"), connect_args={"options": "-csearch_path=shop"})
    def f(): sql("update visits set n = n + 1")
""",
        """
    from sqlalchemy.ext.asyncio import create_async_engine
    engine = create_async_engine(
        engine.url.set(drivername="postgresql+asyncpg"),
        connect_args={"server_settings": {"search_path": "shop, public"}, "statement_cache_size": 0})
    async def f():
        async with engine.begin() as db:
            await db.exec_driver_sql("update visits set n = n + 1")
""",
    ],
    ids=["psycopg2", "asyncpg"],
)
def test_a_replaced_driver_keeps_its_settings(server, code):
    with server.connect() as db:
        db.execute("create schema shop; create table shop.visits as select 0 as n")
    assert check(server, code) == ["no_mark"], server.report


def test_an_early_acknowledgement_is_blamed_on_the_decorator(lite):
    assert check(lite, "@app.task\ndef f():\n    other.delay()") == ["acknowledged_first"]
    (finding,) = lite.report["findings"]
    assert finding["where"]["line"] == HEAD.count("\n") + 1
    assert finding["story"][-1]["text"] == "sends nothing again"
