"""Priorities of tasks: where a call goes, in which order calls run, and who tells of one that no worker reads."""

import json
import signal
from contextlib import closing

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, dead, write_tasks
from tests.releases.listed import BY_VERSION
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

SETTINGS = f"""
import datetime, json, os
given = json.loads(os.environ.get("OPTIONS", "{{}}"))
TASKS = {{"default": {{"BACKEND": {BACKEND!r}, "OPTIONS": {{"concurrency": 1, **given}}}}}}
BOTHENDS["OPTIONS"] = {{"outbox_keep": datetime.timedelta(days=1)}}
"""
TASKS = """
@task
def note(name):
    Effect.objects.create(name=name)
"""
THREE = """
from shop.tasks import note
for name, priority in {"low": -100, "middle": 0, "high": 1}.items():
    note.using(priority=priority).enqueue(name)
"""
ON, OFF = '{"priorities": true}', '{"priorities": false}'


def prepared(project):
    project.settings(SETTINGS)
    write_tasks(project, TASKS)
    project.migrate()
    return project


@pytest.fixture
def on_sqlite(tmp_path):
    with closing(Project(tmp_path)) as project:
        yield prepared(project)


def effects(project):
    return [name for (name,) in project.sql("select name from shop_effect order by id")]


def topics_of_calls(project):
    return [topic for (topic,) in project.sql("select topic from bothends_outbox order by seq")]


def consumer(project, **variables):
    return json.loads(project.manage("bothends", "status", "--json", **variables))["consumers"][0]


def findings(project, status, **variables):
    said = json.loads(project.manage("bothends", "health", "--json", status=status, **variables))
    return {one["kind"]: one["what"] for one in (*said["findings"], *said["warnings"])}


def workers(project):
    return project.sql(f"select name from {project.table('meta')} where name like 'worker:%'")


def start_worker(project, command="work", **variables):
    before = set(workers(project))
    process = project.start("bothends", command, **variables)
    project.until(lambda: set(workers(project)) - before)
    return process


def stop(process):
    process.send_signal(signal.SIGTERM)
    assert process.wait(HANG_S) == 0


def test_with_default_settings_calls_run_by_priority_also_if_they_are_older_than_any_worker(project):
    prepared(project)
    assert "priority_ignored" not in project.python(THREE)
    project.start("bothends", "relay")
    project.until(lambda: consumer(project)["lag"] == 3)
    project.start("bothends", "work")
    project.until(lambda: len(effects(project)) == 3)
    assert effects(project) == ["high", "middle", "low"]


def test_a_harness_runs_urgent_calls_first(on_sqlite):
    on_sqlite.write(
        "shop/tests.py",
        f"""
        from django.test import TestCase
        from bothends.django.testing import Harness
        from shop.models import Effect

        class Tasks(TestCase):
            def test(self):
                with Harness() as harness:
                    exec({THREE!r})
                    harness.settle()
                assert [one.name for one in Effect.objects.order_by("id")] == ["high", "middle", "low"]
        """,
    )
    assert "Ran 1 test" in on_sqlite.manage("test", "shop")


def test_on_a_broker_of_an_operator_bands_need_the_option(on_sqlite):
    theirs = {"BOTHENDS_BROKER_URL": f"embedded:///{on_sqlite.folder}/theirs.db"}
    assert on_sqlite.python(THREE, **theirs).count("priority_ignored") == 1
    assert topics_of_calls(on_sqlite) == ["shop.tasks.default"] * 3
    assert "tasks-" not in on_sqlite.manage("bothends", "topics", "create", **theirs)
    made = on_sqlite.manage("bothends", "topics", "create", **theirs, OPTIONS=ON)
    assert [f"shop.tasks-{band}.default.bothends-manifests" in made for band in ("high", "low")] == [True, True]


def test_on_a_broker_that_only_a_flag_names_bands_need_the_option_too(on_sqlite):
    on_sqlite.start("bothends", "work", "--broker", f"embedded:///{on_sqlite.folder}/theirs.db")
    on_sqlite.until(lambda: workers(on_sqlite))
    assert on_sqlite.sql("select topics from bothends_consumers") == [('["shop.tasks.default"]',)]


