"""Where a call goes. No relay runs here, so a call is either in the outbox or at the broker."""

import pytest

from tests.celery.project import first_argument


def sent_directly(project):
    return list(map(first_argument, project.take("default")))


@pytest.mark.slow
def test_calls_commit_and_roll_back_with_the_transaction(on_each_database):
    project = on_each_database
    project.store_results(project.broker)
    project.migrate()
    project.script("""
        import asyncio, pickle
        from celery.result import AsyncResult
        from django.core import mail

        pickle.dumps(app)
        mail.get_connection("django.core.mail.backends.locmem.EmailBackend")  # this is no sign of a test run
        with transaction.atomic():
            note.delay("rolled back")
            chain(note.si("a"), note.si("b"))()
            note.delay_on_commit("rolled back")
            transaction.set_rollback(True)
            note.delay_on_commit("dropped, as Django drops its callback")
        with transaction.atomic():
            assert isinstance(note.delay("kept"), AsyncResult)
            with transaction.atomic():
                note.delay("in a savepoint")
                transaction.set_rollback(True)
            app.send_task("other.service.task", ["kept"])
            chord([note.si("a"), note.si("b")], total.s("sum"))()
            assert note.delay_on_commit("kept") is None
            note.apply_async_on_commit(["kept"], countdown=5)
        note.delay("in no transaction")

        async def view():
            note.delay("from an async view")
        asyncio.run(view())
    """)
    assert project.stored() == ["note", "task", "note", "note", "note", "note", "note", "note"]
    assert sent_directly(project) == []


@pytest.mark.slow
def test_a_connection_that_kombu_has_opened_is_still_the_applications(on_rabbitmq):
    on_rabbitmq.migrate()
    program = 'note.apply_async(["direct"], outbox=False); note.delay("stored")'
    on_rabbitmq.script(program, BROKER=on_rabbitmq.broker.replace("127.0.0.1", "localhost"))
    assert (sent_directly(on_rabbitmq), on_rabbitmq.stored()) == (["direct"], ["note"])


def test_delay_on_commit_survives_a_kill_right_after_the_commit(on_redis):
    on_redis.migrate()
    program = """
        with transaction.atomic():
            transaction.on_commit(die)
            note.delay_on_commit("kept")
    """
    on_redis.script(program, status=-9)
    assert on_redis.stored() == ["note"]


@pytest.mark.slow
def test_calls_that_bypass_the_outbox(on_redis):
    project = on_redis
    project.tasks("@shared_task\ndef report(text): ...")
    project.settings('CELERY_TASK_ROUTES = {"shop.tasks.report": {"outbox": False}}')
    project.migrate()
    project.script("""
        with transaction.atomic():
            note.apply_async(["by its option"], outbox=False)
            report.delay("by its route")
            report.delay_on_commit("rolled back")
            with app.connection_for_write("memory://") as elsewhere:
                note.apply_async(["to another broker"], connection=elsewhere)
            transaction.set_rollback(True)
        with transaction.atomic():
            report.delay_on_commit("after the commit")
            note.apply_async(["before it"], outbox=False)
    """)
    assert sent_directly(project) == ["by its option", "by its route", "before it", "after the commit"]
    assert project.stored() == []


@pytest.mark.slow
def test_waiting_for_a_call_of_the_open_transaction_raises(on_redis):
    project = on_redis
    project.store_results(project.broker)
    project.migrate()
    project.script("""
        import pytest
        from celery.exceptions import TimeoutError
        from celery.result import AsyncResult, ResultSet
        from bothends import EffectNotAllowed

        with transaction.atomic():
            earlier = note.delay("committed")
        with transaction.atomic():
            results = [note.delay("a"), (note.si("b") | note.si("c"))(), group(note.si("d"))()]
            results.append(chord([note.si("e"), note.si("f")], total.s("sum"))())
            results += [AsyncResult(results[0].id), ResultSet(results[:1]), note.delay("x" * 1_000_000)]
            for result in results:
                with pytest.raises(EffectNotAllowed, match="would never arrive"):
                    result.get()
            with pytest.raises(TimeoutError):
                earlier.get(timeout=0.01)
        with pytest.raises(TimeoutError):
            results[0].get(timeout=0.01)
    """)


@pytest.mark.slow
def test_a_call_in_a_doomed_transaction_raises(on_redis):
    on_redis.migrate()
    on_redis.script("""
        import pytest
        from django.db import IntegrityError
        from bothends import NoTransaction

        with transaction.atomic():
            with pytest.raises(IntegrityError):
                effect(None)
            with pytest.raises(NoTransaction, match="outbox=False"):
                note.delay("never")
            note.apply_async(["the report"], outbox=False)
    """)
    assert (on_redis.stored(), sent_directly(on_redis)) == ([], ["the report"])


