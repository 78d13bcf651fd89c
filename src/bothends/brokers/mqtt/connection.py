"""Holds one connection to an MQTT 5 server, and parses its PUBLISH packets. The connection has no thread. It never reconnects,
because that would take a session back from the worker that reads it now."""

from __future__ import annotations

import selectors
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

from paho.mqtt.client import Client, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.exception import MQTTException
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode
from paho.mqtt.subscribeoptions import SubscribeOptions

from bothends.brokers.time_limit import time_left
from bothends.errors import Blame, ConfigError, PublishError

_EXPIRY, _CONTENT_TYPE, _SUBSCRIPTION, _USER = 0x02, 0x03, 0x0B, 0x26
_FIXED = {0x01: 1, _EXPIRY: 4, 0x23: 2}
"""Bytes of the properties that are numbers: payload format, expiry and topic alias."""
_SIZED = (_CONTENT_TYPE, 0x08, 0x09)
"""Properties that begin with their length; the others are response topic and correlation data."""
ANSWER_S = 3.0
WINDOW = 500
"""Unacknowledged messages of one connection, in each direction."""
NOT_AUTHORIZED = 0x87
FOR_EVER = 0xFFFF_FFFF
_KEEPALIVE_S = 10
_UNSUPPORTED_VERSION = 0x84
_DENIALS = (0x85, 0x86, NOT_AUTHORIZED, 0x8A, 0x8C)
_PACKETS_AT_ONCE = 1_000
_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)


class IncomingMqttMessage(NamedTuple):
    topic: str
    payload: bytes
    mid: int
    """The packet's number, by which it is acknowledged. 0: it has QoS 0, and needs no acknowledgement."""
    again: bool
    pairs: list[tuple[str, str]]
    """The message's user properties."""
    content_type: str
    expiry_s: int | None = None
    """Seconds until the server drops the message, if the server reports that."""


def arrival_of(flags: int, packet: bytes) -> IncomingMqttMessage:
    """Parses an MQTT PUBLISH packet. ``flags`` is its first byte, and ``packet`` what follows its length. Raises ValueError if
    it is malformed.

    paho takes several times as long for the properties. It also ends the connection at a U+FEFF in a property, which MQTT
    allows, so that such a message would be redelivered for ever.
    """
    topic, at = _sized(packet, 0)
    mid, at = (int.from_bytes(packet[at : at + 2]), at + 2) if flags & 0x06 else (0, at)
    length, at = _number(packet, at)
    if (end := at + length) > len(packet):
        raise ValueError("a message ends within its properties")
    pairs, content_type = [], b""
    expiry_s = None
    while at < end:
        property_id, at = packet[at], at + 1
        if property_id == _USER:
            name, at = _sized(packet, at)
            value, at = _sized(packet, at)
            pairs.append((name.decode(), value.decode()))
        elif property_id in _SIZED:
            value, at = _sized(packet, at)
            content_type = value if property_id == _CONTENT_TYPE else content_type
        elif property_id == _SUBSCRIPTION:
            at = _number(packet, at)[1]
        elif property_id in _FIXED:
            expiry_s = int.from_bytes(packet[at : at + 4]) if property_id == _EXPIRY else expiry_s
            at += _FIXED[property_id]
        else:
            raise ValueError(f"a message has the unknown property {property_id}")
    if at != end:
        raise ValueError("a property of a message exceeds the declared length of the properties")
    return IncomingMqttMessage(topic.decode(), packet[end:], mid, bool(flags & 0x08), pairs, content_type.decode(), expiry_s)


def _sized(packet: bytes, at: int) -> tuple[bytes, int]:
    end = at + 2 + int.from_bytes(packet[at : at + 2])
    return packet[at + 2 : end], end


def _number(packet: bytes, at: int) -> tuple[int, int]:
    """Reads an MQTT variable-length integer: up to four bytes of seven bits each, the lowest first. Returns it and the index
    after it."""
    number = 0
    for count, byte in enumerate(packet[at : at + 4]):
        number |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return number, at + count + 1
    raise ValueError("a message has an unterminated length field")


@dataclass(frozen=True, slots=True)
class MqttConnectionSettings:
    host: str
    port: int
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    tls: Callable[[], ssl.SSLContext] | None = None


class OutgoingMqttMessage(NamedTuple):
    topic: str
    payload: bytes
    properties: Properties | None = None
    retain: bool = False


def properties_of(packet: int, **values: Any) -> Properties:
    properties: Properties = cast(Any, Properties)(packet)
    for name, value in values.items():
        setattr(properties, name, value)
    return properties


