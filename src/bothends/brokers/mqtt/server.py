"""Manages topics and queues on an MQTT server, and reads their sessions on the poll thread. A queue consists of a metadata note
and one persistent session for each partition, which the server fills while no worker is connected.

This module also finds the settings by which the server loses messages that it has confirmed. The protocol shows few of them.
"""

from __future__ import annotations

import re
import uuid
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from urllib.parse import unquote

from msgspec.structs import replace

from bothends.base.events import queue_of
from bothends.brokers.contract import DatabaseId, Partition, QueueState, Resource, TopicState
from bothends.brokers.mqtt.connection import (
    ANSWER_S,
    FOR_EVER,
    WINDOW,
    MqttConnection,
    MqttConnectionSettings,
    OutgoingMqttMessage,
    wait_for_any,
)
from bothends.brokers.mqtt.messages import record_of
from bothends.brokers.mqtt.notes import IDENTITY, MqttMetadataStore, MqttRetainedMetadata, level, queue_note, topic_note
from bothends.brokers.queue.contract import ConsumerQueueId, QueueDelivery, QueueLost
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import logs

_PROBE_KEEP_S = 600
_NEVER_S = 10 * 365 * 86_400
"""Servers write "never" as a very long time."""
_NO_LIMIT = "remove the limit; for Mosquitto set max_queued_messages 0 and max_queued_bytes 0"
_VERSION, _DROPPED = "$SYS/broker/version", "$SYS/broker/publish/messages/dropped"
_DOUBTED_READS = 4
"""How many more times a missing broker identity is read if topics exist, before a new one is made. A new identity stops every
relay."""
_FILTER = re.compile(r"(?!\$share/)(?:(?:\+|[^/+#]*)/)*(?:\+|#|[^/+#]*)")
_FILTER_MAX = 1_000
_log = logs.get("brokers")
_ARRIVED_MAX = 10 * WINDOW
"""No more messages are read while this many wait here. Only messages with QoS 0 can exceed the receive window."""


def queue_limit(address: MqttConnectionSettings, probe: int) -> ConfigurationRisk | None:
    """Tests whether the server drops queued messages: publishes ``probe`` empty messages to a session without a client, and
    returns a risk if not all confirmed ones are kept."""
    if not probe:
        return None
    name = uuid.uuid4().hex
    session, topic = f"bothends:probe:{name}", f"bothends/probe/{name}"
    with closing(MqttConnection(address, session, keep_s=_PROBE_KEEP_S)) as connection:
        connection.subscribe(topic)
    confirmed = kept = 0
    with closing(MqttConnection(address)) as connection:
        # This raises on a denial, which would otherwise look like an empty queue.
        connection.tell([OutgoingMqttMessage(topic, b"")])
        for start in range(1, probe, WINDOW):
            reasons = connection.publish([OutgoingMqttMessage(topic, b"")] * min(WINDOW, probe - start))
            confirmed += sum(not reason.is_failure for reason in reasons)
    with closing(MqttConnection(address, session, keep_s=_PROBE_KEEP_S)) as connection:
        while kept <= confirmed and (connection.arrived or wait_for_any([connection], ANSWER_S)):
            connection.step()
            while connection.arrived:
                connection.client.ack(connection.arrived.popleft().mid, 1)
                kept += 1
        # This raises in an outage, which would otherwise look like dropped messages.
        connection.ping()
    MqttConnection(address, session, keep_s=0).close()
    if kept > confirmed:
        return None
    return ConfigurationRisk(
        "error",
        "queue_limit",
        f"the MQTT server confirmed {confirmed + 1} messages for a session, but kept only {kept}: a consumer that falls "
        "behind silently loses events",
        _NO_LIMIT,
    )


def changed_names(notes: MqttMetadataStore) -> ConfigurationRisk | None:
    if notes.keeps_dots():
        return None
    return ConfigurationRisk(
        "error",
        "topic_names",
        "the MQTT server changes the dots in a topic's name, as RabbitMQ's plug-in does, so bothends cannot find its topics",
        "use another MQTT server, or reach RabbitMQ by amqp://",
    )


