"""Storing a call does not use the result backend, and its result arrives all the same."""

import pytest

pytestmark = pytest.mark.slow

OFFLINE = """
import contextlib, gc, socket
from unittest import mock

@contextlib.contextmanager
def offline():
    '''Fails if the block uses a broker or a result backend. It counts, since Python ignores errors in ``__del__``.'''
    used = []

    def refuse(*arguments):
        used.append(arguments)
        raise SystemExit("the call went to the network")

    with mock.patch("amqp.Connection.connect", refuse), mock.patch("amqp.abstract_channel.AbstractChannel.send_method", refuse):
        with mock.patch("redis.ConnectionPool.get_connection", refuse), mock.patch.object(socket.socket, "sendall", refuse):
            yield
            gc.collect()
    assert not used, used
"""


def test_calls_are_stored_without_redis_and_their_results_arrive(on_redis):
    project = on_redis
    project.store_results(project.broker)
    project.write("offline.py", OFFLINE)
    project.migrate()
    project.relay()
    project.worker()
    project.script("""
        from offline import offline

        for _ in range(2):  # the second time, the backend has a connection for subscriptions
            with offline(), transaction.atomic():
                note.delay("its result is discarded")
                note.apply_async(["its result is ignored"], ignore_result=True)
                results = [note.delay("a"), app.send_task(note.name, ["b"]), (note.si("c") | note.si("d"))()]
                groups = [(note.si("e") | group(note.si("f"), note.si("g")))(), group(note.si("h"), note.si("i"))()]
            assert [result.get() for result in results + groups] == [1, 1, 1, [1, 1], [1, 1]]
            del results, groups
            import gc; gc.collect()
    """)


def test_a_callback_gets_a_result_that_arrived_before_anybody_waited(on_redis):
    on_redis.store_results(on_redis.broker)
    on_redis.migrate()
    on_redis.script("""
        seen = []
        result = note.delay("a")
        app.backend.mark_as_done(result.id, 42)
        result.then(lambda done: seen.append(done.result))
        app.backend.result_consumer.drain_events(timeout=0.01)
        assert seen == [42], seen
    """)


def test_the_reply_queue_of_rpc_is_declared_by_whoever_publishes_the_call(project):
    project.settings('CELERY_RESULT_BACKEND, CELERY_RESULT_EXPIRES = "rpc://", 600')
    project.write("offline.py", OFFLINE)
    project.tasks("""
        from celery.signals import task_postrun

        @task_postrun.connect
        def after_the_reply(args, **_):
            effect(f"replied {args[0]}")
    """)
    project.migrate()
    project.relay()
    project.worker()
    project.script("""
        from concurrent.futures import ThreadPoolExecutor
        from offline import offline

        def wait_after_the_reply(name, result):
            while not Effect.objects.filter(name=f"replied {name}").exists():
                time.sleep(0.02)
            return result.get()

        with offline(), transaction.atomic():
            stored, both = note.delay("stored"), group(note.si("a"), note.si("b"))()
        assert (wait_after_the_reply("stored", stored), both.get()) == (1, [1, 1])
        with ThreadPoolExecutor() as thread:  # each thread has its own reply queue
            direct = thread.submit(lambda: wait_after_the_reply("direct", note.apply_async(["direct"], outbox=False)))
        assert direct.result() == 1
    """)


def test_a_wait_with_a_timeout_times_out_inside_the_transaction_of_its_call(on_redis):
    on_redis.store_results(on_redis.broker)
    on_redis.migrate()
    output = on_redis.script("""
        import pytest
        from celery.exceptions import TimeoutError
        from bothends import EffectNotAllowed

        with transaction.atomic():
            one, both = note.delay("a"), group(note.si("b"), note.si("c"))()
            for wait in (lambda: one.get(timeout=0.01), lambda: one.get(timeout=0), lambda: both.get(0.01)):
                with pytest.raises(TimeoutError):
                    wait()
            for wait in (one.get, both.join, both.iter_native):
                with pytest.raises(EffectNotAllowed):
                    wait()
            assert note.apply_async(["d"], ignore_result=True).get() is None
    """)
    assert (on_redis.stored(), output.count("result_before_commit")) == (["note"] * 4, 1)
