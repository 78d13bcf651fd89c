"""Wakes the first keys of a consumer's lines, where their gates have room. That is only a hint: the gates decide again when
a key runs."""

from __future__ import annotations

from typing import NamedTuple

from bothends.handling.transactions.consumer_config import ConsumerConfig
from bothends.handling.transactions.gates import LineRoom
from bothends.stores.common.lines import WOKEN_MAX
from bothends.stores.steps import Steps

__all__ = ["LINES_MAX", "WOKEN_MAX", "LineWaker", "Woken"]

LINES_MAX = 200
"""Lines that one call looks at. The next call goes on behind them."""
_AGAIN_S = 0.05
_WITHOUT_GATE = LineRoom(WOKEN_MAX, _AGAIN_S)


class Woken(NamedTuple):
    keys: int
    again_s: float | None
    """Seconds until more keys may have to be woken. None if no line waits for that."""


class LineWaker:
    """Its work does not grow with the length of a line. One thread at a time may use it."""

    def __init__(self, config: ConsumerConfig) -> None:
        self._config = config
        self._after = ""

    def wake_next_lines(self) -> Steps[Woken]:
        """Alone. Looks at up to ``LINES_MAX`` lines."""
        is_first_page = not self._after
        woken = yield from self._wake_page()
        return woken if is_first_page and not self._after else Woken(woken.keys, _AGAIN_S)

    def wake_all_lines(self) -> Steps[Woken]:
        """Alone."""
        pages = [(yield from self._wake_page())]
        while self._after:
            pages.append((yield from self._wake_page()))
        waits_s = [page.again_s for page in pages if page.again_s is not None]
        return Woken(sum(page.keys for page in pages), min(waits_s, default=None))

    def _wake_page(self) -> Steps[Woken]:
        config = self._config
        inbox = config.store.inbox
        lines = yield from inbox.list_lines(config.number, after=self._after, most=LINES_MAX)
        self._after = lines[-1] if len(lines) == LINES_MAX else ""
        rooms: dict[str, LineRoom] = {}
        for gate in config.gates:
            if own := [line for line in lines if line.startswith(gate.prefix)]:
                rooms |= yield from gate.find_room(config, own)
                lines = [line for line in lines if not line.startswith(gate.prefix)]
        rooms |= dict.fromkeys(lines, _WITHOUT_GATE)
        counts = {line: min(room.keys, WOKEN_MAX) for line, room in rooms.items() if room.keys > 0}
        woken = (yield from inbox.wake_lines(config.number, counts)) if counts else []
        if newest := {line: room.newest for line, room in rooms.items() if room.newest > 0}:
            woken += yield from inbox.wake_lines(config.number, newest, from_end=True)
        return Woken(len(woken), min((room.again_s for room in rooms.values()), default=None))
