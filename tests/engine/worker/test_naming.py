"""A consumer whose name changes: old and new name share one group and one inbox, and what is refused."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from bothends import ConfigError, Retry, Service, Transient
from bothends.base.ids import derived_id
from bothends.brokers.contract import Broker
from bothends.brokers.memory import MemoryBroker
from tests.engine.worker.conftest import LEASE_S, TOPIC, Booked, Desk, Placed
from tests.engine.worker.working import Run, fast_time, publish, working
from tests.waiting import until

pytestmark = [fast_time, pytest.mark.slow]


@pytest.fixture
def broker() -> Iterator[Broker]:
    broker = MemoryBroker(f"memory://{uuid.uuid4().hex}")
    broker.create_topic(TOPIC, 4)
    yield broker
    broker.close()


def release(desk: Desk, name: str, handler: Callable[..., Any] | None = None, *, effects: bool = False, **options: Any) -> None:
    """Another release of the same service, whose consumer is called ``name``."""
    desk.consumer = Service(desk.service.name).consumer(name, **options)
    desk.consumer.handle(Placed, effects=effects)(handler or (lambda event, ctx: desk.note(ctx)))


def groups(desk: Desk) -> list[str]:
    found = desk.sql(
        f"select group_name from {desk.table('consumers')} where service = :name order by id", name=desk.service.name
    )
    return [group for (group,) in found]


def settled(desk: Desk, broker: Broker) -> bool:
    [group] = groups(desk)
    return all(row.high == max(row.position, row.low) for row in broker.lag(group, desk.consumer.topics))


def run_until_settled(desk: Desk, broker: Broker, *ids: str, prefix: str = "") -> list[str]:
    """One run of the consumer, until its group has settled all that is there; the effects so far."""
    publish(broker, desk, [(id, "k") for id in ids])
    run = Run(desk, broker, prefix=prefix)
    until(lambda: run.failed() or settled(desk, broker))
    run.stop()
    return desk.effects()


@pytest.mark.parametrize(("before", "after"), [("", "h1_"), ("h1_", ""), ("h1_", "h2_")])
def test_another_prefix_is_refused_and_what_the_refusal_recommends_works(
    desk: Desk, broker: Broker, before: str, after: str
) -> None:
    """Under a name that the database has never seen every effect would happen again, in silence."""
    release(desk, "stock")
    name = desk.consumer.name
    assert run_until_settled(desk, broker, "1", prefix=before) == ["1"]
    with pytest.raises(ConfigError) as refused:
        run_until_settled(desk, broker, prefix=after)
    expected = f"consumer {after}{name} has never run on this database, where it is registered as {before}{name}:"
    assert expected in str(refused.value)
    assert f"group_prefix was changed from '{before}' to '{after}'" in str(refused.value)
    assert f"back to '{before}', or give consumer('stock', ...) aliases=['{before}{name}']" in str(refused.value)
    assert run_until_settled(desk, broker, "2", prefix=before) == ["1", "2"]  # set back
    release(desk, "stock", aliases=[f"{before}{name}"])
    assert run_until_settled(desk, broker, "3", prefix=after) == ["1", "2", "3"]
    release(desk, "stock")
    assert run_until_settled(desk, broker, "4", prefix=after) == ["1", "2", "3", "4"]  # the alias has done its work
    assert run_until_settled(desk, broker, "5", prefix=before) == ["1", "2", "3", "4", "5"]
    assert groups(desk) == [before + name]


def test_a_new_consumer_beside_others_is_not_refused(desk: Desk, broker: Broker) -> None:
    """One whose name ends like another's, of this service or of another one, is another consumer."""
    release(desk, "stock")
    run_until_settled(desk, broker, "1")
    other = Service(f"re{desk.service.name}")
    register = desk.store.inbox.register
    desk.run(register(name=f"{other.name}.stock", service=other.name, owner="", start_at="earliest", topics=[TOPIC]))
    restock = desk.consumer.service.consumer("restock")
    restock.handle(Placed)(lambda event, ctx: desk.note(ctx))
    desk.consumer = restock
    with working(desk, broker):
        until(lambda: desk.effects() == ["1", "1"])


def test_a_renamed_service_is_refused_and_what_the_refusal_recommends_works(desk: Desk, broker: Broker) -> None:
    short = uuid.uuid4().hex  # other tests have consumers in this database
    release(desk, short)
    run_until_settled(desk, broker, "1")
    old = desk.consumer.name

    def work(service: str, *beside: str, **options: Any) -> list[str]:
        desk.consumer = Service(f"{service}-{short}").consumer(short, **options)
        desk.consumer.handle(Placed)(lambda event, ctx: desk.note(ctx))
        run = Run(desk, broker, services=[desk.consumer.service.name, *beside])
        group = old if "aliases" in options else desk.consumer.name
        until(lambda: run.failed() or all(row.high == max(row.position, row.low) for row in broker.lag(group, [TOPIC])))
        run.stop()
        return desk.effects()

    with pytest.raises(ConfigError, match=rf"service was renamed.*aliases=\['{old}'\]"):
        work("new")
    assert work("other", start="latest") == ["1"]
    publish(broker, desk, [("2", "k")])
    assert work("new", aliases=[old]) == ["1", "2"]
    assert work("second", f"new-{short}") == ["1", "2", "1", "2"], "two services of one application"


