"""What the supervisor's tests run as children: small, quick to start, with the failings that a task names.

``python -m tests.runtime.supervised FD``; the task's ``log`` file gets a line per start: the process id.
"""

import os
import signal
import sys
import threading
from typing import Any

from bothends.runtime.spawning import Link


def main() -> int:
    link = Link(int(sys.argv[1]))
    task: dict[str, Any] = link.task()
    if task.get("stand_by"):
        task = link.task(wait=True)
    with open(task["log"], "a", encoding="ascii") as log:
        log.write(f"{os.getpid()}\n")
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    alive = threading.Event()
    alive.set()
    link.beat(0.05, alive.is_set)
    match task["does"]:
        case "exits":
            return int(task["status"])
        case "dies_ready":
            link.ready()
            os._exit(3)
        case "never_ready":
            signal.sigwait([signal.SIGTERM])
            return 0
        case "stalls":
            link.ready()
            alive.clear()
    link.ready()
    while signal.sigwait([signal.SIGTERM]) and task["does"] == "ignores":
        pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
