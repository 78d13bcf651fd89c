"""Describes an event's class as JSON Schema. Names of classes and docstrings are left out, since no message shows them."""

from typing import Any

import msgspec

from bothends.base.codecs.json import codec_for
from bothends.base.events import is_pydantic
from bothends.core.compatibility import Schema

_LEFT_OUT = frozenset({"$defs", "title", "description", "examples", "deprecated", "discriminator"})


def json_schema(cls: Any) -> Schema:
    """Returns the schema of ``cls``, with nested classes written in place. Raises ConfigError if JSON cannot carry it."""
    if isinstance(cls, type) and issubclass(cls, bytes):
        return {}
    codec_for(cls)
    whole = cls.model_json_schema() if is_pydantic(cls) else msgspec.json.schema(cls)
    plain = msgspec.json.decode(msgspec.json.encode(whole))
    return _inlined(plain, plain.get("$defs", {}), "#", {})


def _inlined(schema: Schema, classes: Schema, pointer: str, enclosing: dict[str, str]) -> Schema:
    """Returns a JSON Schema with each ``$ref`` replaced by its definition from ``classes``. ``enclosing`` has the pointers of
    the enclosing classes, so that a class that contains itself can refer to them."""
    inlined: Schema = {}
    for keyword, value in schema.items():
        at = f"{pointer}/{keyword}"
        if keyword == "$ref" and value in enclosing:
            inlined[keyword] = enclosing[value]
        elif keyword == "$ref":
            inlined |= _inlined(classes[value.rpartition("/")[2]], classes, pointer, enclosing | {value: pointer})
        elif keyword in ("properties", "patternProperties"):
            inlined[keyword] = {name: _inlined(member, classes, f"{at}/{name}", enclosing) for name, member in value.items()}
        elif keyword in ("anyOf", "oneOf", "allOf", "prefixItems"):
            inlined[keyword] = [_inlined(member, classes, f"{at}/{number}", enclosing) for number, member in enumerate(value)]
        elif keyword in ("items", "additionalProperties", "propertyNames") and isinstance(value, dict):
            inlined[keyword] = _inlined(value, classes, at, enclosing)
        elif keyword == "const":
            inlined["enum"] = [value]
        elif keyword == "default" and schema.get("uniqueItems") and value:
            inlined[keyword] = sorted(value, key=repr)  # a set's order differs from process to process
        elif keyword not in _LEFT_OUT:
            inlined[keyword] = value
    return inlined
