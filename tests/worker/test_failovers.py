"""A standby takes over from the consumer's database, and lacks its latest effects. Servers and processes are real."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition
from bothends.stores.inbox_types import Lease
from bothends.stores.rows import OrderingKey
from bothends.testing.conformance.members import publish
from bothends.worker.in_flight import InFlight
from tests.acceptance.servers import Server, servers
from tests.brokers.test_postgresql_conformance import sql
from tests.brokers.test_postgresql_trouble import SHOP
from tests.conftest import fresh_database
from tests.stores.conftest import prepared
from tests.waiting import until


def _events(first, end):
    headers = [("ce_specversion", b"1.0"), ("ce_source", b"shop"), ("ce_type", b"placed")]
    return [Outgoing("t", b"key", b"{}", [*headers, ("ce_id", b"%d" % n)]) for n in range(first, end)]


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("waiting", [0, 5])
def test_the_lost_effects_come_again_before_later_ones_of_their_key(postgresql_url, tmp_path, waiting):
    """The worker's role may not ask for the timeline, as on some managed servers. ``waiting`` events come in the outage."""
    (tmp_path / "shop.py").write_text(SHOP)
    with servers() as folder, ExitStack() as stack:
        broker_url = stack.enter_context(fresh_database(postgresql_url))
        broker = stack.enter_context(closing(open_broker(broker_url)))
        broker.create_topic("t", 1)
        primary = Server(15, folder, "primary")
        primary.up()
        for text in (
            "select pg_create_physical_replication_slot('standby', true)",
            "create role app login",
            "alter database postgres owner to app",
            "revoke execute on function pg_walfile_name, pg_control_checkpoint from public",
        ):
            sql(primary.url, text)
        sql(prepared(primary.url.replace("//postgres@", "//app@")), "create table effects (n int, place serial)")
        publish(broker, _events(0, 5))
        standby = primary.copy("standby")
        hosts = ",".join(f"{server.address.host}:{server.address.port}" for server in (primary, standby))
        url = f"postgresql://app@{hosts}/postgres"
        environment = os.environ | {"BOTHENDS_DATABASE_URL": url, "BOTHENDS_BROKER_URL": broker_url}
        worker = stack.enter_context(
            subprocess.Popen([sys.executable, "-m", "bothends", "work", "shop"], cwd=tmp_path, env=environment)
        )
        stack.callback(worker.kill)

        def effects():
            return [n for (n,) in sql(url, "select n from effects order by place")]

        until(lambda: len(effects()) == 5, said=effects)
        primary.kill()
        publish(broker, _events(5, 5 + waiting))
        standby.up()
        standby.promote()
        until(lambda: len(effects()) == 5 + waiting, said=effects)
        assert (effects(), worker.poll()) == ([*range(5 + waiting)], None)


def _retrying(*, goes_back=False):
    in_flight = InFlight(1, 10, goes_back=goes_back)
    in_flight.assign([Partition("t", 0)])
    in_flight.checked(in_flight.unchecked())
    in_flight.take_in_key(Lease(OrderingKey("t", True, b"key"), "retrying", 1))
    work = in_flight.hand_out(0, 10, 0.0)
    work.transaction = SimpleNamespace(deliveries=[])
    in_flight.reached(work, "primary")
    return in_flight, work


@pytest.mark.parametrize("goes_back", [False, True])
def test_a_retry_that_has_read_its_key_on_another_server_commits_nothing(goes_back):
    in_flight, work = _retrying(goes_back=goes_back)
    work.transaction.deliveries.append("parked")
    in_flight.reached(work, "primary")
    assert (in_flight.may_commit(work), in_flight.must_go_back()) == (True, False)
    in_flight.reached(work, "standby")
    assert (in_flight.may_commit(work), in_flight.must_go_back(), in_flight.must_go_back()) == (False, goes_back, False)
    assert bool(in_flight.partitions) != goes_back


def test_a_retry_that_has_read_nothing_keeps_its_lease():
    in_flight, work = _retrying()
    in_flight.reached(work, "standby")
    assert in_flight.may_commit(work)


def test_an_outside_call_is_not_torn_off_until_the_time_to_stop_is_over():
    in_flight, work = _retrying()
    work.transaction.deliveries.append("parked")
    in_flight.reached(work, "standby")
    assert in_flight.must_cancel(work)
    in_flight.calling(work, "charge", True)
    assert not in_flight.must_cancel(work)
    in_flight.halt()
    assert in_flight.must_cancel(work)
