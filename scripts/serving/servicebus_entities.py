"""The stand-in's topics, subscriptions and queues, with the rules that Microsoft documents for them."""

import time
from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from serving.servicebus_codec import padded, sections

KEY_NAME = "test"
"""Tokens of this policy may do everything, and all others nothing. Signatures are not checked."""
SIZE_MAX = 256 * 1024
FOREVER = "P10675199DT2H48M5.4775807S"
DEFAULTS = {
    "LockDuration": "PT1M",
    "MaxSizeInMegabytes": "1024",
    "RequiresDuplicateDetection": "false",
    "RequiresSession": "false",
    "DefaultMessageTimeToLive": FOREVER,
    "DuplicateDetectionHistoryTimeWindow": "PT10M",
    "MaxDeliveryCount": "10",
    "Status": "Active",
    "AutoDeleteOnIdle": FOREVER,
    "EnablePartitioning": "false",
}


class Refused(Exception):
    """Its arguments are AMQP's condition and a description."""


def seconds(duration: str) -> float:
    total, digits = 0.0, ""
    for character in duration:
        if character in "DHMS":
            total, digits = total + float(digits) * {"D": 86_400, "H": 3600, "M": 60, "S": 1}[character], ""
        elif character not in "PT":
            digits += character
    return total


@dataclass(eq=False)
class Stored:
    number: int
    bare: bytes
    at_s: float
    deliveries: int = 0
    out: bool = False


@dataclass(eq=False)
class Entity:
    kind: str
    settings: dict[str, str]
    created: str = field(default_factory=lambda: datetime.now(UTC).isoformat())
    subscriptions: dict[str, Entity] = field(default_factory=dict)
    has_rule: bool = True
    sessions: dict[str | None, dict[int, Stored]] = field(default_factory=dict)
    """Without sessions, all messages are under None."""
    holders: dict[str, Any] = field(default_factory=dict)
    seen: dict[object, float] = field(default_factory=dict)
    last: int = 0
    dead: int = 0
    busy: int = 0
    """So many further requests to send are throttled."""
    counts: Counter[str] = field(default_factory=Counter)

    @property
    def has_sessions(self) -> bool:
        return self.settings["RequiresSession"] == "true"

    @property
    def lock_s(self) -> float:
        return seconds(self.settings["LockDuration"])

    def put(self, messages: list[bytes]) -> None:
        """Stores all messages or none."""
        self.counts["send"] += 1
        if self.busy:
            self.busy -= 1
            raise Refused("com.microsoft:server-busy", "The request was throttled")
        if self.settings["Status"] in ("Disabled", "SendDisabled"):
            raise Refused("com.microsoft:entity-disabled", "The entity is disabled")
        parts = [sections(message) for message in messages]
        properties = [padded(next((value for code, value, _ in one if code == 0x73), None)) for one in parts]
        if any(len(one[0] or "") > 128 or len(one[10] or "") > 128 for one in properties):
            raise Refused("com.microsoft:argument-out-of-range", "An id has more than 128 characters")
        if self.has_sessions and any(one[10] is None for one in properties):
            raise Refused("amqp:not-allowed", "The SessionId was not set")
        now_s = time.time()
        for one, known in zip(parts, properties, strict=True):
            if self.settings["RequiresDuplicateDetection"] == "true":
                if self.seen.get(known[0], 0) > now_s:
                    continue
                self.seen[known[0]] = now_s + seconds(self.settings["DuplicateDetectionHistoryTimeWindow"])
            self.last += 1
            bare = b"".join(raw for code, _, raw in one if code >= 0x73)
            for entity in self.subscriptions.values() if self.kind == "Topic" else [self]:
                if entity.has_sessions and known[10] is None:
                    entity.dead += 1
                elif entity.has_rule:
                    session = known[10] if entity.has_sessions else None
                    entity.sessions.setdefault(session, {})[self.last] = Stored(self.last, bare, now_s)

    def remove(self, session: str | None, message: Stored) -> None:
        del self.sessions[session][message.number]
        if not self.sessions[session]:
            del self.sessions[session]

    def give_back(self, session: str | None, message: Stored, *, counts: bool) -> None:
        message.out, message.deliveries = False, message.deliveries + counts
        if message.deliveries >= int(self.settings["MaxDeliveryCount"]):
            self.remove(session, message)
            self.dead += 1


class Namespace:
    def __init__(self) -> None:
        self.entities: dict[str, Entity] = {}

    def find(self, path: str) -> Entity | None:
        """Names are the same in upper and lower case."""
        name, _, subscription = path.lower().partition("/subscriptions/")
        entity = self.entities.get(name)
        return entity.subscriptions.get(subscription) if entity and subscription else entity