def _expiries(notes: MqttMetadataStore) -> Iterator[ConfigurationRisk]:
    connection = MqttConnection(notes.address, f"bothends:probe:{uuid.uuid4().hex}")
    keep_s = getattr(connection.granted, "SessionExpiryInterval", FOR_EVER)
    connection.end()
    if keep_s < _NEVER_S:
        yield ConfigurationRisk(
            "warning",
            "session_expiry",
            f"the MQTT server ends a session after {keep_s / 3600:g} h without a worker, so a longer outage loses its events",
            "remove the server's limit for the Session Expiry Interval",
        )
    identity = notes.retained(IDENTITY).get(IDENTITY)
    if identity is not None and identity.expiry_s is not None and identity.expiry_s < _NEVER_S:
        yield ConfigurationRisk(
            "error",
            "message_expiry",
            "the MQTT server lets messages expire, including the retained messages in which bothends stores its topic "
            f"metadata: {IDENTITY!r} expires in {identity.expiry_s / 3600:.1f} h",
            "remove the server's limit for the Message Expiry Interval; if the retained messages have already expired, run "
            "`bothends topics recover`",
        )


def server_risks(notes: MqttMetadataStore, probe: int) -> list[ConfigurationRisk]:
    if unfit := changed_names(notes):
        return [unfit]
    what = f"MQTT does not show how many messages a session keeps; {probe} were tried"
    limit = queue_limit(notes.address, probe) or ConfigurationRisk("unknown", "queue_size", what, _NO_LIMIT)
    risks = [limit, *_expiries(notes)]
    try:
        system_values = {
            name: message.payload for name, message in (notes.retained(_VERSION) | notes.retained(_DROPPED)).items()
        }
    except PublishError as error:
        if error.blame is not Blame.TOPIC:
            raise
        system_values = {}
    if (dropped := system_values.get(_DROPPED, b"")).isdigit() and int(dropped):
        what = f"the MQTT server has dropped {int(dropped)} messages of some clients since its start"
        risks.append(ConfigurationRisk("warning", "dropped", what, _NO_LIMIT))
    if system_values.get(_VERSION, b"").startswith(b"mosquitto"):
        what = "Mosquitto confirms messages before it writes them to disk: a crash loses the events since its last save"
        fix = (
            "use another broker for events that must survive a crash; otherwise set persistence true and a short "
            "autosave_interval"
        )
        return [*risks, ConfigurationRisk("error", "durability", what, fix)]
    what = "MQTT does not show whether the server stores what it confirms"
    fix = "check that sessions and retained messages survive a crash"
    return [*risks, ConfigurationRisk("unknown", "durability", what, fix)]


def session_of(place: ConsumerQueueId, number: int | str) -> str:
    return f"bothends:{level(place.group)}:{level(place.topic)}:{number}"


def _filter_of(topic: str, number: int | str) -> str:
    if (topic_filter := queue_of(topic)) is None:
        return f"{topic}/{number}"
    if not 0 < len(topic_filter) <= _FILTER_MAX or not topic_filter.isprintable() or not _FILTER.fullmatch(topic_filter):
        raise ConfigError(f"{topic[:100]!r} is not a valid topic filter; write it like queue:tills/+/sales, without $share")
    return topic_filter


def _refuse(risk: ConfigurationRisk | None) -> None:
    if risk is not None:
        raise ConfigError(f"{risk.what}; {risk.fix}")


