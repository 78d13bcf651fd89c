"""Tests that ``async def`` tasks do not harm each other, although those of a queue share an event loop."""

import pytest

from tests.django.task_projects import backend_with, dead, effects, write_tasks

pytestmark = pytest.mark.slow

TASKS = """
import asyncio, contextvars, threading

current, client, started = threading.local(), {}, []
blocking, released = threading.Event(), threading.Event()

async def record(name):
    await Effect.objects.acreate(name=name)

async def use_client():
    answer = client.setdefault("loop", asyncio.get_running_loop()).create_future()
    asyncio.get_running_loop().call_soon(answer.set_result, None)
    await answer

@task(takes_context=True)
async def fans_out(context, fails):
    if context.attempt == 1:
        started.append(asyncio.create_task(asyncio.Event().wait()))
        if fails:
            started.append(asyncio.create_task(asyncio.Event().wait(), context=contextvars.Context()))
            raise ValueError("once")
        await fans_out.aenqueue(True)
    else:
        await record(f"ended: {[child.done() for child in started]}")

@task
async def opens_client():
    started.append(await asyncio.create_subprocess_exec("cat", stdin=asyncio.subprocess.PIPE))
    await exports.aenqueue()

@task
async def exports():
    if len(started) == 1:
        started.append(await asyncio.create_subprocess_exec("cat", stdin=asyncio.subprocess.PIPE))
    await started[1].wait()
    await record(f"statuses: {[program.returncode for program in started]}")

@task
async def invoice():
    current.tenant = "acme"
    await use_client()
    await report.using(queue_name="reports").aenqueue()

@task
async def report():
    await record(getattr(current, "tenant", "no tenant"))
    await use_client()

@task
async def begins_before():
    await blocks.aenqueue()
    await asyncio.to_thread(blocking.wait)
    await record("before")

@task
async def blocks():
    asyncio.get_running_loop().run_in_executor(None, begins_after.enqueue)
    blocking.set()
    released.wait()

@task
async def begins_after():
    await record("after")
    await outlasts.aenqueue()

@task
def outlasts():
    # Its timeout shows that the loop has been blocked for longer than the timeout of ``begins_before``.
    try:
        while not released.wait(0.02):
            pass
    finally:
        released.set()
"""


def start(project, options, call):
    project.settings(f"{backend_with(options)}; TASKS['default']['QUEUES'] = ['default', 'reports']")
    write_tasks(project, TASKS)
    project.python(f"""
        from django.core.management import call_command
        from shop.tasks import *
        call_command("migrate", run_syncdb=True, verbosity=0)
        {call}""")
    project.start("bothends", "run")


def test_only_a_failed_call_has_its_asyncio_tasks_cancelled(project):
    start(project, "{'retry': Retry(first_s=0)}", "fans_out.enqueue(False)")
    project.until(lambda: effects(project))
    assert effects(project) == ["ended: [False, True, False]"]
    project.until(lambda: "asyncio_tasks_cancelled" in project.log())


def test_only_a_timed_out_call_has_its_programs_killed(project):
    options = "{'retry': Retry(first_s=0), 'tasks': {'shop.tasks.exports': {'timeout_s': 2, 'atomic': False}}}"
    start(project, options, "opens_client.enqueue()")
    project.until(lambda: effects(project) or dead(project))
    assert effects(project)[:1] == ["statuses: [None, -9]"]


def test_queues_share_neither_thread_local_state_nor_a_client(project):
    start(project, "{'retry': Retry(attempts=1)}", "invoice.enqueue()")
    project.until(lambda: effects(project))
    assert effects(project) == ["no tenant"]
    project.until(lambda: dead(project))
    assert "create a client for each queue" in dead(project)[0][1]


def test_a_task_that_blocks_the_loop_does_not_make_other_tasks_time_out(on_postgresql):
    project = on_postgresql
    options = """{'retry': Retry(attempts=1),
        'tasks': {'shop.*': {'timeout_s': 3, 'atomic': False}, 'shop.tasks.blocks': {'timeout_s': 600}}}"""
    start(project, options, "begins_before.enqueue()")
    project.until(lambda: dead(project))
    assert "after" in effects(project)
    project.until(lambda: "before" in effects(project) or len(dead(project)) > 1)
    assert len(dead(project)) == 1
