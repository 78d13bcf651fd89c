"""The stand-in's AMQP side: connections, senders, and receivers with their locks."""

import asyncio
import re
import struct
import time
import uuid
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from serving.servicebus_codec import Described, decode, encode, frame, moment, number, padded, sections, symbol
from serving.servicebus_entities import KEY_NAME, SIZE_MAX, Entity, Namespace, Refused, Stored

OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)
ACCEPTED, REJECTED, RELEASED, MODIFIED = range(0x24, 0x28)
_FILTER, _BATCH, _WINDOW, _FRAME_MAX = "com.microsoft:session-filter", 0x80013700, 2**30, 65_536
_TICKS_AT_1970 = 621_355_968_000_000_000


@dataclass
class Lock:
    message: Stored
    token: uuid.UUID
    until_s: float


@dataclass(eq=False)
class Link:
    peer: Connection
    attach: list[Any]
    address: str
    entity: Entity | None = None
    session: str | None = None
    waits: bool = False
    until_s: float = float("inf")
    """When the session's lock ends, or the wait for a session."""
    credit: int = 0
    sent: int = 0
    locks: dict[int, Lock] = field(default_factory=dict)
    parts: list[tuple[list[Any], bytes]] = field(default_factory=list)

    @property
    def path(self) -> str:
        return re.sub(r"^\w+://[^/]+/", "", self.address).removesuffix("/$management")

    def grant(self) -> None:
        name, handle, reads, send_mode, receive_mode, source, target = self.attach[:7]
        filters = properties = None
        if self.session is not None:
            filters = {symbol(_FILTER): self.session}
            properties = {symbol("com.microsoft:locked-until-utc"): number(0x81, int(self.until_s * 1e7) + _TICKS_AT_1970)}
        self.peer.send(
            ATTACH,
            [
                name,
                handle,
                not reads,
                number(0x50, send_mode or 0),
                number(0x50, receive_mode or 0),
                Described(0x28, [source.value[0], *[None] * 6, filters]),
                Described(0x29, [target.value[0]]),
                None,
                None,
                0,
                number(0x80, SIZE_MAX),
                None,
                None,
                properties,
            ],
        )
        if not reads:
            self.peer.send(FLOW, [0, _WINDOW, 0, _WINDOW, handle, 0, _WINDOW])

    def refuse(self, condition: str, why: str, *, attached: bool) -> None:
        if not attached:
            self.peer.send(ATTACH, [self.attach[0], self.attach[1], not self.attach[2], *[None] * 11])
        self.peer.send(DETACH, [self.attach[1], True, Described(0x1D, [symbol(condition), why, None])])
        self.end(counts=True)

    def end(self, *, counts: bool) -> None:
        self.peer.links.pop(self.attach[1], None)
        if self.entity is not None:
            for lock in self.locks.values():
                self.entity.give_back(self.session, lock.message, counts=counts)
            if self.session is not None:
                del self.entity.holders[self.session]
        self.entity = None

    def hold(self, session: str) -> None:
        assert self.entity is not None
        self.session, self.waits, self.until_s = session, False, time.time() + self.entity.lock_s
        self.entity.holders[session] = self
        self.grant()

    def tick(self, now_s: float) -> None:
        """Ends locks and waits that are due, and delivers what there is credit for."""
        if (entity := self.entity) is None or not self.attach[2]:
            return
        if self.peer.namespace.find(self.path) is not entity:
            self.refuse("amqp:not-found", "The entity was deleted", attached=not self.waits)
        elif self.until_s < now_s:
            entity.counts["none_free" if self.waits else "lock_lost"] += 1
            condition = "com.microsoft:timeout" if self.waits else "com.microsoft:session-lock-lost"
            self.refuse(condition, "Time is up", attached=not self.waits)
        elif self.waits:
            if (free := next((name for name in entity.sessions if name not in entity.holders), None)) is not None:
                self.hold(free)
        else:
            for delivery in [one for one, lock in self.locks.items() if lock.until_s < now_s and self.session is None]:
                entity.give_back(None, self.locks.pop(delivery).message, counts=True)
            for message in entity.sessions.get(self.session, {}).values():
                if self.credit <= 0:
                    break
                if not message.out:
                    self._deliver(message, now_s + entity.lock_s)

    def _deliver(self, message: Stored, until_s: float) -> None:
        message.out, lock = True, Lock(message, uuid.uuid4(), until_s)
        notes = {
            symbol("x-opt-sequence-number"): number(0x81, message.number),
            symbol("x-opt-locked-until"): moment(until_s),
            symbol("x-opt-enqueued-time"): moment(message.at_s),
        }
        head = encode(Described(0x70, [True, None, None, None, message.deliveries])) + encode(Described(0x72, notes))
        self.locks[self.transfer(head + message.bare, lock.token, settled=False)] = lock

    def transfer(self, message: bytes, token: uuid.UUID, *, settled: bool) -> int:
        delivery, step = next(self.peer.deliveries), _FRAME_MAX - 512
        self.credit, self.sent = self.credit - 1, self.sent + 1
        for start in range(0, len(message), step):
            self.peer.send(
                TRANSFER,
                [self.attach[1], delivery, token.bytes_le, 0, settled, start + step < len(message), *[None] * 5],
                message[start : start + step],
            )
        return delivery

    def settle(self, delivery: int, outcome: Described) -> None:
        assert self.entity is not None
        message = self.locks.pop(delivery).message
        self.entity.counts["settle"] += 1
        if outcome.code in (ACCEPTED, REJECTED):
            self.entity.remove(self.session, message)
            self.entity.dead += outcome.code == REJECTED
        else:
            self.entity.give_back(self.session, message, counts=outcome.code == MODIFIED)


