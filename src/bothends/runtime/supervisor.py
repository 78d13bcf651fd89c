"""The parent process of ``relay``, ``work`` and ``run``. It starts children as fresh interpreters, restarts those that die,
kills those that no longer respond, and stops all within a time limit. As process 1 it also reaps orphans.
The programs that a child has started are killed when it ends, unless it was stopped or replaced after all its handlers
had finished.

It is one loop over sockets, and knows nothing about events. ``child_link.py`` says what the sockets carry. A child that is
silent because a handler holds the GIL is left alone, and ``lease_renewer.py`` renews its leases meanwhile.

A child that has reached a limit (``replacement.py``) gets a successor, and finishes its runs beside it. The successor may
retire only when that child has ended, so an assignment has two processes at most.
"""

from __future__ import annotations

import contextlib
import selectors
import signal
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from bothends.base.system.deadline import QUIET_S, SharedDeadlineMemory
from bothends.base.system.processes import children, is_stopped, reap_orphans
from bothends.core.backoff import Backoff
from bothends.core.stop_times import STOP_TIMEOUT_S, whole_stop_s
from bothends.runtime.child_link import (
    DONE,
    MAY_RETIRE,
    MISCONFIGURED,
    RETIRES,
    UNFINISHED,
    ChildStatusReport,
    SpareProcess,
    spawn,
    split,
)
from bothends.runtime.lease_renewer import ChildProcessLeaseRenewer, WorkerLeaseLocation
from bothends.runtime.programs import StartedPrograms
from bothends.telemetry import logs
from bothends.telemetry.metrics import MetricsAccumulator, text

BEAT_S = 0.5
SILENCE_S = 5.0
"""Seconds without a heartbeat after which a child counts as frozen and is killed. Time in which it computes does not count."""
START_S = 30.0
"""Seconds within which a child must send its first heartbeat. Starting an interpreter on a busy machine takes long."""
UNREADY_S = 30.0
"""Seconds after which a child that lives and is not ready is reported, and between two such reports."""
_START_AGAIN = Backoff(0.25, 4.0)
SHORT_LIFE_S = 2.0
"""A child that dies within this many seconds after it was ready, or before, is restarted with backoff; others at once."""
SPARE_AFTER_S, SPARE_AFTER_CAP_S = 0.5, 60.0
"""Seconds since the last start of any process after which a spare is started; doubled each time that a spare dies by itself."""
IMPATIENT_S = 0.5
"""A second signal within this many seconds is ignored as a repetition. A later one kills the children at once."""
EXIT_WRONG_USE = 2
_TICK_S = 0.1
_HEARD_MAX = 512 * 1024
"""More than a socket holds, so that one read gets the last report of a child that has ended."""
_ENDING_MAX_S = 60.0
"""Longest time in seconds that a replaced child may take to exit after its last run, even if the stop timeout is longer."""
_log = logs.get("supervisor")


@dataclass(frozen=True, slots=True)
class ChildProcessAssignment:
    """The work that the supervisor gives to one child process: ``module`` is run with ``-m``, and gets ``payload`` as a JSON
    line on its socket."""

    name: str
    payload: Mapping[str, object]
    module: str = "bothends.runtime.child"


