"""Judges a world by the rows that its handlers have written, and by what the product's commands claim about them."""

import time
from contextlib import closing
from datetime import datetime

from bothends.base.codecs.manifests import HEARTBEAT_S
from bothends.stores import open_store
from tests.histories.application import TYPE_OF
from tests.histories.clock import MINUTE_S
from tests.histories.excuses import STILL_CLAIMED
from tests.histories.faults import Fault
from tests.histories.ledger import effects_of

_SHOWN = 4
_UNFINISHED_S = 20 * MINUTE_S
"""A single message is reported as failing after 15 minutes."""
_WITH_KEYS = {
    "shop": {"outbox": "key", "delayed": "key", "held": "key", "timers": "key"},
    "stock": {"parked": "record_key", "dead_letters": "record_key", "blocked_keys": "key", "sagas": "key"},
}


def check_no_repeats(world):
    doubled = [effect for effect, count in world.effects().items() if count > 1 + world.ledger.repeats[effect]]
    _refuse("doubled", doubled)
    rejected = world.sql("stock", "select label, consumer from rejections group by label, consumer, name having count(*) > 1")
    _refuse("doubled", [(label, f"{consumer}.on_dead") for label, consumer in rejected])


def check_nothing_is_early(world):
    early = [event.label for event in world.ledger.published() if event.published_s < event.due_s - MINUTE_S]
    _refuse("early", [(label, "publish") for label in early])


def check_commit_order(world):
    """P4, as far as the relay is concerned: the first copies of a key's events reach the broker in the order of commits."""
    latest, overtaking = {}, []
    for event in world.ledger.published():
        if event.is_ordered:
            if event.record < latest.get((event.topic, event.key), 0):
                overtaking.append((event.label, "publish"))
            latest[event.topic, event.key] = event.record
    _refuse("overtaken", overtaking)


def check_shares(world, consumer, keys):
    """``keys`` are new, and each has a limit of one run a day. An outage puts keys into a line of its own."""
    _refuse("over_limit", [(key, consumer) for key in keys if world.runs[consumer, key] > 1])
    waiting = [] if world.has_had_outage else world.waiting_keys()
    _refuse("starved", [(key, consumer) for key in keys if key in waiting and not world.runs[consumer, key]])


def check_outage_is_over(world, ids):
    """These events have met an outage of an hour, and nobody has run a command since."""
    dead = [letter["message_id"] for letter in world.dead_letters() if letter["reason"] != "maybe_handled"]
    left = {*dead, *(message["id"] for message in world.parked())}
    _refuse("stranded", [(world.ledger.events[id].label, "handle") for id in ids if id in left])


def check_erased(world, key):
    for service, columns in _WITH_KEYS.items():
        store = open_store(world.ground.urls[service])
        with closing(store.connect()) as connection:
            for table, column in columns.items():
                rows = store.admin.sql(f"select 1 from {{s}}.{table} where {column} = :key", key=key.encode())
                if connection.execute(rows).rows:
                    raise Fault("not_erased", f"{table} of {service}")


def check_unfinished_is_explained(world):
    """Holds before an operator has mended or started anything. A finding about another consumer explains nothing."""
    if _find_unexplained(world):
        world.settle(world.ground.compare_s)  # The clock may have leapt, or a process have stopped, a moment ago.
        _refuse("unexplained", _find_unexplained(world))


def _find_unexplained(world):
    """Events that the broker has lost are not unfinished; ``Look`` judges those."""
    ledger, there = world.ledger, world.effects()
    old = [event for event in ledger.events.values() if event.due_s < time.time() - _UNFINISHED_S and not event.is_lost]
    unfinished = [
        (event, consumer, effect)
        for event in old
        for consumer in world.release.consumers
        for effect in effects_of([event], consumer.handlers)
        if effect not in there and effect not in ledger.given_up
    ]
    if not unfinished:
        return []
    committed = {label for (label,) in world.sql("shop", "select label from orders")}
    health = world.read("health")
    places = {problem["where"] for problem in (*health["findings"], *health["warnings"])}
    waiting = {
        (key["consumer"], key["topic"], key["key"]) for key in world.read("keys", "list", "--limit", "10000") if _may_wait(key)
    }
    return [
        effect
        for event, consumer, effect in unfinished
        if event.label in committed
        and not any(
            name in places or (name, event.topic, event.key) in waiting for name in (consumer.full_name, consumer.group)
        )
        and not (event.published_s is None and "outbox shop" in places)
    ]


def _may_wait(key):
    """A key waits for a limit or an outage, or has begun to fail only lately."""
    return key["state"] == "waiting" or key["age_s"] < _UNFINISHED_S


