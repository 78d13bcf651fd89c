"""Runs a service's handlers once undisturbed, then once for each possible fault, and compares the results."""

from __future__ import annotations

import importlib
from collections.abc import Awaitable, Callable, Iterator, Sequence, Set
from contextlib import ExitStack
from dataclasses import dataclass, field
from tempfile import TemporaryDirectory
from typing import Any, Literal

from bothends.errors import ConfigError
from bothends.explorer.databases import ExploredDatabase, own_url
from bothends.explorer.databases.saved_states import DEAD, Masks, masks_of, said_by
from bothends.explorer.findings.causes import Cause, Evidence, cause_of
from bothends.explorer.findings.judging import Verdict, is_reordered, judge
from bothends.explorer.findings.own_causes import REMEDIES, own_cause_of, without_faults
from bothends.explorer.findings.reports import Finding, Report
from bothends.explorer.findings.stories import Line, describe, story_of
from bothends.explorer.loops.code import OwnCode
from bothends.explorer.searching import Candidate, pairs, singles
from bothends.explorer.simulations import Ending, Simulation
from bothends.explorer.world.boundaries import Boundary, Fault, Kind, Plan
from bothends.explorer.world.frameworks import framework_of
from bothends.explorer.world.meetings import Handling, Meeting, kind_of_message, meetings
from bothends.service import Consumer, Service
from bothends.testing.asking import RefusingCaller, asking_through
from bothends.testing.guard import Action, Where

__all__ = ["BUDGET", "explore"]

BUDGET = 2_000
"""Default for the largest number of runs of one exploration."""
FINDINGS_MAX = 20
OPEN_MAX = 10
"""Largest number of files, connections or calls that a note lists."""
_REFUSED = {Action.CALL: Cause.REAL_CALL, Action.WRITE: Cause.REAL_WRITE, Action.LEFT: Cause.LEFT_RUNNING}
REPEAT_FROM = 20
"""Smallest budget with which the explorer also checks that the undisturbed run repeats exactly."""


def explore(
    service: Service | Sequence[Service], events: Sequence[object] = (), *,
    invariant: Callable[[Any], object] | None = None, depth: Literal[1, 2] = 1, budget: int = BUDGET, seed: int = 0,
    start: Callable[[Any], Sequence[object] | Awaitable[Sequence[object] | None] | None] | None = None,
    database: str | None = None, name: str | None = None,
    modules: Sequence[str] = (), calls: Callable[[Any], object] | None = None, loop: Callable[[], object] | None = None,
) -> Report:
    """Explores the handlers of ``service`` (or of several on one database) with ``events``, in this order of publication.

    ``start`` gets a session (a SQLAlchemy session if a service has a ``session_factory``, else the driver's connection) in
    a transaction. It creates the start state, and may return further events. Write an event as ``(service, event)`` to
    choose the outbox that it goes to; otherwise it goes to the first service that does not handle it itself, else to the
    first. ``invariant`` gets a session on the final state of each run; it reports a violation by returning False or raising
    AssertionError. Either function may be ``async def``. It then gets an ``AsyncSession``, but without a
    ``session_factory`` still the plain connection.

    ``calls`` is a function that no worker runs, such as a task or a route. It is called with each of ``events``, which can
    then be any values, and again if it raises an error. ``loop`` is a function that makes a ``Consumer`` of confluent-kafka and
    polls it. It reads declared events from their topics, and other values (bytes, text, JSON) from its first topic. Both may be
    ``async def``. Their connections to the service's database lead to a scratch database.

    ``depth=2`` also tries pairs of faults. ``budget`` is the largest number of runs (at least 3). ``modules`` names further
    modules of the user's code.

    The same ``seed`` gives the same runs. ``name`` heads the report.

    ``database`` is a URL. By default it is the services' own database if that is PostgreSQL, else SQLite in memory. A
    PostgreSQL database is not changed: the explorer creates a scratch database on its server, and drops it at the end.
    Connections that the user's code opens with psycopg lead there too. Use ``sqlite:///path`` for code that opens its own
    connections; the content of that file is overwritten.

    Raises ConfigError for services that cannot be explored, StoreUnavailable, and the errors of ``start``.
    """
    services = [service] if isinstance(service, Service) else list(service)
    for included in dict.fromkeys(module for one in services for module in one.include):
        importlib.import_module(included)
    own = OwnCode.of(calls, loop)
    if own is None and not any(c.handlers and c.schedule is None for one in services for c in one.consumers.values()):
        raise ConfigError(
            "explore() needs a service with a handler; are its modules named in include=? For other code, pass calls= or loop=")
    if depth not in (1, 2) or budget < 3:
        raise ConfigError(f"explore(depth={depth}, budget={budget}): the depth is 1 or 2, the budget at least 3 runs")

    def prepare(session: Any, opened: ExploredDatabase) -> None:
        more = simulation.call(start, session) if start is not None else None
        given = [*(more or ()), *events]
        opened.publish(session, services, given if own is None else own.take(given))

    url, framework = database or own_url(services), framework_of(services)
    if framework is not None and (database is not None or own is not None):
        raise ConfigError(
            "a Django project is explored on a scratch database beside its own: leave out database=, calls= and loop=")
    with ExitStack() as stack:
        if (own or framework) and url in (None, "sqlite://"):  # in memory, a reader would wait for a writer, unlike in a file
            url = f"sqlite:///{stack.enter_context(TemporaryDirectory(prefix='bothends-check-'))}/scratch.db"
        simulation = Simulation(services, prepare, invariant, url, seed, modules, own, framework)
        for one in services:
            stack.enter_context(one.outbox.kept())
            stack.enter_context(asking_through(one, RefusingCaller()))
        stack.enter_context(simulation.opened())
        return _Exploration(simulation, services, depth, budget, name or services[0].name).report()


