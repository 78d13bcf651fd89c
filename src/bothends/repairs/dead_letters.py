"""Lists, shows, edits and discards dead letters. Redrive is in ``redrive.py``."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from bothends.asking.reply_rows import is_over
from bothends.codecs.requests import FAILED, REPLY_TO, Failed, Reply
from bothends.core.content_hash import content_hash
from bothends.core.display import shown
from bothends.errors import ConfigError
from bothends.message import Record, RecordPosition
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.errors import NotThere, Refused
from bothends.stores.common.parked_messages import KEY
from bothends.stores.contract import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.queries import listed, named
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

__all__ = [
    "INBOX",
    "LIST_MAX",
    "Filter",
    "DeadLetter",
    "conditions",
    "discard",
    "edit",
    "go_on",
    "holding",
    "is_held",
    "is_old_copy",
    "other_holds",
    "let_key_go",
    "letters",
    "locked",
    "owners",
    "record_from",
    "record_of",
    "seen_now",
    "show",
]

_MAY_HOLD = f"{KEY} and state = 'open' and reason not in ('conflict', 'skipped')"
_OLD_COPY = ("late", "maybe_handled")
_STATES = ("open", "redriven", "done", "discarded")
_FINGERPRINT_DIGITS = 16
LIST_MAX = 10_000
TEXT_MAX = 100_000
"""Largest number of a body's bytes that are shown."""
_COLUMNS = """d.id, c.name, d.owner, d.state, d.reason, d.fingerprint, d.error, d.source, d.message_id, d.type, d.topic,
    d.record_log, d.record_partition, d.record_offset, d.keyed, d.key, d.record_key, d.position, d.attempts, d.crashes,
    d.redrives, {at:d.at}, {age:d.at}, d.consumer, """ + of_task("headers", "d")
INBOX = "consumer = :consumer and id = :id and source = :source"
"""Selects the inbox row of one message."""


def is_old_copy(reason: str, attempts: int) -> bool:
    """Returns whether a dead letter is a copy that was not allowed to run. A handler that has run may give the same reason."""
    return reason in _OLD_COPY and not attempts


class DeadLetter(NamedTuple):
    """One dead letter without its body and headers."""

    id: int
    consumer: str
    owner: str
    state: str
    reason: str
    fingerprint: str
    error: str
    source: str
    message_id: str
    type: str
    topic: str
    log: str
    partition: int
    offset: int
    keyed: bool
    key: bytes | None
    record_key: bytes | None
    position: int
    attempts: int
    crashes: int
    redrives: int
    at: str
    age_s: float
    consumer_id: int
    name: str

    @property
    def queue(self) -> dict[str, Any]:
        """The parameters of ``KEY``: the messages that wait for each other."""
        return {"consumer": self.consumer_id, "topic": self.topic, "keyed": self.keyed, "key": self.key}

    @property
    def inbox(self) -> dict[str, Any]:
        """The parameters of ``INBOX``."""
        return {"consumer": self.consumer_id, "id": self.message_id, "source": self.source}

    @property
    def old_copy(self) -> bool:
        return is_old_copy(self.reason, self.attempts)

    @property
    def cursor(self) -> str:
        """The ``after`` of the page that follows this dead letter."""
        return f"{self.position}_{self.id}"

    def as_json(self) -> dict[str, Any]:
        hidden = ("log", "keyed", "record_key", "position", "consumer_id")
        shown_ = {name: value for name, value in self._asdict().items() if name not in hidden}
        shown_ |= {"old_copy": self.old_copy}
        return shown_ | {"topic_id": self.log, "key": shown(self.record_key), "age_s": round(self.age_s, 1)}


def _letter(row: tuple[Any, ...]) -> DeadLetter:
    found = DeadLetter(*row)
    key, record_key = (None if key is None else bytes(key) for key in (found.key, found.record_key))
    return found._replace(keyed=bool(found.keyed), key=key, record_key=record_key, name=name_in(found.type, row[-1]))


@dataclass(frozen=True, slots=True)
class Filter:
    """Selects the dead letters that match every given condition."""

    ids: Sequence[int] = ()
    consumer: str | None = None
    fingerprint: str | None = None
    """The fingerprint, or the beginning of it."""
    reason: str | None = None
    older_than_s: float | None = None
    states: Sequence[str] = ("open",)
    prefixes: Sequence[str] = ()
    """Only dead letters of consumers whose full name is one of these, or begins with one that ends with a dot. Empty: of all
    consumers."""
    seen: str | None = None
    """An answer of ``seen_now``. Leaves out dead letters that have come, died again or been edited since."""
    name: str | None = None
    """The name of a task, or an event's type."""

    def narrow(self) -> bool:
        """Returns whether any condition is given. A command on all dead letters needs an option that says so."""
        return bool(self.ids or self.consumer or self.fingerprint or self.reason or self.older_than_s or self.name)


