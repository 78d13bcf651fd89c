"""Runs a service's handlers once undisturbed, then once for each possible fault, and compares the results."""

from __future__ import annotations

import importlib
import os
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from time import time
from typing import Any, Literal, cast

from bothends.errors import ConfigError
from bothends.explorer.databases import ScratchDatabase, own_url
from bothends.explorer.databases.snapshots import TooManyRows
from bothends.explorer.files.overlay import scratch_folder
from bothends.explorer.findings.baseline import BaselineOptions
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.reports import Finding, Report
from bothends.explorer.functions.callables import plain_function
from bothends.explorer.functions.callers import caller_of, is_code
from bothends.explorer.functions.project import CheckerProjectAdapter
from bothends.explorer.loops.code import StandaloneUserCode
from bothends.explorer.rehearsal import SandboxedPreRun, SandboxViolation
from bothends.explorer.search import FaultSearch
from bothends.explorer.simulations import CheckerSimulation
from bothends.explorer.world.frameworks import framework_of
from bothends.explorer.world.jobs import job_of
from bothends.service import Service
from bothends.testing.callers import RefusingRequestCaller, asking_through
from bothends.testing.guard import SideEffectKind, resolve_user_imports
from bothends.testing.kernel.guard import KERNEL

BUDGET = 2_000
"""Default for the largest number of runs of one exploration."""


def explore(
    service: Service | Sequence[Service] | Callable[..., object],
    events: Sequence[object] = (),
    *,
    invariant: Callable[..., object] | None = None,
    depth: Literal[1, 2] = 1,
    budget: int = BUDGET,
    seed: int = 0,
    start: Callable[[Any], Sequence[object] | Awaitable[Sequence[object] | None] | None] | None = None,
    database: str | None = None,
    name: str | None = None,
    modules: Sequence[str] = (),
    calls: Callable[[Any], object] | None = None,
    loop: Callable[[], object] | None = None,
    then: Callable[[], object] | None = None,
    stand_ins: Sequence[object] = (),
    ignore: Sequence[str] = (),
    repeat_is_new: bool = False,
    baseline: str | os.PathLike[str] | None = None,
    accept: Sequence[str] = (),
    prune: bool = False,
    rehearse: bool = False,
) -> Report:
    """Explores the handlers of ``service`` (or of several on one database) with ``events``, in this order of publication.

    ``start`` gets a session (a SQLAlchemy session if a service has a ``session_factory``, else the driver's connection) in
    a transaction. It creates the start state, and may return further events. Write an event as ``(service, event)`` to
    choose the outbox that it goes to; otherwise it goes to the first service that does not handle it itself, else to the
    first. ``invariant`` gets a session on the final state of each run; it reports a violation by returning False or raising
    AssertionError. Either function may be ``async def``. It then gets an ``AsyncSession``, but without a
    ``session_factory`` still the plain connection.

    An item of ``events`` may be the function of a scheduled job, which then runs twice, with a midnight in between.

    In place of ``service``, pass any function, task, view, route or subscriber to check it as it is. ``events`` are then its
    calls: each is one argument, a tuple of arguments, a ``unittest.mock.call``, or a request such as ``"POST /pay card=1"``.
    It starts from a copy of the database that it connects to, ``invariant`` takes no argument, and ``start``, ``database``,
    ``calls`` and ``loop`` do not apply.

    ``then`` is a function without arguments that runs an hour after all else, such as a task that sends what a table has
    collected. ``stand_ins`` are results of ``answering`` or ``recorded`` that no module holds. ``ignore`` names tables,
    columns and calls that may differ, such as ``orders.attempts`` or ``POST search.example/query``.

    ``calls`` is a function that no worker runs, such as a task or a route. It is called with each of ``events``, which can
    then be any values, and again if it raises an error. ``loop`` is a function that creates a confluent-kafka ``Consumer`` and
    polls it. It reads declared events from their topics, and other values (bytes, text, JSON) from its first topic. Both may be
    ``async def``. Their connections to the service's database lead to a scratch database.

    ``repeat_is_new`` declares that each call of a function is a new request, which may take effect again, but only as a whole.
    ``baseline`` is a file of accepted harms, which are not reported as findings. ``accept`` adds harms to it, each as
    ``"HARM: REASON"``, and ``prune`` removes the stale ones. Use these two arguments in a manual run, not in a test.

    ``depth=2`` also tries pairs of faults. ``budget`` is the largest number of runs (at least 3). ``modules`` names further
    modules of the user's code.

    The same ``seed`` gives the same runs. ``name`` is the title of the report.

    ``database`` is a URL. By default it is the services' own database if that is PostgreSQL, else SQLite in memory. A
    PostgreSQL database is not changed: the explorer creates a scratch database on its server, and drops it at the end.
    Connections that the user's code opens with psycopg lead there too. Use ``sqlite:///path`` for code that opens its own
    connections; the content of that file is overwritten.

    ``rehearse`` first does the same runs in a forked process, in a Linux sandbox that blocks network calls and writes by any
    library. If the sandbox blocks something, the code does not run in this process. The rehearsal doubles the time.

    Raises ConfigError for services that cannot be explored and for a wrong baseline, StoreUnavailable, and the errors of
    ``start``.
    """
    if budget < 3 or depth not in (1, 2):
        raise ConfigError(
            f"explore(depth={depth}, budget={budget}): the depth must be 1 or 2, and the budget must be at least 3 runs"
        )
    if repeat_is_new and (isinstance(service, Service) or not is_code(service)):
        raise ConfigError(
            "repeat_is_new= only applies to a function, because a duplicate message is never a new request; leave it out"
        )
    options = BaselineOptions.read(baseline, accept, prune)
    then = plain_function(then)
    rehearsal = SandboxedPreRun(is_wanted=rehearse)
    try:
        with ExitStack() as stack:

            def scratch_file() -> str:  # in memory, a reader would wait for a writer, unlike in a file
                return f"sqlite:///{stack.enter_context(scratch_folder('check'))}/scratch.db"

            if isinstance(service, Service) or not is_code(service):
                services = [service] if isinstance(service, Service) else list(cast("Sequence[Service]", service))
                simulation = _of_services(services, events, start, database, StandaloneUserCode.of(calls, loop), scratch_file)
            elif any(argument is not None for argument in (start, database, calls, loop)):
                raise ConfigError(
                    "a function starts from the database that it connects to: leave out start=, database=, calls= and loop=, "
                    "and add the rows to that database beforehand"
                )
            else:
                simulation = _of_function(service, events, modules, then, stand_ins, scratch_file, rehearsal)
            simulation.invariant = invariant
            simulation.seed = seed
            simulation.then = then
            simulation.stand_ins = stand_ins
            simulation.modules = [*modules, *simulation.modules]
            simulation.ignore = [ignore] if isinstance(ignore, str) else ignore
            report = rehearsal.before(lambda: _search(simulation, name, depth, budget, options, repeat_is_new))
        return options.write(rehearsal.with_guard(report))
    except SandboxViolation:
        return rehearsal.report_of_refusals(name or _name_of(service), depth, seed)
    except TooManyRows as error:
        reason = Finding(FindingCause.TOO_MANY_ROWS, "", (), None, (), (str(error),))
        return rehearsal.with_guard(Report(name or _name_of(service), 0, 0, 0, (), depth, seed, True, unchecked=(reason,)))


