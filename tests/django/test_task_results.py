"""Results of tasks, and the calls that are cancelled or unique."""

import json
import os
import signal
from textwrap import dedent

import pytest

from tests.django.task_projects import backend_with, dead, effects, write_tasks

TASKS = """
import os, time
from pathlib import Path

@task
def note(name):
    Effect.objects.create(name=name)
    return {"name": name, "pair": (1, 2)}

@task
def index(name):
    Effect.objects.create(name=f"{name} saw {Effect.objects.filter(name='changed').count()}")

@task(takes_context=True)
def flaky(context, until):
    if context.attempt < until and not Path("mended").exists():
        raise KeyError(context.attempt)
    return context.attempt

@task
def odd():
    Effect.objects.create(name="never")
    return object()

@task
def accents(count):
    return "é" * count

@task
def waits():
    Path("new").write_text(str(os.getpid()))
    Path("new").rename("began")
    while not Path("go on").exists():
        time.sleep(0.02)
"""
HEAD = """
import json
from datetime import timedelta
from django.core.management import call_command
from django.utils import timezone
from shop.tasks import *

backend = note.get_backend()
"""
SHOW = """
def shown(result):
    result.refresh()
    times = [result.enqueued_at, result.started_at, result.last_attempted_at, result.finished_at]
    assert [one for one in times if one] == sorted(one for one in times if one)
    return [result.status, result.attempts, [error.exception_class.__name__ for error in result.errors],
            result.return_value if result.status == "SUCCESSFUL" else None, sum(map(bool, times))]
"""
BLOCKED_WORKER = """select 1 from pg_stat_activity
    where datname = current_database() and wait_event = 'transactionid' and application_name = 'bothends handlers'"""


def prepare(project, options=""):
    project.settings(backend_with(f"{{'results': True, {options}}}"))
    project.settings(f"USE_TZ, TIME_ZONE = {project.vendor == 'postgresql'}, 'America/Lima'")
    write_tasks(project, TASKS)


def value(project, expression, before=""):
    return json.loads(project.python(f"{HEAD}{SHOW}{dedent(before)}\nprint(json.dumps({expression}))").splitlines()[-1])


def enqueued(project, calls):
    return value(project, f"[one.id for one in [{calls}]]", "call_command('migrate', run_syncdb=True, verbosity=0)")


def shown(project, ids):
    return value(project, f"[shown(backend.get_result(id)) for id in {ids!r}]")


def settled(project, count):
    project.until(lambda: project.sql(f"select count(*) from {project.table('inbox')} where state <> 'k'") == [(count,)])


@pytest.mark.slow
def test_a_result_follows_its_call_through_retries_death_and_an_operators_commands(project):
    prepare(project, "'retry': Retry(attempts=3, first_s=0)")
    ids = enqueued(project, "note.enqueue('a'), flaky.enqueue(3), flaky.enqueue(9), odd.enqueue()")
    assert shown(project, ids[:1]) == [["READY", 0, [], None, 1]]
    project.start("bothends", "run")
    settled(project, 4)
    assert shown(project, ids) == [
        ["SUCCESSFUL", 1, [], {"name": "a", "pair": [1, 2]}, 4],
        ["SUCCESSFUL", 3, ["KeyError"] * 2, 3, 4],
        ["FAILED", 3, ["KeyError"] * 3, None, 4],
        ["FAILED", 1, ["TypeError"], None, 4],
    ]
    assert effects(project) == ["a"]

    (project.folder / "mended").touch()
    project.manage(
        "bothends", "dead", "redrive", "--consumer", "shop.tasks.default", "--reason", "mended", "--wait", "--yes", status=1
    )
    assert shown(project, ids[2:]) == [["SUCCESSFUL", 4, ["KeyError"] * 3, 1, 4], ["FAILED", 2, ["TypeError"] * 2, None, 4]]


@pytest.mark.slow
@pytest.mark.parametrize("project", ["sqlite"], indirect=True)
def test_the_limit_of_a_result_counts_characters_and_not_their_escapes(project):
    prepare(project)
    ids = enqueued(project, "accents.enqueue(899_998), accents.enqueue(899_999)")
    project.start("bothends", "run")
    settled(project, 2)
    assert shown(project, ids) == [["SUCCESSFUL", 1, [], "é" * 899_998, 4], ["FAILED", 1, ["ValueError"], None, 4]]