def _limit(timeout_s: float | None) -> float:
    return time_left(ANSWER_S if timeout_s is None else timeout_s)


def wait_for_any(connections: Iterable[MqttConnection], timeout_s: float, wakeup: socket.socket | None = None) -> bool:
    """Returns True as soon as ``step`` has something to do on one of the connections, or ``wakeup`` can be read."""
    with _Selector() as selector:
        if wakeup is not None:
            selector.register(wakeup, selectors.EVENT_READ)
        for connection in connections:
            client = connection.client
            if (sock := client.socket()) is None or (isinstance(sock, ssl.SSLSocket) and sock.pending()):
                return True
            selector.register(sock, selectors.EVENT_READ | (selectors.EVENT_WRITE if client.want_write() else 0))
        return bool(selector.select(timeout_s))


class _FastParsingPahoClient(Client):
    arrived: deque[IncomingMqttMessage]

    def _handle_publish(self) -> MQTTErrorCode:
        """Parses an incoming PUBLISH packet and queues it, in place of paho's own handling. Subscriptions have at most QoS 1,
        and the reader sends the acknowledgements, so paho has nothing else to do."""
        self.arrived.append(arrival_of(self._in_packet["command"], bytes(self._in_packet["packet"])))
        return MQTTErrorCode.MQTT_ERR_SUCCESS


