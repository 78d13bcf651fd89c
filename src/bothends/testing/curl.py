"""Routes the HTTP requests of pycurl to stand-ins (fake servers). Import this module only if pycurl is installed.

pycurl cannot read options back from a handle, so only handles created with ``pycurl.Curl()`` during the check can be routed.
The guard refuses requests from all other handles, and multipart forms.
"""

import io
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Protocol
from urllib.parse import urlsplit

import pycurl

from bothends.testing.http_messages import Answer, CaseInsensitiveHeaders, head_of, parts_of
from bothends.testing.stand_ins import CallFailed, CallTimedOut

_PORTS = {"http": 80, "https": 443}
_FORMS = {getattr(pycurl, name) for name in ("HTTPPOST", "MIMEPOST") if hasattr(pycurl, name)}
_VERBS = {pycurl.POST: "POST", pycurl.UPLOAD: "PUT", pycurl.PUT: "PUT", pycurl.NOBODY: "HEAD", pycurl.HTTPGET: "GET"}
_AS_FUNCTION = {
    pycurl.WRITEDATA: (pycurl.WRITEFUNCTION, "write"),
    pycurl.WRITEHEADER: (pycurl.HEADERFUNCTION, "write"),
    pycurl.READDATA: (pycurl.READFUNCTION, "read"),
}
"""Maps each option that takes a file object to the equivalent callback option and the file's method to pass to it."""
_BODY_MAX = 100_000_000


class FakeCurlHttpServer(Protocol):
    """A fake HTTP server that can answer an intercepted pycurl request."""

    def answer(self, verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer: ...


class Curl(pycurl.Curl):  # type: ignore[misc]  # pycurl has no types
    """A pycurl handle that sends requests to the fake server that ``find`` returns. Without ``find`` it is an ordinary
    handle."""

    find: ClassVar[Callable[[str, int], FakeCurlHttpServer | None] | None] = None
    """A function that returns the fake server for a host and port, or None."""

    def __init__(self) -> None:
        super().__init__()
        self._forget_options()

    def _forget_options(self) -> None:
        self._options: dict[int, Any] = {}
        self._verb = "GET"
        self._answered: dict[int, object] = {}

    def reset(self) -> None:
        super().reset()
        self._forget_options()

    def setopt(self, option: int, value: Any, **more: Any) -> None:
        super().setopt(option, value, **more)
        if option in _AS_FUNCTION and value is not None:
            option, method = _AS_FUNCTION[option]
            value = getattr(value, method)
        elif option in (pycurl.POSTFIELDS, pycurl.COPYPOSTFIELDS):
            option, self._verb = pycurl.POSTFIELDS, "POST"
        elif option in _VERBS and (value or self._verb == _VERBS[option]):
            self._verb = _VERBS[option] if value else "GET"
        self._options[option] = value

    def unsetopt(self, option: int) -> None:
        super().unsetopt(option)
        self._options.pop(option, None)

    def getinfo(self, option: int) -> Any:
        return self._answered[option] if option in self._answered else super().getinfo(option)

    def perform(self) -> None:
        self._answered = {}
        url = urlsplit(_text(self._options.get(pycurl.URL) or ""))
        find = Curl.find
        is_known = url.scheme in _PORTS and not any(map(self._options.get, _FORMS))
        server = find(url.hostname, url.port or _PORTS[url.scheme]) if find and is_known and url.hostname else None
        if server is None:
            super().perform()
        else:
            self._ask(server, (url.path or "/") + (f"?{url.query}" if url.query else ""))

    def perform_rb(self) -> bytes:
        self.setopt(pycurl.WRITEDATA, body := io.BytesIO())
        self.perform()
        return body.getvalue()

    def perform_rs(self) -> str:
        return self.perform_rb().decode()

    def _ask(self, server: FakeCurlHttpServer, path: str) -> None:
        options = self._options
        lines = [_text(line).partition(":") for line in options.get(pycurl.HTTPHEADER) or ()]
        default = [("content-type", "application/x-www-form-urlencoded")] if self._verb == "POST" else []
        headers = CaseInsensitiveHeaders([*default, *((name, value.strip()) for name, _, value in lines)])
        try:
            answer = server.answer(_text(options.get(pycurl.CUSTOMREQUEST) or self._verb), path, headers, self._read_body())
        except CallFailed as error:
            code = pycurl.E_OPERATION_TIMEDOUT if isinstance(error, CallTimedOut) else pycurl.E_RECV_ERROR
            raise pycurl.error(code, str(error)) from error
        status, body, response_headers = parts_of(answer)
        self._answered = {pycurl.RESPONSE_CODE: status, pycurl.CONTENT_TYPE: response_headers.get("content-type")}
        if write_header := options.get(pycurl.HEADERFUNCTION):
            for line in head_of(status, body, response_headers).splitlines(keepends=True):
                write_header(line)
        if status >= 400 and options.get(pycurl.FAILONERROR):
            raise pycurl.error(pycurl.E_HTTP_RETURNED_ERROR, f"The requested URL returned error: {status}")
        if write := options.get(pycurl.WRITEFUNCTION):
            write(body)

    def _read_body(self) -> bytes:
        fields = self._options.get(pycurl.POSTFIELDS)
        if self._verb == "POST" and fields is not None:
            return _bytes(fields)
        read = self._options.get(pycurl.READFUNCTION) if self._verb in ("POST", "PUT") else None
        body = bytearray()
        while read is not None and len(body) < _BODY_MAX and (chunk := read(65_536)):
            body += _bytes(chunk)
        return bytes(body)


def _text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode("latin-1")


def _bytes(value: str | bytes) -> bytes:
    return value.encode() if isinstance(value, str) else bytes(value)