def test_what_enqueue_returns_is_what_is_read_and_nothing_else_is_found(project):
    prepare(project)
    found = value(
        project,
        "[backend.get_result(result.id) == result, *map(refusal, [undone.id, gone, '', 'a\\0b', '\\ud800', 'x' * 10_000, 7])]",
        """
        call_command('migrate', verbosity=0)
        result = note.using(priority=5, run_after=timezone.now() + timedelta(days=1)).enqueue(name="a\\0\\u00e9")
        with transaction.atomic():
            undone = note.enqueue("rolled back")
            transaction.set_rollback(True)
        import shop.tasks
        gone = accents.enqueue(1).id
        del shop.tasks.accents

        def refusal(id):
            try:
                backend.get_result(id)
            except Exception as error:
                return type(error).__name__""",
    )
    assert found == [True] + ["TaskResultDoesNotExist"] * 7


@pytest.mark.slow
@pytest.mark.parametrize("atomic", [True, False])
def test_a_call_is_running_only_while_its_worker_lives(project, atomic):
    prepare(project, f"'atomic': {atomic}")
    ids = enqueued(project, "waits.enqueue()")
    project.start("bothends", "relay")
    supervisor = project.start("bothends", "work")
    project.until((project.folder / "began").exists)
    assert shown(project, ids) == [["RUNNING", 1, [], None, 3]]
    if project.vendor == "postgresql" or not atomic:  # else the task has SQLite's write lock
        assert value(project, f"backend.cancel({ids[0]!r})") is False
    os.kill(int((project.folder / "began").read_text()), signal.SIGKILL)
    supervisor.kill()
    project.until(lambda: shown(project, ids) == [["READY", 0, [], None, 1]])
    (project.folder / "go on").touch()
    project.start("bothends", "work")
    settled(project, 1)
    assert shown(project, ids) == [["SUCCESSFUL", 1, [], None, 4]]


@pytest.mark.slow
@pytest.mark.parametrize("atomic", [True, False])
def test_a_cancelled_call_does_not_run_also_if_it_waits_for_a_retry(project, atomic):
    prepare(project, f"'atomic': {atomic}, 'retry': Retry(first_s=300)")
    first, kept, failing = ids = enqueued(project, "note.enqueue('cancelled'), note.enqueue('kept'), flaky.enqueue(2)")
    undone = f"""
        with transaction.atomic():
            assert backend.cancel({kept!r})
            transaction.set_rollback(True)"""
    assert value(project, f"[backend.cancel({first!r}), backend.cancel({first!r})]", undone) == [True, False]
    project.start("bothends", "run")
    settled(project, 2)
    project.until(lambda: project.sql(f"select count(*) from {project.table('parked')}") == [(1,)])
    assert value(project, f"[shown(backend.get_result({failing!r})), *map(backend.cancel, {ids!r})]") == [
        ["READY", 1, ["KeyError"], None, 3],
        *(False, False, True),
    ]
    project.sql(f"update {project.table('blocked_keys')} set next_at = since")
    settled(project, 3)
    assert shown(project, [first, failing]) == [
        ["FAILED", 0, ["CancelledError"], None, 2],
        ["FAILED", 1, ["KeyError", "CancelledError"], None, 4],
    ]
    assert (effects(project), dead(project)) == (["kept"], [])


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_a_call_does_not_run_if_its_cancel_commits_after_a_worker_has_taken_it(on_postgresql):
    """The worker's first check takes no lock, and misses the open cancel. Only the one right before the run waits for it."""
    project = on_postgresql
    prepare(project)
    ids = enqueued(project, "note.enqueue('cancelled')")
    project.write(
        "shop/management/commands/cancels.py",
        f"""
        from django.core.management import BaseCommand
        from shop.tasks import *

        class Command(BaseCommand):
            @transaction.atomic
            def handle(self, **_):
                assert note.get_backend().cancel({ids[0]!r})
                waits.func()""",
    )
    project.start("cancels")
    project.until((project.folder / "began").exists)
    project.start("bothends", "run")
    project.until(lambda: project.sql(BLOCKED_WORKER) or effects(project))
    (project.folder / "go on").touch()
    settled(project, 1)
    assert (effects(project), dead(project)) == ([], [])
    assert shown(project, ids) == [["FAILED", 0, ["CancelledError"], None, 2]]


@pytest.mark.slow
def test_equal_calls_are_one_while_it_waits_and_would_be_in_time(project):
    prepare(project, "'tasks': {'shop.tasks.index': {'unique': True}}")
    ids = value(
        project,
        "ids",
        """
        from concurrent.futures import ThreadPoolExecutor
        call_command('migrate', run_syncdb=True, verbosity=0)
        def enqueue(task, name="a"):
            try:
                return task.enqueue(name).id
            finally:
                connection.close()
        tomorrow = index.using(run_after=timezone.now() + timedelta(days=1))
        ids = [enqueue(tomorrow), enqueue(index, "b"), *ThreadPoolExecutor(8).map(enqueue, [index] * 16), enqueue(tomorrow)]
        backend.cancel(ids[1])
        ids.append(enqueue(index, "b"))""",
    )
    assert [ids.index(id) for id in ids] == [0, 1, *[2] * 16, 0, 19]
    project.start("bothends", "run")
    settled(project, 3)
    assert value(project, "index.enqueue('a').id") not in ids
    settled(project, 4)
    assert effects(project) == ["a saw 0", "a saw 0", "b saw 0"]


