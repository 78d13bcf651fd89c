"""Whatever way a function has to the user's database or files, the check leaves them alone, and never passes unseen code."""

import pytest

from tests.explorer.test_functions import KEY, PAY, TWIN, VIEWS, project  # noqa: F401

pytestmark = pytest.mark.slow

CONNECT = """
    import os, sqlite3, psycopg
    URL = os.environ["DATABASE_URL"]
    def connect():
        return sqlite3.connect("shop.db") if URL.startswith("sqlite") else psycopg.connect(URL)
    def add(db):
        db.rollback()
        db.execute("update stock set units = units + 1")
        db.commit()
"""


@pytest.mark.parametrize(
    ("code", "causes"),
    [
        ("import celery; app = celery.Celery(); app.db = connect()\ndef f(): add(app.db)", ["real_write"]),
        (
            "import contextvars; held = contextvars.ContextVar('db', default=connect())\ndef f(): add(held.get())",
            ["real_write"],
        ),
        ("import functools; f = functools.partial(add, connect())", ["no_mark"]),
        (
            "class Stock:\n    def __init__(self): self.db = connect()\n    def add(self): add(self.db)\nf = Stock().add",
            ["no_mark"],
        ),
    ],
    ids=["a library's object", "a context variable", "a partial", "an object of its own"],
)
def test_a_connection_that_was_open(folder, code, causes):
    folder.write("connecting.py", CONNECT)
    folder.write("app.py", f"from connecting import add, connect\n{code}")
    assert folder.check("app:f") == causes, folder.report


@pytest.mark.parametrize(
    ("body", "causes"),
    [
        ("import psycopg2; db = psycopg2.connect(URL); db.cursor().execute(ADD); db.commit()", ["real_call"]),
        (
            "import sqlalchemy; db = sqlalchemy.create_engine(URL.replace(':', '+psycopg2:', 1)).connect(); "
            "db.exec_driver_sql(ADD); db.commit()",
            ["no_mark"],
        ),
    ],
    ids=["by itself", "behind an engine"],
)
def test_psycopg2_that_is_imported_in_the_call(server, body, causes):
    server.warm = None
    server.write("app.py", f"URL, ADD = {server.url!r}, 'update stock set units = units + 1'\ndef f(): {body}")
    assert server.check("app:f") == causes, server.report


@pytest.mark.parametrize(
    ("code", "causes"),
    [
        ("raw = engine.raw_connection()\ndef f(): raw.cursor().execute(ADD); raw.commit()", ["real_write"]),
        (
            "other = engine.execution_options(isolation_level='SERIALIZABLE')\n"
            "def f():\n    with other.begin() as db: db.exec_driver_sql(ADD)",
            ["no_mark"],
        ),
        (
            "session = Session(binds={Stock: engine})\n"
            "def f(): session.rollback(); session.get(Stock, 1).units += 1; session.commit()",
            ["no_mark"],
        ),
        (
            "session = Session(engine.execution_options(isolation_level='AUTOCOMMIT')); session.add(Stock(id=3, units=1))\n"
            "def f(): ...",
            ["nothing_ran"],
        ),
    ],
    ids=["raw", "options", "binds", "pending in autocommit"],
)
def test_what_sqlalchemy_hands_out(server, code, causes):
    server.write(
        "shop.py",
        f"""
        from sqlalchemy import create_engine
        from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
        engine = create_engine({server.url.replace(":", "+psycopg2:", 1)!r})
        ADD = "update stock set units = units + 1"
        class Base(DeclarativeBase): ...
        class Stock(Base):
            __tablename__ = "stock"
            id: Mapped[int] = mapped_column(primary_key=True)
            units: Mapped[int]
    """,
    )
    server.write("app.py", f"from shop import *\n{code}")
    assert server.check("app:f") == causes, server.report


def test_a_connection_in_another_thread(lite):
    lite.write(
        "app.py",
        """
        import concurrent.futures, sqlite3
        pool = concurrent.futures.ThreadPoolExecutor(1)
        held = pool.submit(sqlite3.connect, "shop.db", isolation_level=None).result()
        def f(): pool.submit(lambda: held.execute("update stock set units = 0")).result()
    """,
    )
    before, done = lite.rows(), lite.run("bothends", "check", "app:f")
    assert (done.returncode, "check_same_thread=False" in done.stderr, lite.rows()) == (2, True, before)


def test_a_pragma_on_a_connection_that_was_open(lite):
    lite.write(
        "app.py",
        """
        import contextvars, sqlite3
        held = contextvars.ContextVar("db", default=sqlite3.connect("shop.db"))
        def f(): held.get().execute("pragma user_version = 7")
    """,
    )
    assert lite.check("app:f") == ["real_write"]
    with lite.connect() as db:
        assert db.execute("pragma user_version").fetchall() == [(0,)]


@pytest.mark.parametrize(
    ("body", "refusal"),
    [
        ("with held.get().blobopen('scans', 'page', 1) as blob: blob.write(b'new')", "attempt to write a readonly database"),
        ("sqlite3.connect(':memory:').backup(held.get())", "a connection that was open before the check"),
    ],
    ids=["blob", "backup"],
)
def test_a_write_without_a_statement_on_a_connection_that_was_open(lite, body, refusal):
    lite.write("conftest.py", 'pytest_plugins = ["bothends.explorer.pytest_plugin"]')
    lite.write(
        "test_app.py",
        f"""
        import contextvars, sqlite3, pytest
        held = contextvars.ContextVar("db", default=sqlite3.connect("shop.db"))
        reader = sqlite3.connect("shop.db")
        def f():
            {body}
        def test(survives_every_crash):
            reader.execute("pragma query_only = 1")
            held.get().executescript("create table scans (page); insert into scans values ('old')")
            with pytest.raises(BaseException) as failure:
                survives_every_crash(f, [()])
            assert reader.execute("select page from scans").fetchall() == [("old",)]
            assert {refusal!r} in str(failure.value)
            assert [db.execute("pragma query_only").fetchone() for db in (held.get(), reader)] == [(0,), (1,)]
    """,
    )
    done = lite.run("pytest", "-q")
    assert done.returncode == 0, done.stdout


