"""Selects, reads and changes rows of the table ``dead_letters``, for operators and repairs. The other files of this folder also
use the conditions of a selection."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Literal, NamedTuple

from bothends.core.display import shown
from bothends.message import Headers, Record
from bothends.stores.common.parked_messages import KEY
from bothends.stores.dialect import AdminSteps
from bothends.stores.message_names import is_named, name_in, of_task
from bothends.stores.operations.inbox_rows import INBOX, OF_MESSAGE, InboxKey
from bothends.stores.operations.key_rows import ConsumerOrderingKey, record_from
from bothends.stores.operations.queries import listed
from bothends.stores.rows import unpack_headers
from bothends.stores.steps import Steps

_STATES = ("open", "redriven", "done", "discarded")
_FINGERPRINT_DIGITS = 16
_OLD_COPY = ("late", "maybe_handled")
_UNDECIDED = (
    *("handler_error", "transient", "unavailable", "handler_timeout", "swallowed_error", "transaction_ended"),
    *("undecodable", "schema", "worker_lost", "saga_state"),
)
"""The reasons with which a dead letter holds its key by default."""
_IS_OLD_COPY = f"reason in {_OLD_COPY} and attempts = 0"
_FAILED_AGAIN_LAST = f"""redrives > 0 and reason in {_UNDECIDED}
    and changed_at >= max(case when not ({_IS_OLD_COPY}) then at end) over ()"""
_HOLDER = f"""select id from {{s}}.dead_letters where {KEY} and state = 'open' and reason not in ('conflict', 'skipped')
        and fingerprint <> 'skipped'
    order by reason = 'outcome_unknown' desc, {_IS_OLD_COPY},
        case when {_FAILED_AGAIN_LAST} then changed_at end desc nulls last, position desc limit 1"""
_IDS_AT_ONCE = 500
_COLUMNS = """d.id, c.name, d.owner, d.state, d.reason, d.fingerprint, d.error, d.source, d.message_id, d.type, d.topic,
    d.record_log, d.record_partition, d.record_offset, d.keyed, d.key, d.record_key, d.position, d.attempts, d.crashes,
    d.redrives, {at:d.at}, {age:d.at}, d.consumer, """ + of_task("headers", "d")
_HASH = "(select hash from {s}.dead_letters where id = :letter)"
_NAMESAKES = f"""select 'copy', d.id from {{s}}.dead_letters d where {OF_MESSAGE} and state in ('redriven', 'done')
        and redrives > 0 and hash = {_HASH} and hash <> (select hash from {{s}}.inbox where {INBOX} and state in ('d', 'x'))
    union all select 'dead', d.id from {{s}}.dead_letters d where {OF_MESSAGE} and state = 'open' and reason <> 'conflict'
        and hash <> {_HASH} and hash = (select hash from {{s}}.inbox where {INBOX} and state = 'd')
    union all select 'processed', null from {{s}}.inbox where {INBOX} and state = 'p' and hash <> {_HASH}
        and length(hash) > 0 and length({_HASH}) > 0
    union all select 'waiting', null from {{s}}.parked where {INBOX}
        and body <> (select body from {{s}}.dead_letters where id = :letter)
        and exists (select 1 from {{s}}.inbox where {INBOX} and state = 'k')
    order by 1 limit 1"""


class DeadLetterCutoff(NamedTuple):
    """The highest dead letter id at some moment, and that time as RFC 3339 text. It limits a selection to dead letters that
    existed then and have not changed since."""

    last_id: int
    at: str


class DeadLetterSelection(NamedTuple):
    """The conditions that select dead letters; all given ones must match. It is a ``DeadLetterFilter`` of
    ``engine/repairs/dead_letters.py``, which explains the fields, with its consumer looked up and its mark parsed."""

    ids: Sequence[int] = ()
    consumer: int | None = None
    fingerprint: str | None = None
    reason: str | None = None
    older_than_s: float | None = None
    states: Sequence[str] = ("open",)
    prefixes: Sequence[str] = ()
    seen: DeadLetterCutoff | None = None
    name: str | None = None

    def of_any_cause(self) -> DeadLetterSelection:
        """Returns the selection without its conditions on consumers and fingerprints."""
        return self._replace(consumer=None, fingerprint=None, prefixes=())


def conditions(admin: AdminSteps, wanted: DeadLetterSelection) -> tuple[str, dict[str, Any]]:
    """Returns the conditions of a query on ``dead_letters d`` and ``consumers c``, with their parameters."""
    params: dict[str, Any] = {"fingerprint": wanted.fingerprint, "reason": wanted.reason, "older": wanted.older_than_s}
    if wanted.consumer is not None:
        params["consumer"] = wanted.consumer
    if wanted.seen is not None:
        params["seen_id"], params["seen_at"] = wanted.seen
    params["ids"] = admin.values(wanted.ids)
    name_condition, name_params = is_named(admin, wanted.name or "", "headers", "d")
    params |= name_params
    prefixes = zip(wanted.prefixes, listed(params, "prefix", wanted.prefixes).split(", "), strict=False)
    names = [_begins("c.name", name) if prefix.endswith(".") else f"c.name = {name}" for prefix, name in prefixes]
    # States are written as literals, and a complete fingerprint is compared with ``=``. Otherwise the indexes are not used.
    states = " or ".join(f"d.state = '{state}'" for state in _STATES if state in wanted.states) or "false"
    whole = len(wanted.fingerprint or "") == _FINGERPRINT_DIGITS
    clauses = (
        (f"({states})", wanted.states),
        ("d.id {any:ids}", wanted.ids),
        ("d.consumer = :consumer", wanted.consumer is not None),
        ("d.reason = :reason", wanted.reason),
        (name_condition, wanted.name is not None),
        ("d.at < {ago:older}", wanted.older_than_s),
        ("d.fingerprint = :fingerprint" if whole else _begins("d.fingerprint", ":fingerprint"), wanted.fingerprint),
        (f"({' or '.join(names)})", wanted.prefixes),
        # A time in the future is from before the clock was set back.
        ("d.id + 0 <= :seen_id and ({at:d.changed_at} <= :seen_at or d.changed_at > {now})", wanted.seen is not None),
    )
    return " and ".join(text for text, applies in clauses if applies) or "true", params


def _begins(column: str, parameter: str) -> str:
    return f"substr({column}, 1, length(cast({parameter} as {{type:text}}))) = {parameter}"


def is_old_copy(reason: str, attempts: int) -> bool:
    """Returns whether a dead letter is a late or possibly handled copy of a message, which was never allowed to run.
    ``attempts`` must be 0, because a handler that has run may give the same reason."""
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
    def queue(self) -> ConsumerOrderingKey:
        return ConsumerOrderingKey(self.consumer_id, self.topic, self.keyed, self.key)

    @property
    def inbox(self) -> InboxKey:
        return InboxKey(self.consumer_id, self.message_id, self.source)

    @property
    def old_copy(self) -> bool:
        return is_old_copy(self.reason, self.attempts)

    @property
    def cursor(self) -> str:
        """The pagination cursor (``after``) for the page that follows this dead letter."""
        return f"{self.position}_{self.id}"

    def as_json(self) -> dict[str, Any]:
        hidden = ("log", "keyed", "record_key", "position", "consumer_id")
        shown_ = {name: value for name, value in self._asdict().items() if name not in hidden}
        shown_ |= {"old_copy": self.old_copy}
        return shown_ | {"topic_id": self.log, "key": shown(self.record_key), "age_s": round(self.age_s, 1)}


def _letter(row: tuple[Any, ...]) -> DeadLetter:
    letter = DeadLetter(*row)
    key, record_key = (None if key is None else bytes(key) for key in (letter.key, letter.record_key))
    return letter._replace(keyed=bool(letter.keyed), key=key, record_key=record_key, name=name_in(letter.type, row[-1]))


class DeadLetterBody(NamedTuple):
    """A dead letter's current body, which an operator may have edited, and the hash of its original body."""

    value: bytes | None
    hash: bytes | None


