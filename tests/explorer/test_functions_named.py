"""What ``bothends check`` can name: methods, commands, applications and tasks, with rows as arguments."""

import email
import sqlite3
from contextlib import closing
from types import ModuleType

import pytest

from bothends import ConfigError
from bothends.explorer.functions.samples import parsed
from tests.explorer.test_functions import SETTINGS

pytestmark = pytest.mark.slow

SQL = """
    import sqlite3
    from contextlib import closing

    def sql(statement, *values):
        with closing(sqlite3.connect("shop.db")) as db, db:
            return db.execute(statement, values).fetchall()

    def take(item=2):
        sql("update stock set units = units - 1 where id = ?", item)
"""


def reason(folder):
    (only,) = folder.report["could_not_check"]
    return only["in_the_end"][0]


def place(folder):
    (only,) = folder.report["findings"]
    return only["where"]["file"]


def error_of(folder, *arguments):
    done = folder.run("bothends", "check", *arguments)
    assert done.returncode == 2, done.stdout + done.stderr
    return " ".join(done.stderr.split())


@pytest.fixture
def shop(lite):
    lite.write("common.py", SQL)
    return lite


# Methods, and arguments that are no literals

METHODS = """
    import enum, functools
    from common import sql, take

    class Size(enum.Enum):
        LARGE = 2

    class Base:
        def once(self):
            if not getattr(self, "is_done", False):
                self.is_done = True
                take(self.item)

    class Stock(Base):
        item = 2

        @staticmethod
        def static(item):
            take(item)

        async def later(self, item):
            take(item)

        def __call__(self, size, price, *, day):
            assert (str(price), day.year) == ("5.10", 2026)
            take(size.value)

    class Shelf:
        def __init__(self, item):
            self.item = item

        def empty(self):
            sql("update stock set units = 0 where id = ?", self.item)

    def deferred(function):
        @functools.wraps(function)
        def queue():
            sql("insert or ignore into unsent values (1)")
        return queue

    @deferred
    def never():
        take()

    stock = Stock()
"""


@pytest.mark.parametrize(
    ("arguments", "causes"),
    [
        (["app:Stock.once"], ["no_mark"]),
        (["app:Stock.static", "--call", "2"], ["no_mark"]),
        (["app:Stock.later", "--call", "Size.LARGE.value"], ["no_mark"]),
        (["app:stock", "--call", "Size.LARGE, Decimal('5.10'), day=datetime.date(2026, 1, 1)"], ["no_mark"]),
        (["app:Shelf.empty", "--call", "Shelf(2)"], []),
        (["app:Shelf.empty"], ["fails"]),
    ],
    ids=["new instance", "static", "async", "callable object", "given instance", "instance is missing"],
)
def test_a_method_is_checked(shop, arguments, causes):
    shop.write("app.py", METHODS)
    assert shop.check(*arguments) == causes, shop.report


def test_a_wrapper_whose_function_never_runs_gets_no_verdict(shop):
    shop.write("app.py", METHODS)
    assert shop.check("app:never") == ["nothing_ran"]
    assert "the body of never never ran" in reason(shop)


@pytest.mark.parametrize("text", ["anna", "email", "id", "2024-10-15", "Decimal('5'), 1/2", "a@shop.example", "Order(7)"])
def test_text_without_quotes_is_no_expression(text, monkeypatch):
    monkeypatch.setattr(
        "bothends.explorer.functions.expressions.is_user_file", lambda _: False
    )  # other tests' modules lend names
    module = ModuleType("app")
    module.email = email
    with pytest.raises(ConfigError, match="put each string in its own quotes"):
        parsed(text, None, module)


# Rows

MODELS = """
    import os
    from sqlalchemy import create_engine
    from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
    from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

    URL = os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:")
    Session = sessionmaker(create_engine(URL))
    Async = async_sessionmaker(create_async_engine(URL.replace("sqlite:", "sqlite+aiosqlite:")))

    class Base(DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)
        cents: Mapped[int]
        paid: Mapped[bool]

        def add_fee(self):
            self.cents += 100

    def cancel(session, order):
        session.query(Order).filter_by(id=order.id).delete()

    async def add_fee(order):
        order.cents += 100
"""


@pytest.mark.parametrize(
    ("name", "call", "causes"),
    [
        ("Order.add_fee", "Session().get(Order, 7)", ["no_mark"]),
        ("add_fee", "await Async().get(Order, 7)", ["no_mark"]),
        ("cancel", "(s := Session()), s.get(Order, 7)", []),
    ],
    ids=["method", "async", "deleted by the first attempt"],
)
def test_a_row_of_sqlalchemy_is_read_anew_from_the_copy(folder, name, call, causes):
    folder.write("models.py", MODELS)
    assert folder.check(f"models:{name}", "--call", call) == causes, folder.report


