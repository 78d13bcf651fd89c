"""Fakes every HTTP server for which the user has given no stand-in."""

from __future__ import annotations

import json
import re
import sys
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

from bothends.errors import ConfigError
from bothends.testing.guard import is_user_file
from bothends.testing.http import FakeHttpServer
from bothends.testing.http_messages import Answer, parts_of
from bothends.testing.patches import replacing

_MARK = "bothends_stand_in"
_ABSENT = re.compile("err|fail|declin|next|more|cursor|page_?token|^detail$", re.IGNORECASE)
"""Matches the fields that a successful response without further pages does not have."""
_HEADER = re.compile(r"\s+([A-Za-z]\w*(?:-\w+)+|(?i:location|etag|link|server|date|expires|allow|vary|age)): ?(\S+)")
"""Matches a header in ``--answer``. Its name must have a hyphen or be a standard one, since a body may begin with ``error:
``."""
_ANSWER = re.compile(r"\s*(https?://[^/\s]+)(\S*)(?:\s+([1-5]\d\d)(?=\s|$))?(.*)", re.DOTALL)


class FakeHttpServers:
    """Creates a fake HTTP server that answers with success, for each host that the checked code calls."""

    def __init__(self) -> None:
        self.made: dict[tuple[str, int], FakeHttpServer] = {}
        self.asked: dict[str, None] = {}
        """The names of the response fields that the code asked for, and whose values were made up."""

    def find(self, host: str, port: int) -> FakeHttpServer:
        if (host, port) not in self.made:
            name = f"[{host}]" if ":" in host else host
            url = f"https://{name}" if port == 443 else f"http://{name}" + ("" if port == 80 else f":{port}")
            self.made[host, port] = FakeHttpServer(url, partial(_answer, ()))
        return self.made[host, port]

    @contextmanager
    def with_every_field(self) -> Iterator[None]:
        """Patches JSON decoding within the block, so that a fake server's default response has any field that the code asks
        for."""
        decode = json.JSONDecoder.decode

        def decoded(decoder: json.JSONDecoder, text: str, *more: Any, **options: Any) -> Any:
            value = decode(decoder, text, *more, **options)
            return _FakeResponseJson(value, self.asked) if isinstance(value, dict) and _MARK in value else value

        with replacing() as put:
            put(json.JSONDecoder, "decode", decoded)
            if (copy := getattr(sys.modules.get("stripe"), "StripeObject", None)) is not None:
                put(copy, "__getitem__", self._making_up(copy.__getitem__))
            yield

    def _making_up(self, original: Callable[[Any, str], Any]) -> Callable[[Any, str], Any]:
        """Wraps ``__getitem__`` of the class into which an SDK copies a response, so that the user's code finds made-up fields
        there too. The SDK itself finds only the real ones."""

        def get_item(copy: Any, key: str) -> Any:
            if key in copy or _MARK not in copy or not _is_asked_by_user():
                return original(copy, key)
            return _FakeResponseJson({"id": original(copy, "id")}, self.asked)[key]

        return get_item


def _is_asked_by_user() -> bool:
    asking = sys._getframe(2)
    if asking.f_code.co_name == "__getattr__" and asking.f_back is not None:
        asking = asking.f_back
    return is_user_file(asking.f_code.co_filename)


class _StubHttpResponse(NamedTuple):
    """The response that one ``--answer`` option configures for the paths that begin with ``start``."""

    start: str
    answer: tuple[int, bytes] | None
    """The status and the body, or None if only headers are given."""
    headers: dict[str, str]


def given_answers(texts: Sequence[str]) -> list[FakeHttpServer]:
    """Makes stand-ins from the texts of ``--answer``. Raises ConfigError."""
    by_server: dict[str, list[_StubHttpResponse]] = {}
    for text in texts:
        if (match := _ANSWER.fullmatch(text)) is None:
            raise ConfigError(
                f"--answer {text!r}: write a URL, a status, any headers and a body, as in "
                "'https://pay.example/charges 201 Request-Id:7 {}'"
            )
        server, path, status, rest = match.groups()
        headers = {}
        while header := _HEADER.match(rest):
            headers[header[1]] = header[2]
            rest = rest[header.end() :]
        parts_of((200, b"", headers))  # refuses a wrong header before any run
        answer = (int(status or 200), rest.lstrip().encode()) if status or rest.strip() or not headers else None
        by_server.setdefault(server, []).append(_StubHttpResponse(path, answer, headers))
    return [FakeHttpServer(server, partial(_answer, answers)) for server, answers in by_server.items()]


def _answer(configured: Sequence[_StubHttpResponse], verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
    """Returns a fake server's response to a request: the configured one whose prefix matches most of ``path``, or else success
    with an id that equal requests share. Headers that were configured without a response are added to either."""
    fitting = sorted(
        (option for option in configured if path.startswith(option.start)),
        key=lambda option: (len(option.start), option.answer or ()),
    )
    more = {name: value for option in fitting if option.answer is None for name, value in option.headers.items()}
    for option in reversed(fitting):
        if option.answer is not None:
            return *option.answer, more | option.headers
    id = str(100_000_000 + zlib.crc32(path.encode() + body) % 900_000_000)
    return 200, json.dumps({"id": id, "status": "succeeded", "ok": True, "success": True, _MARK: True}).encode(), more


class MadeUpValue(str):
    """The placeholder for a field that a fake HTTP response does not have. It is a string of digits, which passes as an id or a
    number, and has any field or item itself. Users see the class name in errors."""

    __slots__ = ()

    def __getattr__(self, name: str) -> MadeUpValue:
        """Returns the placeholder itself for any attribute that the user's code reads. Libraries get AttributeError, since they
        probe attributes to learn what a value is."""
        if name.startswith("_") or not is_user_file(sys._getframe(1).f_code.co_filename):
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
        return self

    def __getitem__(self, key: Any) -> Any:
        return super().__getitem__(key) if isinstance(key, slice) else self

    def __iter__(self) -> Iterator[Any]:
        yield self

    def get(self, key: object, default: object = None) -> Any:
        return default if _ABSENT.search(str(key)) else self


class _FakeResponseJson(dict[str, Any]):
    """The decoded JSON of a fake HTTP response. It makes up a value for any missing key, except for those of errors and further
    pages."""

    def __init__(self, given: dict[str, Any], asked: dict[str, None] | None = None) -> None:
        super().__init__(given)
        self._asked = {} if asked is None else asked

    def __missing__(self, key: object) -> MadeUpValue | None:
        self._asked[str(key)] = None
        return None if _ABSENT.search(str(key)) else MadeUpValue(self["id"])

    def __contains__(self, key: object) -> bool:
        return self[str(key)] is not None

    def get(self, key: str, default: Any = None) -> Any:
        return default if self[key] is None else self[key]