class DeadLetterContents(NamedTuple):
    """The large fields of a dead letter, which ``DeadLetter`` leaves out: body, headers, failure history and hashes."""

    body: bytes | None
    headers: Headers
    history: str
    """The failed runs, as JSON."""
    hash: bytes | None
    edited_hash: bytes | None
    changed_at: str


class DeadLetterReplyFields(NamedTuple):
    """The fields of a dead letter that are needed to send a reply to its message."""

    message_id: str
    type: str
    headers: Headers
    changed_at: str


class MessageWithSameId(NamedTuple):
    """Another message with the same source and id as a dead letter but a different body, found when the inbox row does not
    belong to the dead letter's content."""

    kind: Literal["copy", "dead", "processed", "waiting"]
    letter_id: int | None
    """The other message's dead letter, if ``kind`` is ``copy`` or ``dead``."""


def this_moment(admin: AdminSteps) -> Steps[DeadLetterCutoff]:
    """Returns the highest dead letter id and the current time. As ``DeadLetterSelection.seen``, it leaves out dead letters that
    are added or changed later."""
    result = yield admin.sql("select (select max(id) from {s}.dead_letters), {at:moment} from (select {now} as moment) clock")
    last_id, at = result.rows[0]
    return DeadLetterCutoff(last_id or 0, at)


