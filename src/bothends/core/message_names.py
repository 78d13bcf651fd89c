"""Decides what a message is called: by its type, and a call of a Django task by the task.

All tasks share one type, since a worker ignores types that it does not know. The task is the call's subject. The subjects of
other events are often ids, and never a name.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache

from bothends.message import Message

__all__ = [
    "NAME_MAX",
    "TASK_TYPE",
    "cause_of_task",
    "is_cause_of",
    "is_task_name",
    "message_name",
    "name_from",
    "task_from",
    "task_of",
]

TASK_TYPE = "django.task"
NAME_MAX = 200
"""Most characters of a task's name."""


def message_name(message: Message | None) -> str:
    """Returns what ``message`` is called. Empty if not even its envelope could be read."""
    return "" if message is None else task_of(message) or message.type


def name_from(type: str, subject: str | None) -> str:
    """Returns what a message with this type and subject is called."""
    return task_from(type, subject) or type


def task_of(message: Message | None) -> str | None:
    """Returns the name of the task that ``message`` calls. None for any other message."""
    return None if message is None or message.type != TASK_TYPE else task_from(message.type, message.subject)


def task_from(type: str, subject: str | None) -> str | None:
    return subject if type == TASK_TYPE and subject and is_task_name(subject) else None


def cause_of_task(fingerprint: str, task: str | None) -> str:
    """Returns the fingerprint of a failure of ``task``, which other tasks that fail alike do not share. Leaves one as it is
    that is empty, of no task, or of this task already."""
    if not fingerprint or task is None or is_cause_of(fingerprint, task):
        return fingerprint
    return _digits(f"{fingerprint} {task}", 12) + _digits(task, 4)


def is_cause_of(fingerprint: str, task: str) -> bool:
    """Returns whether only ``task`` has this fingerprint. Those of earlier releases can stand for several tasks."""
    return fingerprint[12:] == _digits(task, 4)


def _digits(text: str, count: int) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:count]


@lru_cache(maxsize=1024)
def is_task_name(text: str) -> bool:
    """Only a dotted path names a task, so a name has no spaces, markup or control characters, whoever has sent the call."""
    # A module's name may begin with a digit, or have a hyphen.
    parts = text.replace("-", "_").split(".")
    return (
        len(text) <= NAME_MAX
        and len(parts) > 1
        and text.isprintable()
        and all(one and f"_{one}".isidentifier() for one in parts)
    )
