"""``bothends check module:function`` on code that knows nothing of bothends: each bug is found, and its twin is silent."""

import pytest

pytestmark = pytest.mark.slow

# Celery

TASKS = """
    import os, requests
    from celery import Celery
    from sqlalchemy import create_engine, text
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

    app = Celery("tasks", broker="memory://")
    Session = scoped_session(sessionmaker(create_engine(os.environ["DATABASE_URL"])))

    class Base(DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)
        cents: Mapped[int]
        paid: Mapped[bool]

    @app.task(acks_late=True)
    def charge_order(order_id):
        with Session() as session:
            order = session.get(Order, order_id)
            if order.paid:
                return
            answer = requests.post("https://pay.example/charges", json={"cents": order.cents})
            answer.raise_for_status()
            assert answer.json()["charge"]["reference"]
            order.paid = True
            session.commit()
        send_receipt.delay(order_id)

    @app.task
    def send_receipt(order_id):
        with Session() as session:
            assert session.get(Order, order_id).paid

    def sweep():
        with Session() as session:
            for order_id in session.scalars(text("delete from unsent returning id")).all():
                send_receipt.delay(order_id)
            session.commit()
"""
KEY = {"order.cents})": 'order.cents}, headers={"Idempotency-Key": f"charge-{order_id}"})'}
AGAIN = {"            return\n": "            return send_receipt.delay(order_id)\n"}
EARLY = {"session.commit()\n    send_receipt.delay(order_id)": "send_receipt.delay(order_id)\n        session.commit()"}
OUTBOX = {"= True": '= True; session.execute(text(f"insert into unsent values ({order_id}) on conflict do nothing"))'}


@pytest.mark.parametrize(
    ("changes", "more", "causes"),
    [
        ({}, [], ["call_without_key", "task_lost"]),
        (KEY | AGAIN, [], []),
        (KEY | OUTBOX, ["--then", "tasks:sweep"], []),
        (KEY | EARLY, [], ["before_commit"]),
        (KEY | AGAIN | {"(acks_late=True)": ""}, [], ["acknowledged_first"]),
        (KEY | AGAIN | {"(acks_late=True)": "(acks_late=True, autoretry_for=[Exception])"}, ["--call", "8"], []),
    ],
    ids=["unchanged", "twin", "twin with a table", "task before the commit", "early acknowledgement", "retries"],
)
def test_the_bugs_of_a_celery_task_are_found(folder, changes, more, causes):
    folder.write("tasks.py", TASKS, changes)
    assert folder.check("tasks:charge_order", "--call", "7", *more) == causes, folder.report
    assert "stand-ins answer POST pay.example/charges, send_receipt.delay" in folder.report["notes"]
    assert all(
        finding["where"]["file"] == "tasks.py" and "ctx." not in finding["remedy"] for finding in folder.report["findings"]
    )


def test_the_bugs_of_a_task_on_an_engine_with_psycopg2_are_found(server):
    url = server.url.replace("postgresql:", "postgresql+psycopg2:")
    server.write("tasks.py", TASKS, {'os.environ["DATABASE_URL"]': repr(url)})
    assert server.check("tasks:charge_order", "--call", "7") == ["call_without_key", "task_lost"]


# Django

SETTINGS = """
    import os
    from urllib.parse import urlsplit
    url = urlsplit(os.environ["DATABASE_URL"])
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": url.path[1:]} if url.scheme == "sqlite" else {
        "ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], "USER": url.username, "HOST": url.hostname,
        "PORT": url.port, "PASSWORD": url.password}}
    SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "test", "views", ["shop.example"]
    INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"]
    MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware", "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware"]
"""
VIEWS = """
    import requests
    from celery import shared_task
    from django.contrib.auth.decorators import login_required
    from django.core.cache import cache
    from django.core.mail import send_mail
    from django.db import models, transaction
    from django.http import JsonResponse
    from django.urls import path
    from django_tasks import task

    class Order(models.Model):
        cents = models.IntegerField()
        paid = models.BooleanField()

        class Meta:
            app_label, db_table = "shop", "orders"

    @shared_task
    def send_receipt(order_id): ...

    def pay(request, order_id):
        with transaction.atomic():
            order = Order.objects.select_for_update().get(id=order_id)
            if not order.paid:
                answer = requests.post("https://pay.example/charges", data={"card": request.POST["card"], "cents": order.cents})
                answer.raise_for_status()
                order.paid = True
                order.save()
                transaction.on_commit(lambda: send_receipt.delay(order_id))
        return JsonResponse({"paid": True})

    @task
    def remind(order_id):
        send_mail("Pay", "Please", None, [f"{Order.objects.get(id=order_id).id}@shop.example"])

    urlpatterns = [path("orders/<int:order_id>/pay", pay)]
"""
PAY = ["views:pay", "--call", "POST /orders/7/pay card=tok"]
TWIN = KEY | {"            transaction.on_commit": "        transaction.on_commit"}