class Connection:
    """Has one AMQP session, as each of the SDK's connections does."""

    def __init__(self, namespace: Namespace, writer: asyncio.StreamWriter) -> None:
        self.namespace, self._writer = namespace, writer
        self.links: dict[int, Link] = {}
        self.deliveries = count()
        self._channel, self._allowed = 0, False

    def send(self, code: int, fields: list[Any], payload: bytes = b"") -> None:
        if not self._writer.is_closing():
            self._writer.write(frame(code, fields, payload, channel=self._channel))

    async def serve(self, reader: asyncio.StreamReader) -> None:
        """Begins after the first four bytes. The locks of a connection that breaks stay until their time is up."""
        self._writer.write(b"AMQP" + await reader.readexactly(4) + frame(0x40, [[symbol("ANONYMOUS")]], kind=1))
        while True:
            head = await reader.readexactly(8)
            if head.startswith(b"AMQP"):
                self._writer.write(head)
                continue
            size, offset, _, self._channel = struct.unpack(">IBBH", head)
            if body := (await reader.readexactly(size - 8))[offset * 4 - 8 :]:
                performative, end = decode(body)
                self._on_frame(performative.code, padded(performative.value), body[end:])
                if performative.code == CLOSE:
                    return

    def broke(self) -> None:
        for link in list(self.links.values()):
            link.credit = 0
            if link.session is None and not link.locks:
                link.end(counts=False)

    def _on_frame(self, code: int, fields: list[Any], payload: bytes) -> None:
        if code == 0x41:
            self._writer.write(frame(0x44, [number(0x50, 0), None], kind=1))
        elif code == OPEN:
            self.send(OPEN, ["stand-in", None, _FRAME_MAX, number(0x60, 4999), 240_000, *[None] * 5])
        elif code == BEGIN:
            self.send(BEGIN, [number(0x60, self._channel), 0, _WINDOW, _WINDOW, 255, None, None, None])
        elif code == ATTACH:
            self._on_attach(fields)
        elif code == FLOW and (link := self.links.get(fields[4])) and link.attach[2]:
            link.credit = (fields[5] or 0) + fields[6] - link.sent
            link.tick(time.time())
            if fields[8]:  # drain
                link.sent, link.credit = link.sent + max(0, link.credit), 0
                self.send(FLOW, [0, _WINDOW, 0, _WINDOW, fields[4], link.sent, 0, 0, True])
        elif code == TRANSFER and (link := self.links.get(fields[0])):
            link.parts.append((fields, payload))
            if not fields[5]:
                parts, link.parts = link.parts, []
                self._on_message(link, parts[0][0], b"".join(part for _, part in parts))
        elif code == DISPOSITION and fields[0]:
            self._on_disposition(fields[1], fields[3], fields[4])
        elif code == DETACH and (link := self.links.get(fields[0])):
            link.end(counts=False)
            self.send(DETACH, [fields[0], True, None])
        elif code in (END, CLOSE):
            for link in list(self.links.values()):
                link.end(counts=False)
            self.send(code, [None])

    def _on_attach(self, fields: list[Any]) -> None:
        if fields[6] is None or fields[5] is None:
            return
        link = self.links[fields[1]] = Link(self, fields, fields[5 if fields[2] else 6].value[0])
        if link.address.endswith(("$cbs", "$management")):
            return link.grant()
        if not self._allowed:
            return link.refuse("amqp:unauthorized-access", "Unauthorized access", attached=False)
        if (entity := self.namespace.find(link.path)) is None:
            return link.refuse("amqp:not-found", f"The messaging entity {link.path} could not be found", attached=False)
        filters = padded(fields[5].value)[7] or {}
        if fields[2] and (entity.kind == "Topic" or entity.has_sessions != (_FILTER in filters)):
            return link.refuse("amqp:not-allowed", "The receiver does not fit the entity's sessions", attached=False)
        link.entity = entity
        if not fields[2] or not entity.has_sessions:
            return link.grant()
        entity.counts["accept"] += 1
        wanted = filters[_FILTER].value if isinstance(filters[_FILTER], Described) else filters[_FILTER]
        if wanted is None:
            link.waits, link.until_s = True, time.time() + (fields[13] or {}).get("com.microsoft:timeout", 60_000) / 1000
            return link.tick(time.time())
        if wanted in entity.holders:
            return link.refuse("com.microsoft:session-cannot-be-locked", "Another receiver has the session", attached=False)
        return link.hold(wanted)

    def _on_message(self, link: Link, first: list[Any], message: bytes) -> None:
        outcome = Described(ACCEPTED, [])
        try:
            if link.entity is not None:
                if self.namespace.find(link.path) is not link.entity:
                    raise Refused("amqp:not-found", "The entity was deleted")
                if len(message) > SIZE_MAX:
                    raise Refused("amqp:link:message-size-exceeded", f"More than {SIZE_MAX} bytes")
                batch = first[3] == _BATCH
                link.entity.put([value for code, value, _ in sections(message) if code == 0x75] if batch else [message])
        except Refused as refused:
            outcome = Described(REJECTED, [Described(0x1D, [symbol(refused.args[0]), refused.args[1], None])])
        if not first[4]:
            self.send(DISPOSITION, [True, first[1], None, True, outcome, None])
        if link.entity is None:
            self._answer(link, {code: value for code, value, _ in sections(message)})

    def _on_disposition(self, delivery: int, settled: bool, outcome: Described) -> None:
        answer = Described(outcome.code, [None] * {REJECTED: 1, MODIFIED: 3}.get(outcome.code, 0))
        if link := next((link for link in self.links.values() if delivery in link.locks), None):
            link.settle(delivery, outcome)
        else:
            answer = Described(REJECTED, [Described(0x1D, [symbol("com.microsoft:message-lock-lost"), "No such lock", None])])
        if not settled:
            self.send(DISPOSITION, [False, delivery, None, True, answer, None])

    def _answer(self, link: Link, request: dict[int, Any]) -> None:
        status, body, condition = 200, None, None
        if link.address.endswith("$cbs"):
            token = request[0x77]
            self._allowed = f"skn={KEY_NAME}" in (token.decode() if isinstance(token, bytes) else token).split("&")
        else:
            try:
                body = self._renew(link, request[0x74]["operation"], request[0x77])
            except Refused as refused:
                status, condition = 410, symbol(refused.args[0])
        said = {
            "status-code": number(0x71, status),
            "status-description": "",
            "statusCode": number(0x71, status),
            "statusDescription": "",
            "errorCondition": condition,
        }
        answer = (Described(0x73, [*[None] * 5, request[0x73][0], *[None] * 7]), Described(0x74, said), Described(0x77, body))
        back = next(one for one in self.links.values() if one.attach[2] and one.address == link.address)
        back.transfer(b"".join(map(encode, answer)), uuid.uuid4(), settled=True)

    def _renew(self, link: Link, operation: str, asked: dict[str, Any]) -> dict[str, Any]:
        if (entity := self.namespace.find(link.path)) is None:
            raise Refused("amqp:not-found")
        entity.counts["renew"] += 1
        until_s = time.time() + entity.lock_s
        if operation == "com.microsoft:renew-session-lock":
            if (holder := entity.holders.get(asked["session-id"])) is None or holder.peer is not self:
                raise Refused("com.microsoft:session-lock-lost")
            holder.until_s = until_s
            return {"expiration": moment(until_s)}
        if operation != "com.microsoft:renew-lock":
            raise Refused("amqp:not-implemented")
        locks = [lock for one in self.links.values() for lock in one.locks.values() if lock.token in asked["lock-tokens"]]
        if len(locks) < len(asked["lock-tokens"]):
            raise Refused("com.microsoft:message-lock-lost")
        for lock in locks:
            lock.until_s = until_s
        return {"expirations": [moment(until_s)] * len(locks)}
