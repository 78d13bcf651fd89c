"""The command line. ``main`` imports few modules, so that a restarted supervisor starts its first child process at once."""

import os
import signal
import sys

from bothends.runtime.child_link import standing_by

__all__ = ["main", "run"]

_SUPERVISORS = {"relay", "work", "run"}
"""The commands that run a supervisor with child processes."""
_CHILD = "bothends.runtime.child"


def main(arguments: list[str] | None = None) -> None:
    """Runs one command and exits: 0 done, 1 failed or findings, 2 wrong use or wrong configuration."""
    if os.getpid() == 1 and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        # The kernel drops a signal for process 1 that has no handler. Commands that stop gracefully set their own later.
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    try:
        sys.exit(run(sys.argv[1:] if arguments is None else arguments))
    except KeyboardInterrupt:  # Ctrl-C before the commands were loaded
        sys.exit(130)


def run(arguments: list[str]) -> int:
    """Runs one command, and returns the exit status instead of exiting."""
    supervises = bool(_SUPERVISORS.intersection(arguments[:1])) and "--help" not in arguments
    # Parsing the command line takes long. The first child already starts meanwhile, so that a killed supervisor
    # is replaced quickly.
    with standing_by([_CHILD] if supervises else []) as early:
        from bothends.cli.commands import execute

        return execute(arguments, early)