@pytest.fixture
def project(folder):
    folder.write("settings.py", SETTINGS)
    folder.write("manage.py", 'import os; os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")')
    return folder


@pytest.mark.parametrize(
    ("changes", "causes"),
    [
        ({}, ["call_without_key", "task_lost"]),
        (TWIN, []),
        (TWIN | {"order.save()": "order.save(); cache.delete('order')"}, ["before_commit"]),
    ],
    ids=["unchanged", "twin", "cache"],
)
def test_the_bugs_of_a_django_view_are_found(project, changes, causes):
    project.write("views.py", VIEWS, changes)
    assert project.check(*PAY) == causes, project.report


def test_a_call_without_a_key_in_a_django_task_is_found(project):
    project.write("views.py", VIEWS)
    assert project.check("views:remind", "--call", "7") == ["call_without_key"]


def test_a_view_that_needs_a_user(project):
    project.write("views.py", VIEWS, TWIN | {"def pay": "@login_required\ndef pay"})
    assert project.run("django", "migrate", "--settings", "settings").returncode == 0
    assert (
        project.run(
            "django",
            "createsuperuser",
            "--settings",
            "settings",
            "--noinput",
            "--username",
            "anna",
            "--email",
            "a@shop.example",
        ).returncode
        == 0
    )
    assert project.check(*PAY) == ["fails"]
    assert "--user" in project.report["could_not_check"][0]["in_the_end"][0]
    assert project.check(*PAY, "--user", "anna") == []


# FastAPI and FastStream

ROUTES = """
    import os, httpx
    from contextlib import asynccontextmanager
    from fastapi import APIRouter, BackgroundTasks, Depends, FastAPI, Header, Request
    from sqlalchemy import text
    from sqlalchemy.ext.asyncio import create_async_engine

    URL = os.environ["DATABASE_URL"].replace("sqlite:", "sqlite+aiosqlite:").replace("postgresql:", "postgresql+asyncpg:")
    engine = create_async_engine(URL)

    async def insist(response):
        response.raise_for_status()

    @asynccontextmanager
    async def lifespan(app):
        async with httpx.AsyncClient(event_hooks={"response": [insist]}) as client:
            yield {"client": client}

    router = APIRouter()

    @router.post("/pay")
    async def pay(body: dict, request: Request, later: BackgroundTasks, idempotency_key: str = Header()):
        async with engine.begin() as db:
            await db.execute(text("update orders set paid = true where id = :order"), body)
        later.add_task(request.state.client.post, "https://pay.example/charges", headers={"Idempotency-Key": idempotency_key})

    app = FastAPI(lifespan=lifespan)
    app.include_router(router)
"""


@pytest.mark.parametrize(
    ("changes", "causes"),
    [({}, ["acknowledged_first"]), ({"later.add_task(request.state.client.post, ": "await request.state.client.post("}, [])],
)
def test_the_bugs_of_a_fastapi_route_are_found(folder, changes, causes):
    folder.write("main.py", ROUTES, changes)
    assert folder.check("main:pay", "--call", 'POST /pay Idempotency-Key:k1 {"order": 7}') == causes, folder.report


SUBSCRIBER = """
    import sqlite3
    from faststream import AckPolicy
    from faststream.rabbit import RabbitBroker
    from pydantic import BaseModel

    broker = RabbitBroker()
    db = sqlite3.connect("shop.db")

    class Paid(BaseModel):
        order: int

    @broker.subscriber("paid")
    @broker.publisher("booked")
    async def book(paid: Paid):
        with db:
            if not db.execute("update orders set paid = true where id = ? and not paid", [paid.order]).rowcount:
                return paid
        await broker.publish(paid, "receipts")
        return paid
"""
GOES_ON = {"            return paid": "            pass"}


@pytest.mark.parametrize(
    ("changes", "causes"),
    [
        ({}, ["task_lost"]),
        (GOES_ON, []),
        (GOES_ON | {'"paid")': '"paid", ack_policy=AckPolicy.ACK_FIRST)'}, ["acknowledged_first"]),
    ],
)
def test_the_bugs_of_a_faststream_subscriber_are_found(lite, changes, causes):
    lite.write("stock.py", SUBSCRIBER, changes)
    assert lite.check("stock:book", "--call", '{"order": 7}') == causes, lite.report


@pytest.mark.parametrize(
    ("source", "causes"),
    [
        ('"paid"', ["acknowledged_first"]),
        ('list="paid"', ["acknowledged_first"]),
        ('stream=StreamSub("paid", group="books", consumer="one")', []),
    ],
    ids=["channel", "list", "stream"],
)
def test_a_faststream_subscriber_on_redis_with_its_broker_injected(lite, source, causes):
    changes = {
        "rabbit import RabbitBroker": "redis import RedisBroker, StreamSub",
        "RabbitBroker()": "RedisBroker()",
        "import AckPolicy": "import Context",
        "paid: Paid)": "paid: Paid, broker=Context())",
        '"paid")': f"{source})",
    }
    lite.write("stock.py", SUBSCRIBER, GOES_ON | changes)
    assert lite.check("stock:book", "--call", '{"order": 7}') == causes, lite.report


