"""Defines the result of a demo run and the rule that decides whether it is ok. Shows a progress bar during the run, and a table
at its end. With ``--json`` these go to stderr."""

import json
import sys
from dataclasses import asdict, dataclass, field
from types import TracebackType
from typing import Self

from rich.console import Console
from rich.progress import BarColumn, Progress, SpinnerColumn, TaskProgressColumn, TextColumn, TimeElapsedColumn
from rich.table import Table

from bothends.demo.audit import DemoAuditFindings

_ROWS = (
    ("events", "orders placed"),
    ("published", "records in the topics (duplicates are allowed)"),
    ("deliveries", "deliveries (killed workers may undercount)"),
    ("duplicates", "duplicates that inboxes dropped"),
    ("charges", "charges at the gateway"),
    ("kills", "processes killed with SIGKILL"),
    ("acks_lost", "acknowledgements lost"),
    ("outages", "outages"),
    ("lost", "lost effects"),
    ("double_effects", "double effects"),
    ("order_violations", "out of order per key"),
    ("conflicts", "conflicts"),
    ("parked", "still parked (waiting for a retry)"),
    ("dead", "dead letters"),
    ("unexpected", "unexpected effects"),
    ("wrong_sums", "wrong sums"),
)
_LOSS_ROWS = (
    ("dropped", "events that the broker confirmed and lost"),
    ("manifests_dropped", "manifests that the broker lost"),
    ("named", "events reported missing (except those in a lost manifest)"),
    ("named_wrongly", "reported missing but not lost"),
    ("not_named", "lost but not reported"),
    ("late", "late deliveries, redriven after newer events with the same key"),
)
_MUST_BE_ZERO = {
    "lost",
    "double_effects",
    "order_violations",
    "conflicts",
    "parked",
    "dead",
    "unexpected",
    "wrong_sums",
    "named_wrongly",
    "not_named",
}


@dataclass
class DemoLossDetectionCounts:
    """The counts of a demo run with ``--faults loss``. They appear under ``loss`` in the JSON output."""

    dropped: int = 0
    """Events that the broker confirmed and lost."""
    manifests_dropped: int = 0
    named: int = 0
    """Events that consumers reported as missing. They cannot report the events of a lost manifest."""
    named_wrongly: int = 0
    """Events and manifests reported as missing although they were not lost. Counted per consumer, as are the next two
    fields."""
    not_named: int = 0
    late: int = 0
    """Events that were resent after later ones of their key, became dead letters, and were redriven."""
    seconds_to_naming: float | None = None
    """The longest time that a consumer took from catching up with the broker to reporting all of its missing events."""
    commands: list[str] = field(default_factory=list)


@dataclass
class DemoResult:
    """The counts and verdict of a demo run. Its fields are the keys of the ``--json`` output.

    ``deliveries``, ``duplicates`` and ``conflicts`` are sums of the workers' own counts. They are lower bounds, since the last
    counts of a killed worker are missing.
    """

    events: int = 0
    """Orders placed."""
    published: int = 0
    """Records in the topics."""
    deliveries: int = 0
    duplicates: int = 0
    conflicts: int = 0
    parked: int = 0
    dead: int = 0
    lost: int = 0
    double_effects: int = 0
    order_violations: int = 0
    kills: int = 0
    acks_lost: int = 0
    outages: int = 0
    seconds: float = 0.0
    events_per_second: float = 0.0
    ok: bool = False
    unexpected: int = 0
    wrong_sums: int = 0
    charges: int = 0
    run: str = ""
    seed: int = 0
    sources: dict[str, int] = field(default_factory=dict)
    """How often relays have begun to read from each source, by their logs: ``poll``, ``wal``, ``message``, ``standby``."""
    problems: list[str] = field(default_factory=list)
    """The reasons why the run is not ok, and faults that could not be applied, in words."""
    loss: DemoLossDetectionCounts | None = None

    def take(self, findings: DemoAuditFindings) -> None:
        for name in ("lost", "double_effects", "order_violations", "unexpected", "wrong_sums"):
            setattr(self, name, getattr(findings, name))
        self.problems += findings.examples

    def judge(self, *, settled: bool) -> None:
        """Sets ``ok`` if every event has been handled (``settled``) and all error counts are zero."""
        wrong = (
            self.lost,
            self.double_effects,
            self.order_violations,
            self.conflicts,
            self.parked,
            self.dead,
            self.unexpected,
            self.wrong_sums,
            self.loss and (self.loss.named_wrongly or self.loss.not_named),
        )
        self.ok = settled and not any(wrong)

    def to_json(self) -> dict[str, object]:
        return {name: value for name, value in asdict(self).items() if name != "loss" or value is not None}