def seen_now(admin: AdminSteps) -> Steps[str]:
    """Returns a mark of this moment, for ``Filter.seen``."""
    found = yield admin.sql("select (select max(id) from {s}.dead_letters), {at:moment} from (select {now} as moment) clock")
    return f"{found.rows[0][0] or 0}_{found.rows[0][1]}"


def _parts(mark: str, second: str) -> tuple[int, str]:
    found = re.fullmatch(f"(-?[0-9]{{1,18}})_({second})", mark)
    if found is None:
        raise ConfigError(f"{mark[:60]!r} does not come from a list of dead letters; load the list again")
    return int(found[1]), found[2]


def conditions(admin: AdminSteps, wanted: Filter) -> Steps[tuple[str, dict[str, Any]]]:
    """Returns the conditions of a query on ``dead_letters d`` and ``consumers c``, with their parameters."""
    params: dict[str, Any] = {"fingerprint": wanted.fingerprint, "reason": wanted.reason, "older": wanted.older_than_s}
    if wanted.consumer is not None:
        params["consumer"] = (yield from consumer_row(admin, wanted.consumer)).id
    if wanted.seen is not None:
        params["seen_id"], params["seen_at"] = _parts(wanted.seen, "[0-9T:.-]{19,26}Z")
    params["ids"] = admin.values(wanted.ids)
    has_name, of_name = is_named(admin, wanted.name or "", "headers", "d")
    params |= of_name
    prefixes = zip(wanted.prefixes, listed(params, "prefix", wanted.prefixes).split(", "), strict=False)
    names = [_begins("c.name", name) if prefix.endswith(".") else f"c.name = {name}" for prefix, name in prefixes]
    # States are no parameters, and a whole fingerprint is compared as it is: only then are the indexes used.
    states = " or ".join(f"d.state = '{state}'" for state in _STATES if state in wanted.states) or "false"
    whole = len(wanted.fingerprint or "") == _FINGERPRINT_DIGITS
    every = (
        (f"({states})", wanted.states),
        ("d.id {any:ids}", wanted.ids),
        ("d.consumer = :consumer", wanted.consumer),
        ("d.reason = :reason", wanted.reason),
        (has_name, wanted.name is not None),
        ("d.at < {ago:older}", wanted.older_than_s),
        ("d.fingerprint = :fingerprint" if whole else _begins("d.fingerprint", ":fingerprint"), wanted.fingerprint),
        (f"({' or '.join(names)})", wanted.prefixes),
        # A time in the future is from before the clock was set back.
        ("d.id + 0 <= :seen_id and ({at:d.changed_at} <= :seen_at or d.changed_at > {now})", wanted.seen),
    )
    return " and ".join(text for text, given in every if given) or "true", params


def _begins(column: str, parameter: str) -> str:
    return f"substr({column}, 1, length(cast({parameter} as text))) = {parameter}"


def letters(admin: AdminSteps, wanted: Filter, *, limit: int = 100, after: str | None = None) -> Steps[list[DeadLetter]]:
    """Returns at most ``limit`` (10,000) dead letters, in the order in which their messages first failed. ``after`` is the
    ``cursor`` of the last one on the page before."""
    where, params = yield from conditions(admin, wanted)
    if after:
        position, id_ = _parts(after, "[0-9]{1,18}")
        where += " and (d.position, d.id) > (:position, :id)"
        params |= {"position": position, "id": int(id_)}
    found = yield admin.sql(
        f"select {_COLUMNS} from {{s}}.dead_letters d join {{s}}.consumers c on c.id = d.consumer "
        f"where {where} order by d.position, d.id limit :limit",
        **params,
        limit=min(limit, LIST_MAX),
    )
    return [_letter(row) for row in found.rows]


def owners(admin: AdminSteps, ids: Sequence[int]) -> Steps[dict[int, str]]:
    """Returns the full name of each dead letter's consumer. Raises NotThere for the first id that is no dead letter."""
    found: dict[int, str] = {}
    for start in range(0, len(ids), 500):
        params: dict[str, Any] = {}
        rows = yield admin.sql(
            f"select d.id, c.name from {{s}}.dead_letters d join {{s}}.consumers c on c.id = d.consumer "
            f"where d.id in ({listed(params, 'id', ids[start : start + 500])})",
            **params,
        )
        found.update(rows.rows)
    for number in ids:
        if number not in found:
            raise _missing(number)
    return found


def _missing(letter_id: int) -> NotThere:
    return NotThere(f"there is no dead letter {letter_id}; `bothends dead list` shows them")


