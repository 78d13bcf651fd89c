"""Hooks verification into a relay: keeps confirmed events, writes their manifests, and completes the headers of resent
events."""

from collections.abc import Sequence

from bothends.engine.relay.hooks import RelayFeatureHooks
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.engine.relay.records import TYPE, Row, is_resent
from bothends.features.lost_events.event_archiver import ResendArchiveWriter
from bothends.features.lost_events.later_events import LaterEventIdsHeaderWriter
from bothends.features.lost_events.manifest_writer import EVERY_S, EventManifestWriter
from bothends.stores import Store


class VerificationRelayHooks(RelayFeatureHooks):
    def __init__(self, store: Store, pipeline: PublishPipeline) -> None:
        self._pipeline = pipeline
        self._keeper = ResendArchiveWriter(pipeline.me, store.admin, pipeline.steps.held, pipeline.begin_fenced)
        self._later_events = LaterEventIdsHeaderWriter(store.admin)
        self._manifest_writer = EventManifestWriter(store, pipeline, self._keeper, self._later_events)
        pipeline.run(self._keeper.declare(pipeline.settings.keeps, starts=True))
        self._next_declaration_at = 0.0

    @property
    def stores_confirmed(self) -> bool:
        return bool(self._keeper.kept_sources)

    def before_sending(self, rows: Sequence[Row]) -> Sequence[Row]:
        if not any(map(is_resent, [row for row in rows if not row[TYPE]])):
            return rows
        self._keeper.flush()
        in_flight = self._pipeline.rows_in_flight()
        return self._pipeline.run(self._later_events.complete_headers(rows, in_flight, self._keeper.kept_sources))

    def on_confirmed(self, rows: Sequence[Row]) -> None:
        self._keeper.add(rows)

    def begin_storing(self) -> None:
        self._keeper.send()

    def before_settling(self) -> None:
        self._keeper.flush()

    def on_lanes_gained(self) -> None:
        """Reloads which sources keep their events, and clears the cached ids of later events. The lanes' former relay may have
        just begun to keep a source, and later events of its keys must be kept too."""
        self._declare_keeps()
        self._later_events.forget()

    def on_broker_away(self, now: float) -> None:
        """Keeps renewing the ``outbox_keep`` declaration while the broker is unavailable. Otherwise a relay without
        ``outbox_keep`` would assume that this relay has ended, and turn keeping off."""
        if now >= self._next_declaration_at:
            self._next_declaration_at = now + EVERY_S
            self._declare_keeps()

    def do_due_work(self, now: float) -> bool:
        return self._manifest_writer.write_due(now)

    def _declare_keeps(self) -> None:
        self._pipeline.run(self._keeper.declare(self._pipeline.settings.keeps))
