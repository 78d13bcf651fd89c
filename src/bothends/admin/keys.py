"""Lists, shows, retries, skips and replaces the waiting keys of a consumer. Those of the outbox are in ``outbox.py``."""

from __future__ import annotations

from typing import Any, NamedTuple

from bothends.admin.console import Console
from bothends.admin.troubles import crashes_of
from bothends.asking.reply_rows import reply_row
from bothends.codecs.requests import REPLY_TO, failure
from bothends.config.resolving import need_source
from bothends.core.capped_counts import at_least, with_capped
from bothends.core.content_hash import content_hash
from bothends.core.display import shown
from bothends.message import Record
from bothends.repairs.audit import Actor, audit, consumer_row
from bothends.repairs.dead_letters import INBOX, edit, go_on, holding, record_from, record_of
from bothends.repairs.errors import NotThere, Refused
from bothends.repairs.redrive import redrive
from bothends.service import Consumer
from bothends.stores.common.parked_messages import KEY
from bothends.stores.common.sequences import Entity, SequenceSteps
from bothends.stores.contract import AdminSteps, OutboxSteps
from bothends.stores.message_names import name_in, of_task
from bothends.stores.operations.queries import COUNT_MAX, counted, listed, named
from bothends.stores.rows import queue_key, unpack_headers
from bothends.stores.steps import Steps

__all__ = ["advance", "keys", "later_versions", "receiver_of", "record_of_head", "replace", "retry", "show", "skip"]

_SKIPPED = failure("skipped", "an operator has skipped the request")
_STATES = {"retrying": "parked"}
"""Names of a key's states for ``--json``, where they differ from those in the table.

``parked``: its first message waits for its next try. ``held``: a dead letter blocks it, until an operator acts. ``schema``: it
waits for a worker that knows a newer event version. In all three, the key's later messages are parked behind it.
``gap``: one message waits alone for an earlier version of its entity.
"""


def keys(admin: AdminSteps, consumer: str, *, state: str | None = None, limit: int = 100) -> Steps[list[dict[str, Any]]]:
    """Returns the keys that wait, the longest waiting first, each with its number of messages (counted to 10,000). A message
    that waits alone, as tasks do, has a ``type`` and a ``name``."""
    number = (yield from consumer_row(admin, consumer)).id
    its = "from {s}.parked p where p.consumer = k.consumer and p.topic = k.topic and p.keyed = k.keyed and p.key = k.key"
    found = yield admin.sql(
        f"""select k.topic, k.keyed, k.key, k.state, {{age:k.since}}, {{at:k.next_at}},
               (select count(*) from (select 1 {its} limit :cap) counted),
               case when not k.keyed then (select p.type {its} order by p.position limit 1) end,
               case when not k.keyed then (select {of_task("headers", "p")} {its} order by p.position limit 1) end
            from {{s}}.blocked_keys k where k.consumer = :consumer {"" if state is None else "and k.state = :state"}
            order by k.since limit :limit""",
        consumer=number,
        limit=limit,
        cap=COUNT_MAX,
        state=state,
    )
    rows = [
        {
            "consumer": consumer,
            "topic": topic,
            "key": shown(key) if keyed else None,
            "message_id": None if keyed else shown(key),
            "type": type_,
            "name": type_ and name_in(type_, headers),
            "state": _STATES.get(state_, state_),
            "age_s": round(age_s, 1),
            "next_at": None if state_ == "held" else next_at,
            "waiting": at_least(waiting, waiting >= COUNT_MAX),
        }
        for topic, keyed, key, state_, age_s, next_at, waiting, type_, headers in found.rows
    ]
    return [with_capped(row) for row in rows]


class _Waiting(NamedTuple):
    """One waiting key."""

    queue: dict[str, Any]
    """The parameters of ``KEY``."""
    state: str
    held_by: list[int]
    """The open dead letters that hold it, the earliest first."""


class _Head(NamedTuple):
    """The first message of a key."""

    position: int
    id: str
    source: str
    failures: int
    dead_letter: int | None
    """The dead letter that was redriven."""
    hash: bytes