def locked(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter]:
    """Returns the dead letter, and locks its row until the transaction ends. Raises NotThere if there is none with that id."""
    yield admin.sql("select id from {s}.dead_letters where id = :id {lock}", id=letter_id)
    return (yield from _one(admin, letter_id))


def _one(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter]:
    row = yield admin.sql(
        f"select {_COLUMNS} from {{s}}.dead_letters d join {{s}}.consumers c on c.id = d.consumer where d.id = :id",
        id=letter_id,
    )
    if not row.rows:
        raise _missing(letter_id)
    return _letter(row.rows[0])


def show(admin: AdminSteps, letter_id: int) -> Steps[dict[str, Any]]:
    """Returns everything about one dead letter: body, headers, history, both hashes, audit rows and outside calls.

    ``attempts`` counts the runs before it last became a dead letter. ``history`` has the failed runs of all times
    (``HISTORY_MAX``). ``ended`` says how it was closed; None while it is open.
    """
    letter = yield from _one(admin, letter_id)
    found = yield admin.sql(
        "select body, headers, history, hash, edited_hash, {at:changed_at} from {s}.dead_letters where id = :id", id=letter_id
    )
    body, headers, history, hash_, edited, changed_at = found.rows[0]
    audited = yield admin.sql(
        "select {at:at}, by, verb, reason from {s}.audit where target = :target order by id desc limit 20",
        target=f"dead letter {letter_id}",
    )
    effects = yield admin.sql(
        "select name, state, key, error, runs, decided_by from {s}.effects where consumer = :consumer "
        "and message_id = :id and source = :source order by name limit 100",
        **letter.inbox,
    )
    unpacked = unpack_headers(bytes(headers))
    is_overdue = letter.state == "done" and REPLY_TO in dict(unpacked) and is_over(dict(unpacked), changed_at)
    lapse = (yield from _lapse(admin, letter)) if is_overdue else None
    return {
        **letter.as_json(),
        "body": _text(body),
        "body_cut": len(body or b"") > TEXT_MAX,
        "headers": [[name, _text(value)] for name, value in unpacked],
        "ended": f"{changed_at}: {lapse}" if lapse else _ended(letter, changed_at),
        "closed_late": lapse is not None,
        "history": json.loads(history),
        "hash": _hex(hash_),
        "edited_hash": _hex(edited),
        "audit": named(audited, "at by verb reason"),
        "effects": named(effects, "name state key error runs decided_by"),
    }


def _lapse(admin: AdminSteps, letter: DeadLetter) -> Steps[str | None]:
    """Says what became of a request that was done after its deadline. None if it was carried out: only its reply tells."""
    found = yield admin.sql(f"select result from {{s}}.inbox where {INBOX}", **letter.inbox)
    if not found.rows:
        return "it was past its deadline, and may not have been carried out; the inbox no longer tells"
    try:
        reply = msgspec.msgpack.decode(found.rows[0][0] or b"", type=Reply)
        has_expired = reply.type == FAILED and msgspec.json.decode(reply.body, type=Failed).reason == "expired"
    except msgspec.DecodeError:  # no reply is stored
        return None
    return "the request was past its deadline, and was not carried out" if has_expired else None


def _ended(letter: DeadLetter, changed_at: str) -> str | None:
    match letter.state:
        case "done":
            how = f"the run after redrive {letter.redrives} succeeded" if letter.redrives else "it was handled without one"
            return f"{changed_at}: {how}"
        case "redriven":
            return f"{changed_at}: redriven, it waits for its run"
        case "discarded":
            return f"{changed_at}: discarded"
    return None


def _text(value: bytes | None) -> str | None:
    """Returns at most ``TEXT_MAX`` bytes: unchanged if they are printable text, else as base64."""
    if value is None:
        return None
    part = bytes(value[:TEXT_MAX])
    lines = part.decode("utf-8", "replace").split("\n")
    if "\ufffd" not in lines[-1] and all(line.rstrip("\r").replace("\t", "").isprintable() for line in lines):
        return "\n".join(lines)
    return shown(part)


def _hex(value: bytes | None) -> str | None:
    return None if value is None else bytes(value).hex()


def record_of(admin: AdminSteps, letter_id: int) -> Steps[tuple[str, Record]]:
    """Returns the consumer's name, and the record as it was delivered, with the body that the dead letter has now."""
    found = yield admin.sql(
        "select c.name, d.topic, d.record_log, d.record_partition, d.record_offset, d.record_key, d.body, d.headers, "
        "d.timestamp_ms from {s}.dead_letters d join {s}.consumers c on c.id = d.consumer where d.id = :id",
        id=letter_id,
    )
    if not found.rows:
        raise _missing(letter_id)
    consumer, *columns = found.rows[0]
    return consumer, record_from(*columns)


