"""Redrives a dead letter: its message runs again, in the position of its key's order where it first failed.

In one transaction, the message goes back into ``parked`` with its position, its key becomes blocked and due now, and its
inbox row changes from dead to parked. Any worker then runs it; nothing is sent to the broker. Redriving twice has the
effect of once.

A dead letter is *overtaken* if later messages of its key were already handled: a redrive would apply an old event after newer
ones. A held key has not gone on, so its dead letter is not overtaken. For other keys, the broker's log is read from the dead
letter to the group's position, once per partition and up to a limit. What has expired or was not read counts as overtaken.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Literal

from bothends.brokers.contract import Broker
from bothends.codecs import erased
from bothends.codecs.cloudevents import is_name
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.message import Headers
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.dead_letters import let_key_go, locked, other_holds
from bothends.repairs.errors import Refused
from bothends.repairs.topic_records import pages
from bothends.stores.connection import Connection
from bothends.stores.consumers import seen
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import dead_letter_rows, effect_rows, inbox_rows, key_rows
from bothends.stores.operations.dead_letter_rows import DeadLetter
from bothends.stores.operations.inbox_rows import InboxKey
from bothends.stores.steps import Steps, run

__all__ = ["READ_MAX", "REFUSABLE", "Decision", "Outcome", "Sorted", "decision", "redrive", "refusal", "sort", "sorting"]

Outcome = Literal["redriven", "already_waiting", "already_done"]
READ_MAX = 100_000
"""Largest number of records that are read per partition to find overtaken dead letters."""
REFUSABLE = ("conflict", "outcome_unknown")
"""Reasons for which a redrive without decisions may be refused."""
_UNKNOWN = ("unknown", "in_progress")
_AGAINST = {
    "copy": "dead letter {letter} is a copy of dead letter {other}, which was redriven already; discard this one",
    "dead": "dead letter {letter}: {id} is dead letter {other} too, with other content; redrive or discard that one first",
    "processed": "dead letter {letter} is a conflict: {id} was processed with other content. Discard it, or have its producer "
    "send the second fact under an id of its own",
    "waiting": "dead letter {letter}: {id} waits for its run already, with another body; redrive this one if that fails",
}
"""The refusal for each kind of ``Namesake``."""


@dataclass(frozen=True, slots=True)
class Decision:
    """An operator's finding about one outside call whose outcome is unknown."""

    name: str
    verdict: Literal["repeat", "not-done", "done"]
    result: bytes | None = None

    def __str__(self) -> str:
        """Returns the text that ``decision`` parses."""
        return f"{self.name}={self.verdict}" + (f":{(self.result or b'null').decode()}" if self.verdict == "done" else "")


def decision(text: str) -> Decision:
    """Parses ``NAME=repeat``, ``NAME=not-done`` or ``NAME=done:JSON``. Raises ConfigError for anything else."""
    parts = re.fullmatch(r"(.+?)=(?:(repeat|not-done)|done:(.+))", text, re.DOTALL)  # a name may have a "=" of its own
    if parts is None:
        raise ConfigError(f"--effect takes NAME=repeat, NAME=not-done or NAME=done:JSON, not {text!r}")
    name, kind, result = parts.groups()
    if result is None:
        return Decision(name, "repeat" if kind == "repeat" else "not-done")
    try:
        json.loads(result)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"--effect {name}=done: {result[:200]!r} is not JSON ({error})") from error
    return Decision(name, "done", result.encode())


def redrive(admin: AdminSteps, letter_id: int, actor: Actor, decisions: Mapping[str, Decision] | None = None) -> Steps[Outcome]:
    """Redrives one dead letter.

    Raises Refused, before it has changed anything, if ``refusal`` has a reason.
    """
    letter = yield from locked(admin, letter_id)
    if letter.error == erased.ERROR:
        raise Refused(f"dead letter {letter_id} is erased, so it cannot be redriven; have its producer send a new event")
    if letter.state in ("redriven", "done"):
        return "already_waiting" if letter.state == "redriven" else "already_done"
    if why := (yield from refusal(admin, letter, decisions or {}, lock=True)):
        raise Refused(why)
    yield from _decide(admin, letter, decisions or {})
    outcome = yield from _inbox_back(admin, letter)
    if outcome != "redriven":
        yield from let_key_go(admin, letter)
        # Only a parked message closes a redriven dead letter. The one that waits has its own, or makes one if it fails.
        yield from dead_letter_rows.close(admin, letter_id, "done" if outcome == "already_done" else "discarded")
        detail = {"consumer": letter.consumer, "message_id": letter.message_id, "outcome": outcome}
        if outcome == "already_waiting":
            yield from audit(admin, actor, "dead discard", f"dead letter {letter_id}", detail)
        return outcome
    yield from _park(admin, letter)
    yield from dead_letter_rows.mark_redriven(admin, letter_id)
    yield from audit(
        admin,
        actor,
        "dead redrive",
        f"dead letter {letter_id}",
        {
            "consumer": letter.consumer,
            "message_id": letter.message_id,
            "redrives": letter.redrives + 1,
            "effects": {name: d.verdict for name, d in (decisions or {}).items()},
        },
    )
    return "redriven"


