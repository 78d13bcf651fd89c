"""Searches the arguments of tasks, and the bodies of other messages, for the keys to erase. Such a message does not have the
key as its own, so a match is only a hint."""

import json
import re
from collections.abc import Iterable
from typing import Any

import msgspec

from bothends.core.display import shown
from bothends.core.message_names import CELERY_TASK_TYPE, TASK_TYPES
from bothends.features.erasure.result import TaskCallMentioningKey
from bothends.features.erasure.survey import call_of, name_of
from bothends.message import Record

_TOKEN = re.compile(r"[^\W_]+|.", re.DOTALL)
"""A run of letters and digits, or any other character."""
_decode_celery_call = msgspec.msgpack.Decoder(tuple[str, str, str, list[tuple[bytes, str, float | None]]]).decode
"""Decodes a ``StoredCeleryCall`` without importing Celery: id, task, queue and messages, each of which begins with its body."""


class KeyTextSearch:
    """Finds keys in the content of messages, as a value or as whole words in a text: 7 is in ``"/customers/7/"``, but not in
    17. Content that is not JSON is searched as text."""

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._texts = {key.decode(errors="surrogateescape"): key for key in keys}
        self._lengths: dict[str, set[int]] = {}
        """The lengths of the keys in tokens, by their first token."""
        for text in self._texts:
            if tokens := _TOKEN.findall(text):
                self._lengths.setdefault(tokens[0], set()).add(len(tokens))

    def in_record(self, record: Record) -> TaskCallMentioningKey | None:
        """Returns the task call in a record if it contains one of the keys, and otherwise None."""
        if record.key is not None or not record.value:
            return None
        headers = dict(record.headers)
        if (type := headers.get("ce_type", b"").decode(errors="replace")) not in TASK_TYPES:
            return None
        call = _stored_celery_call(record.value) if type == CELERY_TASK_TYPE else None
        content = call or _parsed(record.value)
        if not isinstance(content, dict):
            content = {"task": headers.get("ce_subject", b"").decode(errors="replace"), "args": content}
        id = (call_of(record) or b"").decode(errors="replace") or name_of(record)[1]
        return self.in_content(id, record.origin.topic, content)

    def in_celery_call(self, id: str, topic: str, task: str, message: bytes) -> TaskCallMentioningKey | None:
        return self.in_content(id, topic, _stored_celery_call(message) or {"task": task, "args": _parsed(message)})

    def in_content(self, id: str, topic: str, call: dict[str, Any]) -> TaskCallMentioningKey | None:
        key = self._in_values([call.get("args"), call.get("kwargs"), call.get("value")])
        return None if key is None else TaskCallMentioningKey(id, topic, str(call.get("task", "")), str(shown(key)))

    def in_body(self, body: bytes | None) -> bytes | None:
        """Returns one of the keys that a body contains, or None."""
        return self._in_values([_parsed(body)]) if body else None

    def _in_values(self, values: list[Any]) -> bytes | None:
        while values:
            value = values.pop()
            if isinstance(value, dict):
                values += [*value, *value.values()]
            elif isinstance(value, list):
                values += value
            elif value is not None and (key := self._in_text(str(value))) is not None:
                return key
        return None

    def _in_text(self, text: str) -> bytes | None:
        tokens = _TOKEN.findall(text)
        for begin, token in enumerate(tokens):
            for length in self._lengths.get(token, ()):
                if (key := self._texts.get("".join(tokens[begin : begin + length]))) is not None:
                    return key
        return None


def _parsed(body: bytes) -> Any:
    try:
        return json.loads(body)
    except ValueError, RecursionError:
        return body.decode(errors="replace")


def _stored_celery_call(body: bytes) -> dict[str, Any] | None:
    """Returns the task and the arguments of a call as the outbox stores it, or None for any other body."""
    try:
        _, task, _, messages = _decode_celery_call(body)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    arguments = _parsed(messages[0][0]) if messages else None
    match arguments:
        case [args, kwargs, dict()]:  # the third part has the ids and options of a canvas
            arguments = [args, kwargs]
    return {"task": task, "args": arguments}
