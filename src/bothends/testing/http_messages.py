"""HTTP request and response helpers shared by the stand-ins for all HTTP clients."""

import http.client
import re
from collections.abc import Iterable, Iterator, Mapping

from bothends.errors import ConfigError

type Answer = tuple[int, bytes] | tuple[int, bytes, Mapping[str, str]]
"""A stand-in's HTTP response: status, body and, optionally, headers."""
_HEADER = re.compile(r"[\w!#$%&'*+.^`|~-]+: [\t -~\xa0-\xff]*", re.ASCII)
_FRAMING = ("content-length", "transfer-encoding", "connection")
"""Headers that describe the transport, and that a stand-in therefore cannot set."""


class CaseInsensitiveHeaders(Mapping[str, str]):
    """A read-only mapping of HTTP headers with case-insensitive lookup. Iteration gives names in lower case."""

    def __init__(self, given: Iterable[tuple[str, str]]) -> None:
        self._values = {name.lower(): value for name, value in given}

    def __getitem__(self, name: str) -> str:
        return self._values[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


def parts_of(answer: Answer) -> tuple[int, bytes, dict[str, str]]:
    """Returns status, body and headers, with names in lower case. Raises ConfigError for a header that HTTP cannot carry."""
    status, body = answer[:2]
    headers = {"content-type": "application/json"} if body.startswith((b"{", b"[")) else {}
    for name, value in answer[2].items() if len(answer) > 2 else ():
        if not _HEADER.fullmatch(f"{name}: {value}"):
            raise ConfigError(
                f"a stand-in answers with the header {name!r}: {value!r}; a header must be one line of Latin-1 text"
            )
        headers[name.lower()] = str(value)
    return status, body, {name: value for name, value in headers.items() if name not in _FRAMING}


def head_of(status: int, body: bytes, headers: Mapping[str, str]) -> bytes:
    """Returns the status line and headers of an HTTP response, as bytes."""
    lines = [f"HTTP/1.1 {status} {http.client.responses.get(status, '')}", f"Content-Length: {len(body)}", "Connection: close"]
    lines += [f"{name.title()}: {value}" for name, value in headers.items()]
    return "".join(f"{line}\r\n" for line in (*lines, "")).encode("latin-1")