def refusal(
    admin: AdminSteps, letter: DeadLetter, decisions: Mapping[str, Decision], *, lock: bool = False
) -> Steps[str | None]:
    """Returns why the dead letter cannot be redriven with these decisions, or None. It only reads, so previews call it too."""
    if letter.reason == "conflict":
        return _AGAINST["processed"].format(letter=letter.id, id=letter.message_id)
    if decisions or letter.reason == "outcome_unknown":
        effects = yield from effect_rows.states(admin, letter.inbox, lock=lock)
        undecided = sorted({name for name, state, _ in effects if state in _UNKNOWN} - set(decisions))
        if letter.reason == "outcome_unknown" and undecided:
            return (
                f"dead letter {letter.id}: whether {undecided[0]!r} happened is unknown. Find out, then say so: "
                f"--effect {undecided[0]}=done:JSON with what it returned (null for nothing), {undecided[0]}=not-done, or "
                f"{undecided[0]}=repeat where the other side honours the key"
            )
        for name, made in decisions.items():
            if not any(_accepts_decision(effect, made) for effect in effects if effect.name == name):
                return f"dead letter {letter.id} has no open effect {name!r}; `bothends dead show {letter.id}` lists them"
    if (namesake := (yield from dead_letter_rows.namesake_of(admin, letter))) is not None:
        return _AGAINST[namesake.kind].format(letter=letter.id, id=letter.message_id, other=namesake.letter_id)
    return None


def _accepts_decision(effect: effect_rows.EffectState, made: Decision) -> bool:
    """A result that an operator gave may be replaced. A refusal after ``repeat`` leaves the earlier call open."""
    if effect.state == "refused":
        return effect.decided_by == "repeat"
    return effect.state in (*_UNKNOWN, "not_sent") or effect.decided_by == made.verdict == "done"


def _decide(admin: AdminSteps, letter: DeadLetter, decisions: Mapping[str, Decision]) -> Steps[None]:
    for name, made in decisions.items():
        # With "repeat", the operator overrides the handler's own if_unknown=, which would hold the key again.
        yield from effect_rows.decide(
            admin,
            letter.inbox,
            name,
            state="completed" if made.verdict == "done" else "not_sent",
            verdict=made.verdict,
            result=made.result,
        )


def _inbox_back(admin: AdminSteps, letter: DeadLetter) -> Steps[Outcome]:
    if (yield from inbox_rows.mark_parked(admin, letter.inbox)):
        return "redriven"
    is_processed = yield from inbox_rows.is_processed(admin, letter.inbox)
    if is_processed is None:
        return "redriven"  # no inbox row: the message could not be decoded, or the consumer has inbox=False
    return "already_done" if is_processed else "already_waiting"


def _park(admin: AdminSteps, letter: DeadLetter) -> Steps[None]:
    queue = letter.queue
    if letter.key is None:  # it could not be decoded, so it has no key: it waits alone, under its position in the log
        alone = f"{letter.topic}/{letter.partition}/{letter.offset}{letter.log and '/' + letter.log}"
        queue = queue._replace(keyed=False, key=alone.encode())
    # The key first: a worker that receives a later message of this key must find it blocked. If another dead letter holds the
    # key, the message waits until that one is settled; otherwise those behind that one would overtake it.
    if (
        not letter.keyed
        or not (yield from key_rows.is_held_once_locked(admin, queue))
        or not (yield from other_holds(admin, letter))
    ):
        yield from key_rows.block(admin, queue)
    yield from key_rows.park_letter(admin, queue, letter.id)


