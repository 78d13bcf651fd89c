"""What the supervisor's tests run as children: small, quick to start, with the failings that a task names.

``python -m tests.runtime.supervised FD``; the task's ``log`` file gets a line per start: the process id.
"""

import ctypes
import os
import signal
import subprocess
import sys
import threading
from types import SimpleNamespace
from typing import Any

from bothends.base.system import deadline
from bothends.runtime.child_link import MISCONFIGURED, UNFINISHED, SupervisorConnection


def hold_the_lock(fifo: str) -> None:
    """Holds the interpreter's lock until somebody opens that named pipe for writing."""
    ctypes.PyDLL(None).open(fifo.encode(), os.O_RDONLY)


def main() -> int:
    link = SupervisorConnection(int(sys.argv[1]))
    task: dict[str, Any] = link.task()
    if task.get("stand_by"):
        task = link.task(wait=True)
    with open(task["log"], "a", encoding="ascii") as log:
        log.write(f"{os.getpid()}\n")
    if "program" in task:  # writes the id of its own child
        command = f"sleep 600 & echo $! >> {task['log']}.programs; wait"
        subprocess.Popen(["sh", "-c", command], start_new_session=task["program"] == "in its own session")
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    alive = threading.Event()
    alive.set()
    deadline.time = SimpleNamespace(monotonic=lambda: 0.0)  # the supervisor's clock is not the machine's
    link.beat(0.05, alive.is_set)
    match task["does"]:
        case "exits":
            return int(task["status"])
        case "is_misconfigured":
            link.say(MISCONFIGURED)
            return 2
        case "dies_ready":
            link.ready()
            os._exit(3)
        case "never_ready":
            signal.sigwait([signal.SIGTERM])
            return 0
        case "stalls":
            link.ready()
            deadline.enter("a handler", task.get("until", 0.0))
            alive.clear()
        case "computes":
            link.ready()
            deadline.enter("a handler", task["until"])
            if task.get("returns"):
                deadline.leave("a handler")
            hold_the_lock(task["log"] + ".fifo")
            deadline.leave("a handler")
    link.ready()
    while signal.sigwait([signal.SIGTERM]) and task["does"] == "ignores":
        pass
    if task["does"] == "leaves_handlers":
        link.say(UNFINISHED)
    return 0


if __name__ == "__main__":
    sys.exit(main())
