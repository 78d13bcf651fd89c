"""Answers the HTTP requests of handlers under test with stand-ins, so that no request reaches the network.

The standard library's clients and ``urllib3``, and so ``requests``, all use ``http.client``. It gets a socket that passes
requests to a function. ``httpx``, if it is imported, gets transports that call the same function, and pycurl
gets the handles of ``curl.py``.
"""

from __future__ import annotations

import io
import json
import os
import re
import ssl
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from email.parser import BytesParser
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from bothends.errors import ConfigError
from bothends.testing.guard import GUARDS
from bothends.testing.http_messages import Answer, CaseInsensitiveHeaders, head_of, parts_of
from bothends.testing.patches import Put, replacing
from bothends.testing.stand_ins import (
    WATCHING,
    CallFailed,
    CallRecordingProxy,
    CallTimedOut,
    DuplicateCallCountMode,
    RecordedExternalCall,
)

__all__ = ["Answer", "FakeHttpServer", "answering", "http_answered"]

type Find = Callable[[str, int], FakeHttpServer | None]
"""A function that returns the stand-in for a host and a port, or None."""
_KEY = re.compile("idempoten(cy|t|ce)|^paypal-request-id$|dedup(lication)?_?(key|id)", re.IGNORECASE)
_OVERWRITING = frozenset({"PUT", "DELETE"})
_ID = re.compile(r"/(?!v\d+(/|$))[^/]*\d[^/]*")
_READING = frozenset({"GET", "HEAD", "OPTIONS"})


