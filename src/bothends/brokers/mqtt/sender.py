"""Publishes with QoS 1, and reads the reason in each acknowledgement."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence

from paho.mqtt.reasoncodes import ReasonCode

from bothends.brokers.mqtt.connection import NOT_AUTHORIZED, MqttConnection, MqttConnectionSettings, OutgoingMqttMessage
from bothends.brokers.mqtt.messages import EncodedMqttMessage
from bothends.brokers.mqtt.notes import RetainedMetadataStore, topic_note
from bothends.errors import Blame, PublishError
from bothends.telemetry import logs

_NOTE_S = 2.0
"""Seconds for which a topic's metadata is cached, on the connection that has read it."""
_NO_SUBSCRIBER = 0x10
_BLAMES = {
    NOT_AUTHORIZED: (Blame.TOPIC, "denied"),
    0x90: (Blame.TOPIC, "denied"),
    0x97: (Blame.TOPIC, "queue_full"),
    0x99: (Blame.MESSAGE, "invalid"),
}
_log = logs.get("brokers")


class MqttSender:
    """Publishes messages to an MQTT server. Implements ``Sender``."""

    def __init__(self, address: MqttConnectionSettings) -> None:
        self._notes = RetainedMetadataStore(address)
        self._topics: dict[str, tuple[MqttConnection, float, int]] = {}
        self._unheard: set[str] = set()

    def send(self, topic: str, messages: Sequence[EncodedMqttMessage]) -> Mapping[int, PublishError]:
        connection, partitions = self._route(topic)
        most = getattr(connection.granted, "MaximumPacketSize", None)
        errors = {
            index: PublishError(
                f"topic {topic!r}: a packet of {message.packet_bytes} bytes, and the server takes {most}",
                blame=Blame.MESSAGE,
                reason="too_large",
            )
            for index, message in enumerate(messages)
            if most is not None and message.packet_bytes > most
        }
        fitting = {
            index: OutgoingMqttMessage(f"{topic}/{message.spread % partitions}", message.payload, message.properties)
            for index, message in enumerate(messages)
            if index not in errors
        }
        for (index, sent), reason in zip(fitting.items(), connection.publish(list(fitting.values())), strict=True):
            if reason.is_failure:
                errors[index] = _refusal(sent.topic, reason)
            elif reason.value == _NO_SUBSCRIBER and topic not in self._unheard:
                self._unheard.add(topic)
                _log.warning(
                    "no_subscriber",
                    topic=topic,
                    effect="the server has accepted an event, and dropped it",
                    do="run bothends topics create for each consumer of this topic",
                )
        return errors

    def _route(self, topic: str) -> tuple[MqttConnection, int]:
        """Returns the connection and the topic's partition count. The topic's metadata is read again on each new connection,
        because a server that has lost it has lost the consumers' sessions too."""
        connection = self._notes.connection()
        read_on, at_s, partitions = self._topics.get(topic, (None, 0.0, 0))
        if read_on is not connection or time.monotonic() > at_s + _NOTE_S:
            if (note := self._notes.read(topic_note(topic))) is None:
                raise PublishError(
                    f"topic {topic!r} does not exist; create it with: bothends topics create",
                    blame=Blame.TOPIC,
                    reason="unknown_topic",
                )
            partitions = note.partitions
            self._topics[topic] = connection, time.monotonic(), partitions
        return connection, partitions

    def close(self) -> None:
        self._notes.close()


def _refusal(topic: str, reason: ReasonCode) -> PublishError:
    blame, name = _BLAMES.get(reason.value, (Blame.BROKER, "unavailable"))
    return PublishError(f"the MQTT server refuses a message to {topic!r}: {reason}", blame=blame, reason=name)
