"""Prints tables for people, JSON for programs, and errors in two lines, and asks for confirmation before a change.

Every text is escaped with ``escape_for_terminal``, since it may come from a message. Terminal libraries are imported only when
they are needed, so that a supervisor starts quickly.
"""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import contextmanager, redirect_stdout
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, TextIO

from bothends.core.command_texts import SuggestedCliCommand, rewritten
from bothends.core.credentials import mask_credentials
from bothends.core.display import escape_for_terminal
from bothends.errors import ConfigError, hint

if TYPE_CHECKING:
    from rich.console import Console


_WHOLE = ("consumer", "fingerprint")
_FOLDED_MIN = 6
_GAP = 2
_json_stream: ContextVar[TextIO | None] = ContextVar("bothends_json_stream", default=None)


class CliUsageError(ConfigError):
    """Raised if the arguments of a command are invalid or contradict each other."""


def _console(error: bool = False) -> Console:
    from rich.console import Console

    stream = sys.stderr if error else sys.stdout
    return Console(file=stream, highlight=False, emoji=False, soft_wrap=not stream.isatty())


def as_json(value: object) -> None:
    """Prints a JSON document on one line of stdout, in ASCII, which is safe for any terminal and any key."""
    print(json.dumps(value, default=str), file=_json_stream.get(), flush=True)


@contextmanager
def only_json() -> Iterator[None]:
    """Reserves stdout for ``as_json``. What the application prints or logs to stdout meanwhile goes to stderr."""
    token = _json_stream.set(sys.stdout)
    try:
        with redirect_stdout(sys.stderr):
            yield
    finally:
        _json_stream.reset(token)


def say(text: str = "") -> None:
    """Prints text on stdout without interpreting markup. Any ``bothends`` command in it is rewritten to the form that the
    user's project needs, such as ``manage.py bothends``."""
    echo(hint(text))


def echo(text: str) -> None:
    """Prints data on stdout without interpreting markup, and without rewriting ``bothends`` commands in it."""
    _console().print(escape_for_terminal(text), markup=False)


def paint(text: str, *values: object, error: bool = False) -> None:
    """Prints one line with rich's markup. Each ``{}`` is replaced by a value, whose own text is not read as markup."""
    from rich.markup import escape

    escaped = [escape(value) if isinstance(value, str) else value for value in values]
    _console(error).print(escape_for_terminal(hint(text).format(*escaped)))


def width() -> int:
    """Returns the number of columns of the terminal."""
    return _console().width


def complain(what: str, fix: str | None = None) -> None:
    """Prints an error on stderr, and below it the fix."""
    paint("[bold red]error:[/] {}", mask_credentials(hint(what)), error=True)
    if fix:
        paint("  [bold]do:[/] {}", hint(fix), error=True)


def app_options(app: str | None) -> str:
    """Returns the suffix `` --app APP`` for a suggested command, or an empty string if the user gave no ``--app`` or the
    project's own command line needs none."""
    option = "" if app is None else f" --app {shlex.quote(app)}"
    return option if hint(f"bothends status{option}").endswith(option) else ""


def with_app(command: str, app: str | None, sources: Collection[str] = ()) -> str:
    """Adds ``--app`` to a single suggested command, by the rules of ``copyable``."""
    return copyable(f"`{command}`", app, sources)[1:-1]


def copyable(text: str, app: str | None, sources: Collection[str] = ()) -> str:
    """Adds ``--app`` to the commands in backticks, so that they work as printed. ``app`` is None if the user gave none.

    An ``outbox resend`` command whose source is not among the application's ``sources`` stays as it is, because it must be run
    in another application.
    """

    def completed(command: SuggestedCliCommand) -> SuggestedCliCommand:
        words = command.words
        foreign = words[:3] == ("outbox", "resend", "--source") and not set(words[3:4]) & set(map(shlex.quote, sources))
        if app is None or foreign or not command.in_backticks or words[0] == "plan" or command.has_option("--app"):
            return command
        return command.with_option("--app", app)

    return hint(rewritten(text, completed))


def note(text: str) -> None:
    """Prints a note on stderr, without ending the command."""
    _console(error=True).print(f"note: {escape_for_terminal(hint(text))}", markup=False)


