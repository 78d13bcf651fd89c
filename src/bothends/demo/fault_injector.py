"""Plans the faults of a demo run, applies them, and counts those that really happened. Each fault is triggered by the run's
progress, not by the time.

An outage makes a broker or a database unavailable without touching the servers. They are behind the demo's proxies, which cut
connections and refuse new ones. For SQLite files, a process holds the write lock longer than any busy timeout, one file after
another.
"""

from __future__ import annotations

import math
import random
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple, get_args

from bothends.demo import names
from bothends.demo.deployment import DemoDeployment
from bothends.demo.forgetful import DemoRelayCrashFault
from bothends.demo.lost_acks import DemoCrashBeforeAckFault
from bothends.demo.processes import DemoProcess, DemoProcessGroup
from bothends.demo.proxies import ProxyProcessController
from bothends.demo.report import DemoProgressDisplay
from bothends.errors import BothendsError
from bothends.message import RecordPosition

Kind = Literal["none", "crash", "acks", "outage", "all", "loss"]
KINDS: tuple[Kind, ...] = get_args(Kind)
FaultAction = Literal["kill", "rewind", "forget", "broker outage", "database outage"]

KILLS_MIN = 5
INVOICES_PER_KILL = 400
REWIND_MAX = 500
LOST_SINGLES, LOST_RUN = 3, 10
_FIRST, _LAST = 0.03, 0.93
CUT_S = 4.0
HOLD_S = 6.5
"""Seconds for which a lock is held: longer than the busy timeout of 5 s."""
PATIENCE_S = 30.0
"""Seconds to wait for the consumer group to be empty, which it must be before its position can be moved. Kafka notices a dead
member after 6 s."""
_AGAIN_S = 0.25


class DemoPlannedFault(NamedTuple):
    """One planned fault. ``at`` is a progress from 0 to 1, ``target`` a process, consumer or server, and ``size`` the
    number of records by which a position is moved back."""

    at: float
    action: FaultAction
    target: str = ""
    size: int = 0


