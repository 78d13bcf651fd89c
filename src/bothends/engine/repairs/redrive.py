"""Redrives a dead letter: its message runs again, at the position in its key's order where it first failed.

In one transaction, the message goes back into ``parked`` with its position, its key becomes blocked and due now, and its inbox
row changes from dead to parked. Any worker then runs it; nothing is sent to the broker. Redriving is idempotent.

A dead letter is *overtaken* if later messages of its key were already handled: a redrive would apply an old event after newer
ones. A key has not advanced past the dead letter that holds it. For other dead letters, the broker's log is read from the dead
letter to the group's position and a little beyond, once per partition and up to a limit. If records that the consumer may have
handled have expired, were deleted with their topic or were not read, the dead letter counts as overtaken.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Literal

from bothends.base.codecs import erased
from bothends.base.codecs.cloudevents import is_name
from bothends.brokers.contract import Broker, Lag
from bothends.core.open_calls import needs_decision
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.engine.repairs.dead_letters import is_held_by_other_letter, locked, release_held_key
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.topic_records import pages
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.message import Headers, Record
from bothends.stores.consumers import seen
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows, inbox_rows, key_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.operations.inbox_rows import InboxKey
from bothends.stores.steps import Steps

Outcome = Literal["redriven", "already_waiting", "already_done"]
READ_MAX = 100_000
"""Largest number of records that are read per partition to find overtaken dead letters."""
_AHEAD_MAX = 5_000
"""Largest number of records that are read beyond the group's position, which waits for its oldest unfinished record."""
REFUSABLE = ("conflict", "outcome_unknown")
"""Reasons for which a redrive without decisions may be refused."""
_UNKNOWN = ("unknown", "in_progress")
_AGAINST = {
    "copy": "dead letter {letter} is a duplicate of dead letter {other}, which was redriven already; discard this one",
    "dead": "dead letter {letter}: {id} is also dead letter {other}, with different content; redrive or discard that one first",
    "processed": (
        "dead letter {letter} is a conflict: {id} was processed with different content. Discard it, or have its producer send "
        "the second event with a new id"
    ),
    "waiting": (
        "dead letter {letter}: {id} is already waiting to be handled, with a different body; redrive this dead letter if that "
        "message fails"
    ),
}
"""The refusal for each kind of ``MessageWithSameId``."""


@dataclass(frozen=True, slots=True)
class UnknownEffectDecision:
    """An operator's decision about an external call whose outcome is unknown: it was done, was not done, or should be
    repeated."""

    name: str
    verdict: Literal["repeat", "not-done", "done"]
    result: bytes | None = None

    def __str__(self) -> str:
        """Returns the text that ``decision`` parses."""
        return f"{self.name}={self.verdict}" + (f":{(self.result or b'null').decode()}" if self.verdict == "done" else "")


def decision(text: str) -> UnknownEffectDecision:
    """Parses ``NAME=repeat``, ``NAME=not-done`` or ``NAME=done:JSON``. Raises ConfigError for anything else."""
    parts = re.fullmatch(r"(.+?)=(?:(repeat|not-done)|done:(.+))", text, re.DOTALL)  # a name may have a "=" of its own
    if parts is None:
        raise ConfigError(f"--effect takes NAME=repeat, NAME=not-done or NAME=done:JSON, not {text!r}")
    name, kind, result = parts.groups()
    if result is None:
        return UnknownEffectDecision(name, "repeat" if kind == "repeat" else "not-done")
    try:
        json.loads(result)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"--effect {name}=done: {result[:200]!r} is not JSON ({error})") from error
    return UnknownEffectDecision(name, "done", result.encode())


def redrive(
    admin: AdminSteps, letter_id: int, actor: AuditActor, decisions: Mapping[str, UnknownEffectDecision] | None = None
) -> Steps[Outcome]:
    """Parks a dead letter's message again, so that a worker runs it, and returns the outcome.

    Raises OperatorCommandRefused, before it has changed anything, if ``refusal`` returns a reason.
    """
    letter = yield from locked(admin, letter_id)
    if letter.error == erased.ERROR:
        raise OperatorCommandRefused(
            f"dead letter {letter_id} is erased, so it cannot be redriven; have its producer send a new event"
        )
    if letter.state in ("redriven", "done"):
        return "already_waiting" if letter.state == "redriven" else "already_done"
    if why := (yield from refusal(admin, letter, decisions or {}, lock=True)):
        raise OperatorCommandRefused(why)
    yield from _decide(admin, letter, decisions or {})
    outcome = yield from _reopen_inbox_row(admin, letter)
    if outcome != "redriven":
        yield from release_held_key(admin, letter)
        # A redriven dead letter is closed only when its parked message ends, and none is parked here, so close it now. A
        # message that is already waiting has its own dead letter, or gets one if it fails.
        yield from dead_letter_rows.close(admin, letter_id, "done" if outcome == "already_done" else "discarded")
        detail: dict[str, object] = {"consumer": letter.consumer, "message_id": letter.message_id, "outcome": outcome}
        if outcome == "already_waiting":
            yield from audit(admin, actor, "dead discard", f"dead letter {letter_id}", detail)
        return outcome
    yield from _park(admin, letter)
    yield from dead_letter_rows.mark_redriven(admin, letter_id)
    effects = {name: d.verdict for name, d in (decisions or {}).items()}
    detail = {"consumer": letter.consumer, "message_id": letter.message_id, "redrives": letter.redrives + 1, "effects": effects}
    yield from audit(admin, actor, "dead redrive", f"dead letter {letter_id}", detail)
    return "redriven"


