"""Reads the start markers (the table ``runs``) to find repeated crashes and busy workers."""

import json
from typing import NamedTuple

from bothends.stores.dialect import SqlBuilder
from bothends.stores.inbox_types import LAPSES_MAX
from bothends.stores.steps import Steps

_CRASHING = "r.crashes + r.lapses > case when r.alone then 0 else 1 end"
"""The SQL condition for a start marker whose messages have seen at least two process deaths. A marker counts the deaths after
the first one, and that of a run that no longer runs by itself counts one more in advance."""


class HandlerStartMarker(NamedTuple):
    worker: str
    messages: list[tuple[str, str]]
    """The source and id of each message that the marker covers."""


def _marker(worker: str, messages: str) -> HandlerStartMarker:
    return HandlerStartMarker(worker, [tuple(name) for name in json.loads(messages)])


def is_crashing(texts: SqlBuilder, consumer: int, since_s: float) -> Steps[bool]:
    """Returns whether processes have died at least twice while running a message that is still unfinished. An inbox row from
    before the run is ignored: without an inbox, or when a dead letter is published again, the message runs despite that row."""
    result = yield texts.sql(
        f"""select 1 from {{s}}.runs r where r.consumer = :consumer and not r.voided and r.opened > {{ago:since_s}}
           and {_CRASHING}
           and exists (select 1 from {{pairs:r.messages}} m where not exists (select 1 from {{s}}.inbox i
               where i.consumer = r.consumer and i.source = m.source and i.id = m.id and i.state <> 'k'
               and i.changed_at >= r.opened)) limit 1""",
        consumer=consumer,
        since_s=since_s,
    )
    return bool(result.rows)


def crashed_with(texts: SqlBuilder, consumer: int, source: str, id: str) -> Steps[list[int]]:
    """Returns the start markers which say that processes have died at least twice with this message. Its parked row does not
    count those deaths."""
    result = yield texts.sql(
        f"""select r.id from {{s}}.runs r where r.consumer = :consumer and not r.voided and {_CRASHING}
           and exists (select 1 from {{pairs:r.messages}} m where m.source = :source and m.id = :id)""",
        consumer=consumer,
        source=source,
        id=id,
    )
    return [int(run) for (run,) in result.rows]


def exclusive(texts: SqlBuilder, consumer: int) -> Steps[list[tuple[HandlerStartMarker, float]]]:
    """Returns the markers of crash suspects that run exclusively, each with its age in seconds."""
    result = yield texts.sql(
        "select messages, worker, {age:opened} from {s}.runs where consumer = :consumer and alone and lapses >= :lapses "
        "and not voided order by id limit 10",
        consumer=consumer,
        lapses=LAPSES_MAX,
    )
    return [(_marker(worker, messages), age_s) for messages, worker, age_s in result.rows]


def opened_within(texts: SqlBuilder, consumer: int, age_s: float) -> Steps[list[HandlerStartMarker]]:
    result = yield texts.sql(
        "select worker, messages from {s}.runs where consumer = :consumer and not voided and opened > {ago:ago_s} limit 1000",
        consumer=consumer,
        ago_s=age_s,
    )
    return [_marker(*row) for row in result.rows]
