"""A standby takes over from the consumer's database, and lacks its latest effects. Servers and processes are real."""

import os
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.testing.conformance.members import publish
from tests.acceptance.servers import Server, servers
from tests.brokers.test_postgresql_conformance import sql
from tests.brokers.test_postgresql_trouble import SHOP
from tests.conftest import fresh_database
from tests.stores.conftest import prepared
from tests.waiting import until

pytestmark = pytest.mark.slow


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