class MqttConnection:
    """One connection to an MQTT 5 server. With ``session``, it takes over that persistent session or starts it, and
    ``keep_s=0`` ends the session. Methods raise PublishError. After an error with blame BROKER, the connection is closed."""

    def __init__(
        self, address: MqttConnectionSettings, session: str = "", *, keep_s: int = FOR_EVER, timeout_s: float | None = None
    ) -> None:
        self.arrived: deque[IncomingMqttMessage] = deque()
        self.resumed = False
        """Whether the server had the session."""
        self.granted: Properties | None = None
        self._where = f"the MQTT server {address.host}:{address.port}"
        self._answers: dict[int, ReasonCode] = {}
        self._ended: ReasonCode | None = None
        self._used_at = time.monotonic()
        keep_s = keep_s if session else 0
        self.client = client = _FastParsingPahoClient(
            CallbackAPIVersion.VERSION2, session, protocol=MQTTv5, reconnect_on_failure=False, manual_ack=True
        )
        client.max_inflight_messages, client.connect_timeout = 0, _limit(timeout_s)
        client.on_connect, client.on_disconnect = self._on_connect, self._on_disconnect
        client.arrived = self.arrived
        client.on_publish = lambda _, __, mid, reason, ___: self._answers.__setitem__(mid, reason)
        client.on_subscribe = client.on_unsubscribe = lambda _, __, mid, each, ___: self._answers.__setitem__(mid, each[0])
        if address.user is not None:
            client.username_pw_set(address.user, address.password)
        if address.tls is not None:
            client.tls_set_context(address.tls())
        try:
            properties = properties_of(PacketTypes.CONNECT, SessionExpiryInterval=keep_s, ReceiveMaximum=WINDOW)
            client.connect(address.host, address.port, _KEEPALIVE_S, clean_start=not keep_s, properties=properties)
            if isinstance(sock := client.socket(), socket.socket):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except OSError as error:
            raise self._failed(error, denied=isinstance(error, ssl.SSLCertVerificationError)) from error
        self.until(lambda: self.granted is not None, timeout_s)
        self._check(min(keep_s, 86_400))

    def _on_connect(self, _: Any, __: Any, flags: Any, reason: ReasonCode, properties: Properties | None) -> None:
        if reason.is_failure:
            self._ended = reason
        else:
            self.resumed, self.granted = flags.session_present, properties

    def _on_disconnect(self, _: Any, __: Any, flags: Any, reason: ReasonCode, ___: Any) -> None:
        if flags.is_disconnect_packet_from_server:
            self._ended = reason

    def _check(self, least_s: int) -> None:
        for name, least, what in (
            ("MaximumQoS", 1, "does not acknowledge messages; allow QoS 1"),
            (
                "RetainAvailable",
                1,
                "does not keep retained messages, in which bothends stores its topic metadata; enable retained messages",
            ),
            (
                "SessionExpiryInterval",
                least_s,
                "deletes a session and its events within a day after the worker stops; raise the server's limit for the "
                "Session Expiry Interval",
            ),
        ):
            if getattr(self.granted, name, least) < least:
                self.close()
                raise ConfigError(f"{self._where} {what}")

    def _failed(self, why: object, *, denied: bool = False) -> PublishError:
        self.close()
        return PublishError(f"{self._where}: {why}", blame=Blame.BROKER, reason="denied" if denied else "unavailable")

    def step(self, packets: int = _PACKETS_AT_ONCE) -> None:
        """Does one round of network I/O without blocking: sends pending data, and reads up to ``packets`` packets."""
        client = self.client
        try:
            client.loop_write()
            for _ in range(packets):
                before = len(self.arrived) + len(self._answers)
                if client.loop_read() or before == len(self.arrived) + len(self._answers):
                    break
            client.loop_misc()
        except (OSError, ValueError, KeyError, AssertionError, MQTTException) as error:  # paho's, for a packet it cannot read
            raise self._failed(f"its answer cannot be read: {error!r}") from error
        self._used_at = time.monotonic()
        if self._ended is not None and self._ended.value == _UNSUPPORTED_VERSION:
            self.close()
            raise ConfigError(f"{self._where} does not support MQTT 5; earlier versions have no headers")
        if self._ended is not None:
            raise self._failed(self._ended, denied=self.granted is None and self._ended.value in _DENIALS)
        if client.socket() is None:
            raise self._failed("the connection has ended")

    def listen(self, done: Callable[[], object], seconds: float) -> bool:
        """Reads from the connection until ``done()`` is true. Returns False if ``seconds`` pass first."""
        deadline = time.monotonic() + seconds
        while not done():
            if (left_s := deadline - time.monotonic()) <= 0:
                return False
            wait_for_any([self], left_s)
            self.step()
        return True

    def until(self, done: Callable[[], object], timeout_s: float | None = None, otherwise: str = "no answer in time") -> None:
        if not self.listen(done, _limit(timeout_s)):
            raise self._failed(otherwise)

    def usable(self) -> bool:
        """Returns whether the connection can take another request after being idle."""
        if time.monotonic() > self._used_at + _KEEPALIVE_S:
            return False
        try:
            self.step()
        except PublishError:
            return False
        return True

    def _answer(self, mid: int | None, timeout_s: float | None = None) -> ReasonCode:
        self.until(lambda: mid in self._answers, timeout_s)
        return self._answers.pop(cast(int, mid))

    def publish(self, messages: Sequence[OutgoingMqttMessage]) -> list[ReasonCode]:
        """Publishes the messages with QoS 1, and returns the reason code of each acknowledgement, which may be a refusal."""
        window = min(WINDOW, getattr(self.granted, "ReceiveMaximum", WINDOW))
        sent, reasons = deque[int](), []
        for topic, payload, properties, retain in messages:
            if len(sent) >= window:
                reasons.append(self._answer(sent.popleft()))
            sent.append(self.client.publish(topic, payload, 1, retain, properties).mid)
        return reasons + [self._answer(mid) for mid in sent]

    def tell(self, messages: Sequence[OutgoingMqttMessage]) -> None:
        """Publishes the messages, and raises PublishError for the first one that the server refuses."""
        for message, reason in zip(messages, self.publish(messages), strict=True):
            if reason.is_failure:
                raise self._refusal(f"publishing to {message.topic!r}", reason)

    def subscribe(self, topics: str, *, retained: bool = False) -> None:
        """Subscribes to the topic filter ``topics``. With ``retained``, it uses QoS 0 and gets the retained messages too.
        Otherwise it uses QoS 1 and gets only new messages."""
        options = SubscribeOptions(0) if retained else SubscribeOptions(1, retainHandling=SubscribeOptions.RETAIN_DO_NOT_SEND)
        reason = self._answer(self.client.subscribe(topics, options=options)[1])
        if reason.value != options.QoS:
            raise self._refusal(f"subscribing to {topics!r} with QoS {options.QoS}", reason)

    def unsubscribe(self, topics: str, timeout_s: float | None = None) -> None:
        self._answer(self.client.unsubscribe(topics)[1], timeout_s)

    def ping(self, timeout_s: float | None = None) -> None:
        """Makes a round trip, which proves that the server has read everything sent before. It needs no permission."""
        self.unsubscribe("bothends/ping", timeout_s)

    def _refusal(self, act: str, reason: ReasonCode) -> PublishError:
        return PublishError(f"{self._where} refuses {act}: {reason}", blame=Blame.TOPIC, reason="denied")

    def end(self) -> None:
        """Closes the connection, and ends its session. Waits for no answer."""
        self.client.disconnect(properties=properties_of(PacketTypes.DISCONNECT, SessionExpiryInterval=0))
        self.close()

    def close(self) -> None:
        self.client.disconnect()
        if (sock := self.client.socket()) is not None:
            sock.close()
