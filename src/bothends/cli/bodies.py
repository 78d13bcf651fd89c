"""Reads a new body for a waiting message from a file, stdin or an editor, and checks that the consumer can decode it."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import tempfile
from codecs import BOM_UTF8
from pathlib import Path
from typing import BinaryIO

from bothends.cli.output import WrongUse, note
from bothends.core.relay_rules import BODY_MAX
from bothends.message import Record
from bothends.service import Consumer

__all__ = ["in_editor", "read_body", "warn_unreadable"]


def warn_unreadable(consumer: Consumer | None, record: Record, body: bytes | None) -> str | None:
    """Warns if the consumer could not decode ``record`` with this body, since it would fail again. Returns the reason."""
    from bothends.handling.transactions.delivery import problem_with

    if (problem := problem_with(consumer, record, body)) is not None:
        note(f"with this body the message cannot be read: {problem}")
    return problem


def read_body(path: Path) -> bytes:
    """Reads the new body from a file, or from stdin for ``-``."""
    if str(path) == "-":
        return _body_in(sys.stdin.buffer)
    try:
        with path.open("rb") as file:
            return _body_in(file)
    except OSError as error:
        raise WrongUse(f"--body: {error}") from error


def in_editor(old: bytes) -> bytes:
    """Opens the body in the user's editor, and returns the edited text."""
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR")
    if not editor:
        raise WrongUse("set EDITOR, or give the new body with --body FILE")
    with tempfile.NamedTemporaryFile(suffix=".json", prefix="bothends-") as file:
        file.write(old)
        file.flush()
        done = subprocess.run([*shlex.split(editor), file.name], check=False)
        if done.returncode:
            raise WrongUse(f"the editor ended with status {done.returncode}; nothing was changed")
        with open(file.name, "rb") as saved:
            new = _body_in(saved)
    return old if new == old.removeprefix(BOM_UTF8) else new


def _body_in(file: BinaryIO) -> bytes:
    """Reads a body without the byte order mark that some editors write. Raises WrongUse if it is too large."""
    body = file.read(BODY_MAX + 1)
    if len(body) > BODY_MAX:
        raise WrongUse(f"the new body is larger than {BODY_MAX:,} bytes, so nothing was changed; give a smaller one")
    return body.removeprefix(BOM_UTF8)
