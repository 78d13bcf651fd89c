"""Deprecated: use ``bothends.explorer.pytest_plugin``, which this plug-in loads."""

from __future__ import annotations

import functools
import linecache
import warnings
from typing import TYPE_CHECKING, Any

import pytest

from bothends.compat import moved, starred, text_of

if TYPE_CHECKING:
    from bothends.explorer.pytest_plugin import Survives as Survives
    from bothends.explorer.pytest_plugin import survives_every_crash as survives_every_crash
else:
    __getattr__ = functools.partial(moved, __name__)
    __all__ = starred(__name__)

pytest_plugins = ["bothends.explorer.pytest_plugin"]


@pytest.fixture(scope="session", autouse=True)
def _bothends_old_plugin(request: pytest.FixtureRequest) -> None:
    """Emits the deprecation warning at the user's line that names this plug-in. That line is on no stack, since pytest imports
    the plug-in."""
    modules: list[Any] = [*request.config.pluginmanager.get_plugins()]
    modules += [getattr(item, "module", None) for item in request.session.items]
    files = (str(module.__file__) for module in modules if __name__ in getattr(module, "pytest_plugins", ()))
    lines = ((file, n) for file in files for n, line in enumerate(linecache.getlines(file), 1) if __name__ in line)
    warnings.warn_explicit(text_of(__name__), DeprecationWarning, *next(lines, (f"-p {__name__}", 0)))
