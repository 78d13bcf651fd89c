"""Whether a value is what its annotation says, decided before it is written.

``checker_for`` compiles a type's annotations once; the check of a small dataclass then costs about a microsecond.
A value must fit its annotation. In addition:

- ``bool`` is no ``int``; integers have at most 64 bits, signed or unsigned;
- an ``int`` of at most 2**53 may stand for a ``float`` (and arrives as one); neither is a ``Decimal``;
- NaN and infinity, and ``datetime`` without a zone or with an offset of odd seconds, are refused;
- a subclass of an object's class is no substitute for it: its own fields would be lost; subclasses of plain types are
  fine and arrive as their base type;
- a tuple may stand for a list, and a frozendict for a dict (and arrives as one);
- under ``Any`` only what JSON itself tells apart: text, numbers, booleans, None, and lists and dicts of these. A number
  that is a key of such a dict arrives as text.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from inspect import getattr_static
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
from msgspec import inspect as mi

from bothends.base.events import is_pydantic
from bothends.errors import ConfigError

Check = Callable[[Any], None]
_DEPTH_MAX = 100
_INT_MIN, _INT_MAX = -(2**63), 2**64 - 1
_FLOAT_EXACT = 2**53
_OFFSET = "a UTC offset with seconds, which RFC 3339 cannot write; convert it with astimezone(timezone.utc)"


class ValueTypeMismatch(Exception):
    """A value does not match its type annotation. ``path`` says where, from the outside in (``.lines[2].price``)."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.path = ""

    def inside(self, step: str) -> ValueTypeMismatch:
        self.path = step + self.path
        return self


def _wrong(value: Any, wanted: str) -> ValueTypeMismatch:
    return ValueTypeMismatch(f"expected {wanted}, got {type(value).__name__}")


def _exactly(cls: type, wanted: str) -> Check:
    def check(value: Any) -> None:
        if type(value) is not cls:
            raise _wrong(value, wanted)

    return check


def _instance(cls: type, *but: type) -> Check:
    def check(value: Any) -> None:
        if not isinstance(value, cls) or isinstance(value, but):
            raise _wrong(value, cls.__qualname__)

    return check


def _check_int(value: Any) -> None:
    if not isinstance(value, int) or isinstance(value, (bool, Enum)):
        raise _wrong(value, "int")
    if not _INT_MIN <= value <= _INT_MAX:
        raise ValueTypeMismatch("an integer of more than 64 bits; declare Decimal or str")


def _check_float(value: Any) -> None:
    if type(value) is int:
        if abs(value) > _FLOAT_EXACT:
            raise ValueTypeMismatch("an int that a float cannot hold exactly")
    elif not isinstance(value, float):
        raise _wrong(value, "float")
    elif not math.isfinite(value):
        raise ValueTypeMismatch("NaN and infinity are not valid JSON")


def _check_decimal(value: Any) -> None:
    if not isinstance(value, Decimal):
        raise _wrong(value, "Decimal")
    if not value.is_finite():
        raise ValueTypeMismatch("NaN and infinity are not valid JSON")


def _check_datetime(value: Any) -> None:
    if not isinstance(value, datetime):
        raise _wrong(value, "datetime")
    offset = value.utcoffset()
    if offset is None:
        raise ValueTypeMismatch("a datetime without a time zone; use datetime.now(timezone.utc)")
    if offset.seconds % 60 or offset.microseconds:
        raise ValueTypeMismatch(_OFFSET)


def _check_time(value: Any) -> None:
    if not isinstance(value, time):
        raise _wrong(value, "time")
    offset = value.utcoffset()
    if value.tzinfo is not None and offset is None:
        raise ValueTypeMismatch("a time whose zone has no offset without a date; use a fixed offset or none")
    if offset is not None and (offset.seconds % 60 or offset.microseconds):
        raise ValueTypeMismatch(_OFFSET)


def check_plain(value: Any, depth: int = 0) -> None:
    """Checks a value that has no declared type. Accepts JSON's own types, and types with an exact JSON form, such as Decimal,
    UUID and datetime. Raises ValueTypeMismatch for anything else."""
    cls = type(value)
    if cls is str or cls is bool or value is None:
        return
    test = _PLAIN.get(cls)
    if test is not None:
        test(value)
    elif isinstance(value, (dict, frozendict, list, tuple)):
        _each(value, check_plain, depth)
    elif isinstance(value, Enum):
        check_plain(value.value, depth)
    elif (base := _base_kind(value)) is not None:
        _PLAIN[base](value)
    else:
        raise ValueTypeMismatch(
            f"{cls.__name__} cannot be encoded as JSON; use dicts, lists, strings, numbers, or types such as Decimal, UUID "
            "and datetime"
        )


