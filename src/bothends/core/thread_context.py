"""Keeps context variables out of the threads that bothends starts.

On free-threaded Python, and with ``-X thread_inherit_context=1``, a new thread gets a copy of its starter's context. Many of
our threads are started on demand and live long, so they would keep one poll's deadline or one handler's run for ever.
"""

import sys
from collections.abc import Callable
from contextvars import Context
from typing import Any

type Suspension = Callable[[Callable[[], None]], None]
"""What a generator yields when it needs no thread for a while. It is called with a callback, which it calls when the generator
needs a thread again."""


def empty_context() -> dict[str, Any]:
    """Returns the arguments with which a ``threading.Thread`` begins in an empty context, on every build of Python."""
    return {"context": Context()} if getattr(sys.flags, "thread_inherit_context", False) else {}
