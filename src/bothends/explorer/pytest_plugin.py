"""The plug-in for pytest: the fixture ``survives_every_crash`` and the marker ``explore``.

``pytest_plugins = ["bothends.explorer.pytest_plugin"]`` in ``conftest.py`` loads it; nothing else is imported
until the fixture is used.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

import pytest

if TYPE_CHECKING:
    from bothends.explorer.findings.reports import Report

__all__ = ["Survives", "survives_every_crash"]

Survives: TypeAlias = "Callable[..., Report]"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "explore(depth=1, budget=2000, seed=0): how survives_every_crash explores in this test",
    )


@pytest.fixture
def survives_every_crash(request: pytest.FixtureRequest) -> Survives:
    """Gives tests the function ``survives_every_crash(service, events, start=..., invariant=...)``, which explores and
    fails the test with the story of each finding. If the code could not be checked, the test fails too, with a message that
    begins with ``could not check``.

    It takes the arguments of ``bothends.explorer.explore``, by default with the marker's options, and returns the report.
    Without ``database=`` it explores a service on SQLite in memory, even if the environment names another database. A
    function starts from a copy of what the test's fixtures have put into its database.
    """
    marker = request.node.get_closest_marker("explore")
    marked = dict(marker.kwargs) if marker is not None else {}

    def survives(service: Any, events: Sequence[object] = (), **options: Any) -> Report:
        from bothends.explorer import explore
        from bothends.explorer.functions.callers import is_code

        usual: dict[str, Any] = {"modules": [request.module.__name__]} if is_code(service) else {"database": "sqlite://"}
        report = explore(service, events, **{"name": request.node.name, **usual, **marked, **options})
        if report.unchecked and not report.findings:
            pytest.fail(f"could not check, which is neither a bug nor a pass\n{report}", pytrace=False)
        if not report.ok:
            pytest.fail(str(report), pytrace=False)
        return report

    return survives
