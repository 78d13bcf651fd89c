"""Everything that the oracle forgives. Each rule quotes the words with which the manual or a command gives it up.

A rule is applied at the moment of the step that gives something up, and covers only effects that are missing then.
"""

import math
import time
from enum import Enum

from bothends.base.codecs import resent
from tests.histories.application import INBOX_KEEP_S, KEYS, TOPIC_OF, TYPE_OF
from tests.histories.clock import DAY_S
from tests.histories.ledger import effects_of

_HOMES = {"refund": "orders", "note": "orders"}
"""The consumers that read the events of these handlers while no release has them."""
_SAME_PAGE_S = 2


class Excuse(Enum):
    NO_HANDLER = "A consumer ignores a message if it has no handler for the message's type."
    BEFORE_ITS_START = (
        'A new consumer starts with the oldest event in its topic. To skip the existing events, pass `start="latest"`'
    )
    BEFORE_ITS_QUEUE = "A queue receives only the events that are published after the queue was created"
    BEFORE_ITS_RECORD = "On a queue broker, coverage starts at the time of the deployment."
    AT_THE_LOGS_EDGE = "already deleted records, coverage starts after the newest of the partitions' first remaining records."
    BEFORE_ITS_INBOX = "Coverage starts when the inbox is turned on."
    PURGED = "purges keep the consumer's inbox rows from the time of the loss onwards, for at most 30 days."
    SKIPPED = "skipped, and never handled"
    DISCARDED = "Close dead letters without handling their messages."
    DROPPED = "Drop a consumer's backlog of waiting messages."
    ERASED = "The erased messages are not sent."
    DISMISSED = "To end a report without resending, run `bothends missing dismiss CONSUMER`."
    BEFORE_A_DISMISSAL = "The `verified from` time moves forward past a dismissed manifest"
    NOT_KEPT = "Without that option, bothends is only as durable as your broker."
    NOT_VERIFIED = "A consumer with `inbox=False`, `at_most_once=True` or `format=` cannot detect lost events"
    RESTORED = "| A consumer's database is restored | Recent effects are lost."
    RESTORED_UNDER_OTHER_CODE = "Everything that the handlers wrote after the backup is gone."
    UNANSWERED = "If the broker loses a reply, the command is reported as unanswered"
    DECIDED_ANEW = "every race is decided again, and actions that operators took after the backup are lost."
    FINISHED_AFTER_ALL = (
        "An instance that had aborted can now finish. The old reply to its compensation then becomes a dead letter"
    )
    FINISHED_UNREPORTED = "Queue brokers do not retain old replies, so nothing reports these cases there."
    RESET_BACKWARDS = "will be handled (not in the inbox)"
    WAITING_REPEAT = "that duplicate is still handled once after you turn the inbox on."
    """Only these two allow a repeat."""


STILL_CLAIMED = {
    Excuse.BEFORE_ITS_RECORD,
    Excuse.AT_THE_LOGS_EDGE,
    Excuse.BEFORE_ITS_INBOX,
    Excuse.PURGED,
    Excuse.DISMISSED,
    Excuse.BEFORE_A_DISMISSAL,
    Excuse.NOT_KEPT,
    Excuse.NOT_VERIFIED,
    Excuse.RESTORED,
}
"""These events have never reached their consumer, so it must not call them verified."""


def _give_up(world, excuse, effects):
    if new := [one for one in effects if one not in world.ledger.given_up]:
        there = world.effects()
        world.ledger.given_up |= {one: excuse for one in new if one not in there}


def standing(world, *, has_worked=False):
    """Applies the rules that need no step, after the product has had time to work."""
    release, published = world.release, world.ledger.published()
    if has_worked or world.workers is not None:
        no_handler(world, _absent(world, set(_HOMES.values()) - world.paused))
    lost = [event for event in published if event.is_lost]
    _give_up(world, Excuse.NOT_KEPT, effects_of([event for event in lost if not event.is_kept], TYPE_OF))
    for handler, added_s in world.ledger.added_s.items() if not world.ground.has_positions else ():
        _give_up(world, Excuse.BEFORE_ITS_RECORD, effects_of([one for one in lost if one.published_s < added_s], [handler]))
    for handler, edge_s in world.ledger.edge_s.items():
        _give_up(world, Excuse.AT_THE_LOGS_EDGE, effects_of([one for one in lost if one.published_s <= edge_s], [handler]))
    for consumer in release.consumers:
        earlier = [one for one in lost if one.published_s < world.ledger.inbox_on_s.get(consumer.first_name, 0)]
        _give_up(world, Excuse.BEFORE_ITS_INBOX, effects_of(earlier, consumer.handlers))
        for topic, until_s in world.ledger.dismissed_s[consumer.first_name].items():
            earlier = [one for one in lost if one.topic == topic and one.published_s <= until_s]
            _give_up(world, Excuse.BEFORE_A_DISMISSAL, effects_of(earlier, consumer.handlers))
        if not consumer.verifies:
            for handler in world.ledger.has_had[consumer.first_name]:
                left_s = math.inf if handler in consumer.handlers else world.ledger.moved_s.get(handler, 0)
                _give_up(world, Excuse.NOT_VERIFIED, effects_of([one for one in lost if one.published_s < left_s], [handler]))


