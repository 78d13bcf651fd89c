"""A stand-in for Event Hubs: a proxy before the tests' Kafka that has the documented limits, and no admin requests."""

import contextlib
import socket
import struct
import threading
from io import BytesIO
from typing import Any

from tests.waiting import HANG_S

PRODUCE, FETCH, METADATA, COMMIT, POSITIONS, COORDINATOR, VERSIONS, CREATE = 0, 1, 3, 8, 9, 10, 18, 19
_NEWEST = {PRODUCE: 7, FETCH: 11, METADATA: 9, COMMIT: 7, POSITIONS: 7, CREATE: 4}
"""Versions without topic ids."""
_UNKNOWN = (20, 32, 42)
"""DeleteTopics, DescribeConfigs and DeleteGroups."""
_POLICY_VIOLATION, _REQUEST_BYTES_MAX, _HOST = 44, 1_046_528, "127.0.0.1"


def _number(data: BytesIO, form: str) -> Any:
    return struct.unpack(form, data.read(struct.calcsize(form)))[0]


def _text(data: BytesIO) -> bytes:
    return data.read(max(0, _number(data, "!h")))


def _frame(source: socket.socket) -> bytes:
    def exactly(size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (more := source.recv(size - len(data))):
                raise ConnectionError
            data += more
        return data

    return exactly(struct.unpack("!i", exactly(4))[0])


def _throttled(request: BytesIO) -> bytes:
    _text(request), request.read(6)
    answer = struct.pack("!i", topics := _number(request, "!i"))
    for _ in range(topics):
        name, partitions = _text(request), _number(request, "!i")
        answer += struct.pack("!h", len(name)) + name + struct.pack("!i", partitions)
        for _ in range(partitions):
            answer += struct.pack("!ihqqq", _number(request, "!i"), _POLICY_VIOLATION, -1, -1, -1)
            request.read(_number(request, "!i"))
    return answer + struct.pack("!i", 0)


def _not_created(request: BytesIO) -> bytes:
    request.read(4)
    name = _text(request)
    return struct.pack("!iih", 0, 1, len(name)) + name + struct.pack("!hh", _POLICY_VIOLATION, -1)


def _fewer_versions(answer: bytes) -> bytes:
    end = 7 + 7 * (answer[6] - 1)
    kept = [
        struct.pack("!hhhx", key, oldest, min(newest, _NEWEST.get(key, newest)))
        for key, oldest, newest in struct.iter_unpack("!hhhx", answer[7:end])
        if key not in _UNKNOWN
    ]
    return answer[:6] + bytes([len(kept) + 1]) + b"".join(kept) + answer[end:]


class EventHubs:
    """``throttle`` is the number of produce requests that it will still refuse. ``commits`` counts requests."""

    def __init__(self, kafka_url: str) -> None:
        self._upstream = int(kafka_url.rpartition(":")[2])
        self._listener = socket.create_server((_HOST, 0))
        self._port = self._listener.getsockname()[1]
        self.url = f"kafka://{_HOST}:{self._port}?event_hubs=true"
        self.throttle = self.too_large = self.commits = 0
        self._sockets: list[socket.socket] = []
        self._threads: list[threading.Thread] = []
        self._accepting = threading.Thread(target=self._accept)
        self._accepting.start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # it is closed
            while True:
                pair = self._listener.accept()[0], socket.create_connection((_HOST, self._upstream))
                self._sockets += pair
                self._threads.append(threading.Thread(target=self._serve, args=pair))
                self._threads[-1].start()

    def _serve(self, client: socket.socket, kafka: socket.socket) -> None:
        with client, kafka, contextlib.suppress(OSError):  # one side has gone
            while len(request := _frame(client)) <= _REQUEST_BYTES_MAX:
                answer = self._answer(request, kafka)
                client.sendall(struct.pack("!i", len(answer)) + answer)
            self.too_large += 1

    def _answer(self, request: bytes, kafka: socket.socket) -> bytes:
        body = BytesIO(request)
        key, _, correlation, _ = _number(body, "!h"), body.read(2), body.read(4), _text(body)
        if key == PRODUCE and self.throttle:
            self.throttle -= 1
            return correlation + _throttled(body)
        if key == CREATE:
            return correlation + _not_created(body)
        if key == COMMIT:
            self.commits += 1
        kafka.sendall(struct.pack("!i", len(request)) + request)
        answer = _frame(kafka)
        if key in (METADATA, COORDINATOR):
            return answer.replace(*(_HOST.encode() + struct.pack("!i", port) for port in (self._upstream, self._port)))
        return _fewer_versions(answer) if key == VERSIONS and answer[4:6] == b"\0\0" else answer

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._accepting.join(HANG_S)
        self._listener.close()
        for one in self._sockets:
            with contextlib.suppress(OSError):  # its thread has closed it
                one.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(HANG_S)
