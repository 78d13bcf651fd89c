"""Finds settings by which an MQTT server loses messages that it has confirmed. The protocol shows few of them."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import closing

from bothends.brokers.mqtt.connection import (
    ANSWER_S,
    FOR_EVER,
    WINDOW,
    MqttConnection,
    MqttConnectionSettings,
    OutgoingMqttMessage,
    wait_for_any,
)
from bothends.brokers.mqtt.notes import IDENTITY, MqttMetadataStore
from bothends.core.risks import ConfigurationRisk
from bothends.errors import Blame, PublishError

_PROBE_KEEP_S = 600
_NEVER_S = 10 * 365 * 86_400
"""Servers write "never" as a very long time."""
_NO_LIMIT = "remove the limit; for Mosquitto set max_queued_messages 0 and max_queued_bytes 0"
_VERSION, _DROPPED = "$SYS/broker/version", "$SYS/broker/publish/messages/dropped"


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
        f"the MQTT server confirmed {confirmed + 1} messages for a session, and kept {kept}: "
        f"a consumer that falls behind loses events without a report",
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
            "the MQTT server lets messages expire, also the retained messages in which bothends notes its topics: "
            f"{IDENTITY!r} in {identity.expiry_s / 3600:.1f} h",
            "remove the server's limit for the Message Expiry Interval; once the notes are gone, run `bothends topics recover`",
        )


def server_risks(notes: MqttMetadataStore, probe: int) -> list[ConfigurationRisk]:
    if unfit := changed_names(notes):
        return [unfit]
    risks = [
        queue_limit(notes.address, probe)
        or ConfigurationRisk(
            "unknown", "queue_size", f"MQTT does not show how many messages a session keeps; {probe} were tried", _NO_LIMIT
        ),
        *_expiries(notes),
    ]
    try:
        system_values = {
            name: message.payload for name, message in (notes.retained(_VERSION) | notes.retained(_DROPPED)).items()
        }
    except PublishError as error:
        if error.blame is not Blame.TOPIC:
            raise
        system_values = {}
    if (dropped := system_values.get(_DROPPED, b"")).isdigit() and int(dropped):
        risks.append(
            ConfigurationRisk(
                "warning",
                "dropped",
                f"the MQTT server has dropped {int(dropped)} messages of some clients since its start",
                _NO_LIMIT,
            )
        )
    if system_values.get(_VERSION, b"").startswith(b"mosquitto"):
        return [
            *risks,
            ConfigurationRisk(
                "error",
                "durability",
                "Mosquitto confirms from memory: its crash loses the events since its last save",
                "use another broker for events that must outlive that; else set persistence true and a short autosave_interval",
            ),
        ]
    return [
        *risks,
        ConfigurationRisk(
            "unknown",
            "durability",
            "MQTT does not show whether the server stores what it confirms",
            "check that sessions and retained messages outlive a crash",
        ),
    ]
