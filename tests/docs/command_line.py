"""docs/reference/command-line.md, made from the commands themselves: ``python -m tests.docs.command_line``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, Literal, NamedTuple, get_args, get_origin, get_type_hints

import typer

from bothends.cli.commands import build

__all__ = ["commands", "options_of", "reference"]

_HEAD = """\
# The command line

<!-- made by `python -m tests.docs.command_line`; a test compares -->

**`--app`** names the module that declares the services: `module` (all its Service objects) or `module:name` (that one). The
working directory is importable. Without it, `BOTHENDS_APP` counts, then `app` in `[tool.bothends]` of `pyproject.toml`.

**Reading** commands exit 0 whatever they show; `health`, `topics check` and `schema status` exit 1 for findings. What fails
exits 1, wrong use and wrong configuration exit 2, Ctrl-C 130. An error is two lines on stderr: what is wrong, what to do.

**Changing** commands never guess among services. They ask on a terminal, and need `--yes` off it. They take `--by`
(default: the user of the operating system) and `--reason`, and leave an audit row. Doing one twice does it once.
`schema apply` asks only before a downgrade, with the numbers of what would be lost.

**Output** is a table on a terminal, tab-separated columns elsewhere, and one JSON document with `--json`. Keys that are
not UTF-8 are written `base64:...`. `bothends --debug COMMAND` shows tracebacks. Control characters from a message are
written as `\\x1b`, here and in text logs, so that they cannot steer the terminal; `--json` has the exact text.
With `--json`, what your application prints goes to stderr, and a command that ends with an error prints nothing on stdout.

**A new body** for `dead edit` or `keys replace` has a [limit](limits.md). A byte order mark at its start is dropped.
A body that is empty, or that the consumer cannot decode, is refused.

**`bothends --version`** prints the version, the commit if pip or uv installed it from git, and the versions of the tables and
of the embedded log that it writes.

`relay`, `work` and `run` are a supervisor and its children. They log a line with the event `ready` when work begins.
After SIGTERM or Ctrl-C they finish what they have begun, within `--stop-timeout`; a second signal ends them at once.
"""


class _Row(NamedTuple):
    name: str
    usage: str
    meaning: str


def commands() -> Iterator[tuple[str, Any]]:
    """Each command with its full name, in the order of the help; groups themselves left out."""
    yield from _walk(typer.main.get_command(build()), "bothends")


def _walk(command: Any, name: str) -> Iterator[tuple[str, Any]]:
    below = getattr(command, "commands", None)
    if below is None:
        yield name, command
        return
    for each in below.values():
        yield from _walk(each, f"{name} {each.name}")


def options_of(command: Any) -> set[str]:
    """Every option of a command, ``--no-...`` and ``--help`` included."""
    found = {"--help"}
    for parameter in command.params:
        if parameter.param_type_name == "option":
            found.update(parameter.opts, parameter.secondary_opts)
    return found


def reference() -> str:
    """The page."""
    shared = _shared()
    lines = [_HEAD, "## Shared options\n", "Each command below names those that it takes.\n", *_table(shared)]
    group = ""
    described: dict[_Row, str] = {}
    for name, command in commands():
        words = name.split()
        if len(words) > 2 and words[1] != group:
            group = words[1]
            lines.append(f"## `bothends {group}`\n")
        elif len(words) == 2:
            group = ""
        lines += _command(name, command, "###" if group else "##", shared, described)
    return "\n".join(lines)


def _rows(command: Any) -> list[_Row]:
    kinds = get_type_hints(command.callback)
    options = [p for p in command.params if p.param_type_name == "option"]
    return [_Row(p.opts[0], _option(p, kinds[p.name]), _cell(p.help or "")) for p in options]


def _shared() -> list[_Row]:
    """Returns the options that three or more commands have. Of two meanings of one name, only the commoner is shared."""
    found: dict[str, _Row] = {}
    for row, count in Counter(row for _, command in commands() for row in _rows(command)).most_common():
        if count >= 3:
            found.setdefault(row.name, row)
    return list(found.values())


def _table(rows: list[_Row]) -> list[str]:
    return ["| Option | Meaning |", "| --- | --- |", *(f"| {row.usage} | {row.meaning} |" for row in rows), ""] if rows else []


def _command(name: str, command: Any, level: str, shared: list[_Row], described: dict[_Row, str]) -> list[str]:
    """Returns its section. ``described`` has the first command of each option so far, and gets those of this one."""
    arguments = [p for p in command.params if p.param_type_name == "argument" and not p.hidden]
    shown = " ".join(_argument(p) for p in arguments)
    help_ = " ".join((command.help or "").split())
    rows = _rows(command)
    lines = [f"{level} `{name}{' ' + shown if shown else ''}`\n", f"{help_}\n"]
    if taken := [f"`{row.name}`" for row in shared if row in rows]:
        lines.append(f"[Shared](#shared-options): {', '.join(taken)}\n")
    by_command: dict[str, list[_Row]] = {}
    for row in rows:
        if row not in shared:
            by_command.setdefault(described.setdefault(row, name), []).append(row)
    own = by_command.pop(name, [])
    for earlier, same in by_command.items():
        lines.append(f"As for `{earlier}`: {', '.join(f'`{row.name}`' for row in same)}\n")
    return lines + _table(own)


def _argument(parameter: Any) -> str:
    name = parameter.metavar or parameter.name.upper()
    return name if parameter.required or name.startswith("[") else f"[{name}]"


def _option(parameter: Any, kind: Any) -> str:
    names = [*parameter.opts, *parameter.secondary_opts]
    if getattr(parameter, "is_flag", False):
        value = ""
    elif get_origin(kind) is Literal:
        value = " " + "|".join(map(str, get_args(kind)))
    else:
        value = " " + (parameter.metavar or parameter.name.strip("_").upper())
    return ", ".join(f"`{_cell(name + value)}`" for name in names)


def _cell(text: str) -> str:
    return " ".join(text.replace("|", "\\|").split())


if __name__ == "__main__":
    print(reference(), end="")
