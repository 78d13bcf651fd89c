"""Describes which handler call is running under a start marker, for ``bothends running``.

The marker of a single message names the call from the start, in the statement that is sent anyway. Handlers with effects,
handlers with ``batch_max=1`` and all handlers that are known to be slow have such markers. For a marker with several messages,
the heartbeat thread stores the call once it has been running for a long time.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from bothends.core.message_names import message_name
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.stores.rows import queue_key


class RunningHandlerCall(NamedTuple):
    """A handler call that is running under a start marker with several messages. ``run`` is the marker's id. The times are
    those of ``BatchSizer.clock``."""

    run: int
    deliveries: Sequence[Delivery]
    marked_s: float
    began_s: float


def call_of(deliveries: Sequence[Delivery], after_s: float = 0.0) -> StartMarkerCallInfo:
    first = deliveries[0]
    key = None if first.message is None or first.message.key is None else queue_key(first.message.key)
    return StartMarkerCallInfo(*first.name, message_name(first.message), key, first.attempts + 1, len(deliveries), after_s)
