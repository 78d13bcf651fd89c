"""Defines what a runner asks of the thread that has given it work. Nothing else reaches a runner from outside."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext

from bothends.handling.transactions.commands import Exclusive, Lapse, Turn
from bothends.handling.transactions.delivery import Delivery
from bothends.service import Consumer
from bothends.stores.guard import Guard
from bothends.stores.rows import EffectKey
from bothends.stores.steps import Steps

__all__ = ["Permit"]


class Permit:
    """Allows everything, as the test kit and the explorer need. A worker's is in ``worker/slot_permit.py``.

    No method may block, since a coroutine's runner calls them on its event loop."""

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        """Runs on each new connection, before any transaction."""
        yield from ()

    def disconnected(self) -> None:
        """Notes that the runner closes its connection."""

    def blocked_consumers(self) -> Sequence[Consumer]:
        """Returns the consumers of this process that cannot get a connection while this runner has one."""
        return ()

    def may_begin(self) -> bool:
        """Returns False if no more handlers may be called, as when a partition of the work was taken away."""
        return self.may_commit()

    def begin(self) -> bool:
        """Notes that a handler is called, which may then finish without its partition. Returns False if it must not be."""
        return True

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        """Notes that user code begins to run for these messages. Returns False if it must not, since the time to stop is
        over, or too many handlers are stuck."""
        return True

    def leave(self) -> bool:
        """Notes that the user code has returned. Returns False if that is too late: the work has gone to another thread."""
        return True

    def left_s(self) -> float:
        """Returns the seconds that user code has after its deadline, because another handler has blocked it."""
        return 0.0

    def may_commit(self) -> bool:
        """Returns False if the work must be given back, as when the time to stop is over."""
        return True

    def void(self) -> str | None:
        """Returns why the work is out of date, as after a failover, or None. No call of ``ctx.once`` may begin then."""
        return None

    def calling(self, effect: EffectKey) -> AbstractContextManager[object]:
        """Surrounds a call of ``ctx.once``, whose lease must be renewed meanwhile. It must pass the call's error on as it is;
        ``contextmanager`` assigns to the error, which a frozen dataclass refuses."""
        return nullcontext()

    def exclude(self, wanted: Exclusive) -> Turn:
        return Turn.EXCLUSIVE

    def lapse_later(self, lapse: Lapse) -> None:
        """Lets the exclusive run lapse after a few seconds."""

    def share(self) -> None:
        """Ends the exclusive run, if there is one."""