def note_open_calls(calls: Iterable[str]) -> None:
    """Names the calls with an unknown outcome whose messages a command is about to end. Call it before ``ask``."""
    for call in calls:
        note(f"{call}; check that with the other system, because bothends will not resolve the call after this command")


def note_cut(lists: Iterable[Sized], limit: int) -> None:
    """Prints a note that there may be more rows, if any of the lists that a command has read is as long as its ``--limit``."""
    if any(len(rows) >= limit for rows in lists):
        note(f"the list stops at --limit {limit}, so there may be more entries")


def table(columns: Sequence[str], rows: Iterable[Sequence[object] | Mapping[str, object]], *, empty: str = "nothing") -> None:
    """Prints rows as a table, with numbers to the right and None as an empty cell. Of a mapping it prints the fields that
    ``columns`` name. Without a terminal, tabs separate the cells, for cut and awk."""
    cells = [[row[c.replace(" ", "_")] for c in columns] if isinstance(row, Mapping) else row for row in rows]
    lines = [
        ["yes" if cell is True else "" if cell is None or cell is False else escape_for_terminal(str(cell)) for cell in row]
        for row in cells
    ]
    if not lines:
        say(empty)
        return
    if not sys.stdout.isatty():
        for line in [list(columns), *lines]:
            print("\t".join(cell.replace("\t", " ").replace("\n", " ") for cell in line))
        return
    print_table(columns, lines)


def columns_for_rows(rows: Iterable[Mapping[str, object]], *columns: str) -> tuple[str, ...]:
    """Returns a table's columns, keeping ``name`` only if a row is a Django task. Otherwise ``name`` becomes ``type``, or is
    left out if it is the last column, because scripts rely on the columns."""
    if any(row["name"] != row["type"] for row in rows):
        return columns
    return tuple("type" if column == "name" else column for column in (columns[:-1] if columns[-1] == "name" else columns))


def print_table(columns: Sequence[str], lines: Sequence[Sequence[str]], console: Console | None = None) -> None:
    """Prints a table that never wraps numbers, consumers and fingerprints, even on a narrow terminal: people copy them."""
    from rich.markup import escape
    from rich.table import Table

    console = console or _console()
    rich_table = Table(box=None, pad_edge=False, header_style="bold")
    min_table_width = _GAP * (len(columns) - 1)
    for n, column in enumerate(columns):
        numeric = all(line[n].replace(".", "", 1).strip("-+").isdigit() or not line[n] for line in lines)
        longest = max(len(line[n]) for line in lines)
        unwrapped = numeric or column in _WHOLE
        width = max(longest if unwrapped else min(longest, _FOLDED_MIN), *map(len, column.split()))
        min_table_width += width
        header = column.replace(" ", "\n") if unwrapped else column
        rich_table.add_column(
            header, justify="right" if numeric else "left", overflow="fold", no_wrap=unwrapped, min_width=width
        )
    for line in lines:
        rich_table.add_row(*(escape(cell) for cell in line))
    if min_table_width > console.width:  # too wide for the terminal, so narrow the gaps
        rich_table.padding = (0, 1, 0, 0)
        min_table_width -= (_GAP - 1) * (len(columns) - 1)
    console.width = max(min_table_width, console.width)
    console.print(rich_table, crop=False)


def fields(values: Mapping[str, Any]) -> None:
    """Prints the fields of one object, a line each."""
    width = max((len(name) for name in values), default=0)
    for name, value in values.items():
        if value not in (None, "", [], {}):
            echo(f"{name.replace('_', ' ').ljust(width)}  {value}")


def ask(question: str, yes: bool) -> None:
    """Asks for confirmation, and exits with status 1 if the answer is no. Without a terminal, ``--yes`` is required."""
    if yes:
        return
    import typer

    if not sys.stdin.isatty():
        raise CliUsageError(f"{question} There is no terminal for confirmation; add --yes")
    if not typer.confirm(escape_for_terminal(question), err=True):
        raise typer.Exit(1)


@contextmanager
def progress(what: str, total: int | None) -> Iterator[Any]:
    """Shows a progress bar on stderr if that is a terminal. ``advance(n)`` moves it."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    bar = Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TimeRemainingColumn(),
        console=_console(error=True),
        transient=True,
        disable=not sys.stderr.isatty(),
    )
    with bar:
        task = bar.add_task(what, total=total)
        yield lambda n=1: bar.advance(task, n)
