"""Calls that are made after the commit: in an ``on_commit`` callback, or by a task that takes a lock."""

import re

import pytest

pytestmark = pytest.mark.slow

LOCKING = """
from celery.contrib.django.task import DjangoTask

locks = []

class LockInApplyAsync:
    def apply_async(self, args=None, kwargs=None, **options):
        if args[0] not in locks:
            locks.append(args[0])
            return super().apply_async(args, kwargs, **options)

class Single(LockInApplyAsync, DjangoTask): ...

class LockInDelay(DjangoTask):
    def delay(self, key):
        locks.append(key)
        return super().delay(key)

@shared_task(base=Single, inbox=True)
def reindex(key): ...

@shared_task(base=LockInDelay)
def export(key): ...
"""


def warned_lines(project, output):
    """Returns the source line that each ``call_after_commit`` warning names."""
    places = re.findall(r"call_after_commit.*?place=\"?([^:]+):(\d+)", output)
    assert len(places) == output.count("call_after_commit"), output
    return [(project.folder / file).read_text().splitlines()[int(line) - 1].strip() for file, line in places]


def test_a_task_that_takes_a_lock_is_called_only_after_the_commit(on_redis):
    on_redis.tasks(LOCKING)
    on_redis.migrate()
    output = on_redis.script("""
        from celery import Task

        plain = Task.apply_async
        Task.apply_async = lambda *args, **kwargs: plain(*args, **kwargs)  # as monitoring libraries do
        for is_rolled_back in (True, False):
            with transaction.atomic():
                reindex.delay_on_commit("a")
                reindex.apply_async_on_commit(["b"])
                export.delay_on_commit("c")
                note.delay_on_commit("joins the transaction")
                assert locks == []
                transaction.set_rollback(is_rolled_back)
        assert locks == ["a", "b", "c"]
    """)
    assert on_redis.stored() == ["note", "reindex", "reindex", "export"]
    calls = ['reindex.delay_on_commit("a")', 'reindex.apply_async_on_commit(["b"])', 'export.delay_on_commit("c")']
    assert warned_lines(on_redis, output) == calls
    assert output.count("change nothing if shop.tasks.LockIn") == 3


def test_each_line_that_registers_a_callback_with_a_call_is_named_once(on_redis):
    on_redis.migrate()
    output = on_redis.script("""
        from functools import partial

        def notify():
            with transaction.atomic():
                transaction.on_commit(partial(note.delay, "nested"))
            note.delay("from a function")

        for _ in range(3):
            with transaction.atomic():
                transaction.on_commit(lambda: note.delay("a"))
                with transaction.atomic():
                    transaction.on_commit(partial(note.delay, "rolled back"))
                    transaction.set_rollback(True)
                connection.on_commit(func=partial(note.delay, "b"), robust=True)
                transaction.on_commit(notify)
                assert connection.run_on_commit[-1] == (set(), notify, False)
        transaction.on_commit(partial(note.delay, "in no transaction"))
    """)
    assert warned_lines(on_redis, output) == [
        'transaction.on_commit(lambda: note.delay("a"))',
        'connection.on_commit(func=partial(note.delay, "b"), robust=True)',
        'transaction.on_commit(partial(note.delay, "nested"))',
        "transaction.on_commit(notify)",
    ]
    assert len(on_redis.stored()) == 13
