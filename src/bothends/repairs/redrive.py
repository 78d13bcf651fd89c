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
from bothends.codecs.cloudevents import is_name
from bothends.errors import ConfigError, PositionLost, PublishError
from bothends.message import Headers
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.dead_letters import INBOX, DeadLetter, is_held, let_key_go, locked, other_holds
from bothends.repairs.errors import Refused
from bothends.repairs.topic_records import pages
from bothends.stores.common.parked_messages import KEY
from bothends.stores.connection import Connection
from bothends.stores.consumers import seen
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps, run

__all__ = ["READ_MAX", "REFUSABLE", "Decision", "Outcome", "Sorted", "decision", "redrive", "refusal", "sort", "sorting"]

Outcome = Literal["redriven", "already_waiting", "already_done"]
READ_MAX = 100_000
"""Largest number of records that are read per partition to find overtaken dead letters."""
REFUSABLE = ("conflict", "outcome_unknown")
"""Reasons for which a redrive without decisions may be refused."""
_UNKNOWN = ("unknown", "in_progress")
_EFFECTS = "consumer = :consumer and message_id = :id and source = :source"
_HASH = "(select hash from {s}.dead_letters where id = :letter)"
_NAMESAKES = f"""select 'copy', d.id from {{s}}.dead_letters d where {_EFFECTS} and state in ('redriven', 'done')
        and redrives > 0 and hash = {_HASH} and hash <> (select hash from {{s}}.inbox where {INBOX} and state in ('d', 'x'))
    union all select 'dead', d.id from {{s}}.dead_letters d where {_EFFECTS} and state = 'open' and reason <> 'conflict'
        and hash <> {_HASH} and hash = (select hash from {{s}}.inbox where {INBOX} and state = 'd')
    union all select 'processed', null from {{s}}.inbox where {INBOX} and state = 'p' and hash <> {_HASH}
        and length(hash) > 0 and length({_HASH}) > 0
    union all select 'waiting', null from {{s}}.parked where {INBOX}
        and body <> (select body from {{s}}.dead_letters where id = :letter)
        and exists (select 1 from {{s}}.inbox where {INBOX} and state = 'k')
    order by 1 limit 1"""
"""What stands against a redrive if the dead letter's inbox row belongs to another content, and so tells nothing of its runs."""
_AGAINST = {
    "copy": "dead letter {letter} is a copy of dead letter {other}, which was redriven already; discard this one",
    "dead": "dead letter {letter}: {id} is dead letter {other} too, with other content; redrive or discard that one first",
    "processed": "dead letter {letter} is a conflict: {id} was processed with other content. Discard it, or have its producer "
    "send the second fact under an id of its own",
    "waiting": "dead letter {letter}: {id} waits for its run already, with another body; redrive this one if that fails",
}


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
    if letter.state in ("redriven", "done"):
        return "already_waiting" if letter.state == "redriven" else "already_done"
    if why := (yield from refusal(admin, letter, decisions or {}, lock="{lock}")):
        raise Refused(why)
    yield from _decide(admin, letter, decisions or {})
    outcome = yield from _inbox_back(admin, letter)
    if outcome != "redriven":
        yield from let_key_go(admin, letter)
        # Only a parked message closes a redriven dead letter. The one that waits has its own, or makes one if it fails.
        state = "done" if outcome == "already_done" else "discarded"
        yield admin.sql(
            "update {s}.dead_letters set state = :state, changed_at = {now} where id = :id", state=state, id=letter_id
        )
        detail = {"consumer": letter.consumer, "message_id": letter.message_id, "outcome": outcome}
        if outcome == "already_waiting":
            yield from audit(admin, actor, "dead discard", f"dead letter {letter_id}", detail)
        return outcome
    yield from _park(admin, letter)
    yield admin.sql(
        "update {s}.dead_letters set state = 'redriven', redrives = redrives + 1, changed_at = {now} where id = :id",
        id=letter_id,
    )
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


