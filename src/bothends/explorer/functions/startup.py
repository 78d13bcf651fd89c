"""Leaves out the programs that an application runs when it starts, such as its migrations."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from bothends.testing.patches import replacing

_Command = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]


@contextmanager
def without_programs(notes: list[str]) -> Iterator[None]:
    """Within the block, ``subprocess.run`` and ``call`` start nothing and succeed without output. ``notes`` names each program
    once. The check's copy of the database has their work already."""

    def call(args: _Command, *_: object, **__: object) -> int:
        words = str(args).split() if isinstance(args, str | os.PathLike) else args
        program = os.path.basename(str(words[0])) if words else ""  # its arguments may be secret
        if (
            note := f"the application runs {program} when it starts, which the check takes to succeed without output"
        ) not in notes:
            notes.append(note)
        return 0

    def run(args: _Command, *_: object, **options: object) -> subprocess.CompletedProcess[str | bytes]:
        is_text = any(options.get(name) for name in ("text", "universal_newlines", "encoding", "errors"))
        output = "" if is_text else b""
        return subprocess.CompletedProcess(args, call(args), output, output)

    with replacing() as put:
        put(subprocess, "run", _while_in_place(run))
        put(subprocess, "call", _while_in_place(call))
        yield


def _while_in_place(stand_in: Callable[..., object]) -> Callable[..., object]:
    """Returns a function that calls ``stand_in`` only while it is installed in ``subprocess``. A module that is imported during
    start-up keeps that function, which must later behave like the real one."""

    def choose(*arguments: object, **options: object) -> object:
        current = getattr(subprocess, stand_in.__name__)
        return (stand_in if current is choose else current)(*arguments, **options)

    return choose
