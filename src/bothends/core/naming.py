"""Decides what a message is called: by its type, and a call of a Django task by the task.

All tasks share one type, since a worker ignores types that it does not know. The task is the call's subject. The subjects of
other events are often ids, and never a name.
"""

from __future__ import annotations

from functools import lru_cache

from bothends.message import Message

__all__ = ["NAME_MAX", "TASK_TYPE", "message_name", "name_from"]

TASK_TYPE = "django.task"
NAME_MAX = 200
"""Most characters of a task's name."""


def message_name(message: Message | None) -> str:
    """Returns what ``message`` is called. Empty if not even its envelope could be read."""
    return "" if message is None else name_from(message.type, message.subject)


def name_from(type: str, subject: str | None) -> str:
    """Returns what a message with this type and subject is called. Only a dotted path names a task, so a name has no
    spaces, markup or control characters, whoever has sent the call."""
    return subject if type == TASK_TYPE and subject and _is_path(subject) else type


@lru_cache(maxsize=1024)
def _is_path(text: str) -> bool:
    # A module's name may begin with a digit, or have a hyphen.
    parts = text.replace("-", "_").split(".")
    return (
        len(text) <= NAME_MAX
        and len(parts) > 1
        and text.isprintable()
        and all(one and f"_{one}".isidentifier() for one in parts)
    )
