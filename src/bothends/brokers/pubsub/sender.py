"""Publishes to Pub/Sub with plain requests. Only the SDK's batching client pauses a key after a failure, so no key has to be
resumed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from google.pubsub_v1 import PublishRequest

from bothends.brokers.log.refusing import not_sent
from bothends.brokers.pubsub.client import CALL_S, PubSubClient
from bothends.errors import Blame, PublishError

_SLOWEST_BYTES_S = 500_000
"""The upload rate that a request's timeout allows for: half of what Pub/Sub accepts for one ordering key."""


class PubSubSender:
    """Publishes messages to Pub/Sub topics. Implements ``Sender``."""

    def __init__(self, client: PubSubClient) -> None:
        self._client = client

    def send(self, topic: str, messages: Sequence[Any]) -> Mapping[int, PublishError]:
        """Publishes the messages, and returns the errors of the unconfirmed ones by index. One message that breaks the topic's
        schema fails the whole request, so the request is halved until that message is found."""
        path, start, count = self._client.target.topic(topic), 0, len(messages)
        while chunk := messages[start : start + count]:
            try:
                self._publish(path, chunk)
                start += len(chunk)
            except PublishError as error:
                if error.blame is not Blame.MESSAGE:
                    return dict.fromkeys(range(start, len(messages)), error)
                if len(chunk) == 1:
                    return {start: error} | dict.fromkeys(range(start + 1, len(messages)), not_sent(error))
                count = len(chunk) // 2
        return {}

    def _publish(self, path: str, messages: Sequence[Any]) -> None:
        request = PublishRequest.pb()(topic=path, messages=messages)
        timeout_s = CALL_S + request.ByteSize() / _SLOWEST_BYTES_S
        answer = self._client.call("publish", path, PublishRequest.wrap(request), timeout_s)
        if len(answer.message_ids) != len(messages):
            raise PublishError(
                f"{path} has confirmed {len(answer.message_ids)} of {len(messages)} messages",
                blame=Blame.BROKER,
                reason="unavailable",
            )

    def close(self) -> None:
        self._client.close()
