"""What an operator sees of tasks that fail in the same way."""

import json
from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, write_tasks
from tests.ports import reserved_port
from tests.telemetry.metrics.scraping import curl, samples

pytestmark = pytest.mark.slow

TASKS = """
from pathlib import Path
from django.db import IntegrityError

def swallow(name):
    made = Effect.objects.create(name=name)
    if not Path("mended").exists():
        try:
            Effect.objects.create(pk=made.pk)
        except IntegrityError:  # so the failure has no frame of the task
            pass

@task
def mail(): swallow("mail")

@task
def mail_all(): swallow("mail_all")
"""
ENQUEUE = """
from django.core.management import call_command
from shop.tasks import *

call_command("migrate", run_syncdb=True, verbosity=0)
mail.enqueue()
mail_all.enqueue()
mail.enqueue()
with transaction.atomic():
    call = {"task": "made.up", "args": [], "kwargs": {}}
    outbox.add(call, type="django.task", topic="shop.tasks.default", subject="made.up")
"""
MAIL, MAIL_ALL = "shop.tasks.mail", "shop.tasks.mail_all"


def test_each_task_has_its_own_cause_log_lines_and_series_and_is_redriven_by_name(tmp_path):
    with closing(Project(tmp_path)) as project, reserved_port() as port:
        project.settings(f"""
            from bothends import Retry
            BOTHENDS["OPTIONS"] = {{"redact": ["subject"]}}  # hides the header that has the name
            TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"retry": Retry(attempts=1)}}}}}}
        """)
        write_tasks(project, TASKS)
        project.python(ENQUEUE)
        project.start("bothends", "run", "--metrics-port", str(port), BOTHENDS_PARTITIONS="1")
        project.until(lambda: project.log().count('"message_dead"') == 4)

        found = json.loads(project.manage("bothends", "dead", "list", "--group", "fingerprint", "--json"))
        assert sorted((one["name"], one["count"]) for one in found) == [("made.up", 1), (MAIL, 2), (MAIL_ALL, 1)]
        assert {one["type"] for one in found} == {"django.task"}
        lines = [json.loads(line) for line in project.log().splitlines() if '"message_dead"' in line]
        assert {(one["task"], one["fingerprint"]) for one in lines} == {(one["name"], one["fingerprint"]) for one in found}
        assert [one for one in lines if "subtype" in one] == []

        def errors():
            numbers = samples(curl(f"http://127.0.0.1:{port}/metrics")[1]).items()
            return {name: n for name, n in numbers if name.startswith("task_duration_seconds_count") and "=error" in name}

        project.until(lambda: sum(errors().values()) >= 4)
        assert {name.partition("task=")[2][:-1] for name in errors()} == {"(other)", MAIL, MAIL_ALL}

        project.write("mended", "")
        assert "2 done" in project.manage("bothends", "dead", "redrive", "--name", MAIL, "--wait", "--yes")
        assert project.sql("select name from shop_effect") == [("mail",), ("mail",)]
        assert f"\t{MAIL_ALL}\t" in project.manage("bothends", "dead", "list")