def _check_json_only(value: Any, depth: int = 0) -> None:
    """Checks a value that is annotated as ``Any``. Accepts only what is unchanged by writing it as JSON and reading it back."""
    cls = type(value)
    if cls is str or cls is bool or value is None:
        return
    if cls is int or cls is float:
        _PLAIN[cls](value)
    elif cls is dict or cls is list:
        _each(value, _check_json_only, depth)
    else:
        raise ValueTypeMismatch(f"{cls.__name__} in a field of type Any would be decoded as a different type; declare its type")


def _each(value: Any, check: Callable[[Any, int], None], depth: int) -> None:
    if depth >= _DEPTH_MAX:
        raise ValueTypeMismatch(f"nested more than {_DEPTH_MAX} deep, or contains itself")
    named = isinstance(value, dict | frozendict)
    for name, item in value.items() if named else enumerate(value):
        if named and type(name) is not str:
            raise ValueTypeMismatch(
                f"the key {name!r:.40} is of type {type(name).__name__}, but JSON object keys must be strings"
            )
        try:
            check(item, depth + 1)
        except ValueTypeMismatch as problem:
            raise problem.inside(f".{name}" if named else f"[{name}]") from None


_PLAIN: dict[type, Check] = {
    str: _instance(str, Enum),
    int: _check_int,
    float: _check_float,
    Decimal: _check_decimal,
    datetime: _check_datetime,
    date: _instance(date, datetime),
    time: _check_time,
    timedelta: _instance(timedelta),
    UUID: _instance(UUID),
    bytes: _instance(bytes),
}


_AS_BASE: dict[type, Callable[[Any], Any]] = {
    str: str.__str__,
    int: int.__index__,
    float: float.__float__,
    Decimal: Decimal,
    datetime: lambda value: datetime.combine(as_base(value.date()), as_base(value.timetz())),
    date: lambda value: date(value.year, value.month, value.day),
    time: lambda value: time(value.hour, value.minute, value.second, value.microsecond, value.tzinfo, fold=value.fold),
    timedelta: lambda value: timedelta(value.days, value.seconds, value.microseconds),
    UUID: lambda value: UUID(int=value.int),
    bytes: lambda value: b"".join([value]),
}
"""Converts a value of a derived type to the base type. datetime comes before date, its base class."""


def _base_kind(value: Any) -> type | None:
    """Returns the supported type from which ``value``'s type is derived."""
    return next((base for base in _AS_BASE if isinstance(value, base)), None)


def as_base(value: Any) -> Any:
    """Converts a value of a derived type (a frozen clock's datetime, a numpy float) to the supported base type, which is what
    consumers get. Encoders call it for types that they do not know."""
    base = _base_kind(value)
    if base is None:
        raise TypeError(f"{type(value).__name__} cannot be encoded as JSON")
    return _AS_BASE[base](value)


def is_equal(value: Any, back: Any) -> bool:
    """Compares a value with its decoded copy. Datetimes get a second test, because in the hour that daylight saving time
    repeats, Python never considers a time equal to one in another zone."""
    return bool(value == back) or (isinstance(value, datetime) and value.utcoffset() == back.utcoffset() and not value - back)


def find_unencodable(value: Any) -> str:
    """Returns the path of the first string in ``value`` that UTF-8 cannot encode (a lone surrogate), or an empty string."""
    for path, text in _texts(value, ""):
        try:
            text.encode()
        except UnicodeEncodeError:
            return path
    return ""


def _texts(value: Any, path: str) -> Iterator[tuple[str, str]]:
    if isinstance(value, str):
        yield path, value
    elif isinstance(value, dict | frozendict):
        for name, item in value.items():
            step = f"{path}.{name!r}" if not str(name).isidentifier() else f"{path}.{name}"
            yield from _texts(name, step)
            yield from _texts(item, step)
    elif isinstance(value, (list, tuple, set, frozenset)):
        for position, item in enumerate(value):
            yield from _texts(item, f"{path}[{position}]")
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _texts(getattr(value, name, None), f"{path}.{name}")
    elif dataclasses.is_dataclass(value):
        for f in dataclasses.fields(value):
            yield from _texts(getattr(value, f.name, None), f"{path}.{f.name}")


class CompiledTypeCheck(NamedTuple):
    """The compiled check for one type, and what the encoder must do in addition for that type."""

    check: Check
    constrained: bool
    """Whether some annotation has bounds (``Meta(ge=0)``), which msgspec checks only when decoding."""
    sort: bool
    """Whether the encoder must sort, because the type holds sets. Their order differs between processes, which would change the
    content hash. False if a dict has keys that are not text: msgspec cannot sort those, so such a body stays unsorted."""


def checker_for(kind: Any) -> CompiledTypeCheck:
    """Compiles the function that checks values against the type ``kind``. Raises ConfigError, naming the field, for a type that
    msgspec does not support."""
    compiler = _TypeCheckCompiler()
    check = compiler.compile(mi.type_info(kind), "")
    return CompiledTypeCheck(check, compiler.constrained, compiler.sets and not compiler.odd_names)


