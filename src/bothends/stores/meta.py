"""Names every kind of row in the table ``meta``, and finds the rows whose names begin alike.

Releases share these rows during an upgrade, so a name never changes. A *dated* row has a time and a JSON list (``dated_rows``).
"""

from __future__ import annotations

import re
from typing import Final, Literal, get_args

__all__ = [
    "ANSWERS",
    "BEGINS",
    "BROKER",
    "CARRIED_OVER",
    "DATABASE_ID",
    "DEBEZIUM",
    "IDENTITY",
    "KEEP",
    "LIMIT",
    "NOTICE",
    "OLDEST_CODE",
    "OUTBOX_TABLE",
    "OUTBOX_TURN",
    "PUBLISH",
    "READS",
    "RECEIPT",
    "RECOVERED",
    "RESENDING",
    "RESTORED",
    "RETENTION",
    "RETIRED",
    "SCHEMA_VERSION",
    "TROUBLE",
    "WARNING",
    "Seen",
    "beginning",
    "carried_over_row",
    "consumer_patterns",
    "prefix_of",
    "seen_prefix",
    "seen_row",
    "topic_row",
]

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
"""On PostgreSQL, the number of the table for which the cursors are valid. Relays up to 0.2.0 do not record it."""
OUTBOX_TURN: Final = "outbox turn"
"""On PostgreSQL, which child table gets the outbox's rows, and since when."""
BROKER: Final = "broker"
"""The broker to which relays publish."""
DEBEZIUM: Final = "debezium"
"""The mark up to which Debezium has confirmed the log. The SQL of docs/how-to/debezium.md writes it."""
RESENDING: Final = "resending"
"""Dated. The resend that is being sent, and its process."""

# Prefixes

PUBLISH: Final = "publish "
"""Before a source: its policy for publishing."""
KEEP: Final = "keep:"
"""Before a source: how long its published events are kept."""
RETENTION: Final = "retention:"
"""Before a service: how long its history and its given ids are kept."""
TROUBLE: Final = "trouble:"
"""Dated. Before a hash of place and reporter: what stops a worker or relay."""
WARNING: Final = "warning:"
"""Dated with its end. Before ``KIND:PLACE``: a fault that stops no message."""
RECEIPT: Final = "receipt:"
"""Dated. Before ``RELAY:HISTORY``: the last record that the broker has confirmed to that relay."""
NOTICE: Final = "notice:"
"""Dated. Before a cause: which process tells people about it."""
RESTORED: Final = "restored:"
"""Dated. Before a time: the events that waited when the database was restored."""
LIMIT: Final = "limit:"
"""Before a limit's name: the numbers that an operator has set, as a JSON object."""
RETIRED: Final = "retired:"
"""Dated. Before a type of event: a consumer with a handler for it was forgotten."""

# Prefixes before a consumer's number. These rows are removed with the consumer: see ``consumer_patterns``.

CARRIED_OVER: Final = "carried_over:"
"""The note about a consumer of the first release. The migration ``first_line/carry_over.sql`` writes it first."""
READS: Final = "reads:"
"""Dated, for each topic: since when the consumer reads it."""
ANSWERS: Final = "answers:"
"""Dated, for each topic: when the consumer had a handler for which type."""
RECOVERED: Final = "recovered:"
"""Dated, for each topic: the partitions whose position was lost."""
Seen = Literal["application", "worker", "handler", "received", "ignored", "stall", "start", "address", "bands"]
"""What workers report of a consumer: their application, their name, their handlers, the types of events with and without a
handler, errors that stop them from going on, their starts, the address at which they reach the database, and their name again
if they read bands of priority. Each row has the time of the last report."""


def carried_over_row(consumer: int) -> str:
    """Returns the name of the row with the note about a consumer that was carried over."""
    return f"{CARRIED_OVER}{consumer}"


def topic_row(prefix: str, consumer: int, topic: str) -> str:
    """Returns the name of a row of ``READS``, ``ANSWERS`` or ``RECOVERED``."""
    return f"{prefix}{consumer}:{topic}"


def seen_prefix(kind: Seen) -> str:
    """Returns what all consumers' rows of this kind begin with. ``CONSUMER:NAME`` follows it."""
    return f"{kind}:"


def seen_row(kind: Seen, consumer: int, name: str) -> str:
    """Returns the name of the row that tells when a worker of the consumer last reported ``name``."""
    return f"{seen_prefix(kind)}{consumer}:{name}"


def consumer_patterns(consumer: int) -> list[str]:
    """Returns patterns of LIKE for all rows that belong to the consumer."""
    return [
        carried_over_row(consumer),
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
    """Returns the parameters of ``BEGINS``. The bound differs in a letter or digit, since collations may ignore other signs."""
    found = _LAST.match(text)
    return {"beginning": text, "beyond": found[1] + chr(ord(found[2]) + 1) if found else text}