def _find(admin: AdminSteps, consumer: str, key: bytes, topic: str | None, lock: str = "{lock}") -> Steps[_Waiting]:
    number = (yield from consumer_row(admin, consumer)).id
    found = yield admin.sql(
        f"select topic, keyed, state from {{s}}.blocked_keys where consumer = :consumer and key = :key "
        f"{'' if topic is None else 'and topic = :topic'} order by topic, keyed {lock}",
        consumer=number,
        key=queue_key(key),
        topic=topic,
    )
    if not found.rows:
        raise NotThere(f"no key {shown(key)!r} waits at {consumer}; `bothends keys list --consumer {consumer}` shows them")
    if len(found.rows) > 1:
        topics = ", ".join(sorted({row[0] for row in found.rows}))
        raise Refused(f"key {shown(key)!r} waits in several topics ({topics}); say which with --topic")
    topic, keyed, state = found.rows[0]
    queue = {"consumer": number, "topic": topic, "keyed": keyed, "key": queue_key(key)}
    return _Waiting(queue, state, (yield from holding(admin, queue)) if state == "held" else [])


def _head(admin: AdminSteps, queue: dict[str, Any]) -> Steps[_Head | None]:
    found = yield admin.sql(
        f"select position, id, source, attempts + crashes, dead_letter, hash from {{s}}.parked where {KEY} "
        "order by position limit 1 {lock}",
        **queue,
    )
    return _Head(*found.rows[0]) if found.rows else None


def show(
    admin: AdminSteps,
    consumer: str,
    key: bytes,
    *,
    topic: str | None = None,
    limit: int = 100,
    lock: bool = False,
) -> Steps[dict[str, Any]]:
    """Returns one key: its first ``limit`` messages, how many are ``parked``, and the open dead letters that hold it."""
    found = yield from _find(admin, consumer, key, topic, lock="{lock}" if lock else "")
    parked = yield admin.sql(
        f"""select position, id, source, type, record_partition, record_offset, attempts, crashes, redrives, reason,
               error, {{at:parked_at}}, {of_task("headers")} from {{s}}.parked where {KEY} order by position limit :limit""",
        **found.queue,
        limit=limit,
    )
    waiting = named(parked, "position id source type partition offset attempts crashes redrives reason error parked_at name")
    count = yield from counted(admin, f"{{s}}.parked where {KEY}", **found.queue)
    row = {
        "consumer": consumer,
        "topic": found.queue["topic"],
        "key": shown(key),
        "state": _STATES.get(found.state, found.state),
        "waiting": [one | {"name": name_in(one["type"], one["name"])} for one in waiting],
        "parked": count,
        "dead_letters": found.held_by,
    }
    return with_capped(row)


def retry(admin: AdminSteps, consumer: str, key: bytes, actor: Actor, *, topic: str | None = None) -> Steps[str]:
    """Makes the key's first message due now. If a dead letter holds the key, that dead letter is redriven."""
    found = yield from _find(admin, consumer, key, topic)
    redriven = next(iter(found.held_by), None)
    if redriven is not None:
        yield from redrive(admin, redriven, actor)
    yield from go_on(admin, found.queue)
    yield from audit(
        admin, actor, "keys retry", f"key {shown(key)} of {consumer}", {"topic": found.queue["topic"], "redriven": redriven}
    )
    return "due now" if redriven is None else f"dead letter {redriven} redriven, due now"


class Receiver(NamedTuple):
    """A consumer as the code declares it, and where its workers add their replies."""

    declared: Consumer
    outbox: OutboxSteps


def receiver_of(console: Console, consumer: str) -> Receiver | None:
    """Returns what ``skip`` needs to answer a request. None if the application does not declare the consumer."""
    if (declared := console.declared(consumer)) is None:
        return None
    store = console.database(declared.service).store
    settings = console.app.settings[declared.service.name]
    return Receiver(declared, store.messages if need_source(settings) == "message" else store.outbox)


