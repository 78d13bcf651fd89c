"""Decides the display name of a message: its event type, or the task's name if it is a call of a Django or Celery task.

All tasks of one kind share one type, since a worker ignores types that it does not know. The task's name is in the message's
subject. The subjects of other events are often ids, and are never used as a name.
"""

import hashlib
from functools import lru_cache

from bothends.message import Message

TASK_TYPE = "django.task"
CELERY_TASK_TYPE = "celery.task"
CELERY_TOPICS = "celery."
"""The prefix of the topics under which Celery calls wait in the outbox. These topics are not created in any broker."""
CELERY_CALL_HEADER = "bothends-call"
"""The header of a Celery task's dead letter that has the id of its call."""
TASK_TYPES = (TASK_TYPE, CELERY_TASK_TYPE)
SUBTYPE_LABEL = "task"
"""What logs and findings call a subtype."""
NAME_MAX = 200
"""Most characters of a task's name."""


def message_name(message: Message | None) -> str:
    """Returns a message's display name: the task's name for a task call, and otherwise the event type. Returns an empty string
    for None, which stands for a message whose envelope could not be read."""
    return "" if message is None else subtype_of(message) or message.type


def name_from(type: str, subject: str | None) -> str:
    """Returns the display name of a message with this type and subject: the task's name for a task call, and otherwise the
    type."""
    return task_from(type, subject) or type


def has_subtypes(type: str) -> bool:
    return type in TASK_TYPES


def subtype_of(message: Message | None) -> str | None:
    """Returns the *subtype* of a message whose type stands for many kinds of work: the name of the task that it calls. Returns
    None for any other message."""
    return None if message is None or message.type not in TASK_TYPES else task_from(message.type, message.subject)


def task_from(type: str, subject: str | None) -> str | None:
    """Returns the name of the task that a message with this type and subject calls, or None. The name is printable text of at
    most ``NAME_MAX`` characters, and is itself a valid subject. A Celery task's name can contain spaces and markup."""
    if subject and type == CELERY_TASK_TYPE:
        return _printable(subject)
    return subject if type == TASK_TYPE and subject and _is_dotted_path(subject) else None


def _printable(name: str) -> str:
    """Escapes the unprintable characters of a name, and shortens a long one. Celery allows any text as a task's name."""
    if not name.isprintable():
        name = "".join(char if char.isprintable() else ascii(char)[1:-1] for char in name[: NAME_MAX + 1])
    return name if len(name) <= NAME_MAX else f"{name[: NAME_MAX - 1]}…"


def cause_of_subtype(fingerprint: str, task: str | None) -> str:
    """Makes a failure's fingerprint specific to ``task``, so that other tasks that fail in the same way are grouped separately.
    Returns it unchanged if it is empty, if there is no task, or if it is already specific to this task."""
    if not fingerprint or task is None or is_cause_of(fingerprint, task):
        return fingerprint
    return _digits(f"{fingerprint} {task}", 12) + _digits(task, 4)


def is_cause_of(fingerprint: str, task: str) -> bool:
    """Returns whether a failure's fingerprint is specific to ``task``. Fingerprints from earlier releases can cover several
    tasks."""
    return fingerprint[12:] == _digits(task, 4)


def _digits(text: str, count: int) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:count]


@lru_cache(maxsize=1024)
def _is_dotted_path(text: str) -> bool:
    """Returns whether ``text`` is a dotted path, as a Django task's name must be. So such a name has no spaces, markup or
    control characters, whoever sent the call."""
    # A module's name may begin with a digit, or have a hyphen.
    parts = text.replace("-", "_").split(".")
    if len(text) > NAME_MAX or len(parts) < 2 or not text.isprintable():
        return False
    return all(part and f"_{part}".isidentifier() for part in parts)