class DemoProgressDisplay:
    """Prints a demo run's progress and result to the terminal. Use it as a context manager: ``phase`` names the current step,
    ``progress`` moves the bar, and ``note`` adds a line above it."""

    def __init__(self, *, as_json: bool) -> None:
        self._as_json = as_json
        self._console = Console(file=sys.stderr if as_json else sys.stdout, highlight=False)
        self._bar = Progress(
            SpinnerColumn(),
            TextColumn("{task.description}"),
            BarColumn(),
            TaskProgressColumn(),
            TimeElapsedColumn(),
            console=self._console,
            transient=True,
            disable=not self._console.is_terminal,
        )
        self._task = self._bar.add_task("starting", total=1.0)

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._bar.stop()

    def phase(self, name: str) -> None:
        self._bar.update(self._task, description=name)
        if not self._console.is_terminal:
            self._console.print(f"- {name}")

    def progress(self, done: float) -> None:
        """Moves the bar. ``done`` is from 0 to 1."""
        self._bar.update(self._task, completed=min(1.0, done))

    def note(self, text: str) -> None:
        self._console.print(f"  {text}", markup=False)

    def command(self, line: str) -> None:
        """Shows a command without line breaks, so that it can be copied."""
        self._console.print(f"  $ {line}", markup=False, soft_wrap=True)

    def show(self, result: DemoResult) -> None:
        """Prints the table. With ``--json``, also prints the result as the last line of stdout."""
        self._bar.stop()
        table = Table(show_header=False, title=f"bothends demo · {'ok' if result.ok else 'NOT OK'}")
        table.add_column(justify="left")
        table.add_column(justify="right")
        rows = [(name, title, getattr(result, name)) for name, title in _ROWS]
        rows += [(name, title, getattr(result.loss, name)) for name, title in _LOSS_ROWS if result.loss]
        for name, title, value in rows:
            style = ("bold red" if value else "green") if name in _MUST_BE_ZERO else None
            table.add_row(title, f"{value:,}", style=style)
        if result.loss and result.loss.seconds_to_naming is not None:
            table.add_row("seconds from catching up to reporting the loss", f"{result.loss.seconds_to_naming:.1f}")
        table.add_row("seconds, including startup, restarts and outages", f"{result.seconds:.1f}")
        if result.sources.keys() - {"poll"}:
            table.add_row("relay starts, by source", ", ".join(f"{name} {count}" for name, count in result.sources.items()))
        self._console.print(table)
        for problem in result.problems:
            self.note(problem)
        survived = f"{result.kills:,} kills, {result.duplicates:,} duplicates dropped"
        order = "nothing out of order"
        if result.loss:
            survived = f"{result.loss.dropped:,} dropped by the broker, {result.loss.late:,} late deliveries"
            order = "only late ones out of order" if result.loss.late else order
        self._console.print(f"{result.events:,} orders, {survived}: {result.lost:,} lost, {result.double_effects:,} doubled")
        verdict = f"ok: nothing lost, nothing twice, {order}, every sum right"
        self._console.print(verdict if result.ok else "not ok", style="bold green" if result.ok else "bold red")
        if self._as_json:
            print(json.dumps(result.to_json()), flush=True)