def test_a_context_is_made_by_the_checks_session_and_not_by_the_one_that_it_replaces(lite):
    lite.write("models.py", f"{MODELS}    session = Session()\n    def job(): session.get(Order, 7).add_fee()")
    assert lite.check("models:job", "--within", "models:session.begin()") == ["no_mark"], lite.report


def test_a_missing_row_is_no_finding_even_beside_a_call_that_works(lite):
    lite.write("models.py", MODELS)
    calls = "--call=Session().get(Order, 7)", "--call=Session().get(Order, 99)"
    assert lite.check("models:Order.add_fee", *calls) == ["nothing_ran"]
    assert "finds no row: Session().get(Order, 99) is None" in reason(lite)


# Django

DJANGO = {
    "shop/__init__.py": "",
    "shop/models.py": """
        from django.db import models

        class Order(models.Model):
            cents = models.IntegerField()
            paid = models.BooleanField()

            class Meta:
                db_table = "orders"

            def add_fee(self, cents):
                self.cents += int(cents)
                self.save()
    """,
    "shop/management/commands/add_fees.py": """
        import sys
        from django.core.management import BaseCommand
        from shop.models import Order

        class Command(BaseCommand):
            def add_arguments(self, parser):
                parser.add_argument("order")
                parser.add_argument("--cents", type=int, required=True)

            def handle(self, order, cents, **options):
                self.stderr.write("adding")
                Order.objects.get(pk=order).add_fee(cents)
                sys.exit(0)
    """,
    "views.py": """
        from django.http import HttpResponse
        from django.urls import path
        from django.views import View
        from shop.models import Order

        class Fee(View):
            def post(self, request):
                Order.objects.get(pk=7).add_fee(request.FILES["fee"].read() if request.FILES else request.POST["cents"])
                return HttpResponse()

        urlpatterns = [path("fee", Fee.as_view())]
    """,
    "wsgi.py": "from django.core.wsgi import get_wsgi_application; application = get_wsgi_application()",
    "asgi.py": "from django.core.asgi import get_asgi_application; application = get_asgi_application()",
    "manage.py": """
        import os, sys
        if __name__ == "__main__":
            variable = "DJANGO_SETTINGS_MODULE"
            os.environ[variable] = os.environ.get("STAGE", "settings")
            from django.core.management import execute_from_command_line
            execute_from_command_line(sys.argv)
    """,
}


@pytest.mark.parametrize(
    "arguments",
    [
        ["shop.models:Order.add_fee", "--call", "Order.objects.get(pk=7), Decimal('5')"],
        ["backend/manage.py:add_fees", "--call", "7 --cents 5"],
        ["shop.management.commands.add_fees:Command.handle", "--call", "--cents=5 7"],
        ["views:Fee.post", "--call", "POST /fee Content-Type:multipart/form-data fee=@fee.txt"],
        ["wsgi:application", "--call", "POST /fee cents=5"],
        ["asgi:application", "--call", "POST /fee cents=5"],
    ],
    ids=["row", "command", "handle", "class-based view", "wsgi", "asgi"],
)
def test_the_code_of_a_django_project_in_a_folder_of_its_own_is_checked(lite, arguments):
    (lite.path / "backend/shop/management/commands").mkdir(parents=True)
    lite.write("backend/settings.py", SETTINGS, {"INSTALLED_APPS = [": 'INSTALLED_APPS = ["shop", '})
    lite.write("fee.txt", "5")
    for name, text in DJANGO.items():
        lite.write(f"backend/{name}", text)
    assert lite.check(*arguments) == ["no_mark"], lite.report
    assert place(lite) == "backend/shop/models.py"


def write_django(folder, changes=()):
    (folder.path / "shop/management/commands").mkdir(parents=True)
    folder.write("settings.py", SETTINGS, {"INSTALLED_APPS = [": 'INSTALLED_APPS = ["shop", ', **dict(changes)})
    for name, text in DJANGO.items():
        folder.write(name, text)


def test_given_settings_come_before_those_that_manage_py_has_loaded(lite):
    write_django(lite)
    lite.write("production.py", "SECRET_KEY = 'other'")
    lite.write(
        "manage.py", DJANGO["manage.py"], {'os.environ.get("STAGE", "settings")': '"production"; import django; django.setup()'}
    )
    lite.write(
        "run.py",
        """
        import os, runpy
        os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
        runpy.run_module("bothends", run_name="__main__", alter_sys=True)
        """,
    )
    done = lite.run("run", "check", "manage.py:add_fees", "--call", "7 --cents 5")
    assert "add_fees: 1 finding" in done.stdout, done.stdout + done.stderr


REDIRECTING = """
    from django.http import HttpResponseRedirect
    from shop.models import Order

    def seen(inner):
        def redirect(request):
            Order.objects.update(paid=True)
            return HttpResponseRedirect(f"/en{request.path}")
        return redirect
"""


