"""The child process in which relays and workers run. ``supervisor.py`` starts it as a fresh interpreter.

``python -m bothends.runtime.child FD`` receives its assignment, the relays or workers to run, over the socket FD. A spare
process imports the application first, and then waits for its assignment. Exit 0: stopped on request. Exit 1: an unexpected
error; a restart may help. Exit 2, after ``MISCONFIGURED``: the configuration is wrong; a restart would not help.

All imports are at the top, so that they run while the parent still reads its command line.
"""

from __future__ import annotations

import asyncio
import gc
import math
import os
import queue
import signal
import socket
import sys
import threading
import time
from collections.abc import Mapping
from typing import Any

from bothends.base.config.resolving import need_database
from bothends.base.started_work import RUNNING_JOBS
from bothends.base.system.executors import in_own_thread, route_default_executor
from bothends.base.system.processes import this_process
from bothends.core.stop_times import whole_stop_s
from bothends.errors import BothendsError, ConfigError
from bothends.runtime.assembly import RelayAndWorkerBuilder, prepare
from bothends.runtime.child_link import CANNOT, DONE, IDLE, MISCONFIGURED, UNFINISHED, WORKS, SupervisorConnection
from bothends.runtime.lease_renewer import WorkerLeaseLocation
from bothends.runtime.meter import MetricsRecorder
from bothends.runtime.probes import HealthProbes
from bothends.runtime.replacement import ProcessRecycleLimits, WorkerProcessRecycler
from bothends.runtime.supervisor import BEAT_S
from bothends.runtime.threads import ComponentThreadGroup
from bothends.service.application import LoadedApplication, load
from bothends.service.modules import modules_of
from bothends.stores import open_store
from bothends.telemetry import library_logs, logs, sentry

EXIT_BROKEN, EXIT_WRONG_USE = 1, 2
GC_DEFAULT = gc.get_threshold()
GC_THRESHOLDS = (50_000, 20, 100)
"""Thresholds of Python's garbage collector for its three generations; much higher than the default, to run it less often."""
_log = logs.get("child")


class _ProcessState:
    """Whether this process is running or stopping. Only the main thread changes it."""

    def __init__(self, stop_timeout_s: float) -> None:
        self.stop_s = whole_stop_s(stop_timeout_s)
        self.changed = asyncio.Event()
        self.threads: ComponentThreadGroup | None = None
        """None while the application is imported."""
        self.is_stopping = False
        self._exit_by = math.inf

    def stop(self) -> None:
        """Lets no further message begin, and limits the time until the process has exited. A signal handler may call this."""
        if not self.is_stopping:
            self.is_stopping = True
            self._exit_by = time.monotonic() + 2 * self.stop_s  # once for the handlers, once for lifespans and other threads
            if self.threads is not None:
                self.threads.stop_event.set()

    def is_alive(self) -> bool:
        """Returns whether to send heartbeats. The supervisor kills a process that sends none."""
        return time.monotonic() < self._exit_by and (self.threads is None or self.threads.is_alive())


def main(arguments: list[str]) -> int:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the parent, which stops this process
    link = SupervisorConnection(int(arguments[0]))
    assignment = link.task()
    if assignment.get("stand_by"):
        link.say(_prepare(assignment))
        assignment = link.task(wait=True)
    logs.setup(assignment["log_format"], assignment["log_level"], role=assignment["role"], pid=os.getpid())
    state = _ProcessState(assignment["stop_timeout_s"])
    try:
        _need_real_threads()  # a spare has imported the application already
        link.beat(BEAT_S, state.is_alive)
        return _run_event_loop(assignment, link, state)
    except (ConfigError, ImportError) as error:
        _log.error("cannot_start", error=error, exc_info=error if not isinstance(error, BothendsError) else None)
        link.say(MISCONFIGURED)
        return EXIT_WRONG_USE
    except BaseException as error:
        _log.critical("broke", exc_info=error)
        return EXIT_BROKEN


