"""Finds the arguments that a caller has hidden from Celery's logs with ``argsrepr`` or ``kwargsrepr``.

Every message has both headers, so only a difference from Celery's default shows that something is hidden. The sender compares,
and writes the result into a header, because serialization changes how some values print, and because a retry loses both texts.
"""

from collections.abc import Mapping
from typing import Any

from celery.utils.saferepr import saferepr

HIDDEN_HEADER = "bothends_hidden"
"""The header that lists the hidden parts of a call, ``args`` and ``kwargs``, separated by a space."""
REPR_HEADERS = {"args": "argsrepr", "kwargs": "kwargsrepr"}
_FOLLOW_UPS = ("chain", "link", "link_error")
_SAME_IN_JSON = str.maketrans("", "", "()[],'\" ")
"""Removes the differences between a tuple and a list, and between a number and a string as a key."""


def hidden_parts(app: Any, headers: Mapping[str, Any], args: Any, kwargs: Any) -> set[str]:
    """Returns which of ``args`` and ``kwargs`` a received message hides."""
    if HIDDEN_HEADER in headers:
        return REPR_HEADERS.keys() & str(headers[HIDDEN_HEADER]).split()
    return _replaced_parts(app, headers, args, kwargs)


def hidden_header(app: Any, headers: Mapping[str, Any], args: Any, kwargs: Any, earlier: Any) -> str:
    """Returns ``HIDDEN_HEADER`` for a new message. ``earlier`` is the request that the message repeats, or None."""
    parts = _replaced_parts(app, headers, args, kwargs)
    if earlier is not None:
        parts |= hidden_parts(app, vars(earlier), earlier.args, earlier.kwargs)
    return " ".join(sorted(parts))


def hidden_names(app: Any, headers: Mapping[str, Any], call: Mapping[str, Any]) -> list[str]:
    """Returns the names to redact in ``call``, the body of the dead letter of a message with these headers."""
    parts = hidden_parts(app, headers, call["args"], call["kwargs"])
    names = ["args"] if "args" in parts else []
    names += [f"kwargs.{name}" for name in call["kwargs"] if "kwargs" in parts]  # "kwargs" would cover positional ones too
    return names + [f"options.{name}" for name in _FOLLOW_UPS if _has_repr(call["options"][name])]


def _replaced_parts(app: Any, headers: Mapping[str, Any], args: Any, kwargs: Any) -> set[str]:
    levels = {"maxlevels": app.conf.task_repr_maxlevels} if "task_repr_maxlevels" in app.conf else {}  # since Celery 5.7
    parts = set()
    for part, value in (("args", args), ("kwargs", kwargs)):
        if value and (given := headers.get(REPR_HEADERS[part])) is not None:
            default = saferepr(value, getattr(app.amqp, f"{part}repr_maxsize"), **levels)
            if str(given).translate(_SAME_IN_JSON) != default.translate(_SAME_IN_JSON):
                parts.add(part)
    return parts


def _has_repr(value: object) -> bool:
    """Returns whether a signature in ``value``, at any depth of a canvas, hides its arguments."""
    if isinstance(value, dict):
        return any(name in value for name in REPR_HEADERS.values()) or any(map(_has_repr, value.values()))
    return isinstance(value, list | tuple) and any(map(_has_repr, value))