def test_an_application_whose_middleware_redirects_every_request_is_not_green(lite):
    write_django(lite, {"MIDDLEWARE = [": 'MIDDLEWARE = ["visits.seen", '})
    lite.write("visits.py", REDIRECTING)
    assert lite.check("wsgi:application", "--call", "POST /fee cents=5") == ["nothing_ran"]
    assert "redirected to /en/fee" in reason(lite)


@pytest.mark.parametrize("row", ["Order.objects.create(cents=5, paid=False)", "first()"], ids=["method", "function"])
def test_a_name_takes_no_row_from_the_real_database(lite, row):
    write_django(lite)
    lite.write(
        "shop/models.py", DJANGO["shop/models.py"], {"class Order": "first = lambda: Order.objects.first()\nclass Order"}
    )
    before = lite.rows()
    assert "first argument of --call" in error_of(lite, f"shop.models:{row}.add_fee", "--call", "5")
    assert lite.rows() == before


# Applications

FLASK = """
    import click
    from flask import Flask, current_app, redirect, request
    from common import take

    def create_app(item=2):
        app = Flask(__name__)
        app.config["ITEM"] = item
        app.post("/take")(view)
        app.post("/broken")(broken)

        @app.before_request
        def log_in():
            if request.cookies.get("session") != "anna":
                return redirect(request.args.get("to", f"/login?next={request.path}"))

        @app.cli.command("take")
        @click.argument("item")
        def command(item):
            take(item)

        return app

    def view():
        job()
        return "ok"

    def broken():
        return {}["price"]

    def job():
        take(current_app.config["ITEM"])

    class Middleware:
        def __init__(self, inner):
            self.inner = inner

        def __call__(self, environ, start_response):
            return self.inner({**environ, "HTTP_COOKIE": "session=anna"}, start_response)
"""
TAKE = "--call=POST /take Cookie:session=anna"
WITHIN = "--within=app:create_app().app_context()"


@pytest.mark.parametrize(
    ("more", "arguments"),
    [
        ("", ["app:create_app(item=1)", TAKE]),
        ("app = Middleware(create_app())", ["app:view", "--call=POST /take"]),
        ("", ["app:job", WITHIN]),
        ("", ["app:create_app().cli", "--call=take 2", WITHIN]),
    ],
    ids=["factory", "view behind middleware", "context", "command"],
)
def test_the_code_of_a_flask_application_is_checked(shop, more, arguments):
    shop.write("app.py", f"{FLASK}    {more}")
    assert shop.check(*arguments) == ["no_mark"], shop.report
    assert place(shop) == "common.py"


@pytest.mark.parametrize(
    ("name", "call", "said"),
    [
        ("app", "POST /take", "status 302 to the login page; add a header"),
        ("view", "POST /take?to=/home", "never reach view, and are redirected to /home"),
        ("view", "POST /broken Cookie:session=anna", "KeyError: 'price'"),
    ],
    ids=["login", "redirect", "error"],
)
def test_a_request_that_does_not_get_through_says_why(shop, name, call, said):
    shop.write("app.py", f"{FLASK}    app = create_app()")
    shop.check(f"app:{name}", "--call", call)
    assert said in reason(shop)


def test_a_view_that_has_run_may_redirect_to_a_page_that_leads_back(shop):
    shop.write("app.py", f"{FLASK}    app = create_app()", {'return "ok"': 'return redirect("/offer?next=/take")'})
    assert shop.check("app:view", TAKE) == ["no_mark"], shop.report


VIEWS = """
    from fastapi import FastAPI
    from common import take

    app = FastAPI()

    @app.post("/book")
    def book(room: int, start: int):
        take()

    @app.post("/grant")
    def grant(scope: str = "all", user: int = 1, days: int = 1):
        take()
"""


@pytest.mark.parametrize(("name", "path"), [("book", "/book?room=1&start=2"), ("grant", "/grant")], ids=["wsgi", "asgi"])
def test_one_parameter_with_a_protocols_name_makes_no_application(shop, name, path):
    shop.write("app.py", VIEWS)
    assert shop.check(f"app:{name}", "--call", f"POST {path}") == ["no_mark"], shop.report


@pytest.mark.parametrize(
    "arguments",
    [
        ["app:take(2)"],
        ["app:take()", "--call", "2"],
        ["app:take", "--then", "app:take()"],
        ["app:grant()", "--call=POST /grant"],
    ],
    ids=["arguments", "call", "then", "view"],
)
def test_parentheses_behind_a_name_do_not_run_the_work_for_real(shop, arguments):
    shop.write("app.py", VIEWS)
    before = shop.rows()
    said = error_of(shop, *arguments)
    assert shop.rows() == before
    assert "without parentheses" in said


