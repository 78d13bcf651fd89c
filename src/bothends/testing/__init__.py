"""The test kit for applications: ``context`` tests one handler, ``Harness`` tests flows between services, and ``Scenario`` runs
a scripted sequence of events and faults round by round.

The crash explorer is ``bothends.explorer``.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from bothends.compat import moved, starred

if TYPE_CHECKING:
    from bothends.compat.explorer_types import *  # noqa: F403  # pyright: ignore[reportMissingModuleSource]
    from bothends.testing.harness import Dead as Dead
    from bothends.testing.harness import Harness as Harness
    from bothends.testing.scenario import Scenario as Scenario
    from bothends.testing.unit_contexts import AsyncRecordingBatchContext as AsyncRecordingBatchContext
    from bothends.testing.unit_contexts import AsyncRecordingContext as AsyncRecordingContext
    from bothends.testing.unit_contexts import RecordingBatchContext as RecordingBatchContext
    from bothends.testing.unit_contexts import RecordingContext as RecordingContext
    from bothends.testing.unit_contexts import async_batch_context as async_batch_context
    from bothends.testing.unit_contexts import async_context as async_context
    from bothends.testing.unit_contexts import batch_context as batch_context
    from bothends.testing.unit_contexts import context as context

_MODULES = {
    "harness": "Dead Harness",
    "unit_contexts": "AsyncRecordingBatchContext AsyncRecordingContext RecordingBatchContext RecordingContext "
    "async_batch_context async_context batch_context context",
    "scenario": "Scenario",
}
_MODULE_OF = {name: module for module, names in _MODULES.items() for name in names.split()}

__all__ = sorted([*_MODULE_OF, *starred(__name__)])  # pyright: ignore[reportUnsupportedDunderAll]


def __getattr__(name: str) -> Any:
    if name not in _MODULE_OF:
        return moved(__name__, name)
    value = globals()[name] = getattr(import_module(f"{__name__}.{_MODULE_OF[name]}"), name)
    return value
