"""Compares two JSON Schemas of one event, and says in words what the change breaks.

*Backward*: new code reads old messages. *Forward*: old code reads new messages. *Full*: both. A change of a keyword that is not
known here counts as a break.
"""

from __future__ import annotations

import enum
import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

__all__ = ["Compat", "Schema", "alternatives", "breaks"]

Schema = dict[str, Any]

_COMPARED = frozenset({"type", "enum", "properties", "required", "items", "additionalProperties", "default"})
_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}


class Compat(enum.StrEnum):
    BACKWARD = "backward"
    FORWARD = "forward"
    FULL = "full"


def breaks(old: Schema, new: Schema, compat: Compat, version: int) -> list[str]:
    """Returns one phrase for each break, none if the change is compatible."""
    found: list[str] = []
    if compat is not Compat.BACKWARD:
        found += _Reading(version, forward=True).value(new, old, "")
    if compat is not Compat.FORWARD:
        found += _Reading(version, forward=False).value(old, new, "")
    return list(dict.fromkeys(found))


def alternatives(schema: Schema) -> list[Schema]:
    """Returns the members of a union, or the schema itself."""
    members = schema.get("anyOf") or schema.get("oneOf")
    return [one for member in members for one in alternatives(member)] if members else [schema]


def _kind(schema: Schema) -> str:
    if "enum" in schema:
        return " or ".join(sorted({_TYPES.get(type(value), "any") for value in schema["enum"]}))
    return str(schema.get("type", "object" if "$ref" in schema else "any"))


@dataclass(frozen=True, slots=True)
class _Reading:
    """Finds what a writer may send and a reader cannot read. With ``forward`` the writer has the new schema."""

    version: int
    forward: bool

    def value(self, writer: Schema, reader: Schema, path: str) -> Iterator[str]:
        for sent in alternatives(writer):
            fitting = {_kind(sent), "any", _kind(sent).replace("integer", "number")}
            tries = [list(self._same_kind(sent, one, path)) for one in alternatives(reader) if _kind(one) in fitting]
            if tries:
                yield from min(tries, key=len)
            else:
                yield self._changed(f"`{path}`", *(" or ".join(map(_kind, alternatives(one))) for one in (writer, reader)))

    def _changed(self, what: str, written: object, read: object) -> str:
        old, new = (read, written) if self.forward else (written, read)
        return f"changed {what} from {old} to {new}"

    def _same_kind(self, writer: Schema, reader: Schema, path: str) -> Iterator[str]:
        if "enum" in reader and "enum" not in writer:
            yield self._changed(f"`{path}`", f"any {_kind(writer)}", "a list of values")
        elif "enum" in reader:
            for value in (json.dumps(one) for one in writer["enum"] if one not in reader["enum"]):
                yield (
                    f"added the value {value} to `{path}`, which version {self.version} consumers reject"
                    if self.forward
                    else f"removed the value {value} from `{path}`, which version {self.version} messages may have"
                )
        for word in sorted(reader.keys() - _COMPARED):
            if word not in writer or not _within(word, writer[word], reader[word]):
                what = f"the {word} of `{path}`" if path else f"the {word}"
                yield self._changed(what, writer.get(word, "none"), reader[word])
        for word in ("items", "additionalProperties"):
            if isinstance(reader.get(word), dict):
                sent = writer.get(word)
                yield from self.value(sent if isinstance(sent, dict) else {}, reader[word], f"{path}[]")
        yield from self._fields(writer, reader, f"{path}." if path else "")

    def _fields(self, writer: Schema, reader: Schema, prefix: str) -> Iterator[str]:
        sent = writer.get("properties", {})
        read = reader.get("properties", {})
        old = f"version {self.version}"
        for name, field in read.items():
            path = prefix + name
            needed = name in reader.get("required", ())
            if name in sent:
                yield from self.value(sent[name], field, path)
                if needed and name not in writer.get("required", ()):
                    yield self._changed(f"`{path}`", "optional", "required")
            elif self.forward:
                yield f"removed `{path}`, which {old} consumers {'need' if needed else 'would replace with its default'}"
            elif needed:
                yield f"added `{path}` without a default, which {old} messages lack"
        if reader.get("additionalProperties") is False:
            for name in sorted(sent.keys() - read.keys()):
                yield (
                    f"added `{prefix}{name}`, but {old} forbids unknown fields"
                    if self.forward
                    else f"removed `{prefix}{name}`, which {old} messages have, and unknown fields are forbidden"
                )


def _within(word: str, written: Any, read: Any) -> bool:
    """Returns whether the writer's constraint is at least as narrow as the reader's."""
    if word == "numbers":  # of a Protobuf enum, which may gain and lose values, but not move them or reuse a number
        return all(read.get(name) == number for name, number in written.items() if name in read or number in read.values())
    bound = word.removeprefix("exclusive").lower()[:3]
    return bool(written >= read if bound == "min" else written <= read if bound == "max" else written == read)