ROUTES = """
    from fastapi import APIRouter, Request
    from common import take

    router = APIRouter()

    @router.post("/take")
    def route(request: Request):
        take(request.state.item)
"""
MAIN = """
    from contextlib import asynccontextmanager
    from fastapi import FastAPI
    from starlette.middleware.cors import CORSMiddleware
    from api.routes import router

    @asynccontextmanager
    async def lifespan(app):
        yield {"item": 2}

    class Own(FastAPI): ...

    app = FastAPI(lifespan=lifespan)
    app.include_router(router)
    wrapped = CORSMiddleware(app)
"""


@pytest.mark.parametrize(
    ("name", "changes"), [("app", {}), ("wrapped", {}), ("app", {"= FastAPI(": "= Own("})], ids=["app", "wrapped", "subclass"]
)
def test_what_a_framework_builds_for_itself_is_not_the_users_memory(shop, name, changes):
    (shop.path / "src/api").mkdir(parents=True)
    shop.write("src/api/__init__.py", "")
    shop.write("src/api/routes.py", ROUTES)
    shop.write("src/api/main.py", MAIN, changes)
    assert shop.check(f"api.main:{name}", "--call", "POST /take") == ["no_mark"], shop.report
    assert place(shop) == "common.py"


def test_an_application_without_a_framework_or_a_lifespan_is_checked(shop):
    shop.write(
        "app.py",
        """
        from common import take

        async def app(scope, receive, send):
            assert scope["type"] == "http"
            await send({"type": "http.response.start", "status": 200})
            await send({"type": "http.response.body"})
            take()
        """,
    )
    assert "acknowledged_first" in shop.check("app:app", "--call", "POST /take"), shop.report


# Tasks

HUEY = """
    from huey import SqliteHuey
    from common import sql, take

    huey = SqliteHuey(filename="huey.db")

    @huey.task()
    @huey.lock_task("stock")
    def ship(item):
        take(item)

    def pay():
        if sql("update orders set paid = true where id = 7 and not paid returning id"):
            ship(2)

    def note():
        sql("insert or ignore into unsent values (2)")

    @huey.task()
    def sweep():
        raise RuntimeError("the body ran")
"""


def test_the_body_of_a_task_is_checked_and_not_its_enqueueing(shop):
    shop.write("tasks.py", HUEY)
    assert shop.check("tasks:ship", "--call", "2") == ["no_mark"], shop.report
    assert any("without its queue" in note for note in shop.report["notes"])


EARLY = """
def pay():
    with closing(sqlite3.connect("shop.db")) as db, db:
        db.execute("update orders set paid = true where id = 7")
        confirm(7)

@huey.task()
def confirm(order):
    assert sql("select paid from orders where id = ?", order) == [(1,)]
"""


@pytest.mark.parametrize(
    ("changes", "causes"),
    [
        ({}, ["task_lost"]),
        ({"        ship(2)": "        pass\n    ship(2)"}, []),
        ({"def note": f"import sqlite3\nfrom contextlib import closing{EARLY}\ndef note"}, ["before_commit"]),
    ],
    ids=["lost", "twin", "early"],
)
def test_a_task_that_the_code_gives_to_huey_is_noted(shop, changes, causes):
    shop.write("tasks.py", HUEY, changes)
    assert shop.check("tasks:pay") == causes, shop.report
    with closing(sqlite3.connect(shop.path / "huey.db")) as queue:
        assert queue.execute("select count(*) from task").fetchone() == (0,)


def test_then_runs_the_body_of_a_task(shop):
    shop.write("tasks.py", HUEY)
    assert shop.check("tasks:note", "--then", "tasks:sweep") == ["fails"]
    assert "the body ran" in reason(shop)


# Projects as they are


def test_a_path_names_its_module(shop):
    (shop.path / "lib/store").mkdir(parents=True)
    shop.write("lib/store/__init__.py", "ITEM = 2")
    shop.write("lib/store/jobs.py", "import common\nfrom . import ITEM\ndef run(): common.take(ITEM)")
    assert shop.check("lib/store/jobs.py:run") == ["no_mark"]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["broken:run"], "importing broken raises KeyError at broken.py:1: 'SECRET'"),
        (["jobs/run.py:run"], "there is no file jobs/run.py"),
        (["app:Shelf.fill"], "Shelf has empty"),
        (["app:Shelf(item).empty"], "give the instance as the first argument of --call"),
        (["app:never", "--within", "app"], "write module:function"),
    ],
    ids=["import", "path", "method", "factory", "context"],
)
def test_a_name_that_leads_nowhere_says_what_to_do(shop, arguments, said):
    shop.write("app.py", METHODS)
    shop.write("broken.py", "{}['SECRET']")
    assert said in error_of(shop, *arguments)
