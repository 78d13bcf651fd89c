"""Counts the requests that the clouds would bill. An emulator's rate says nothing about its service, but these numbers do."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from http.client import HTTPConnection
from pkgutil import resolve_name
from typing import NamedTuple
from unittest.mock import patch
from urllib.parse import urlsplit

from bench import places, traffic
from bench.bare import Meter
from bothends.brokers import open_broker

__all__ = ["CLOUDS", "EVENTS", "KEYS", "count"]

EVENTS, KEYS = 1_000, 100
_WAIT_S = 1
_NO_SEARCH = {"AWS_EC2_METADATA_DISABLED": "true", "NO_GCE_CHECK": "True"}
"""Keeps the SDKs from looking for credentials at metadata addresses."""

Counting = Callable[[str, str], AbstractContextManager[Callable[[], int]]]
"""Is given URL and topic, and yields a function that returns the number of requests so far."""


def _calls_of(owner: str, method: str) -> Counting:
    @contextmanager
    def counting(url: str, topic: str) -> Iterator[Callable[[], int]]:
        made, original = list[None](), getattr(resolve_name(owner), method)

        def counted(*arguments: object, **options: object) -> object:
            made.append(None)
            return original(*arguments, **options)

        with patch(f"{owner}.{method}", counted):
            yield lambda: len(made)

    return counting


@contextmanager
def _at_stand_in(url: str, topic: str) -> Iterator[Callable[[], int]]:
    def of(path: str) -> int:
        with closing(HTTPConnection(urlsplit(url).netloc.rpartition("@")[2], timeout=30)) as connection:
            connection.request("GET", f"/$stand-in/{path}")
            return int(sum(json.load(connection.getresponse()).values()))

    yield lambda: of(topic) + of(f"{topic}/subscriptions/{topic}")


class Cloud(NamedTuple):
    counting: Counting
    least: int
    """Requests for ``EVENTS`` that the service's batch sizes allow."""
    wait_s: int | None
    """The adapter's default. None: the emulator ends each wait early, so its idle hour says nothing."""


CLOUDS = {
    # Ten entries to publish, to receive and to delete.
    "sqs": Cloud(_calls_of("botocore.client.BaseClient", "_make_api_call"), 3 * EVENTS // 10, 20),
    # One key to publish; a thousand messages to pull and to acknowledge.
    "pubsub": Cloud(_calls_of("bothends.brokers.pubsub.client.PubSubClient", "call"), KEYS + 2, None),
    # Two batches of 256 KB to send, a session for each key, and a settlement for each message.
    "servicebus": Cloud(_at_stand_in, 2 + KEYS + EVENTS, 55),
}


def count(service: str, idle_s: float) -> tuple[int, float | None]:
    """Returns the requests of publishing and reading ``EVENTS``, and those of a consumer's idle hour. That is calculated from
    ``idle_s`` with waits of one second."""
    cloud, url = CLOUDS[service], places.service_url(service)
    hasty = f"{url}{'&' if '?' in url else '?'}wait_s={_WAIT_S}"
    with (
        patch.dict(os.environ, _NO_SEARCH),
        closing(open_broker(hasty)) as broker,
        places.topic(broker, 1) as topic,
        traffic.consumer(broker, topic) as subscribe,
        traffic.records(topic, EVENTS, KEYS) as records,
        cloud.counting(url, topic) as so_far,
    ):
        before, read = so_far(), Meter(EVENTS)
        traffic.publish(broker, [records], Meter(EVENTS))
        with closing(subscribe(lambda _: None)) as subscription:
            traffic.read(subscription, read)
        if read.left:
            raise SystemExit(f"{service}: {read.left} events did not arrive")
        busy = so_far() - before
        if cloud.wait_s is None:
            return busy, None
        with closing(subscribe(lambda _: None)) as subscription:
            subscription.poll(1, 1.5 * _WAIT_S)  # opens the queue, and ends in the middle of a wait
            before, began = so_far(), time.monotonic()
            subscription.poll(1, idle_s)
            return busy, (so_far() - before) / (time.monotonic() - began) * 3600 * _WAIT_S / cloud.wait_s
