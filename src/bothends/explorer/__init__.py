"""The crash explorer: runs a user's handlers with a crash, a duplicate or a lost acknowledgement at each fault point."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bothends.explorer.cases import case as case
    from bothends.explorer.exploration import explore as explore
    from bothends.explorer.findings.reports import Finding as Finding
    from bothends.explorer.findings.reports import Report as Report
    from bothends.explorer.sagas import explore_saga as explore_saga
    from bothends.testing.http import answering as answering
    from bothends.testing.stand_ins import recorded as recorded

_MODULE_OF = {
    "Finding": "explorer.findings.reports",
    "Report": "explorer.findings.reports",
    "answering": "testing.http",
    "case": "explorer.cases",
    "explore": "explorer.exploration",
    "explore_saga": "explorer.sagas",
    "recorded": "testing.stand_ins",
}

__all__ = ["Finding", "Report", "answering", "case", "explore", "explore_saga", "recorded"]


def __getattr__(name: str) -> Any:
    if name not in _MODULE_OF:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(f"bothends.{_MODULE_OF[name]}"), name)
    return value
