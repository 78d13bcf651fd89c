"""Holds one connection to RabbitMQ, whose event loop runs in a thread of its own.

pika calls all its callbacks in that thread, one after the other, so an answer arrives after everything that the server sent
before it. Other threads hand over work with ``run`` and ``ask``, which wait for a limited time.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import struct
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, InvalidStateError
from functools import partial
from typing import Any

import pika
from pika import amqp_object, data
from pika.channel import Channel
from pika.exceptions import (
    AMQPError,
    ChannelClosedByBroker,
    ChannelWrongStateError,
    NoFreeChannels,
    ProbableAccessDeniedError,
    ProbableAuthenticationError,
)
from pika.frame import Method
from pika.spec import BasicProperties

from bothends.brokers.time_limit import may_begin, time_left
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, PublishError
from bothends.telemetry import logs

_PROPERTIES_AT = 19
"""Bytes of a header frame before the properties: type, channel, size, class, weight and the size of the body."""

ANSWER_S = 3.0
"""Seconds after which a server that has not answered counts as unreachable, and the connection is closed."""
_CLOSE_S = 0.25
_REFUSED = re.compile(r"ACCESS_REFUSED|NOT_ALLOWED - access to vhost '.*' refused for user '[^']*'(?!:)")
"""Matches a permanent refusal. One that goes on to give a cause, such as a connection limit or a vhost that is starting, is
temporary."""
_THREAD = "bothends-rabbitmq"
_numbers = itertools.count(1)
Shortcut = Callable[[int, bytes, bytes], bool]
"""A callback that gets a delivery's tag, its encoded properties and its body. It returns False to leave that delivery to
pika."""

_METHOD = struct.Struct(">BHIIB")
"""Begins a method frame: type, channel, size, class with method, and in a delivery the length of the consumer's tag."""
_HEADER = struct.Struct(">BBHI4xQ")
"""The end of a frame, and the begin of a header frame: type, channel, size, and the size of the body."""
_BODY = struct.Struct(">BBHI")
"""The end of a frame, and the begin of a body frame: type, channel and size."""
_DELIVER, _END, _HEAD = 0x003C003C, 0xCE, 7


class DeepHeaderTolerantConnection(pika.SelectConnection):
    """A pika connection that also delivers messages whose headers nest too deeply for pika. Their tables and arrays arrive as
    bytes. It relies on how pika walks through its buffer.

    pika would reject such messages, and a queue would then drop them.
    """

    _buffer_at = _frame_at = 0
    """Numbers of received bytes before the buffer, and before the present frame."""

    def _on_data_available(self, data_in: bytes) -> None:
        self._buffer_at = self._frame_at = self.bytes_received
        super()._on_data_available(data_in)

    def _process_frame(self, frame_value: Any) -> None:
        if getattr(frame_value, "decode_error", None) is not None:
            frame = self._frame_buffer[self._frame_at - self._buffer_at : self.bytes_received - self._buffer_at]
            frame_value.properties, frame_value.decode_error = _flattened(bytes(frame[_PROPERTIES_AT:-1])), None
        self._frame_at = self.bytes_received
        super()._process_frame(frame_value)


def _flattened(encoded: bytes) -> BasicProperties:
    """Decodes AMQP properties, and leaves the headers that are tables or arrays as raw bytes. All three types begin with their
    length, so only the type tag has to change."""
    flat, flags, at = bytearray(encoded), int.from_bytes(encoded[:2], "big"), 2
    for flag in (BasicProperties.FLAG_CONTENT_TYPE, BasicProperties.FLAG_CONTENT_ENCODING):
        if flags & flag:
            at += 1 + encoded[at]
    at, end = at + 4, at + 4 + int.from_bytes(encoded[at : at + 4], "big")
    while at < end:
        at += 1 + encoded[at]  # the header's name
        if encoded[at] in b"FA":
            flat[at] = ord("x")
            at += 5 + int.from_bytes(encoded[at + 1 : at + 5], "big")
        else:
            _, at = data.decode_value(encoded, at)
    return BasicProperties().decode(bytes(flat))


