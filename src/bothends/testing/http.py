"""Answers the HTTP requests of handlers under test with stand-ins, so that no request reaches the network.

The standard library's clients, and those built on them, all use ``http.client``. It gets a socket that passes requests to a
function. ``httpx``, if it is imported, gets transports that call the same function.
"""

from __future__ import annotations

import http.client
import io
import ssl
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from email.parser import BytesParser
from typing import Any, TypeAlias
from urllib.parse import urlsplit

from bothends.errors import ConfigError
from bothends.testing.guard import GUARDS
from bothends.testing.replacing import replacing
from bothends.testing.stand_ins import WATCHING, CallFailed, OutsideCall, RecordedPort

__all__ = ["Answer", "Answering", "answering", "http_answered"]

Answer: TypeAlias = tuple[int, bytes]
"""Status and body."""
KEY_HEADER = "idempotency-key"
_READING = frozenset({"GET", "HEAD", "OPTIONS"})
_BODY_MAX = 200


class Headers(Mapping[str, str]):
    """Finds a header by its name in any case. Iteration gives names in lower case."""

    def __init__(self, given: Iterable[tuple[str, str]]) -> None:
        self._values = {name.lower(): value for name, value in given}

    def __getitem__(self, name: str) -> str:
        return self._values[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


class Answering(RecordedPort):
    """A stand-in for one server, made by ``answering``."""

    def __init__(self, url: str, app: Any) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ConfigError(f"answering({url!r}) needs http://host[:port] or https://host[:port]")
        super().__init__(app, parts.netloc, None, frozenset())
        self.place = (parts.hostname, parts.port or (443 if parts.scheme == "https" else 80))

    def answer(self, verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
        """Passes a request to the stand-in, and records it."""
        def ask() -> Answer:
            answered: Answer = self._port(verb, path, headers, body)
            return answered

        watcher = WATCHING.now
        if watcher is None or not watcher.is_handling():
            return ask()
        shown = body[:_BODY_MAX].decode("utf-8", "backslashreplace")
        call = OutsideCall(
            f"{verb} {self._name}{path}", headers.get(KEY_HEADER), (("body", shown),), verb in _READING)
        answered: Answer = watcher.call(call, ask)
        return answered


def answering(url: str, app: Callable[[str, str, Mapping[str, str], bytes], Answer]) -> Answering:
    """Makes a stand-in for the server at ``url`` (``http://host[:port]``).

    While the explorer runs, requests that handlers make with ``http.client``, libraries built on it (``urllib``), or
    ``httpx`` are recorded and answered by ``app(verb, path, headers, body)``, which returns a status and a body. Headers
    are found by names in any case. The header ``Idempotency-Key`` is the call's key. GET, HEAD and OPTIONS count as reading
    only.

    Keep the stand-in in a global variable of a module, where the explorer finds it. Data that ``app`` keeps in an object or
    in globals survives a simulated crash of the worker, and is reset before each run.

    Raises ConfigError for another kind of URL.
    """
    return Answering(url, app)


class _Response(io.BytesIO):
    """Asks the stand-in when the status line is read. A crash any sooner would leave a half-made ``HTTPResponse``, whose
    finalizer prints a traceback from Python 3.13 on."""

    def __init__(self, ask: Callable[[], Answer]) -> None:
        super().__init__()
        self._ask: Callable[[], Answer] | None = ask

    def readline(self, size: int | None = -1, /) -> bytes:
        if self._ask is not None:
            ask, self._ask = self._ask, None
            status, body = ask()
            reason = http.client.responses.get(status, "")
            self.write(f"HTTP/1.1 {status} {reason}\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
            self.seek(0)
        return super().readline(size)


class _Socket:
    """A connection to a stand-in: sent bytes are a request, received bytes its answer."""

    def __init__(self, server: Answering) -> None:
        self._server = server
        self._sent = bytearray()

    def sendall(self, data: Any) -> None:
        self._sent += bytes(data)

    def makefile(self, mode: str, *sizes: Any, **options: Any) -> io.BytesIO:
        head, _, body = bytes(self._sent).partition(b"\r\n\r\n")
        self._sent.clear()
        first, _, rest = head.partition(b"\r\n")
        verb, path, _ = first.decode("latin-1").split(" ", 2)
        headers = Headers(BytesParser().parsebytes(rest, headersonly=True).items())
        return _Response(lambda: self._server.answer(verb, path, headers, body))

    def close(self) -> None:
        self._sent.clear()

    def settimeout(self, timeout: float | None) -> None:
        """Does nothing, since nothing here waits."""

    def setsockopt(self, *_: Any) -> None:
        """Does nothing, since there is no network."""


Places = Mapping[tuple[str, int], Answering]


@contextmanager
def http_answered(servers: Sequence[RecordedPort]) -> Iterator[None]:
    """Sends requests of running handlers to the stand-ins among ``servers`` within the block, and refuses others."""
    places = {server.place: server for server in servers if isinstance(server, Answering)}
    with replacing() as put:
        # Every new client reads the system's certificates. That takes longer than a whole run, and stand-ins need none.
        put(ssl.SSLContext, "load_verify_locations", lambda *_, **__: None)
        ways: list[tuple[Any, str, Callable[[Places, Any], Any]]] = [
            (http.client.HTTPConnection, "connect", _connecting), (http.client.HTTPSConnection, "connect", _connecting),
        ]
        if (httpx := sys.modules.get("httpx")) is not None:
            ways += [(httpx.HTTPTransport, "handle_request", _handling),
                     (httpx.AsyncHTTPTransport, "handle_async_request", _handling_async)]
        for owner, name, make in ways:
            put(owner, name, make(places, vars(owner)[name]))
        yield


def _connecting(places: Places, plain: Any) -> Callable[[Any], None]:
    def connect(connection: Any) -> None:
        server = places.get((connection.host, connection.port))
        if server is not None:
            connection.sock = _Socket(server)
        else:
            plain(connection)

    return connect


def _server_for(places: Places, request: Any) -> Answering | None:
    """Returns the stand-in for an ``httpx.Request``. If there is none, asks the guard here, where the user's line is on the
    stack."""
    host, port = request.url.host, request.url.port or (443 if request.url.scheme == "https" else 80)
    server = places.get((host, port))
    if server is None and GUARDS.now is not None:
        GUARDS.now.call(host, port)
    return server


def _answered(server: Answering, request: Any, body: bytes) -> Any:
    import httpx

    path = request.url.raw_path.decode("ascii")
    try:
        status, answer = server.answer(request.method, path, Headers(request.headers.items()), body)
    except CallFailed as error:
        raise httpx.ReadError(str(error), request=request) from error  # the error that httpx's own transports raise
    return httpx.Response(status, content=answer, request=request)


def _handling(places: Places, plain: Any) -> Callable[[Any, Any], Any]:
    def handle_request(transport: Any, request: Any) -> Any:
        server = _server_for(places, request)
        return plain(transport, request) if server is None else _answered(server, request, request.read())

    return handle_request


def _handling_async(places: Places, plain: Any) -> Callable[[Any, Any], Any]:
    async def handle_async_request(transport: Any, request: Any) -> Any:
        server = _server_for(places, request)
        if server is None:
            return await plain(transport, request)
        return _answered(server, request, await request.aread())

    return handle_async_request