@dataclass(eq=False, slots=True)
class _SupervisedProcess:
    """The supervisor's record of one child process. It is reused when the process is restarted."""

    assignment: ChildProcessAssignment
    process: subprocess.Popen[bytes] | None = None
    programs: StartedPrograms | None = None
    leaves_unfinished: bool = False
    """Whether the process has reported that it ends while handlers are unfinished."""
    is_misconfigured: bool = False
    """Whether the process has reported that it ends because of a wrong configuration."""
    link: socket.socket | None = None
    heard_at: float = 0.0
    ready_at: float | None = None
    started_at: float = 0.0
    complained_at: float = 0.0
    has_beaten: bool = False
    short_lives: int = 0
    start_at: float = 0.0
    finished: bool = False
    unread: bytes = b""
    report: ChildStatusReport = field(default_factory=ChildStatusReport)
    page: SharedDeadlineMemory | None = None
    stand_in: ChildProcessLeaseRenewer | None = None
    computed_at: float = 0.0
    """When the child was last found silent while a handler was within its deadline."""
    computes: bool = False
    """Whether ``child_computes`` has been logged since the child's last heartbeat."""
    handover: Mapping[str, object] | None = None
    """The state handed over by the child's predecessor, to be sent at its next start."""
    excused_until: float = 0.0
    """Until this time, the child's start-up does not fail ``/readyz``, since it replaces a child that was ready."""
    may_retire: bool = False
    """Whether the child has been told that it may retire."""
    has_successor: bool = False
    done_at: float | None = None
    """When the child finished its last run, after it got a successor."""

    def kill(self) -> None:
        """Kills the process, if it still runs, and the programs that it has started."""
        if self.programs is not None:
            self.programs.kill()
        if self.process is not None:
            self.process.kill()

    def remember_programs(self) -> None:
        if self.programs is not None:
            self.programs.remember()

    def unready(self, now: float) -> Sequence[str]:
        if self.has_successor:
            return ()
        return [problem for problem in self.report.unready if now >= self.excused_until or not problem.endswith("starting")]


