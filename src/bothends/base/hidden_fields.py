"""Finds the fields that a class keeps out of its ``repr``: those with ``repr=False``, and pydantic's secret types."""

import dataclasses
from annotationlib import Format, call_evaluate_function
from collections.abc import Iterable, Iterator
from typing import Any, TypeAliasType, get_args, get_origin, get_type_hints, is_typeddict

import msgspec

from bothends.base.events import is_pydantic


def hidden_field_names(classes: Iterable[type]) -> set[str]:
    """Returns the names that the hidden fields of these classes, and of the classes inside them, may have in a message."""
    hidden: set[str] = set()
    remaining = set(classes)
    seen = set(remaining)
    while remaining:
        for names, annotation, is_shown in _fields_of(remaining.pop()):
            inner = set(_classes_in(annotation, set()))
            if not is_shown or any(hasattr(cls, "get_secret_value") for cls in inner):
                hidden.update(names)
            remaining |= inner - seen
            seen |= inner
    return hidden


def _fields_of(cls: Any) -> Iterator[tuple[list[str], object, bool]]:
    """Yields the names and the annotation of each field, and whether the class's ``repr`` has the field."""
    if is_pydantic(cls):
        if cls.model_fields and not cls.__pydantic_complete__:  # it may name a class that was defined after it
            cls.model_rebuild(raise_errors=False)
        for name, field in cls.model_fields.items():
            yield [name, *_aliases(field.validation_alias), *_aliases(field.serialization_alias)], field.annotation, field.repr
    elif dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct) or is_typeddict(cls):
        left_out = {field.name for field in dataclasses.fields(cls) if not field.repr} if dataclasses.is_dataclass(cls) else ()
        renamed = dict(zip(getattr(cls, "__struct_fields__", ()), getattr(cls, "__struct_encode_fields__", ()), strict=True))
        for name, annotation in get_type_hints(cls, format=Format.FORWARDREF).items():
            yield [renamed.get(name, name)], annotation, name not in left_out


def _aliases(alias: Any) -> list[str]:
    """Returns the names in a pydantic alias, which is None, a string, an ``AliasPath`` or ``AliasChoices``."""
    if hasattr(alias, "choices"):
        return [name for choice in alias.choices for name in _aliases(choice)]
    return [step for step in getattr(alias, "path", [alias]) if isinstance(step, str)][-1:]


def _classes_in(annotation: Any, seen: set[object]) -> Iterator[type]:
    """Yields the classes that an annotation names. A ``RootModel`` or a named tuple has no field names in JSON, so it counts
    as its content."""
    if not isinstance(annotation, type):
        parts = [get_origin(annotation), *get_args(annotation), getattr(annotation, "__supertype__", None)]
        if isinstance(annotation, TypeAliasType) and annotation not in seen:  # it may refer to itself
            seen.add(annotation)
            parts.append(call_evaluate_function(annotation.evaluate_value, Format.FORWARDREF))
    elif getattr(annotation, "__pydantic_root_model__", False):
        parts = [] if annotation in seen else [annotation.model_fields["root"].annotation]  # type: ignore[attr-defined]
        seen.add(annotation)
    elif issubclass(annotation, tuple) and hasattr(annotation, "_fields"):
        parts = [] if annotation in seen else list(get_type_hints(annotation, format=Format.FORWARDREF).values())
        seen.add(annotation)
    else:
        parts = []
        yield annotation
    for part in parts:
        if part is not None:
            yield from _classes_in(part, seen)