class MqttAdmin:
    """Manages the topics and queues of an MQTT server. Implements ``Server``. ``probe`` is the number of messages
    that a session must keep in a test before a queue is created."""

    def __init__(self, address: MqttConnectionSettings, probe: int, lease_s: int) -> None:
        self._address, self._probe, self._probed = address, probe, False
        self._notes = MqttMetadataStore(address)
        self._lease_s = lease_s
        """MQTT has no leases, but a worker that hangs keeps its partitions for so long."""

    def identity(self) -> str:
        """Returns the broker's identity, and creates one if the server has no topics yet. A server with topics has had an
        identity, which outboxes have recorded, so a missing one raises PublishError."""
        if (note := self._notes.read(IDENTITY, surely=True)) is not None:
            return note.id
        if self._has_topics():
            raise PublishError(
                f"the MQTT server has topics, but does not send the retained message {IDENTITY!r}; if it was removed or has "
                "expired, run: bothends topics recover",
                blame=Blame.BROKER,
                reason="unavailable",
            )
        return self._new_identity()

    def _has_topics(self) -> bool:
        return bool(self._notes.retained(topic_note("") + "+"))

    def _new_identity(self) -> str:
        _refuse(changed_names(self._notes))
        self._notes.write(IDENTITY, MqttRetainedMetadata(uuid.uuid4().hex))
        if (note := self._notes.read(IDENTITY, surely=True)) is None:
            raise PublishError(
                f"the MQTT server does not return the retained message {IDENTITY!r}; let this user read it",
                blame=Blame.BROKER,
                reason="denied",
            )
        return note.id

    def ping(self, timeout_s: float) -> None:
        self._notes.connection(timeout_s).ping(timeout_s)

    def topic(self, name: str) -> TopicState:
        try:
            note = self._notes.read(topic_note(name))
        except PublishError as error:
            if error.blame is not Blame.TOPIC:
                raise
            return TopicState("denied", detail=str(error))
        return TopicState("ok", note.partitions) if note else TopicState("missing", detail="there is no such topic")

    def create_topic(self, name: str, partitions: int = 1) -> bool:
        """Creates the topic, and returns False if it exists. Also gives the server an identity if it has none, so that two
        relays do not each create one later."""
        if self._notes.read(IDENTITY, surely=True) is None and not (
            self._has_topics() and any(self._notes.read(IDENTITY, surely=True) for _ in range(_DOUBTED_READS))
        ):
            self._new_identity()
        if self._notes.read(topic_note(name), surely=True) is not None:
            return False
        _refuse(changed_names(self._notes))
        self._notes.write(topic_note(name), MqttRetainedMetadata(uuid.uuid4().hex, partitions))
        return True

    def delete_topic(self, name: str) -> None:
        self._notes.write(topic_note(name), None)

    def partitions(self, place: ConsumerQueueId, *, surely: bool = False) -> int:
        """Returns the number of a queue's sessions; 0 if there is no such queue."""
        return note.partitions if (note := self._notes.read(queue_note(place), surely=surely)) else 0

    def _needed(self, topic: str) -> int:
        return 1 if queue_of(topic) is not None else self.topic(topic).partitions

    def state(self, place: ConsumerQueueId) -> QueueState | None:
        topics = _filter_of(place.topic, "+")
        if not place.group:
            return QueueState(topics, ordered=True)
        if (note := self._notes.read(queue_note(place))) is None:
            return None
        broken = ""
        if note.partitions < self._needed(place.topic):
            broken = "its topic was created again with more partitions; run: bothends topics create"
        return QueueState(
            session_of(place, "*"), ordered=True, id=note.id, owner=note.owner, broken=broken, lease_s=self._lease_s
        )

    def create(self, place: ConsumerQueueId) -> bool:
        """Creates the queue's missing sessions, and returns False if there were none. It connects only to sessions that the
        queue's metadata does not list yet, so that no worker is disconnected."""
        _filter_of(place.topic, 0)
        is_foreign = queue_of(place.topic) is not None
        topic = MqttRetainedMetadata("") if is_foreign else self._notes.read(topic_note(place.topic), surely=True)
        if topic is None:
            raise PublishError(f"topic {place.topic!r} does not exist", blame=Blame.TOPIC, reason="unknown_topic")
        needed = topic.partitions
        note = self._notes.read(queue_note(place), surely=True) or MqttRetainedMetadata(uuid.uuid4().hex, 0)
        if note.partitions >= needed:
            return False
        if not self._probed:
            _refuse(changed_names(self._notes) or queue_limit(self._address, self._probe))
        self._probed = True
        for number in range(note.partitions, needed):
            with closing(MqttConnection(self._address, session_of(place, number))) as connection:
                connection.subscribe(_filter_of(place.topic, number))
        self._notes.write(queue_note(place), replace(note, partitions=needed))
        return True

    def places(self, group: str, *, surely: bool = False) -> list[ConsumerQueueId]:
        names = self._notes.retained(queue_note(ConsumerQueueId(group, "")) + "+", surely=surely)
        return [ConsumerQueueId(group, unquote(name.rpartition("/")[2])) for name in names]

    def delete(self, place: ConsumerQueueId) -> None:
        """Deletes the queue and ends its sessions. The metadata is removed first, so that no worker starts the sessions
        again."""
        count = self.partitions(place, surely=True)
        self._notes.write(queue_note(place), None)
        for number in range(count):
            MqttConnection(self._address, session_of(place, number), keep_s=0).close()

    def set_owner(self, place: ConsumerQueueId, database: DatabaseId) -> None:
        if (note := self._notes.read(queue_note(place), surely=True)) is not None:
            self._notes.write(queue_note(place), replace(note, owner=database))

    def reader(self, place: ConsumerQueueId, partition: Partition, wake: Callable[[], None]) -> MqttSessionReader:
        """Connects to a partition's session and returns its reader. It subscribes every time: connecting recreates a lost
        session without its subscription, and the next worker could not detect that."""
        if partition.number >= self.partitions(place):
            raise PublishError(f"the queue has no partition {partition.number}", blame=Blame.BROKER, reason="unknown_topic")
        connection = MqttConnection(self._address, session_of(place, partition.number))
        with ExitStack() as unless_opened:
            unless_opened.callback(connection.close)
            if not connection.resumed:
                self._report_loss(place, partition.number, connection)
            connection.subscribe(_filter_of(place.topic, partition.number))
            if not connection.resumed:
                raise PublishError(
                    f"the server started a new session for {place.topic!r} instead of resuming the old session",
                    blame=Blame.BROKER,
                    reason="unavailable",
                )
            unless_opened.pop_all()
        return MqttSessionReader(connection, partition)

    def _report_loss(self, place: ConsumerQueueId, number: int, connection: MqttConnection) -> None:
        """Reports a lost session by giving the queue a new id, for which ``health`` shows ``topic_lost``. If that fails, ends
        the session again, so that the next connection detects the loss."""
        try:
            if (note := self._notes.read(queue_note(place))) is None:
                raise PublishError(f"there is no queue for {place.topic!r}", blame=Blame.TOPIC, reason="unknown_topic")
            _log.error(
                "session_lost",
                consumer=place.group,
                topic=place.topic,
                partition=number,
                effect="the events that the session held, and those published since, are lost",
                do="publish them again; let the server keep sessions on disk, without expiry",
            )
            self._notes.write(queue_note(place), replace(note, id=uuid.uuid4().hex))
        except PublishError:
            connection.end()
            raise

    def risks(self, topic: str | None) -> list[ConfigurationRisk]:
        return [] if topic else server_risks(self._notes, self._probe)

    def resources(self, topic: str, groups: Sequence[str]) -> list[Resource]:
        topics, notes = _filter_of(topic, "+"), {"readwrite": "bothends/#"}
        resources = [
            Resource(
                "session",
                session_of(ConsumerQueueId(group, topic), "*"),
                {
                    "client id": session_of(ConsumerQueueId(group, topic), "PARTITION"),
                    "subscription": _filter_of(topic, "PARTITION"),
                    "QoS": "1",
                    "Session Expiry Interval": "4294967295",
                    "made by": "bothends topics create",
                },
            )
            for group in groups
        ]
        if queue_of(topic) is None:
            resources.insert(0, Resource("retained message", topic_note(topic), {"made by": "bothends topics create"}))
            resources.append(Resource("rights", "relay", {"write": topics} | notes))
        return [*resources, Resource("rights", "worker", {"read": topics} | notes)]

    def close(self) -> None:
        self._notes.close()


