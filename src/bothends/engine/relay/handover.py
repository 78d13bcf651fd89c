"""Decides when a relay that cannot reach the broker hands its work over to other relays, and when it rejoins them.

The relays tell each other through their registrations. While one is paused, the others ping the broker, and show whether it
answers. See ADR 82.
"""

import math
import time

from bothends.core.backoff import PAUSE_MAX_S
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.engine.relay.retries import BROKER_TIMEOUT_S
from bothends.errors import PublishError
from bothends.telemetry import logs

_log = logs.get("relay")

REACHES_BROKER = "reaches the broker"
"""Begins the ``detail`` of a relay whose latest ping was answered. Other releases compare this text, so it must not change."""
STANDBY_REASON = "only other relays have reached the broker"
PING_EVERY_S = PAUSE_MAX_S
STANDBY_PING_EVERY_S = 20.0
"""Seconds between two pings of a relay without lanes, so that operators learn of a lost route before that relay is needed."""
_FAILED_PINGS_MIN = 3
"""The failed pings in a row that pause a relay without lanes. Fewer may be due to lost packets."""
HANDOVER_AFTER_S = 2 * PING_EVERY_S
"""Seconds for which the broker must answer another relay, but not this one. It is longer than the time between two pings,
because relays notice the beginning and the end of a common outage at different times."""


class RelayHandover:
    """Compares one relay's access to the broker with that of the other relays. Times are seconds of a monotonic clock."""

    def __init__(self, pipeline: PublishPipeline, *, stands_by: bool) -> None:
        self._pipeline = pipeline
        self.stands_by = stands_by
        """Whether this relay has handed its work over. It then takes no lanes, and does not read the write-ahead log."""
        self.is_due = False
        """Whether this relay must hand its work over now."""
        self.reaches_broker = False
        """Whether the broker has answered the latest ping that this relay sent because another relay is paused."""
        self._pinged_at = time.monotonic()
        self._failed_pings = 0
        self._others_reach_since = math.inf

    # While this relay can publish

    def ping_if_due(self, now: float, *, others_are_paused: bool) -> PublishError | None:
        """Pings the broker from time to time, if another relay needs to know the answer or this relay has no lanes. Returns an
        error if this relay should pause. One that has lanes never should, since it notices an outage when it publishes."""
        pipeline = self._pipeline
        has_lanes = bool(pipeline.fetcher.lanes)
        # A relay without a broker of its own could not publish the other relay's events.
        is_asked = others_are_paused and pipeline.settings.has_own_broker
        self.reaches_broker = self.reaches_broker and is_asked
        every_s = PING_EVERY_S if is_asked or self._failed_pings else STANDBY_PING_EVERY_S
        if (has_lanes and not is_asked) or now < self._pinged_at + every_s:
            return None
        self._pinged_at = now
        try:
            pipeline.broker.ping(BROKER_TIMEOUT_S)
        except PublishError as error:
            self.reaches_broker = False
            self._failed_pings += 1
            return error if self._failed_pings >= _FAILED_PINGS_MIN and not has_lanes else None
        self.reaches_broker = is_asked
        self._failed_pings = 0
        return None

    # While this relay is paused

    def watch_others(self, now: float) -> None:
        """Reads what the other relays show. Call it after each renewal."""
        self.reaches_broker = False
        others = self._pipeline.run(self._pipeline.steps.leases.states(self._pipeline.me))
        if any(other.state == "ok" and other.detail.startswith(REACHES_BROKER) for other in others):
            self._others_reach_since = min(self._others_reach_since, now)
        else:
            self._others_reach_since = math.inf
        # Even without a broker, some relay must watch the replication slot, and move its messages into the outbox table.
        if all(other.state != "ok" and other.source == "standby" for other in others):
            self._rejoin("no other relay does the work")

    def note_failed_probe(self, now: float) -> None:
        self.is_due = not self.stands_by and now - self._others_reach_since >= HANDOVER_AFTER_S

    def note_answered_probe(self) -> None:
        """A relay whose broker answers keeps its work even if publishing fails. The broker would probably refuse the same
        events from any relay, and they would be passed back and forth."""
        self.is_due = False
        self._failed_pings = 0
        self._others_reach_since = math.inf
        self._rejoin("the broker answers")

    def _rejoin(self, reason: str) -> None:
        if self.stands_by:
            self.stands_by = False
            _log.info("relay_rejoined", relay=self._pipeline.me, reason=reason)
