"""What a pipeline settles in one step, with a store that notes what it is told."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from bothends.core.relay_rules import BLOCKED, OutboxRowToHold
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.engine.relay.settings import RelaySettings
from bothends.stores.steps import Steps


def pipeline() -> tuple[PublishPipeline, list[list[OutboxRowToHold]]]:
    settled: list[list[OutboxRowToHold]] = []

    def settle(me: int, segments: Any, holds: list[OutboxRowToHold], delays: Any) -> Steps[bool]:
        settled.append(holds)
        yield from ()
        return True

    steps: Any = SimpleNamespace(leases=None, held=None, rows=SimpleNamespace(settle=settle))
    nothing: Any = SimpleNamespace(execute=None)
    return PublishPipeline(1, nothing, steps, nothing, nothing, RelaySettings(), "p", lambda: None), settled


def row(seq: int, key: bytes, flag: int = 0) -> tuple[Any, ...]:
    return (1, seq, flag, b"id", "source", "type", "t", key, b"", None, b"", 1, None, None)


def test_batches_are_settled_together() -> None:
    pipe, settled = pipeline()
    for seq in range(5):
        batch = pipe._triage_rows("stream", [row(seq, b"%d" % seq, BLOCKED if seq in (2, 3) else 0)])
        batch.segments = [(1, seq, "1:1:")]
        batch.done = True
        pipe.window.append(batch)
    while pipe.collect_reports(0):
        pass
    assert [[hold.seq for hold in holds] for holds in settled] == [[2, 3]]
