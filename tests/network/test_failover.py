"""The standby takes over, and the connections to the old primary get no reset."""

import pytest

pytestmark = [pytest.mark.namespaces, pytest.mark.needs("postgresql"), pytest.mark.slow]


def test_events_flow_after_the_name_has_moved_during_a_handlers_transaction(deployment):
    deployment.add_standby()
    deployment.run("relay", "relay")
    worker = deployment.run("worker", "work")
    deployment.see_events_flow()
    deployment.place(held=True)
    deployment.holder()

    deployment.fail_over()
    deployment.let_go()

    deployment.see_events_flow()
    deployment.until(lambda: deployment.is_ready(worker))
    assert deployment.harm() == {}


@pytest.mark.needs("redis")
def test_events_flow_after_the_address_of_a_hung_primary_has_moved(deployment):
    """The hung primary has acknowledged the statements, so nothing is sent again that the new primary could reset."""
    deployment.use_broker("redis")
    deployment.add_standby()
    app, primary = deployment.run("app"), deployment.database.host
    deployment.see_events_flow()

    primary.hang()
    deployment.until(lambda: not deployment.is_ready(app))
    deployment.fail_over(same_address=True)

    deployment.see_events_flow()
    deployment.until(lambda: deployment.is_ready(app))
    assert deployment.harm() == {}
