"""Tables that do not fit stop a worker or relay with the name of what is missing. That is no outage: waiting would not help."""

import threading
import uuid
from contextlib import closing, contextmanager

import pytest

from bothends import ConfigError
from bothends.brokers.log.groups import GroupDatabaseConnection
from bothends.brokers.memory import MemoryBroker
from bothends.engine.relay import Relay
from bothends.telemetry import outages
from tests.engine.worker.conftest import TOPIC
from tests.engine.worker.working import Run, fast_time, lag, publish, working
from tests.waiting import until
from tests.wired import relay_hooks

pytestmark = fast_time


@pytest.fixture
def broker():
    with closing(MemoryBroker(f"memory://{uuid.uuid4().hex}")) as broker:
        broker.create_topic(TOPIC, 1)
        yield broker


@pytest.fixture
def without(desk, monkeypatch):
    """Takes a column away for a block, in which no outage may be reported."""

    @contextmanager
    def block(table, column):
        def rename(old, new):
            desk.connection.execute(desk.store.admin.change(f"alter table {{s}}.{table} rename column {old} to {new}"))

        reported = []
        monkeypatch.setattr(outages, "lost", lambda url, user, error, **_: reported.append(error))
        rename(column, "gone")
        try:
            yield pytest.raises(ConfigError, match=f"{table} has no column {column}; undo the change")
        finally:
            rename("gone", column)
        assert reported == []

    return block


@pytest.mark.slow
@pytest.mark.parametrize(("table", "column"), [("consumers", "group_name"), ("dead_letters", "record_log")])
def test_a_worker_does_not_start(desk, broker, without, table, column):
    desk.declare(lambda event, ctx: desk.note(ctx))
    with without(table, column) as refused, refused:
        Run(desk, broker).stop()


@pytest.mark.slow
@pytest.mark.parametrize(("table", "column"), [("inbox", "hash"), ("consumers", "paused"), ("runs", "messages")])
def test_a_worker_that_runs_stops_and_no_message_is_charged(desk, broker, without, table, column):
    desk.declare(lambda event, ctx: desk.note(ctx))
    run = Run(desk, broker)
    with without(table, column) as refused:
        publish(broker, desk, [("1", "k")])
        until(run.failed)
        with refused:
            run.stop()
    with working(desk, broker):
        until(lambda: lag(desk, broker) == 0)
    assert desk.attempts() == [("1", 1)]


def test_a_relay_does_not_start_if_a_column_is_missing(desk, broker, without):
    with without("held", "owner_request") as refused, refused:
        Relay(desk.store, broker, hooks=relay_hooks).run(threading.Event())


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_a_missing_column_in_the_tables_of_groups_is_no_outage(desk, without):
    groups = GroupDatabaseConnection(desk.store)
    with without("group_positions", "epoch") as refused, refused:
        groups.run(desk.store.groups.positions("g"))
