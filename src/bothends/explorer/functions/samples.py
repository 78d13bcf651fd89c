"""Reads sample calls: arguments as in Python, or HTTP requests."""

import ast
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from mimetypes import guess_type
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest import mock
from urllib.parse import parse_qsl, quote

from bothends.errors import ConfigError
from bothends.explorer.functions.expressions import CompiledCliCallArguments

_NAME, _VALUE = r"[A-Za-z][\w-]*", r"(?:(?:Bearer|Basic|Token|JWT|Api-?Key) )?\S+"
_REQUEST = re.compile(rf"\s*(GET|POST|PUT|PATCH|DELETE)\s+(/\S*)((?:\s+{_NAME}: ?{_VALUE})*)\s*(.*)", re.DOTALL)
_HEADER = re.compile(rf"({_NAME}): ?({_VALUE})")
_JSON_WORDS = {"true": True, "false": False, "null": None}
_MULTIPART = "multipart/form-data"
_BOUNDARY = "bothends-7c1f09e2b5d84a63"
_UPLOAD_MAX = 10_000_000
"""Bytes of a file in a request, which each attempt sends."""


@dataclass(frozen=True, slots=True)
class SampleCallArguments:
    """The Python arguments of one sample call of the checked function."""

    positional: tuple[Any, ...] = ()
    named: Mapping[str, Any] = field(default_factory=dict)
    id: str = ""
    """The id that a message keeps when it is delivered again."""


@dataclass(frozen=True, slots=True)
class SampleHttpRequest:
    """An HTTP request that is sent to the checked view or application as a sample call."""

    verb: str
    path: str
    headers: Mapping[str, str]
    """The request's headers, with names in lower case. ``content-type`` is among them."""
    body: bytes
    user: str | None = None
    """The name of Django's user who is logged in."""


def sample_of(given: object) -> SampleCallArguments | CompiledCliCallArguments | SampleHttpRequest:
    """Converts an item of the list given to ``explore`` into a sample call: arguments, an expression, or an HTTP request."""
    if isinstance(given, SampleCallArguments | CompiledCliCallArguments | SampleHttpRequest):
        return given
    if isinstance(given, type(mock.call)):
        return SampleCallArguments(tuple(given.args), dict(given.kwargs))
    if isinstance(given, str) and (match := _REQUEST.fullmatch(given)):
        verb, path, headers, body = match.groups()
        content_type = "application/json" if body.startswith(("{", "[")) else "application/x-www-form-urlencoded"
        named = {name.lower(): value for name, value in _HEADER.findall(headers)}
        if named.get("content-type") == _MULTIPART:
            content_type = f"{_MULTIPART}; boundary={_BOUNDARY}"
            return SampleHttpRequest(verb, path, {**named, "content-type": content_type}, _multipart(body))
        return SampleHttpRequest(verb, path, {"content-type": content_type, **named}, body.strip().encode())
    return SampleCallArguments(given if type(given) is tuple else (given,))


def _multipart(fields: str) -> bytes:
    """Encodes URL-encoded form ``fields`` as a multipart body. A field ``name=@path`` uploads that file. Raises ConfigError."""
    body = b""
    for name, value in parse_qsl(fields.strip(), keep_blank_values=True):
        head = f'--{_BOUNDARY}\r\nContent-Disposition: form-data; name="{quote(name, safe="[]")}"'
        content = value.encode()
        if value.startswith("@"):
            path = Path(value[1:])
            if not path.is_file() or path.stat().st_size > _UPLOAD_MAX:
                raise ConfigError(f"{name}={value} is not a file of at most {_UPLOAD_MAX:,} bytes; name a small sample file")
            head += f'; filename="{quote(path.name)}"\r\nContent-Type: {guess_type(path)[0] or "application/octet-stream"}'
            content = path.read_bytes()
        body += f"{head}\r\n\r\n".encode() + content + b"\r\n"
    return body + f"--{_BOUNDARY}--\r\n".encode()


def parsed(
    text: str, user: str | None, module: ModuleType, option: str = "--call"
) -> SampleCallArguments | CompiledCliCallArguments | SampleHttpRequest:
    """Reads the text of ``--call``, which may use the names of ``module``. Raises ConfigError."""
    if isinstance(request := sample_of(text), SampleHttpRequest):
        return replace(request, user=user)
    try:
        call = _JsonLiteralTransformer().visit(ast.parse(f"f({text.strip()}\n)", mode="eval")).body
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name):
            raise ValueError("these are not arguments")
        if any(not keyword.arg for keyword in call.keywords):
            raise ValueError("each named argument needs its name")
        try:
            named = {str(keyword.arg): ast.literal_eval(keyword.value) for keyword in call.keywords}
            return SampleCallArguments(tuple(map(ast.literal_eval, call.args)), named)
        except ValueError:
            return CompiledCliCallArguments(text, call, module)
    except NameError as error:
        raise ConfigError(
            f"{option} {text!r}: {module.__name__} does not define {error}; put each string in its own quotes, as in "
            "\"7, reason='late'\", and write a class with its module, as in shop.models.Order"
        ) from error
    except (SyntaxError, TypeError, ValueError, RecursionError, MemoryError) as error:
        raise ConfigError(
            f"{option} {text!r} is neither a request, such as 'POST /pay card=1', nor arguments in Python, such as "
            "\"7, reason='late'\"; put each string in its own quotes"
        ) from error


class _JsonLiteralTransformer(ast.NodeTransformer):
    """Replaces the names ``true``, ``false`` and ``null`` in a syntax tree by Python's constants."""

    def visit_Name(self, node: ast.Name) -> ast.AST:
        return ast.Constant(_JSON_WORDS[node.id]) if node.id in _JSON_WORDS else node