# Plain functions, two at once

STOCK = """
    import os, psycopg, psycopg_pool

    pool = psycopg_pool.ConnectionPool(os.environ["DATABASE_URL"], open=True)
    held = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)

    def reserve(order):
        with pool.connection() as db:
            if db.execute("insert into unsent values (%s) on conflict do nothing", [order]).rowcount:
                (units,) = db.execute("select units from stock where id = 2").fetchone()
                db.execute("update stock set units = %s where id = 2", [units - 1])

    def move(order, source, target):
        with held.transaction():
            if held.execute("insert into unsent values (%s) on conflict do nothing", [order]).rowcount:
                held.execute("update stock set units = units - 1 where id = %s", [source])
                held.execute("update stock set units = units + 1 where id = %s", [target])
"""


@pytest.mark.parametrize(("changes", "causes"), [({}, ["race"]), ({'id = 2").': 'id = 2 for update").'}, [])])
def test_a_race_of_two_calls_is_found_unless_they_lock_the_row(server, changes, causes):
    server.write("stock.py", STOCK, changes)
    assert server.check("stock:reserve", "--call", "7", "--call", "order=8") == causes, server.report


@pytest.mark.parametrize(
    ("first", "causes"), [("", ["deadlock"]), ('held.execute("select from stock order by id for update")', [])]
)
def test_a_deadlock_of_two_calls_is_found_unless_they_lock_in_order(server, first, causes):
    server.write("stock.py", STOCK, {"with held.transaction():": f"with held.transaction():\n        {first}"})
    assert server.check("stock:move", "--call", "7, 1, 2", "--call", "8, 2, 1") == causes, server.report


def test_an_answer_of_ones_own(lite):
    lite.write(
        "tasks.py", TASKS, KEY | AGAIN | {'["charge"]["reference"]': '["state"] == "paid" and answer.status_code == 201'}
    )
    assert lite.check("tasks:charge_order", "--call", "7") == ["fails"]
    assert "--answer" in lite.report["could_not_check"][0]["remedy"]
    assert (
        lite.check("tasks:charge_order", "--call", "7", "--answer", 'https://pay.example/charges 201 {"state": "paid"}') == []
    )


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["tasks:charge"], "has no Service or function named 'charge' do: it has charge_order, send_receipt, sweep"),
        (["tasks:charge_order", "--call", "A-7"], "put each string in its own quotes"),
        (["tasks:charge_order", "--call", "POST /pay"], "a request needs an application"),
        (["tasks:charge_order", "--answer", "paid"], "write a URL"),
        (["tasks:charge_order", "--database", "sqlite://"], "omit --case and --database"),
        (["tasks", "--call", "7"], "name the function as tasks:NAME"),
    ],
)
def test_a_wrong_command_says_what_to_do(lite, arguments, said):
    lite.write("tasks.py", TASKS)
    done = lite.run("bothends", "check", *arguments)
    assert done.returncode == 2
    assert said in " ".join(done.stderr.split())


# In pytest, with the team's fixtures

DJANGO_FIXTURES = """
    import pytest
    from django.contrib.auth.models import User
    from django.db import connection
    from views import Order

    pytest_plugins = ["bothends.explorer.pytest_plugin"]

    def test_found(survives_every_crash, db, client):
        connection.cursor().execute("create table orders (id integer primary key, cents integer, paid boolean)")
        Order.objects.create(id=9, cents=100, paid=False)
        client.force_login(User.objects.create(username="anna"))
        with pytest.raises(pytest.fail.Exception, match="2 findings"):
            survives_every_crash(lambda: client.post("/orders/9/pay", {"card": "tok"}))
        assert not Order.objects.get().paid
        Order.objects.update(paid=True)  # so that the view calls no server
        assert client.post("/orders/9/pay").status_code == 200
"""


def test_the_fixture_with_pytest_django(project):
    project.write("views.py", VIEWS, {"def pay": "@login_required\ndef pay"})
    project.write("test_views.py", DJANGO_FIXTURES)
    done = project.run("pytest", "-q", "--ds", "settings", "-p", "no:cacheprovider", "-p", "no:randomly")
    assert "1 passed" in done.stdout, done.stdout


def test_nothing_is_left_in_the_folder(lite):
    lite.warm = None
    lite.write("tasks.py", TASKS)
    lite.check("tasks:charge_order", "--call", "7")
    assert sorted(path.name for path in lite.path.iterdir()) == ["shop.db", "tasks.py"]


def test_init_writes_a_case(lite):
    assert "bothends check" in lite.run("bothends", "init").stdout
    assert lite.check() == []
    lite.write("shop.py", (lite.path / "shop.py").read_text(), {'owner="you"': 'owner="you", inbox=False'})
    assert lite.check() == ["no_mark"]
