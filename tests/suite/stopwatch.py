"""``--measure FILE`` appends what each case that passes has cost.

Processor time is that of the lane, its descendants, its own PostgreSQL and the brokers that the case needs. A process that
outlives its parent, as a server that a test starts with ``pg_ctl``, is not seen. The set-up of a fixture that cases share is
divided among them.
"""

import contextlib
import json
import os
import resource
import runpy
import time
from collections.abc import Generator, Iterable
from pathlib import Path

import pytest

from tests.suite.costs import Cost, case_of, total
from tests.suite.postgresql import own_pids
from tests.suite.services import SCRIPT, VARIABLES, served_by

POSSIBLE = Path("/proc/thread-self/children").exists()
"""It takes Linux."""


def _children(pid: int) -> list[int]:
    children: list[int] = []
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                children += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_bytes().split())
    return children


def _processor_s(pid: int) -> float:
    """Returns the time of a process and of all its descendants, living or ended."""
    try:
        with open(f"/proc/{pid}/stat") as file:
            ticks = sum(map(int, file.read().rpartition(")")[2].split()[11:15]))
    except FileNotFoundError, ProcessLookupError:
        return 0
    return ticks / os.sysconf("SC_CLK_TCK") + sum(map(_processor_s, _children(pid)))


def _reading(servers: Iterable[int]) -> Cost:
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    others = sum(map(_processor_s, (*_children(os.getpid()), *own_pids(), *servers)))
    return Cost(time.process_time() + ended.ru_utime + ended.ru_stime + others, time.monotonic())


def _less(cost: Cost, other: Cost) -> Cost:
    return Cost(max(cost.processor_s - other.processor_s, 0), max(cost.elapsed_s - other.elapsed_s, 0))


class Stopwatch:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._services = runpy.run_path(str(SCRIPT))["SERVICES"]
        self._servers: list[int] = []
        """The brokers of the case that runs."""
        self._cases: dict[pytest.Item, Cost] = {}
        """Of the file that runs, as are the next two."""
        self._fixtures: list[tuple[str, Cost]] = []
        self._failed: set[str] = set()

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
        brokers = [self._services[name] for name in served_by(item) if name in self._services and "postgresql" not in name]
        self._servers = [pid for broker in brokers if (pid := broker.pid())]
        result, self._cases[item] = yield from self._timed()
        if nextitem is None or nextitem.path != item.path:
            self._write()
        return result

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
        if fixturedef.scope == "function":
            return (yield)
        result, cost = yield from self._timed()
        self._fixtures.append((fixturedef.argname, cost))
        return result

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._failed.add(report.nodeid)

    def _timed(self) -> Generator[None, object, tuple[object, Cost]]:
        """Measures the hook that it wraps, less the shared fixtures that are set up meanwhile."""
        before, known = _reading(self._servers), len(self._fixtures)
        result = yield
        return result, _less(_less(_reading(self._servers), before), total(cost for _, cost in self._fixtures[known:]))

    def _write(self) -> None:
        for name, cost in self._fixtures:
            if name not in VARIABLES:  # the lane's PostgreSQL is no case's cost
                users = [item for item in self._cases if name in getattr(item, "fixturenames", ())] or list(self._cases)
                for item in users:
                    self._cases[item] = total([self._cases[item], Cost(*(part / len(users) for part in cost))])
        passed = [[case_of(item.nodeid), *cost] for item, cost in self._cases.items() if item.nodeid not in self._failed]
        with self._path.open("ab", buffering=0) as file:  # in one write, since lanes share the file
            file.write("".join(f"{json.dumps(line)}\n" for line in passed).encode())
        self._cases, self._fixtures, self._failed = {}, [], set()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--measure", metavar="FILE", help="append each case's processor time and elapsed time to this file")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("measure"):
        if not POSSIBLE:
            raise pytest.UsageError("--measure reads /proc/PID/task/TID/children, which this system lacks; measure on Linux")
        config.pluginmanager.register(Stopwatch(config.invocation_params.dir / path))
