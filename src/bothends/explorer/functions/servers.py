"""Stands in for every HTTP server that has no stand-in of the user's."""

from __future__ import annotations

import json
import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from bothends.errors import ConfigError
from bothends.testing.http import Answer, Answering
from bothends.testing.patches import replacing

__all__ = ["Servers", "given_answers"]

_MARK = "bothends_stand_in"
_ABSENT = re.compile("err|fail|declin|next|more|cursor|page_?token|^detail$", re.IGNORECASE)
"""Fields that a successful answer on a single page lacks."""
_ANSWER = re.compile(r"\s*(https?://[^/\s]+)(\S*)(?:\s+([1-5]\d\d)(?=\s|$))?\s*(.*)", re.DOTALL)


class Servers:
    def __init__(self) -> None:
        self.made: dict[tuple[str, int], Answering] = {}
        self.asked: dict[str, None] = {}
        """The fields that were made up."""

    def find(self, host: str, port: int) -> Answering:
        if (host, port) not in self.made:
            name = f"[{host}]" if ":" in host else host
            url = f"https://{name}" if port == 443 else f"http://{name}" + ("" if port == 80 else f":{port}")
            self.made[host, port] = Answering(url, partial(_answer, ()))
        return self.made[host, port]

    @contextmanager
    def with_every_field(self) -> Iterator[None]:
        """Makes the decoded default answer have any field that is asked for."""
        decode = json.JSONDecoder.decode

        def decoded(decoder: json.JSONDecoder, text: str, *more: Any, **options: Any) -> Any:
            value = decode(decoder, text, *more, **options)
            return _Fields(value, self.asked) if isinstance(value, dict) and _MARK in value else value

        with replacing() as put:
            put(json.JSONDecoder, "decode", decoded)
            yield


def given_answers(texts: Sequence[str]) -> list[Answering]:
    """Makes stand-ins from the texts of ``--answer``. Raises ConfigError."""
    by_server: dict[str, list[tuple[str, Answer]]] = {}
    for text in texts:
        if (match := _ANSWER.fullmatch(text)) is None:
            raise ConfigError(
                f"--answer {text!r}: write a URL, a status and a body, as in 'https://pay.example/charges 201 {{}}'"
            )
        server, path, status, body = match.groups()
        by_server.setdefault(server, []).append((path, (int(status or 200), body.encode())))
    return [Answering(server, partial(_answer, answers)) for server, answers in by_server.items()]


def _answer(given: Sequence[tuple[str, Answer]], verb: str, path: str, headers: Mapping[str, str], body: bytes) -> Answer:
    """Returns the given answer with the longest start of ``path``, or else success, with an id that equal requests share."""
    if fitting := [(len(start), answer) for start, answer in given if path.startswith(start)]:
        return max(fitting)[1]
    id = str(100_000_000 + zlib.crc32(path.encode() + body) % 900_000_000)
    return 200, json.dumps({"id": id, "status": "succeeded", "ok": True, "success": True, _MARK: True}).encode()


class _Field(str):
    """Digits, which pass as an id or as a number, and which have fields and items of their own."""

    __slots__ = ()

    def __getitem__(self, key: Any) -> Any:
        return super().__getitem__(key) if isinstance(key, slice) else self

    def __iter__(self) -> Iterator[Any]:
        yield self

    def get(self, key: object, default: object = None) -> Any:
        return default if _ABSENT.search(str(key)) else self


class _Fields(dict[str, Any]):
    def __init__(self, given: dict[str, Any], asked: dict[str, None] | None = None) -> None:
        super().__init__(given)
        self._asked = {} if asked is None else asked

    def __missing__(self, key: object) -> _Field | None:
        self._asked[str(key)] = None
        return None if _ABSENT.search(str(key)) else _Field(self["id"])

    def __contains__(self, key: object) -> bool:
        return self[str(key)] is not None

    def get(self, key: str, default: Any = None) -> Any:
        return default if self[key] is None else self[key]
