"""Defines the interface through which a runner asks its worker what it may do. Nothing else influences a runner from
outside."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext

from bothends.engine.handling.transactions.commands import ExclusiveRunAnswer, ExpireExclusiveRun, RunExclusivelyCommand
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.service import Consumer
from bothends.stores.guard import Guard
from bothends.stores.rows import ExternalCallKey
from bothends.stores.steps import Steps


class HandlerFencingCheck:
    """Tells a runner whether it may begin a handler and commit. This base class allows everything, as the test kit and the
    explorer need. The worker's implementation is in ``engine/worker/slot_permit.py``.

    No method may block, because an asynchronous runner calls them on its event loop.
    """

    def connected(self, guard: Guard, driver: object) -> Steps[None]:
        """Yields the statements to execute on each new connection, before any transaction."""
        yield from ()

    def disconnected(self) -> None:
        """Notes that the runner closes its connection."""

    def blocked_consumers(self) -> Sequence[Consumer]:
        """Returns the consumers of this process that cannot get a connection while this runner has one."""
        return ()

    def may_begin(self) -> bool:
        """Returns False if no more handlers may be called, for example because a partition of the work item was revoked."""
        return self.may_commit()

    def begin(self) -> bool:
        """Records that a handler is about to be called, after which it may finish even if its partition is revoked. Returns
        False if it must not be called."""
        return True

    def enter(self, culprits: Sequence[Delivery]) -> bool:
        """Records that user code is about to run for these messages. Returns False if it must not, because the stop timeout has
        expired or too many handlers are stuck."""
        return True

    def leave(self) -> bool:
        """Records that the user code has returned. Returns False if it was too late, and the work item has gone to another
        thread."""
        return True

    def left_s(self) -> float:
        """Returns the extra seconds that user code is granted after its deadline, because another handler has blocked it."""
        return 0.0

    def may_commit(self) -> bool:
        """Returns False if the work item must be given back instead of being committed, for example after the stop timeout."""
        return True

    def void(self) -> str | None:
        """Returns why the work item is out of date, for example after a failover, or None. No ``ctx.once`` call may begin
        then."""
        return None

    def calling(self, effect: ExternalCallKey) -> AbstractContextManager[object]:
        """Returns a context manager for the duration of a ``ctx.once`` call, which keeps the call's lease renewed. It must pass
        the call's error on unchanged: ``contextmanager`` assigns to the error, which a frozen dataclass refuses."""
        return nullcontext()

    def exclude(self, wanted: RunExclusivelyCommand) -> ExclusiveRunAnswer:
        return ExclusiveRunAnswer.EXCLUSIVE

    def lapse_later(self, lapse: ExpireExclusiveRun) -> None:
        """Schedules the end of the run's exclusivity in a few seconds, after which other runs may start beside it."""

    def share(self) -> None:
        """Ends the exclusive run, if there is one."""