class MqttSessionReader:
    """Reads one MQTT session. Implements ``Reader``. MQTT requires acknowledgements in the order of arrival. So a settled
    message is acknowledged only after all earlier ones, and until then would be redelivered with them."""

    def __init__(self, connection: MqttConnection, partition: Partition) -> None:
        self.connection, self._partition = connection, partition
        self.problem: PublishError | None = None
        self._out: deque[tuple[int, int]] = deque()
        """Offset and packet number of each message that was handed out and is not acknowledged."""
        self._unsettled: set[int] = set()

    def has_room(self) -> bool:
        return len(self.connection.arrived) < _ARRIVED_MAX

    def take(self, most: int) -> list[QueueDelivery]:
        try:
            self.connection.step(WINDOW if self.has_room() else 0)
        except PublishError as error:
            self.problem = error
            raise QueueLost(str(error)) from error
        arrived, taken = self.connection.arrived, []
        for _ in range(min(most, len(arrived))):
            message = arrived.popleft()
            record = record_of(self._partition, message)
            taken.append(QueueDelivery(record, message.mid, message.again))
            if message.mid:
                self._out.append((record.origin.offset, message.mid))
                self._unsettled.add(record.origin.offset)
        return taken

    def settle(self, offsets: Sequence[int]) -> None:
        self._unsettled.difference_update(offsets)
        while self._out and self._out[0][0] not in self._unsettled:
            self.connection.client.ack(self._out.popleft()[1], 1)

    def close(self, timeout_s: float) -> None:
        try:
            if self.problem is None:
                self.connection.ping(timeout_s)  # a socket that closes with unread data can lose what it has sent
        except PublishError as error:
            _log.debug("connection_not_closed", error=error)
        finally:
            self.connection.close()