def no_handler(world, handlers):
    """A worker without these handlers has read what is published."""
    _give_up(world, Excuse.NO_HANDLER, effects_of(world.ledger.published(), handlers))


def before_its_start(world, handler, consumer):
    """A new handler is about to get a topic that its consumer has not read."""
    within_reach = _in_the_log(world, consumer) if consumer.start == "earliest" else set()
    earlier = [event for event in world.ledger.published() if event not in within_reach]
    excuse = Excuse.BEFORE_ITS_START if world.ground.has_positions else Excuse.BEFORE_ITS_QUEUE
    _give_up(world, excuse, effects_of(earlier, [handler]))
    world.ledger.edge_s.pop(handler, None)
    records = world.ground.records([TOPIC_OF[TYPE_OF[handler]]])
    firsts = {record.origin.partition: record for record in reversed(records)}.values()
    if edges_ms := [record.timestamp_ms for record in firsts if record.origin.offset]:
        world.ledger.edge_s[handler] = max(edges_ms) / 1000 + _SAME_PAGE_S


def reset(world, consumer, answer):
    """An operator has chosen a reset, with the preview ``answer``. One that the product prints or does excuses nothing."""
    skipped, again = set(), set()
    moves = {(move["topic"], move["partition"]): move for move in answer["moves"]}
    for record in world.ground.records():
        topic, partition, offset = record.origin
        if move := moves.get((topic, partition)):
            if move["position"] <= offset < move["to"]:
                skipped.add(world.ledger.event_of(record))
            elif offset >= move["to"] and not 0 <= move["position"] <= offset:
                again.add(world.ledger.event_of(record))
    _give_up(world, Excuse.SKIPPED, effects_of(skipped, [*consumer.handlers, *_absent(world, [consumer.first_name])]))
    if answer["again"]:
        _allow_repeats(world, consumer, again)


def _allow_repeats(world, consumer, events):
    """``RESET_BACKWARDS``: only of effects that this consumer's inbox never had, or may have forgotten."""
    own = f"select label, handler from effects where consumer = '{consumer.first_name}' and has_inbox = 1"
    recent = [event for event in events if time.time() - event.published_s < INBOX_KEEP_S]
    in_inbox = set(map(tuple, world.sql("stock", own))).intersection(effects_of(recent, consumer.handlers))
    _repeat(world, Excuse.RESET_BACKWARDS, set(effects_of(events, consumer.handlers)).intersection(world.effects()) - in_inbox)


def gets_an_inbox(world, consumer):
    parked = [
        world.ledger.events[one["id"]] for one in world.parked() if one["consumer"] in (consumer.full_name, consumer.group)
    ]
    _repeat(world, Excuse.WAITING_REPEAT, set(effects_of(parked, consumer.handlers)).intersection(world.effects()))


def forgotten(world, consumer):
    """Nothing is given up, but the inbox no longer has the earlier events, which matters to ``RESET_BACKWARDS``."""
    world.sql("stock", f"update effects set has_inbox = 0 where consumer = '{consumer.first_name}'")


def _repeat(world, excuse, effects):
    world.ledger.repeats.update(effects)
    world.ledger.repeated_by.update([excuse] if effects else [])


def used(ledger):
    return {*ledger.given_up.values(), *ledger.repeated_by, *ledger.trips_excused_by, *ledger.payments_excused_by}


def purged(world):
    """Only a consumer that does not read can have losses so old that it has not named."""
    old = [event for event in world.ledger.published() if event.is_lost and time.time() - event.published_s > 30 * DAY_S]
    for consumer in world.release.consumers:
        if world.workers is None or consumer.first_name in world.paused:
            _give_up(world, Excuse.PURGED, effects_of(old, consumer.handlers))