_SCALARS: dict[type, tuple[type, bool, Check]] = {
    # For each annotation: the exact type, whether having that type is enough, and the full check.
    mi.StrType: (str, True, _PLAIN[str]),
    mi.IntType: (int, False, _PLAIN[int]),
    mi.FloatType: (float, False, _PLAIN[float]),
    mi.DecimalType: (Decimal, False, _PLAIN[Decimal]),
    mi.UUIDType: (UUID, True, _PLAIN[UUID]),
    mi.DateTimeType: (datetime, False, _PLAIN[datetime]),
    mi.DateType: (date, True, _PLAIN[date]),
    mi.TimeType: (time, False, _PLAIN[time]),
    mi.TimeDeltaType: (timedelta, True, _PLAIN[timedelta]),
    mi.BytesType: (bytes, True, _PLAIN[bytes]),
    mi.BoolType: (bool, True, _exactly(bool, "bool")),
    mi.NoneType: (type(None), True, _exactly(type(None), "None")),
    mi.ByteArrayType: (bytearray, True, _exactly(bytearray, "bytearray")),
    mi.RawType: (msgspec.Raw, True, _exactly(msgspec.Raw, "msgspec.Raw")),
}


class _TypeCheckCompiler:
    """Compiles msgspec's description of a type into functions that check values. A recursive type is compiled only once."""

    def __init__(self) -> None:
        self.constrained = self.sets = self.odd_names = False
        self._objects: dict[int, list[Check]] = {}

    def compile(self, info: mi.Type, path: str) -> Check:
        self._note_constraints(info)
        if isinstance(info, mi.Metadata):
            return self.compile(info.type, path)
        if (scalar := _SCALARS.get(type(info))) is not None:
            return scalar[2]
        match info:
            case mi.AnyType():
                return _check_json_only
            case mi.EnumType(cls=cls):
                return _instance(cls)
            case mi.LiteralType(values=values):
                return _literal(values)
            case mi.UnionType(types=types):
                return self._union(types, path)
            case mi.ListType(item_type=item):
                return _items((list, tuple), "list", self.compile(item, path + "[]"))
            case mi.VarTupleType(item_type=item):
                return _items((tuple,), "tuple", self.compile(item, path + "[]"))
            case mi.SetType(item_type=item):
                self.sets = True
                return _items((set,), "set", self.compile(item, path + "[]"))
            case mi.FrozenSetType(item_type=item):
                self.sets = True
                return _items((frozenset,), "frozenset", self.compile(item, path + "[]"))
            case mi.TupleType(item_types=types):
                return _positions(tuple, [self.compile(t, f"{path}[{i}]") for i, t in enumerate(types)])
            case mi.DictType(key_type=key, value_type=value) | mi.FrozenDictType(key_type=key, value_type=value):
                self.odd_names = self.odd_names or not isinstance(key, mi.StrType)
                classes = (dict, frozendict) if isinstance(info, mi.DictType) else (frozendict,)
                return _mapping(classes, self._key(key, path + "{}"), self.compile(value, path + "{}"))
            case mi.NamedTupleType(cls=cls, fields=fields):
                return _positions(cls, [self.compile(f.type, f"{path}.{f.name}") for f in fields])
            case mi.TypedDictType(fields=fields):
                return self._typed_dict(fields, path)
            case mi.DataclassType() | mi.StructType():
                return self._object(info, path)
        raise ConfigError(_unsupported(info, path))

    def _note_constraints(self, info: mi.Type) -> None:
        bounds = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")
        if any(getattr(info, bound, None) is not None for bound in bounds):
            self.constrained = True

    def _key(self, info: mi.Type, path: str) -> Check:
        """Compiles the check for a dict's keys. JSON writes every key as text. None is refused, and unless the annotation
        allows text, so is a bool or tuple, because no reader could convert it back."""
        declared = self.compile(info, path)
        if isinstance(info, mi.StrType):
            return declared
        members = info.types if isinstance(info, mi.UnionType) else (info,)
        allows_text = any(isinstance(member, mi.AnyType | mi.StrType) for member in members)

        def check(name: Any) -> None:
            declared(name)
            if name is None or (isinstance(name, bool | tuple) and not allows_text):
                raise ValueTypeMismatch(
                    f"JSON object keys are strings, so this {type(name).__name__} key could not be decoded; use a string or a "
                    "number"
                )

        return check

    def _union(self, types: tuple[mi.Type, ...], path: str) -> Check:
        checks = [self.compile(t, path) for t in types if not isinstance(t, mi.NoneType)]
        nullable = len(checks) < len(types)

        def check(value: Any) -> None:
            if value is None and nullable:
                return
            nearest: ValueTypeMismatch | None = None
            for member in checks:
                try:
                    return member(value)
                except ValueTypeMismatch as problem:
                    if nearest is None or len(problem.path) > len(nearest.path):
                        nearest = problem
            if nearest is not None:
                raise nearest

        return check

    def _object(self, info: mi.DataclassType | mi.StructType, path: str) -> Check:
        known = self._objects.get(id(info))
        # The type contains itself, and its check is not compiled yet, so look the check up when it is called.
        if known is not None:
            return lambda value: known[0](value)
        slot = self._objects[id(info)] = []
        plan: list[tuple[str, type | None, Check]] = []
        for f in info.fields:
            scalar = _SCALARS.get(type(f.type))
            plan.append((f.name, scalar[0] if scalar and scalar[1] else None, self.compile(f.type, f"{path}.{f.name}")))
        slot.append(_fields(getattr(info.cls, "__origin__", info.cls), plan))  # Box[int]: its values are Boxes
        return slot[0]

    def _typed_dict(self, fields: tuple[mi.Field, ...], path: str) -> Check:
        plan = {f.name: (f.required, self.compile(f.type, f"{path}.{f.name}")) for f in fields}

        def check(value: Any) -> None:
            if type(value) not in (dict, frozendict):
                raise _wrong(value, "dict")
            for name in value.keys() - plan.keys():
                raise ValueTypeMismatch("this key is not declared and would be lost").inside(f".{name}")
            for name, (required, test) in plan.items():
                if name in value:
                    _at(f".{name}", test, value[name])
                elif required:
                    raise ValueTypeMismatch("is missing").inside(f".{name}")

        return check