def test_during_a_rolling_rename_each_event_takes_effect_once(desk: Desk, each_broker: Broker, topic_prefix: str) -> None:
    """Old and new release work side by side; one worker of the old release is restarted in the middle, and at the end
    all goes back to it."""
    ids = [str(n) for n in range(300)]
    broker, topic = each_broker, f"{topic_prefix}orders"

    def publish_some(some: Sequence[str]) -> None:
        publish(broker, desk, [(id, f"k{int(id) % 23}") for id in some], topic)

    def start(name: str, **options: Any) -> Run:
        release(desk, name, topic=topic, **options)
        return Run(desk, broker)

    publish_some(ids[:100])
    old = start("stock")
    until(lambda: len(desk.effects()) >= 20)
    new = start("shelf", aliases=["stock"])
    publish_some(ids[100:200])
    until(lambda: len(desk.effects()) >= 120)
    old.stop()
    old = start("stock")
    publish_some(ids[200:250])
    until(lambda: settled(desk, broker))
    new.stop()
    publish_some(ids[250:])
    until(lambda: settled(desk, broker))
    old.stop()
    assert sorted(desk.effects(), key=int) == ids
    assert groups(desk) == [f"{desk.service.name}.stock"]


def test_a_release_that_is_taken_back_finds_what_the_new_name_began(desk: Desk, broker: Broker) -> None:
    """Here the new release was the first to run at all."""
    release(desk, "shelf", aliases=["stock"])
    assert run_until_settled(desk, broker, "1") == ["1"]
    release(desk, "stock")
    assert run_until_settled(desk, broker, "2") == ["1", "2"]


def test_what_once_has_done_before_a_rename_is_found_after_it(desk: Desk, broker: Broker) -> None:
    """Charged under the old name, and failed before the commit: the new name must record it, and charge nothing."""
    calls: list[str] = []

    def charge(event: Placed, ctx: Any) -> None:
        ctx.once("charge", lambda key: calls.append(key) or "paid", result=str)
        if "shelf" not in desk.consumer.name:
            raise Transient("the database step fails")
        ctx.begin()
        desk.note(ctx)

    retry = Retry(attempts=None, first_s=0.05, cap_s=0.1)
    release(desk, "stock", charge, effects=True, retry=retry)
    publish(broker, desk, [("1", "k")])
    with working(desk, broker):
        until(lambda: len(calls) == 1)
        until(lambda: settled(desk, broker))
    desk.forward(2 * LEASE_S)  # the old release may have stopped with the key leased
    release(desk, "shelf", charge, effects=True, retry=retry, aliases=["stock"])
    with working(desk, broker):
        until(lambda: desk.effects() == ["1"])
    assert len(calls) == 1


def test_ids_of_emitted_events_come_from_the_first_name_with_its_prefix(desk: Desk, broker: Broker) -> None:
    """So two environments on one broker make different ids, and a rename changes none."""
    emitted: list[str] = []

    def writes(event: Placed, ctx: Any) -> None:
        emitted.append(ctx.emit(Booked(event.order)))
        desk.note(ctx)

    release(desk, "stock", writes)
    first = f"staging_{desk.consumer.name}"
    run_until_settled(desk, broker, "1", prefix="staging_")
    release(desk, "shelf", writes, aliases=["stock"])
    run_until_settled(desk, broker, "2", prefix="staging_")
    assert emitted == [derived_id("orders", id, first, 0) for id in ("1", "2")]


def test_a_rename_without_aliases_is_refused_before_it_handles_anything(desk: Desk, broker: Broker) -> None:
    release(desk, "stock")
    old = desk.consumer.name
    assert run_until_settled(desk, broker, "1") == ["1"]
    release(desk, "shelf")
    with pytest.raises(ConfigError) as refused:
        run_until_settled(desk, broker, "2")
    assert f"aliases=['{old}']" in str(refused.value)
    assert f"`bothends consumers forget {old}`" in str(refused.value)
    assert desk.effects() == ["1"]
    release(desk, "shelf", aliases=[old])
    assert run_until_settled(desk, broker) == ["1", "2"]


def test_two_declared_consumers_never_share_a_row(desk: Desk, broker: Broker) -> None:
    release(desk, "stock")
    run_until_settled(desk, broker, "1")
    release(desk, "shelf", aliases=["stock"])
    desk.consumer.service.consumer("stock").handle(Placed)(lambda event, ctx: None)
    with pytest.raises(ConfigError, match=r"would share the inbox of .*\.stock"):
        run_until_settled(desk, broker)


def test_a_consumer_works_after_two_billion_registrations_and_a_restart_uses_none_up(desk: Desk) -> None:
    if desk.store.dialect.name == "postgresql":
        desk.sql(f"select setval(pg_get_serial_sequence('{desk.table('consumers')}', 'id'), {2**31})")
    else:
        desk.sql("delete from sqlite_sequence where name = 'bothends_consumers'")
        desk.sql(f"insert into sqlite_sequence values ('bothends_consumers', {2**31})")

    def handler(event: Placed, ctx: Any) -> None:
        if ctx.message.id == "2":
            raise Transient("later")
        desk.note(ctx)

    desk.declare(handler, retry=Retry(attempts=2))
    assert desk.config.number == 2**31 + 1
    assert desk.deliver(desk.record("1"), desk.record("2")) == ["processed", "parked"]
    assert desk.retry_keys() == [("2", "dead")]
    register = desk.store.inbox.register
    for name in ("stock", "stock", "next"):
        last = desk.run(
            register(
                name=f"{desk.service.name}.{name}", service=desk.service.name, owner="", start_at="earliest", topics=[TOPIC]
            )
        ).id
    assert last == 2**31 + 2
