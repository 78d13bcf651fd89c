"""Names every kind of row in the key-value table ``meta``, finds rows by the prefix of their name, and checks their JSON, which
another program may have damaged.

Releases share these rows during an upgrade, so a name never changes. A *timestamped* row has a time and a JSON list
(``dated_rows``).
"""

import json
import re
from typing import Annotated, Any, Final, Literal, get_args

import msgspec

from bothends.core.times import TIME_MAX
from bothends.errors import ConfigError

# Single rows

SCHEMA_VERSION: Final = "schema_version"
"""The number of migrations that are applied."""
OLDEST_CODE: Final = "oldest_code"
"""The earliest schema version whose code can run on these tables."""
DATABASE_ID: Final = "id"
"""The random id that ``consumers detach`` gives to a copy of a database."""
IDENTITY: Final = "cluster"
"""The identity of the database under which relays have stored their cursors."""
OUTBOX_TABLE: Final = "outbox table"
"""On PostgreSQL, the number of the table for which the cursors are valid. Data of releases up to 0.2.0 lacks this row."""
OUTBOX_TURN: Final = "outbox turn"
"""On PostgreSQL, which child table gets the outbox's rows, and since when."""
BROKER: Final = "broker"
"""The broker to which relays publish."""
DEBEZIUM: Final = "debezium"
"""The mark up to which Debezium has confirmed the log. The SQL of docs/reference/debezium.md writes it."""
RESENDING: Final = "resending"
"""The timestamped row that names the resend in progress, and its process."""

# Prefixes

PUBLISH: Final = "publish "
"""Followed by a source. The row holds that source's policy for publishing."""
KEEP: Final = "keep:"
"""Followed by a source. The row says how long its published events are kept."""
RETENTION: Final = "retention:"
"""Followed by a service. The row says how long its history and its application-chosen ids are kept."""
TROUBLE: Final = "trouble:"
"""Followed by a hash of place and reporter. The timestamped row describes a problem that stops a worker or relay."""
WARNING: Final = "warning:"
"""Followed by ``KIND:PLACE``. The row describes a fault that stops no message, and its timestamp is when the warning ends."""
MUTE: Final = "mute:"
"""Followed by a hash of a problem's kind and place. The timestamped row says until when an operator has muted the problem."""
UNAVAILABLE: Final = "unavailable:"
"""Followed by a relay's registration. The row holds a JSON object with the reason why each topic is unavailable to it."""
RECEIPT: Final = "receipt:"
"""Followed by ``RELAY:HISTORY``. The timestamped row names the last record that the broker has confirmed to that relay."""
NOTICE: Final = "notice:"
"""Followed by a cause of failure. The timestamped row says which process notifies people about it."""
RESTORED: Final = "restored:"
"""Followed by a time. The timestamped row describes the events that were unpublished when the database was restored."""
LIMIT: Final = "limit:"
"""Followed by a limit's name. The row holds an operator's override, as a JSON object."""
RETIRED: Final = "retired:"
"""Followed by an event type. The timestamped row says that a consumer with a handler for it was removed."""
POSITION: Final = "position:"
"""Followed by a forgotten consumer's name. The timestamped row says where it stopped."""
SIGNED_OUT: Final = "signed_out:"
"""Followed by the id of a dashboard session that has ended. The row holds the Unix time after which it can be removed."""
ERASED: Final = "erased:"
"""Followed by ``TOPIC:HASH``. The row holds a JSON list with the ids of erased events whose records the topic still has."""

# Prefixes that a consumer's number follows. These rows are removed with the consumer: see ``consumer_patterns``.

CARRIED_OVER: Final = "carried_over:"
"""The state of a consumer that was migrated from the first release. The migration ``first_line/carry_over.sql`` writes it
first."""
READS: Final = "reads:"
"""A timestamped row for each topic: since when the consumer reads it."""
ANSWERS: Final = "answers:"
"""A timestamped row for each topic with the consumer's coverage: when it had a handler for which type."""
RECOVERED: Final = "recovered:"
"""A timestamped row for each topic: the partitions whose position was lost."""
REPLAY: Final = "replay:"
"""A timestamped row about the consumer's latest ``consumers reset --again``, which says whether that command has finished."""
HANDLES: Final = "handles:"
"""A timestamped row for each worker: the event types that it handles, whether it has stopped, and since when there have
been workers with these types."""
FETCHED: Final = "fetched:"
"""The timestamped row says how long the message that a worker has fetched last had waited in its queue."""
Seen = Literal["application", "worker", "handler", "received", "ignored", "stall", "start", "address", "bands", "added"]
"""What workers report of a consumer: their application, their name, their handlers, the types of events with and without a
handler, errors that stop them from going on, their starts, the address at which they reach the database, their name again
if they read bands of priority, and the types whose handler they were the first to have. Each row has the time of the last
report; for an ignored type, it is when a worker last ignored one, or slightly later in rows of releases up to 0.4.0."""
UNREADABLE_ROW_FIX = "find the program that wrote the row; then restore the row from a backup, or delete it"