def page(
    admin: AdminSteps, wanted: DeadLetterSelection, *, limit: int, after: tuple[int, int] | None
) -> Steps[list[DeadLetter]]:
    """Returns dead letters in the order in which their messages first failed. ``after`` is the position and the id of the last
    one on the page before."""
    where, params = conditions(admin, wanted)
    if after is not None:
        where += " and (d.position, d.id) > (:position, :id)"
        params["position"], params["id"] = after
    result = yield admin.sql(
        f"select {_COLUMNS} from {{s}}.dead_letters d join {{s}}.consumers c on c.id = d.consumer "
        f"where {where} order by d.position, d.id limit :limit",
        **params,
        limit=limit,
    )
    return [_letter(row) for row in result.rows]


def find(admin: AdminSteps, letter_id: int) -> Steps[DeadLetter | None]:
    """Returns the dead letter with this id, or None."""
    query = f"select {_COLUMNS} from {{s}}.dead_letters d join {{s}}.consumers c on c.id = d.consumer where d.id = :id"
    row = yield admin.sql(query, id=letter_id)
    return _letter(row.rows[0]) if row.rows else None


def lock(admin: AdminSteps, letter_id: int) -> Steps[None]:
    """Locks a dead letter's row until the caller's transaction ends."""
    yield admin.sql("select id from {s}.dead_letters where id = :id {lock}", id=letter_id)


def lock_progress(admin: AdminSteps, letter_id: int) -> Steps[tuple[str, int] | None]:
    """Locks a dead letter, and returns its state and its number of redrives; None if it was deleted. Runs in the caller's
    transaction."""
    result = yield admin.sql("select state, redrives from {s}.dead_letters where id = :id {lock}", id=letter_id)
    return next(((state, redrives) for state, redrives in result.rows), None)


def consumers_of(admin: AdminSteps, ids: Sequence[int]) -> Steps[dict[int, str]]:
    """Returns the full name of each dead letter's consumer. Ids that are no dead letters are left out."""
    names: dict[int, str] = {}
    for start in range(0, len(ids), _IDS_AT_ONCE):
        params: dict[str, Any] = {}
        rows = yield admin.sql(
            f"select d.id, c.name from {{s}}.dead_letters d join {{s}}.consumers c on c.id = d.consumer "
            f"where d.id in ({listed(params, 'id', ids[start : start + _IDS_AT_ONCE])})",
            **params,
        )
        names.update(rows.rows)
    return names


def body_of(admin: AdminSteps, letter_id: int) -> Steps[DeadLetterBody]:
    """Returns the body of a dead letter, which must exist."""
    result = yield admin.sql("select body, hash from {s}.dead_letters where id = :id", id=letter_id)
    return DeadLetterBody(*result.rows[0])


