"""One of two application hosts vanishes, or loses its route to the database, while its handler is in a transaction."""

import pytest

pytestmark = [pytest.mark.namespaces, pytest.mark.needs("postgresql"), pytest.mark.slow]


def test_the_work_of_a_vanished_host_moves_and_the_server_ends_its_sessions(deployment):
    hosts = deployment.run("first"), deployment.run("second")
    deployment.see_effects_on(*hosts)
    deployment.place(held=True)
    gone = deployment.holder()

    def sessions():
        return deployment.database.rows("select application_name from pg_stat_activity where client_addr = %s", gone.address)

    assert sessions()
    deployment.network.vanish(gone)
    deployment.let_go()

    deployment.see_events_flow()
    deployment.until(lambda: not sessions())
    assert deployment.harm() == {}


@pytest.mark.needs("redis")
def test_a_host_that_had_lost_the_database_repeats_nothing_and_works_again(deployment):
    deployment.use_broker("redis")
    hosts = deployment.run("first"), deployment.run("second")
    deployment.see_effects_on(*hosts)
    deployment.place(held=True)
    cut_off = deployment.holder()
    [other] = {*hosts} - {cut_off}

    deployment.network.lose_route(cut_off, deployment.database.host)
    deployment.let_go()
    deployment.see_events_flow()
    deployment.until(lambda: not deployment.is_ready(cut_off))

    deployment.network.restore_route(cut_off, deployment.database.host)
    deployment.see_effects_on(cut_off)
    other.kill_programs()
    deployment.see_events_flow()
    assert deployment.harm() == {}