def later_versions(declared: Consumer | None) -> str:
    """Returns what an operator must know who gives up a message of this consumer. Empty unless it keeps versions in order."""
    if declared is None or not declared.sequenced or declared.gap == "pass":
        return ""
    return "later versions of its entity do not run until it is redriven, or given up with `bothends keys advance`"


def skip(
    admin: AdminSteps, consumer: str, key: bytes, actor: Actor, *, topic: str | None = None, receiver: Receiver | None = None
) -> Steps[str]:
    """Turns the key's failed first message into a dead letter (reason ``skipped``), and lets the key go on.

    If a dead letter already holds the key, the key just goes on. A first message that has not failed stays, so skipping
    twice skips only one. The caller of a request gets its failure, as from a worker that gives it up.
    """
    found = yield from _find(admin, consumer, key, topic)
    moved: int | None = None
    said = ["the key goes on", later_versions(receiver and receiver.declared)]
    if found.held_by:
        names: dict[str, Any] = {}
        yield admin.sql(
            f"update {{s}}.dead_letters set reason = 'skipped', changed_at = {{now}} "
            f"where id in ({listed(names, 'id', found.held_by)})",
            **names,
        )
    else:
        head = yield from _head(admin, found.queue)
        crashed = [] if head is None else (yield from crashes_of(admin, found.queue["consumer"], head.source, head.id))
        if found.state == "retrying" and (head is None or not (head.failures or crashed)):
            return "its first message has not failed, so nothing was skipped"  # usually another operator has just skipped it
        if head is not None:
            yield from _end_lease(admin, found.queue)
            yield from _void(admin, crashed)
            moved = yield from _give_up(admin, found.queue, head)
            said = [f"its first message is dead letter {moved} now", (yield from _answer(admin, moved, receiver)), *said]
    yield from go_on(admin, found.queue)
    yield from audit(
        admin,
        actor,
        "keys skip",
        f"key {shown(key)} of {consumer}",
        {"topic": found.queue["topic"], "dead_letter": moved, "held_by": found.held_by},
    )
    return "; ".join(filter(None, said))


def _answer(admin: AdminSteps, letter: int, receiver: Receiver | None) -> Steps[str]:
    """Adds the reply to a dead letter that is a request, and says so."""
    found = yield admin.sql("select message_id, type, headers, {at:changed_at} from {s}.dead_letters where id = :id", id=letter)
    [(id_, type_, packed, now)] = found.rows
    if REPLY_TO not in (headers := dict(unpack_headers(bytes(packed)))):
        return ""
    if receiver is None:
        return "its caller gets no reply, since this application does not declare the consumer"
    if type_ not in receiver.declared.commands:
        return ""
    source = receiver.declared.service.source
    allowed = receiver.declared.reply_to
    if (row := reply_row(id_, headers, _SKIPPED, source=source, allowed=allowed, now=now)) is None:
        return "its caller's address gets no replies"
    yield from receiver.outbox.add([row])
    return "its caller is told that it has failed"


def _end_lease(admin: AdminSteps, queue: dict[str, Any]) -> Steps[None]:
    """Keeps a worker that is running the key's first message from committing, since that would undo the repair."""
    yield admin.sql(f"update {{s}}.blocked_keys set epoch = epoch + 1 where {KEY} and epoch > 0", **queue)


def _void(admin: AdminSteps, runs: list[int]) -> Steps[None]:
    """Voids start markers, or a redrive would be charged with their crashes. Skips those that a worker has locked."""
    yield admin.sql(
        "update {s}.runs set voided = true where id in (select id from {s}.runs where id {any:runs} {skip})",
        runs=admin.values(runs),
    )


