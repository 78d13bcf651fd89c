"""Reads a new body for a waiting message from a file, stdin or an editor, and checks that the consumer can decode it."""

import os
import shlex
import subprocess
import sys
import tempfile
from codecs import BOM_UTF8
from pathlib import Path
from typing import BinaryIO

from bothends.cli.output import CliUsageError
from bothends.core.relay_rules import BODY_MAX
from bothends.message import Record
from bothends.service import Consumer


def check_readable(consumer: Consumer | None, record: Record, body: bytes | None) -> None:
    """Raises CliUsageError if the consumer could not decode ``record`` with this body."""
    from bothends.admin.edits import problem_with_edit

    if (problem := problem_with_edit(consumer, record, body)) is not None:
        raise CliUsageError(f"the consumer cannot decode the new body, so nothing was changed: {problem}; correct the body")


def read_body(path: Path) -> bytes:
    """Reads the new body from a file, or from stdin for ``-``."""
    if str(path) == "-":
        return _read_checked_body(sys.stdin.buffer)
    try:
        with path.open("rb") as file:
            return _read_checked_body(file)
    except OSError as error:
        raise CliUsageError(f"--body: {error}") from error


def in_editor(old: bytes) -> bytes:
    """Opens the body in the user's editor, and returns the edited text."""
    editor = os.environ.get("VISUAL") or os.environ.get("EDITOR")
    if not editor:
        raise CliUsageError("set EDITOR, or pass the new body with --body FILE")
    with tempfile.NamedTemporaryFile(suffix=".json", prefix="bothends-") as file:
        file.write(old)
        file.flush()
        editor_process = subprocess.run([*shlex.split(editor), file.name], check=False)
        if editor_process.returncode:
            raise CliUsageError(
                f"the editor exited with status {editor_process.returncode}, so nothing was changed; try again, or use --body "
                "FILE"
            )
        with open(file.name, "rb") as saved:
            new = _read_checked_body(saved, may_be_empty=not old.strip())
    return old if new == old.removeprefix(BOM_UTF8) else new


def _read_checked_body(file: BinaryIO, *, may_be_empty: bool = False) -> bytes:
    """Reads a message body without the byte order mark that some editors write. Raises CliUsageError if it is empty or too
    large."""
    body = file.read(BODY_MAX + 1)
    if len(body) > BODY_MAX:
        raise CliUsageError(f"the new body is larger than {BODY_MAX:,} bytes, so nothing was changed; use a smaller body")
    body = body.removeprefix(BOM_UTF8)
    if not body.strip() and not may_be_empty:
        raise CliUsageError(
            "the new body is empty, so nothing was changed; pass the complete body that the message should have"
        )
    return body
