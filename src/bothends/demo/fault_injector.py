"""Applies the planned faults during a run, and counts those that really happened."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from bothends.demo.deployment import DemoDeployment
from bothends.demo.faults import PlannedFault
from bothends.demo.forgetful import RelayCrashFault
from bothends.demo.lost_acks import LostQueueAckFault
from bothends.demo.outages import Outage, SimulatedNetworkOutage, SqliteLockOutage
from bothends.demo.position_rewind import PositionRewindFault
from bothends.demo.processes import DemoProcessGroup
from bothends.demo.proxies import ProxyProcessController
from bothends.demo.report import DemoProgressDisplay


class DemoFaultInjector:
    """Injects the planned faults into a demo run. ``tick(progress)`` applies the faults that are due. ``idle`` is true once
    every fault has been applied or abandoned."""

    def __init__(
        self,
        faults: Sequence[PlannedFault],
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
        self._forgetting: RelayCrashFault | None = None
        self._rewinding: PositionRewindFault | None = None
        self._unsettling: list[LostQueueAckFault] = []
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

    def _is_due(self, fault: PlannedFault, progress: float) -> bool:
        """Returns whether the run has progressed far enough for ``fault``. A queue has no position to rewind, so its
        acknowledgements are dropped early in the run, while messages are still arriving."""
        return fault.at * (0.3 if self._drops_queue_acks(fault) else 1.0) <= progress

    def _drops_queue_acks(self, fault: PlannedFault) -> bool:
        return fault.action == "rewind" and not self._deployment.broker.features.positions

    def _apply(self, fault: PlannedFault, progress: float) -> bool:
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

    def _kill(self, fault: PlannedFault, progress: float) -> bool:
        killed = self._fleet.processes[fault.target].kill(self._rng)
        if killed is None:  # the process is just being restarted
            return False
        self.kills += 1
        self._report.note(f"{progress:4.0%}  SIGKILL {killed.name} ({killed.what}, pid {killed.pid})")
        return True

    def _begin_rewinding(self, fault: PlannedFault) -> bool:
        """Starts making a consumer lose acknowledgements. Returns False, to be tried again later, if its workers are
        stopped."""
        workers = self._fleet.processes[f"work-{fault.target.partition('.')[0]}"]
        if not workers.wanted:
            return False
        if self._drops_queue_acks(fault):
            self._unsettling.append(LostQueueAckFault(self._deployment, fault.target, workers, self._environ))
        else:
            self._rewinding = PositionRewindFault(self._deployment, fault.target, fault.size, workers)
        return True

    def _tend_rewinding(self, progress: float) -> None:
        for fault in [fault for fault in self._unsettling if fault.ended()]:
            self._unsettling.remove(fault)
            self._count_lost(fault, progress)
        if self._rewinding is not None and self._rewinding.ended():
            finished, self._rewinding = self._rewinding, None
            self._count_lost(finished, progress)

    def _count_lost(self, finished: PositionRewindFault | LostQueueAckFault, progress: float) -> None:
        if finished.forgotten:
            self.acks_lost += 1
            self._report.note(f"{progress:4.0%}  {finished.how}")
        else:
            self._give_up(finished.how)

    def _begin_forgetting(self, fault: PlannedFault) -> bool:
        """Stops the relays, and starts one that dies after the broker's confirmation and before it stores its cursor."""
        relays = [process for name, process in self._fleet.processes.items() if name.startswith("relay")]
        self._forgetting = RelayCrashFault(fault.target, relays, self._environ, self._deployment.folder)
        return True

    def _tend_forgetting(self, progress: float) -> None:
        if self._forgetting is None or not self._forgetting.ended():
            return
        records, self._forgetting = self._forgetting.close(), None
        if records:
            self.acks_lost += 1
            self._report.note(f"{progress:4.0%}  a relay died knowing that {records} events were confirmed")
        else:
            self._give_up("a relay that dies with a confirmation: there was nothing to publish")

    def _begin_outage(self, fault: PlannedFault, progress: float) -> bool:
        what = fault.action.removesuffix(" outage")
        if files := self._deployment.lock_files(what):
            self._outage = what, SqliteLockOutage(files)
        elif self._proxies is not None and what in self._proxies.addresses:
            self._outage = what, SimulatedNetworkOutage(self._proxies, what)
        else:
            return self._give_up(f"the outage of the {what}: the URL names no single host and port")
        self._report.note(f"{progress:4.0%}  the {what} is away")
        return True

    def _tend_outage(self) -> None:
        if self._outage is None or not self._outage[1].ended():
            return
        (what, outage), self._outage = self._outage, None
        if outage.happened:
            self.outages += 1
            self._report.note(f"      the {what} is back")
        else:
            self._give_up(f"the outage of the {what}: its lock could not be had")

    def _give_up(self, what: str) -> bool:
        self._given_up.append(what)
        return True
