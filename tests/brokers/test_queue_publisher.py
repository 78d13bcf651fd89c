"""How the shared publisher packs requests, and what it does with refusals inside an answer."""

import threading
from collections import defaultdict

import pytest

from bothends.brokers.contract import Outgoing
from bothends.brokers.queue.contract import EncodedMessage, SendBatchSettings, digest_of
from bothends.brokers.queue.publisher import QueuePublisher
from bothends.errors import Blame, PublishError
from bothends.testing.conformance.members import reports_of
from bothends.testing.conformance.queue_brokers import events
from tests.waiting import HANG_S, until

THROTTLED = PublishError("slow down", blame=Blame.BROKER, reason="throttled")
INVALID = PublishError("no such character", blame=Blame.MESSAGE, reason="invalid")


class Service:
    """Accepts each entry, unless ``faults`` has an error left for its number."""

    def __init__(self, keys, *, faults=None, threads=4, bytes_max=10**6):
        self.requests, self.accepted, self.faults = [], [], defaultdict(list, faults or {})
        self._lock = threading.Lock()
        self.publisher = QueuePublisher(
            lambda: self, SendBatchSettings(lambda record: EncodedMessage(record, 100), 10, bytes_max, keys, threads)
        )

    def send(self, topic, messages):
        with self._lock:
            self.requests.append(messages)
            numbers = [int(one.value) for one in messages]
            errors = {index: self.faults[number].pop() for index, number in enumerate(numbers) if self.faults[number]}
            self.accepted += [number for index, number in enumerate(numbers) if index not in errors]
            return errors

    def close(self):
        pass

    def publish(self, *batches):
        for number, batch in enumerate(batches):
            self.publisher.send(number, batch)
        found = reports_of(self.publisher, len(batches))
        self.publisher.close(HANG_S)
        return found

    def of_key(self, key, keys):
        return [number for number in self.accepted if number % keys == key]


@pytest.mark.parametrize(("keys", "least"), [("once", 100), ("any", 100), ("one", 200)])
def test_requests_are_full_and_have_the_keys_that_the_broker_allows(keys, least):
    service = Service(keys)
    assert service.publish(events("t", 0, 500, keys=200), events("t", 500, 1_000, keys=200)) == {0: {}, 1: {}}
    assert least <= len(service.requests) <= 1.5 * least
    assert all(service.of_key(key, 200) == list(range(key, 1_000, 200)) for key in range(200))
    for request in service.requests:
        different = len({one.key for one in request})
        assert different == {"once": len(request), "one": 1, "any": different}[keys]


def test_records_without_a_key_share_requests_where_a_request_has_one_key():
    service = Service("one")
    service.publish([Outgoing("t", b"k" if n % 2 else None, b"%d" % n, []) for n in range(20)])
    assert sorted([one.key is None for one in request] for request in service.requests) == [[False] * 10, [True] * 10]


def test_a_request_stays_within_its_bytes():
    service = Service("any", bytes_max=350)
    service.publish(events("t", 0, 9, keys=1))
    assert ([len(request) for request in service.requests], service.accepted) == ([3, 3, 3], list(range(9)))


def test_a_throttled_entry_is_sent_again_alone_and_before_the_next_of_its_key():
    service = Service("once", faults={2: [THROTTLED] * 2, 7: [THROTTLED]})
    assert service.publish(events("t", 0, 30)) == {0: {}}
    assert sorted(service.accepted) == list(range(30))
    assert service.of_key(2, 5) == [2, 7, 12, 17, 22, 27]


def test_a_refused_entry_is_not_overtaken_and_earlier_records_are_still_sent():
    service = Service("once", faults={21: [INVALID]}, threads=1)
    hot = [Outgoing("t", b"hot", b"%d" % n, []) for n in range(100, 105)]
    found = service.publish(hot, events("t", 20, 35))
    assert found[0] == {}
    assert found[1][1] is INVALID
    assert (service.of_key(1, 5), found[1][6].reason, found[1][11].reason) == ([101], "not_sent", "not_sent")
    assert sorted(n - 20 for n in service.accepted if n < 100) == sorted(set(range(15)) - set(found[1]))


def test_wrong_credentials_break_the_publisher_and_fail_no_record():
    denied = PublishError("who is this?", blame=Blame.BROKER, reason="denied")
    publisher = Service("once", faults={0: [denied]}).publisher
    publisher.send(0, events("t", 0, 1))
    reports = []
    assert until(publisher.broken, meanwhile=lambda: reports.extend(publisher.poll(0.01))) is denied
    assert (reports, publisher.close(HANG_S)) == ([], [])


def test_the_digest_tells_where_one_part_ends():
    records = [
        Outgoing("t", *parts)
        for parts in (
            (b"a", b"b", []),
            (b"ab", b"", []),
            (b"ab", None, []),
            (None, b"ab", []),
            (b"", b"ab", []),
            (b"a", b"", [("b", b"")]),
        )
    ]
    assert len(set(map(digest_of, records))) == len(records)