def _unsupported(info: mi.Type, path: str) -> str:
    cls = getattr(info, "cls", type(info))
    advice = "make the event itself a pydantic model" if is_pydantic(cls) else ("declare a type that can be encoded as JSON")
    return f"field {path.lstrip('.') or '(whole)'}: {getattr(cls, '__qualname__', cls)} cannot be serialized; {advice}"


def _at(step: str, check: Check, value: Any) -> None:
    try:
        check(value)
    except ValueTypeMismatch as problem:
        raise problem.inside(step) from None


def _fields(cls: type, plan: list[tuple[str, type | None, Check]]) -> Check:
    """Returns the check for the fields of a dataclass or Struct.

    The check also copies defaults that exist only on a dataclass into the instance, since msgspec writes only instance
    attributes. That applies to a field that was missing in a decoded body, and to a field with ``init=False``.
    """
    declared = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) and cls.__dictoffset__ else ()
    defaults = [(f.name, f.default) for f in declared if getattr_static(cls, f.name, cls) is f.default]

    def check(value: Any) -> None:
        if type(value) is not cls:
            raise _wrong(value, cls.__qualname__)
        for name, default in defaults:
            value.__dict__.setdefault(name, default)
        name = ""
        try:
            for name, simple, test in plan:
                item = getattr(value, name)
                if type(item) is not simple and item is not msgspec.UNSET:
                    test(item)
        except ValueTypeMismatch as problem:
            raise problem.inside(f".{name}") from None
        except AttributeError:
            raise ValueTypeMismatch("is not set").inside(f".{name}") from None

    return check


def _literal(values: tuple[Any, ...]) -> Check:
    allowed = {(type(v), v) for v in values}

    def check(value: Any) -> None:
        if not isinstance(value, str | int | None) or (type(value), value) not in allowed:
            raise ValueTypeMismatch(f"is not one of {', '.join(map(repr, values))}")

    return check


def _items(classes: tuple[Any, ...], wanted: str, item_check: Check) -> Check:
    def check(value: Any) -> None:
        if not isinstance(value, classes):
            raise _wrong(value, wanted)
        position = 0
        try:
            for position, item in enumerate(value):  # noqa: B007 - names the place of a mismatch
                item_check(item)
        except ValueTypeMismatch as problem:
            raise problem.inside(f"[{position}]") from None

    return check


def _positions(cls: Any, checks: list[Check]) -> Check:
    def check(value: Any) -> None:
        if type(value) is not cls:
            raise _wrong(value, cls.__qualname__)
        if len(value) != len(checks):
            raise ValueTypeMismatch(f"has {len(value)} items, but {len(checks)} are declared")
        for position, (item, test) in enumerate(zip(value, checks, strict=True)):
            _at(f"[{position}]", test, item)

    return check


def _mapping(classes: tuple[Any, ...], key_check: Check, value_check: Check) -> Check:
    def check(value: Any) -> None:
        if not isinstance(value, classes):
            raise _wrong(value, classes[0].__name__)
        for name, item in value.items():
            _at(f"[name {name!r:.40}]", key_check, name)
            _at(f".{name}", value_check, item)

    return check