def discarded(world, consumer, event):
    """The event has reached the consumer after all, so this replaces an earlier excuse."""
    there = world.effects()
    world.ledger.given_up |= {one: Excuse.DISCARDED for one in effects_of([event], consumer.handlers) if one not in there}


def dropped(world, consumer, events):
    _give_up(world, Excuse.DROPPED, effects_of(events, consumer.handlers))


def erased(world, events, given_up):
    """``events`` are all of the key. A missing effect is excused only if the command has named its event. The others cannot be
    resent after a restore, nor to a handler of a later release."""
    there = world.effects()
    named = effects_of(given_up, TYPE_OF)
    if trip := world.ledger.trips.get(KEYS[0]):
        trip.start, trip.has_met_a_loss = None, True
    for event in events:
        event.is_kept = False
    world.ledger.given_up |= {
        one: Excuse.ERASED
        for one in effects_of(events, TYPE_OF)
        if one in named or one in there or one in world.ledger.given_up or not world.release.consumer_of(one[1])
    }


def dismissed(world, consumer, named, verified_from):
    """``named`` are the events that `missing list` showed, by their ids or by their missing manifests. ``verified_from`` is
    what it shows now for the topics of those."""
    world.ledger.dismissed_s[consumer.first_name] |= verified_from
    _give_up(world, Excuse.DISMISSED, effects_of(named, consumer.handlers))


def restored_consumer(world, release_then):
    """The manual's reset or resend must bring back whatever the log or the producer still has. It cannot for a handler
    that was added or moved since the backup."""
    published = world.ledger.published()
    moved = [handler for handler in TYPE_OF if _place(release_then, handler) != _place(world.release, handler)]
    _give_up(world, Excuse.RESTORED_UNDER_OTHER_CODE, effects_of(published, moved))
    kept = {event for event in published if event.can_be_resent()}
    for handler in TYPE_OF:
        within_reach = _in_the_log(world, world.release.consumer_of(handler)) if world.ground.has_positions else kept
        _give_up(world, Excuse.RESTORED, effects_of([event for event in published if event not in within_reach], [handler]))


def restored_trips(world, parts):
    """Queues cannot be read again, and ``stock`` keeps no commands to resend."""
    for trip in world.ledger.trips.values():
        trip.restores += parts - {"broker"}
        trip.has_met_a_loss |= not world.ground.has_positions or ("shop" in parts and not trip.sent)
        if "stock" in parts:  # DECIDED_ANEW
            trip.outcomes.add("finished")


def restored_payments(world, called_then):
    """``RESTORED``: the database has forgotten the calls since its backup, which had only those of ``called_then``."""
    for payment in world.ledger.payments.values():
        if payment.idempotency_key:
            payment.restores.append(payment.key not in called_then)


def uneven_trip(world, trip, *, has_finished_undone):
    """Returns the rule by which this instance of the saga may be half done at the end, or None."""
    if has_finished_undone and "stock" in trip.restores and not world.ground.has_positions:
        return Excuse.FINISHED_UNREPORTED
    if has_finished_undone:
        said = str([world.read(listed, "list", "--consumer", world.release.saga) for listed in ("dead", "keys")])
        return (
            Excuse.FINISHED_AFTER_ALL
            if "stock" in trip.restores and "was compensated before a database restore" in said
            else None
        )
    if not trip.has_met_a_loss:
        return None
    if any(one["key"] == trip.key for one in world.read("sagas", "list", "--stuck")):
        return Excuse.UNANSWERED
    if trip.restores:
        return Excuse.RESTORED
    return None if trip.sent or (trip.start and trip.start.can_be_resent()) else Excuse.NOT_KEPT


def _absent(world, consumers):
    """Returns the handlers that a later release may add to the consumers with these first names."""
    return [handler for handler, home in _HOMES.items() if home in consumers and not world.release.consumer_of(handler)]


def _place(release, handler):
    consumer = release.consumer_of(handler)
    return consumer and consumer.first_name


def _in_the_log(world, consumer):
    """Leaves out the copies that were resent for other consumers."""
    names = (consumer.full_name, consumer.group) if consumer else ()
    to = [(record, (copy := resent.find(record.headers)) and copy.to) for record in world.ground.records()]
    return {world.ledger.event_of(record) for record, named in to if named is None or any(one in names for one in named)}