@pytest.mark.slow
def test_a_call_that_is_too_large_is_sent_after_the_commit(on_redis):
    on_redis.migrate()
    output = on_redis.script("""
        with transaction.atomic():
            note.delay("r" * 1_000_000)
            transaction.set_rollback(True)
        with transaction.atomic():
            note.delay("k" * 1_000_000)
        note.delay("a" * 1_000_000)
    """)
    assert [text[0] for text in sent_directly(on_redis)] == ["k", "a"]
    assert (on_redis.stored(), output.count("call_too_large")) == ([], 1)


@pytest.mark.slow
def test_calls_under_other_aliases_follow_their_transaction(on_redis):
    project = on_redis
    project.settings("""
        DATABASES["same"] = dict(DATABASES["default"])
        DATABASES["other"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "other.db"}
    """)
    project.migrate()
    output = project.script("""
        for alias in ("same", "other"):
            with transaction.atomic(using=alias):
                note.delay("rolled back")
                transaction.set_rollback(True, using=alias)
            with transaction.atomic(using=alias):
                app.send_task(alias)
    """)
    assert project.stored() == ["same", "other"]
    assert ["task=shop.tasks.note" in line or "task=other" in line for line in output.splitlines()] == [True, True]
    assert output.count("call_in_other_database") == 2


@pytest.mark.slow
def test_delay_on_commit_follows_the_default_database_as_in_celery(on_redis):
    on_redis.migrate()
    on_redis.settings("""
        BOTHENDS["DATABASE"], DATABASES["box"] = "box", DATABASES["default"]
        DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "other.db"}
    """)
    on_redis.script("""
        with transaction.atomic():
            with transaction.atomic(using="box"):
                note.delay_on_commit("rolled back")
            transaction.set_rollback(True)
    """)
    assert on_redis.stored() == []


@pytest.mark.slow
def test_a_call_outside_a_transaction_needs_neither_djangos_connection_nor_the_database(on_redis, proxy_before):
    project = on_redis
    proxy, _ = proxy_before(project.url)
    project.migrate()
    project.script("""
        def refuse(*_):
            raise RuntimeError("this request must not use the writer")
        with connection.execute_wrapper(refuse):
            note.delay("stored")
    """)
    project.settings(f'DATABASES["default"]["PORT"] = {proxy.addresses["server"].port}')
    proxy.cut("server")
    assert "call_not_stored" in project.script('note.delay("sent")')
    assert (project.stored(), sent_directly(project)) == (["note"], ["sent"])


@pytest.mark.slow
def test_eager_mode_and_the_projects_own_tests_work_as_before(on_redis):
    project = on_redis
    project.tasks("once = shared_task(inbox=True, name='once')(effect)")
    project.write(
        "shop/tests.py",
        """
        from django.test import SimpleTestCase, TestCase
        from shop.tasks import *

        class WithoutDatabase(SimpleTestCase):
            def test_a_call_reaches_the_broker(self):
                note.delay("from a test")

        class Eager(TestCase):
            def test_delay_on_commit_is_a_callback(self):
                app.conf.task_always_eager = True
                self.addCleanup(setattr, app.conf, "task_always_eager", False)
                with self.captureOnCommitCallbacks(execute=True) as callbacks, transaction.atomic():
                    note.delay_on_commit("later")
                    once.delay("now")
                    once.delay_on_commit("later")
                    self.assertEqual(Effect.objects.count(), 1)
                self.assertEqual((len(callbacks), Effect.objects.count()), (2, 3))
        """,
    )
    project.settings('DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}')
    project.settings('DATABASES["default"]["OPTIONS"] = {"transaction_mode": "IMMEDIATE"}')
    assert "Ran 2 tests" in project.manage("test", "shop")
    assert sent_directly(project) == ["from a test"]


@pytest.mark.slow
def test_a_wrong_setting_is_explained(on_redis):
    on_redis.settings('BOTHENDS["CELERY"] = "shop.celery.app"')
    assert "give the dotted path of the Celery application" in on_redis.manage("check", status=1)
    on_redis.settings('BOTHENDS["CELERY"] = "shop.celery_app"')
    assert "Celery application" in on_redis.manage("check", status=1)


@pytest.mark.slow
def test_the_handler_of_a_replayable_consumer_cannot_call_a_task(on_redis):
    on_redis.migrate()
    on_redis.script("""
        from dataclasses import make_dataclass
        from bothends import Retry, Service, event
        from bothends.testing import Harness

        Placed = event("order.placed", key="order")(make_dataclass("Placed", [("order", str)]))
        reports = Service("reports")

        @reports.consumer("totals", replayable=True, retry=Retry(attempts=1)).handle(Placed)
        def count(placed):
            note.apply_async([placed.order], outbox=False)

        with Harness(reports) as harness:
            db = harness.connection()
            db.execute("begin")
            reports.outbox.add(db, Placed("1"))
            db.execute("commit")
            harness.settle()
            [letter] = harness.dead
        assert "cannot call Celery tasks" in letter.error, letter.error
    """)
    assert sent_directly(on_redis) == []
