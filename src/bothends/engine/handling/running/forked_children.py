"""Ends a child process that a handler has forked and not ended."""

from __future__ import annotations

import os
import sys
import traceback


def end_if_forked(process: int) -> None:
    """Exits the current process if it is a child that a handler has forked and not ended. ``process`` is the worker's process
    id. If the handler raised, this must be called while that error is propagating. The child must neither continue as a worker
    nor close the connections, which belong to the parent."""
    if os.getpid() == process:
        return
    error = sys.exception()
    code = 0 if error is None else 1
    if isinstance(error, SystemExit):
        code = error.code if isinstance(error.code, int) else int(error.code is not None)
    try:
        if error is not None and not isinstance(error, SystemExit):
            traceback.print_exception(error)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:  # a closed stream must not stop the child from ending
        os._exit(code & 0xFF)