class Supervisor:
    """Runs one child process for each assignment, until a signal arrives or all have ended.

    ``run()`` returns the exit status: 0 after a stop in time; 1 if a child had to be killed; 2 if a child found the
    configuration wrong. ``early`` are spare processes that already run, for the first children; they are taken out of the list.
    ``spares`` is the number of spare processes to keep, which replace children that die.
    """

    def __init__(
        self,
        assignments: Sequence[ChildProcessAssignment],
        *,
        stop_timeout_s: float = STOP_TIMEOUT_S,
        silence_s: float = SILENCE_S,
        early: list[SpareProcess] | None = None,
        spares: int = 0,
    ) -> None:
        if not assignments:
            raise ValueError("a supervisor without a task has nothing to do")
        self._children = [_SupervisedProcess(assignment) for assignment in assignments]
        self._stop_timeout_s = stop_timeout_s
        self._silence_s = silence_s
        self._selector = selectors.DefaultSelector()
        self._signals = 0
        self._signalled_at = -IMPATIENT_S
        self._stop_by: float | None = None
        self._killed = 0
        self._wrong_use = False
        self._was_running = False
        self._standing_by = [] if early is None else early
        self._spares = spares
        self._spare_after_s = SPARE_AFTER_S
        self._started_at = 0.0
        self._turned_at = time.monotonic()
        self._tally = MetricsAccumulator()
        """What all children have counted, including those that have died."""
        self._tally.add((("process_restarts_total", assignment.name), [0]) for assignment in assignments)

    def metrics(self) -> str:
        """Returns the metrics of all child processes in Prometheus' text format. Any thread may call this, as well as ``dead``
        and ``unready``."""
        return text({**self._tally.read(), ("process_live",): [not self.dead()], ("process_ready",): [not self.unready()]})

    def dead(self) -> list[str]:
        """Returns the reasons why ``/livez`` must fail: problems that only a restart from outside can fix."""
        if time.monotonic() - self._turned_at > START_S:
            return ["the supervisor is stuck"]
        return [f"{child.assignment.name}: {problem}" for child in self._children for problem in child.report.dead]

    def unready(self) -> list[str]:
        """Returns the reasons why ``/readyz`` must fail: everything that keeps a child process from working."""
        if self._signals:
            return ["stopping"]
        now = time.monotonic()
        return self.dead() + [
            f"{child.assignment.name}: {problem}" for child in self._children for problem in child.unready(now)
        ]

    def run(self) -> int:
        before = {s: signal.signal(s, self._signalled) for s in (signal.SIGTERM, signal.SIGINT)}
        while len(self._standing_by) > len(self._children):
            self._standing_by.pop(0).drop()
        try:
            return self._loop()
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)
            for child in self._children:
                self._kill(child)
            self._drop_spares()
            self._selector.close()

    def _loop(self) -> int:
        last = time.monotonic()
        earlier = children() - {spare.process.pid for spare in self._standing_by}
        while True:
            for key, _ in self._selector.select(_TICK_S):
                self._receive_from(key.data)
            now = self._turned_at = time.monotonic()
            # After this process itself was frozen, missing heartbeats say nothing about the children.
            excused, last = now - last > self._silence_s / 2, now
            for child in self._children:
                self._check_child(child, now, excused)
            self._allow_replacements()
            self._announce()
            started = [child.process for child in self._children if child.process]
            started += [spare.process for spare in self._standing_by]
            reap_orphans(started, earlier)
            self._keep_spares(now)
            if self._signals and self._stop_by is None:
                self._begin_stop(now)
            if self._stop_by is not None and (self._signals > 1 or now > self._stop_by):
                self._end_stop()
            if all(child.finished for child in self._children):
                return self._status()

    def _signalled(self, *_: object) -> None:
        # `timeout` and some process managers signal the process and then its group: these two signals mean one stop.
        now = time.monotonic()
        if now - self._signalled_at > IMPATIENT_S:
            self._signalled_at = now
            self._signals += 1

    def _check_child(self, child: _SupervisedProcess, now: float, excused: bool) -> None:
        if child.finished:
            return
        if child.process is None:
            if self._stop_by is not None:
                child.finished = True
            elif now >= child.start_at:
                self._start(child, now)
            return
        code = child.process.poll()
        if code is not None:
            self._receive_from(child)
            self._ended(child, code, now)
        elif excused:
            child.heard_at = now
        elif child.done_at is not None and now - child.done_at > whole_stop_s(min(self._stop_timeout_s, _ENDING_MAX_S)):
            _log.warning(
                "child_killed",
                child=child.assignment.name,
                child_pid=child.process.pid,
                effect="the process was replaced and had finished its handler calls, but did not exit",
                do="look for a thread or a lifespan of the application that does not end",
            )
            self._kill(child)
            self._forget(child)
        elif self._computes(child, child.process.pid, now):
            return
        elif now - max(child.heard_at, child.computed_at) > (self._silence_s if child.has_beaten else START_S):
            _log.error(
                "child_silent",
                child=child.assignment.name,
                child_pid=child.process.pid,
                silent_s=round(now - child.heard_at, 1),
                effect="the process is killed and restarted",
            )
            child.kill()
            child.heard_at = now
        elif child.ready_at is None and self._stop_by is None and now - child.complained_at > UNREADY_S:
            child.complained_at = now
            _log.warning(
                "child_not_ready",
                child=child.assignment.name,
                child_pid=child.process.pid,
                waited_s=round(now - child.started_at),
                effect="the process has not started some or all of its work",
                do="if no outage is logged, look for an import of the application that blocks",
            )

    def _computes(self, child: _SupervisedProcess, pid: int, now: float) -> bool:
        """Returns whether the child is silent because a handler holds the GIL within its deadline. For as long as that is so,
        the supervisor renews the child's leases."""
        page = child.page
        silent_s = now - child.heard_at
        computes = page is not None and silent_s > QUIET_S and page.covers(now) and not is_stopped(pid)
        if child.stand_in is not None:
            child.stand_in.renew(computes)
        if page is not None and computes:
            page.vouch(now)
            child.computed_at = now
            if silent_s > self._silence_s and not child.computes:
                child.computes = True
                _log.info(
                    "child_computes",
                    child=child.assignment.name,
                    child_pid=pid,
                    effect="a handler holds the GIL, so nothing else runs in this process until it returns",
                )
        return computes

    def _start(self, child: _SupervisedProcess, now: float) -> None:
        self._started_at = now
        try:
            started = self._stand_by() or spawn(child.assignment.module)
        except OSError as error:  # out of memory or process ids: tried again, as after a death
            self._again(child, now, f"cannot be started: {error}")
            return
        child.process = started.process
        child.programs = StartedPrograms(started.process)
        child.leaves_unfinished = False
        child.link = started.link
        child.page = started.page
        child.heard_at = now
        child.ready_at = None
        child.has_beaten = False
        child.started_at = child.complained_at = now
        started.give({**child.assignment.payload, "replaces": True, "handover": child.handover})
        child.handover = None
        child.may_retire = False
        self._selector.register(started.link, selectors.EVENT_READ, child)

    def _stand_by(self) -> SpareProcess | None:
        """Returns a spare process that is alive, or None."""
        while self._standing_by:
            spare = self._standing_by.pop()
            if spare.is_alive():
                self._spare_after_s = SPARE_AFTER_S
                return spare
            spare.drop()
        return None

    def _keep_spares(self, now: float) -> None:
        if not self._spares or not self._was_running or self._stop_by is not None:
            return
        if dead := [spare for spare in self._standing_by if not spare.is_alive()]:
            self._standing_by = [spare for spare in self._standing_by if spare not in dead]
            for spare in dead:
                spare.drop()
            self._spare_after_s = min(2 * self._spare_after_s, SPARE_AFTER_CAP_S)
        if len(self._standing_by) >= self._spares or now - self._started_at < self._spare_after_s:
            return
        self._add_spare(now)

    def _add_spare(self, now: float) -> None:
        self._started_at = now
        assignment = self._children[-1].assignment  # all assignments have the same application
        with contextlib.suppress(OSError):  # out of memory: go on without a spare
            spare = spawn(assignment.module)
            spare.prepare(assignment.payload)
            self._standing_by.insert(0, spare)  # the oldest is taken first

    def _drop_spares(self) -> None:
        while self._standing_by:
            self._standing_by.pop().drop()

    def _receive_from(self, child: _SupervisedProcess) -> None:
        if child.link is None:
            return
        try:
            heard = child.link.recv(_HEARD_MAX)
        except BlockingIOError:
            return
        except OSError:
            heard = b""
        if not heard:
            self._hang_up(child)
            if child.process is not None:
                with contextlib.suppress(subprocess.TimeoutExpired):  # a dying process first closes its socket
                    child.process.wait(_TICK_S)
            return
        child.heard_at = time.monotonic()
        child.has_beaten = True
        child.computes = False
        signs, reports, child.unread = split(child.unread + heard)
        if b"r" in signs and child.ready_at is None:
            child.ready_at = child.heard_at
        child.leaves_unfinished |= UNFINISHED in signs
        child.is_misconfigured |= MISCONFIGURED in signs
        if RETIRES in signs or UNFINISHED in signs:
            child.remember_programs()
        if RETIRES in signs and not self._standing_by and self._stop_by is None:
            self._add_spare(child.heard_at)  # it imports the application while the child leaves its groups
        if DONE in signs:
            child.done_at = child.heard_at
        for report in reports:
            if report.handover is not None:
                self._add_successor(child, report.handover)
                continue
            child.report = report
            if report.leased and child.stand_in is None:
                databases = [WorkerLeaseLocation(*database) for database in report.leased]
                child.stand_in = ChildProcessLeaseRenewer(child.assignment.name, databases)
            self._tally.add((tuple(series), numbers) for series, numbers in report.counted)

    def _add_successor(self, child: _SupervisedProcess, handover: Mapping[str, object]) -> None:
        excused_until = 0.0 if child.ready_at is None else child.heard_at + UNREADY_S
        # A new list, since other threads read the old one.
        self._children = [*self._children, _SupervisedProcess(child.assignment, handover=handover, excused_until=excused_until)]
        child.has_successor = True

    def _allow_replacements(self) -> None:
        draining = {child.assignment.name for child in self._children if child.has_successor}
        for child in self._children:
            if child.link is not None and not child.may_retire and child.assignment.name not in draining:
                child.may_retire = True
                with contextlib.suppress(OSError):  # it has died, as its exit status will show
                    child.link.send(MAY_RETIRE)

    def _forget(self, child: _SupervisedProcess) -> None:
        self._children = [other for other in self._children if other is not child]

    def _hang_up(self, child: _SupervisedProcess) -> None:
        if child.stand_in is not None:
            child.stand_in.end()
        child.page = child.stand_in = None
        if child.link is not None:
            self._selector.unregister(child.link)
            child.link.close()
            child.link = None

    def _ended(self, child: _SupervisedProcess, code: int, now: float) -> None:
        self._hang_up(child)
        pid = child.process.pid if child.process else 0
        # The child's messages will run again, and must not overlap with the programs of their earlier runs.
        was_expected = self._stop_by is not None or child.has_successor
        if not was_expected or code != 0 or child.leaves_unfinished:
            child.kill()
        child.programs = None
        child.process, child.unread, child.report = None, b"", ChildStatusReport(unready=["not running"])
        if self._stop_by is not None:
            child.finished = True
            self._killed += code == -signal.SIGKILL
            return
        how = f"signal {signal.Signals(-code).name}" if code < 0 else f"exit {code}"
        child.excused_until = 0.0
        if child.has_successor:
            self._forget(child)
            if code == 0 or child.is_misconfigured:  # it has logged the consumer that had stopped
                _log.info("child_replaced", child=child.assignment.name, child_pid=pid)
            else:
                self._died(child, pid, how)
            return
        if child.is_misconfigured:
            child.finished = True
            if not self._was_running:  # a wrong configuration stops all children at the first start; later, the others go on
                self._wrong_use = True
                self._signals = max(self._signals, 1)
            return
        lived_s = now - child.ready_at if child.ready_at is not None else 0.0
        child.short_lives = 0 if lived_s >= SHORT_LIFE_S else child.short_lives + 1
        self._again(child, now, how, pid)

    def _again(self, child: _SupervisedProcess, now: float, how: str, pid: int = 0) -> None:
        # Schedule the restart: at once after the first death, with a growing delay if the child keeps dying.
        over = child.short_lives - 1
        delay_s = 0.0 if over < 1 else _START_AGAIN.after(over)
        child.start_at = now + delay_s
        self._died(child, pid, how, delay_s)

    def _died(self, child: _SupervisedProcess, pid: int, how: str, delay_s: float | None = None) -> None:
        self._tally.add([(("process_restarts_total", child.assignment.name), [1])])
        _log.warning("child_died", child=child.assignment.name, child_pid=pid, how=how, delay_s=delay_s)

    def _announce(self) -> None:
        current = [child for child in self._children if not child.has_successor]
        if not self._was_running and all(child.ready_at is not None for child in current):
            self._was_running = True
            _log.info("running", children=len(current))

    def _begin_stop(self, now: float) -> None:
        self._stop_by = now + whole_stop_s(self._stop_timeout_s)
        if not self._wrong_use:
            _log.info("stopping", stop_timeout_s=self._stop_timeout_s)
        self._drop_spares()
        for child in self._children:
            if child.process is not None:
                child.remember_programs()
                with contextlib.suppress(ProcessLookupError):
                    child.process.terminate()

    def _end_stop(self) -> None:
        for child in self._children:
            if child.process is not None and child.process.poll() is None:
                _log.warning(
                    "child_killed",
                    child=child.assignment.name,
                    child_pid=child.process.pid,
                    effect="the process did not stop in time; its unfinished messages run again in another process",
                )
                self._kill(child)

    def _kill(self, child: _SupervisedProcess) -> None:
        if child.process is not None and child.process.poll() is None:
            child.kill()
            child.process.wait()
        self._hang_up(child)

    def _status(self) -> int:
        if self._wrong_use or self._stop_by is None:  # without a stop, each child has found its configuration wrong by itself
            return EXIT_WRONG_USE
        if self._killed:
            _log.warning("stopped", killed=self._killed)
            return 1
        _log.info("stopped")
        return 0
