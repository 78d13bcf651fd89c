"""Defines the event that carries one call of a task."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import msgspec

from bothends.base.events import event
from bothends.django.task_interface import Task
from bothends.errors import Undecodable
from bothends.message import Message


@event("django.task")
@dataclass(frozen=True)
class TaskCall:
    """One call of a task. It has no key, so a task that fails lets the others pass."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]


@event("django.task")
@dataclass(frozen=True)
class EnqueuedTaskCall(TaskCall):
    """A task call as it is enqueued, with fields that a message may lack, and that workers of earlier releases do not read.

    These fields are therefore not part of the event's contract, which projects keep as a file. All but ``arg_names`` are
    explained in ``TaskCallExtras``.
    """

    arg_names: list[str]
    """The parameter names of ``args``, so that any process can redact them by name. The last name also covers all further
    arguments."""
    priority: int
    is_async: bool
    has_result: bool


class TaskCallExtras(msgspec.Struct, frozen=True):
    """The optional fields of an ``EnqueuedTaskCall``, which a worker decodes separately from the ``TaskCall``."""

    priority: int = 0
    is_async: bool = False
    """Whether the task is an ``async def``. A worker must know that before it may import anything."""
    has_result: bool = False
    """Whether the call has a row in ``tasks``."""


_EXTRAS = msgspec.json.Decoder(TaskCallExtras)


def extras_of(message: Message) -> TaskCallExtras:
    """Decodes the optional fields of a task call from a message. Raises Undecodable if a field has the wrong type."""
    try:
        return _EXTRAS.decode(message.body or b"{}")
    except msgspec.ValidationError as error:
        raise Undecodable(f"the call of a task has a wrong field: {error}", reason="schema") from None
    except msgspec.DecodeError:  # another program's body, which only the event's codec reads
        return TaskCallExtras()


def arg_names(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
    """Returns the names of the task's parameters that receive ``args``. Empty if the call does not fit the signature, as when a
    decorator adds an argument."""
    if not args:
        return []
    signature = signature_of(task.func)
    context = [None] if task.takes_context else []
    try:
        signature.bind(*context, *args, **kwargs)
    except TypeError:
        return []
    return list(signature.bind_partial(*context, *args).arguments)[len(context) :]


@lru_cache(maxsize=1024)
def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.STRING)  # names may exist only for type checkers
    return inspect.signature(function)


def plain(value: Any) -> Any:
    """Replaces subclasses of text and numbers, such as a rendered template or a member of ``TextChoices``, by their value."""
    match value:
        case list():
            return [plain(item) for item in value]
        case dict():
            return {plain(key): plain(item) for key, item in value.items()}
        case str():
            return str.__str__(value)
        case int() if not isinstance(value, bool):
            return int.__int__(value)
        case float():
            return float.__float__(value)
    return value
