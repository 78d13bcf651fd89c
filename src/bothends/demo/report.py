"""Shows a progress bar during a run, and a table at its end. With ``--json`` these go to stderr."""

from __future__ import annotations

import json
import sys
from types import TracebackType
from typing import Self

from rich.console import Console
from rich.progress import BarColumn, Progress, SpinnerColumn, TaskProgressColumn, TextColumn, TimeElapsedColumn
from rich.table import Table

from bothends.demo.result import DemoResult

_ROWS = (
    ("events", "orders placed"),
    ("published", "records in the topics (more than once is allowed)"),
    ("deliveries", "deliveries, as far as workers lived to count them"),
    ("duplicates", "duplicates that inboxes dropped"),
    ("charges", "charges at the gateway"),
    ("kills", "processes killed with SIGKILL"),
    ("acks_lost", "acknowledgements lost"),
    ("outages", "outages"),
    ("lost", "lost effects"),
    ("double_effects", "double effects"),
    ("order_violations", "out of order per key"),
    ("conflicts", "conflicts"),
    ("parked", "still parked"),
    ("dead", "dead letters"),
    ("unexpected", "effects that nothing asked for"),
    ("wrong_sums", "wrong sums"),
)
_LOSS_ROWS = (
    ("dropped", "events that the broker confirmed and lost"),
    ("manifests_dropped", "manifests that it lost"),
    ("named", "events named as missing (a lost manifest's cannot be)"),
    ("named_wrongly", "named although not lost"),
    ("not_named", "lost and not named"),
    ("late", "late deliveries, redriven after later events of their key"),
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
            table.add_row("seconds from catching up to naming", f"{result.loss.seconds_to_naming:.1f}")
        table.add_row("seconds, with all starts, restarts and outages", f"{result.seconds:.1f}")
        if result.sources.keys() - {"poll"}:
            table.add_row("relays began to read", ", ".join(f"{name} {count}" for name, count in result.sources.items()))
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
