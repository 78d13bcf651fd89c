"""Compares two JSON Schemas of one event, and says in words what the change breaks.

*Backward*: new code reads old messages. *Forward*: old code reads new messages. *Full*: both. A change of a keyword that is not
known here counts as a break.
"""

import enum
import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

Schema = dict[str, Any]

_COMPARED = frozenset({"type", "enum", "properties", "required", "items", "additionalProperties", "default"})
_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", type(None): "null"}


class SchemaCompatibilityMode(enum.StrEnum):
    """Which direction of a schema change must stay readable: backward, forward or both."""

    BACKWARD = "backward"
    FORWARD = "forward"
    FULL = "full"


def breaks(old: Schema, new: Schema, compat: SchemaCompatibilityMode, version: int) -> list[str]:
    """Returns a phrase for each breaking change from the ``old`` schema to the ``new``, or an empty list if they are
    compatible."""
    phrases: list[str] = []
    if compat is not SchemaCompatibilityMode.BACKWARD:
        phrases += _SchemaBreakFinder(version, forward=True).value(new, old, "")
    if compat is not SchemaCompatibilityMode.FORWARD:
        phrases += _SchemaBreakFinder(version, forward=False).value(old, new, "")
    return list(dict.fromkeys(phrases))


def alternatives(schema: Schema) -> list[Schema]:
    """Returns the members of a JSON Schema union (``anyOf`` or ``oneOf``), or only the schema itself if it is no union."""
    members = schema.get("anyOf") or schema.get("oneOf")
    return [alternative for member in members for alternative in alternatives(member)] if members else [schema]


def _kind(schema: Schema) -> str:
    if "enum" in schema:
        return " or ".join(sorted({_TYPES.get(type(value), "any") for value in schema["enum"]}))
    return str(schema.get("type", "object" if "$ref" in schema else "any"))


@dataclass(frozen=True, slots=True)
class _SchemaBreakFinder:
    """Compares a writer's schema with a reader's, to find what the writer may send and the reader cannot read. With
    ``forward``, the writer has the new schema."""

    version: int
    forward: bool

    def value(self, writer: Schema, reader: Schema, path: str) -> Iterator[str]:
        for sent in alternatives(writer):
            fitting = {_kind(sent), "any", _kind(sent).replace("integer", "number")}
            candidates = (accepted for accepted in alternatives(reader) if _kind(accepted) in fitting)
            tries = [list(self._same_kind(sent, accepted, path)) for accepted in candidates]
            if tries:
                yield from min(tries, key=len)
            else:
                written, read = (" or ".join(map(_kind, alternatives(schema))) for schema in (writer, reader))
                yield self._changed(f"`{path}`", written, read)

    def _changed(self, what: str, written: object, read: object) -> str:
        old, new = (read, written) if self.forward else (written, read)
        return f"changed {what} from {old} to {new}"

    def _same_kind(self, writer: Schema, reader: Schema, path: str) -> Iterator[str]:
        if "enum" in reader and "enum" not in writer:
            yield self._changed(f"`{path}`", f"any {_kind(writer)}", "a list of values")
        elif "enum" in reader:
            for value in (json.dumps(member) for member in writer["enum"] if member not in reader["enum"]):
                yield (
                    f"added the value {value} to `{path}`, which version {self.version} consumers reject"
                    if self.forward
                    else f"removed the value {value} from `{path}`, which version {self.version} messages may have"
                )
        for keyword in sorted(reader.keys() - _COMPARED):
            if keyword not in writer or not _within(keyword, writer[keyword], reader[keyword]):
                what = f"the {keyword} of `{path}`" if path else f"the {keyword}"
                yield self._changed(what, writer.get(keyword, "none"), reader[keyword])
        for keyword in ("items", "additionalProperties"):
            if isinstance(reader.get(keyword), dict):
                sent = writer.get(keyword)
                yield from self.value(sent if isinstance(sent, dict) else {}, reader[keyword], f"{path}[]")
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


def _within(keyword: str, written: Any, read: Any) -> bool:
    """Returns whether the writer's constraint is at least as narrow as the reader's."""
    # A Protobuf enum may gain and lose values, but must not renumber a value or reuse a number.
    if keyword == "numbers":
        return all(read.get(name) == number for name, number in written.items() if name in read or number in read.values())
    bound = keyword.removeprefix("exclusive").lower()[:3]
    return bool(written >= read if bound == "min" else written <= read if bound == "max" else written == read)