def refusal(admin: AdminSteps, letter: DeadLetter, decisions: Mapping[str, Decision], lock: str = "") -> Steps[str | None]:
    """Returns why the dead letter cannot be redriven with these decisions, or None. It only reads, so previews call it too."""
    if letter.reason == "conflict":
        return _AGAINST["processed"].format(letter=letter.id, id=letter.message_id)
    if decisions or letter.reason == "outcome_unknown":
        found = yield admin.sql(f"select name, state, decided_by from {{s}}.effects where {_EFFECTS} {lock}", **letter.inbox)
        undecided = sorted({name for name, state, _ in found.rows if state in _UNKNOWN} - set(decisions))
        if letter.reason == "outcome_unknown" and undecided:
            return (
                f"dead letter {letter.id}: whether {undecided[0]!r} happened is unknown. Find out, then say so: "
                f"--effect {undecided[0]}=done:JSON with what it returned (null for nothing), {undecided[0]}=not-done, or "
                f"{undecided[0]}=repeat where the other side honours the key"
            )
        for name, made in decisions.items():
            if not any(
                state in (*_UNKNOWN, "not_sent") or by == made.verdict == "done" for one, state, by in found.rows if one == name
            ):
                return f"dead letter {letter.id} has no open effect {name!r}; `bothends dead show {letter.id}` lists them"
    for what, other in (yield admin.sql(_NAMESAKES, **letter.inbox, letter=letter.id)).rows:
        return _AGAINST[what].format(letter=letter.id, id=letter.message_id, other=other)
    return None


def _decide(admin: AdminSteps, letter: DeadLetter, decisions: Mapping[str, Decision]) -> Steps[None]:
    for name, made in decisions.items():
        # With "repeat", the operator overrides the handler's own if_unknown=, which would hold the key again.
        yield admin.sql(
            f"update {{s}}.effects set state = :state, decided_by = :verdict, changed_at = {{now}}, result = case "
            f"when :state = 'completed' then cast(:result as {admin.blob}) else result end where {_EFFECTS} and name = :name",
            **letter.inbox,
            name=name,
            state="completed" if made.verdict == "done" else "not_sent",
            verdict=made.verdict,
            result=made.result,
        )


def _inbox_back(admin: AdminSteps, letter: DeadLetter) -> Steps[Outcome]:
    changed = yield admin.sql(
        f"update {{s}}.inbox set state = 'k', changed_at = {{now}} where {INBOX} and state in ('d', 'x')", **letter.inbox
    )
    if changed.count:
        return "redriven"
    row = yield admin.sql(f"select state from {{s}}.inbox where {INBOX}", **letter.inbox)
    if not row.rows:
        return "redriven"  # no inbox row: the message could not be decoded, or the consumer has inbox=False
    return "already_done" if row.rows[0][0] == "p" else "already_waiting"


def _park(admin: AdminSteps, letter: DeadLetter) -> Steps[None]:
    queue = letter.queue
    if letter.key is None:  # it could not be decoded, so it has no key: it waits alone, under its position in the log
        alone = f"{letter.topic}/{letter.partition}/{letter.offset}{letter.log and '/' + letter.log}"
        queue |= {"keyed": False, "key": alone.encode()}
    # The key first: a worker that receives a later message of this key must find it blocked. If another dead letter holds the
    # key, the message waits until that one is settled; otherwise those behind that one would overtake it.
    if not letter.keyed or not (yield from is_held(admin, queue)) or not (yield from other_holds(admin, letter)):
        yield admin.sql(
            "insert into {s}.blocked_keys (consumer, topic, keyed, key, state, next_at) "
            "values (:consumer, :topic, :keyed, :key, 'retrying', {now}) "
            "on conflict (consumer, topic, key, keyed) do update set state = 'retrying', next_at = {now}",
            **queue,
        )
    # The hash stays that of the original body, with which copies from the broker's log are compared.
    yield admin.sql(
        f"""insert into {{s}}.parked (consumer, topic, keyed, key, position, source, id, type, hash, record_log,
               record_partition, record_offset, timestamp_ms, record_key, body, headers, attempts, crashes, redrives,
               dead_letter, reason, error, history)
           select consumer, topic, :keyed, :key, position, source, message_id, type, coalesce(hash, cast('' as {admin.blob})),
               record_log, record_partition, record_offset, timestamp_ms, record_key, body, headers, 0, 0, redrives + 1, id,
               reason, error, history
           from {{s}}.dead_letters where id = :id
           on conflict do nothing""",
        **queue,
        id=letter.id,
    )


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
        if not (yield from _is_held(admin, letter)):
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


def _is_held(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    found = yield admin.sql(f"select 1 from {{s}}.blocked_keys where {KEY} and state = 'held'", **letter.queue)
    return bool(found.rows)


def _was_processed(admin: AdminSteps, consumer: int, headers: Headers, ignored: set[str]) -> Steps[bool]:
    names = {name.lower(): value.decode(errors="replace") for name, value in headers}
    if not is_name(names.get("ce_id", "")) or not is_name(names.get("ce_source", "")):
        return True  # a foreign format: handled, since the group's position is past it
    found = yield admin.sql(
        "select state from {s}.inbox where consumer = :consumer and id = :id and source = :source",
        consumer=consumer,
        id=names["ce_id"],
        source=names["ce_source"],
    )
    return found.rows[0][0] == "p" if found.rows else names.get("ce_type") not in ignored  # no row: ignored, or purged since
