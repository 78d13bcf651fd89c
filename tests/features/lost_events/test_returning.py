"""A consumer that was forgotten continues where it stopped, and nothing waits for it meanwhile."""

from contextlib import ExitStack, closing, contextmanager

import pytest

from bothends import Permanent, Service
from bothends.brokers import open_broker
from bothends.engine.worker.registration import register
from bothends.errors import ConfigError
from bothends.message import RecordPosition
from tests.conftest import fresh_database
from tests.features.lost_events.conftest import on_both_stores
from tests.waiting import until

slow = pytest.mark.slow


def has_handled(ends, *ids):
    """The consumer handles these events, and a release removes it."""
    ends.start()
    ends.add(*ids)
    ends.compared()
    until(lambda: len(ends.effects()) == len(ids))
    ends.stop("stock")
    ends.app.stock = Service("stock", database=ends.urls[1], broker=ends.broker)


def forget(ends):
    ends("consumers", "forget", ends.name, "--yes")


def comes_back(ends, last, *name, **options):
    """Returns all effects, once the returning consumer has handled the event ``last``."""
    ends.consume(*name, **options)
    ends.start("stock")
    ends.add(last)
    until(lambda: last in ends.effects(*name))
    return ends.effects(*name)


@contextmanager
def partition_of(ends):
    """Gives the broker, and the lag of the partition that has the events."""
    with closing(open_broker(ends.broker)) as broker:
        grouped = broker.grouped(ends.stores[1])
        yield grouped, max(grouped.lag(ends.name, [ends.topic]), key=lambda lag: lag.high)


@on_both_stores
def test_it_continues_where_it_stopped(ends):
    has_handled(ends, "a1", "a2")
    ends.add("a3")
    ends.published()
    forget(ends)
    assert "it continues where it stopped" in ends.err
    assert (ends.json("status")["consumers"], ends.json("consumers", "list"), ends.findings()) == ([], [], {})
    assert comes_back(ends, "a4") == ["a1", "a2", "a3", "a4"]
    ends.whole()
    assert (ends.dead(), ends.sql("select 1 from {s}.meta where name like 'position:%'")) == ([], [])


@slow
class TestOnEveryLog:
    @pytest.fixture(
        params=[
            "embedded",
            *(pytest.param(name, marks=pytest.mark.needs(name)) for name in ("kafka", "amqp", "redis", "postgresql")),
        ]
    )
    def broker_url(self, request, tmp_path):
        if request.param == "embedded":
            yield f"embedded:///{tmp_path}/events.db"
            return
        with ExitStack() as stack:
            url = request.getfixturevalue(f"{request.param}_url")
            yield stack.enter_context(fresh_database(url)) if request.param == "postgresql" else url

    def test_the_broker_keeps_nothing_for_it_and_it_continues(self, ends):
        has_handled(ends, "a1", "a2")
        forget(ends)
        ends.add("a3")
        ends.published()
        with partition_of(ends) as (broker, lag):
            assert (lag.position, broker.abandoned()) == (-1, {})
        assert comes_back(ends, "a4") == ["a1", "a2", "a3", "a4"]
        ends.stop()
        for topic in (ends.topic, f"{ends.topic}.bothends-manifests"):
            ends.lose_topic(topic)


@slow
@on_both_stores
def test_what_it_had_handled_beyond_its_position_does_not_run_again(ends):
    has_handled(ends, "a1", "a2", "a3")
    with partition_of(ends) as (broker, lag):  # as if its worker had been killed
        broker.set_position(ends.name, RecordPosition(ends.topic, lag.partition, 1))
    forget(ends)
    assert comes_back(ends, "a4") == ["a1", "a2", "a3", "a4"]


@slow
@pytest.mark.parametrize(("start", "again"), [("earliest", ["a1", "a2"]), ("latest", [])])
def test_its_own_start_wins(ends, start, again):
    has_handled(ends, "a1")
    forget(ends)
    ends.add("a2")
    ends.published()
    assert comes_back(ends, "a3", start=start) == ["a1", *again, "a3"]


@slow
def test_a_successor_with_its_name_as_an_alias_continues(ends):
    has_handled(ends, "a1")
    forget(ends)
    assert comes_back(ends, "a2", "tally", aliases=["count"]) == ["a2"]


@slow
def test_it_continues_with_what_the_broker_retains(ends, caplog):
    has_handled(ends, "a1")
    forget(ends)
    ends.add("a2", "a3")
    ends.published()
    with partition_of(ends) as (broker, lag):
        broker.trim(ends.topic, partition=lag.partition, before=2)
    assert comes_back(ends, "a4") == ["a1", "a3", "a4"]
    assert "events_expired_while_forgotten" in caplog.text


@slow
def test_an_interrupted_command_does_not_lose_the_position(ends, monkeypatch):
    def fail(*_):
        raise ConfigError("the broker went away")

    has_handled(ends, "a1")
    with monkeypatch.context() as patch:
        patch.setattr("bothends.admin.last_position.forget_manifests", fail)
        ends("consumers", "forget", ends.name, "--yes", status=2)
    forget(ends)
    assert comes_back(ends, "a2") == ["a1", "a2"]


@slow
def test_without_a_known_position_it_must_say_where_to_start(ends):
    has_handled(ends, "a1")
    with partition_of(ends) as (broker, _):  # as Kafka does with the offsets of an idle group
        broker.forget(ends.name)
        forget(ends)
        assert "it must set start=" in ends.err
        with pytest.raises(ConfigError, match="every retained event would take effect again"):
            register(
                ends.consume(),
                ends.stores[1],
                broker,
                prefix=ends.prefix,
                adopt=False,
                services=None,
                go_on=lambda: True,
                features=None,
            )
    assert comes_back(ends, "a2", start="latest") == ["a1", "a2"]


@slow
def test_the_operator_is_told_what_does_not_come_back(ends):
    ends.consume(before=lambda order: order.name == "b1" and _refuse())
    ends.start()
    ends.add("a1", "b1")
    until(lambda: ends.dead() and ends.effects())
    ends.stop("stock")
    ends.sql("insert into {s}.sequences (consumer, topic, key) select id, 't', 'a' from {s}.consumers")
    ends.app.stock = Service("stock", database=ends.urls[1], broker=ends.broker)
    ends("consumers", "forget", ends.name, "--unhandled", "--yes")
    assert "dead letters and saga instances do not come back" in ends.err
    assert "The versions of sequence= are deleted" in ends.err


def _refuse():
    raise Permanent("no")