class Look:
    """What the tables and the commands say at one moment. ``missing`` is the answer of `missing list`."""

    def __init__(self, world, missing):
        self._world, self._ledger = world, world.ledger
        self.health = world.read("health")
        self.missing = missing
        self.dead = world.dead_letters() if not self.health["ok"] else []
        self._parked = world.parked() if not self.health["ok"] else []
        self._effects = world.effects()
        committed = {label for (label,) in world.sql("shop", "select label from orders")}
        self._events = [event for event in self._ledger.events.values() if event.label in committed]

    def owed(self):
        """Returns the effects that are due, and have neither happened nor been given up."""
        long_ago_s = time.time() - self._world.ground.settle_s / 2
        due = [event for event in self._events if event.published_s is not None or event.due_s < long_ago_s]
        handlers = [handler for handler in TYPE_OF if self._world.release.consumer_of(handler)]
        return [one for one in effects_of(due, handlers) if one not in self._effects and one not in self._ledger.given_up]

    def named(self, consumer, *, beyond_repair=False):
        """Returns the events that the consumer misses: by their ids, or as perhaps lost with a manifest that never came.
        A finding ``not_verified`` outlasts its repair, so with ``beyond_repair`` it stands only for what is not kept."""
        events = self._listed(self.missing["events"], consumer, "id")
        for entry in self._verified(consumer):
            since_s = _seconds(entry["until"]) - self._world.ground.settle_s
            lost = [one for one in self._published(entry["topic"]) if one.is_lost and one.published_s > since_s]
            if entry["manifests_missing"]:
                events += lost
            elif self._is_reported_as_not_verified(entry):
                events += [one for one in lost if not (beyond_repair and one.can_be_resent())]
        return events

    def lack_manifests(self, consumer):
        """Returns the topics of which the consumer misses manifests."""
        return [entry["topic"] for entry in self._verified(consumer) if entry["manifests_missing"]]

    def verified_from(self, consumer, topics):
        """Returns by topic from when the consumer verifies it, at most now. A relay takes a while to note an event."""
        entries = [entry for entry in self._verified(consumer) if entry["topic"] in topics]
        margin_s = self._world.ground.settle_s / 2
        return {entry["topic"]: min(time.time(), _seconds(entry["since"]) + margin_s) for entry in entries}

    def shown(self):
        """Returns the effects whose events are dead letters, or are named as missing."""
        found = []
        for consumer in self._world.release.consumers:
            events = self._listed(self.dead, consumer, "message_id") + self.named(consumer, beyond_repair=True)
            found += effects_of(events, self._ledger.has_had[consumer.first_name])
        return found

    def hidden(self):
        shown = self.shown()
        return [effect for effect in self.owed() if effect not in shown]

    def has_silent_source(self):
        """Returns whether manifests have stopped coming, of which the product tells only after ten minutes."""
        return any(not entry["ended"] and entry["age_s"] > 2 * HEARTBEAT_S for entry in self.missing["verified"])

    def check_claims(self):
        """Holds whenever the product has had time to compare."""
        if self.health["ok"]:
            _refuse("green", self.owed())
        for consumer in self._world.release.consumers:
            self._check_rejections(consumer)
            listed = self._listed(self.missing["events"], consumer, "id")
            lost = effects_of(
                [event for event in listed if not (event.is_lost and event.has_waited_in_a_backup)], consumer.handlers
            )
            lost = [one for one in lost if self._ledger.decided.get(one, consumer.first_name) == consumer.first_name]
            _refuse("falsely_lost", [effect for effect in lost if effect in self._effects])
            for entry in self._verified(consumer):
                absent = self._absent(consumer, entry)
                _refuse("falsely_verified", absent if len(absent) > entry["unverified"] else [])

    def check_nothing_is_hidden(self):
        """Holds once the operator has done all that the product asks for."""
        _refuse("hidden", self.hidden())

    def _check_rejections(self, consumer):
        failed = self._listed([letter for letter in self.dead if letter["reason"] == "permanent"], consumer, "message_id")
        rows = self._world.sql("stock", f"select label from rejections where consumer = '{consumer.first_name}'")
        rejected = {label for (label,) in rows}
        _refuse("not_rejected", [(one.label, f"{consumer.first_name}.on_dead") for one in failed if one.label not in rejected])

    def _absent(self, consumer, entry):
        """Returns the missing effects of the stretch that ``entry`` calls verified. A relay takes a while to note an event."""
        since_s = _seconds(entry["since"])
        until_s = _seconds(entry["until"]) - self._world.ground.settle_s / 2
        come = self._listed(self.dead, consumer, "message_id") + self._listed(self._parked, consumer, "id")
        events = [one for one in self._published(entry["topic"]) if since_s <= one.published_s < until_s and one not in come]
        return [
            effect
            for handler in consumer.handlers
            for effect in effects_of(
                [one for one in events if one.published_s > self._ledger.moved_s.get(handler, 0)], [handler]
            )
            if effect not in self._effects and self._ledger.given_up.get(effect) in (None, *STILL_CLAIMED)
        ]

    def _is_reported_as_not_verified(self, entry):
        return any(one["kind"] == "not_verified" and entry["resend"] in one["fix"] for one in self.health["findings"])

    def _published(self, topic):
        return [event for event in self._events if event.topic == topic and event.published_s is not None]

    def _verified(self, consumer):
        return [entry for entry in self.missing["verified"] if entry["consumer"] in (consumer.full_name, consumer.group)]

    def _listed(self, rows, consumer, field):
        return [self._ledger.events[row[field]] for row in rows if row["consumer"] in (consumer.full_name, consumer.group)]


def check_lag(world):
    for consumer in world.read("status")["consumers"]:
        if (consumer["lag"] or 0) > world.ledger.records:
            raise Fault("false_lag", f"{consumer['lag']} for {consumer['consumer']}, of {world.ledger.records}")


def _seconds(text):
    return datetime.fromisoformat(text).timestamp()


def _refuse(kind, effects):
    if effects:
        shown = ", ".join(f"{handler}({label})" for label, handler in effects[:_SHOWN])
        raise Fault(kind, shown + (f" and {len(effects) - _SHOWN} more" if len(effects) > _SHOWN else ""))