def unavailable(error: object) -> PublishError:
    text = f"{type(error).__name__}: {error}" if isinstance(error, BaseException) else str(error)
    # pika also raises these two as a guess when the network fails during the login. Only a real refusal includes the server's
    # answer.
    if isinstance(error, ProbableAuthenticationError | ProbableAccessDeniedError) and _REFUSED.search(text):
        return PublishError(
            f"RabbitMQ: access denied: {text}; check user, password and vhost in the URL, and that the user "
            f"has permissions in that vhost",
            blame=Blame.BROKER,
            reason="denied",
        )
    if isinstance(error, NoFreeChannels):
        return PublishError(
            "RabbitMQ: this connection has no channel left, and needs one for each partition or queue that it reads, plus a "
            "few more; raise the server's channel_max, or run more workers to spread the partitions",
            blame=Blame.BROKER,
            reason="refused",
        )
    return PublishError(f"RabbitMQ: {text}", blame=Blame.BROKER, reason="unavailable")


class RabbitConnection:
    """A connection to RabbitMQ whose event loop runs in its own thread. Its methods raise PublishError (BROKER) when it cannot
    be used. ``answer_s`` limits the wait for one answer, by default to ``ANSWER_S``."""

    def __init__(self, parameters: pika.ConnectionParameters | pika.URLParameters, answer_s: float | None = None) -> None:
        self.answer_s = ANSWER_S if answer_s is None else answer_s
        logs.mute("pika", _THREAD)
        self.blocked_by = ""
        """Why the server accepts no messages from this connection now. Empty: it accepts them."""
        self._lost: BaseException | None = None
        self._lock = threading.Lock()
        self._waiting: dict[Future[Any], Channel | None] = {}
        """Requests without an answer, each with its channel."""
        opened: Future[object] = Future()
        self._waiting[opened] = None
        self._pika = FastPikaConnection(
            parameters,
            on_open_callback=partial(_settle, opened),
            on_open_error_callback=lambda _, error: self._end(error),
            on_close_callback=lambda _, error: self._end(error),
        )
        self._pika.add_on_connection_blocked_callback(self._on_blocked)
        self._pika.add_on_connection_unblocked_callback(self._on_unblocked)
        self._thread = threading.Thread(target=self._loop, name=f"{_THREAD}-{next(_numbers)}", daemon=True, **empty_context())
        self._thread.start()
        self._await(opened)

    def _loop(self) -> None:
        try:
            self._pika.ioloop.start()
        except Exception as error:  # a callback failed: all waiting requests must fail too
            self._end(error)
        finally:
            self._end(ConnectionError("the connection was closed"))
            self._pika.ioloop.close()

    def _on_blocked(self, _: object, frame: Any) -> None:
        self.blocked_by = f"it is blocking publishers: {frame.method.reason or 'it does not say why'}"

    def _on_unblocked(self, _: object, __: object) -> None:
        self.blocked_by = ""

    def _end(self, error: BaseException | str) -> None:
        """Fails all waiting requests and stops the loop. Called in the loop's thread."""
        with self._lock:
            self._lost = self._lost or (error if isinstance(error, BaseException) else ConnectionError(error))
            waiting, self._waiting = self._waiting, {}
        for future in waiting:
            _settle(future, self._lost)
        self._pika.ioloop.stop()

    @property
    def is_open(self) -> bool:
        return self._lost is None

    @property
    def cluster_name(self) -> str:
        return str((self._pika.server_properties or {}).get("cluster_name", ""))

    @property
    def version(self) -> str:
        return str((self._pika.server_properties or {}).get("version", ""))

    @property
    def frame_max(self) -> int:
        """The size of the largest frame, as agreed with the server."""
        return int(self._pika.params.frame_max)

    def write(self, channel: Channel, frames: bytes) -> None:
        """Sends frames that are encoded already. Call it in the loop's thread."""
        if not channel.is_open:
            raise ChannelWrongStateError("the channel is closed")
        self._pika.write(frames)

    def write_methods(self, channel: Channel, *methods: amqp_object.Method) -> None:
        """Sends several methods without waiting for the answers between them, as pika would. Call it in the loop's thread."""
        self.write(channel, b"".join(Method(channel.channel_number, method).marshal() for method in methods))

    # Requests

    def add_shortcut(self, channel: Channel, take: Shortcut) -> None:
        self.run(lambda: self._pika.add_shortcut(channel, take))

    def request(self, send: Callable[[Callable[[Any], None]], object], channel: Channel | None = None) -> Any:
        """Calls ``send`` in the loop's thread with a function that takes the server's answer. Returns that answer."""
        future: Future[Any] = Future()
        with self._lock:
            if self._lost is not None:
                raise unavailable(self._lost)
            self._waiting[future] = channel

        def begin() -> None:
            try:
                send(partial(_settle, future))
            except Exception as error:
                _settle(future, error)

        self.soon(begin)
        return self._await(future)

    def _await(self, future: Future[Any]) -> Any:
        timeout_s = time_left(self.answer_s)
        try:
            answer = future.result(timeout_s)
        except TimeoutError as error:
            self.close()  # so that the next request does not wait as well
            raise unavailable(self.blocked_by or f"no answer within {timeout_s:g} s") from error
        finally:
            with self._lock:
                self._waiting.pop(future, None)
        if isinstance(answer, AMQPError | OSError | RuntimeError) and not isinstance(answer, ChannelClosedByBroker):
            raise unavailable(answer) from answer
        if isinstance(answer, BaseException):
            raise answer
        return answer

    def run[T](self, work: Callable[[], T]) -> T:
        """Runs ``work`` in the loop's thread and returns what it returns."""
        result: T = self.request(lambda answer: answer(work()))
        return result

    def ask(self, channel: Channel, method: str, *arguments: Any, **options: Any) -> Any:
        """Calls a method of the channel and returns the server's answer. Raises ChannelClosedByBroker if the server refuses."""
        return self.request(lambda answer: getattr(channel, method)(*arguments, callback=answer, **options), channel)

    def channel(self, closed: Callable[[Channel, Exception], None] | None = None) -> Channel:
        """Opens a channel. If the server closes it, its waiting requests raise ChannelClosedByBroker. ``closed`` is called in
        the loop's thread when the channel has ended, for any reason."""

        def opened(answer: Callable[[Any], None], channel: Channel) -> None:
            channel.add_on_close_callback(self._on_channel_closed)
            if closed is not None:
                channel.add_on_close_callback(closed)
            answer(channel)

        channel: Channel = self.request(lambda answer: self._pika.channel(on_open_callback=partial(opened, answer)))
        return channel

    def _on_channel_closed(self, channel: Channel, error: BaseException) -> None:
        with self._lock:
            asked = [future for future, request_channel in self._waiting.items() if request_channel is channel]
        for future in asked:
            _settle(future, error)

    def soon(self, work: Callable[[], object]) -> None:
        """Runs ``work`` in the loop's thread, after all work that was handed over before, and does not wait for it. ``work``
        must not raise. Does nothing if the connection is lost."""
        if self.is_open:
            self._pika.ioloop.add_callback_threadsafe(work)

    def close_channel(self, channel: Channel) -> None:
        """Closes the channel without waiting."""
        self.soon(lambda: channel.close() if channel.is_open else None)

    def close(self) -> None:
        """Closes the connection. Drops messages that could not be sent within half a second."""

        def goodbye() -> None:
            if self._pika.is_open:
                self._pika.close()
            elif not self._pika.is_closing:
                self._pika.ioloop.stop()

        with self._lock:
            self._lost = self._lost or ConnectionError("the connection was closed")
        if self._thread.is_alive():
            self._pika.ioloop.add_callback_threadsafe(goodbye)
            self._thread.join(_CLOSE_S)
        if self._thread.is_alive():
            self._pika.ioloop.add_callback_threadsafe(self._pika.ioloop.stop)
            self._thread.join(_CLOSE_S)


