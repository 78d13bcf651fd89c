"""Checks one request, writes it, and turns its reply into an answer or an error.

The requests that a handler sends with ``ask`` are recorded as outside calls of its message, like the calls of ``ctx.once``.
"""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

import msgspec
from msgspec.structs import replace

from bothends.base.codecs.casts import DROPPED, event_of
from bothends.base.codecs.json import codec_for
from bothends.base.codecs.outbox_rows import check_text
from bothends.base.codecs.requests import DEADLINE, FAILED, REPLY_TO, WAITING, EncodedReply, FailureReply
from bothends.base.codecs.stored_values import split_mark
from bothends.base.contexts import RUNNING
from bothends.base.events import describe
from bothends.base.system.wakeup import database_of
from bothends.core.command_texts import argument
from bothends.core.content_hash import content_hash, key_digest
from bothends.errors import (
    ConfigError,
    EffectNotAllowed,
    InvalidEvent,
    PayloadConflict,
    ReplyTimeout,
    RequestFailed,
    StoreUnavailable,
    Undecodable,
)
from bothends.message import Message
from bothends.outbox import Outbox
from bothends.stores import Store
from bothends.stores.requests.request_rows import ASK, add_request, ask_again, record_call
from bothends.stores.rows import ExternalCallPrimaryKey
from bothends.stores.steps import Steps

_TIMEOUT_MAX_S = 86_400
_ID_BYTES_MAX = 255
"""The limit of AMQP's correlation id."""
_read_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


@dataclass(eq=False)
class HandlerOutgoingAskTracker:
    """Tracks the requests that one run of a handler with ``effects=True`` sends with ``ask``."""

    store: Store
    service: str
    message: ExternalCallPrimaryKey
    """Identifies the handler's message. Its ``name`` is not set."""
    key_digest: bytes
    is_over: Callable[[], bool]
    """Returns True once the handler has returned. Requests from tasks that it left running then count as ordinary requests."""
    is_current: Callable[[], bool]
    """Returns False once the run has been abandoned. Its message may be a dead letter by then."""
    names: list[str] = field(default_factory=list)
    """The requests' names in the table ``effects``. A request's row may not be committed yet, and a request in another database
    has none."""
    outage: BaseException | None = None
    """The latest ``ReplyTimeout`` that the consumer's own database has caused."""


ASKING: ContextVar[HandlerOutgoingAskTracker | None] = ContextVar("bothends_asking", default=None)
"""The requests of the current handler run. None within a call of ``ctx.once``, which records the outcome of all that it
sends."""
BLOCKS: ContextVar[Callable[[str, str], bool] | None] = ContextVar("bothends_blocks", default=None)
"""Set within ``ctx.reading()``. The function gets a command's type and its reply topic, and returns whether handling either
would wait for the connection that the block holds."""


def _without(fields: dict[str, msgspec.Raw], names: list[str]) -> bytes:
    return msgspec.json.encode({name: value for name, value in fields.items() if name not in names})


