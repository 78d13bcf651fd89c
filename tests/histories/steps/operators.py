"""The verbs of the command line. Those for one consumer take the one that has the handler ``refund``, which releases move."""

import time
from datetime import UTC, datetime

from bothends.base.codecs import resent
from tests.histories import excuses, oracle, payment_oracle, repairs, trips
from tests.histories.application import KEYS
from tests.histories.clock import MINUTE_S
from tests.histories.ledger import effects_of
from tests.histories.payments import CONSUMERS as CASHIERS
from tests.histories.steps.step import require, step

_EVERYTHING = "100d"


def _chosen(world):
    return world.release.consumer_of("refund") or world.release.consumer("orders")


@step(in_triples=True)
def pause(world):
    consumer = _chosen(world)
    require(consumer.first_name not in world.paused)
    if world.change("consumers", "pause", consumer.full_name):
        world.settle()
        world.paused.add(consumer.first_name)


@step
def resume(world):
    require(world.paused)
    for consumer in world.release.consumers:
        world.change("consumers", "resume", consumer.full_name)
    world.paused.clear()


@step
def mute_briefly(world):
    """The mute is ended again, because the checks rely on the findings of `health`."""
    problem = ("no_worker", _chosen(world).full_name)
    if world.change("mute", *problem, "--until", "1d", "--reason", "planned"):
        world.settle()
        world.change("unmute", *problem)


@step(in_triples=True)
def reset_to_earliest(world):
    _reset_chosen(world, "earliest")


@step(in_triples=True)
def reset_to_latest(world):
    _reset_chosen(world, "latest")


@step
def reset_to_a_time(world):
    """Backwards for a consumer that keeps up, and forwards for one with an older backlog."""
    _reset_chosen(world, datetime.fromtimestamp(time.time() - 2 * MINUTE_S, UTC).isoformat())


def _reset_chosen(world, to):
    require(world.ground.has_positions)
    with world.stopped(relay=False):
        reset(world, _chosen(world), to)
        if to == "earliest":
            reset_for_saga(world, world.release.saga, trips.RECEIVER)


@step
def rebuild(world):
    """The effects of the events that the broker still has are the read model, which is emptied and replayed."""
    require(world.ground.has_positions)
    consumer = _chosen(world)
    with world.stopped(relay=False):
        if answer := world.change("consumers", "reset", consumer.full_name, "--to", "earliest", "--again"):
            events = {world.ledger.event_of(record) for record in world.ground.records() if _is_for(consumer, record)}
            for label, handler in effects_of(events, consumer.handlers):
                own = f"label = '{label}' and handler = '{handler}' and consumer = '{consumer.first_name}'"
                world.sql("stock", f"delete from effects where {own}")
            excuses.reset(world, consumer, answer)


def _is_for(consumer, record):
    copy = resent.find(record.headers)
    return copy is None or (
        not copy.probe and (copy.to is None or not {consumer.full_name, consumer.group}.isdisjoint(copy.to))
    )


def reset_for_saga(world, *consumers):
    if world.release.has_saga and world.ground.has_positions:
        for consumer in consumers:
            world.change("consumers", "reset", consumer, "--to", "earliest")


def reset(world, consumer, to):
    if answer := world.change("consumers", "reset", consumer.full_name, "--to", to):
        excuses.reset(world, consumer, answer)


@step
def redrive(world):
    letters = world.dead_letters()
    require(letters or world.failures or payment_oracle.letters(world))
    repairs.mend_causes(world)
    repairs.redrive(world, letters)
    payment_oracle.resolve(world)


@step
def discard(world):
    consumer = _chosen(world)
    letters = world.dead_letters("--consumer", consumer.full_name)
    of_payments = payment_oracle.letters(world)
    require(letters or of_payments)
    for letter in of_payments:
        if world.change("dead", "discard", str(letter["id"]), "--consumer", letter["consumer"]):
            payment_oracle.given_up(world, letter["key"])
    if letters and world.change(
        "dead", "discard", *(str(letter["id"]) for letter in letters), "--consumer", consumer.full_name
    ):
        for letter in letters:
            excuses.discarded(world, consumer, world.ledger.events[letter["message_id"]])


