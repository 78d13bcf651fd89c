"""Migrations, and events and inbox rows in Django's transactions."""

import re
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import psycopg2
import pytest
from psycopg.conninfo import conninfo_to_dict
from psycopg2.extras import RealDictCursor

from bothends import Service
from bothends.errors import NoTransaction
from bothends.stores import open_store, schema
from bothends.stores.django_connections import url_of
from bothends.stores.migration_files import newest
from bothends.stores.postgresql.connection import dsn
from tests.django.project import Project

PROGRAM = """
from datetime import timedelta
import pytest
from django.core.management import call_command
from django.db import DatabaseError
from django.db.models.signals import post_save
from django.test import TestCase
from bothends.errors import ConfigError, DuplicateEventId, NoTransaction, PayloadConflict

with pytest.raises(DatabaseError) as missing, transaction.atomic():
    outbox.add(OrderPlaced("early"))
assert "bothends tables may be missing" in missing.value.__notes__[0]
for target in ((), ("bothends", "zero"), ()):
    call_command("migrate", *target, run_syncdb=not target)
call_command("makemigrations", "bothends", check=True)

with pytest.raises(NoTransaction, match="atomic"):
    outbox.add(OrderPlaced("alone"))

def announce(**_):
    outbox.add(OrderPlaced("from a receiver"))

post_save.connect(announce, sender=Effect)
with pytest.raises(NoTransaction, match=r"already committed.*post_save.*around the save"):
    Effect.objects.create(name="without its event")
post_save.disconnect(announce, sender=Effect)
assert Effect.objects.all().delete()[0] == 1
blocks = TestCase._enter_atomics()
with pytest.raises(NoTransaction):
    outbox.add(OrderPlaced("in a test case"))
TestCase._rollback_atomics(blocks)

with transaction.atomic():
    outbox.add(OrderPlaced("100% :plain"))
    with pytest.raises(KeyError), transaction.atomic():
        outbox.add(OrderPlaced("rolled back"))
        raise KeyError
    outbox.add_many([OrderPlaced("many"), (OrderPlaced("more"), {"headers": [("h", b"\\0")], "delay": timedelta(days=1)})])
    service.outbox.add(connection, OrderPlaced("named"), id="own")
    with pytest.raises(DuplicateEventId):
        outbox.add(OrderPlaced("named again"), id="own")
    with pytest.raises(ConfigError, match="a different database"):
        outbox.add(OrderPlaced("elsewhere"), using="other")
    assert inbox.add("hooks", id="1", body=b"a", result={"n": 1})
    assert not inbox.add("hooks", id="1", body=b"a")
    with pytest.raises(PayloadConflict):
        inbox.add("hooks", id="1", body=b"b")
assert inbox.result("hooks", id="1", type=dict) == {"n": 1}
"""
KEYS = [b"100% :plain", b"many", b"more", b"named"]
OTHER = "DATABASES['other'] = {'ENGINE': 'django.db.backends.sqlite3', 'NAME': 'other.db'}"
WITHOUT_PSYCOPG = "import sys; sys.modules['psycopg'] = None"


def test_events_commit_with_the_callers_transaction(project):
    project.settings(OTHER)
    project.python(PROGRAM)
    assert [key for (key,) in project.sql(f"select key from {project.table('outbox')} order by seq")] == KEYS


@pytest.mark.slow
def test_producers_need_only_psycopg2(pg_database, tmp_path):
    project = Project(tmp_path, pg_database)
    project.settings(f"{OTHER}\n{WITHOUT_PSYCOPG}")
    project.python(PROGRAM + "assert connection.Database.__name__ == 'psycopg2'")
    assert [key for (key,) in project.sql("select key from bothends.outbox order by seq")] == KEYS


def test_the_newest_tables_have_a_migration_of_django():
    folder = Path(__file__).parents[2] / "src/bothends/django/migrations"
    versions = [int(one) for path in folder.glob("0*.py") for one in re.findall(r"^VERSION = (\d+)", path.read_text(), re.M)]
    assert max(versions) == newest()