def _give_up(admin: AdminSteps, queue: dict[str, Any], head: _Head) -> Steps[int]:
    """Makes the first message of a key a dead letter, and returns its number. That of a redriven message opens again."""
    place = {**queue, "position": head.position}
    letter = head.dead_letter
    if letter is not None:
        yield admin.sql(
            "update {s}.dead_letters set state = 'open', reason = 'skipped', changed_at = {now} where id = :id", id=letter
        )
    else:
        made = yield admin.sql(
            f"""insert into {{s}}.dead_letters (consumer, owner, reason, fingerprint, error, source, message_id, type,
                   hash, topic, record_log, record_partition, record_offset, timestamp_ms, keyed, key, record_key, position,
                   body, headers, attempts, crashes, redrives, history)
                select consumer, coalesce((select owner from {{s}}.consumers c where c.id = :consumer), ''), 'skipped',
                   'skipped', error, source, id, type, hash, topic, record_log, record_partition, record_offset,
                   timestamp_ms, keyed, key, record_key, position, body, headers, attempts, crashes, redrives, history
                from {{s}}.parked where {KEY} and position = :position returning id""",
            **place,
        )
        letter = int(made.rows[0][0])
    yield admin.sql(f"delete from {{s}}.parked where {KEY} and position = :position", **place)
    yield admin.sql(
        f"update {{s}}.inbox set state = 'd', changed_at = {{now}} where {INBOX} and state = 'k'",
        consumer=queue["consumer"],
        id=head.id,
        source=head.source,
    )
    return letter


def record_of_head(admin: AdminSteps, consumer: str, key: bytes, *, topic: str | None = None) -> Steps[Record | None]:
    """Returns the key's first record, to which ``replace`` gives another body. None if no message waits."""
    found = yield from _find(admin, consumer, key, topic)
    if found.held_by:
        return (yield from record_of(admin, found.held_by[0]))[1]
    row = yield admin.sql(
        f"select topic, record_log, record_partition, record_offset, record_key, body, headers, timestamp_ms "
        f"from {{s}}.parked where {KEY} order by position limit 1",
        **found.queue,
    )
    return record_from(*row.rows[0]) if row.rows else None


def replace(
    admin: AdminSteps, consumer: str, key: bytes, body: bytes | None, actor: Actor, *, topic: str | None = None
) -> Steps[str]:
    """Gives the key's first message another body and makes it due now. Its id stays, and the audit row keeps both hashes.

    If a dead letter holds the key, that dead letter is edited and redriven.
    """
    found = yield from _find(admin, consumer, key, topic)
    if found.held_by:
        yield from edit(admin, found.held_by[0], body, actor)
        yield from redrive(admin, found.held_by[0], actor)
        return f"dead letter {found.held_by[0]} edited and redriven"
    head = yield from _head(admin, found.queue)
    if head is None:
        raise Refused(f"nothing waits behind key {shown(key)!r}; `bothends keys retry` lets it go on")
    yield admin.sql(
        f"update {{s}}.parked set body = :body where {KEY} and position = :position",
        **found.queue,
        position=head.position,
        body=body,
    )
    yield from _end_lease(admin, found.queue)
    yield from go_on(admin, found.queue)
    yield from audit(
        admin,
        actor,
        "keys replace",
        f"key {shown(key)} of {consumer}",
        {
            "topic": found.queue["topic"],
            "message_id": head.id,
            "source": head.source,
            "hash": bytes(head.hash).hex(),
            "edited_hash": content_hash(body).hex(),
        },
    )
    return f"{head.id} has its new body, due now"


def advance(admin: AdminSteps, consumer: str, key: bytes, version: int, actor: Actor, *, topic: str | None) -> Steps[int]:
    """Counts an entity's versions up to ``version`` as handled. Returns the version that it had reached."""
    row = yield from consumer_row(admin, consumer)
    sequences = SequenceSteps(admin)
    topics = [one for one in row.topics if topic in (None, one)]
    if len(topics) != 1:
        raise Refused(f"{consumer} reads {', '.join(row.topics) or 'no topic'}; give one of its topics with --topic")
    entity = Entity(topics[0], queue_key(key).decode(errors="replace"))
    before = (yield from sequences.lock(row.id, [entity]))[entity]
    if version <= before:
        raise Refused(f"key {shown(key)} has reached version {before} already; give a higher one")
    yield from sequences.advance(row.id, {entity: version})
    yield from audit(admin, actor, "keys advance", f"key {shown(key)} of {consumer}", {"from": before, "to": version})
    return before