class FakeHttpServer(CallRecordingProxy):
    """A fake HTTP server, created by ``answering``, that passes requests to a function and records them for the explorer."""

    def __init__(self, url: str, app: Any) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ConfigError(f"answering({url!r}) needs http://host[:port] or https://host[:port]")
        super().__init__(app, parts.netloc, None, frozenset())
        self.place = (parts.hostname, parts.port or (443 if parts.scheme == "https" else 80))

    def answer(self, verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
        """Returns the stand-in's response to a request. The request is recorded if the explorer is running a handler."""

        def ask() -> Answer:
            answered: Answer = self._port(verb, path, headers, body)
            return answered

        watcher = WATCHING.now
        if watcher is None or not watcher.is_handling():
            return ask()
        answered: Answer = watcher.call(self._described(verb, path, headers, body), ask)
        return answered

    def _described(self, verb: str, path: str, headers: Mapping[str, str], body: bytes) -> RecordedExternalCall:
        """Describes an HTTP request as a ``RecordedExternalCall``. Each query or body field, and a path that contains ids,
        becomes a separate argument, so a value that varies between runs does not hide differences in the others."""
        plain, _, query = path.partition("?")
        general = _ID.sub("/*", plain)
        fields = {"path": plain} if general != plain else {}
        fields |= dict(parse_qsl(query)) | _fields(body, headers.get("content-type", ""))
        key = next((value for name, value in (*headers.items(), *fields.items()) if _KEY.search(name) and value), None)
        overwrites = verb in _OVERWRITING
        reads = verb in _READING or fields.get("grant_type") == "client_credentials"  # OAuth gives any number of tokens
        return RecordedExternalCall(
            f"{verb} {self._name}{general}",
            key,
            tuple(fields.items()),
            reads,
            effect=DuplicateCallCountMode.LAST if overwrites else DuplicateCallCountMode.EACH,
            target=f"{self._name}{path}" if overwrites else "",
            scope=self._name,
        )


def _fields(body: bytes, content_type: str) -> dict[str, str]:
    if content_type.startswith("multipart/") and (parts := _parts(body, content_type)):  # its boundary is random
        return parts
    text = body.decode("utf-8", "backslashreplace")
    try:
        value = json.loads(text)
    except ValueError:
        value = dict(parse_qsl(text)) if "urlencoded" in content_type else None
    if not (isinstance(value, dict) and value):
        return {"body": text} if text else {}
    return {name: part if isinstance(part, str) else json.dumps(part, sort_keys=True) for name, part in value.items()}


def _parts(body: bytes, content_type: str) -> dict[str, str]:
    fields: dict[str, str] = {}
    for part in BytesParser().parsebytes(f"Content-Type: {content_type}\r\n\r\n".encode() + body).walk():
        if isinstance(content := part.get_payload(decode=True), bytes):
            name = str(part.get_param("name", "body", "content-disposition"))
            fields[name] = fields.get(name, "") + content.decode("utf-8", "backslashreplace")
    return fields


def answering(url: str, app: Callable[[str, str, Mapping[str, str], bytes], Answer]) -> FakeHttpServer:
    """Creates a stand-in for the server at ``url`` (``http://host[:port]``).

    While the explorer runs, requests that handlers make with ``http.client``, ``urllib``, ``requests``, ``httpx`` or
    pycurl are recorded and answered by ``app(verb, path, headers, body)``. It returns a status and a body, and may add a
    mapping of headers. A request's headers are found by names in any case. A header or field such as ``Idempotency-Key`` is
    the call's key. GET, HEAD and OPTIONS count as reading only, PUT and DELETE as idempotent.

    Keep the stand-in in a global variable of a module, where the explorer finds it. Data that ``app`` keeps in an object or
    in globals survives a simulated crash of the worker, and is reset before each run.

    Raises ConfigError for another kind of URL.
    """
    return FakeHttpServer(url, app)


class _LazyResponseStream(io.BytesIO):
    """A response stream that calls the stand-in only when the status line is read. An injected crash any earlier would leave a
    half-initialised ``HTTPResponse``, whose finalizer prints a traceback."""

    def __init__(self, ask: Callable[[], Answer]) -> None:
        super().__init__()
        self._ask: Callable[[], Answer] | None = ask

    def readline(self, size: int | None = -1, /) -> bytes:
        if self._ask is not None:
            ask, self._ask = self._ask, None
            status, body, headers = parts_of(ask())
            self.write(head_of(status, body, headers) + body)
            self.seek(0)
        return super().readline(size)


class _FakeHttpSocket:
    """A fake socket for ``http.client``: it parses the bytes sent as a request to a stand-in, and returns the response."""

    def __init__(self, server: FakeHttpServer) -> None:
        self._server = server
        self._sent = bytearray()

    def sendall(self, data: Any) -> None:
        self._sent += bytes(data)

    def makefile(self, mode: str, *sizes: Any, **options: Any) -> io.BytesIO:
        head, _, body = bytes(self._sent).partition(b"\r\n\r\n")
        self._sent.clear()
        first, _, rest = head.partition(b"\r\n")
        verb, path, _ = first.decode("latin-1").split(" ", 2)
        headers = CaseInsensitiveHeaders(BytesParser().parsebytes(rest, headersonly=True).items())
        return _LazyResponseStream(lambda: self._server.answer(verb, path, headers, body))

    def close(self) -> None:
        self._sent.clear()

    def settimeout(self, timeout: float | None) -> None:
        """Does nothing, since nothing here waits."""

    def setsockopt(self, *_: Any) -> None:
        """Does nothing, since there is no network."""


@contextmanager
def http_answered(servers: Sequence[CallRecordingProxy], others: Find = lambda host, port: None) -> Iterator[None]:
    """Within the block, routes HTTP requests to the matching stand-in in ``servers``, or to the stand-in that ``others``
    returns. Other requests take their normal path, where the guard refuses them."""
    places = {server.place: server for server in servers if isinstance(server, FakeHttpServer)}

    def find(host: str, port: int) -> FakeHttpServer | None:
        return places.get((host, port)) or others(host, port)

    with replacing() as put:
        put(os.environ, "no_proxy", "*")  # a proxy would hide the server's name
        # Every new client reads the system's certificates. That takes longer than a whole run, and stand-ins need none.
        put(ssl.SSLContext, "load_verify_locations", lambda *_, **__: None)
        for module in filter(None, map(sys.modules.get, ("http.client", "urllib3.connection"))):
            for owner in (module.HTTPConnection, module.HTTPSConnection):
                put(owner, "connect", _connecting(find, vars(owner)["connect"]))
        for httpx in filter(None, map(sys.modules.get, ("httpx", "httpx2"))):
            _replace_transports(httpx, find, put)
        _replace_curl(find, put)
        yield


def _replace_curl(find: Find, put: Put) -> None:
    """Patches pycurl to use stand-ins. It is imported here if it is installed, since the code under test may import it
    lazily."""
    try:
        from bothends.testing import curl
    except ImportError:
        return
    put(sys.modules["pycurl"], "Curl", curl.Curl)
    put(curl.Curl, "find", find)


def _connecting(find: Find, plain: Any) -> Callable[[Any], None]:
    def connect(connection: Any) -> None:
        server = find(connection.host, connection.port)
        if server is not None:
            connection.sock, connection.is_verified = _FakeHttpSocket(server), True  # else urllib3 warns
        else:
            plain(connection)

    return connect


def _replace_transports(httpx: Any, find: Find, put: Put) -> None:
    plain = httpx.HTTPTransport.handle_request
    plain_async = httpx.AsyncHTTPTransport.handle_async_request

    def server_for(request: Any) -> FakeHttpServer | None:
        """Returns the stand-in for the request's server. If there is none, checks the call with the guard right here, while the
        user's line is still on the stack."""
        host = request.url.host
        port = request.url.port or (443 if request.url.scheme == "https" else 80)
        server = find(host, port)
        if server is None and GUARDS.now is not None:
            GUARDS.now.call(host, port)
        return server

    def answered(server: FakeHttpServer, request: Any, body: bytes) -> Any:
        path = request.url.raw_path.decode("ascii")
        try:
            request_headers = CaseInsensitiveHeaders(request.headers.items())
            status, answer, headers = parts_of(server.answer(request.method, path, request_headers, body))
        except CallFailed as error:  # as httpx's own transports raise it
            error_class = httpx.ReadTimeout if isinstance(error, CallTimedOut) else httpx.ReadError
            raise error_class(str(error), request=request) from error
        return httpx.Response(status, content=answer, headers=httpx.Headers(headers, "latin-1"), request=request)

    def handle_request(transport: Any, request: Any) -> Any:
        server = server_for(request)
        return plain(transport, request) if server is None else answered(server, request, request.read())

    async def handle_async_request(transport: Any, request: Any) -> Any:
        server = server_for(request)
        return await plain_async(transport, request) if server is None else answered(server, request, await request.aread())

    put(httpx.HTTPTransport, "handle_request", handle_request)
    put(httpx.AsyncHTTPTransport, "handle_async_request", handle_async_request)
