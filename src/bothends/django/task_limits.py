"""Lets the ``by`` of a limit or a retry policy name a parameter of a task."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from bothends.core.limits import By, Limit
from bothends.core.retry import Retry
from bothends.django.task_calls import TaskCall, signature_of
from bothends.django.task_interface import Task
from bothends.message import Message


class _TaskArgumentNames(msgspec.Struct):
    arg_names: list[str] = []


_NAMES = msgspec.json.Decoder(_TaskArgumentNames)


def read_argument(call: TaskCall, message: Message, by: By) -> object:
    """Returns a task call's argument for the parameter ``by``, or None if the call has none. If ``by`` is a function, it is
    called with all the arguments. The task is not imported, since no timeout applies yet."""
    if not isinstance(by, str):
        return by(*call.args, **call.kwargs)
    names = _NAMES.decode(message.body or b"{}").arg_names if call.args else []
    return {**dict(zip(names, call.args, strict=False)), **call.kwargs}.get(by)


def find_unknown_parameters(task: Task[..., Any], limits: Sequence[Limit], retry: Retry) -> Iterator[str]:
    parameters = signature_of(task.func).parameters
    if all(parameter.kind is not inspect.Parameter.VAR_KEYWORD for parameter in parameters.values()):
        for owner, by in {**{f"the limit {limit.name}": limit.by for limit in limits}, "its Retry": retry.by}.items():
            if isinstance(by, str) and by not in parameters:
                yield f"{owner} has by={by!r}, which is no parameter of {task.module_path}; correct it"
