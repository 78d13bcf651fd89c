"""The harness for Django, in the tests of a generated project: `harness_cases.py.txt` and the examples of the guide."""

from pathlib import Path

from tests.django.project import MODELS
from tests.docs.pages import ROOT, blocks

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
CASES = Path(__file__).with_name("harness_cases.py.txt").read_text()


def shop(project):
    project.write("shop/models.py", MODELS + MORE_MODELS)
    project.write("shop/handlers.py", HANDLERS)
    for block in blocks(ROOT / "docs/how-to/django-tests.md"):
        project.write(block.text.partition("\n")[0].removeprefix("# "), block.text)


def test_djangos_runner_passes_the_cases_and_the_guide(project):
    shop(project)
    project.write("shop/test_cases.py", CASES)
    said = project.manage("test", "--noinput", "shop.test_cases", "shop.test_orders")
    both_kinds, one_kind = (part.count("def test_") for part in CASES.split("class InTestCase"))
    assert f"Ran {2 * both_kinds + one_kind + 1} tests" in said


def test_pytest_django_has_the_tables_without_migrations(project):
    shop(project)
    said = project.call("-m", "pytest", "-q", "--nomigrations", "shop/test_with_pytest.py", "shop/test_orders.py",
                        PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_ADDOPTS="-p pytest_django.plugin")
    assert "2 passed" in said


def test_only_a_confirmed_flush_takes_events_from_a_real_database(project):
    shop(project)
    project.python("""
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
        with TestCase().assertRaisesRegex(ConfigError, "not a database for tests"), Harness() as h:
            h.settle()
        emit_post_migrate_signal(0, False, "default")
        with mock.patch("builtins.input", return_value="no"):
            call_command("flush")
        assert counts() == [1, 1, 1, 64], counts()
        call_command("flush", interactive=False, inhibit_post_migrate=True)
        assert counts() == [0, 0, 0, 64], counts()
    """)
