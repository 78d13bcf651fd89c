"""Unique calls in transactions that overlap."""

import pytest

from tests.django.task_projects import backend_with, write_tasks

pytestmark = pytest.mark.slow


@pytest.mark.needs("postgresql")
def test_no_transaction_waits_for_another_and_several_join_one_call(on_postgresql):
    on_postgresql.settings(backend_with("{'results': True, 'unique': True}"))
    write_tasks(on_postgresql, "@task\ndef index(name): ...")
    on_postgresql.migrate()
    said = on_postgresql.python("""
        from concurrent.futures import ThreadPoolExecutor
        from shop.tasks import index

        def beside(function):
            def run():
                connection.cursor().execute("set lock_timeout = 1")
                try:
                    return function()
                finally:
                    connection.close()
            with ThreadPoolExecutor(1) as other:
                return other.submit(run).result()

        def both():
            return [index.enqueue("new").id, index.enqueue("waits").id]

        waiting = index.enqueue("waits").id
        with transaction.atomic():
            ids = [waiting, *both(), *beside(transaction.atomic(both)), *beside(both)]
        print(*map(ids.index, ids))""")
    assert said == "0 1 0 3 0 3 0\n"