def test_an_open_pool_of_psycopg2(server):
    server.write(
        "app.py", f"import psycopg2.pool\npool = psycopg2.pool.SimpleConnectionPool(1, 1, {server.url!r})\ndef f(): ..."
    )
    done = server.run("bothends", "check", "app:f")
    assert (done.returncode, "connect with psycopg 3" in " ".join(done.stderr.split())) == (2, True)


@pytest.mark.parametrize(
    ("body", "causes"),
    [
        ("""db.execute("attach 'other.db' as other").execute("create table other.audit (n)")""", ["real_write"]),
        ("""db.execute("vacuum into 'other.db'")""", ["real_write"]),
        ("os.makedirs('other.db/invoices')", ["nothing_ran"]),
        ("os.chmod('shop.db', 0o400)", ["nothing_ran"]),
        ("db.execute('update stock set units = units + 1'); db.commit()", ["no_mark"]),
    ],
)
def test_a_write_to_another_file_is_found_and_not_carried_out(lite, body, causes):
    lite.write("app.py", f"import os\nfrom sqlite3 import connect\ndef f():\n    db = connect('shop.db')\n    {body}")
    mode = (lite.path / "shop.db").stat().st_mode
    assert lite.check("app:f") == causes, lite.report
    assert not (lite.path / "other.db").exists()
    assert (lite.path / "shop.db").stat().st_mode == mode
    assert not any("--database" in one["remedy"] for one in (*lite.report["could_not_check"], *lite.report["findings"]))


CALLS = """
    import asyncio, celery, requests
    app = celery.Celery(broker="redis://broker.example", backend="redis://broker.example")
    URL = "https://pay.example/charges"

    @app.task
    def other(*numbers): ...

    def asks():
        if requests.get(URL).json().get("customer"):
            requests.post(URL).raise_for_status()

    def pages():
        while (page := requests.get(URL).json())["has_more"]: ...
        other.apply_async([sum(int(one["amount"]) for one in page["items"])], {}, "id")

    def waits():
        while requests.get(URL).json()["state"] != "done": ...

    @app.task(bind=True, acks_late=True, max_retries=None)
    def polls(self):
        raise self.retry()

    def fans_out():
        celery.group(other.s(n) for n in range(2))()
        celery.chord([other.s(2)])(other.s())

    async def forgets():
        other.delay()
        asyncio.sleep(1)
"""


@pytest.mark.parametrize(
    ("name", "causes"),
    [
        ("asks", ["call_without_key"]),
        ("pages", []),
        ("waits", ["no_end"]),
        ("polls", ["no_end"]),
        ("fans_out", []),
        ("forgets", ["left_running"]),
    ],
)
def test_default_stand_ins(lite, name, causes):
    lite.write("app.py", CALLS)
    assert lite.check(f"app:{name}") == causes, lite.report


def test_a_request_that_leads_to_another_view(project):  # noqa: F811
    project.write("views.py", VIEWS, TWIN | {"urlpatterns": "def refund(request): ...\nurlpatterns"})
    assert project.check("views:refund", *PAY[1:]) == ["nothing_ran"]
    assert project.report["could_not_check"][0]["in_the_end"] == ["the requests lead to pay, not to refund"]


@pytest.mark.parametrize(
    ("last", "causes"),
    [
        ("request.session['paid'] = True; return JsonResponse({})", []),
        (
            "return StreamingHttpResponse(requests.post('https://pay.example/tips').json()['id'] for _ in 'x')",
            ["call_without_key"],
        ),
    ],
    ids=["session", "stream"],
)
def test_what_a_response_does(project, last, causes):  # noqa: F811
    changes = {'return JsonResponse({"paid": True})': last, "import JsonResponse": "import JsonResponse, StreamingHttpResponse"}
    project.write("views.py", VIEWS, TWIN | changes)
    assert project.run("django", "migrate", "--settings", "settings").returncode == 0
    assert project.check(*PAY) == causes, project.report


def test_a_database_on_a_managed_server_is_checked_and_what_is_not_copied_is_noted(server, pg_database):
    """The role is no superuser, and the database has settings, an extension and a schema that are not its own."""
    name = pg_database.rpartition("/")[2]
    with server.connect() as db:
        db.execute(f"""
            create role {name} login createdb; create extension pg_buffercache;
            create schema auth; create table auth.users as select 1 as id;
            create schema app; create table app.visits as select 0 as n; alter database {name} set search_path = app, public;
            grant usage on schema app to {name}; grant all on all tables in schema app, public to {name}""")
        try:
            url = "postgresql://" + name + "@" + pg_database.rpartition("@")[2]
            server.write(
                "app.py",
                f"""
                import psycopg
                def f():
                    with psycopg.connect({url!r}) as db:
                        db.execute("update visits set n = n + 1")""",
            )
            assert server.check("app:f") == ["no_mark"], server.report
        finally:
            db.execute(f"drop owned by {name}; drop role {name}")
    (note,) = [note for note in server.report["notes"] if note.startswith("not copied")]
    assert ("auth.users" in note, "pg_buffercache" in note) == (True, True)