@dataclass(slots=True)
class _Found:
    evidence: Evidence
    cause: Cause
    runs: int = 1

    @property
    def length(self) -> tuple[int, bool, int]:
        """Returns the rank of a finding: the shortest story is reported. Among single faults a crash comes first, since its
        story shows every step."""
        plan = self.evidence.plan
        return len(plan), not any(f.is_crash for f in plan.values()), len(self.evidence.ending.recording.boundaries)


@dataclass(slots=True)
class _Exploration:
    simulation: Simulation
    services: Sequence[Service]
    depth: int
    budget: int
    name: str
    runs: int = 0
    failed: int = 0
    complete: bool = True
    undisturbed: Ending = field(init=False)
    masks: Masks = field(init=False)
    later: dict[int, Ending] = field(default_factory=dict)
    """Results of runs in which one message came after all others, by the number of its delivery."""
    found: dict[tuple[Cause, str], _Found] = field(default_factory=dict)

    def report(self) -> Report:
        noise = self._run({}, noise=True)  # the first run also creates objects that exist once per process, such as a pool
        self.undisturbed = self._run({}, detailed=True)
        self.masks = masks_of(self.undisturbed.saved_state, noise.saved_state)
        notes = list(self._notes())
        findings = self._refused() or self._without_faults()
        if not findings:
            self._search()
            self._search_meetings()
            told = (self._finding(found) for found in list(self.found.values())[:FINDINGS_MAX])
            findings = [finding for finding in told if finding is not None]
            if len(findings) < len(self.found) and len(findings) < FINDINGS_MAX:
                notes.append("a difference that did not show again, from a fresh start, is left out")
            findings += self._refused()
        if unrelated := list(self.simulation.guard.unrelated)[:OPEN_MAX]:
            notes.append(f"refused in a library's thread that ran before the check began: {', '.join(unrelated)}. If a handler "
                         "gives that library work, put recorded(...) around a stand-in for it")
        return Report(
            self.name, len(self.undisturbed.recording.boundaries), self.runs, self.failed, tuple(findings), self.depth,
            self.simulation.seed, self.complete, tuple(notes),
        )

    def _run(self, plan: Plan, *, detailed: bool = False, noise: bool = False, afresh: bool = False) -> Ending:
        self.runs += 1
        return self.simulation.run(plan, detailed=detailed, noise=noise, afresh=afresh)

    def _consumers(self) -> dict[str, Consumer]:
        return {consumer.name: consumer for service in self.services for consumer in service.consumers.values()}

    def _lossy(self) -> Set[str]:
        return {name for name, consumer in self._consumers().items() if consumer.at_most_once}

    def _notes(self) -> Iterator[str]:
        if before := self.simulation.open_before:
            yield f"open before the check began, so what a handler does there may go unseen: {', '.join(before[:OPEN_MAX])}"
        for name in sorted(self._lossy()):
            yield f"{name} acknowledges first (at_most_once): it may lose messages, so it is not disturbed"
        for name in self.simulation.memory.lasting:
            yield f"{name} is a generator that had begun when it was imported: it goes on from run to run"
        if self.budget > REPEAT_FROM and not self._repeats():
            yield ("undisturbed, two runs with the same seed do not pass the same boundaries: something is decided outside "
                   "(threads, the network, a real clock), and stories may not repeat")
        for row in self.undisturbed.saved_state.rows.get(DEAD, ()):
            yield f"undisturbed, {row[1]} ends as a dead letter of {row[0]}: {row[2]}"

    def _repeats(self) -> bool:
        first, second = self.undisturbed.recording.boundaries, self._run({}).recording.boundaries
        return [(b.kind, b.text) for b in first] == [(b.kind, b.text) for b in second]

    # Actions outside of this process

    def _refused(self) -> list[Finding]:
        """Reports actions that would have left the process, or work that outlived its handler."""
        return [
            Finding(
                _REFUSED[one.action], one.consumer, (), one.where, (Line(one.consumer, one.text, one.where),), (),
                advice=one.advice,
            )
            for one in list(self.simulation.guard.attempts)[:FINDINGS_MAX]
        ]

    # The undisturbed run

    def _without_faults(self) -> list[Finding]:
        undisturbed = self.undisturbed
        recording = undisturbed.recording
        found: dict[tuple[Cause, str], Finding] = {}
        for (consumer, message), dead in recording.given_up.items():
            if not dead.refused:
                cause = Cause.ENDED_TRANSACTION if dead.reason == "transaction_ended" else Cause.FAILS
                lines = tuple(line for line in story_of(recording, {}) if line.actor == consumer)
                where = dead.where or _where(undisturbed, (), consumer)
                said = f"{message} is a dead letter of {consumer} ({dead.reason}): {dead.error}"
                found.setdefault((cause, consumer), Finding(cause, consumer, (), where, lines, (said,)))
        if found:
            return list(found.values())
        own = self.simulation.own
        if own is not None and (finding := without_faults(own, undisturbed)) is not None:
            return [finding]
        if undisturbed.runaway is not None or undisturbed.violation is not None:
            said = undisturbed.runaway or f"the invariant does not hold: {undisturbed.violation}"
            cause = Cause.NO_END if undisturbed.runaway else Cause.OTHER
            errors = [one.text for one in recording.occurrences if one.kind == "outcome" and ": " in one.text]
            return [Finding(cause, "", (), None, tuple(story_of(recording, {})), (said, *errors[-1:]))]
        if own is None and not any(one.kind == "ran" for one in recording.occurrences) and not recording.given_up:
            return [Finding(Cause.NOTHING_RAN, "", (), None, tuple(story_of(recording, {})), ("no message was handled",))]
        return []

    # The search

    def _search(self) -> None:
        lossy = self._lossy()
        singles_ = singles(self.undisturbed.recording.boundaries, lossy)
        sound: list[tuple[Candidate, Sequence[Boundary]]] = []
        for candidate in singles_:
            if self.runs >= self.budget:
                self.complete = False
                return
            ending = self._try({candidate.number: candidate.fault})
            if ending is not None and self.depth == 2:
                sound.append((candidate, ending.recording.boundaries))
        for first, boundaries in sound:
            for second in pairs(first, boundaries, lossy):
                if self.runs >= self.budget:
                    self.complete = False
                    return
                self._try({first.number: first.fault, second.number: second.fault})

    def _search_meetings(self) -> None:
        """Tries two messages at the same time: first in their order, then with each of them held back once, so that it
        comes later."""
        lossy = self._lossy()
        runs: list[tuple[Ending, Handling | None]] = [(self.undisturbed, None)]
        several = len({(b.consumer, kind_of_message(b.message)) for b in self.undisturbed.recording.boundaries
                       if b.kind is Kind.DELIVER}) > 1
        while runs:
            base, only = runs.pop(0)
            for meeting, after in meetings(base.recording, lossy, only):
                if self.runs + 1 >= self.budget:
                    self.complete = False
                    return
                self._try_meeting(base, meeting, after)
            if only is None and several:
                for b in base.recording.boundaries:
                    if b.kind is Kind.DELIVER and b.consumer not in lossy and self.runs < self.budget:
                        runs.append((self._run({b.number: Fault.REORDER}), Handling(b.consumer, b.message)))

    def _try_meeting(self, base: Ending, meeting: Meeting, after: Meeting) -> None:
        """Runs two messages at the same time. The result must equal that of one after the other, in either order."""
        ending = self._run(meeting)
        if ending.recording.is_moot or (verdict := self._judge_meeting(base, ending)).ok:
            return
        if self._judge_meeting(self._run(after), ending).ok:
            return
        self.failed += 1
        self._note(Evidence(meeting, base, ending, verdict, self.masks, self._consumers()))

    def _judge_meeting(self, reference: Ending, ending: Ending) -> Verdict:
        return judge(reference, ending, self.masks, {}, has_invariant=False)

    def _try(self, plan: Plan) -> Ending | None:
        """Does one disturbed run. Returns None if it did not end like the undisturbed one."""
        ending = self._run(plan)
        verdict = self._judge(ending, plan)
        if verdict.ok:
            return ending
        self.failed += 1
        evidence = self._evidence(plan, ending, verdict)
        if not self._is_known(evidence):
            self._note(evidence)
        return None

    def _note(self, evidence: Evidence) -> None:
        cause = own_cause_of(evidence) if evidence.consumer == evidence.own else cause_of(evidence)
        key = (cause, evidence.consumer)
        found = self.found.get(key)
        if found is None:
            self.found[key] = _Found(evidence, cause)
            return
        found.runs += 1
        fresh = _Found(evidence, cause, found.runs)
        if fresh.length < found.length:
            self.found[key] = fresh

    def _is_known(self, evidence: Evidence) -> bool:
        """Returns whether a fault of the relay only causes double effects of consumers for which that is already reported."""
        if evidence.struck is None or evidence.struck.consumer:
            return False
        repeated = {consumer for consumer, _ in evidence.repeated} or ({evidence.consumer} & {evidence.own})
        known = {consumer for _, consumer in self.found}
        for (_, consumer), found in self.found.items():
            found.runs += consumer in repeated
        return bool(repeated) and repeated <= known

    def _judge(self, ending: Ending, plan: Plan) -> Verdict:
        """Compares a run with the undisturbed one.

        Messages of different keys may come in any order, and every order is right, even if the first one gets the last
        piece in stock. But the last message must not overwrite the effects of others. So a run in which one message came
        later is compared with an undisturbed run in which only that happened.
        """
        verdict = judge(self.undisturbed, ending, self.masks, plan, has_invariant=self.simulation.invariant is not None)
        struck = ending.recording.applied[0] if ending.recording.applied else None
        if verdict.ok or struck is None or not is_reordered(self.undisturbed, ending):
            return verdict
        delivered = {b.message: b.number for b in self.undisturbed.recording.boundaries
                     if b.kind is Kind.DELIVER and b.consumer == struck.consumer}
        if struck.message not in delivered or len({kind_of_message(message) for message in delivered}) > 1:
            return verdict
        late = delivered[struck.message]
        if plan == {late: Fault.REORDER}:
            return verdict.overwritten_by(*said_by(self.undisturbed.saved_state, list(delivered), struck.message))
        if late not in self.later:
            self.later[late] = self._run({late: Fault.REORDER})
        return judge(self.later[late], ending, self.masks, {}, has_invariant=False)

    def _evidence(self, plan: Plan, ending: Ending, verdict: Verdict) -> Evidence:
        duplicate_fails = False
        late = [number for number, fault in plan.items() if fault is Fault.DELAYED_COPY]
        if late and len(plan) == 1:
            at_once: Plan = {late[0]: Fault.DUPLICATE}
            duplicate_fails = not self._judge(self._run(at_once), at_once).ok
        own = None if self.simulation.own is None else self.simulation.own.name
        return Evidence(plan, self.undisturbed, ending, verdict, self.masks, self._consumers(), duplicate_fails, own)

    # The findings

    def _finding(self, found: _Found) -> Finding | None:
        """Makes a finding. Returns None if the difference does not show again in a second run."""
        evidence = found.evidence
        ending = self._run(evidence.plan, detailed=True, afresh=True)
        if isinstance(evidence.plan, Meeting):
            if self._judge_meeting(evidence.undisturbed, ending).ok:
                return None
        elif self._judge(ending, evidence.plan).ok:
            return None
        faults = tuple((evidence.plan[b.number], b) for b in ending.recording.applied)
        lines = [line for difference in evidence.verdict.differences for line in describe(difference)]
        if evidence.verdict.violation:
            lines.append(f"the invariant does not hold: {evidence.verdict.violation}")
        if evidence.verdict.runaway:
            lines.append(evidence.verdict.runaway)
        stopped_at = ending.recording.raised_at if evidence.verdict.runaway else None
        return Finding(
            found.cause, evidence.consumer, faults, stopped_at or _where(ending, faults, evidence.consumer),
            tuple(story_of(ending.recording, evidence.plan)), tuple(lines), found.runs,
            REMEDIES.get(found.cause, "") if evidence.consumer == evidence.own else "",
        )


def _where(ending: Ending, faults: Sequence[tuple[Fault, Boundary]], consumer: str) -> Where | None:
    """Returns the user's line at the fault's boundary, else the consumer's last line before it, else the first after it."""
    struck = faults[0][1] if faults else None
    if struck is not None and struck.where is not None:
        return struck.where
    own = [b for b in ending.recording.boundaries if b.where is not None and b.consumer == consumer]
    before = [b for b in own if struck is None or b.number <= struck.number]
    chosen = before[-1:] or own[:1]
    return chosen[0].where if chosen else None

