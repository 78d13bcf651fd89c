"""Makes the requests that a handler sends with ``ask`` outside calls of its message, like those of ``ctx.once``."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field

from bothends.stores import Store
from bothends.stores.rows import EffectKey

__all__ = ["ASKING", "BLOCKS", "RunRequests"]


@dataclass(eq=False)
class RunRequests:
    """The requests of one run of a handler with ``effects=True``."""

    store: Store
    service: str
    message: EffectKey
    """Has no ``name``."""
    key_digest: bytes
    is_over: Callable[[], bool]
    """Returns True once the handler has returned. What it has left running then asks as any other code does."""
    is_current: Callable[[], bool]
    """Returns False once the run was given up. Its message may be a dead letter by then."""
    names: list[str] = field(default_factory=list)
    """Their names in ``effects``. The row of one may not be committed yet, and a request in another database has none."""
    outage: BaseException | None = None
    """The latest ``ReplyTimeout`` that the consumer's own database has caused."""


ASKING: ContextVar[RunRequests | None] = ContextVar("bothends_asking", default=None)
"""Is None within a call of ``ctx.once``, which records the outcome of all that it sends."""
BLOCKS: ContextVar[Callable[[str, str], bool] | None] = ContextVar("bothends_blocks", default=None)
"""Is set within ``ctx.reading()``. Gets the type of a command and the topic of its reply, and returns whether one of the two
would wait for the connection of that block."""