def _name_of(service: object) -> str:
    """Returns the report's name for a service or function whose exploration ended before it could start."""
    first = service[0] if isinstance(service, Sequence) else service
    return str(getattr(first, "__name__", None) or getattr(first, "name", type(first).__name__))


def _search(
    simulation: CheckerSimulation, name: str | None, depth: int, budget: int, options: BaselineOptions, repeat_is_new: bool
) -> Report:
    with _opened(simulation):
        consumers = {consumer.name: consumer for service in simulation.services for consumer in service.consumers.values()}
        own_name = simulation.own.name if simulation.project and simulation.own else simulation.services[0].name
        search = FaultSearch(simulation, consumers, depth, budget, options.baseline(simulation, name), repeat_is_new)
        return search.report(name or own_name)


def _scout(simulation: CheckerSimulation) -> None:
    with KERNEL.passing_on(), _opened(simulation):
        simulation.run({})


@contextmanager
def _opened(simulation: CheckerSimulation) -> Iterator[None]:
    with ExitStack() as stack:
        for service in simulation.services:
            for consumer in service.consumers.values():
                consumer.check_versions()
            stack.enter_context(service.outbox.kept())
            stack.enter_context(asking_through(service, RefusingRequestCaller()))
        stack.enter_context(simulation.opened())
        yield


def _of_services(
    services: Sequence[Service],
    events: Sequence[object],
    start: Callable[[Any], Any] | None,
    database: str | None,
    own: StandaloneUserCode | None,
    scratch_file: Callable[[], str],
) -> CheckerSimulation:
    for included in dict.fromkeys(module for service in services for module in service.include):
        importlib.import_module(included)
    resolve_user_imports()
    if own is None and not any(consumer.handlers for service in services for consumer in service.consumers.values()):
        raise ConfigError(
            "explore() needs a service with a handler; are its modules named in include=? For other code, pass calls= or loop="
        )

    def prepare(session: Any, opened: ScratchDatabase) -> None:
        more = simulation.call(start, session) if start is not None else None
        jobs = [(item, job_of(services, item)) for item in (*(more or ()), *events)]
        simulation.jobs += {job.name: job for _, job in jobs if job is not None}.values()
        messages = [item for item, job in jobs if job is None]
        opened.publish(session, services, messages if own is None else own.take(messages))

    url = database or own_url(services)
    framework = framework_of(services)
    if framework is not None and (database is not None or own is not None):
        raise ConfigError(
            "a Django project is explored on a temporary database next to the project's database: leave out database=, calls= "
            "and loop="
        )
    if (own or framework) and url in (None, "sqlite://"):
        url = scratch_file()
    simulation = CheckerSimulation(services, prepare, url=url, own=own, framework=framework)
    return simulation


def _of_function(
    function: object,
    calls: Sequence[object],
    modules: Sequence[str],
    then: Callable[[], object] | None,
    stand_ins: Sequence[object],
    scratch_file: Callable[[], str],
    rehearsal: SandboxedPreRun,
) -> CheckerSimulation:
    """Builds the simulation for a plain function. A trial run, which stops where the function connects, finds the database to
    copy."""
    caller = caller_of(function, calls)
    project = CheckerProjectAdapter(caller, [*modules, *filter(None, [getattr(then, "__module__", None)])])
    scout = CheckerSimulation(
        project.services,
        project.prepare,
        url=scratch_file(),
        modules=project.module_names(),
        own=caller,
        framework=project,
        project=project,
        then=then,
        stand_ins=stand_ins,
        start_s=time(),
    )
    project.scene = scout
    rehearsal.before(lambda: _scout(scout))
    with KERNEL.exempt():
        url = project.read_database()
    # Databases get stand-ins only now.
    refused = [attempt for attempt in scout.guard.attempts if attempt.text.startswith("a call ")]
    refused += [attempt for attempt in scout.guard.attempts if attempt.action is SideEffectKind.LASTS]
    simulation = replace(scout, url=url or scratch_file(), modules=project.module_names(), refused_before=refused)
    project.scene = simulation
    return simulation
