"""A caller waits in ``ask`` while the database fails over."""

import pytest

pytestmark = [pytest.mark.namespaces, pytest.mark.needs("postgresql"), pytest.mark.slow]


def test_a_waiting_ask_gets_its_reply_after_a_failover(deployment):
    deployment.add_standby()
    deployment.run("app")
    deployment.start_caller(deployment.host("caller"), "ask")
    deployment.call(held=True)
    deployment.holder()

    deployment.fail_over()
    deployment.let_go()

    last = deployment.call()
    deployment.until(lambda: deployment.has_returned(last))
    assert deployment.harm() == {}