@dataclass(frozen=True, slots=True)
class Sorted:
    """Ready and overtaken dead letters. ``unsure`` counts those of ``overtaken`` whose range was not read to the end."""

    ready: Sequence[DeadLetter]
    overtaken: Sequence[DeadLetter] = ()
    unsure: int = 0


def sort(
    connection: Connection,
    admin: AdminSteps,
    broker_of: Callable[[str], Broker | None],
    letters: Sequence[DeadLetter],
    *,
    read_max: int = READ_MAX,
) -> Sorted:
    """Runs ``sorting`` without a time limit."""
    return run(sorting(admin, broker_of, letters, read_max), connection)


def sorting(
    admin: AdminSteps,
    broker_of: Callable[[str], Broker | None],
    letters: Sequence[DeadLetter],
    read_max: int,
) -> Steps[Sorted]:
    """Sorts ``letters`` into ready and overtaken ones. ``broker_of`` gives the broker of a consumer; without one, each dead
    letter whose key is not held counts as unsure."""
    partitions: dict[tuple[str, str, int], list[DeadLetter]] = {}
    for letter in letters:
        if letter.old_copy or not letter.keyed or letter.key is None:
            continue
        if not (yield from key_rows.is_held(admin, letter.queue)):
            partitions.setdefault((letter.consumer, letter.topic, letter.partition), []).append(letter)
    resent = [letter for letter in letters if letter.old_copy and letter.keyed]  # later events lie before them in the log
    gone = {letter.id for letter in resent}
    unsure = sum(letter.reason != "late" for letter in resent)
    for (consumer, _, _), group in partitions.items():
        broker = broker_of(consumer)
        try:
            found, whole = (set[int](), False) if broker is None else (yield from _overtaken(admin, broker, group, read_max))
        except (ConfigError, PositionLost, PublishError):  # told as unsure: the redrive itself needs no broker
            found = set[int]()
            whole = False
        gone |= found if whole else {letter.id for letter in group}
        unsure += 0 if whole else len(group) - len(found)
    return Sorted([x for x in letters if x.id not in gone], [x for x in letters if x.id in gone], unsure)


def _overtaken(admin: AdminSteps, broker: Broker, group: Sequence[DeadLetter], read_max: int) -> Steps[tuple[set[int], bool]]:
    """Returns the ids of the overtaken dead letters in ``group``, which are of one consumer and partition, and whether all
    records up to the consumer's position were read."""
    one = group[0]
    topic = one.topic
    partition = one.partition
    name = (yield from consumer_row(admin, one.consumer)).group
    position, low = next(((x.position, x.low) for x in broker.lag(name, [topic]) if x.partition == partition), (-1, 0))
    log = broker.topic_ids([topic]).get(topic, "")
    by_key: dict[bytes | None, list[tuple[int, int]]] = {}
    for letter in group:
        # If the topic was deleted and created again since, all of its records are later.
        offset = letter.offset if letter.log in ("", log) else -1
        by_key.setdefault(letter.record_key, []).append((letter.id, offset))
    begin = min(offset for letters in by_key.values() for _, offset in letters) + 1
    expired = begin < min(low, position)
    ignored = set((yield from seen(admin, "ignored", one.consumer_id)))
    ignored -= set((yield from seen(admin, "received", one.consumer_id)))
    found = set[int]()
    records = (record for page in pages(broker, topic, partition, max(begin, low), position) for record in page)
    for record in islice(records, read_max):
        for id_, offset in by_key.get(record.key, ()):
            if (
                offset < record.origin.offset
                and id_ not in found
                and (yield from _was_processed(admin, one.consumer_id, record.headers, ignored))
            ):
                found.add(id_)
    return found, not expired and next(records, None) is None


def _was_processed(admin: AdminSteps, consumer: int, headers: Headers, ignored: set[str]) -> Steps[bool]:
    names = {name.lower(): value.decode(errors="replace") for name, value in headers}
    if not is_name(names.get("ce_id", "")) or not is_name(names.get("ce_source", "")):
        return True  # a foreign format: handled, since the group's position is past it
    is_processed = yield from inbox_rows.is_processed(admin, InboxKey(consumer, names["ce_id"], names["ce_source"]))
    if is_processed is None:  # no row: ignored, or purged since
        return names.get("ce_type") not in ignored
    return is_processed
