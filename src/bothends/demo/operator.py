"""Simulates the operator of a demo run whose broker has lost events: watches the consumers, and repairs the loss using only CLI
commands.

It reads each consumer's progress in comparing the received manifests with its inbox, and which events it found missing.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass

from bothends.admin.status import consumer_status
from bothends.demo import names
from bothends.demo.deployment import DemoDeployment
from bothends.demo.processes import DemoProcessGroup
from bothends.demo.report import DemoProgressDisplay
from bothends.engine.repairs.audit import consumer_row
from bothends.stores.contract import AdminSteps
from bothends.stores.lost_events import kept_events, received_manifests
from bothends.stores.steps import Steps, run

PATIENCE_S = 240.0
"""Seconds without any progress after which the operator stops waiting: twice the time within which a loss must be reported."""
_LOOK_S, _TELL_S, _COMMAND_S = 0.5, 10.0, 900.0
_ROWS_MAX = 10_000


class DemoOperatorGaveUpError(Exception):
    """The demo's simulated operator gave up, because a wait made no progress or a command failed."""


class SimulatedDemoOperator:
    """Simulates an operator who watches the demo's consumers and repairs lost events with CLI commands.

    ``due`` is the number of effects that the run must end with. ``effects()`` returns how many exist so far.
    """

    def __init__(
        self,
        deployment: DemoDeployment,
        fleet: DemoProcessGroup,
        environ: Mapping[str, str],
        report: DemoProgressDisplay,
        due: int,
        effects: Callable[[], int],
    ) -> None:
        self._deployment = deployment
        self._fleet = fleet
        self._report = report
        self._due = due
        self._effects = effects
        self._environ = {**environ, "BOTHENDS_APP": names.APP}
        self.commands: list[str] = []
        """The commands that the operator has run to change something."""
        self.named: dict[str, set[str]] = {consumer: set() for consumer in names.CONSUMERS}
        """For each consumer, the ids of all events that it has reported as missing at any time."""
        self.named_manifests: dict[str, set[int]] = {consumer: set() for consumer in names.CONSUMERS}
        self.late: dict[str, set[str]] = {consumer: set() for consumer in names.CONSUMERS}
        self._states: dict[str, DemoLostEventFindings] = {}

    def look(self) -> dict[str, DemoLostEventFindings]:
        self._states = compared(self._deployment)
        for consumer, state in self._states.items():
            self.named[consumer] |= state.missing
            self.named_manifests[consumer] |= state.manifests_missing
            self.late[consumer] |= state.late
        return self._states

    def until(self, what: str, done: Callable[[], bool]) -> None:
        """Keeps the demo's processes running and shows progress until ``done()`` is true. Raises ``DemoOperatorGaveUpError`` if
        progress stops."""
        began = moved_at = reported_at = time.monotonic()
        before: object = None
        while not done():
            self._fleet.tend()
            effects = self._effects()
            now = time.monotonic()
            self._report.progress(effects / self._due)
            missing = sum(len(state.missing) for state in self._states.values())
            if (effects, missing) != before:
                before = (effects, missing)
                moved_at = now
            elif now - moved_at > PATIENCE_S:
                raise DemoOperatorGaveUpError(f"no progress for {PATIENCE_S:.0f} s while waiting until {what}")
            if now - reported_at >= _TELL_S:
                reported_at = now
                self._report.note(f"{now - began:3.0f} s  {effects:,} of {self._due:,} effects, {missing:,} reported missing")
            time.sleep(_LOOK_S)

    def ask(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command line that begins with ``bothends``."""
        try:
            return subprocess.run(
                [sys.executable, "-m", *shlex.split(command)],
                env=self._environ,
                cwd=self._deployment.folder,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=_COMMAND_S,
            )
        except subprocess.TimeoutExpired as error:
            raise DemoOperatorGaveUpError(f"`{command}` did not finish within {_COMMAND_S:.0f} s") from error

    def _output_of(self, command: str) -> list[str]:
        self._report.command(command)
        done = self.ask(command)
        if done.returncode:
            output = done.stdout + done.stderr
            raise DemoOperatorGaveUpError(f"`{command}` exited with status {done.returncode}: {output[-2000:]}")
        return done.stdout.splitlines()

    def do(self, command: str) -> list[str]:
        """Runs a ``bothends`` command with ``--yes``, and returns its output lines. Raises ``DemoOperatorGaveUpError`` if it
        fails."""
        self.commands.append(command)
        return self._output_of(f"{command} --yes")

    def resend_missing(self) -> None:
        """Runs the commands that ``bothends missing list`` prints."""
        for line in self._output_of("bothends missing list"):
            if line.startswith("  bothends outbox resend "):
                self.do(line.strip())

    def repair(self) -> None:
        """Resends each event that consumers report as missing, once, and redrives late events, until everything is handled and
        verified. Raises ``DemoOperatorGaveUpError``."""
        asked: set[tuple[str, object]] = set()

        def is_whole() -> bool:
            # Check this first: once it is true, all events exist, including those that handlers emit.
            all_handled = self._effects() >= self._due
            states = self.look()
            lacking = {
                (name, missing) for name, state in states.items() for missing in (*state.missing, *state.manifests_missing)
            }
            if lacking - asked:
                asked.update(lacking)
                self.resend_missing()
            for consumer, state in states.items():
                if state.late_open and not lacking:
                    self.do(f"bothends dead redrive --consumer {consumer} --dead-reason late --include-overtaken")
            return all_handled and all(state.verified for state in states.values())

        self.until("all events are handled and verified", is_whole)


@dataclass(frozen=True)
class DemoLostEventFindings:
    """What one consumer has found by comparing manifests with its inbox. Events are given by id, manifests by number."""

    missing: frozenset[str]
    manifests_missing: frozenset[int]
    up_to_date: bool
    """Whether every published event is listed in a manifest, and each of these manifests is compared or known to be missing."""
    late: frozenset[str]
    """Events that became dead letters with the reason ``late``, redriven or not."""
    late_open: int

    @property
    def verified(self) -> bool:
        return self.up_to_date and not self.missing and not self.manifests_missing


def workers_alive(deployment: DemoDeployment) -> bool:
    """Returns whether each consumer has a worker."""
    alive = set()
    for service in names.SERVICES:
        store = deployment.store(service)
        with closing(store.connect(name="bothends demo")) as connection:
            alive |= {row["consumer"] for row in run(consumer_status(store.admin), connection) if row["worker_alive"]}
    return alive >= set(deployment.groups.values())


def compared(deployment: DemoDeployment) -> dict[str, DemoLostEventFindings]:
    """Returns the manifest comparison state of each consumer, by name. Every consumer must have run at least once."""
    states = {}
    listed = {}
    for topic in names.TOPICS:  # each has the name of the service that publishes it
        store = deployment.store(topic)
        with closing(store.connect(name="bothends demo")) as connection:
            listed[topic] = run(last_manifest(store.admin), connection)
    for consumer, topic in names.CONSUMERS.items():
        store = deployment.store(consumer.partition(".")[0])
        with closing(store.connect(name="bothends demo")) as connection:
            states[consumer] = run(of_consumer(store.admin, deployment.groups[consumer], listed[topic]), connection)
    return states


def last_manifest(admin: AdminSteps) -> Steps[int | None]:
    """Returns the number of the outbox's last manifest, or None while some published events are not yet listed in a
    manifest."""
    if (yield from kept_events.unlisted(admin, 1)):
        return None
    return max((topic.listed for topic in (yield from kept_events.topics(admin))), default=0)


def of_consumer(admin: AdminSteps, name: str, last: int | None) -> Steps[DemoLostEventFindings]:
    """Reads one consumer's manifest comparison state. ``last`` is the number of the producer's last manifest.

    The tables are read in the order in which a manifest passes through them, so none is missed by moving between two queries.
    """
    number = (yield from consumer_row(admin, name)).id
    sources = yield from received_manifests.sources(admin, number)
    waiting, _ = yield from received_manifests.pending(admin, number)
    lacking = yield from received_manifests.open_manifests(admin, number, missing=True, after=0, most=_ROWS_MAX)
    letters = yield admin.sql(
        "select message_id, state from {s}.dead_letters where consumer = :consumer and reason = 'late'", consumer=number
    )
    return DemoLostEventFindings(
        missing=frozenset(
            id for manifest in lacking for _, by_type in manifest.pages for ids in by_type.values() for id in ids
        ),
        manifests_missing=frozenset(n for source in sources for gap in source.gaps for n in range(gap.first, gap.last + 1)),
        up_to_date=last is not None and max((source.number for source in sources), default=0) >= last and not waiting,
        late=frozenset(id for id, _ in letters.rows),
        late_open=sum(state == "open" for _, state in letters.rows),
    )
