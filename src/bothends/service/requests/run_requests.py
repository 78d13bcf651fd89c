"""Records the requests that a handler sends with ``ask`` as outside calls of its message, like the calls of ``ctx.once``."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field

from bothends.stores import Store
from bothends.stores.rows import ExternalCallKey


@dataclass(eq=False)
class HandlerSentRequestTracker:
    """Tracks the requests that one run of a handler with ``effects=True`` sends with ``ask``."""

    store: Store
    service: str
    message: ExternalCallKey
    """Identifies the handler's message. Its ``name`` is not set."""
    key_digest: bytes
    is_over: Callable[[], bool]
    """Returns True once the handler has returned. Requests from tasks that it left running then count as ordinary requests."""
    is_current: Callable[[], bool]
    """Returns False once the run has been abandoned. Its message may be a dead letter by then."""
    names: list[str] = field(default_factory=list)
    """The requests' names in the table ``effects``. A request's row may not be committed yet, and a request in another database
    has none."""
    outage: BaseException | None = None
    """The latest ``ReplyTimeout`` that the consumer's own database has caused."""


ASKING: ContextVar[HandlerSentRequestTracker | None] = ContextVar("bothends_asking", default=None)
"""The requests of the current handler run. None within a call of ``ctx.once``, which records the outcome of all that it
sends."""
BLOCKS: ContextVar[Callable[[str, str], bool] | None] = ContextVar("bothends_blocks", default=None)
"""Set within ``ctx.reading()``. The function gets a command's type and its reply topic, and returns whether handling either
would wait for the connection that the block holds."""
