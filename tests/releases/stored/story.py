"""Lists what is sent to the shop, and when. Recorded data has these steps for good, so never change or remove one."""

import json
import os
from contextlib import closing
from datetime import timedelta

from bothends.brokers import open_broker
from tests.waiting import HANG_S, until

# topic, key, and the key's steps in order. `unread` are published and not read, `waiting` stay in the outbox, and `new` come
# after the upgrade.
LINES = [
    (topic, key, names.split())
    for topic, key, names in (
        ("orders", "a", "done-1 given-1 unread-1 waiting-given new-1"),
        ("orders", "b", "done-2 parked-1 behind-1 behind-2 unread-2 waiting-1 new-2"),
        ("orders", "c", "dead-open"),
        ("orders", "d", "dead-discarded done-3"),
        ("orders", "e", "dead-edited"),
        ("orders", "f", "dead-in-a-job"),
        ("orders", "g", "delayed-1"),
        ("orders", "h", "waiting-delayed"),
        ("payments", "i", "done-4 unread-3 waiting-2 new-3"),
        ("payments", "j", "dead-after-the-call behind-3 unread-4"),
        ("payments", "k", "parked-after-the-call behind-4"),
        ("payments", "l", "unknown-1 behind-5"),
        ("payments", "m", "unsent-1"),
        ("payments", "n", "garbled-1 behind-6"),
        ("partner", "o", "done-5 unread-5 new-4"),
        ("partner", "p", "parked-2 behind-7 unread-6"),
        ("partner", "q", "dead-foreign"),
        ("partner", "r", "garbled-2"),
        ("partner", "s", "unsent-2"),
        ("mails", "t", "done-6 new-5"),
        ("mails", "u", "retried-1"),
        ("mails", "v", "parked-3"),
        ("large", "w", "oversized-1 behind-8 waiting-3"),
        ("deleted", "x", "oversized-2 behind-9"),
        ("missing", "y", "unavailable-1 unavailable-2 waiting-4"),
    )
]
RECORD_BYTES_MAX = 1500
"""What the broker takes at first."""
_MOMENTS = ("unavailable", "unread", "waiting", "new")


def body(key, name):
    return json.dumps({"key": key, "name": name})


def steps(moment):
    """Returns (topic, key, name) of the steps that are sent at ``moment``: ``first``, or the first word of their names."""
    return [
        (topic, key, name)
        for topic, key, names in LINES
        for name in names
        if next((word for word in _MOMENTS if name.startswith(word)), "first") == moment
    ]


def send(shop, moment):
    """Adds the steps of ``moment`` to the outbox. The partner's go straight to the broker, without CloudEvents headers."""
    with shop.transaction() as connection:
        for topic, key, name in steps(moment):
            if topic != "partner":
                _add(shop, connection, shop.PREFIX + topic, key, name)
    _publish(
        [
            (shop.PREFIX + topic, key.encode(), (name if "garbled" in name else body(key, name)).encode(), [])
            for topic, key, name in steps(moment)
            if topic == "partner"
        ],
        os.environ["BOTHENDS_BROKER_URL"],
    )


def _add(shop, connection, topic, key, name):
    if "garbled" in name:
        shop.shop.outbox.add(connection, name.encode(), type="shop.step", content_type="application/json", key=key, topic=topic)
        return
    padding = "x" * RECORD_BYTES_MAX if "oversized" in name else ""
    shop.shop.outbox.add(
        connection,
        shop.Step(key, name, padding),
        topic=topic,
        headers=[("raw", b"\0\xff")],
        id=name if "given" in name else None,
        delay=timedelta(days=36_000) if "delayed" in name else None,
    )


def _publish(records, url):
    if not records:
        return
    try:
        from bothends.brokers.contract import Outgoing
    except ImportError:  # the first release
        from bothends.ports import Outgoing
    with closing(open_broker(url)) as broker:
        publisher = broker.publisher("partner")
        publisher.send(1, [Outgoing(*record) for record in records])
        [report] = until(lambda: publisher.poll(0.05))
        publisher.close(HANG_S)
    assert not report.failures


def unread(consumer, topic):
    """Returns the records of ``topic`` that the consumer has not read."""
    with closing(open_broker(os.environ["BOTHENDS_BROKER_URL"])) as broker:
        lags = broker.lag(os.environ["BOTHENDS_GROUP_PREFIX"] + consumer, [topic])
        return [
            record
            for lag in lags
            if lag.high > max(lag.position, 0)
            for record in broker.read(topic, partition=lag.partition, offset=max(lag.position, 0), max_records=100)
        ]
