"""Shares a consumer's MQTT sessions among its workers. A session has one client, and a second client disconnects the first. So
a worker connects only to the partitions that it holds in the consumer's database."""

import socket
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, cast

from bothends.base.events import queue_of
from bothends.brokers.contract import Partition, QueueState, StartAt
from bothends.brokers.log.group_membership import IdlePollWaker
from bothends.brokers.log.log import ConsumerGroupMember, PartitionAssignment, Records, TopicMetadata, check_claim
from bothends.brokers.log.memberships import GroupMembershipManager
from bothends.brokers.mqtt.connection import wait_for_any
from bothends.brokers.mqtt.server import MqttAdmin, MqttSessionReader
from bothends.brokers.queue.contract import ConsumerQueueId, Reader
from bothends.brokers.queue.subscription import QueueSubscription
from bothends.brokers.resting import RestingSubscription
from bothends.brokers.time_limit import may_begin
from bothends.errors import Blame, PublishError, StoreUnavailable
from bothends.telemetry import logs

_AGAIN_S = 0.5
_REST_S = 0.5
"""Seconds for which an idle worker sleeps at most. Only a poll sends keep-alives, and shows that the worker is idle to the
features that check this once a second."""
_log = logs.get("brokers")


class _MqttSessionCountsByTopic(dict[str, int]):
    """The number of sessions for each topic. It implements the part of ``Records`` that a group needs if it stores no
    positions. The poll thread fills it, so a member keeps its partitions while the broker is unreachable."""

    polled_until_s = 0.0

    def topic(self, name: str) -> TopicMetadata | None:
        """Returns the topic's metadata from the cached counts. Raises PublishError if the worker has stopped polling, which
        stops its heartbeats."""
        if time.monotonic() > self.polled_until_s:
            raise PublishError("the worker does not poll", blame=Blame.BROKER, reason="unavailable")
        return TopicMetadata(f"mqtt:{name}", self[name]) if name in self else None

    def ends(self, topic: str) -> list[tuple[int, int]]:
        return [(0, 0)] * self[topic]


class _MqttSocketReadableEvent(threading.Event):
    """An event whose ``wait`` also returns when an MQTT session's socket is readable. MQTT readers have no threads that could
    set it."""

    def __init__(self, readers: dict[Partition, Reader]) -> None:
        super().__init__()
        self._readers = cast(dict[Partition, MqttSessionReader], readers)
        self._wakeup, self._waker = socket.socketpair()
        self._wakeup.setblocking(False)
        self._waker.setblocking(False)

    def set(self) -> None:
        super().set()
        with suppress(OSError):  # the socket is full, and so readable already, or it is closed
            self._waker.send(b"!")

    def wait(self, timeout: float | None = None) -> bool:
        connections = [reader.connection for reader in self._readers.values() if reader.has_room()]
        is_ready = wait_for_any(connections, timeout or 0.0, self._wakeup)
        with suppress(BlockingIOError):
            self._wakeup.recv(4096)
        return is_ready

    def close(self) -> None:
        self._wakeup.close()
        self._waker.close()


