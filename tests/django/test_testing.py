"""The harness for Django, in the tests of a generated project: `harness_cases.py.txt` and the reference's case."""

from pathlib import Path

import pytest

from tests.django.project import MANAGE, MODELS
from tests.docs.pages import ROOT, blocks

pytestmark = pytest.mark.slow

MORE_MODELS = """
class Stock(models.Model):
    sku = models.CharField(max_length=20, unique=True)
    left = models.IntegerField()

class Line(models.Model):
    stock = models.ForeignKey(Stock, models.CASCADE)
"""
HANDLERS = """
from django.db.models import F
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Stock

@service.consumer("stock").handle(OrderPlaced)
def reserve(order, ctx):
    Stock.objects.update(left=F("left") - 1)
"""
EXPLORED = """
from dataclasses import dataclass
from django.db import transaction
from bothends import event
from bothends.explorer import case
from shop.models import Effect

@event("noted", key="how", topic="notes")
@dataclass
class Noted:
    how: str

@service.consumer("notes").handle(Noted)
def note(event, ctx):
    with transaction.atomic():
        Effect.objects.create(name="in the transaction")
    if event.how == "late":
        transaction.on_commit(lambda: Effect.objects.create(name="after it"))

@case
def with_times(connection):
    return [Noted("at once")]

@case
def with_a_callback(connection):
    return [Noted("late")]
"""
WITH_TEST_CASE = """
from django.db import transaction
from django.test import TestCase

from bothends.django import outbox
from bothends.django.testing import Harness
from shop.events import OrderPlaced
from shop.models import Stock

class OrderTests(TestCase):
    def test_an_order_reserves_stock(self):
        Stock.objects.create(sku="brie", left=5)
        with Harness(deliver_twice=True) as h:
            with transaction.atomic():                   # or call your view: self.client.post(...)
                outbox.add(OrderPlaced("17"))
            h.settle()
            self.assertEqual(h.published(OrderPlaced), [OrderPlaced("17")])
            self.assertEqual(h.dead, [])
        self.assertEqual(Stock.objects.get().left, 4)
"""
WITH_PYTEST = """
import pytest
from django.db import transaction

from bothends.django import outbox
from bothends.django.testing import Harness
from shop.events import OrderPlaced
from shop.models import Stock

@pytest.fixture
def h(db):
    with Harness() as harness:
        yield harness

def test_an_order_reserves_stock(h):
    Stock.objects.create(sku="brie", left=5)
    with transaction.atomic():
        outbox.add(OrderPlaced("17"))
    assert h.settle().dead == []
    assert Stock.objects.get().left == 4
"""
CASES = Path(__file__).with_name("harness_cases.py.txt").read_text()


def shop(project):
    project.write("shop/models.py", MODELS + MORE_MODELS)
    project.write("shop/handlers.py", HANDLERS)
    project.write("shop/test_orders.py", WITH_TEST_CASE)
    project.write("shop/test_with_pytest.py", WITH_PYTEST)
    [cases] = [block for block in blocks(ROOT / "docs/reference/django.md") if block.file == "shop/cases.py"]
    project.write(cases.file, cases.text)


def test_djangos_runner_passes_the_cases_and_the_guide(project):
    shop(project)
    project.settings('BOTHENDS["OPTIONS"] = {"replies": "shop.replies"}')
    project.write("shop/test_cases.py", CASES)
    said = project.manage("test", "--noinput", "shop.test_cases", "shop.test_orders")
    both_kinds, one_kind = (part.count("def test_") for part in CASES.split("class InTestCase"))
    assert f"Ran {2 * both_kinds + one_kind + 1} tests" in said


def test_pytest_django_has_the_tables_without_migrations(project):
    shop(project)
    said = project.call(
        "-m",
        "pytest",
        "-q",
        "--nomigrations",
        "shop/test_with_pytest.py",
        "shop/test_orders.py",
        PYTEST_DISABLE_PLUGIN_AUTOLOAD="1",
        PYTEST_ADDOPTS="-p pytest_django.plugin",
    )
    assert "2 passed" in said


def test_only_a_confirmed_flush_takes_events_from_a_real_database(project):
    shop(project)
    project.python("""
        from pathlib import PurePath
        from unittest import TestCase, mock
        from django.core.management import call_command
        from django.core.management.sql import emit_post_migrate_signal
        from bothends.django.testing import Harness
        from bothends.errors import ConfigError

        def count(name):
            with connection.cursor() as cursor:
                cursor.execute(f"select count(*) from bothends{'_' if connection.vendor == 'sqlite' else '.'}{name}")
                return cursor.fetchone()[0]

        def counts():
            return [count(name) for name in ("outbox", "given_ids", "inbox", "relay_lanes")]

        call_command("flush", interactive=False)  # there are no tables yet
        call_command("migrate", run_syncdb=True)
        with transaction.atomic():
            outbox.add(OrderPlaced("1"), id="given")
            inbox.add("hooks", id="1")
        for chosen in (None, f"{PurePath(connection.settings_dict['NAME']).stem}.test"):
            connection.settings_dict["TEST"]["NAME"] = chosen
            with TestCase().assertRaisesRegex(ConfigError, "not a test database"), Harness() as h:
                h.settle()
        emit_post_migrate_signal(0, False, "default")
        with mock.patch("builtins.input", return_value="no"):
            call_command("flush")
        assert counts() == [1, 1, 1, 64], counts()
        call_command("flush", interactive=False, inhibit_post_migrate=True)
        assert counts() == [0, 0, 0, 64], counts()
    """)