def contents_of(admin: AdminSteps, letter_id: int) -> Steps[DeadLetterContents]:
    """Returns the body, headers, failure history and hashes of a dead letter, which must exist."""
    query = "select body, headers, history, hash, edited_hash, {at:changed_at} from {s}.dead_letters where id = :id"
    result = yield admin.sql(query, id=letter_id)
    body, headers, history, hash_, edited_hash, changed_at = result.rows[0]
    return DeadLetterContents(body, unpack_headers(bytes(headers)), history, hash_, edited_hash, changed_at)


def envelope_of(admin: AdminSteps, letter_id: int) -> Steps[DeadLetterReplyFields]:
    """Returns the fields needed to reply to the message of a dead letter, which must exist."""
    query = "select message_id, type, headers, {at:changed_at} from {s}.dead_letters where id = :id"
    result = yield admin.sql(query, id=letter_id)
    [(message_id, type_, headers, changed_at)] = result.rows
    return DeadLetterReplyFields(message_id, type_, unpack_headers(bytes(headers)), changed_at)


def record_of(admin: AdminSteps, letter_id: int) -> Steps[tuple[str, Record] | None]:
    """Returns the name of a dead letter's consumer, and its broker record with the current, possibly edited, body. None if
    there is no such dead letter."""
    result = yield admin.sql(
        "select c.name, d.topic, d.record_log, d.record_partition, d.record_offset, d.record_key, d.body, d.headers, "
        "d.timestamp_ms from {s}.dead_letters d join {s}.consumers c on c.id = d.consumer where d.id = :id",
        id=letter_id,
    )
    if not result.rows:
        return None
    consumer, *columns = result.rows[0]
    return consumer, record_from(*columns)


def headers_unless_started(admin: AdminSteps, letter_id: int) -> Steps[tuple[Headers, str] | None]:
    """Returns a dead letter's headers, and the present time. None if it is gone, or if a handler with ``effects=True`` has
    started with its message."""
    result = yield admin.sql(
        """select headers, {at:moment} from {s}.dead_letters d, (select {now} as moment) clock
           where d.id = :id and not exists (select 1 from {s}.effects e where e.consumer = d.consumer
               and e.message_id = d.message_id and e.source = d.source and e.name <> '(on_dead)'
               and not (e.name = '(deadline)' and e.key = 'missed'))""",
        id=letter_id,
    )
    return next(((unpack_headers(bytes(headers)), now) for headers, now in result.rows), None)


def inbox_matches(admin: AdminSteps, ids: Iterable[int]) -> Steps[dict[int, Literal["known", "other"]]]:
    """Returns, by dead letter id, what the inbox knows of its message: ``known`` if it is processed or parked, ``other`` if the
    inbox row has a different body hash. All other dead letters are left out."""
    result = yield admin.sql(
        """select id, (select case when i.state in ('p', 'k') then 'known' when i.hash <> d.hash then 'other' end
               from {s}.inbox i where i.consumer = d.consumer and i.id = d.message_id and i.source = d.source)
           from {s}.dead_letters d where id {any:ids}""",
        ids=admin.values(ids),
    )
    return {id_: match for id_, match in result.rows if match}


def find_message_with_same_id(admin: AdminSteps, letter: DeadLetter) -> Steps[MessageWithSameId | None]:
    """Returns another message with the same source and id that prevents a redrive of ``letter``, or None. The inbox row then
    belongs to a different body, and says nothing about whether this one has run."""
    result = yield admin.sql(_NAMESAKES, **letter.inbox._asdict(), letter=letter.id)
    return MessageWithSameId(*result.rows[0]) if result.rows else None


def holding(admin: AdminSteps, queue: ConsumerOrderingKey) -> Steps[list[int]]:
    """Returns the id of the dead letter that blocks a held key, as a list of at most one.

    No later message of the key has run since, so it is normally the latest. But an earlier one that let the key pass may have
    been redriven and have failed again after it. A dead letter with an unknown outcome takes precedence, because it blocks the
    key even with ``then="pass"``, where later ones do not. An old copy may arrive at a held key but never blocks it, so it is
    chosen last.
    """
    rows = yield admin.sql(_HOLDER, **queue._asdict())
    return [int(row[0]) for row in rows.rows]