@pytest.mark.slow
def test_wrong_settings_name_the_next_act(tmp_path):
    project = Project(tmp_path)
    project.settings("""
        DATABASES["default"]["OPTIONS"] = {}
        class Router:
            def allow_migrate(self, db, app_label): return app_label == "shop"
        DATABASE_ROUTERS = [Router()]""")
    said = project.manage("bothends", "status", status=2, BOTHENDS_DATABASE_URL="sqlite:///other.db")
    assert "bothends.E001" in said
    assert "bothends.W002" in said
    assert "bothends.W003" in said
    project.python("""
        import pytest
        from django.test import override_settings
        from bothends.django.conf import configured
        from bothends.errors import ConfigError

        for given, said in [
            (None, "do not name a service"), ({"SERVICE": "a", "BROKERS": ""}, "no key 'BROKERS'"),
            ({"SERVICE": 1}, "give a str"),
            ({"SERVICE": "a", "DATABASE": "postgresql://a:secret@b"}, "not an alias"),
            ({"SERVICE": "a", "OPTIONS": {"database": ""}}, "no key 'database'"),
        ]:
            with override_settings(BOTHENDS=given), pytest.raises(ConfigError, match=said):
                configured.__wrapped__()
    """)


@pytest.mark.slow
def test_the_findings_of_doctor_are_system_checks(tmp_path):
    said = Project(tmp_path).manage("check", "--deploy", "--database", "default", "--tag", "bothends", status=1)
    assert re.search(r"database sqlite:///\S+: \(bothends\.[a-z-]+\)", said), said


@pytest.mark.parametrize(
    "given",
    [
        {"HOST": "db.example", "PORT": 6432, "USER": "a@b", "PASSWORD": "p/@:%? #", "NAME": "my shop"},
        {"HOST": "/run/postgresql", "PORT": "5433", "USER": "a", "NAME": "shop"},
        {"HOST": "::1", "NAME": "shop", "OPTIONS": {"sslmode": "require", "options": "-c search_path=a,b"}},
        {"HOST": "a,b", "PORT": "1,2", "NAME": "shop"},
        {"OPTIONS": {"service": "shop"}},
    ],
)
def test_the_url_says_what_djangos_settings_say(given):
    names = {"HOST": "host", "PORT": "port", "USER": "user", "PASSWORD": "password", "NAME": "dbname"}
    settings = dict.fromkeys(names, "") | given | {"OPTIONS": given.get("OPTIONS", {}) | {"pool": True}}
    expected = {name: str(given[key]) for key, name in names.items() if key in given} | given.get("OPTIONS", {})
    assert conninfo_to_dict(dsn(url_of(SimpleNamespace(vendor="postgresql", settings_dict=settings)))) == expected


@pytest.mark.slow
def test_a_connection_of_psycopg2_is_a_transaction_without_django(pg_database):
    shop = Service("shop")
    schema.apply(open_store(pg_database))
    with closing(psycopg2.connect(pg_database, cursor_factory=RealDictCursor)) as connection:
        with connection:
            shop.outbox.add(connection, {}, type="a", key="100%", id="own")
            shop.outbox.add_many(connection, [({}, {"type": "a", "key": key}) for key in "bc"])
            assert [shop.inbox.add(connection, "hooks", id="1", body=b"a", result=7) for _ in range(2)] == [True, False]
        shop.outbox.add(connection, {}, type="a", key="rolled back")
        connection.rollback()
        connection.autocommit = True
        with pytest.raises(NoTransaction, match="psycopg2"):
            shop.outbox.add(connection, {}, type="a")
        assert shop.inbox.result(connection, "hooks", id="1", type=int) == 7
        with connection.cursor() as cursor:
            cursor.execute("select key from bothends.outbox order by seq")
            assert [bytes(row["key"]) for row in cursor] == [b"100%", b"b", b"c"]
