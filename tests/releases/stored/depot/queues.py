"""Keeps the queues of ``memqueue://`` in ``queues.json`` between two processes, as a real broker would keep them.

The file has what bothends gave the broker: the names and owners of queues, and the messages that no worker has settled.
"""

import json
import os
from contextlib import contextmanager
from pathlib import Path

from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing

_FILE = Path("queues.json")


@contextmanager
def in_file():
    """Does nothing for other brokers."""
    url = os.environ.get("BOTHENDS_BROKER_URL", "")
    if not url.startswith("memqueue:"):
        yield
        return
    server = open_broker(url).server
    if _FILE.exists():
        _fill(server, json.loads(_FILE.read_text()))
    yield
    _FILE.write_text(json.dumps(_described(server), indent=1) + "\n")


def _described(server):
    return {
        "id": server.identity(),
        "topics": sorted(server._topics),
        "queues": [
            {
                "group": place.group,
                "topic": place.topic,
                "id": queue.state.id,
                "owner": queue.state.owner,
                "messages": [
                    {
                        "key": _text(one.sent.key),
                        "value": _text(one.sent.value),
                        "headers": [f"{name}={_text(value)}" for name, value in one.sent.headers],
                    }
                    for one in queue.messages.values()
                ],
            }
            for place, queue in server._queues.items()
        ],
    }


def _fill(server, described):
    from bothends.brokers.queue.contract import ConsumerQueueId  # the releases, which import this file too, lack this name

    server._id = described["id"]
    for topic in described["topics"]:
        server.create_topic(topic)
    for queue in described["queues"]:  # each topic has one
        owner = queue["owner"] and DatabaseId(*queue["owner"])
        server.declare(ConsumerQueueId(queue["group"], queue["topic"]), id=queue["id"], owner=owner)
        for one in queue["messages"]:
            headers = [(name, _bytes(value)) for name, _, value in (header.partition("=") for header in one["headers"])]
            server.send(queue["topic"], [Outgoing(queue["topic"], _bytes(one["key"]), _bytes(one["value"]), headers)])


def _text(value):
    return None if value is None else value.decode("latin-1")


def _bytes(text):
    return None if text is None else text.encode("latin-1")
