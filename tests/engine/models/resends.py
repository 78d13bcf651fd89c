"""Relays that keep what they publish, and an operator who resends it, whatever happens to relays and broker meanwhile.

The promises do not depend on which records a broker loses, so they are checked on the whole log: manifests list all that was
published, and a copy names every later event of its key that a consumer may have had before it.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import patch

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from bothends.base.codecs import manifests, resent
from bothends.engine.relay.records import ID
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.features.lost_events.resend import ResendDeliveryOptions, resend
from bothends.features.lost_events.resend_selection import ResendCriteria, select_events
from bothends.stores.lost_events import kept_events
from bothends.stores.steps import run
from tests.engine.models.brokers import number_of
from tests.engine.models.relays import ACT, TOPICS, Relays, precedes
from tests.engine.models.several import KEYS, After, afters
from tests.engine.models.simulation import Process

RESENDS_MAX = 3
choices = st.builds(
    ResendCriteria,
    st.just("model"),
    st.sampled_from([None, *TOPICS]),
    keys=st.sampled_from([frozenset(), *(frozenset([key.encode()]) for key in KEYS)]),
)


class Resends(Relays):
    def open(self, seed: int, topics: tuple[str, ...], partitions: int) -> None:
        super().open(seed, (*topics, *map(manifests.topic_for, topics)), partitions)
        self._stack.enter_context(patch.object(resent, "LATER_BYTES", 220))  # four ids: keys need probes
        self._stack.enter_context(patch.object(manifests, "IDS_MAX", 4))
        self._stack.enter_context(patch.object(manifests, "HEARTBEAT_S", 1e9))  # or it would never come to rest
        self.resends = 0

    def start_one(self) -> Process:
        self.settings = replace(self.settings, keeps={"model": 86_400.0})
        return super().start_one()

    # The operator

    @precondition(lambda self: self.resends < RESENDS_MAX and self.first and self.nobody_writes and not self.producers)
    @rule(choice=choices, between=afters, after=afters, first=st.sampled_from([False, False, True]))
    def resend(self, choice: ResendCriteria, between: After, after: After, first: bool) -> None:
        """Relays go on while the operator reads the question."""
        chosen = select_events(self.ground.store, partial(run, executor=self.ground.own), choice)
        self._stack.callback(chosen.close)
        self.after(between)
        for process in self.alive if first else ():
            process.kill()
        if self.nobody_writes:
            self.resends += 1
            try:
                resend(self.ground.store, self.ground.own, chosen, ResendDeliveryOptions(None, 1_000_000, first), ACT)
            except OperatorCommandRefused:
                assert first, "only a relay's registration may be in the way"
        self.after(after)

    # Promises

    def check(self) -> None:
        super().check()
        self.ids = {
            self._id(record): number_of(record.value)
            for topic in TOPICS
            for records in self.log.all(topic)
            for record in records
        }
        stored = self._kept()
        assert stored <= self.ids.keys(), "an event is kept that the broker has not confirmed"
        waiting = self.ground.waiting()
        assert not (
            gone := [
                number
                for id, number in self.ids.items()
                if id not in stored and number not in waiting and not self.events[number].exempt
            ]
        ), f"events {gone} are done, and not kept"
        assert self._listed() <= stored
        for topic in TOPICS:
            for records in self.log.all(topic):
                self._check_copies(records)

    @staticmethod
    def _id(record: Any) -> str:
        return dict(record.headers)["ce_id"].decode()

    def _kept(self) -> set[str]:
        pages = [id for (id,) in self.ground.rows(f"select id from {self.ground.table('kept')}")]
        found = run(kept_events.events_of(self.ground.store.admin, pages), self.ground.own)
        return {event[ID].decode() for events in found.values() for event in events}

    def _listed(self) -> set[str]:
        """Returns the ids in the manifests that have reached the broker."""
        listed: set[str] = set()
        for topic in TOPICS:
            by_number: dict[int, Any] = {}
            for record in (record for records in self.log.all(manifests.topic_for(topic)) for record in records):
                manifest, pages = manifests.decode(record.value)
                assert by_number.setdefault(manifest.number, pages) == pages, f"two manifests have the number {manifest.number}"
                assert manifest.again or manifest.number <= len(by_number), f"a manifest is left out before {manifest.number}"
                listed |= {id for _, by_type in pages for ids in by_type.values() for id in ids}
        return listed

    def _check_copies(self, records: list[Any]) -> None:
        """Only the first copy of each resend counts: a consumer drops the others as duplicates."""
        come: dict[bytes, list[str]] = {}
        asked: dict[tuple[str, bytes], dict[str, int]] = {}
        judged: set[tuple[str, str]] = set()
        for record in records:
            id, said, order = self._id(record), resent.find(record.headers), come.setdefault(record.key, [])
            if said is None:
                order += [id] * (id not in order)
                continue
            assert said.after is None, "a copy has passed the relay unchecked"
            probed = asked.setdefault((said.resend, record.key), {})
            if said.probe:
                probed |= dict(zip(said.later, said.places, strict=True))
            elif (said.resend, id) not in judged and not said.overtaken and not self._lacks_probes(said, records, record):
                named = {*said.later, *(other for other, place in probed.items() if said.probes and place > said.place)}
                later = [other for other in order[order.index(id) + 1 :] if self._must_follow(other, id)]
                assert named.issuperset(later), f"the copy of {self.ids[id]} could run after {[self.ids[o] for o in later]}"
            judged.add((said.resend, id * (not said.probe)))

    @staticmethod
    def _lacks_probes(said: resent.ResentEventHeader, records: list[Any], copy: Any) -> bool:
        """A probe that the broker has refused was passed over, and the consumer notices that."""
        before = (resent.find(one.headers) for one in records[: records.index(copy)] if one.key == copy.key)
        return len({one.probe for one in before if one and one.resend == said.resend} - {0}) < said.probes

    def _must_follow(self, other: str, id: str) -> bool:
        one, later = self.events[self.ids[id]], self.events[self.ids[other]]
        return precedes(one, later) and not one.exempt and not later.exempt

    def left(self) -> str:
        unlisted = self._kept() - self._listed()
        return super().left() or (f"no manifest lists {sorted(self.ids[id] for id in unlisted)}" if unlisted else "")
