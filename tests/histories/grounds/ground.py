"""What all grounds share. Their *parts* are ``shop`` and ``stock``, the databases of the two services, and ``broker``."""

from contextlib import ExitStack, closing

from bothends.base.codecs import manifests
from bothends.brokers import open_broker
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
        self.topics = list(TOPICS)
        self.has_threads = has_threads
        self.clock, self.pace = clock, pace

    def broker(self):
        return closing(open_broker(self.urls["broker"]))

    def parts_with(self, part):
        """Returns the parts that are restored together with this one."""
        return {other for other, url in self.urls.items() if url == self.urls[part]}

    def records(self, topics=EVENT_TOPICS):
        """Returns what the log has of these topics. Queues have nothing that a new reader could get."""
        found = []
        with self.broker() as broker:
            for lag in broker.lag("nobody", topics) if self.has_positions else ():
                offset = lag.low
                while page := broker.read(lag.topic, partition=lag.partition, offset=offset, max_records=_PAGE):
                    found += page
                    offset = page[-1].origin.offset + 1
        return found

    def trim(self, before_s):
        """Removes the records from before that time, and returns those of events."""
        old = [record for record in self.records(self.topics) if record.timestamp_ms < before_s * 1000]
        ends = {(record.origin.topic, record.origin.partition): record.origin.offset + 1 for record in old}
        with self.broker() as broker:
            for (topic, partition), end in ends.items():
                broker.trim(topic, partition=partition, before=end)
        return [record for record in old if record.origin.topic in EVENT_TOPICS]

    def lacks_a_queue(self, consumers):
        """Returns whether what is published now does not reach one of these consumers."""
        return False

    def delete_topics(self):
        with self.broker() as broker:
            for topic in self.topics:
                broker.delete_topic(topic)
