"""Migration 15 shuts out the releases up to 0.4.0, and does not disturb 0.5.0. The releases' own code runs here."""

from contextlib import closing

import pytest

from bothends.stores.migration_files import newest
from tests.django.project import Project
from tests.releases.listed import BY_VERSION
from tests.waiting import HANG_S

pytestmark = [pytest.mark.history, pytest.mark.slow]
HANDLERS = """
from bothends.django import service
from shop.events import OrderPlaced
from shop.models import Effect

@service.consumer("ledger").handle(OrderPlaced)
def book(event, ctx):
    Effect.objects.create(name=event.order)
"""
MIGRATE = {
    "migrate": ["migrate"],
    "schema apply": ["bothends", "schema", "apply"],
}
WITHOUT_PAUSES = """
from bothends.stores import schema
schema.sleep = lambda seconds: None
"""


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def project(request, tmp_path):
    with closing(Project(tmp_path, request.getfixturevalue("pg_database") if request.param == "postgresql" else None)) as made:
        made.write("shop/handlers.py", HANDLERS)
        made.settings(f'BOTHENDS["BROKER"] = "embedded:///{tmp_path}/events.db"\n{WITHOUT_PAUSES}')
        yield made


def code_of(version):
    return {"PYTHONPATH": BY_VERSION[version].environment()["PYTHONPATH"]}


def place(project, order, code):
    project.python(f"with transaction.atomic(): outbox.add(OrderPlaced({order!r}))", **code)
    project.until(lambda: (order,) in project.sql("select name from shop_effect"))


def start(project, code):
    project.manage("migrate", "--run-syncdb", **code)
    project.manage("bothends", "topics", "create", **code)
    process = project.start("bothends", "run", **code)
    place(project, "before", code)
    return process


def stop(process):
    process.terminate()
    assert process.wait(HANG_S) == 0


def version_of(project):
    return project.sql(f"select value from {project.table('meta')} where name = 'schema_version'")[0][0]


@pytest.mark.parametrize("command", MIGRATE)
def test_0_5_0_keeps_running_and_starts_again(project, command):
    old = code_of("0.5.0")
    process = start(project, old)
    said = project.manage(*MIGRATE[command])
    assert int(version_of(project)) == newest()
    assert "still running" not in said
    assert "stop them all first" not in said
    assert "whose own schema version is below 14" in said
    place(project, "after the migration", old)
    stop(process)

    project.start("bothends", "run", **old)
    place(project, "after a restart", old)
    assert "this release can use them" in project.manage(*MIGRATE["schema apply"], **old)
    assert "below 14" not in project.manage(*MIGRATE["schema apply"])


def test_0_4_0_must_stop_first_and_does_not_start_again(project):
    old = code_of("0.4.0")
    process = start(project, old)
    for command, status in (("migrate", 1), ("schema apply", 2)):
        assert "stop them all first" in project.manage(*MIGRATE[command], status=status)
        assert version_of(project) == "12"
    stop(process)

    project.migrate()
    for role in ("relay", "work"):
        assert "supports schema version 14" in project.manage("bothends", role, status=2, **old)

    project.manage("bothends", "schema", "apply", "--to", "14", "--yes")
    project.start("bothends", "run", **old)
    place(project, "after a downgrade", old)