class MqttSubscription(QueueSubscription, RestingSubscription):
    """Reads the MQTT sessions of the partitions that this worker holds in its consumer group. If the worker has not polled for
    ``lease_s``, its membership expires."""

    def __init__(
        self,
        server: MqttAdmin,
        members: GroupMembershipManager,
        waker: IdlePollWaker,
        group: str,
        topics: Sequence[str],
        *,
        lease_s: float,
        **options: Any,
    ) -> None:
        super().__init__(server, group, topics, **options)
        self._mqtt, self._counts = server, _MqttSessionCountsByTopic()
        self._woken = self._arrival = _MqttSocketReadableEvent(self._readers)
        self._count_at_s: dict[str, float] = {}
        self._member = ConsumerGroupMember(group, f"anonymous-{uuid.uuid4().hex}", self._topics, StartAt())
        self._groups = members.create_membership(at_most_once=False, records=cast(Records, self._counts))
        self._joined, self._lease_s = False, lease_s
        self._waker = waker
        self._share: PartitionAssignment | None = None
        """The assignment that the latest poll has followed. None if that poll had none."""

    def rest(self, most_s: float, is_needed: Callable[[], bool]) -> bool:
        """Sleeps for up to ``most_s``, until a session has something to read, the assignment changes, or ``is_needed()`` is
        true. Returns False at once if a poll has work."""
        share = self._share

        def must_wake_up() -> bool:
            return is_needed() or self._groups.has_news(share)

        if share is None or not self._reads_all(share) or self._has_messages() or must_wake_up():
            return False
        with self._waker.set(must_wake_up, self.wake):
            self._arrival.wait(min(most_s, _REST_S, self._lease_s / 4))
        return True

    def _reads_all(self, share: PartitionAssignment) -> bool:
        return not self._refusals and len(self._counts) == len(self._topics) and self._readers.keys() == share.held.keys()

    def _has_messages(self) -> bool:
        """Returns whether a partition that is not paused has messages that were read from its socket and not delivered."""
        readers = cast(dict[Partition, MqttSessionReader], self._readers)
        return any(reader.connection.arrived for partition, reader in readers.items() if partition not in self._paused)

    def _wanted(self) -> list[Partition]:
        self._share = None
        for topic in self._topics:
            if topic not in self._counts and time.monotonic() >= self._count_at_s.get(topic, 0.0) and may_begin():
                self._count(topic)
        self._counts.polled_until_s = time.monotonic() + self._lease_s
        if not self._counts:
            return []
        if not self._joined:
            self._groups.join(self._member)
            self._joined = True
        try:
            share = self._share = self._groups.beat(self._member, ())
            held = {partition for partition in share.held if partition.number < self._counts[partition.topic]}
            surplus = share.surplus
        # The heartbeat thread reports this. Other workers may have the partitions by now.
        except StoreUnavailable:
            held, surplus = set(), []
        if lost := [partition for partition in self._readers if partition not in held]:
            self._drop(lost, lost=True)
        if reading := [partition for partition in surplus if partition in self._readers]:
            self._drop(reading, lost=False)
        if surplus:
            self._groups.give_up(self._member, surplus)
        held.difference_update(surplus)
        for partition in [refused for refused in self._refusals if refused not in held and refused.topic in self._counts]:
            del self._refusals[partition]
        return sorted(held)

    def _count(self, topic: str) -> None:
        """Looks up and caches how many sessions the topic's queue has. A worker of another database is refused here, before it
        takes over a session."""
        place = ConsumerQueueId(self._group, topic)
        try:
            if (state := self._mqtt.state(place)) is None or not (count := self._mqtt.partitions(place)):
                raise PublishError(f"there is no queue for {topic!r}", blame=Blame.TOPIC, reason="unknown_topic")
            self._checked(place, state)
        except PublishError as error:
            self._count_at_s[topic] = time.monotonic() + _AGAIN_S
            self._refused(Partition(topic, 0), error)
            return
        self._refusals.pop(Partition(topic, 0), None)
        self._counts[topic] = count

    def _checked(self, place: ConsumerQueueId, state: QueueState) -> QueueState:
        state = super()._checked(place, state)
        if self._database is not None and queue_of(place.topic) is not None:  # the session is this group's own
            check_claim(place.group, state.owner, self._database)
            if state.owner is None:
                self._mqtt.set_owner(place, self._database)
        if place.topic in self._counts and (count := self._mqtt.partitions(place)):  # it may have been created again
            self._counts[place.topic] = count
        return state

    def _refused(self, partition: Partition, error: PublishError) -> None:
        """Records that a partition cannot be opened. Logs one warning for each topic, not for each partition."""
        known = any(
            refused.topic == partition.topic and earlier_error.blame is Blame.TOPIC
            for refused, earlier_error in self._refusals.items()
        )
        self._refusals[partition] = error
        if error.blame is Blame.TOPIC and not known:
            _log.warning(
                "topic_unavailable", consumer=self._group, topic=partition.topic, reason=str(error), do="bothends topics create"
            )

    def close(self) -> None:
        if self._closed:
            return
        try:
            super().close()
        finally:
            self._arrival.close()
            try:
                self._groups.leave(self._member)
            except StoreUnavailable as error:
                _log.debug("group_not_left", error=error, effect="its partitions are free when its lease ends")
            finally:
                self._groups.close()
