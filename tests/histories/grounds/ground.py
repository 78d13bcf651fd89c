"""What all grounds share. Their *parts* are ``shop`` and ``stock``, the databases of the two services, and ``broker``."""

from contextlib import ExitStack, closing

from bothends.brokers import open_broker
from bothends.codecs import manifests
from tests.histories.application import TOPIC_OF

EVENT_TOPICS = sorted(set(TOPIC_OF.values()))
TOPICS = [*EVENT_TOPICS, *map(manifests.topic_for, EVENT_TOPICS)]
_PAGE = 10_000


class Ground(ExitStack):
    """A subclass has ``urls`` by part, and ``back_up``, ``restore``, ``expire`` and ``replace_broker``."""

    has_positions = True
    has_leaps = False
    tick_s = 20
    settle_s = 40
    """Time enough to publish and handle all that waits."""
    compare_s = 80
    """Time enough to name all that is missing."""

    def __init__(self, clock, pace, *, has_threads=False):
        """``has_threads``: real ones, which interrupt each other."""
        super().__init__()
        self.has_threads = has_threads
        self.clock, self.pace = clock, pace

    def broker(self):
        return closing(open_broker(self.urls["broker"]))

    def parts_with(self, part):
        """Returns the parts that are restored together with this one."""
        return {other for other, url in self.urls.items() if url == self.urls[part]}

    def records(self, topic, partition):
        """Returns what a partition of the log has, as pairs of offset and record."""
        found = []
        with self.broker() as broker:
            [(offset, high)] = [(lag.low, lag.high) for lag in broker.lag("nobody", [topic]) if lag.partition == partition]
            while offset < high and (page := broker.read(topic, partition=partition, offset=offset, max_records=_PAGE)):
                found += [(record.origin.offset, record) for record in page]
                offset = found[-1][0] + 1
        return found

    def partitions(self, topics):
        with self.broker() as broker:
            return [(lag.topic, lag.partition) for lag in broker.lag("nobody", topics)] if self.has_positions else []

    def all_records(self):
        """Returns the events that the log has. Queues have none that a new reader could get."""
        return [record for place in self.partitions(EVENT_TOPICS) for _, record in self.records(*place)]

    def trim(self, before_s):
        """Removes the records from before that time, and returns those of events."""
        removed = []
        for topic, partition in self.partitions(TOPICS):
            old = [
                (offset, record) for offset, record in self.records(topic, partition) if record.timestamp_ms < before_s * 1000
            ]
            if old:
                with self.broker() as broker:
                    broker.trim(topic, partition=partition, before=old[-1][0] + 1)
                removed += [record for _, record in old if topic in EVENT_TOPICS]
        return removed

    def lacks_a_queue(self, consumers):
        """Returns whether what is published now does not reach one of these consumers."""
        return False

    def delete_topics(self):
        with self.broker() as broker:
            for topic in TOPICS:
                broker.delete_topic(topic)
