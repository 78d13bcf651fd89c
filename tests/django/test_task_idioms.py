"""Tasks and settings with deferred annotations, ``frozendict`` and ``lazy import``."""

from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, dead, effects, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
from typing import TYPE_CHECKING
lazy from shop.reports import report

if TYPE_CHECKING:
    from decimal import Decimal as Unimported

@task
def note(options: Unimported, *, more: Unimported) -> Unimported:
    Effect.objects.create(name=f"{options} {more}")
"""
ENQUEUE = """
from django.core.management import call_command
from shop.tasks import note, report

call_command("migrate", run_syncdb=True, verbosity=0)
note.enqueue(frozendict(a=1), more=[frozendict(b=2)])
report.enqueue()
"""


def settings_with(task_name):
    options = f"frozendict(retry=Retry(attempts=1), tasks=frozendict({{{task_name!r}: frozendict(timeout_s=60)}}))"
    return f"from bothends import Retry; TASKS = frozendict(default=frozendict(BACKEND={BACKEND!r}, OPTIONS={options}))"


def test_the_calls_run(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.settings(settings_with("shop.tasks.note"))
        write_tasks(project, TASKS)
        write_tasks(project, "@task\ndef report(): Effect.objects.create(name='report')", "shop/reports.py")
        project.python(ENQUEUE)
        project.start("bothends", "run", BOTHENDS_PARTITIONS="1")
        project.until(lambda: len(effects(project)) + len(dead(project)) == 2)
        assert effects(project) == ["report", "{'a': 1} [{'b': 2}]"]


def test_the_settings_are_checked(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.settings(settings_with("shop.tasks.misspelt"))
        assert "shop.tasks.misspelt" in project.python("from bothends.django.tasks import mistakes; print(mistakes())")
