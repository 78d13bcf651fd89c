"""Celery calls pass through the outbox, and a task with ``inbox=True`` runs them, while a server goes silent."""

import pytest

pytestmark = [pytest.mark.namespaces, pytest.mark.needs("postgresql"), pytest.mark.slow]


def start_celery(deployment):
    deployment.start(deployment.host("celery"), "celery", "--app=tests.network.tasks", "worker", "--concurrency=2")
    deployment.start_caller(deployment.host("caller"), "celery")
    see_calls_run(deployment)


def see_calls_run(deployment):
    for _ in range(20):
        deployment.call()
    deployment.until(lambda: not deployment.waiting())


@pytest.mark.needs("redis")
def test_each_call_takes_effect_once_across_a_failover(deployment):
    deployment.use_celery("redis")
    deployment.add_standby()
    deployment.run("app")
    start_celery(deployment)
    deployment.call(held=True)
    deployment.holder()

    deployment.fail_over()
    deployment.let_go()

    see_calls_run(deployment)
    assert deployment.harm() == {}


@pytest.mark.needs("amqp")
def test_calls_wait_and_events_flow_while_the_relay_has_no_route_to_celerys_broker(deployment):
    broker = deployment.use_celery("rabbitmq")
    app = deployment.run("app")
    start_celery(deployment)

    deployment.network.lose_route(app, broker)
    deployment.call()
    deployment.until(lambda: deployment.database.rows("select 1 from bothends.celery_calls where state = 'held'"))
    deployment.see_effects_on(app)

    deployment.network.restore_route(app, broker)
    see_calls_run(deployment)
    assert deployment.harm() == {}