def holders_among(admin: AdminSteps, ids: Sequence[int]) -> Steps[set[int]]:
    """Returns those of these dead letters that block a held key, as ``holding`` determines them. Takes no lock."""
    same_key = KEY.replace("= :", "= d.")
    result = yield admin.sql(
        f"select id from {{s}}.dead_letters d where id {{any:ids}} and (select state from {{s}}.blocked_keys where {same_key}) "
        f"= 'held' and id = ({_HOLDER.replace(KEY, same_key)})",
        ids=admin.values(ids),
    )
    return {id_ for (id_,) in result.rows}


def replace_body(admin: AdminSteps, letter_id: int, body: bytes | None, edited_hash: bytes, *, keeps_time: bool) -> Steps[None]:
    """Replaces a dead letter's body. The hash of the original body is kept, and with ``keeps_time`` also the time of its last
    change. Runs in the caller's transaction."""
    changed_at = "changed_at" if keeps_time else "{now}"
    query = f"update {{s}}.dead_letters set body = :body, edited_hash = :hash, changed_at = {changed_at} where id = :id"
    yield admin.sql(query, body=body, hash=edited_hash, id=letter_id)


def mark_redriven(admin: AdminSteps, letter_id: int) -> Steps[None]:
    """Marks a dead letter as redriven, which means that its message is parked again, and counts the redrive. Runs in the
    caller's transaction."""
    query = "update {s}.dead_letters set state = 'redriven', redrives = redrives + 1, changed_at = {now} where id = :id"
    yield admin.sql(query, id=letter_id)


def close(admin: AdminSteps, letter_id: int, state: Literal["done", "discarded"]) -> Steps[None]:
    """Closes a dead letter whose message needs no redrive. Runs in the caller's transaction."""
    yield admin.sql("update {s}.dead_letters set state = :state, changed_at = {now} where id = :id", state=state, id=letter_id)


def mark_skipped(admin: AdminSteps, ids: Sequence[int]) -> Steps[None]:
    """Gives dead letters the reason ``skipped``, so that they no longer block their key. Runs in the caller's transaction."""
    params: dict[str, Any] = {}
    query = f"update {{s}}.dead_letters set reason = 'skipped', changed_at = {{now}} where id in ({listed(params, 'id', ids)})"
    yield admin.sql(query, **params)


def mark_outcome_unknown(admin: AdminSteps, letter_id: int, error: str) -> Steps[None]:
    """Gives a skipped dead letter the reason ``outcome_unknown``. Its fingerprint says that it blocks no key. Runs in the
    caller's transaction."""
    query = "update {s}.dead_letters set reason = 'outcome_unknown', fingerprint = 'skipped', error = :error where id = :id"
    yield admin.sql(query, id=letter_id, error=error)


def reopen_skipped(admin: AdminSteps, letter_id: int) -> Steps[None]:
    """Reopens a redriven dead letter, with the reason ``skipped``. Runs in the caller's transaction."""
    query = "update {s}.dead_letters set state = 'open', reason = 'skipped', changed_at = {now} where id = :id"
    yield admin.sql(query, id=letter_id)


def add_skipped(admin: AdminSteps, queue: ConsumerOrderingKey, position: int) -> Steps[int]:
    """Copies a parked message to a new dead letter with the reason ``skipped``, and returns its id. Runs in the caller's
    transaction."""
    made = yield from admin.change_returning(
        f"""insert into {{s}}.dead_letters (consumer, owner, reason, fingerprint, error, source, message_id, type,
                   hash, topic, record_log, record_partition, record_offset, timestamp_ms, keyed, key, record_key, position,
                   body, headers, attempts, crashes, redrives, history)
                select consumer, coalesce((select owner from {{s}}.consumers c where c.id = :consumer), ''), 'skipped',
                   'skipped', error, source, id, type, hash, topic, record_log, record_partition, record_offset,
                   timestamp_ms, keyed, key, record_key, position, body, headers, attempts, crashes, redrives, history
                from {{s}}.parked where {KEY} and position = :position""",
        returning="id",
        **queue._asdict(),
        position=position,
    )
    return int(made.rows[0][0])
