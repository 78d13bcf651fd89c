"""What a user could observe: what was sent and published, what the provider saw, and which rows were committed."""

import re
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from random import Random
from typing import NamedTuple

from bothends import Permanent, Unavailable
from tests.histories.features.plans import Message

_LABEL = re.compile(rb'"label":"([^"]+)"')


class Run(NamedTuple):
    at_s: float
    result: str
    """``done``, ``refused`` (the provider is down), ``failed``, ``timed out`` (after it took effect), or ``avoided`` (the
    handler has not reached its call)."""
    not_sent: bool


@dataclass(eq=False)
class Entry:
    """What has become of one message."""

    message: Message
    earlier: list
    """The entries of its key that must be handled before it."""
    id: str | None = None
    due_s: float | None = None
    published_s: float | None = None
    runs: list[Run] = field(default_factory=list)
    effects: list[float] = field(default_factory=list)
    """When each was committed."""
    removed: tuple[float, str] | None = None
    """When and by what it was taken back. It must not run afterwards."""
    may_be_lost: bool = False
    """Whether an operator has given it up without being told whether it will run."""
    has_died: bool = False
    open_call: str | None = None
    """The idempotency key of its call that has timed out, until an operator has been told of that call."""
    idle_s: int = 0
    """For how long it has waited without a cause."""

    @property
    def label(self):
        return self.message.label

    @property
    def is_given_up(self):
        return not self.effects and (self.removed is not None or self.may_be_lost)


class Ledger:
    def __init__(self, plan):
        self.plan = plan
        self.began_s = time.time()
        self.is_repaired = False
        self.entries = {}
        self.by_id = {}
        self.erased_keys = set()
        self.notes = defaultdict(list)
        """By label and word, when the application has committed a row other than an effect."""
        self.counts = Counter()
        self.faults = {}
        self.transcript = []
        for message in sorted(plan.messages, key=lambda one: one.version):
            earlier = [one for one in self.entries.values() if one.message.key == message.key and message.kind == "event"]
            self.entries[message.label] = Entry(message, earlier)

    @property
    def now_s(self):
        return time.time() - self.began_s

    def note(self, line):
        self.transcript.append(f"{self.now_s:7.1f} {line}")

    def fault(self, kind, detail):
        """Keeps the first fault of each kind. The history goes on, so that one fault hides no other."""
        if kind not in self.faults:
            self.faults[kind] = detail
            self.note(f"FAULT {kind}: {detail}")

    def of(self, consumer):
        return [one for one in self.entries.values() if one.message.consumer == consumer]

    def is_down(self, tenant):
        return any(from_s <= self.now_s < to_s and tenant in tenants for from_s, to_s, tenants in self.plan.downs)

    def has_begun(self, entry, before_s=float("inf")):
        return any(not run.not_sent for run in entry.runs if run.at_s < before_s)

    def avoids_call(self, label):
        """Returns whether the handler must return without its call, or raises Permanent if it must fail without it."""
        entry = self.entries[label]
        if entry.open_call is None:
            return False
        self.note(f"{entry.message.trait} before its call: {label}")
        entry.runs.append(Run(self.now_s, "avoided", not_sent=True))
        if entry.message.trait == "rejected":
            raise Permanent("the order is cancelled")
        return True

    def call_provider(self, *labels, key=None):
        """One request, which is carried out for all of these messages or for none."""
        entries = [self.entries[label] for label in labels]
        error, not_sent = None, False
        if any(self.is_down(one.message.tenant) for one in entries):
            not_sent = Random(f"{labels} {len(entries[0].runs)}").random() < self.plan.not_sent_share
            error = Unavailable("provider", not_sent=not_sent)
        elif not self.is_repaired and any(one.message.trait == "broken" for one in entries):
            error = Permanent("it is not repaired yet")
        elif any(one.message.trait == "flaky" and all(run.result != "failed" for run in one.runs) for one in entries):
            error = ValueError("it fails once")
        result = "done" if error is None else "refused" if isinstance(error, Unavailable) else "failed"
        if error is None and entries[0].message.times_out:
            result, error, entries[0].open_call = "timed out", TimeoutError("the provider does not answer"), key
        self.note(f"{result}{', not sent' * not_sent}: {' '.join(f'{one.label} ({one.message.tenant})' for one in entries)}")
        self.counts[f"runs {result}"] += 1
        for one in entries:
            one.runs.append(Run(self.now_s, result, not_sent))
        if error is not None:
            raise error

    def entry_of(self, record):
        """Equal calls of a task have the same body, and are known by their ids."""
        label = _LABEL.search(record.value or b"")
        return self.by_id.get(dict(record.headers).get("ce_id", b"").decode()) or (label and self.entries[label[1].decode()])

    # What ``wiring.py`` asks

    def loses(self, record):
        return False

    def confirmed(self, record, *, is_lost):
        if (entry := self.entry_of(record)) and entry.published_s is None:
            entry.id, entry.published_s = dict(record.headers)["ce_id"].decode(), self.now_s
            self.by_id[entry.id] = entry
