"""Decides when a relay that cannot reach the broker hands its work over to other relays, and when it rejoins them.

The relays tell each other through their registrations. While one is paused, the others ping the broker, and show whether it
answers. While none is paused, this costs nothing. See ADR 82.
"""

import math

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
        self._next_ping_at = 0.0
        self._others_reach_since = math.inf

    # While this relay can publish

    def ping_for_others(self, now: float, *, others_are_paused: bool) -> PublishError | None:
        """Pings the broker if another relay needs to know the answer and a ping is due. Returns the error of a failed ping."""
        pipeline = self._pipeline
        # A relay without a broker of its own could not publish the other relay's events.
        if not others_are_paused or not pipeline.settings.has_own_broker:
            self._forget_ping()
        elif now >= self._next_ping_at:
            self._next_ping_at = now + PING_EVERY_S
            try:
                pipeline.broker.ping(BROKER_TIMEOUT_S)
            except PublishError as error:
                self.reaches_broker = False
                return error
            self.reaches_broker = True
        return None

    def _forget_ping(self) -> None:
        self.reaches_broker = False
        self._next_ping_at = 0.0

    # While this relay is paused

    def watch_others(self, now: float) -> None:
        """Reads what the other relays show. Call it after each renewal."""
        self._forget_ping()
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
        self._others_reach_since = math.inf
        self._rejoin("the broker answers")

    def _rejoin(self, reason: str) -> None:
        if self.stands_by:
            self.stands_by = False
            _log.info("relay_rejoined", relay=self._pipeline.me, reason=reason)