def test_the_workers_record_decides_where_a_call_goes_and_not_the_settings_of_a_web_process(on_sqlite):
    theirs = {"BOTHENDS_BROKER_URL": f"embedded:///{on_sqlite.folder}/theirs.db", "BOTHENDS_GROUP_PREFIX": "eu-"}
    on_sqlite.manage("bothends", "topics", "create", **theirs)
    stop(start_worker(on_sqlite, **theirs))
    assert "priority_ignored" in on_sqlite.python(THREE)
    on_sqlite.manage("bothends", "topics", "create", **theirs, OPTIONS=ON)
    stop(start_worker(on_sqlite, **theirs, OPTIONS=ON))
    assert "priority_ignored" not in on_sqlite.python(THREE, **theirs)
    assert "priority_ignored" in on_sqlite.python(THREE, OPTIONS=OFF)
    middle = ["shop.tasks.default"] * 3
    assert topics_of_calls(on_sqlite) == [*middle, "shop.tasks-low.default", middle[0], "shop.tasks-high.default", *middle]


def test_health_tells_of_calls_in_bands_that_were_switched_off(on_sqlite):
    on_sqlite.python(THREE)
    on_sqlite.start("bothends", "relay")
    on_sqlite.until(lambda: consumer(on_sqlite)["lag"] == 3)
    without = start_worker(on_sqlite, OPTIONS=OFF)
    on_sqlite.until(lambda: effects(on_sqlite) == ["middle"])
    for options in (OFF, ON):
        assert "1 call waits in topic shop.tasks-high.default" in findings(on_sqlite, 1, OPTIONS=options)["band_unread"]
    stop(without)
    start_worker(on_sqlite)
    on_sqlite.until(lambda: len(effects(on_sqlite)) == 3 and consumer(on_sqlite)["lag"] == 0)
    assert findings(on_sqlite, 0) == {}


@pytest.mark.history
@pytest.mark.durable
def test_an_upgrade_from_a_release_without_priorities_raises_no_finding(project):
    earlier = {"PYTHONPATH": BY_VERSION["0.2.0"].environment()["PYTHONPATH"]}
    project.settings(SETTINGS)
    write_tasks(project, TASKS)
    project.manage("migrate", "--run-syncdb", **earlier)
    before = start_worker(project, "run", **earlier)
    project.python("from shop.tasks import note\nnote.enqueue('before')", **earlier)
    project.until(lambda: effects(project) == ["before"] and consumer(project, **earlier)["verified"])
    stop(before)

    project.migrate()
    assert "priority_ignored" in project.python(THREE)
    project.manage("bothends", "topics", "check")
    assert "does not exist" not in project.manage("check", "--deploy", "--database", "default")

    start_worker(project, "run")
    project.until(lambda: len(effects(project)) == 4)
    assert "priority_ignored" not in project.python(THREE)
    project.until(lambda: len(effects(project)) == 7)
    project.until(lambda: len(consumer(project)["verified"]) == 3)
    assert findings(project, 0) == {}


def test_a_handler_with_effects_gives_a_priority_also_before_it_has_a_transaction(project):
    prepared(project).write(
        "shop/handlers.py",
        """
        from bothends import Retry
        from bothends.django import service
        from shop.events import OrderPlaced
        from shop.tasks import note

        @service.consumer("calls", retry=Retry(attempts=1)).handle(OrderPlaced, effects=True)
        def calls(placed, ctx):
            urgent = note.using(priority=1)
            urgent.enqueue("before")
            with ctx.reading():
                urgent.enqueue("reading")
            ctx.begin()
            urgent.enqueue("after")""",
    )
    project.python("with transaction.atomic(): outbox.add(OrderPlaced('1'))")
    project.start("bothends", "run")
    project.until(lambda: len(effects(project)) == 3 or dead(project))
    assert dead(project) == []
    assert "priority_ignored" not in project.log()


@pytest.mark.needs("postgresql")
def test_health_is_red_when_a_call_of_a_lower_band_has_used_half_of_the_retention(on_postgresql):
    project = prepared(on_postgresql)
    project.python(THREE)
    project.start("bothends", "relay")
    project.until(lambda: consumer(project)["lag"] == 3)
    project.settings("import time; time.time = lambda now=time.time: now() + 86_400 * int(os.environ['DAYS'])")
    assert ["backlog_old" in findings(project, 1, DAYS=days) for days in "34"] == [False, True]
