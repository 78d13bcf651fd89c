"""Leaves out the programs that an application runs when it starts, such as its migrations."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from bothends.testing.patches import replacing

__all__ = ["without_programs"]


@contextmanager
def without_programs(notes: list[str]) -> Iterator[None]:
    """Within the block, ``subprocess.run`` and ``call`` start nothing and succeed, and ``notes`` names each program once.

    The check's copy of the database has their work already. A program whose output the code reads is left to the guard, since
    empty output would be a made-up answer.
    """
    plain = subprocess.run

    def call(args: str | os.PathLike[str] | Sequence[object], *_: object, **__: object) -> int:
        words = str(args).split() if isinstance(args, str | os.PathLike) else args
        program = os.path.basename(str(words[0])) if words else ""  # its arguments may be secret
        if (note := f"the application runs {program} when it starts, which the check leaves out") not in notes:
            notes.append(note)
        return 0

    def run(args: Any, *more: Any, **options: Any) -> object:
        if options.get("capture_output") or subprocess.PIPE in (options.get("stdout"), options.get("stderr")):
            return plain(args, *more, **options)
        return subprocess.CompletedProcess(args, call(args))

    with replacing() as put:
        put(subprocess, "run", run)
        put(subprocess, "call", call)
        yield
