"""Judges each payment by the provider's record and by what commands print, and resolves its dead letter as an operator does."""

from collections import Counter

from tests.histories.excuses import Excuse
from tests.histories.faults import Fault
from tests.histories.payments import CONSUMERS

_ROUNDS_MAX = 4
"""Enough for a first call, its retry, a redrive and a discard."""


def letters(world):
    listed = world.read("dead", "list", "--service", "stock", "--limit", "10000") if world.ledger.payments else []
    return [letter for letter in listed if letter["consumer"] in CONSUMERS]


def retrying(world):
    listed = world.read("keys", "list") if world.ledger.payments else []
    return [key for key in listed if key["consumer"] in CONSUMERS and key["state"] == "parked"]


def retry(world):
    """Returns whether any payment has waited for its retry."""
    keys = retrying(world)
    for key in keys:
        world.change("keys", "retry", key["key"], "--consumer", key["consumer"], "--topic", key["topic"])
    return bool(keys)


def check_named(world, key):
    """The latest command has ended the message with this key. Returns its payment if the command had to name the call."""
    payment = world.ledger.payments.get(key)
    if payment is None or payment.idempotency_key is None or payment.is_reported or any(payment.restores):
        return None
    if payment.idempotency_key not in world.said:
        raise Fault("silent_doubt", f"a command ends {_story(payment)}, and says only: {world.said or 'nothing'}")
    return payment


def given_up(world, key):
    """The latest command has ended the message with this key for good, so no dead letter is left to name the call."""
    if payment := check_named(world, key):
        payment.is_reported = True


def resolve(world):
    """Retries the payments that wait, and closes their dead letters by the provider's record. Returns whether any will run."""
    will_run = retry(world)
    for letter in letters(world):
        payment = world.ledger.payments.get(letter["key"])
        verb, *options = _remedy(letter, payment)
        if world.change("dead", verb, str(letter["id"]), "--consumer", letter["consumer"], *options):
            will_run |= verb == "redrive"
    return will_run


def _remedy(letter, payment):
    if letter["reason"] == "outcome_unknown":
        payment.is_reported |= payment.idempotency_key in letter["error"]
        return "redrive", "--effect", f'charge=done:"{payment.key}"' if payment.charges else "charge=not-done"
    return ("redrive",) if letter["reason"] == "maybe_handled" and payment.idempotency_key is None else ("discard",)


def check_payments(world):
    """Holds once `health` is followed."""
    if not world.ledger.payments:
        return
    for _ in range(_ROUNDS_MAX):
        if not resolve(world):
            break
        world.settle()
    else:
        raise Fault("no_cure", "`bothends dead redrive --effect`")
    receipts = Counter(label for (label,) in world.sql("stock", "select label from receipts"))
    for payment in world.ledger.payments.values():
        world.note(_story(payment))
        if payment.charges > 1 + len(payment.restores) or receipts[payment.key] > 1:
            raise Fault("doubled", _story(payment))
        if payment.idempotency_key and not payment.is_reported:
            if not any(payment.restores):
                raise Fault("silent_doubt", _story(payment))
            world.ledger.payments_excused_by.add(Excuse.RESTORED)
        if payment.charges > 1:
            world.ledger.payments_excused_by.add(Excuse.RESTORED)
        world.counts["reported calls"] += payment.is_reported


def _story(payment):
    return f"{payment.key} ({payment.case}, charges: {payment.charges})"
