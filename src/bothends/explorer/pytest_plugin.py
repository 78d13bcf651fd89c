"""The plug-in for pytest: the fixture ``survives_every_crash`` and the marker ``explore``.

``pytest_plugins = ["bothends.explorer.pytest_plugin"]`` in ``conftest.py`` loads it; nothing else is imported
until the fixture is used.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from bothends.explorer.findings.reports import Report

__all__ = ["Survives", "survives_every_crash"]

type Survives = "Callable[..., Report]"

_STALE = "bothends: stale"
"""The name of the test property that lists a stale harm. Properties reach the terminal summary from other processes too."""
_PYTHON_ONLY = "bothends: Python only"
"""The name of the test property that says why no rehearsal guarded the test. It is needed because a test that passes prints no
report."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("bothends")
    group.addoption(
        "--bothends-accept",
        action="append",
        default=[],
        metavar="'HARM: REASON'",
        help="add the harms that begin with these words, or 'all', to the baseline of each test",
    )
    group.addoption("--bothends-prune", action="store_true", help="remove the harms that no longer occur from the baselines")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    unguarded: dict[str, dict[str, None]] = {}
    for report in (*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")):
        for name, text in getattr(report, "user_properties", ()):
            if name == _STALE:
                terminalreporter.write_line(
                    f"stale: {text} no longer occurs in {report.nodeid}; remove it with --bothends-prune"
                )
            elif name == _PYTHON_ONLY:
                unguarded.setdefault(text, {})[report.nodeid] = None
    for reason, (first, *others) in unguarded.items():
        more = f" and {len(others)} more" if others else ""
        terminalreporter.write_line(f"sandbox: Python only in {first}{more}: {reason}")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "explore(depth=1, budget=2000, seed=0, baseline=None, repeat_is_new=False, rehearse=True): "
        "how survives_every_crash explores",
    )


@pytest.fixture
def survives_every_crash(request: pytest.FixtureRequest) -> Survives:
    """Gives tests the function ``survives_every_crash(service, events, start=..., invariant=...)``, which explores and
    fails the test with the timeline of each finding. If the code could not be checked, the test fails too, with a message that
    begins with ``could not check``.

    It takes the arguments of ``bothends.explorer.explore``, by default with the marker's options, and returns the report.
    Without ``database=`` it explores a service on SQLite in memory, even if the environment names another database. A
    Django project's service is explored next to the project's database instead. A function
    starts from a copy of what the test's fixtures have put into its database. ``rehearse`` is on by default.

    A ``baseline`` in the marker of a module or a class holds for all of its tests, and a relative path starts at pytest's
    root directory. The options ``--bothends-accept`` and ``--bothends-prune`` change the file.
    """
    marker = request.node.get_closest_marker("explore")
    marked = dict(marker.kwargs) if marker is not None else {}
    baselines = (mark.kwargs["baseline"] for mark in request.node.iter_markers("explore") if "baseline" in mark.kwargs)
    marked["baseline"] = next(baselines, None)
    numbers = count(1)

    def survives(service: Any, events: Sequence[object] = (), **options: Any) -> Report:
        from bothends.explorer import explore
        from bothends.explorer.findings.reports import as_text

        options = {"rehearse": True, **_default_options(service, request.module.__name__), **marked, **options}
        name = request.node.name if options["baseline"] is None else _name_check(request.node.nodeid, next(numbers))
        options.setdefault("name", name)
        report = explore(service, events, **options | _baseline_options(request.config, options))
        request.node.user_properties.extend((_STALE, harm) for entry in report.stale for harm in entry.harms)
        if options["rehearse"] and report.guard == "python":
            request.node.user_properties.append((_PYTHON_ONLY, report.guard_reason))
        if not report.ok:
            heading = "" if report.findings else "could not check, which is neither a bug nor a pass\n"
            pytest.fail(heading + as_text(report, full=request.config.getoption("verbose") > 1), pytrace=False)
        return report

    return survives


def _default_options(target: Any, test_module: str) -> dict[str, Any]:
    from bothends.explorer.functions.callers import is_code
    from bothends.explorer.world.frameworks import framework_of

    if is_code(target):
        return {"modules": [test_module]}
    is_django = framework_of(target if isinstance(target, Sequence) else [target]) is not None
    return {} if is_django else {"database": "sqlite://"}


def _name_check(test: str, number: int) -> str:
    """Returns a unique name for check ``number`` of a test. Two checks with the same name would find each other's baseline
    entries stale."""
    return test if number == 1 else f"{test} #{number}"


def _baseline_options(config: pytest.Config, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the baseline arguments for ``explore``. ``accept`` and ``prune`` come from the command line only: a test that
    accepted its own findings could never fail."""
    from bothends.errors import ConfigError

    if options.get("accept") or options.get("prune"):
        raise ConfigError("a test cannot change its own baseline; run pytest with --bothends-accept or --bothends-prune")
    if options["baseline"] is None:
        return {}
    return {
        "baseline": config.rootpath / options["baseline"],
        "accept": config.getoption("bothends_accept", []),
        "prune": config.getoption("bothends_prune", False),
    }