def _run_event_loop(assignment: Mapping[str, Any], link: SupervisorConnection, state: _ProcessState) -> int:
    """Runs the assignment, and returns the exit status.

    An asyncio task that calls ``sys.exit`` interrupts the event loop. The process then stops as after SIGTERM, so that the
    handler that awaits the task fails like any other, and the other handlers finish.
    """
    was_interrupted = False
    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        running = loop.create_task(_run(assignment, link, state))
        while not running.done():
            try:
                loop.run_until_complete(running)
            except BaseException as error:
                if not (running.done() or was_interrupted):
                    was_interrupted = True
                    _log.critical("broke", exc_info=error, effect="the process finishes its messages, and is restarted")
            finally:
                state.stop()
                state.changed.set()
        return running.result() or (EXIT_BROKEN if was_interrupted else 0)


def _load(assignment: Mapping[str, Any]) -> LoadedApplication:
    """Imports the application, and tells the log which packages are the application's own."""
    library_logs.add_own_modules([assignment["app"].partition(":")[0], os.environ.get("DJANGO_SETTINGS_MODULE", "")])
    with logs.importing():
        app = load(assignment["app"], assignment["flags"])
    library_logs.add_own_modules(name for service in app.services for name in modules_of(service))
    return app


def _prepare(assignment: Mapping[str, Any]) -> bytes:
    """Imports the application and all modules that the assignment will need. Returns the answer to the parent's ``check``."""
    logs.setup(assignment["log_format"], assignment["log_level"], role="spare", pid=os.getpid())
    try:
        app = _load(assignment)
        prepare(app)
        if assignment["role"] != "relay":
            app.preload()
        return WORKS if "check" in assignment and app.check(**assignment["check"]) else IDLE
    except BaseException as error:
        # Debug only: the error occurs again when the assignment starts, and is reported there.
        _log.debug("cannot_prepare", exc_info=error)
        return CANNOT


def _need_real_threads() -> None:
    """Raises ConfigError if threads were replaced by greenlets, of which the first that blocks would stop all others."""
    green_queues = queue.SimpleQueue.__module__.startswith("gevent")  # also after patch_all(thread=False)
    if (gevent := sys.modules.get("gevent.monkey")) and (gevent.is_module_patched("threading") or green_queues):
        library = "gevent (patch_all)"
    elif (eventlet := sys.modules.get("eventlet.patcher")) and eventlet.is_monkey_patched("thread"):
        library = "eventlet (monkey_patch)"
    else:
        return
    raise ConfigError(
        f"{library} has monkey-patched Python's threads or queues, but relays and workers need real threads; patch only in "
        "your web server's entry point, and do not import that entry point from the module that declares your services"
    )


def settle_memory() -> None:
    """Makes the garbage collector run less often, since it would otherwise take a tenth of the processor time. The small tuples
    of pages and batches are freed without it. Thresholds that the application has set itself stay."""
    if gc.get_threshold() == GC_DEFAULT:
        gc.freeze()
        gc.set_threshold(*GC_THRESHOLDS)


def _leased(app: LoadedApplication, assignment: Mapping[str, Any]) -> list[WorkerLeaseLocation]:
    """Returns the databases in which this process's consumers hold leases. Where services share a database, the shortest lease
    applies."""
    if assignment["role"] == "relay":
        return []
    shortest: dict[tuple[str, str], float] = {}
    for consumer in app.consumers(assignment.get("service"), assignment.get("consumers") or ()):
        settings = app.settings[consumer.service.name]
        place = need_database(settings), consumer.service.schema
        shortest[place] = min(settings.lease_s, shortest.get(place, settings.lease_s))
    return [
        WorkerLeaseLocation(*place, this_process(open_store(place[0]).dialect.has_server), lease_s)
        for place, lease_s in shortest.items()
    ]