def plan_faults(
    kind: Kind, seed: int, invoices: int, processes: Sequence[str], consumers: Sequence[str]
) -> list[DemoPlannedFault]:
    """Returns the faults of a run, in order of progress. The same seed gives the same plan.

    ``processes`` are relays and workers, ``consumers`` are those whose stored positions can be moved.
    """
    rng = random.Random(seed)
    faults: list[DemoPlannedFault] = []
    if kind in ("crash", "all"):
        kills = max(KILLS_MIN, invoices // INVOICES_PER_KILL)
        # Each process in turn, shuffled, so that even a short run kills both relays and workers.
        turns = [rng.sample(list(processes), len(processes)) for _ in range(kills // len(processes) + 1)]
        targets = [name for turn in turns for name in turn][:kills]
        faults += [DemoPlannedFault(_moment(rng), "kill", name) for name in targets]
    if kind in ("acks", "all"):
        faults += [DemoPlannedFault(_moment(rng), "rewind", name, rng.randint(1, REWIND_MAX)) for name in consumers]
        # Early for orders, since their outbox is only busy while orders are placed; that of payments is busy until the end.
        faults += [DemoPlannedFault(0.0, "forget", "orders"), DemoPlannedFault(_moment(rng) * 0.7, "forget", "payments")]
    if kind in ("outage", "all"):
        faults.append(DemoPlannedFault(rng.uniform(0.15, 0.45), "broker outage"))
        faults.append(DemoPlannedFault(rng.uniform(0.5, 0.8), "database outage"))
    return sorted(faults, key=lambda fault: fault.at)


def lost_positions(seed: int, invoices: int) -> list[int]:
    """Returns the positions of the orders whose events ``--faults loss`` drops: the first, a few isolated ones, a consecutive
    range, and the last."""
    rng = random.Random(seed)
    singles = [int(_moment(rng) * invoices) for _ in range(LOST_SINGLES)]
    begin = int(_moment(rng) * invoices)
    return sorted({0, *singles, *range(begin, min(invoices, begin + LOST_RUN)), invoices - 1})


def _moment(rng: random.Random) -> float:
    return rng.uniform(_FIRST, _LAST)


class DemoFaultInjector:
    """Injects the planned faults into a demo run. ``tick(progress)`` applies the faults that are due. ``idle`` is true once
    every fault has been applied or abandoned."""

    def __init__(
        self,
        faults: Sequence[DemoPlannedFault],
        deployment: DemoDeployment,
        fleet: DemoProcessGroup,
        proxies: ProxyProcessController | None,
        environ: Mapping[str, str],
        report: DemoProgressDisplay,
        rng: random.Random,
    ) -> None:
        self._faults = list(faults)
        self._deployment = deployment
        self._fleet = fleet
        self._proxies = proxies
        self._environ = environ
        self._report = report
        self._rng = rng
        self._outage: tuple[str, Outage] | None = None
        self._forgetting: DemoRelayCrashFault | None = None
        self._rewinding: DemoPositionRewindFault | None = None
        self._unsettling: list[DemoCrashBeforeAckFault] = []
        self._given_up: list[str] = []
        self.kills = self.acks_lost = self.outages = self.done = 0

    @property
    def idle(self) -> bool:
        return not (self._faults or self._outage or self._forgetting or self._rewinding or self._unsettling)

    def not_done(self) -> list[str]:
        """Describes the planned faults that could not be applied."""
        return [f"not applied: {what}" for what in self._given_up]

    def close(self) -> None:
        if self._outage is not None:
            self._outage[1].end()
            self._outage = None
        if self._forgetting is not None:
            self._forgetting.close(go_on=False)
            self._forgetting = None
        for fault in self._unsettling:
            fault.close()

    def tick(self, progress: float) -> None:
        self._tend_outage()
        self._tend_forgetting(progress)
        self._tend_rewinding(progress)
        later = []
        for fault in self._faults:
            if self._is_due(fault, progress) and self._apply(fault, progress):
                self.done += 1
            else:
                later.append(fault)
        self._faults = later

    def _is_due(self, fault: DemoPlannedFault, progress: float) -> bool:
        """Returns whether the run has progressed far enough for ``fault``. A queue has no position to rewind, so its
        acknowledgements are dropped early in the run, while messages are still arriving."""
        return fault.at * (0.3 if self._drops_queue_acks(fault) else 1.0) <= progress

    def _drops_queue_acks(self, fault: DemoPlannedFault) -> bool:
        return fault.action == "rewind" and not self._deployment.broker.features.positions

    def _apply(self, fault: DemoPlannedFault, progress: float) -> bool:
        """Begins a fault. Returns False if it must be tried again later."""
        if fault.action == "kill":
            return self._kill(fault, progress)
        if self._drops_queue_acks(fault):
            return self._begin_rewinding(fault)
        if self._outage is not None or self._forgetting is not None or self._rewinding is not None:
            return False  # one outage at a time; kills go on meanwhile
        if fault.action == "rewind":
            return self._begin_rewinding(fault)
        if fault.action == "forget":
            return self._begin_forgetting(fault)
        return self._begin_outage(fault, progress)

    def _kill(self, fault: DemoPlannedFault, progress: float) -> bool:
        killed = self._fleet.processes[fault.target].kill(self._rng)
        if killed is None:  # the process is just being restarted
            return False
        self.kills += 1
        self._report.note(f"{progress:4.0%}  SIGKILL {killed.name} ({killed.what}, pid {killed.pid})")
        return True

    def _begin_rewinding(self, fault: DemoPlannedFault) -> bool:
        """Starts making a consumer lose acknowledgements. Returns False, to be tried again later, if its workers are
        stopped."""
        workers = self._fleet.processes[f"work-{fault.target.partition('.')[0]}"]
        if not workers.wanted:
            return False
        if self._drops_queue_acks(fault):
            self._unsettling.append(DemoCrashBeforeAckFault(self._deployment, fault.target, workers, self._environ))
        else:
            self._rewinding = DemoPositionRewindFault(self._deployment, fault.target, fault.size, workers)
        return True

    def _tend_rewinding(self, progress: float) -> None:
        for fault in [fault for fault in self._unsettling if fault.ended()]:
            self._unsettling.remove(fault)
            self._count_lost(fault, progress)
        if self._rewinding is not None and self._rewinding.ended():
            finished, self._rewinding = self._rewinding, None
            self._count_lost(finished, progress)

    def _count_lost(self, finished: DemoPositionRewindFault | DemoCrashBeforeAckFault, progress: float) -> None:
        if finished.forgotten:
            self.acks_lost += 1
            self._report.note(f"{progress:4.0%}  {finished.how}")
        else:
            self._give_up(finished.how)

    def _begin_forgetting(self, fault: DemoPlannedFault) -> bool:
        """Stops the relays, and starts one that dies after the broker's confirmation and before it stores its cursor."""
        relays = [process for name, process in self._fleet.processes.items() if name.startswith("relay")]
        self._forgetting = DemoRelayCrashFault(fault.target, relays, self._environ, self._deployment.folder)
        return True

    def _tend_forgetting(self, progress: float) -> None:
        if self._forgetting is None or not self._forgetting.ended():
            return
        records, self._forgetting = self._forgetting.close(), None
        if records:
            self.acks_lost += 1
            self._report.note(f"{progress:4.0%}  a relay died before recording that {records} events were confirmed")
        else:
            self._give_up("a relay crash after the broker's confirmation: there was nothing to publish")

    def _begin_outage(self, fault: DemoPlannedFault, progress: float) -> bool:
        what = fault.action.removesuffix(" outage")
        if files := self._deployment.lock_files(what):
            self._outage = what, DemoSqliteLockFault(files)
        elif self._proxies is not None and what in self._proxies.addresses:
            self._outage = what, DemoProxyOutage(self._proxies, what)
        else:
            return self._give_up(f"the {what} outage: the URL does not contain exactly one host and port")
        self._report.note(f"{progress:4.0%}  the {what} is unavailable")
        return True

    def _tend_outage(self) -> None:
        if self._outage is None or not self._outage[1].ended():
            return
        (what, outage), self._outage = self._outage, None
        if outage.happened:
            self.outages += 1
            self._report.note(f"      the {what} is back")
        else:
            self._give_up(f"the {what} outage: the lock could not be acquired")

    def _give_up(self, what: str) -> bool:
        self._given_up.append(what)
        return True


class DemoProxyOutage:
    """A simulated outage of a server, made by cutting its proxy. Once the time is up, a call of ``ended`` lets clients connect
    again."""

    def __init__(self, proxies: ProxyProcessController, name: str, seconds: float = CUT_S) -> None:
        self._proxies = proxies
        self._name = name
        self._until: float | None = time.monotonic() + seconds
        proxies.cut(name)

    def ended(self) -> bool:
        if self._until is not None and time.monotonic() >= self._until:
            self.end()
        return self._until is None

    def end(self) -> None:
        if self._until is not None:
            self._until = None
            self._proxies.restore(self._name)

    @property
    def happened(self) -> bool:
        return True


class DemoSqliteLockFault:
    """A simulated outage of SQLite files, made by holding their write locks from another process. ``happened`` is true if each
    lock was held for the full time."""

    def __init__(self, files: Sequence[Path], seconds: float | None = None) -> None:
        seconds = HOLD_S if seconds is None else seconds
        command = [sys.executable, "-m", "bothends.demo.lockholder", str(seconds), *map(str, files)]
        self._process = subprocess.Popen(command, stdout=subprocess.DEVNULL)

    def ended(self) -> bool:
        return self._process.poll() is not None

    def end(self) -> None:
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()

    @property
    def happened(self) -> bool:
        return self._process.returncode == 0


Outage = DemoProxyOutage | DemoSqliteLockFault


class DemoPositionRewindFault:
    """A demo fault that makes a consumer lose acknowledgements, by stopping its workers and moving its position back.

    Call ``ended()`` until it returns True; each call does the next step. Then ``forgotten`` is the number of lost
    acknowledgements, and ``how`` describes the result.

    It works in small steps, so that the rest of the run, including other faults, goes on meanwhile.
    """

    def __init__(self, deployment: DemoDeployment, consumer: str, size: int, workers: DemoProcess) -> None:
        self._deployment = deployment
        self._consumer = consumer
        self._size = size
        self._workers = workers
        self._until = math.inf
        self._again_at = 0.0
        self.forgotten = 0
        self.how = ""
        workers.begin_stop()

    def ended(self) -> bool:
        now = time.monotonic()
        if not self._workers.has_stopped() or now < self._again_at:
            return False
        self._until = min(self._until, now + PATIENCE_S)
        try:
            self._rewind()
        except BothendsError as error:
            if now < self._until:
                self._again_at = now + _AGAIN_S
                return False
            self.how = f"{self._consumer} could not simulate lost acknowledgements: {error}"
        self._workers.start()
        return True

    def _rewind(self) -> None:
        deployment = self._deployment
        consumer = self._consumer
        broker = deployment.broker_of(consumer)
        group = deployment.groups[consumer]
        topic = deployment.topics[names.CONSUMERS[consumer]]
        lag = max(broker.lag(group, [topic]), key=lambda lag: lag.position - lag.low)
        to = lag.back(lag.position, self._size)
        if lag.position <= to:
            self.how = f"{consumer} had no acknowledgements to lose"
            return
        broker.set_position(group, RecordPosition(topic, lag.partition, to))
        self.forgotten = lag._replace(position=to).unread - lag.unread
        self.how = f"{consumer} lost {self.forgotten} acknowledgements (partition {lag.partition}: {lag.position} -> {to})"
