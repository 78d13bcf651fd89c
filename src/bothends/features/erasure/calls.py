"""Searches the arguments of Django tasks for the keys to erase. A task call has no key of its own, so a match is only a
hint."""

import json
import re
from collections.abc import Iterable
from typing import Any

from bothends.core.display import shown
from bothends.core.message_names import TASK_TYPE
from bothends.features.erasure.survey import TaskCallMentioningKey, name_of
from bothends.message import Record

_TOKEN = re.compile(r"[^\W_]+|.", re.DOTALL)
"""A run of letters and digits, or any other character."""


class TaskCallErasureSearch:
    """Finds keys in the arguments and results of task calls, as a value or as whole words in a text: 7 is in
    ``"/customers/7/"``, but not in 17."""

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._texts = {key.decode(errors="surrogateescape"): key for key in keys}
        self._lengths: dict[str, set[int]] = {}
        """The lengths of the keys in tokens, by their first token."""
        for text in self._texts:
            if tokens := _TOKEN.findall(text):
                self._lengths.setdefault(tokens[0], set()).add(len(tokens))

    def in_record(self, record: Record) -> TaskCallMentioningKey | None:
        """Returns the task call in a record if it contains one of the keys, and otherwise None. A body that is not a JSON
        object is searched as text."""
        if record.key is not None or not record.value or dict(record.headers).get("ce_type") != TASK_TYPE.encode():
            return None
        try:
            call = json.loads(record.value)
        except ValueError, RecursionError:
            call = None
        content = call if isinstance(call, dict) else {"args": record.value.decode(errors="replace")}
        return self.in_content(name_of(record)[1], record.origin.topic, content)

    def in_content(self, id: str, topic: str, call: dict[str, Any]) -> TaskCallMentioningKey | None:
        values = [call.get("args"), call.get("kwargs"), call.get("value")]
        while values:
            value = values.pop()
            if isinstance(value, dict):
                values += [*value, *value.values()]
            elif isinstance(value, list):
                values += value
            elif value is not None and (key := self._in_text(str(value))) is not None:
                return TaskCallMentioningKey(id, topic, str(call.get("task", "")), str(shown(key)))
        return None

    def _in_text(self, text: str) -> bytes | None:
        tokens = _TOKEN.findall(text)
        for begin, token in enumerate(tokens):
            for length in self._lengths.get(token, ()):
                if (key := self._texts.get("".join(tokens[begin : begin + length]))) is not None:
                    return key
        return None
