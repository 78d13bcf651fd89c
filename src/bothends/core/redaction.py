"""Hides personal data in bodies, headers and texts before they are shown, by the rules of ``Service(redact=...)``.

A JSON body is changed in place, so that its layout and its exact numbers stay. A body that cannot be searched is hidden whole.
The call of a task can name further fields to hide, so that they stay hidden in a process that does not know the task.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

from bothends.core.credentials import mask_credentials
from bothends.errors import ConfigError

type Rule = str | re.Pattern[str] | Callable[[str, str], str]

HIDDEN = "[redacted]"
VERSION_HEADER = "bothends-version-"
"""The prefix of each header that carries the body of a newer version of the event."""
HIDDEN_FIELD = "bothends_hidden"
"""The field in which a task's call lists names to hide in it. It can be found in the bytes of every serializer."""
_HIDDEN_FIELD_BYTES = HIDDEN_FIELD.encode()
_OWN_NAMES_MAX = 100
"""The most names in ``HIDDEN_FIELD``. With more, all arguments are hidden."""
BODY_MAX = 1_000_000
"""Bytes of the largest body that is shown."""
SEARCHED_MAX = 20_000
"""Characters of the longest text of an error or a log line in which secrets are searched for. A longer one is hidden whole."""
_PATH_MAX = 1_000
"""The most characters in a value's path of field names. A value with a longer path is always hidden, since the rules would read
the whole path again for each value."""
_QUOTED_MIN = 3
"""A hidden value is searched for in texts if it has 3 characters or more."""
_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|[][{}:]|[^][{}:,"\s]+')
_BASE64 = re.compile(r"base64:((?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]=)?)")
"""The form in which commands and pages show a header that is no printable text."""
_MARK = "[redacted"
_TASK_FIELDS = {"task", "args", "kwargs"}
"""Each call of a Django or Celery task has these fields. Among others it may have ``arg_names``, the parameters that take
``args``; the last takes all further ones."""


class _JsonLeafValue(NamedTuple):
    """A string, number or boolean in a JSON text. ``path`` has the names of the fields that enclose it."""

    path: tuple[str, ...]
    text: str
    token: re.Match[str]
    as_keyword: tuple[str, ...] | None = None
    """In a positional argument of a task: the path that it would have as a keyword argument, or () if that is not known."""

    @property
    def place(self) -> object:
        return self.path, self.as_keyword


class Redactor:
    """Hides personal data in message bodies, headers and error texts. A rule is the name of a field or header, a pattern, or a
    function of ``(path, text)``. Raises ConfigError for any other rule."""

    def __init__(self, rules: Sequence[Rule] = ()) -> None:
        if not isinstance(rules, list | tuple) or not all(map(_is_rule, rules)):
            raise ConfigError(
                f"redact={rules!r} must list names, patterns or functions; write redact=['email', re.compile(r'DE\\d+')]"
            )
        self._rules = tuple(rules)
        self._names = {_folded(rule) for rule in rules if isinstance(rule, str)}

    def __bool__(self) -> bool:
        return bool(self._rules)

    def for_body(self, body: bytes | None) -> Redactor:
        """Returns a redactor that also has the names which ``body`` lists in ``HIDDEN_FIELD``."""
        names = _names_listed_in(body or b"")
        return Redactor([*self._rules, *names]) if names else self

    def text(self, text: str, path: Sequence[str] = ()) -> str:
        """Redacts a free text, or the value at ``path``. If a function fails, the text is hidden whole."""
        if self and sum(map(len, path)) > _PATH_MAX:
            return HIDDEN
        dotted = ".".join(path)
        if path and any(map(_folded(dotted).__contains__, self._names)):
            return HIDDEN
        for rule in self._rules:
            if isinstance(rule, re.Pattern):
                text = rule.sub(HIDDEN, text)
            elif not isinstance(rule, str):
                try:
                    text = "" + rule(dotted, text)  # a TypeError for a result that is no text
                except Exception as error:
                    return f"{_MARK}: a function of redact= raised {type(error).__name__}]"
        return text

    def _value(self, value: _JsonLeafValue) -> str:
        shown = value.text
        if inner := list(self._hidden(_values_inside(value))):
            changes = [(inner_value, json.dumps(text, ensure_ascii=False)) for inner_value, text in inner]
            shown = _replaced(shown.encode(errors="replace"), changes).decode()
        shown = self.text(shown, value.path)
        if value.as_keyword is None:
            return shown
        if value.as_keyword:
            return self.text(shown, value.as_keyword)
        return HIDDEN if self._names else shown

    def body(self, body: bytes) -> bytes:
        return self.for_body(body)._rewritten(body, lambda _, shown: shown)

    def headers(self, headers: Iterable[Sequence[Any]]) -> list[list[Any]]:
        """Redacts message headers, given as pairs of a name and a value that is text or bytes."""
        return [[name, self._header(name, value)] for name, value in headers]

    def _header(self, name: str, value: str | bytes | None) -> str | bytes | None:
        if isinstance(value, bytes):
            if name.startswith(VERSION_HEADER):
                value = self.body(value)
            return self.text(value.decode(errors="surrogateescape"), [name]).encode(errors="surrogateescape")
        if (coded := _BASE64.fullmatch(value or "")) and self._header(name, raw := b64decode(coded[1])) != raw:
            return HIDDEN
        if value and name.startswith(VERSION_HEADER) and not coded:
            value = self.body(value.encode(errors="replace")).decode()
        return value and self.text(value, [name])

    def quoting(self, body: bytes | None, headers: Sequence[tuple[str, bytes]]) -> Callable[[str], str]:
        """Returns a function that redacts a text, and also hides this message's redacted values in it, since errors tend to
        quote them."""
        return partial(self.hide_quoted, [self.quotable(body, headers)])

    def quotable(self, body: bytes | None, headers: Sequence[tuple[str, bytes]]) -> dict[str, str]:
        """Maps each way in which a message's redacted values may be quoted to the replacement that is shown. The result has all
        values, however many there are, since a value that was left out would be logged."""
        bodies = [body or b"", *(value for name, value in headers if name.startswith(VERSION_HEADER))]
        values = (
            value
            for version_body in bodies
            for outer in _values(version_body, any_size=True) or ()
            for value in (outer, *_values_inside(outer))
            if len(value.text) >= _QUOTED_MIN
        )
        hidden = {value.text: shown for value, shown in self._hidden(values)}
        for name, raw in headers:
            if len(text := raw.decode(errors="replace")) >= _QUOTED_MIN and (shown := self.text(text, (name,))) != text:
                hidden[text] = shown
        return {form: hidden[text] for text in hidden for form in _forms(text)}

    def hide_quoted(self, quotable: Sequence[dict[str, str]], text: str) -> str:
        """Redacts ``text``, and hides every value from the ``quotable`` maps in it. Replaces them in one pass, longest first,
        since one value may be part of another."""
        if len(text) > SEARCHED_MAX:
            return f"{_MARK}: more than {SEARCHED_MAX:,} characters]"
        if quoted := {form: shown for forms in quotable for form, shown in forms.items() if form in text}:
            pattern = "|".join(map(re.escape, sorted(quoted, key=len, reverse=True)))
            text = re.sub(pattern, lambda match: quoted[match[0]], text)
        return self.text(text)

    def shown[T](self, result: T) -> T:
        """Redacts the fields ``error``, ``traceback``, ``body``, ``reply`` and ``headers`` of dicts and named tuples, at
        any depth. A ``Record`` stays as it is."""
        return cast("T", self._field("", result))

    def _field(self, name: object, value: Any) -> Any:
        if name in ("error", "traceback") and isinstance(value, str):
            return mask_credentials(self.text(value))  # earlier releases stored errors unmasked
        if name in ("body", "reply") and isinstance(value, str | bytes):
            body = value if isinstance(value, bytes) else value.encode(errors="replace")
            if (shown := self.body(body)) is body:
                return value
            return shown if isinstance(value, bytes) else shown.decode()
        if name == "headers" and isinstance(value, list | tuple):
            return self.headers(value) if self else value
        if hasattr(value, "_asdict"):
            return value._replace(**self._field("", value._asdict()))
        if type(value) is dict:
            return {key: self._field(key, item) for key, item in value.items()}
        return type(value)(self._field("", item) for item in value) if type(value) in (list, tuple) else value

    def editable(self, body: bytes) -> bytes:
        """Redacts a body for a person who edits it. Hidden values are numbered, so that items of a list may be moved."""
        return self.for_body(body)._rewritten(body, lambda number, _: f"{_MARK} {number}]")

    def restored(self, body: bytes, edited: bytes) -> bytes:
        """Puts the hidden values of ``body`` back into an edited ``editable(body)``. Raises ConfigError for a placeholder
        that was changed, or moved to another field, where it could be read."""
        redactor = self.for_body(body)
        if not (redactor or self.for_body(edited)) or _MARK.encode() not in edited:
            return edited
        if edited.strip() == self.editable(body).strip():
            return body
        typed = _values(edited)
        values = _values(body) or []
        if typed is None:
            raise ConfigError("the new body is not JSON, so its redacted values cannot be put back; correct it")
        if not set(_names_listed_in(body)) <= set(_names_listed_in(edited)):
            raise ConfigError(f"the field {HIDDEN_FIELD!r} says which values are hidden; leave it unchanged")
        known = {(value.place, value.text): value.token[0] for value in values if _MARK in value.text}
        known |= {(value.place, f"{_MARK} {n}]"): value.token[0] for n, (value, _) in enumerate(redactor._hidden(values), 1)}
        marked = [value for value in typed if _MARK in value.text]
        for value in marked:
            if (value.place, value.text) not in known:
                raise ConfigError(
                    f"{value.text[:40]!r} is not a placeholder for a value of the field {'.'.join(value.path)!r}; keep each "
                    "numbered placeholder in its original field, or write the real value"
                )
        return _replaced(edited, [(value, known[value.place, value.text]) for value in marked])

    def _hidden(self, values: Iterable[_JsonLeafValue]) -> Iterator[tuple[_JsonLeafValue, str]]:
        return ((value, shown) for value in values if (shown := self._value(value)) != value.text)

    def _rewritten(self, body: bytes, instead: Callable[[int, str], str]) -> bytes:
        if not self or not body:
            return body
        if (values := _values(body)) is None:
            return HIDDEN.encode()
        numbered = enumerate(self._hidden(values), 1)
        changes = [(value, json.dumps(instead(number, shown), ensure_ascii=False)) for number, (value, shown) in numbered]
        return _replaced(body, changes)


def _names_listed_in(body: bytes) -> list[str]:
    """Returns the names in a body's ``HIDDEN_FIELD``, or those of all arguments if the field cannot be read."""
    if _HIDDEN_FIELD_BYTES not in body:
        return []
    try:
        parsed = json.loads(body, parse_int=float)  # ``int`` refuses very long numbers
    except ValueError, RecursionError:
        return ["args", "kwargs"]
    names = parsed.get(HIDDEN_FIELD, []) if isinstance(parsed, dict) else []
    is_valid = isinstance(names, list) and len(names) <= _OWN_NAMES_MAX and all(isinstance(name, str) for name in names)
    return names if is_valid else ["args", "kwargs"]


def _forms(text: str) -> set[str]:
    """Returns the ways in which a value may appear in an error text: as it is or JSON-escaped, and each of these inside the
    ``repr`` of a string or of bytes. ``repr`` escapes an apostrophe only if the text also has a double quote, so both cases are
    included."""
    forms = {text, json.dumps(text)[1:-1]}
    if len(forms) == 1 and "'" not in text and text.isprintable():
        return forms
    forms.add(json.dumps(text, ensure_ascii=False)[1:-1])
    for form in list(forms):
        for end in ("", '"'):
            forms |= {repr(form + end)[1 : -1 - len(end)], repr((form + end).encode(errors="replace"))[2 : -1 - len(end)]}
    return forms


def _is_rule(rule: object) -> bool:
    return isinstance(rule.pattern if isinstance(rule, re.Pattern) else rule, str) or callable(rule)


def _folded(path: str) -> str:
    """Normalises a field path, so that ``card_number`` and ``cardNumber`` are equal. The dots at both ends keep a name from
    matching part of another name."""
    return f".{path}.".casefold().replace("_", "").replace("-", "")


def _values(body: bytes, *, any_size: bool = False) -> list[_JsonLeafValue] | None:
    """Returns the values of a JSON body, without nulls. None if it is not JSON, or too large."""
    if len(body) > BODY_MAX and not any_size:
        return None
    try:
        text = body.decode("utf-8-sig")
        parsed = json.loads(text, parse_int=str)
    except ValueError, RecursionError:
        return None
    values: list[_JsonLeafValue] = []
    enclosing_paths: list[tuple[str, ...]] = []
    path: tuple[str, ...] = ()
    names = _arg_names(parsed)
    position = -1
    for token in _TOKEN.finditer(text):
        if len(enclosing_paths) == 2 and path == ("args",) and token[0] not in ("}", "]"):
            position += 1
        if token[0] in ("{", "["):
            enclosing_paths.append(path)
        elif token[0] in ("}", "]"):
            path = enclosing_paths.pop()
        elif token[0] == ":":  # so the last string was a field's name
            path = (*enclosing_paths[-1], values.pop().text)
        elif token[0] != "null":
            value = _JsonLeafValue(path, json.loads(token[0]) if token[0][0] == '"' else token[0], token)
            if names is not None and path[:1] == ("args",):
                keyword = ("kwargs", names[min(position, len(names) - 1)], *path[1:]) if names and position >= 0 else ()
                value = value._replace(as_keyword=keyword)
            elif names is not None and path[:1] == ("options",) and "args" in path:  # of a Celery task that is to follow
                value = value._replace(as_keyword=())
            values.append(value)
    return values if names is None else [value for value in values if not (names and value.path == ("arg_names",))]


def _values_inside(outer: _JsonLeafValue) -> list[_JsonLeafValue]:
    """Returns the values of the JSON object or list that a string holds, as in the messages of some other outboxes."""
    if not outer.text.lstrip().startswith(("{", "[")):
        return []
    values = _values(outer.text.encode(errors="replace"), any_size=True) or ()
    return [value._replace(path=(*outer.path, *value.path)) for value in values]


def _arg_names(parsed: object) -> list[str] | None:
    """Returns the names of a task's positional arguments, as far as its call has them. None for any other body."""
    if not isinstance(parsed, dict) or not parsed.keys() >= _TASK_FIELDS or not isinstance(parsed["args"], list):
        return None
    names = parsed.get("arg_names")
    return names if isinstance(names, list) and all(isinstance(name, str) for name in names) else []


def _replaced(body: bytes, changes: Iterable[tuple[_JsonLeafValue, str]]) -> bytes:
    text = body.decode("utf-8-sig")
    parts = []
    done = 0
    for value, new in changes:
        parts += [text[done : value.token.start()], new]
        done = value.token.end()
    return "".join([*parts, text[done:]]).encode(errors="backslashreplace")


NO_RULES = Redactor()
