"""Checks the body that an operator wants to give to a dead letter or a parked message."""

import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from bothends.core.message_names import CELERY_TASK_TYPE
from bothends.engine.handling.transactions.delivery import problem_with
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.message import Record
from bothends.service import Consumer

_ARGUMENTS = {"args": (list, "a list"), "kwargs": (dict, "a mapping")}
_Decoder = Callable[[bytes], Any]


def problem_with_edit(consumer: Consumer | None, record: Record, body: bytes | None) -> str | None:
    """Returns what is wrong with ``body`` as the new body of ``record``, or None. ``consumer`` is None if the application does
    not declare it. Raises OperatorCommandRefused if the record is a Celery call that cannot be edited at all."""
    headers = dict(record.headers)
    if headers.get("ce_type") == CELERY_TASK_TYPE.encode() and body != record.value:
        return _problem_with_call(headers.get("content-type", b"").decode(errors="replace"), record.value or b"", body or b"")
    return problem_with(consumer, record, body)


def _problem_with_call(content_type: str, old_body: bytes, new_body: bytes) -> str | None:
    """Compares two bodies of a failed Celery call. The result quotes no value, since values may be redacted."""
    old: Any = None
    for decode in _decoders(content_type):
        with suppress(Exception):  # each serializer has errors of its own
            old = decode(old_body)
            break
    if isinstance(old, dict) and not old.keys() & _ARGUMENTS.keys():
        raise OperatorCommandRefused(
            "the message of this Celery call could not be decoded, so it has no arguments to edit; correct the worker's "
            "accept_content or serializers and redrive it, or discard it and call the task again"
        )
    try:
        new = decode(new_body)
    except json.JSONDecodeError as error:
        return f"it is not valid JSON ({error})"
    except Exception as error:
        return f"it is not valid {content_type} ({type(error).__name__})"
    if not isinstance(new, dict):
        return "a Celery call must be a mapping"
    for name, (expected, description) in _ARGUMENTS.items():
        if not isinstance(new.get(name), expected):
            return f"the field {name!r} of a Celery call must be {description}"
    if not all(isinstance(name, str) for name in new["kwargs"]):
        return "the keys of the field 'kwargs' must be strings"
    if not isinstance(old, dict):  # an earlier release has saved an invalid edit, which must be repairable
        return None
    for name in {**old, **new}:
        if name not in _ARGUMENTS and (name not in old or name not in new or old[name] != new[name]):
            return f"only the fields 'args' and 'kwargs' of a Celery call can be edited, but {name!r:.60} has changed"
    return None


def _decoders(content_type: str) -> Iterator[_Decoder]:
    """Yields the functions that read this content type without running code from the body, the strictest first."""
    if content_type == "application/json":
        with suppress(ImportError):
            # kombu also checks dates, decimals and the like. It does not know a type that only the application registers.
            from kombu.utils.json import loads

            yield loads
        yield lambda body: json.loads(body.decode())
    elif content_type == "application/x-msgpack":
        yield msgspec.msgpack.decode
    elif content_type == "application/x-yaml":
        yield msgspec.yaml.decode
    else:
        raise OperatorCommandRefused(
            f"a Celery call in the format {content_type!r:.80} cannot be edited, because a new body could not be checked "
            "safely; redrive it unchanged, or discard it and call the task again"
        )
