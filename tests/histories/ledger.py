"""What a history knows without asking the product: the events, what became of them at the broker, and what was given up."""

import json
import time
from collections import Counter, defaultdict
from dataclasses import dataclass

from bothends.base.codecs import manifests, resent
from tests.histories import payments, trips
from tests.histories.application import KEYS, OUTBOX_KEEP_S, TOPIC_OF, TYPE_OF


@dataclass(eq=False)
class Event:
    label: str
    type: str
    due_s: float
    key: str = KEYS[0]
    is_ordered: bool = False
    """Whether it has a place in the order of its key. Delayed events and timers have none."""
    published_s: float | None = None
    """When the broker first confirmed it."""
    record: int = 0
    """How many records the broker had confirmed then."""
    is_kept: bool = False
    """Whether the producer had ``outbox_keep`` then."""
    is_lost: bool = False
    """Whether the broker has dropped it at some time, read or not."""
    has_waited_in_a_backup: bool = False
    """Whether a restored producer has published it again. Then "it is named as missing even if it has run before"."""

    @property
    def topic(self):
        return TOPIC_OF[self.type]

    def can_be_resent(self):
        return self.is_kept and time.time() - self.published_s < OUTBOX_KEEP_S


class Ledger:
    """An *effect* is the pair of an event's label and a handler."""

    def __init__(self):
        self.events = {}
        """By id, in the order of their commits."""
        self.given_up = {}
        """The excuse of each effect that need not happen."""
        self.repeats = Counter()
        """How often more than once an effect may happen."""
        self.repeated_by = set()
        """The excuses for that."""
        self.decided = {}
        """By effect, the consumer in which the operator has redriven it as ``maybe_handled``. No other one can know of that."""
        self.dismissed_s = defaultdict(dict)
        """By consumer and topic, up to when the dismissal of a manifest has given up lost events."""
        self.added_s = {}
        self.moved_s = {}
        """By handler, when a release last added it, and when one last gave it to another consumer."""
        self.edge_s = {}
        """By handler, the newest of the partitions' first records when it got a topic from which some were removed."""
        self.inbox_on_s = {}
        """By a consumer's first name, when a release last gave it an inbox with the producer's ids."""
        self.has_had = defaultdict(set)
        """The handlers that each consumer has or had, by its first name."""
        self.trips = {}
        """The instances of the saga, by key."""
        self.trips_excused_by = set()
        self.payments = {}
        """The provider's records, by key."""
        self.payments_excused_by = set()
        self.records = 0
        self.loses_events = self.loses_manifests = False
        self.keeps = True

    def loses(self, record):
        """Returns whether the broker confirms this record without storing it."""
        return self.loses_manifests if record.topic.endswith(manifests.SUFFIX) else self.loses_events

    def confirmed(self, record, *, is_lost):
        self.records += 1
        if record.topic.endswith(manifests.SUFFIX) or record.topic == payments.TOPIC:
            return
        if record.topic in trips.TOPICS:
            self._note_trip(record, is_lost)
            return
        event = self.event_of(record)
        if event.published_s is None:
            event.published_s, event.record, event.is_kept = time.time(), self.records, self.keeps
        copy = resent.find(record.headers)
        if copy is not None and copy.resend == resent.RESTORE:  # the page that kept it is not in the backup
            event.has_waited_in_a_backup, event.is_kept = True, self.keeps
        event.is_lost |= is_lost

    def _note_trip(self, record, is_lost):
        if is_lost:
            self._lose_messages_of_trips()
        if record.topic == trips.STARTS:
            trip = self.trips[record.key.decode()]
            trip.start = trip.start or Event(trip.key, "wanted", 0, trip.key, published_s=time.time(), is_kept=self.keeps)
        elif record.topic == trips.COMMANDS:
            label = record.key.decode()
            self.trip_of(label).sent.add(label)
        elif record.topic == trips.ENDS:
            ends, id = self.trips[record.key.decode()].ends, dict(record.headers)["ce_id"]
            ends.pop(id, None)
            ends[id] = json.loads(record.value)["outcome"]

    def _lose_messages_of_trips(self):
        for trip in self.trips.values():
            trip.has_met_a_loss = True

    def trip_of(self, label):
        return self.trips[label.rpartition("-")[0]]

    def event_of(self, record):
        return self.events[dict(record.headers)["ce_id"].decode()]

    def published(self):
        return [event for event in self.events.values() if event.published_s is not None]

    def lose(self, events):
        for event in events:
            event.is_lost = True
            self._lose_messages_of_trips()


def effects_of(events, handlers):
    return [(event.label, handler) for event in events for handler in handlers if TYPE_OF[handler] == event.type]