@pytest.mark.slow
@pytest.mark.needs("postgresql")
def test_a_call_that_was_joined_waits_for_the_transaction_that_joined_it(on_postgresql):
    project = on_postgresql
    prepare(project, "'unique': True")
    ids = enqueued(project, "index.enqueue('a')")
    project.write(
        "shop/management/commands/joins.py",
        f"""
        from django.core.management import BaseCommand
        from shop.tasks import *

        class Command(BaseCommand):
            @transaction.atomic
            def handle(self, **_):
                Effect.objects.create(name="changed")
                assert index.enqueue("a").id == {ids[0]!r}
                waits.func()""",
    )
    project.start("joins")
    project.until((project.folder / "began").exists)
    project.start("bothends", "run")
    project.until(lambda: project.sql(BLOCKED_WORKER) or effects(project))
    (project.folder / "go on").touch()
    settled(project, 1)
    assert effects(project) == ["a saw 1", "changed"]


@pytest.mark.slow
def test_a_purge_keeps_results_for_their_time_and_calls_as_long_as_they_may_run(project):
    prepare(project, "'retry': Retry(attempts=1)")
    later = "note.using(run_after=timezone.now() + timedelta(days=300)).enqueue('later')"
    ids = enqueued(project, f"note.enqueue('new'), note.enqueue('old'), flaky.enqueue(2), odd.enqueue(), {later}")
    tasks = project.table("tasks")
    worker = project.start("bothends", "run")
    settled(project, 4)
    worker.terminate()
    worker.wait()
    project.sql(
        f"update {tasks} set state = 'open', outcome = null, check_at = due where id = '{ids[1]}'"
    )  # as an earlier release leaves it
    [(letter,)] = project.sql(f"select id from {project.table('dead_letters')} where reason = 'result'")
    project.manage("bothends", "dead", "discard", str(letter), "--reason", "no use", "--yes")

    def purged_after(days):
        project.sql(f"update {tasks} set check_at = check_at - {days * 86_400}, due = due - {days * 86_400}")
        project.manage("bothends", "purge", "--yes")
        return [dict(project.sql(f"select id, state from {tasks}")).get(id) for id in ids]

    assert purged_after(6) == ["ended", "ended", "open", "ended", "open"]
    project.sql(f"delete from {project.table('inbox')} where state = 'p'")
    assert [one[:4] for one in shown(project, ids[1:4])] == [
        ["SUCCESSFUL", 1, [], None],
        ["FAILED", 1, ["KeyError"], None],
        ["FAILED", 1, ["TypeError"], None],
    ]
    assert purged_after(380) == [None, None, "open", None, "open"]
    assert purged_after(20) == [None, None, "open", None, None]


@pytest.mark.slow
def test_a_discarded_call_runs_after_a_redrive_although_a_purge_has_ended_it(project):
    prepare(project, "'retry': Retry(attempts=1)")
    ids = enqueued(project, "flaky.enqueue(2), flaky.enqueue(3)")
    worker = project.start("bothends", "run")
    settled(project, 2)
    worker.terminate()
    worker.wait()
    project.manage("bothends", "dead", "discard", "1", "2", "--reason", "no use", "--yes")
    project.sql(f"update {project.table('tasks')} set check_at = due")
    project.manage("bothends", "purge", "--yes")
    project.manage("bothends", "dead", "redrive", "1", "2", "--reason", "of use after all", "--yes")
    assert value(project, f"[backend.get_result({ids[0]!r}).status, backend.cancel({ids[1]!r})]") == ["READY", True]
    (project.folder / "mended").touch()
    project.start("bothends", "run")
    settled(project, 2)
    assert [one[:4] for one in shown(project, ids)] == [
        ["SUCCESSFUL", 2, ["KeyError"], 1],
        ["FAILED", 1, ["KeyError", "CancelledError"], None],
    ]


