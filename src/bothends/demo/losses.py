"""Runs ``--faults loss``: the broker loses records, the consumers must report exactly those, and an operator resends them."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path

from bothends.demo import names
from bothends.demo.deployment import DemoDeployment
from bothends.demo.lossy_relay import DemoDroppedRecords, read_dropped
from bothends.demo.operator import SimulatedDemoOperator, workers_alive
from bothends.demo.report import DemoLossDetectionCounts, DemoProgressDisplay

_READERS = [consumer for consumer, topic in names.CONSUMERS.items() if topic == "orders"]
_EXAMPLES_MAX = 5


def ledger_of(deployment: DemoDeployment) -> Path:
    return deployment.folder / "dropped.jsonl"


class DemoEventLossScenario:
    """The demo's ``--faults loss`` scenario: loses events, checks that consumers report exactly those, and resends them.

    ``orders`` is the number of orders, and ``lost`` lists the invoices whose events are dropped. ``place(begin, end)`` starts
    placing the orders at these positions, and ``placing()`` returns whether that is still in progress.
    """

    def __init__(
        self,
        deployment: DemoDeployment,
        operator: SimulatedDemoOperator,
        report: DemoProgressDisplay,
        orders: int,
        lost: Sequence[str],
        place: Callable[[int, int], None],
        placing: Callable[[], bool],
    ) -> None:
        self._deployment = deployment
        self._operator = operator
        self._report = report
        self._orders = orders
        self._lost = lost
        self._place = place
        self._placing = placing
        self._caught_up_at: dict[str, float] = {}
        self._named_at: dict[str, float] = {}

    def play(self) -> None:
        """Places the orders, waits until the consumers report the lost events, and repairs the loss. Raises
        ``DemoOperatorGaveUpError``."""
        operator = self._operator
        # Wait for the workers first: events that reach a queue before its consumer has ever run cannot be verified.
        operator.until("the workers have started", lambda: workers_alive(self._deployment))
        # Place the first order by itself, so that its lost manifest lists no other lost event.
        self._place(0, 1)
        operator.until("the first manifest is lost", lambda: not self._placing() and bool(self._dropped().manifests))
        self._report.note("the broker has lost the first event, and the manifest that lists it")
        self._place(1, self._orders)
        operator.until("all orders are published", self._all_lost)
        if more := len(self._lost) - 1:
            self._report.note(f"the broker has lost {more} more: isolated events, consecutive events, and the last event")
        about_s = 20 if self._deployment.broker.features.positions else 80
        self._report.phase(f"consumers catch up, and report the missing events about {about_s} s later")
        operator.until("consumers report the missing events", self._all_named)
        self._report.phase("the missing events are resent, and late events are redriven")
        operator.repair()

    def _dropped(self) -> DemoDroppedRecords:
        return read_dropped(ledger_of(self._deployment))

    def _all_lost(self) -> bool:
        return not self._placing() and len(self._dropped().events) >= len(self._lost)

    def _all_named(self) -> bool:
        """Returns whether every consumer has reported its missing events. Also records when each consumer caught up with the
        broker, and when it had compared all manifests."""
        for consumer in set(_READERS) - self._caught_up_at.keys():
            service = consumer.partition(".")[0]
            with self._deployment.connected(service) as db:
                if self._deployment.shops[service].count_effects(db, consumer) >= self._orders - len(self._lost):
                    self._caught_up_at[consumer] = time.monotonic()
        for consumer, state in self._operator.look().items():
            if consumer in self._caught_up_at.keys() - self._named_at.keys() and state.up_to_date and state.manifests_missing:
                self._named_at[consumer] = time.monotonic()
                self._report.note(
                    f"{consumer} is missing {len(state.missing)} events and {len(state.manifests_missing)} manifest, "
                    f"{self._named_at[consumer] - self._caught_up_at[consumer]:.0f} s after catching up"
                )
        return len(self._named_at) == len(_READERS)

    def outcome(self) -> tuple[DemoLossDetectionCounts, list[str]]:
        """Returns the scenario's counts, and descriptions of the events and manifests that were wrongly reported or not
        reported."""
        dropped = self._dropped()
        operator = self._operator
        waited_s = [round(at - self._caught_up_at[consumer], 1) for consumer, at in self._named_at.items()]
        result = DemoLossDetectionCounts(
            dropped=len(dropped.events),
            manifests_dropped=len(dropped.manifests),
            named=len(set().union(*operator.named.values())),
            commands=operator.commands,
            late=sum(map(len, operator.late.values())),
            seconds_to_naming=max(waited_s, default=None),
        )
        problems = []
        for consumer in names.CONSUMERS:
            expected = dropped if consumer in _READERS else DemoDroppedRecords(set(), {})
            wrongly, never = naming_errors(expected, operator.named[consumer], operator.named_manifests[consumer])
            result.named_wrongly += len(wrongly)
            result.not_named += len(never)
            problems += [f"named_wrongly: {consumer}: {item}" for item in wrongly[:_EXAMPLES_MAX]]
            problems += [f"not_named: {consumer}: {item}" for item in never[:_EXAMPLES_MAX]]
        return result, problems


def naming_errors(dropped: DemoDroppedRecords, events: set[str], manifests: set[int]) -> tuple[list[str], list[str]]:
    """Compares the ``events`` and ``manifests`` that a consumer reported missing with those really dropped. Returns the false
    reports and the unreported losses."""

    def listed(ids: set[str], numbers: set[int]) -> list[str]:
        return [*(f"event {id}" for id in sorted(ids)), *(f"manifest {number}" for number in sorted(numbers))]

    return (
        listed(events - dropped.events, manifests - dropped.manifests.keys()),
        listed(dropped.to_be_named - events, dropped.manifests.keys() - manifests),
    )
