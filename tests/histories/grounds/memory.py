"""SQLite in memory, with the memory log or the memory queues."""

import copy
import itertools
import sqlite3
import tempfile
import time

from bothends.brokers import open_broker
from bothends.brokers.queue.contract import ConsumerQueueId
from bothends.stores import open_store
from tests.histories.grounds.ground import EVENT_TOPICS, Ground

_SERVICES = ("shop", "stock")


class _InMemory(Ground):
    scheme = ""

    def __enter__(self):
        """In memory, a reader fails at once while another thread writes. So real threads get files."""
        where = f"{self.enter_context(tempfile.TemporaryDirectory())}/" if self.has_threads else ":memory:"
        self.urls = {service: f"sqlite:///{where}{service}" for service in _SERVICES}
        self._drivers = {service: open_store(self.urls[service]).connect().driver for service in _SERVICES}
        """A database in memory lasts while a connection does."""
        self._numbers = itertools.count(1)
        self.replace_broker()
        return self

    def replace_broker(self):
        self.urls["broker"] = f"{self.scheme}://histories-{next(self._numbers)}"

    def back_up(self):
        backup = {service: sqlite3.connect(":memory:") for service in _SERVICES}
        for service in _SERVICES:
            self._drivers[service].backup(backup[service])
        return backup | {"broker": copy.deepcopy(self._data_of_broker())}

    def restore(self, backup, part):
        if part == "broker":
            vars(self._server()).update(copy.deepcopy(backup[part]))
        else:
            backup[part].backup(self._drivers[part])
        return []

    def _data_of_broker(self):
        """Without its lock, its clock, and the counter that numbers the messages of queues."""
        return {name: value for name, value in vars(self._server()).items() if isinstance(value, dict | set | str | int)}


class MemoryLogGround(_InMemory):
    """Like Kafka, the log has the positions of its consumers."""

    scheme = "memory"

    def _server(self):
        return open_broker(self.urls["broker"]).open_records()

    def restore(self, backup, part):
        ignored = super().restore(backup, part)
        for group in self._server()._groups.values():  # a real broker would end the leases of the members in its backup
            group.members, group.claims = {}, {}
        return ignored

    def expire(self, before_s):
        return self.trim(before_s)


class MemoryQueueGround(_InMemory):
    scheme = "memqueue"
    has_positions = False
    tick_s = 18
    """With a longer one, the verifier would not count the time in which a queue is quiet."""
    settle_s = 36
    compare_s = 144

    def _server(self):
        return open_broker(self.urls["broker"]).server

    def replace_broker(self):
        super().replace_broker()
        self._server().now = time.monotonic

    def trim(self, before_s):
        removed = []
        for place, queue in self._server()._queues.items():
            for offset in [offset for offset, message in queue.messages.items() if message.at_ms < before_s * 1000]:
                message = queue.messages.pop(offset)
                removed += [message.sent] if place.topic in EVENT_TOPICS else []
        return removed

    expire = trim

    def delete_topics(self):
        super().delete_topics()
        for place in list(self._server()._queues):
            self._server().delete(place)

    def lacks_a_queue(self, consumers):
        return not all(self._server().stored(ConsumerQueueId(one.group, topic)) for one in consumers for topic in one.topics)

    def empty_queue(self, group, topic):
        self._server().stored(ConsumerQueueId(group, topic)).messages.clear()