class RequestReplyCall:
    """One call of ``Service.ask``: a command that waits for its reply. The constructor raises all errors that need no
    database."""

    def __init__(
        self,
        outbox: Outbox,
        reply_to: str | None,
        command: object,
        *,
        reply: type[Any],
        timeout_s: float,
        id: str | None,
        expires: bool,
        **options: str | None,
    ) -> None:
        if reply_to is None:
            name = outbox.service
            raise ConfigError(f"service {name} has no topic for replies; write Service({name!r}, replies='{name}.replies')")
        if not 0 < timeout_s <= _TIMEOUT_MAX_S:
            raise ConfigError(f"timeout_s={timeout_s!r} is out of range; give seconds above 0, at most {_TIMEOUT_MAX_S}")
        if not describe(type(command)).command:
            raise ConfigError(f"{type(command).__qualname__} is an event, not a command; declare it with @command")
        if id is not None:
            check_text("id", id, _ID_BYTES_MAX)
            if len(id.encode()) > _ID_BYTES_MAX:
                raise InvalidEvent(f"id has {len(id.encode())} bytes, the limit is {_ID_BYTES_MAX}")
        self._outbox, self._expected, self._expires = outbox, describe(reply), expires
        self._row = outbox._row(command, {"derived_id": id, **options})
        self._codec = codec_for(describe(type(command)).cls)
        self._body = self._codec.encode(command)
        self.id = self._row.id
        self.source = self._row.source
        self.timeout_s = timeout_s
        self._until_s = time.monotonic() + timeout_s
        self._headers = [*self._row.headers, (REPLY_TO, reply_to.encode())]
        run = RUNNING.get()
        self.in_handler = run is not None and not run.over
        if run is not None and self.in_handler:
            self._check_handler(run.begun, run.waiting(), has_id=id is not None)
        if (blocks := BLOCKS.get()) is not None and blocks(self._row.type, reply_to):
            raise EffectNotAllowed(
                "ask was called inside ctx.reading(), which holds the only handler connection of this process, but "
                f"{self._row.type} or its reply needs that connection; no request was sent: leave the block before you call "
                "ask"
            )
        self._run = asking if (asking := ASKING.get()) is not None and not asking.is_over() else None
        if self._run is not None:
            # Record the name before checking the run, so that a timeout of the run either sees this request or prevents it.
            self._run.names.append(ASK + self.id)
            if not self._run.is_current():
                raise StoreUnavailable(
                    "this handler call was abandoned, for example after a timeout or at shutdown, and can no longer send "
                    "requests"
                )
        self.ended: Future[EncodedReply | None] = Future()
        """Resolves to the reply, or to None at the deadline."""
        self.ended.set_running_or_notify_cancel()

    def _check_handler(self, begun: bool, waiting: list[str], *, has_id: bool) -> None:
        if begun:
            raise EffectNotAllowed(
                "ask would keep the handler's transaction open while it waits; register the handler with effects=True and "
                "call ask before ctx.begin(), or send the command with ctx.emit and handle the outcome as an event"
            )
        if not has_id:
            raise EffectNotAllowed(
                "a handler may run again, and would then send a second request; pass ask an id= that is derived from the event"
            )
        if self._row.type in waiting:
            raise EffectNotAllowed(
                f"the consumer of {self._row.type} is itself waiting for this handler, so it may have no free thread; move "
                "that command to a separate consumer"
            )
        self._headers.append((WAITING, json.dumps(waiting).encode()))

    def send(self, store: Store, ahead_s: float = 0.0) -> Steps[EncodedReply | None]:
        """Records the request and adds it to the outbox, in the caller's transaction. If its id is already known, sends
        nothing, and returns the stored reply if there is one. ``ahead_s`` says how far a test has moved the receiver's
        clock."""
        values: dict[str, Any] = {"type": self._row.type, "timeout_s": self._until_s - time.monotonic()}
        digest = key_digest(self._row.key, self._row.topic, id=self.id)
        hash = content_hash(self._body)
        deadline = yield from add_request(store.admin, self.source, self.id, **values, hash=hash, key_digest=digest)
        if deadline is None:
            stored = yield from self._ask_again(store, hash, values)
            yield from self.record(store, stored)
            return stored
        yield from self.record(store, None, is_new=True)
        deadline = (datetime.fromisoformat(deadline) + timedelta(seconds=ahead_s)).isoformat()
        headers = [*self._headers, (DEADLINE, deadline.encode())] if self._expires else self._headers
        dialect: Any = store.dialect.name
        yield from self._outbox._group(dialect).add([replace(self._row, headers=headers)])
        return None

    def _ask_again(self, store: Store, hash: bytes, values: dict[str, Any]) -> Steps[EncodedReply | None]:
        try:
            return (yield from ask_again(store.admin, self.source, self.id, **values, hash=hash))
        except PayloadConflict:
            for earlier in self._earlier_hashes():
                with suppress(PayloadConflict):
                    return (yield from ask_again(store.admin, self.source, self.id, **values, hash=earlier))
            raise

    def _earlier_hashes(self) -> Iterator[bytes]:
        """Yields the content hashes that this request would have had in earlier releases of its class. Those may have lacked
        fields that now hold their default value: any single such field, or the last few."""
        try:
            fields = _read_fields(self._body)
        except msgspec.DecodeError, UnicodeError:  # the body is no JSON object
            return
        defaults: list[str] = []
        for name in reversed(fields):
            body = _without(fields, [name])
            with suppress(Undecodable, InvalidEvent):  # the field has no default
                if self._codec.encode(self._codec.decode(body)) == self._body:
                    defaults.append(name)
                    yield from map(content_hash, {body, _without(fields, defaults)})

    def record(self, store: Store, reply: EncodedReply | None, *, is_new: bool = False) -> Steps[None]:
        """If a handler has sent this request, records what is known of its outcome as an outside call of the handler's message.
        Runs in the caller's transaction or outside a transaction."""
        if (run := self._run) is not None and self._is_in_database_of(run, store):
            yield from record_call(store.admin, run.message._replace(name=ASK + self.id), run.key_digest, reply, is_new=is_new)

    def _is_in_database_of(self, run: HandlerOutgoingAskTracker, store: Store) -> bool:
        if self._outbox.service == run.service:
            return True
        return database_of(store.url, store.schema) == database_of(run.store.url, run.store.schema)

    def note_outage(self, store: Store, timeout: ReplyTimeout) -> None:
        """Records on the handler's run that this request timed out because the handler's own database, ``store``, was
        unavailable."""
        if self._run is not None and self._is_in_database_of(self._run, store):
            self._run.outage = timeout

    def answer(self, reply: EncodedReply | None, trouble: str = "") -> Any:
        """Decodes and returns the answer in ``reply``. Raises ReplyTimeout if ``reply`` is None, RequestFailed for a failure
        reply, and Undecodable for an answer that does not fit the expected class."""
        named = f"request {self.id} ({self._row.type})"
        expected = self._expected
        if reply is None:
            raise ReplyTimeout(
                f"{named} has no reply after {self.timeout_s:g} s, but may have been carried out{trouble}; ask again with "
                f"id={self.id!r}, or see `bothends requests show {argument(self.id)}`",
                self.id,
            )
        if reply.type == FAILED:
            failed: FailureReply = codec_for(FailureReply).decode(reply.body)
            raise RequestFailed(f"{named} failed ({failed.reason}): {failed.error}", self.id, failed.reason)
        if reply.type and (reply.type != expected.type or reply.version > expected.version):
            raise Undecodable(
                f"{named} was answered with {reply.type} version {reply.version}, not {expected.type} version "
                f"{expected.version}; give reply= the class that the handler replies with",
                reason="schema",
            )
        version = reply.version if reply.type else None
        body, headers = split_mark(reply.body)
        message = Message(self.id, self.source, expected.type, headers=headers, body=body, version=version)
        answer = event_of(message, expected)
        if answer is DROPPED:
            raise Undecodable(f"an upcaster dropped the reply to {named}; the upcaster must return a value", reason="schema")
        return answer