def refusal(
    admin: AdminSteps, letter: DeadLetter, decisions: Mapping[str, UnknownEffectDecision], *, lock: bool = False
) -> Steps[str | None]:
    """Returns why the dead letter cannot be redriven with these decisions, or None. It only reads, so previews call it too."""
    if letter.reason == "conflict":
        return _AGAINST["processed"].format(letter=letter.id, id=letter.message_id)
    if decisions or letter.reason == "outcome_unknown":
        effects = yield from inbox_rows.states(admin, letter.inbox, lock=lock)
        undecided = sorted({name for name, state, _ in effects if state in _UNKNOWN} - set(decisions))
        if needs_decision(letter.reason, letter.error) and undecided:
            return (
                f"dead letter {letter.id}: it is unknown whether the call {undecided[0]!r} took effect. Find out, then pass "
                f"--effect {undecided[0]}=done:JSON with what it returned (null for nothing), {undecided[0]}=not-done, or "
                f"{undecided[0]}=repeat if the other system honours the idempotency key"
            )
        for name, verdict in decisions.items():
            if not any(_accepts_decision(effect, verdict) for effect in effects if effect.name == name):
                return f"dead letter {letter.id} has no open effect {name!r}; `bothends dead show {letter.id}` lists them"
    if (namesake := (yield from dead_letter_rows.find_message_with_same_id(admin, letter))) is not None:
        return _AGAINST[namesake.kind].format(letter=letter.id, id=letter.message_id, other=namesake.letter_id)
    return None


def _accepts_decision(effect: inbox_rows.ExternalCallState, verdict: UnknownEffectDecision) -> bool:
    """Returns whether an operator may decide the outcome of this external call. A result that an operator gave may be replaced.
    If the call was refused after a ``repeat`` decision, the outcome of the earlier call is still unknown."""
    if effect.state == "refused":
        return effect.decided_by == "repeat"
    return effect.state in (*_UNKNOWN, "not_sent") or effect.decided_by == verdict.verdict == "done"


def _decide(admin: AdminSteps, letter: DeadLetter, decisions: Mapping[str, UnknownEffectDecision]) -> Steps[None]:
    for name, verdict in decisions.items():
        # With "repeat", the operator overrides the handler's own if_unknown=, which would hold the key again.
        state: Literal["completed", "not_sent"] = "completed" if verdict.verdict == "done" else "not_sent"
        yield from inbox_rows.decide(admin, letter.inbox, name, state=state, verdict=verdict.verdict, result=verdict.result)


def _reopen_inbox_row(admin: AdminSteps, letter: DeadLetter) -> Steps[Outcome]:
    if (yield from inbox_rows.mark_parked(admin, letter.inbox)):
        return "redriven"
    is_processed = yield from inbox_rows.is_processed(admin, letter.inbox)
    if is_processed is None:
        return "redriven"  # no inbox row: the message could not be decoded, or the consumer has inbox=False
    return "already_done" if is_processed else "already_waiting"


def _park(admin: AdminSteps, letter: DeadLetter) -> Steps[None]:
    queue = letter.queue
    # The message could not be decoded, so it has no key. Park it under its position in the log.
    if letter.key is None:
        position_key = f"{letter.topic}/{letter.partition}/{letter.offset}{letter.log and '/' + letter.log}"
        queue = queue._replace(keyed=False, key=position_key.encode())
    # Block the key before parking the message: a worker that receives a later message of this key must find it blocked. If
    # another dead letter holds the key, leave it held until that dead letter is closed. Otherwise the messages behind that dead
    # letter would overtake it.
    if (
        not letter.keyed
        or not (yield from key_rows.is_held_once_locked(admin, queue))
        or not (yield from is_held_by_other_letter(admin, letter))
    ):
        yield from key_rows.block(admin, queue)
    yield from key_rows.park_letter(admin, queue, letter.id)


