"""Classifies statements by their text: the kind of their boundary, and their description in a report."""

import re
from functools import lru_cache

from bothends.explorer.world.boundaries import FaultPointKind

_KINDS = {
    "begin": FaultPointKind.BEGIN,
    "commit": FaultPointKind.COMMIT,
    "end": FaultPointKind.COMMIT,
    "rollback": FaultPointKind.ROLLBACK,
}
_WRITING = re.compile(
    r"\b(insert|(?<!for )(?<!key )update|delete|replace(?!\s*\()|create|drop|alter|truncate|copy)\b|^\s*(call|do)\b",
    re.IGNORECASE,
)
_FUNCTION = re.compile(
    r'\s*select\s+(\*\s+from\s+)?(?!pg_|current_|(set_config|version|now)\b)[\w."]+\((?!.*\bfrom\b)', re.IGNORECASE | re.DOTALL
)
_COMMENT = re.compile(r"\s*(--[^\n]*\n|/\*.*?\*/)\s*", re.DOTALL)
_TABLE = re.compile(r'\b(?:from|join|into|update)\s+([\w."]+)', re.IGNORECASE)
_TEXT_MAX = 100
_COLUMNS = re.compile(r"^(select) [^()]{40,}? (from )", re.IGNORECASE)
"""Matches the list of columns that an ORM writes, which would push the table and the condition out of a report."""
_JOINED = re.compile(r"""(\bbothends_|"?\bbothends"?\.)(inbox|outbox|consumer|timers)|\.inbox \(consumer, source, id, hash\b""")
"""Statements that ``inbox.add``, ``outbox.add`` and ``timers`` make on the user's connection."""

_SAVEPOINT = re.compile(r'"?\b(s-?\d+_x\d+|sa_savepoint_\d+|_pg3_\d+)\b"?')
"""The names that Django, SQLAlchemy and psycopg make up. Django's differ from process to process."""
_HOUSEKEEPING = re.compile(
    r"pragma |set time zone|show \w|select (sqlite_|set_config\(.timezone|pg_catalog\.version|current_schema\(\)$|1$)"
    rf"|(release )?(savepoint )?{_SAVEPOINT.pattern}$",
    re.IGNORECASE,
)

_SETS = "sets the timer"
_CANCELS = "cancels the timer, if it still waits"
_OURS: tuple[tuple[re.Pattern[str], str], ...] = tuple(
    (re.compile(pattern, re.IGNORECASE | re.DOTALL), words)
    for pattern, words in (
        (r"^insert into \S*inbox\b", "writes the inbox row"),
        (r"^insert into \S*timers\b", _SETS),
        (r"^(with gone as \()?delete from \S*timers\b", _CANCELS),
        (r"^insert into \S*runs\b", "writes a start marker for the message"),
        (r"^delete from \S*runs\b", "deletes its start marker"),
        (r"^insert into \S*outbox\b", "writes the event into the outbox"),
        (r"^delete from \S*outbox\b", "records the broker's confirmation"),
        (r"\bfrom \S*outbox\b", "reads the outbox"),
        (r"^insert into \S*relay_progress\b", "records what it has published"),
        (r"^insert into \S*sequences\b", "reads the entity's version"),
        (r"^update \S*sequences\b", "stores the entity's version"),
        (r"^update \S*blocked_keys\b.*'gap'", "wakes the entity's next version"),
        (r"^insert into \S*parked\b", "parks the message"),
        (r"^insert into \S*blocked_keys\b", "makes the key wait"),
        (r"^insert into \S*dead_letters\b", "writes a dead letter"),
        (r"^insert into \S*effects\b", "records the start of the external call"),
        (r"^update \S*effects\b.*'completed'", "stores the result of the external call"),
        (r"^update \S*effects\b", "records the outcome of the external call"),
        (r"\bfrom \S*effects\b", "looks up the result of the external call"),
        (r"^(insert into|update) \S*outages\b", "records whether the other system responds"),
        (r"\bjoin \S*outages\b", "checks whether the other system is down"),
        (r"^(insert into|update) \S*consumers\b", "registers the consumer"),
        (r"^update \S*blocked_keys\b", "claims a key whose retry is due"),
        (r"^delete from \S*blocked_keys\b", "frees the key"),
        (r"^delete from \S*parked\b", "removes the parked message"),
        (r"\bfrom \S*blocked_keys\b", "checks whether the key is blocked"),
        (r"\bfrom \S*inbox\b", "checks the inbox"),
    )
)


@lru_cache(maxsize=4096)
def kind_of(text: str) -> FaultPointKind:
    """Returns the kind of a statement: COMMIT, ROLLBACK, BEGIN, or a plain statement. Savepoints are plain statements."""
    words = _COMMENT.sub("", text[:200]).split(None, 2)
    if not words:
        return FaultPointKind.SQL
    first = words[0].rstrip(";").lower()
    if first == "rollback" and len(words) > 1 and words[1].lower() in ("to", "transaction"):
        return FaultPointKind.SQL
    return _KINDS.get(first, FaultPointKind.SQL)


@lru_cache(maxsize=4096)
def writes(text: str) -> bool:
    return _WRITING.search(text) is not None


def may_write(text: str) -> bool:
    """Returns whether the SQL ``text`` may change data: it is a write, or a SELECT that only calls a stored function."""
    return writes(text) or _FUNCTION.match(text) is not None


def is_housekeeping(text: str) -> bool:
    """Returns whether a framework sends the SQL ``text`` for itself: to set up or test a connection, or for a savepoint."""
    return _HOUSEKEEPING.match(text) is not None


def is_formatting(text: str) -> bool:
    """Returns whether the SQL ``text`` is the query with which Django has SQLite quote parameters for its log. That query
    cannot fail."""
    return text.startswith("SELECT QUOTE(?)")


def touches_timer(text: str) -> bool:
    """Returns whether a statement is that of ``timers.set`` or ``timers.cancel``."""
    return describe_statement(text, users=True) in (_SETS, _CANCELS)


def tables_in(text: str) -> set[str]:
    """Returns the table names in the SQL ``text``: those that follow FROM, JOIN, INTO and UPDATE."""
    return {name.replace('"', "").lower() for name in _TABLE.findall(text)}


@lru_cache(maxsize=4096)
def describe_statement(text: str, *, users: bool) -> str:
    """Describes a statement for a report: one of bothends in words, one of the user's code by its shortened text."""
    kind = kind_of(text)
    if kind is not FaultPointKind.SQL:
        return {
            FaultPointKind.BEGIN: "begins a transaction",
            FaultPointKind.COMMIT: "COMMIT",
            FaultPointKind.ROLLBACK: "ROLLBACK",
        }[kind]
    plain = " ".join(text.split())
    if not users or _JOINED.search(plain):
        for pattern, words in _OURS:
            if pattern.search(plain):
                return words
        return "updates internal tables"
    if "savepoint" in plain[:25].lower():
        plain = _SAVEPOINT.sub("", plain).rstrip()
    if len(plain) > _TEXT_MAX:
        plain = _COLUMNS.sub(r"\1 … \2", plain, count=1)
    return plain if len(plain) <= _TEXT_MAX else plain[: _TEXT_MAX - 1] + "…"
