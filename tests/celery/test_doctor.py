"""What ``doctor`` says about a Celery application's tasks, broker and result backend."""

import subprocess
from contextlib import closing, contextmanager

import pytest
from celery import Celery, Task

from bothends.celery.broker import CeleryBroker
from bothends.celery.risks import broker_risks, task_risks
from tests.brokers.test_redis import Server
from tests.celery.test_on_commit import LOCKING
from tests.ports import reserved_port
from tests.waiting import HANG_S, until


def application(**settings):
    app = Celery("shop", set_as_current=False, fixups=[])
    app.conf.update(settings)
    return app


def celery_risks(project, **options):
    return [risk for risk in project.json("doctor", **options)["risks"] if risk["where"].startswith("celery")]


@pytest.mark.slow
def test_doctor_imports_the_tasks_and_names_those_that_may_take_a_lock(on_redis):
    on_redis.tasks(LOCKING)
    on_redis.migrate()
    export, reindex = (risk for risk in celery_risks(on_redis, status=1) if risk["rule"] == "celery-task-lock")
    assert export["what"].startswith("shop.tasks.LockInDelay.delay runs for each call of shop.tasks.export. ")
    assert reindex["what"].startswith("shop.tasks.LockInApplyAsync.apply_async runs for each call of shop.tasks.reindex. ")


def test_a_base_class_of_many_tasks_is_one_warning():
    class Traced(Task):
        def apply_async(self, *args, **kwargs): ...

    def nothing(): ...

    app = application()
    for number in range(12):
        app.task(base=Traced, name=f"task{number:02}", shared=False)(nothing)
    [risk] = (risk for risk in task_risks(app) if "Traced" in risk.what)
    assert risk.level == "warning"
    assert "task08, task09 and 2 more" in risk.what


def test_tasks_that_cannot_be_imported_are_reported_as_unknown():
    [risk] = task_risks(application(imports=["no_such_tasks"]))
    assert (risk.level, risk.rule) == ("unknown", "celery-task-lock")
    assert "no_such_tasks" in risk.what


@pytest.mark.parametrize("scheme", ["amqp", "amqps", "pyamqp", "redis", "rediss", "sentinel", "filesystem"])
def test_only_redis_and_rabbitmq_are_supported(scheme):
    app = application(broker_url=f"{scheme}://127.0.0.1")
    rules = [risk.rule for risk in broker_risks(app.connection_for_write())]
    assert rules == (["celery-unsupported-broker"] if scheme == "filesystem" else [])


def test_a_broker_url_that_kombu_cannot_use_is_an_error_without_its_password():
    broker = CeleryBroker(application(broker_url="redsi://:hidden@127.0.0.1"), None)
    [risk] = broker.risks()
    assert (risk.level, risk.rule) == ("error", "celery-broker")
    assert "hidden" not in f"{broker.masked_url()} {risk}"


@pytest.mark.parametrize(
    "backend",
    [
        "sentinel://127.0.0.1:1;sentinel://127.0.0.1:2",
        "cache+memcached://127.0.0.1:1;127.0.0.1:2/",
        "mongodb://127.0.0.1:1,127.0.0.1:2/results",
    ],
)
def test_a_result_backend_may_have_several_hosts(backend):
    with reserved_port() as port:
        risks = CeleryBroker(application(broker_url=f"amqp://127.0.0.1:{port}", result_backend=backend), None).risks()
    assert [risk.rule for risk in risks] == ["celery-broker"]


@contextmanager
def sentinel_of(master, folder):
    """Yields the port of a Sentinel that knows ``master`` as ``main``."""
    settings, log = folder / "sentinel.conf", folder / "sentinel.log"
    with reserved_port() as port, log.open("w") as output:
        settings.write_text(f"port {port}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {master.port} 1\n")
        process = subprocess.Popen(["redis-server", settings, "--sentinel"], cwd=folder, stdout=output)
        try:
            until(lambda: "+monitor" in log.read_text(), said=log.read_text)
            yield port
        finally:
            process.kill()
            process.wait(HANG_S)


@pytest.mark.slow
def test_calls_reach_a_redis_behind_sentinels_and_doctor_checks_it(on_redis, tmp_path):
    project = on_redis
    with (
        reserved_port() as port,
        reserved_port() as down,
        closing(Server(tmp_path, port)) as master,
        sentinel_of(master, tmp_path) as up,
    ):
        project.settings(f"""
            CELERY_BROKER_URL = CELERY_RESULT_BACKEND = "sentinel://127.0.0.1:{down};sentinel://127.0.0.1:{up}"
            CELERY_BROKER_TRANSPORT_OPTIONS = CELERY_RESULT_BACKEND_TRANSPORT_OPTIONS = {{"master_name": "main"}}
        """)
        project.migrate()
        project.relay()
        project.script("with transaction.atomic(): note.delay('sent')")
        project.until(lambda: master.client.llen(project.queue("default")) == 1)
        assert [risk["rule"] for risk in celery_risks(project, status=1)] == ["fsync"]
