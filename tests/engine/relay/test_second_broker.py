"""A relay that publishes to two brokers keeps the order of a key when the service's own broker refuses an event."""

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.brokers.second_broker import TwoBrokerPublisher
from bothends.errors import Blame, PublishError
from tests.engine.relay.unruly import Unruly, refuse


class CallBroker:
    """A second broker that takes the topic ``calls``."""

    def __init__(self, url):
        self.broker = Unruly(open_broker(url))
        self.broker.create_topic("calls", 1)

    def takes(self, record):
        return record.topic == "calls"

    def publisher(self):
        return self.broker.publisher("calls")


def test_nothing_is_sent_behind_a_refused_event_whose_batch_waits_for_the_second_broker(tmp_path):
    first, second = Unruly(open_broker(f"embedded:///{tmp_path}/first")), CallBroker(f"embedded:///{tmp_path}/second")
    first.create_topic("events", 1)
    first.judge = lambda record: refuse(Blame.MESSAGE, "policy") if record.value == b"refused" else None
    second.broker.silent.set()
    publisher = TwoBrokerPublisher(lambda: first.publisher("events"), second)

    publisher.send(1, [Outgoing("calls", None, b"call", []), Outgoing("events", b"key", b"refused", [])])
    assert publisher.poll(0) == []
    with pytest.raises(PublishError) as raised:
        publisher.send(2, [Outgoing("calls", None, b"later call", []), Outgoing("events", b"key", b"later", [])])
    assert (raised.value.blame, raised.value.reason, publisher.pending()) == (Blame.BROKER, "full", 2)
    assert [[record.value for record in batch] for batch in first.sent + second.broker.sent] == [[b"refused"], [b"call"]]

    second.broker.silent.clear()
    [report] = publisher.poll(1)
    assert (report.batch, {index: error.reason for index, error in report.failures.items()}) == (1, {1: "policy"})
    assert publisher.pending() == 0
    publisher.abandon()
    first.close()
    second.broker.close()
