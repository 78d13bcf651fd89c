"""Reads sample calls: arguments as in Python, or HTTP requests."""

from __future__ import annotations

import ast
import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any
from unittest import mock

from bothends.errors import ConfigError

__all__ = ["Arguments", "Request", "parsed", "sample_of"]

_NAME, _VALUE = r"[A-Za-z][\w-]*", r"(?:(?:Bearer|Basic|Token|JWT|Api-?Key) )?\S+"
_REQUEST = re.compile(rf"\s*(GET|POST|PUT|PATCH|DELETE)\s+(/\S*)((?:\s+{_NAME}: ?{_VALUE})*)\s*(.*)", re.DOTALL)
_HEADER = re.compile(rf"({_NAME}): ?({_VALUE})")
_JSON_WORDS = {"true": True, "false": False, "null": None}


@dataclass(frozen=True, slots=True)
class Arguments:
    positional: tuple[Any, ...] = ()
    named: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Request:
    verb: str
    path: str
    headers: Mapping[str, str]
    """With names in lower case. ``content-type`` is among them."""
    body: bytes
    user: str | None = None
    """The name of Django's user who is logged in."""


def sample_of(given: object) -> Arguments | Request:
    """Returns the call that an item of ``explore``'s list stands for."""
    if isinstance(given, Arguments | Request):
        return given
    if isinstance(given, type(mock.call)):
        return Arguments(tuple(given.args), dict(given.kwargs))
    if isinstance(given, str) and (match := _REQUEST.fullmatch(given)):
        verb, path, headers, body = match.groups()
        kind = "application/json" if body.startswith(("{", "[")) else "application/x-www-form-urlencoded"
        named = {name.lower(): value for name, value in _HEADER.findall(headers)}
        return Request(verb, path, {"content-type": kind, **named}, body.strip().encode())
    return Arguments(given if type(given) is tuple else (given,))


def parsed(text: str, user: str | None = None) -> Arguments | Request:
    """Reads the text of ``--call``. Raises ConfigError."""
    if isinstance(request := sample_of(text), Request):
        return replace(request, user=user)
    try:
        call = _JsonWords().visit(ast.parse(f"f({text.strip()}\n)", mode="eval")).body
        if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name) or any(not one.arg for one in call.keywords):
            raise ValueError("these are no arguments")
        return Arguments(
            tuple(map(ast.literal_eval, call.args)), {str(one.arg): ast.literal_eval(one.value) for one in call.keywords}
        )
    except (SyntaxError, TypeError, ValueError, RecursionError, MemoryError) as error:
        raise ConfigError(
            f"--call {text!r} is neither a request, such as 'POST /pay card=1', nor Python's literals, such as "
            f"\"7, reason='late'\"; put text in quotes of its own"
        ) from error


class _JsonWords(ast.NodeTransformer):
    def visit_Name(self, node: ast.Name) -> ast.AST:
        return ast.Constant(_JSON_WORDS[node.id]) if node.id in _JSON_WORDS else node
