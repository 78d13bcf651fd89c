"""What happens to the other calls of a batch when the broker does not accept one of them."""

from contextlib import closing

import pytest
import redis

from tests.brokers.test_redis import Server
from tests.celery.project import CeleryProject, first_argument
from tests.celery.test_refusals import QUICK
from tests.ports import reserved_port

pytestmark = pytest.mark.slow


def test_the_neighbours_of_an_invalid_call_run_once(on_rabbitmq):
    project = on_rabbitmq
    project.settings(QUICK)
    project.migrate()
    project.script("""
        for number in range(5):
            note.delay(str(number))
        note.apply_async(["never expires"], expires=20 * 365 * 86_400)
    """)
    project.relay()
    project.until(lambda: project.calls() == ["sent"] * 5 + ["dead"])
    project.script("note.delay('last')")
    project.worker("--concurrency", "1")
    project.until(lambda: "last" in project.effects())
    assert project.effects() == ["0", "1", "2", "3", "4", "last"]


def test_calls_that_redis_answers_with_an_error_hold_up_no_other(on_redis):
    project = on_redis
    project.migrate()
    with redis.Redis.from_url(project.broker) as server:
        server.set(f"{project.prefix}:{project.queue('full')}", "the key of another program")
    project.script(f"""
        with transaction.atomic():
            for number in range(20):
                note.apply_async([number], queue={project.queue("full")!r})
            note.delay("other")
    """)
    project.relay()
    project.until(lambda: project.calls() == ["held"] * 20 + ["sent"])
    assert project.calls("attempts")[-1] == 0
    assert all("WRONGTYPE" in note for note in project.calls("note")[:-1])
    with redis.Redis.from_url(project.broker) as server:
        server.delete(f"{project.prefix}:{project.queue('full')}")


@pytest.mark.needs("redis")
def test_calls_wait_for_a_full_redis_and_name_the_cause(tmp_path):
    with (
        reserved_port() as port,
        closing(Server(tmp_path, port, "--maxmemory", "1")) as server,
        closing(CeleryProject(tmp_path, None, server.url)) as project,
    ):
        project.migrate()
        project.script("for number in range(20): note.delay(number)")
        project.relay()
        project.until(lambda: project.calls() == ["held"] * 20)
        notes = project.calls("note")
        server.client.config_set("maxmemory", 0)
        assert all("maxmemory" in note for note in notes)
        project.until(lambda: project.calls() == ["sent"] * 20)
        assert sorted(map(first_argument, project.take("default"))) == list(range(20))


def test_a_relay_leases_large_calls_in_small_batches(on_each_database):
    project = on_each_database
    project.migrate()
    project.script("for number in range(25): note.apply_async(['x' * 850_000], countdown=3600)")
    relay = project.relay()
    project.until(lambda: len(project.calls()) == 25)
    project.kill(relay)
    project.sql(f"update {project.table('celery_calls')} set deadline = changed_at")
    printed = project.script("""
        from bothends.stores.celery_calls import sending
        database = app.bothends_sender.database
        print([len(database.transact(lambda: sending.lease(database.store, "waiting", 200, 3600))) for _ in range(4)])
    """)
    assert printed.splitlines()[-1] == "[10, 10, 5, 0]"