@pytest.mark.slow
def test_a_handler_with_effects_enqueues_also_before_it_has_a_transaction(project):
    prepare(project, "'unique': True")
    project.write(
        "shop/handlers.py",
        """
        from bothends import Retry
        from bothends.django import service
        from shop.events import OrderPlaced
        from shop.tasks import note

        @service.consumer("calls", retry=Retry(attempts=1)).handle(OrderPlaced, effects=True)
        def calls(placed, ctx):
            note.enqueue(f"{placed.order} before")
            if placed.order != "plain":
                ctx.begin()
                note.enqueue(f"{placed.order} after")
            if placed.order == "failing":
                raise KeyError""",
    )
    project.migrate()
    project.python("with transaction.atomic(): outbox.add_many(map(OrderPlaced, ['plain', 'begun', 'failing']))")
    project.start("bothends", "run")
    project.until(lambda: len(effects(project)) + len(dead(project)) == 4 or len(dead(project)) > 1)
    assert dead(project) == [("handler_error", "KeyError")]
    ids = [id for (id,) in project.sql(f"select id from {project.table('tasks')}")]
    assert sorted(one[3]["name"] for one in shown(project, ids)) == ["begun after", "begun before", "plain before"]


@pytest.mark.slow
def test_a_task_that_the_function_of_once_enqueues_survives_a_retry(project):
    prepare(project, "'unique': True")
    project.write(
        "shop/handlers.py",
        """
        from concurrent.futures import ThreadPoolExecutor
        from contextvars import copy_context
        from bothends import Retry, Transient
        from bothends.django import service
        from shop.events import OrderPlaced
        from shop.tasks import note

        @service.consumer("calls", retry=Retry(first_s=0)).handle(OrderPlaced, effects=True)
        def calls(placed, ctx):
            id = ctx.once("label", lambda key: note.enqueue("inside").id, result=str)
            copied, pool = copy_context(), ThreadPoolExecutor(1)
            other = ctx.once("mail", lambda key: pool.submit(copied.run, note.enqueue, "inside too").result().id, result=str)
            if ctx.attempt == 1:
                raise Transient("a later step fails")
            ctx.begin()
            note.enqueue(f"{id} {other}")""",
    )
    project.migrate()
    project.python("with transaction.atomic(): outbox.add(OrderPlaced('o'))")
    project.start("bothends", "run")
    inside = {"inside", "inside too"}
    project.until(lambda: set(effects(project)) - inside)
    [ids] = set(effects(project)) - inside
    assert {(id,) for id in ids.split()} <= set(project.sql(f"select id from {project.table('tasks')}"))
    project.until(lambda: inside <= set(effects(project)))


@pytest.mark.slow
def test_a_failure_does_not_end_before_it_began_if_the_databases_clock_is_behind(on_sqlite):
    prepare(on_sqlite)
    ids = enqueued(on_sqlite, "odd.enqueue()")
    on_sqlite.start("bothends", "run")
    settled(on_sqlite, 1)
    on_sqlite.sql("update bothends_dead_letters set history = json_set(history, '$[0].at', '2020-01-01T00:00:00.000Z')")
    assert shown(on_sqlite, ids) == [["FAILED", 1, ["TypeError"], None, 4]]


@pytest.mark.slow
def test_no_run_begins_before_its_call_if_the_callers_clock_is_ahead(on_sqlite):
    prepare(on_sqlite)
    ids = enqueued(on_sqlite, "note.enqueue('a')")
    on_sqlite.sql("update bothends_tasks set call = json_set(call, '$.enqueued_at', '2090-01-01T00:00:00+00:00')")
    on_sqlite.start("bothends", "run")
    settled(on_sqlite, 1)
    assert shown(on_sqlite, ids) == [["SUCCESSFUL", 1, [], {"name": "a", "pair": [1, 2]}, 4]]


@pytest.mark.slow
def test_local_times_are_put_in_order_by_their_instants_when_summer_time_ends(on_sqlite):
    prepare(on_sqlite)
    on_sqlite.settings("TIME_ZONE = 'Europe/Berlin'")
    ids = enqueued(on_sqlite, "note.enqueue('a')")
    on_sqlite.start("bothends", "run")
    settled(on_sqlite, 1)
    on_sqlite.sql(
        "update bothends_tasks set call = json_set(call, '$.enqueued_at', '2025-10-26T00:00:00Z'), outcome = "
        "json_set(outcome, '$.run.began', '2025-10-26T00:50:00Z', '$.finished_at', '2025-10-26T01:10:00Z')"
    )
    assert value(on_sqlite, f"str(backend.get_result({ids[0]!r}).finished_at)") == "2025-10-26 02:10:00"


@pytest.mark.slow
def test_django_imports_the_class_of_an_error_that_is_stored_under_the_path_of_a_moved_module(project):
    prepare(project)
    before = """
        from bothends.django.task_results import errors_of
        [error] = errors_of([{"class": "bothends.system.interrupts.Interrupted", "error": "timed out"}])
    """
    assert value(project, "error.exception_class.__name__", before) == "Interrupted"