@step
def retry_all(world):
    """The cause of the failures is fixed, and all messages that wait for a retry run now."""
    require(world.read("keys", "list", "--group", "fingerprint"))
    world.failures.clear()
    world.change("keys", "retry", "--all")


@step
def skip(world):
    """The first message of each key that waits for a retry becomes a dead letter."""
    keys = [key for key in world.read("keys", "list") if key["state"] == "parked"]
    require(keys)
    for key in keys:
        if key["consumer"] == trips.RECEIVER:
            world.ledger.trip_of(key["key"]).outcomes.add("StepFailed")
        world.change("keys", "skip", key["key"] or key["message_id"], "--consumer", key["consumer"], "--topic", key["topic"])
        if key["consumer"] in CASHIERS:
            payment_oracle.check_named(world, key["key"])


@step
def drop(world):
    """What waits behind a failed message has not begun. Workers are stopped only so that it is known what has gone."""
    consumer = _chosen(world)

    def waiting():
        return {one["id"] for one in world.parked() if one["consumer"] == consumer.full_name}

    cashiers = {key["consumer"] for key in payment_oracle.retrying(world)}
    require(waiting() or cashiers)
    with world.stopped(relay=False):
        for cashier in cashiers:  # these have begun, so they must stay
            world.change("consumers", "drop", cashier)
        before = waiting()
        if answer := world.change("consumers", "drop", consumer.full_name):
            gone = before - waiting()
            assert len(gone) <= answer["dropped"]
            assert not gone & {one["id"] for one in answer["listed"]}
            excuses.dropped(world, consumer, [world.ledger.events[id] for id in gone])


@step
def erase(world):
    """One of the two keys, with all that is unhandled. Relays are stopped for it, as the guide says."""
    with world.stopped(workers=False):
        answer = world.change("erase", "--key", KEYS[0], "--unhandled", "--shared")
        if is_erased := answer and answer["erased"]:
            payment_oracle.given_up(world, KEYS[0])
            oracle.check_erased(world, KEYS[0])
    if is_erased:
        events = world.ledger.events
        of_key = [one for one in events.values() if one.key == KEYS[0]]
        excuses.erased(world, of_key, [events[one["id"]] for one in answer["given_up"] if one["id"] in events])


@step
def erase_but_keep_topics(world):
    """Every topic is kept, so no loss is excused."""
    kept = [part for topic in world.ground.topics for part in ("--keep-topic", topic)]
    with world.stopped(workers=False):
        world.change("erase", "--key", KEYS[0], "--unhandled", *kept)


@step
def dismiss(world):
    consumer = _chosen(world)
    look = oracle.Look(world, world.missing())
    named, topics = look.named(consumer), look.lack_manifests(consumer)
    if world.change("missing", "dismiss", consumer.full_name):
        excuses.dismissed(world, consumer, named, oracle.Look(world, world.missing()).verified_from(consumer, topics))


@step(in_triples=True)
def resend(world):
    """Everything that is kept, for every consumer."""
    world.change("outbox", "resend", "--all-consumers", "--since", _EVERYTHING)


@step
def resend_the_latest(world):
    world.change("outbox", "resend", "--for", _chosen(world).full_name, "--since", "3m")


@step(in_triples=True)
def recover(world):
    """Steps 1 to 4 of "Recover from the loss of the whole broker" in how-to/lost-events.md, whether or not it is lost."""
    world.stop()
    world.change("topics", "recover")
    resend_unverified(world)
    world.start()


def resend_unverified(world):
    """Resends "from the oldest *verified until* of its consumers, or from any earlier time"."""
    untils = {(one["consumer"], one["topic"]): one["until"] for one in world.missing()["verified"]}
    needed = [untils.get((consumer.full_name, topic)) for consumer in world.release.consumers for topic in consumer.topics]
    world.change("outbox", "resend", "--first", "--all-consumers", "--since", min(needed) if all(needed) else _EVERYTHING)


@step
def restart_with_adopt(world):
    world.stop()
    world.start(adopt=True)


@step
def follow_health(world):
    """Runs whatever commands are printed, as the end of every history does."""
    repairs.repair(world)