Seconds = Annotated[float, msgspec.Meta(ge=0, le=TIME_MAX)]


def carried_over_row(consumer: int) -> str:
    """Returns the name of the ``meta`` row that holds the state of a consumer migrated from the first release."""
    return f"{CARRIED_OVER}{consumer}"


def replay_row(consumer: int) -> str:
    """Returns the name of the ``meta`` row about the consumer's latest replay."""
    return f"{REPLAY}{consumer}"


def topic_row(prefix: str, consumer: int, topic: str) -> str:
    """Returns the name of a consumer's ``meta`` row about one topic. ``prefix`` is ``READS``, ``ANSWERS`` or ``RECOVERED``."""
    return f"{prefix}{consumer}:{topic}"


def handles_row(consumer: int, worker: str) -> str:
    """Returns the name of the ``meta`` row that lists the event types of one of the consumer's workers."""
    return f"{HANDLES}{consumer}:{worker}"


def fetched_row(consumer: int) -> str:
    """Returns the name of the ``meta`` row with the age of the messages that the consumer's workers fetch."""
    return f"{FETCHED}{consumer}:age"


def seen_prefix(kind: Seen) -> str:
    """Returns the prefix of the ``meta`` rows in which workers report names of this kind. ``CONSUMER:NAME`` follows it."""
    return f"{kind}:"


def seen_row(kind: Seen, consumer: int, name: str) -> str:
    """Returns the name of the row that tells when a worker of the consumer last reported ``name``."""
    return f"{seen_prefix(kind)}{consumer}:{name}"


def consumer_patterns(consumer: int) -> list[str]:
    """Returns SQL LIKE patterns for the names of all ``meta`` rows that belong to the consumer."""
    return [
        carried_over_row(consumer),
        replay_row(consumer),
        handles_row(consumer, "%"),
        fetched_row(consumer),
        *(topic_row(prefix, consumer, "%") for prefix in (READS, ANSWERS, RECOVERED)),
        *(seen_row(kind, consumer, "%") for kind in get_args(Seen)),
    ]


def prefix_of(name: str) -> str:
    """Returns a row's name up to and including its first colon; nothing if it has none."""
    return name[: name.find(":") + 1]


BEGINS = (
    "name >= :beginning and name <= case when cast(:beginning as {type:text}) < cast(:beyond as {type:text}) "
    "then cast(:beyond as {type:text}) else (select max(name) from {s}.meta) end "
    "and substr(name, 1, length(cast(:beginning as {type:text}))) = :beginning"
)
"""The condition that a row's name has a given beginning. It uses the index: LIKE would read the whole table, which has hundreds
of rows for each consumer. The database checks the upper bound, since its collation may order letters and digits in any way."""
_LAST = re.compile(r"(.*)([0-8a-y])", re.DOTALL)


def beginning(text: str) -> dict[str, str]:
    """Returns the SQL parameters with which the condition ``BEGINS`` matches names that start with ``text``. The upper bound
    differs in a letter or digit, since collations may ignore other characters."""
    match = _LAST.match(text)
    return {"beginning": text, "beyond": match[1] + chr(ord(match[2]) + 1) if match else text}


class EventRetentionFields(msgspec.Struct, array_like=True):
    """The leading fields of the JSON array in the ``meta`` row ``keep:SOURCE``, which says how long published events are
    kept."""

    seconds: Seconds
    on: bool
    whole_since: Seconds = 0.0
    declared_at: Seconds = 0.0


class ServiceRetentionFields(msgspec.Struct, array_like=True):
    """The leading fields of the JSON array in the ``meta`` row ``retention:SERVICE``, which holds a service's retention
    periods."""

    service: str
    source: str
    history_s: Seconds
    given_ids_s: Seconds


def parsed(value: str, kind: Any) -> Any:
    """Decodes the JSON text ``value`` as the type ``kind``. Returns None if it is invalid or does not match."""
    try:
        return msgspec.convert(json.loads(value), kind)
    except ValueError, msgspec.ValidationError, RecursionError:
        return None


def unreadable(name: str) -> ConfigError:
    return ConfigError(f"the row {name!r} of the table meta cannot be read; {UNREADABLE_ROW_FIX}")
