"""Relays end the transactions of frozen workers, and publish all the same if they may not."""

from contextlib import ExitStack

import pytest

from bothends.stores import open_store, warnings
from bothends.stores.steps import run
from tests.engine.relay.conftest import NEVER_S
from tests.stores.test_sessions import Desk

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]


@pytest.mark.parametrize("world", ["pg", "pg_log"])
def test_a_relay_ends_a_frozen_worker_and_no_other(request, world, caplog):
    rig = request.getfixturevalue(world)
    with ExitStack() as stack:
        desk = Desk(rig.store.url, stack)
        (_, frozen, pid), (_, alive, _) = desk.opened(), desk.opened()
        run(desk.steps.renew([frozen], 0.1), desk.other)
        run(desk.steps.renew([alive], NEVER_S), desk.other)
        rig.start()
        rig.until(lambda: "frozen_worker_ended" in caplog.text)
        desk.ends(pid)
        assert desk.names() == {alive}


def test_a_relay_without_rights_on_sessions_publishes(pg, rig_of, caplog):
    with ExitStack() as stack:
        desk = Desk(pg.store.url, stack)
        desk.db.execute(f"revoke all on bothends.sessions from {(role := desk.role())}")
        rig = rig_of(open_store(desk.url_of(role)))
        stack.callback(rig.close)
        rig.broker.real.create_topic("orders", 1)
        pg.add("orders", b"k", b"1")
        rig.start()
        rig.until(lambda: rig.bodies("orders") == [b"1"])
        rig.until(lambda: [one.kind for _, one in run(warnings.lasting(pg.store.admin), desk.other)] == ["workers_not_watched"])
    assert caplog.text.count("workers_not_watched") == 1