class RabbitClusterConnector:
    """Connects to a RabbitMQ cluster. It tries the node that answered last, and then the others in turn."""

    def __init__(self, parameters: Sequence[pika.URLParameters]) -> None:
        self._parameters, self._turn = parameters, 0
        self.virtual_host: str = parameters[0].virtual_host

    def connect(self, answer_s: float | None = None) -> RabbitConnection:
        """Tries each node once, for ``answer_s`` at most, and raises the last error. Within a poll it stops when the poll's
        time is up; the next call goes on with the next node."""
        first, count = self._turn, len(self._parameters)
        for turn in range(first, first + count - 1):
            try:
                return self._connect(turn, answer_s)
            except PublishError as error:
                if error.reason == "denied" or not may_begin():
                    raise
        return self._connect(first + count - 1, answer_s)

    def _connect(self, turn: int, answer_s: float | None) -> RabbitConnection:
        try:
            return RabbitConnection(self._parameters[turn % len(self._parameters)], answer_s)
        except PublishError:
            self._turn = turn + 1
            raise


def _settle(future: Future[Any], answer: object) -> None:
    """Completes a request's future with its answer or its error. Does nothing if the future is done already."""
    with contextlib.suppress(InvalidStateError):
        future.set_result(answer)


class FastPikaConnection(DeepHeaderTolerantConnection):
    """A pika connection that passes complete deliveries straight to a callback, without pika's slower frame decoding. It relies
    on pika's buffer holding only the start of an incomplete frame.

    pika gets all other bytes, in order.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._shortcuts: dict[int, tuple[Channel, Shortcut]] = {}
        super().__init__(*arguments, **options)

    def add_shortcut(self, channel: Channel, take: Shortcut) -> None:
        """Offers each delivery of the channel to ``take`` before pika decodes it, until the channel closes. The channel must
        have only one consumer."""
        self._shortcuts[channel.channel_number] = channel, take
        channel.add_on_close_callback(self._remove_shortcut)

    def _remove_shortcut(self, channel: Channel, _: Exception) -> None:
        self._shortcuts.pop(channel.channel_number, None)

    def write(self, frames: bytes) -> None:
        self._output_marshaled_frames([frames])

    def _on_data_available(self, data_in: bytes) -> None:
        if not self._shortcuts:
            super()._on_data_available(data_in)
            return
        at, begun = 0, self._frame_buffer
        while at < len(data_in) and self._frame_buffer is begun:  # pika replaces its buffer when the connection ends
            if not begun and (end := self._deliver(data_in, at)) > at:
                self.bytes_received += end - at  # pika's heartbeat check counts these bytes
            else:
                head = bytes(begun[:_HEAD]) + data_in[at : at + _HEAD]
                missing = _HEAD + int.from_bytes(head[3:_HEAD]) + 1 - len(begun)
                end = at + missing if len(head) >= _HEAD and missing > 0 else len(data_in)
                super()._on_data_available(data_in[at:end])
            at = end

    def _deliver(self, data: bytes, at: int) -> int:
        """Passes the complete deliveries with one body frame, from index ``at`` on, to their channels' callbacks. Returns the
        index after the last one that was taken."""
        size = len(data)
        while at + _METHOD.size <= size:
            frame_type, number, length, method, name_length = _METHOD.unpack_from(data, at)
            header_at = at + _HEAD + length
            if frame_type != 1 or method != _DELIVER or number not in self._shortcuts or header_at + _HEADER.size > size:
                break
            first_end, frame_type, header_of, length, body_size = _HEADER.unpack_from(data, header_at)
            body_at = header_at + 1 + _HEAD + length
            end = body_at + _BODY.size + body_size
            if (first_end, frame_type, header_of) != (_END, 2, number) or end >= size:
                break
            if _BODY.unpack_from(data, body_at) != (_END, 3, number, body_size) or data[end] != _END:
                break
            channel, take = self._shortcuts[number]
            tag_at = at + _METHOD.size + name_length
            if not channel.is_open or not take(
                int.from_bytes(data[tag_at : tag_at + 8]), data[header_at + _HEADER.size : body_at], data[end - body_size : end]
            ):
                break
            at = end + 1
        return at
