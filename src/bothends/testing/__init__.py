"""The test kit for applications: ``context`` tests one handler, ``Harness`` tests flows between services, and ``Scenario`` runs
a scripted sequence of events and faults round by round.

The crash explorer is ``bothends.explorer``.
"""

lazy from bothends.testing.harness import Dead, Harness
lazy from bothends.testing.scenario import Scenario
lazy from bothends.testing.unit_contexts import (
    AsyncRecordingBatchContext,
    AsyncRecordingContext,
    RecordingBatchContext,
    RecordingContext,
    async_batch_context,
    async_context,
    batch_context,
    context,
)

__all__ = [
    "AsyncRecordingBatchContext",
    "AsyncRecordingContext",
    "Dead",
    "Harness",
    "RecordingBatchContext",
    "RecordingContext",
    "Scenario",
    "async_batch_context",
    "async_context",
    "batch_context",
    "context",
]
