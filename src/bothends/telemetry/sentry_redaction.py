"""Applies ``Service(redact=...)`` to what Sentry receives from a handler run.

Secret values of the run's messages are removed from all texts. In the application's own data, such as local variables, values
are also removed by field name, in dicts and within a ``repr``, because there a value such as a date no longer looks as it did
in JSON.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Any

from bothends.core.redaction import HIDDEN, SEARCHED_MAX, Redactor

_DEPTH_MAX = 20
_CUT_MIN = 30
"""A longer text that ends with three dots counts as cut by Sentry, maybe within a hidden value."""
_SENTRYS_OWN = frozenset(
    {"event_id", "type", "level", "platform", "sdk", "modules", "release", "environment", "server_name", "timestamp"}
    | {"start_timestamp", "transaction_info", "mechanism", "lineno", "trace_id", "span_id", "parent_span_id"}
    | {"severity_number", "severity_text", "time_unix_nano", "unit"}
)
"""Fields that a hidden value may equal by chance, and without which Sentry would refuse the event."""
_APPLICATIONS = frozenset({"vars", "extra", "tags", "user", "request", "data", "params", "attributes"})
"""Fields below which the application chooses the names."""
_PROBE = "a value to try"
_TEXT = r"""'(?:[^'\\]++|\\.)*+'|"(?:[^"\\]++|\\.)*+\""""
_TOKEN = re.compile(rf"""(?P<name>\b\w++)=|['"](?P<key>[\w.-]++)['"]: ?|{_TEXT}|[][(){{}}<>,]""")

Path = tuple[str, ...]


class SentryEventRedactor:
    """Redacts the data that Sentry sends for one handler run. ``hide`` redacts a text that may quote the run's messages."""

    def __init__(self, redactor: Redactor, hide: Callable[[str], str]) -> None:
        self._redactor = redactor
        self._hide = hide

    def shown(self, item: dict[str, Any], hint: dict[str, Any]) -> Any:
        """Redacts an event, a log line, a metric or a span, and the attachments in its ``hint``."""
        if hint.get("attachments"):
            hint["attachments"] = [self._attachment(attachment) for attachment in hint["attachments"]]
        # `_meta` is left out because it repeats the keys of dicts, which may be secret.
        return self._part({name: value for name, value in item.items() if name != "_meta"})

    def _attachment(self, attachment: Any) -> Any:
        body = self._redactor.body(attachment.to_envelope_item().get_bytes())
        return type(attachment)(bytes=body, filename=self._text(attachment.filename), content_type=attachment.content_type)

    def _part(self, value: Any, depth: int = 0) -> Any:
        """Redacts a part of a Sentry event whose field names are defined by Sentry, not by the application."""
        if depth > _DEPTH_MAX:
            return HIDDEN
        if isinstance(value, dict):
            return {name: self._field(name, item, depth + 1) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [self._part(item, depth + 1) for item in value]
        if value is None or isinstance(value, bool | int | float | datetime):
            return value
        return self._text(_as_text(value))

    def _field(self, name: str, value: Any, depth: int) -> Any:
        if name in _SENTRYS_OWN:
            return value
        if name == "dynamic_sampling_context" and isinstance(value, dict):  # becomes a header of the envelope
            return {key: self._part(item, depth) if key == "transaction" else item for key, item in value.items()}
        if name in ("pre_context", "context_line", "post_context") and value:  # source code, where ``email=`` is no value
            return [self._hide(str(line)) for line in value] if isinstance(value, list) else self._hide(str(value))
        if name == "contexts":
            return {
                key: self._part(context, depth) if key in ("trace", "bothends") else self._data(context, (key,), depth)
                for key, context in value.items()
            }
        return self._data(value, (), 0) if name in _APPLICATIONS else self._part(value, depth)

    def _data(self, value: Any, path: Path, depth: int) -> Any:
        """Redacts data of the application. The result is a copy, since the application may still use it."""
        if value is None:
            return None
        if depth > _DEPTH_MAX:
            return HIDDEN
        if isinstance(value, Mapping):
            return {self._text(str(key)): self._data(item, (*path, str(key)), depth + 1) for key, item in value.items()}
        if isinstance(value, list | tuple | set | frozenset):
            return [self._data(item, path, depth + 1) for item in value]
        text = _as_text(value)
        shown = self._redactor.text(self._text(text, path), path)
        return value if shown == text and isinstance(value, bool | int | float) else shown

    def _text(self, text: str, path: Path = ()) -> str:
        if len(text) > SEARCHED_MAX or (len(text) > _CUT_MIN and text.endswith("...")):
            return HIDDEN
        return self._in_repr(self._hide(text), path)

    def _in_repr(self, text: str, path: Path) -> str:
        """Hides the values of hidden fields in a text such as ``User(born=date(1990, 1, 2), tags={'email': 'a'})``."""
        parts: list[str] = []
        around = [path]
        field = path
        shown_from: int | None = 0
        hidden_at = 0
        for token in _TOKEN.finditer(text):
            if shown_from is None and len(around) == hidden_at and token[0] in ",)]}>":
                shown_from = token.start()
            if token[0] in "([{<":
                around.append(field)
            elif token[0] in ")]}>" and len(around) > 1:
                field = around.pop()
            elif token[0] == ",":
                field = around[-1]
            elif shown_from is not None and (name := token["name"] or token["key"]):
                field = (*around[-1], name)
                if self._redactor.text(_PROBE, field) != self._redactor.text(_PROBE):
                    parts += [text[shown_from : token.end()], HIDDEN]
                    shown_from = None
                    hidden_at = len(around)
        return "".join(parts) + ("" if shown_from is None else text[shown_from:])


def _as_text(value: object) -> str:
    if isinstance(value, bytes | bytearray):
        return value.decode(errors="replace")
    try:
        return value if isinstance(value, str) else repr(value)
    except Exception:
        return f"<{type(value).__name__}>"
