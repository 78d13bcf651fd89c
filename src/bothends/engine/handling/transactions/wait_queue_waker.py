"""Wakes the first keys of a consumer's wait queues, as far as their gates have capacity. That is only a hint: the gates decide
again when a key runs. While keys wait, this costs each worker about eight SQL statements a second for their consumer."""

from typing import NamedTuple

from bothends.engine.handling.transactions.consumer_config import ConsumerRuntime
from bothends.engine.handling.transactions.gates import ParkedKeyReleaseQuota
from bothends.stores.common.wait_queues import WOKEN_MAX
from bothends.stores.steps import Steps

WAIT_QUEUES_MAX = 200
"""The number of wait queues that one call examines. The next call continues after them. So with 100,000 waiting
values of ``by``, a message may start half a minute late."""
_AGAIN_S = 0.05
_WITHOUT_GATE = ParkedKeyReleaseQuota(WOKEN_MAX, _AGAIN_S)


class WokenKeys(NamedTuple):
    """The result of waking keys in wait queues: how many were woken, and when to check again."""

    keys: int
    again_s: float | None
    """Seconds until more keys may have to be woken. None if no wait queue needs another check."""


class ParkedKeyScheduler:
    """Makes the first keys of a consumer's wait queues due when their gate has capacity. The cost does not grow with the length
    of a queue. Only one thread at a time may use it."""

    def __init__(self, config: ConsumerRuntime) -> None:
        self._config = config
        self._after = ""

    def wake_next_lines(self) -> Steps[WokenKeys]:
        """Wakes keys in the next ``WAIT_QUEUES_MAX`` wait queues at most. Runs outside a transaction."""
        is_first_page = not self._after
        woken = yield from self._wake_page()
        return woken if is_first_page and not self._after else WokenKeys(woken.keys, _AGAIN_S)

    def wake_all_lines(self) -> Steps[WokenKeys]:
        """Wakes keys in all wait queues of the consumer. Runs outside a transaction."""
        pages = [(yield from self._wake_page())]
        while self._after:
            pages.append((yield from self._wake_page()))
        waits_s = [page.again_s for page in pages if page.again_s is not None]
        return WokenKeys(sum(page.keys for page in pages), min(waits_s, default=None))

    def _wake_page(self) -> Steps[WokenKeys]:
        config = self._config
        inbox = config.store.inbox
        lines = yield from inbox.list_lines(config.number, after=self._after, most=WAIT_QUEUES_MAX)
        self._after = lines[-1] if len(lines) == WAIT_QUEUES_MAX else ""
        capacities: dict[str, ParkedKeyReleaseQuota] = {}
        for gate in config.gates:
            if gate_lines := [line for line in lines if line.startswith(gate.prefix)]:
                capacities |= yield from gate.find_room(config, gate_lines)
                lines = [line for line in lines if not line.startswith(gate.prefix)]
        capacities |= dict.fromkeys(lines, _WITHOUT_GATE)
        counts = {line: min(capacity.keys, WOKEN_MAX) for line, capacity in capacities.items() if capacity.keys > 0}
        woken = (yield from inbox.wake_lines(config.number, counts)) if counts else []
        if newest := {line: capacity.newest for line, capacity in capacities.items() if capacity.newest > 0}:
            woken += yield from inbox.wake_lines(config.number, newest, from_end=True)
        return WokenKeys(len(woken), min((capacity.again_s for capacity in capacities.values()), default=None))