@dataclass(frozen=True, slots=True)
class OvertakenLetters:
    """The ids of the dead letters that later messages of their key have overtaken, or may have."""

    certain: set[int]
    unsure: set[int]
    """Those that could not be checked completely."""

    def __contains__(self, letter_id: int) -> bool:
        return letter_id in self.certain or letter_id in self.unsure


def find_overtaken(
    admin: AdminSteps, broker_of: Callable[[str], Broker | None], letters: Sequence[DeadLetter], read_max: int = READ_MAX
) -> Steps[OvertakenLetters]:
    """Finds the dead letters that later messages of their key have overtaken. ``broker_of`` returns a consumer's broker; if it
    returns None, each dead letter that does not hold its key counts as unsure."""
    keyed = [letter for letter in letters if letter.keyed and letter.key is not None]
    holders = yield from dead_letter_rows.holders_among(admin, [letter.id for letter in keyed])
    found = OvertakenLetters(set(), set())
    partitions: dict[tuple[str, str, int], list[DeadLetter]] = {}
    for letter in keyed:
        # A resent copy comes after its key's later events in the log, so reading on from it would not find them.
        if letter.old_copy:
            (found.certain if letter.reason == "late" else found.unsure).add(letter.id)
        elif letter.id not in holders:
            partitions.setdefault((letter.consumer, letter.topic, letter.partition), []).append(letter)
    for (consumer, _, _), group in partitions.items():
        in_group = OvertakenLetters(set(), {letter.id for letter in group})
        if (broker := broker_of(consumer)) is not None:
            # Report these as unsure instead of failing, since the redrive itself needs no broker.
            with suppress(ConfigError, PositionLost, PublishError):
                in_group = yield from _search_partition(admin, broker, group, read_max)
        found.certain.update(in_group.certain)
        found.unsure.update(in_group.unsure)
    return found


def _search_partition(admin: AdminSteps, broker: Broker, group: Sequence[DeadLetter], read_max: int) -> Steps[OvertakenLetters]:
    """Finds the overtaken dead letters in ``group``, which are of one consumer and partition."""
    first = group[0]
    topic = first.topic
    name = (yield from consumer_row(admin, first.consumer)).group
    missing = Lag(topic, first.partition, position=-1, low=0, high=0)
    lag = next((lag for lag in broker.lag(name, [topic]) if lag.partition == first.partition), missing)
    log = broker.topic_ids([topic]).get(topic, "")
    # If the topic was deleted and created again since, all of its records are later.
    offsets = {letter.id: letter.offset if letter.log in ("", log) else -1 for letter in group}
    by_key: dict[bytes | None, list[int]] = {}
    for letter in group:
        by_key.setdefault(letter.record_key, []).append(letter.id)
    ignored = set((yield from seen(admin, "ignored", first.consumer_id)))
    ignored -= set((yield from seen(admin, "received", first.consumer_id)))
    begin = max(min(offsets.values()) + 1, lag.low)
    behind = _records(broker, lag, begin, lag.position)
    ahead = _records(broker, lag, max(begin, lag.position), lag.high)
    certain = set[int]()
    for record in chain(islice(behind, read_max), islice(ahead, min(read_max, _AHEAD_MAX))):
        offset = record.origin.offset
        earlier = [id_ for id_ in by_key.get(record.key, ()) if offsets[id_] < offset and id_ not in certain]
        if earlier and (yield from _was_processed(admin, first.consumer_id, record.headers, ignored, offset < lag.position)):
            certain.update(earlier)
    has_read_behind, has_read_ahead = (next(records, None) is None for records in (behind, ahead))

    def is_checked(offset: int) -> bool:
        if offset < 0:  # the deleted topic may have had later records
            return False
        if lag.position <= offset:  # a position that was reset or lost does not say how far the consumer has come
            return has_read_ahead and lag.low <= offset + 1
        return has_read_behind and min(lag.low, lag.position) <= offset + 1

    return OvertakenLetters(certain, {id_ for id_, offset in offsets.items() if not is_checked(offset)} - certain)


def _records(broker: Broker, lag: Lag, begin: int, end: int) -> Iterator[Record]:
    return chain.from_iterable(pages(broker, lag.topic, lag.partition, begin, end))


def _was_processed(admin: AdminSteps, consumer: int, headers: Headers, ignored: set[str], is_settled: bool) -> Steps[bool]:
    """Returns whether the consumer has handled a record. ``is_settled`` says that the group's position is past it."""
    names = {name.lower(): value.decode(errors="replace") for name, value in headers}
    if not is_name(names.get("ce_id", "")) or not is_name(names.get("ce_source", "")):
        return is_settled  # a foreign format
    is_processed = yield from inbox_rows.is_processed(admin, InboxKey(consumer, names["ce_id"], names["ce_source"]))
    if is_processed is None:  # no row: unread, ignored, or purged since
        return is_settled and names.get("ce_type") not in ignored
    return is_processed