def record_from(
    topic: str,
    log: str,
    partition: int,
    offset: int,
    key: bytes | None,
    body: bytes | None,
    headers: bytes,
    timestamp_ms: int,
) -> Record:
    """Makes a record from the columns of a parked message or a dead letter."""
    raw_key, raw_body = (None if value is None else bytes(value) for value in (key, body))
    position = RecordPosition(topic, partition, offset)
    return Record(position, raw_key, raw_body, unpack_headers(bytes(headers)), timestamp_ms, log)


def edit(admin: AdminSteps, letter_id: int, body: bytes | None, actor: Actor) -> Steps[bool]:
    """Replaces the body of an open dead letter. Its id stays, and the hashes of the old and the new body are kept.

    Returns False if it has this body already.
    """
    letter = yield from locked(admin, letter_id)
    if letter.state != "open":
        raise Refused(f"dead letter {letter_id} is {letter.state}: only an open one is edited")
    before = yield admin.sql("select body, hash from {s}.dead_letters where id = :id", id=letter_id)
    old, old_hash = before.rows[0]
    if (old is None) == (body is None) and (old is None or bytes(old) == body):
        return False
    new_hash = content_hash(body)
    yield admin.sql(
        "update {s}.dead_letters set body = :body, edited_hash = :hash, changed_at = {now} where id = :id",
        body=body,
        hash=new_hash,
        id=letter_id,
    )
    yield from audit(
        admin,
        actor,
        "dead edit",
        f"dead letter {letter_id}",
        {"message_id": letter.message_id, "hash": _hex(old_hash), "edited_hash": new_hash.hex()},
    )
    return True


def discard(admin: AdminSteps, letter_id: int, actor: Actor) -> Steps[bool]:
    """Closes an open dead letter for good. Returns False if it was already discarded.

    Its inbox row stays, marked as discarded, and a key that it held goes on.
    """
    letter = yield from locked(admin, letter_id)
    if letter.state == "discarded":
        return False
    if letter.state != "open":
        raise Refused(f"dead letter {letter_id} is {letter.state}: it cannot be discarded any more")
    if letter.reason != "conflict":  # else the inbox row belongs to another message
        yield admin.sql(
            f"update {{s}}.inbox set state = 'x', changed_at = {{now}} where {INBOX} and state = 'd'", **letter.inbox
        )
    released = yield from let_key_go(admin, letter)
    yield admin.sql("update {s}.dead_letters set state = 'discarded', changed_at = {now} where id = :id", id=letter_id)
    yield from audit(
        admin,
        actor,
        "dead discard",
        f"dead letter {letter_id}",
        {"consumer": letter.consumer, "message_id": letter.message_id, "key_released": released},
    )
    return True


def let_key_go(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Lets a held key go on, unless another dead letter holds it. Must be called before ``letter`` is closed."""
    if letter.key is None or not letter.keyed:
        return False
    if not (yield from is_held(admin, letter.queue)) or (yield from other_holds(admin, letter)):
        return False
    yield from go_on(admin, letter.queue)
    return True


def is_held(admin: AdminSteps, queue: dict[str, Any]) -> Steps[bool]:
    """Locks the key, and returns whether a dead letter holds it."""
    row = yield admin.sql(f"select state from {{s}}.blocked_keys where {KEY} {{lock}}", **queue)
    return bool(row.rows) and row.rows[0][0] == "held"


def other_holds(admin: AdminSteps, letter: DeadLetter) -> Steps[bool]:
    """Returns whether a dead letter other than ``letter`` holds its key, which must be held."""
    return (yield from holding(admin, letter.queue)) not in ([], [letter.id])


def holding(admin: AdminSteps, queue: dict[str, Any]) -> Steps[list[int]]:
    """Returns the dead letter that holds a held key. No later message of the key has run since, so it is the last one. But an
    unknown outcome comes first: it holds even with ``then="pass"``, where later dead letters do not. An old copy may arrive
    at a held key, and holds none: it comes last."""
    rows = yield admin.sql(
        f"select id from {{s}}.dead_letters where {_MAY_HOLD} order by reason = 'outcome_unknown' desc, "
        f"reason in {_OLD_COPY} and attempts = 0, position desc limit 1",
        **queue,
    )
    return [int(row[0]) for row in rows.rows]


def go_on(admin: AdminSteps, queue: dict[str, Any]) -> Steps[None]:
    """Lets a locked key go on. It is free if no message is parked; else its first message is due now."""
    freed = yield admin.sql(
        f"delete from {{s}}.blocked_keys where {KEY} and not exists (select 1 from {{s}}.parked where {KEY})", **queue
    )
    if not freed.count:
        yield admin.sql(f"update {{s}}.blocked_keys set state = 'retrying', next_at = {{now}} where {KEY}", **queue)
