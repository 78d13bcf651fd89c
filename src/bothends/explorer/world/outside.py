"""Records the calls that handlers make to other systems. No crash undoes their effects."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from bothends.explorer.world.boundaries import Fault, Kind
from bothends.explorer.world.recording import Recording
from bothends.testing.stand_ins import CallFailed, OutsideCall

__all__ = ["OutsideWorld"]


class OutsideWorld:
    """The calls of one run, in order."""

    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.calls: list[OutsideCall] = []
        self._told: set[OutsideCall] = set()
        """Calls that had an effect."""

    def is_handling(self) -> bool:
        return self.recording.running

    def _happened(self, call: OutsideCall, before: bytes | None, after: bytes | None) -> None:
        """Records the call, unless it repeats an idempotency key that the other system honours: such a call changes
        nothing."""
        if before != after:
            self._told.add(call)
        elif call.doubtful and before is not None and call in self._told:
            return
        self.calls.append(call)

    def call(self, call: OutsideCall, do: Callable[[], Any], held: Callable[[], bytes | None] = lambda: None) -> Any:
        """Makes the call as the plan says. ``held`` returns the data of the port."""
        def happen() -> Any:
            before = held()
            result = do()
            self._happened(call, before, held())
            return result

        return self.recording.through(Kind.CALL, self._said(call), happen, _failed, users=True, durable=not call.reads)

    async def call_async(self, call: OutsideCall, do: Callable[[], Any], held: Callable[[], bytes | None]) -> Any:
        fault = self.recording.arrive(Kind.CALL, self._said(call), users=True, durable=not call.reads)
        if fault is Fault.FAILS:
            raise _failed()
        before = held()
        result = await do()
        self._happened(call, before, held())
        if fault is Fault.CRASH_AFTER:
            self.recording.die()
        if fault is Fault.HAPPENED:
            raise _failed()
        return result

    @staticmethod
    def _said(call: OutsideCall) -> str:
        given = ", ".join(f"{name}={value}" for name, value in call.arguments)
        return f"{call.name}({given})"


def _failed() -> CallFailed:
    return CallFailed("the connection was reset (made by the crash explorer)")
