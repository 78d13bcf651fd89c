"""``--lanes`` runs the tests in several processes, of which each collects only its own files.

The files are dealt out by their recorded time, so a test has the same predecessors in each run. A file that would hold up its
lane is cut into pieces.
"""

import contextlib
import os
import signal
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypedDict

import pytest
from xdist.scheduler import EachScheduling

from tests.suite import costs
from tests.suite.costs import case_of, file_of

if TYPE_CHECKING:
    from xdist.workermanage import WorkerController

LANES = 6
"""More than there are cores, since many tests wait."""
_UNRECORDED_S = 5.0
"""What a file without any record is taken to need."""
_PIECE_MIN_S = 20.0
"""A smaller piece would not pay for collecting its file once more."""


class Plan(TypedDict):
    files: dict[str, list[int]]
    """The lanes that collect a file. The first runs the cases that ``cases`` does not name."""
    cases: dict[str, int]


WILL_RUN = pytest.StashKey[Callable[[str], bool]]()
"""Another plug-in may say here which recorded cases it will select."""


def _pieces(cases: Mapping[str, float], longest_s: float) -> Iterator[tuple[float, list[str]]]:
    piece: list[str] = []
    seconds = 0.0
    for case, case_s in cases.items():
        if piece and seconds + case_s > longest_s:
            yield seconds, piece
            piece, seconds = [], 0.0
        piece.append(case)
        seconds += case_s
    yield seconds, piece


def planned(files: Iterable[str], elapsed_s: Mapping[str, float], lanes: int) -> Plan:
    """Gives the longest piece that is left to the lane that has least."""
    recorded: dict[str, dict[str, float]] = defaultdict(dict)
    for case, seconds in elapsed_s.items():
        recorded[file_of(case)][case] = seconds
    cases = {file: recorded.get(file, {file: _UNRECORDED_S}) for file in files}
    longest_s = max(sum(sum(of_file.values()) for of_file in cases.values()) / lanes / 3, _PIECE_MIN_S)
    pieces = [(seconds, file, piece) for file in cases for seconds, piece in _pieces(cases[file], longest_s)]
    plan, loads = Plan(files={}, cases={}), [0.0] * lanes
    for seconds, file, piece in sorted(pieces, reverse=True):
        lane = loads.index(min(loads))
        loads[lane] += seconds
        plan["files"].setdefault(file, []).append(lane)
        if lane != plan["files"][file][0]:
            plan["cases"] |= dict.fromkeys(piece, lane)
    return plan


def _path(config: pytest.Config, argument: str) -> Path:
    return Path(os.path.abspath(config.invocation_params.dir / file_of(argument)))


def _name(config: pytest.Config, path: Path) -> str:
    return case_of(Path(os.path.relpath(path, config.rootpath)).as_posix())


def _files_asked_for(config: pytest.Config) -> list[str]:
    ignored = [_path(config, one) for one in config.getoption("ignore") or ()]
    asked = [_path(config, one) for one in config.args]
    found = [file for path in asked for file in (path.rglob("test_*.py") if path.is_dir() else [path])]
    return sorted({_name(config, file) for file in found if not any(map(file.is_relative_to, ignored))})


class _Scheduling(EachScheduling):
    """Each process runs what it has collected."""

    def __init__(self, session: pytest.Session) -> None:
        super().__init__(session.config)
        self._session = session

    def schedule(self) -> None:
        self._session.testscollected = sum(map(len, self.node2collection.values()))  # xdist counts one process's
        super().schedule()

    def remove_node(self, node: WorkerController) -> str | None:
        """No other process takes over the tests of one that has died, which fails the run."""
        crashed = super().remove_node(node)
        self._removed2pending.clear()
        return crashed


class _Dealer:
    """Runs in the process that starts the lanes."""

    def __init__(self) -> None:
        self._pids: list[int] = []

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        config, self._session = session.config, session
        will_run = config.stash.get(WILL_RUN, lambda _: True)
        elapsed_s = {case: cost.elapsed_s * will_run(case) for case, cost in costs.read(config.rootpath / costs.RECORD).items()}
        self._plan = planned(_files_asked_for(config), elapsed_s, config.option.numprocesses)

    def pytest_configure_node(self, node: WorkerController) -> None:
        node.workerinput.update(plan=self._plan, lane=len(self._pids))
        self._pids.append(node.gateway.remote_exec("import os; channel.send(os.getpid())").receive())

    def pytest_xdist_make_scheduler(self) -> EachScheduling:
        return _Scheduling(self._session)

    def pytest_testnodedown(self, error: object) -> None:
        """A lane that dies outside a test fails no test."""
        self._session.testsfailed += error is not None

    def pytest_keyboard_interrupt(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        """The terminal's signal does not reach other sessions."""
        for pid in self._pids if excinfo.type is KeyboardInterrupt else ():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGINT)


class _Lane:
    def __init__(self, config: pytest.Config, plan: Plan, number: int) -> None:
        self._config, self._plan, self._number = config, plan, number
        os.setsid()  # Linux shares the processors among sessions first, and each supervised child of a test has its own
        config.args = [one for one in config.args if not self._of_others(_path(config, one))]

    def _lanes_of(self, file: str) -> list[int]:
        return self._plan["files"].get(file, [0])

    def _of_others(self, path: Path) -> bool:
        return not path.is_dir() and self._number not in self._lanes_of(_name(self._config, path))

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return (collection_path.suffix == ".py" and self._of_others(collection_path)) or None

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        def lane_of(case: str) -> int:
            return self._plan["cases"].get(case, self._lanes_of(file_of(case))[0])

        items[:] = [item for item in items if lane_of(case_of(item.nodeid)) == self._number]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--lanes", action="store_true", help=f"run in up to {LANES} processes, or --maxprocesses")


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, Any, Any]:
    """Sets the options of pytest-xdist before it reads them."""
    if config.getoption("lanes") and not hasattr(config, "workerinput"):
        lanes = min(config.option.maxprocesses or LANES, LANES, len(_files_asked_for(config)))
        config.option.numprocesses, config.option.dist = (lanes, "each") if lanes > 1 else (0, "no")
        config.option.maxworkerrestart = "0"
    return (yield)


def pytest_configure(config: pytest.Config) -> None:
    if given := getattr(config, "workerinput", None):
        if "plan" in given:
            config.pluginmanager.register(_Lane(config, given["plan"], given["lane"]))
    elif config.getoption("lanes") and config.option.numprocesses:
        config.pluginmanager.register(_Dealer())
