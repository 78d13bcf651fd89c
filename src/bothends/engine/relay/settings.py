"""Defines the settings of one relay, among them the policies for events that the broker refuses."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from bothends.base.config.settings import Source
from bothends.base.registry import ConfluentRegistryClient
from bothends.brokers.second_broker import SecondBroker
from bothends.core.retry import PUBLISH_ATTEMPTS, Retry
from bothends.engine.relay.records import SOURCE, Row, is_resent
from bothends.stores.contract import RelayLeaseSteps
from bothends.stores.meta import PUBLISH
from bothends.stores.steps import StepFunctionRunner

_STORED_FIELDS = ("attempts", "first_s", "factor", "cap_s", "then")


@dataclass(frozen=True, slots=True)
class RelaySettings:
    """The settings of one relay. Times are in seconds. ``renew_s`` must be well below ``lease_s``, which should be the same for
    all relays of a database. With ``adopt`` the relay publishes to this broker although the database records another one."""

    publish: Retry = field(default_factory=lambda: Retry(PUBLISH_ATTEMPTS, then="hold"))
    """Policy for events that the broker refuses, if their service has stored none of its own."""
    policies: Mapping[str, Retry] = field(default_factory=dict)
    """The policies of this application's services, by the source of their events."""
    lease_s: float = 4.0
    renew_s: float = 1.0
    batch_max: int = 2000
    """Most rows in one page, 16 to 10,000."""
    source: Source = "poll"
    """Where events are read: the outbox table (``poll``), PostgreSQL's write-ahead log (``wal``), or messages in that log
    (``message``). ``auto`` reads the log if the server allows it."""
    wal_budget_mb: int = 1024
    """Most megabytes of write-ahead log that the relay's replication slot may retain, 16 to 1,000,000."""
    in_flight_max: int = 16
    """Most pages that are sent and not yet recorded as published, at least 2."""
    poll_busy_s: float = 0.003
    poll_idle_s: float = 0.05
    silence_s: float = 10.0
    """A publisher that has unconfirmed records and reports nothing for this long is replaced by a new one."""
    adopt: bool = False
    count_topics: bool = False
    """Whether published records are counted by topic, for metrics."""
    runtime_dir: str | None = None
    registry: ConfluentRegistryClient | None = None
    """The schema registry that assigns ids to schemas. With None, as in the test kit, each record carries its schema in a
    header."""
    second_broker: SecondBroker | None = None
    has_own_broker: bool = True
    """False if the service only has the second broker. The relay is then given an empty one, which it does not record."""
    keeps: Mapping[str, float | None] = field(default_factory=dict)
    """The seconds for which this application's services keep published events, by source. None: not at all."""


class PublishRetryPolicies:
    """Finds the retry policy for an event that the broker has rejected. Applications can share an outbox, so a relay may
    publish other applications' events. Each relay therefore stores its own application's policies in the database, where the
    other relays read them."""

    def __init__(self, leases: RelayLeaseSteps, run: StepFunctionRunner, settings: RelaySettings) -> None:
        self._leases = leases
        self._run = run
        self._settings = settings
        for source, policy in settings.policies.items():
            encoded = json.dumps({name: getattr(policy, name) for name in _STORED_FIELDS})
            if run(leases.stamp(PUBLISH + source, encoded)) != encoded:
                run(leases.restamp(PUBLISH + source, encoded))

    def for_row(self, row: Row) -> Retry:
        """Returns the retry policy for this row. A resent copy always gets a limited number of attempts and then lets its key
        pass, because it must not hold up the key's new events."""
        policy = self._find_policy_of_source(row[SOURCE])
        return replace(policy, attempts=policy.attempts or PUBLISH_ATTEMPTS, then="pass") if is_resent(row) else policy

    def _find_policy_of_source(self, source: str) -> Retry:
        """Returns the retry policy for the events of ``source``. Another application's policy is read from the database each
        time, because rejections are rare."""
        if source in self._settings.policies:
            return self._settings.policies[source]
        encoded = self._run(self._leases.recorded(PUBLISH + source))
        return self._settings.publish if encoded is None else Retry(**json.loads(encoded))
