"""Notifies the consumer group when all slots of a worker are in long runs, so that its waiting messages move to a free worker.

A worker counts as busy until it has been without work although it had its share of the partitions. So under a backlog, where no
worker runs out of work, no partition moves. The long runs continue without their partitions, and ``claims.py`` protects them.

    FREE ── all slots are in long runs ──▶ BUSY ── a message waits ──▶ BLOCKED ── another member is free ──▶ ASIDE
      ▲                                    │  ▲                           │                                    │
      └──── a slot has nothing to do ──────┘  └──────── a run ends ───────┴────────────────────────────────────┘
"""

import time

from bothends.brokers.log.group_membership import GroupMembership
from bothends.engine.worker.in_flight import WorkerPhase
from bothends.engine.worker.shared_state import WorkerSharedState
from bothends.stores.groups import GroupMemberLoad

_LONG_RUN_S = 2.0
"""A run counts as long after this many seconds. A handover takes about a second, so waiting for a shorter run is just as
good."""
_RECORDS_ARRIVE_S = 1.0
"""Seconds within which the waiting records of a new partition have arrived."""
_CHECK_EVERY_S = 0.2


class ConsumerGroupBusyNotifier:
    """Reports to the consumer group whether this worker is free, or occupied by long runs. The check runs on the clock thread,
    so it adds nothing to the cost of a delivery. ``HandlerRunScheduler`` keeps that thread ticking while work runs."""

    def __init__(self, shared: WorkerSharedState) -> None:
        self._shared = shared
        self._host = shared.host
        self._membership: GroupMembership | None = None
        self._load = GroupMemberLoad.FREE
        self._busy_until_s = 0.0

    def report_to(self, membership: GroupMembership | None) -> None:
        """Starts reporting the worker's load to this group membership, or stops if it is None. Must be called whenever the
        worker has joined its group."""
        with self._host.lock:
            if self._membership is not None:
                self._host.clock_thread.remove(self._check)
            if membership is not None:
                self._host.clock_thread.add(self._check, self._host.clock)
            self._membership = membership

    def is_any_worker_busy(self) -> bool:
        return self._membership is not None and self._membership.any_is_busy

    def _check(self) -> None:
        if (membership := self._membership) is None or (
            self._load is GroupMemberLoad.FREE and self._shared.in_flight_lock.in_flight.has_free_slot()
        ):
            return
        try:
            self._report(membership)
        except Exception as error:
            self._shared.fail(error)

    def _report(self, membership: GroupMembership) -> None:
        now_s = time.monotonic()
        with self._shared.in_flight_lock as in_flight:
            # A stopping worker hands over its partitions by itself, and must not be given new ones.
            if in_flight.phase is not WorkerPhase.RUNNING:
                return
            has_long_runs = now_s - in_flight.latest_begin_s() >= _LONG_RUN_S and not in_flight.needs_partitions()
            in_flight.leaves_work_to_others = has_long_runs and membership.others_are_free
            if in_flight.leaves_work_to_others:
                in_flight.drop_waiting_keys()
            if has_long_runs or membership.answer.wanting:
                self._busy_until_s = now_s + _RECORDS_ARRIVE_S
            if has_long_runs:
                is_blocked = self._load is GroupMemberLoad.BLOCKED or in_flight.has_ready_work()
                self._load = GroupMemberLoad.BLOCKED if is_blocked else GroupMemberLoad.BUSY
            elif self._load is not GroupMemberLoad.FREE:
                is_free = now_s >= self._busy_until_s and in_flight.has_free_slot() and not in_flight.has_ready_work()
                self._load = GroupMemberLoad.FREE if is_free else GroupMemberLoad.BUSY
            self._host.clock_thread.check_by(now_s + _CHECK_EVERY_S)
        membership.report_load(self._load)
