"""Runs commands and routes, and notes the fields of their JSON with their types."""

import io
import json
import re
import shlex
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout

from bothends.cli import run
from tests.releases.surface.declared import commands
from tests.releases.surface.lines import Surface

_TYPES = {dict: "object", list: "list", str: "text", bool: "boolean", int: "number", float: "number"}


class Documents:
    def __init__(self) -> None:
        self.surface: Surface = {}
        self._commands = commands()

    def answer(self, line: str):
        """Runs a command with ``--json``, and returns its document."""
        name = f"command bothends {self._verb(line)}"
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
            run([*shlex.split(line), "--json", *(["--yes"] if f"{name}(--yes)" in self._commands else [])])
        assert out.getvalue(), f"`bothends {line} --json` printed no document: {err.getvalue()}"
        return json.loads(out.getvalue())

    def command(self, line: str, when: str = "", *, only: str = ""):
        """Notes the fields of a command. ``when`` tells its forms apart."""
        document = self.answer(line)
        self.note(" ".join(["bothends", self._verb(line), *re.findall(r"--[\w-]+", line), *when.split()]), document, only=only)
        return document

    def note(self, name: str, document, *, only: str = "") -> None:
        """Notes the fields whose path begins with ``only``."""
        self.surface.setdefault(f"json {name}", set()).add(f"type={_TYPES[type(document)]}")
        for path, value in _fields(document, ""):
            if path.startswith(only):
                types = self.surface.setdefault(f"json {name} {path}", set())
                types |= set() if value is None else {f"type={_TYPES[type(value)]}"}

    def _verb(self, line: str) -> str:
        first, *rest = line.split()
        is_group = any(name.startswith(f"command bothends {first} ") for name in self._commands)
        return f"{first} {rest[0]}" if is_group else first


def _fields(value, path: str) -> Iterator[tuple[str, object]]:
    if isinstance(value, dict):
        for name, one in value.items():
            yield f"{path}.{name}", one
            yield from _fields(one, f"{path}.{name}")
    elif isinstance(value, list):
        for one in value:
            yield from _fields(one, f"{path}[{_place(one)}]")


def _place(entry) -> str:
    """Returns where an entry of a trace was found, since each place has fields of its own."""
    if not isinstance(entry, dict) or not {"service", "source", "at"} <= entry.keys():
        return ""
    return "_".join(re.findall(r"\w+", entry.get("where") or ""))