def test_check_explores_orm_handlers_and_leaves_the_database_alone(project):
    shop(project)
    project.write("shop/handlers.py", HANDLERS + EXPLORED)
    project.migrate()
    said = project.manage("bothends", "check", status=1)
    assert "one_order: 0 findings" in said
    assert "with_times: 0 findings" in said
    assert "with_a_callback: 1 finding" in said
    assert ": work that on_commit does is lost" in said
    assert 'INSERT INTO "shop_effect"' in said
    assert "missing (id=‹varies›, name='after it'" in said
    assert project.sql("select (select count(*) from shop_stock), (select count(*) from shop_effect)") == [(0, 0)]


def test_in_a_project_with_views_tasks_a_replica_and_parallel_tests(project):
    shop(project)
    project.settings("""
        from importlib.util import find_spec
        TASKS_APP = "django.tasks" if find_spec("django.tasks") else "django_tasks"
        INSTALLED_APPS += ["django.contrib.contenttypes", "django.contrib.auth"]
        TASKS, ROOT_URLCONF = {"default": {"BACKEND": "bothends.django.tasks.Backend"}}, "shop.tasks"
        DATABASES["replica"] = DATABASES["default"] | {"TEST": {"MIRROR": "default"}}
        DATABASES["default"]["ATOMIC_REQUESTS"] = True
        MIGRATION_MODULES = {"bothends": None}
    """)
    project.write(
        "shop/tasks.py",
        """
        from importlib import import_module
        from django.conf import settings
        from django.http import HttpResponse
        from django.urls import path
        from bothends.django import outbox
        from shop.events import OrderPlaced
        from shop.models import Effect

        @import_module(settings.TASKS_APP).task
        def place(order):
            Effect.objects.create(name=order)
            outbox.add(OrderPlaced(order))

        urlpatterns = [path("", lambda request: HttpResponse(place.enqueue("1").id))]
    """,
    )
    project.write(
        "shop/test_more.py",
        """
        from unittest import mock
        from django.test import TestCase, TransactionTestCase
        from bothends.django import service
        from bothends.django.testing import Harness
        from bothends.explorer import explore
        from shop.models import Effect, Stock
        from shop.tasks import place

        class Views(TestCase):
            def test_a_view_enqueues_a_task_after_an_exploration(self):
                def start(connection):
                    Stock.objects.create(sku="scratch", left=1)
                    place.enqueue("1")

                Stock.objects.create(sku="brie", left=5)
                report = explore(service, start=start, invariant=lambda _: Stock.objects.get().left == 0, budget=5)
                self.assertEqual((report.findings, report.runs), ((), 5))
                with Harness(deliver_twice=True) as h:
                    self.client.post("/")
                    self.assertEqual(h.settle().dead, [])
                self.assertEqual((Effect.objects.get().name, Stock.objects.get().left), ("1", 4))

        class Replica(TransactionTestCase):
            databases = "__all__"

            def test_a_handler_reads_the_replica(self):
                seen = []
                reading = mock.patch("shop.handlers.F", lambda _: seen.append(Effect.objects.using("replica").count()) or 1)
                with Harness() as h, reading:
                    place.enqueue("1")
                    self.assertEqual((h.settle().dead, seen), ([], [1]))
    """,
    )
    # Workers import manage.py. Those of Django 5.2 hang with Python's default start method, forkserver.
    start = "\nimport multiprocessing\nif __name__ == '__main__': multiprocessing.set_start_method('spawn'); execute"
    project.write("manage.py", MANAGE.replace("\nexecute", start))
    workers = 2 if project.url else 1  # without fork, Django's workers look for a copy of SQLite's mirror, and there is none
    assert "Ran 2 tests" in project.manage("test", "--noinput", f"--parallel={workers}", "shop.test_more")


def test_the_pytest_fixture_explores_a_projects_service(project):
    shop(project)
    project.write(
        "shop/test_crashes.py",
        """
        import pytest
        from bothends.django import outbox, service
        from shop.events import OrderPlaced
        from shop.models import Stock

        @pytest.mark.django_db
        def test_an_order(survives_every_crash):
            def start(connection):
                Stock.objects.create(sku="brie", left=1)
                outbox.add(OrderPlaced("1"))

            report = survives_every_crash(service, start=start, invariant=lambda _: Stock.objects.get().left == 0, budget=5)
            assert report.runs == 5
    """,
    )
    plugins = {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_ADDOPTS": "-p pytest_django.plugin -p bothends.explorer.pytest_plugin",
    }
    assert "1 passed" in project.call("-m", "pytest", "-q", "shop/test_crashes.py", **plugins)
