"""Records the calls that handlers make to other systems, and shortens and redacts values for reports. No crash undoes a call's
effects."""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any

from bothends.explorer.world.boundaries import Fault, FaultPointKind
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.telemetry.logs import one_line
from bothends.testing.stand_ins import CallFailed, CallTimedOut, DuplicateCallCountMode, RecordedExternalCall

_TOO_LATE = "the answer did not come in time (made by the crash explorer)"
_HIDDEN = "***"
_SHOWN_MAX = 200
_NAMES = r"passw|secret|token|credential|authorization|(?:api|access|private)[_-]?key|card_?number|cv[cv]"
_SECRET = re.compile(_NAMES, re.IGNORECASE)
_WITHIN = re.compile(rf"""((?:{_NAMES})\w*["']?(?:: ?|=))("[^"]*"?|'[^']*'?|[^\s,&)}}]+)""", re.IGNORECASE)
_IN_A_PATH = re.compile(r"[^/]*[A-Za-z0-9]{20}[^/]*")
"""Matches a path segment that looks like a token, such as the last part of a webhook's URL."""


class OutsideCallRecorder:
    """Records the calls that the checked code makes to other systems in one run, in order, and injects faults into them."""

    def __init__(self, recording: FaultInjectingRunRecorder) -> None:
        self.recording = recording
        self.calls: list[RecordedExternalCall] = []
        self._told: set[RecordedExternalCall] = set()
        """Calls that had an effect."""
        self._last: dict[str, RecordedExternalCall] = {}
        """The last call for each target."""

    def is_handling(self) -> bool:
        return self.recording.running

    def _happened(self, call: RecordedExternalCall, before: bytes | None, after: bytes | None) -> None:
        """Records the call, unless it repeats an idempotency key that the other system honours: such a call changes
        nothing."""
        if before != after:
            self._told.add(call)
        elif call.doubtful and not call.target and before is not None and call in self._told:
            return
        if call.target:
            adds_up = self._last.get(call.target) == call and before != after
            self._last[call.target] = call
            subtracts = adds_up and call.role is not None and len(call.arguments) > 1 and call.arguments[-1][1].isdigit()
            if subtracts or (call.effect is DuplicateCallCountMode.LAST_IF_SEEN and (adds_up or call not in self._told)):
                call = replace(call, effect=DuplicateCallCountMode.EACH, target="")
        self.calls.append(call)

    def call(self, call: RecordedExternalCall, do: Callable[[], Any], held: Callable[[], bytes | None] = lambda: None) -> Any:
        """Makes an outside call by calling ``do``, with the fault that the plan has for it. ``held`` returns the stand-in's
        data, which shows whether the call changed anything."""
        fault = self._arrive(call)
        if fault is Fault.STATUS_503:
            return 503, b"Service Unavailable"
        before = held()
        result = do()
        return self._leave(call, fault, before, held(), result)

    async def call_async(self, call: RecordedExternalCall, do: Callable[[], Any], held: Callable[[], bytes | None]) -> Any:
        fault = self._arrive(call)
        before = held()
        result = await do()
        return self._leave(call, fault, before, held(), result)

    def _arrive(self, call: RecordedExternalCall) -> Fault | None:
        description = ", ".join(f"{name}={shown(name, value)}" for name, value in call.arguments)
        text = f"{call.name}({description})"
        fault = self.recording.arrive(FaultPointKind.CALL, text, users=True, durable=not call.reads, call=call)
        if fault is Fault.FAILS:
            raise CallFailed("the connection was reset (made by the crash explorer)")
        if fault is Fault.TIMES_OUT:
            raise CallTimedOut(_TOO_LATE)
        return fault

    def _leave(
        self, call: RecordedExternalCall, fault: Fault | None, before: bytes | None, after: bytes | None, result: Any
    ) -> Any:
        if not (call.scope and 400 <= result[0] < 500):  # a server that refuses has done nothing
            self._happened(call, before, after)
        if fault is Fault.CRASH_AFTER:
            self.recording.die()
        if fault is Fault.HAPPENED:
            raise CallTimedOut(_TOO_LATE)
        self.recording.take_turns()
        return (504, b"Gateway Timeout") if fault is Fault.STATUS_504 else result


def shown(name: str, value: str) -> str:
    """Returns the ``value`` of the argument or column ``name`` for a report: shortened, on one line, and with secrets hidden,
    which are recognised by their names.

    Reports end up in terminals and build logs. Runs are compared on the full values.
    """
    if _SECRET.search(name) and value != "None":
        return _HIDDEN
    text = _WITHIN.sub(rf"\1{_HIDDEN}", value[:_SHOWN_MAX])
    if len(value) > _SHOWN_MAX:
        text += "…"
    return one_line(_IN_A_PATH.sub(_HIDDEN, text) if name == "path" else text)
