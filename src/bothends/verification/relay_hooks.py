"""Joins a relay's work: keeps confirmed events, writes their manifests, and completes the headers of resent ones."""

from __future__ import annotations

from collections.abc import Sequence

from bothends.relay.hooks import RelayHooks
from bothends.relay.pipeline import Pipeline
from bothends.relay.records import TYPE, Row, is_resent
from bothends.stores import Store
from bothends.verification.keeper import Keeper
from bothends.verification.later_events import Overtaking
from bothends.verification.manifest_writer import Lister

__all__ = ["VerificationHooks"]


class VerificationHooks(RelayHooks):
    def __init__(self, store: Store, pipeline: Pipeline) -> None:
        self._pipeline = pipeline
        self._keeper = Keeper(pipeline.me, store.admin, pipeline.steps.held, pipeline.begin_fenced)
        self._overtaking = Overtaking(store.admin)
        self._lister = Lister(store, pipeline, self._keeper, self._overtaking)
        pipeline.run(self._keeper.declare(pipeline.settings.keeps, starts=True))

    @property
    def stores_confirmed(self) -> bool:
        return bool(self._keeper.on)

    def before_sending(self, rows: Sequence[Row]) -> Sequence[Row]:
        if not any(map(is_resent, [row for row in rows if not row[TYPE]])):
            return rows
        self._keeper.flush()
        return self._pipeline.run(self._overtaking.completed(rows, self._pipeline.rows_in_flight(), self._keeper.on))

    def on_confirmed(self, rows: Sequence[Row]) -> None:
        self._keeper.add(rows)

    def begin_storing(self) -> None:
        self._keeper.send()

    def before_settling(self) -> None:
        self._keeper.flush()

    def on_lanes_gained(self) -> None:
        self._overtaking.forget()

    def do_due_work(self, now: float) -> bool:
        return self._lister.turn(now)
