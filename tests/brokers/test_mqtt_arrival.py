"""What paho writes into a PUBLISH packet is read back from it."""

import pytest
from paho.mqtt.packettypes import PacketTypes

from bothends.brokers.mqtt.connection import IncomingMqttMessage, arrival_of, properties_of

PAIRS = [("name", "ä" * 300), ("name", ""), ("", "x")]
EVERY = dict(
    PayloadFormatIndicator=1,
    MessageExpiryInterval=70_000,
    ContentType="text/plain",
    ResponseTopic="back",
    CorrelationData=b"\x26\xff",
    SubscriptionIdentifier=[5, 20_000],
    TopicAlias=300,
    UserProperty=PAIRS,
)


def test_every_property_of_a_message_is_read_or_passed_over():
    packet = b"\0\3a/b\1\2" + bytes(properties_of(PacketTypes.PUBLISH, **EVERY).pack()) + b"\x26body"
    assert arrival_of(0x3A, packet) == IncomingMqttMessage("a/b", b"\x26body", 258, True, PAIRS, "text/plain", 70_000)


def test_a_message_with_qos_0_has_no_number():
    assert arrival_of(0x31, b"\0\1a\0body") == IncomingMqttMessage("a", b"body", 0, False, [], "")


@pytest.mark.parametrize("packet", [b"", b"\0\5a", b"\0\1a\5\1\1", b"\0\1a\1\x7f", b"\0\1a\3\3\0\4text", b"\0\0" + b"\xff" * 5])
def test_a_malformed_packet_is_refused(packet):
    with pytest.raises(ValueError, match="a message"):
        arrival_of(0x30, packet)
