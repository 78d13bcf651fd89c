"""The listener's work for notifications is not the product of their number and that of its subscriptions."""

import math
import sys
from unittest.mock import Mock

from bothends.brokers.contract import Partition
from bothends.brokers.database_listener import NewRecordListener
from bothends.brokers.log.shared_poller import CaughtUpPartitions


def test_a_subscription_is_asked_only_about_its_own_partitions():
    asked = []

    class Topic(str):
        def __hash__(self):
            asked.append(self)
            return super().__hash__()

    topics = [Topic(number) for number in range(100)]
    listener = NewRecordListener(Mock(), Mock())
    listener._looked_at, listener._listen_at = sys.float_info.max, math.inf
    for topic in topics:
        listener._all.append(quiet := CaughtUpPartitions(listener._lock))
        quiet.reading(Partition(topic, 0))
    listener._turn(Mock(listens=True, news=lambda wait_s: [(topic, 0) for topic in topics[1:]]))
    assert [quiet.news.is_set() for quiet in listener._all] == [False] + [True] * 99
    assert len(asked) <= 10 * len(topics)