def _replacement(
    app: LoadedApplication, assignment: Mapping[str, Any], link: SupervisorConnection
) -> WorkerProcessRecycler | None:
    # A parent that was started before an upgrade may be unable to replace its children.
    if assignment["role"] == "relay" or not assignment.get("replaces"):
        return None
    consumers = app.consumers(assignment.get("service"), assignment.get("consumers") or ())
    return WorkerProcessRecycler(ProcessRecycleLimits.of(app.settings[consumer.service.name] for consumer in consumers), link)


async def _run(assignment: Mapping[str, Any], link: SupervisorConnection, state: _ProcessState) -> int:
    def wake() -> None:
        state.stop()
        state.changed.set()

    # Set before the application is imported, so that a SIGTERM during the import also stops the process. The loop's handler
    # still runs if a library installs its own, and the plain one also runs while a coroutine blocks the loop.
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, wake)
    signal.signal(signal.SIGTERM, lambda *_: state.stop())
    os.register_at_fork(after_in_child=_restore_sigterm)
    route_default_executor(asyncio.get_running_loop())
    app = _load(assignment)
    _need_real_threads()
    settle_memory()
    meter, probes = (MetricsRecorder(), HealthProbes(assignment["stuck_s"])) if assignment.get("metrics") else (None, None)
    replacement = _replacement(app, assignment, link)
    assembly = RelayAndWorkerBuilder(app, state.changed, meter, probes, replacement=replacement)
    async with assembly.threads(assignment) as threads:
        link.leases_in(_leased(app, assignment))
        if assignment.get("metrics"):
            link.report = lambda: assembly.report(threads)
        state.threads = threads
        if replacement is not None:
            replacement.start()
        threads.start()
        reported_ready = False
        while not state.is_stopping and threads.has_work():
            if not threads.is_alive():
                _exit_with_threads(EXIT_BROKEN)
            if not reported_ready and assignment.get("handover") is None and isinstance(threads.first_error(), ConfigError):
                break  # a wrong configuration ends the process at the first start; later, the other components go on
            if not reported_ready and threads.is_ready():
                reported_ready = True
                link.ready()
                stopped = [component.name for component in threads.components if component.error is not None]
                _log.info("ready", host=socket.gethostname(), **threads.describes, stopped=stopped or None)
            state.changed.clear()
            await state.changed.wait()
        if replacement is not None:
            replacement.end()
        state.stop()
        drained = await in_own_thread(threads.stop, state.stop_s)
        if replacement is not None and (not drained or replacement.has_unfinished_runs()):
            link.say(UNFINISHED)
        link.say(DONE if replacement is not None and replacement.has_handed_over else b"b")  # also sends the last metric counts
        if isinstance(error := threads.first_error(), ConfigError):
            link.say(MISCONFIGURED)
    if isinstance(error, ConfigError):
        return EXIT_WRONG_USE
    if error is not None or not drained:
        _exit_with_threads(EXIT_BROKEN if error is not None else 0)
    if replacement is not None and (replacement.has_stuck_thread or (RUNNING_JOBS and replacement.has_unfinished_runs())):
        _exit(0)  # Python would wait for an executor in which the handler hangs
    return 0


def _restore_sigterm() -> None:
    """Makes SIGTERM end a process that a handler has forked. Otherwise the signal would stop the worker instead, and
    ``multiprocessing`` would wait for ever for the process that it terminates."""
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _exit_with_threads(status: int) -> None:
    """Ends the process even if a handler is still running, whose transaction the database then rolls back."""
    if any(t is not threading.current_thread() and not t.daemon for t in threading.enumerate()):
        _log.warning("handler_still_running", effect="its message is released and runs again")
    _exit(status)


def _exit(status: int) -> None:
    """Ends the process without waiting for its threads, and so without ``atexit``."""
    sentry.flush()
    sys.stderr.flush()
    os._exit(status)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
