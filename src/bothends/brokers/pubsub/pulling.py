"""Pulls from one subscription, with one request at a time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from google.pubsub_v1 import PullResponse

from bothends.brokers.contract import Partition
from bothends.brokers.pubsub.client import PubSubClient
from bothends.brokers.pubsub.messages import record_of
from bothends.brokers.queue.contract import QueueDelivery, Ticket
from bothends.errors import Blame, PublishError
from bothends.telemetry import logs

ID = "bothends-id"
"""The label that tells a subscription from an earlier one of its name."""
_SHORT_WAIT_S = 2.0
"""Seconds that a pull waits when the caller wants no wait, because ``return_immediately`` is deprecated."""
_log = logs.get("brokers")


class PubSubQueue:
    """Pulls and acknowledges the messages of one Pub/Sub subscription. Implements ``Queue``. ``subscription`` has
    the settings that were found when the reader was opened."""

    def __init__(self, client: PubSubClient, subscription: Any, partition: Partition) -> None:
        self._client, self._partition, self._lease_s = client, partition, client.target.lease_s
        self._path, self._id = subscription.name, subscription.labels.get(ID, "")
        self._first_lease_s = subscription.ack_deadline_seconds

    def take(self, most: int, wait_s: float) -> list[QueueDelivery]:
        wait_s = wait_s or min(_SHORT_WAIT_S, self._client.target.wait_s)
        request = {"subscription": self._path, "max_messages": most}
        try:
            received = PullResponse.pb(self._client.call("pull", self._path, request, wait_s)).received_messages
        except PublishError as error:
            if error.reason != "timeout":
                raise
            self._check()
            return []
        if received and self._first_lease_s != self._lease_s:
            try:
                self.extend([delivery.ack_id for delivery in received])
            except PublishError as error:
                _log.debug("lease_not_set", error=error, effect="the subscription's deadline holds until the next renewal")
        return [
            QueueDelivery(
                record_of(delivery.message, self._partition, self._id), delivery.ack_id, delivery.delivery_attempt != 1
            )
            for delivery in received
        ]

    def _check(self) -> None:
        """Raises PublishError if the connection is dead or the subscription was recreated. A pull that times out looks the same
        in those cases as on an empty subscription."""
        if self._client.call("get_subscription", self._path, {"subscription": self._path}).labels.get(ID, "") != self._id:
            raise PublishError(f"{self._path} was deleted and created again", blame=Blame.TOPIC, reason="unknown_topic")

    def extend(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        failed = self._tell("modify_ack_deadline", tickets, ack_deadline_seconds=self._lease_s)
        if any(why.startswith("TRANSIENT") for why in failed.values()):
            raise PublishError(f"{self._path} has not renewed all leases", blame=Blame.BROKER, reason="unavailable")
        return list(failed)

    def settle(self, tickets: Sequence[Ticket]) -> Sequence[Ticket]:
        return [ticket for ticket, why in self._tell("acknowledge", tickets).items() if why.startswith("TRANSIENT")]

    def release(self, tickets: Sequence[Ticket]) -> None:
        """Gives messages back by shortening their leases to one second. With a deadline of 0, Google's emulator would deliver a
        key's later messages first."""
        self._tell("modify_ack_deadline", tickets, ack_deadline_seconds=1)

    def _tell(self, method: str, tickets: Sequence[Ticket], **more: int) -> Mapping[Ticket, str]:
        """Calls the API ``method`` for these ack ids, and returns the reason for each that failed. Only a subscription with
        exactly-once delivery reports such reasons."""
        try:
            self._client.call(method, self._path, {"subscription": self._path, "ack_ids": tickets, **more})
        except PublishError as error:
            reasons = getattr(error.__cause__, "metadata", None) or {}
            if not (failed := {ticket: reasons[ticket] for ticket in tickets if ticket in reasons}):
                raise
            return failed
        return {}

    def close(self) -> None:
        self._client.close()
