"""Two services with real relays and workers, on each broker with queues."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bothends import Retry, RetryAfter, command, running
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.testing.conformance.members import publish
from tests.brokers.mosquitto import be_patient_with_mqtt
from tests.brokers.test_servicebus_conformance import with_options
from tests.features.requests.bank import Deployment
from tests.waiting import until

pytestmark = pytest.mark.slow

_OPTIONS = {"sqs": "wait_s=1", "pubsub": "wait_s=0.3", "servicebus": "wait_s=0.2", "mqtt": "probe=0"}


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.needs(name)) for name in _OPTIONS])
def here(
    request: pytest.FixtureRequest,
    tmp_path: Path,
    topic_prefix: str,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Deployment]:
    prefix = topic_prefix[-20:]
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", prefix)
    monkeypatch.setattr("bothends.service.requests.caller._IDLE_S", 0.05)
    be_patient_with_mqtt(monkeypatch)
    url = with_options(request.getfixturevalue(f"{request.param}_url"), _OPTIONS[request.param])
    made = Deployment(topic_prefix, url, f"sqlite:///{tmp_path}/shop.db", f"sqlite:///{tmp_path}/bank.db")
    made.create()
    places = list(zip((f"{prefix}bank.cards", f"{prefix}shop.replies"), made.topics, strict=True))
    broker: Any = open_broker(url)
    with closing(broker):
        for place in places:
            broker.queues.create(*place)
        yield made
        for group, topic in places:
            broker.forget(group)
            broker.delete_topic(topic)


async def test_each_request_gets_its_own_answer_and_takes_effect_once(here: Deployment) -> None:
    async with running(here.shop), running(here.bank):
        assert await asyncio.gather(*map(here.ask, [*range(10), 9])) == [*range(10), 9]
        assert await here.ask(0) == 0
    assert here.holds() == list(range(10))


async def test_failed_events_hold_up_no_others_and_a_short_delay_waits_for_no_long_one(
    here: Deployment,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Event 0 is due again in an hour. Events 1 to 5 fail until all later ones are done."""
    done: set[int] = set()

    @command("card.charge", topic=here.topics[0])
    class Charge(bytes): ...

    [cards] = here.bank.consumers.values()
    monkeypatch.setattr(cards, "retry", Retry(attempts=None))

    @cards.handle(Charge)
    def charge(request: Charge, ctx: Any) -> None:
        if (number := int(request)) == 0:
            raise RetryAfter(3_600)
        if number <= 5 and len(done) < 20:
            raise RetryAfter(0.2)
        ctx.connection.execute("insert into holds values (?)", (number,))
        done.add(number)

    envelope = [("ce_specversion", b"1.0"), ("ce_source", b"till"), ("ce_type", b"card.charge")]
    with closing(open_broker(here.broker)) as broker:
        publish(broker, [Outgoing(here.topics[0], b"%d" % n, b"%d" % n, [*envelope, ("ce_id", b"%d" % n)]) for n in range(26)])
    async with running(here.bank, relay=False):
        await asyncio.to_thread(until, lambda: len(here.holds()) >= 25)
    assert here.holds() == list(range(1, 26))


def test_the_queue_of_a_dropped_topic_is_found(here: Deployment, topic_prefix: str) -> None:
    group, (read, dropped) = f"{topic_prefix[-20:]}bank.cards", here.topics
    broker: Any = open_broker(here.broker)
    with closing(broker):
        assert broker.queues.unread(group, [read]) == {}
        broker.queues.create(group, dropped)
        assert broker.queues.unread(group, [read]) == {dropped: broker.queues.state(group, dropped)}
