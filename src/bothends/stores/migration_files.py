"""Reads the migrations from their files, and splits them into statements.

A migration is ``0001_name.up.sql`` with ``0001_name.down.sql``. In them ``;`` ends a statement, and ``{s}`` is the quoted
schema. A released file is never edited. If code that needs an earlier version cannot run on what a migration leaves, the
migration begins with the line ``-- Oldest code: N``, where N is the earliest version whose code can.
"""

from __future__ import annotations

import re
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from bothends.errors import ConfigError
from bothends.stores.dialect import dollar_quote

_FOLDER = Path(__file__).parent / "migrations"
_NAME = re.compile(r"(\d{4})_([a-z0-9_]+)\.up\.sql")
_OLDEST_CODE = re.compile(r"-- Oldest code: (\d+)\b")
_FROM_0001 = re.compile(r"^\{0001:(\w+)\}$", re.MULTILINE)
_WITHIN = re.compile(r"\s*create trigger\b(?s:.*)\bbegin\b(?!(?s:.*)\bend\s*$)")
"""Matches the beginning of a trigger that goes on after a ``;``."""
_TOKEN = re.compile(
    r"(?P<comment>--[^\n]*)|'(?:[^']|'')*'|\"(?:[^\"]|\"\")*\"|(?P<quote>\$\w*\$).*?(?P=quote)|(?P<end>;)", re.DOTALL
)


class Migration(NamedTuple):
    number: int
    name: str
    up: str
    down: str

    @property
    def oldest_code(self) -> int:
        """The earliest schema version whose code can still run after this migration."""
        return int(match[1]) if (match := _OLDEST_CODE.match(self.up)) else 1


@lru_cache(maxsize=8)
def migrations(dialect: str) -> tuple[Migration, ...]:
    """Returns all migrations of a kind of database, the oldest first. Their numbers are 1, 2, 3, ..."""
    folder = _FOLDER / dialect
    loaded = []
    for entry in folder.iterdir():
        if match := _NAME.fullmatch(entry.name):
            name = f"{match[1]}_{match[2]}"
            up, down = ((folder / f"{name}.{way}.sql").read_text("utf-8") for way in ("up", "down"))
            loaded.append(Migration(int(match[1]), name, up, down))
    loaded.sort()
    if [m.number for m in loaded] != list(range(1, len(loaded) + 1)):
        raise ConfigError(f"the package's migrations in {folder} have gaps: reinstall it")
    return tuple(loaded)


def newest() -> int:
    """Returns the schema version that this package needs. All kinds of database have the same version numbers."""
    return len(migrations("sqlite"))


def carry_over(dialect: str) -> tuple[str, str]:
    """Returns the SQL that converts the first release's tables to schema version 1, and the SQL to run after the last
    migration."""
    folder = _FOLDER / dialect / "first_line"
    first = statements(migrations(dialect)[0].up, "{s}")

    def creating(name: re.Match[str]) -> str:
        made = re.compile(rf"create (table|function|index( \w+)? on) (\{{s\}}\.|bothends_){name[1]}\b")
        chosen = (
            statement.replace("create function", "create or replace function", 1)
            for statement in first
            if made.match(statement)
        )
        return "\n".join(f"{statement};" for statement in chosen)

    after = folder / "after.sql"
    text = _FROM_0001.sub(creating, (folder / "carry_over.sql").read_text("utf-8"))
    return text, after.read_text("utf-8") if after.exists() else ""


def with_schema(text: str, schema: str) -> str:
    """Puts the quoted ``schema`` into a migration. Bodies get another quote than ``$$`` if the name contains that."""
    return text.replace("$$", dollar_quote(schema)).replace("{s}", schema)


def statements(text: str, schema: str) -> list[str]:
    """Returns the statements of one file, without comments. A ``;`` inside quotes, ``$$`` bodies and SQLite's triggers ends no
    statement."""
    text = with_schema(text, schema)
    complete = []
    begin = 0
    kept = ""
    for token in _TOKEN.finditer(text):
        if token["comment"] or token["end"]:
            kept += text[begin : token.start()]
            begin = token.end()
        if token["end"] and _WITHIN.match(kept):
            kept += ";"
        elif token["end"]:
            complete.append(kept.strip())
            kept = ""
    if (kept + text[begin:]).strip():
        raise ConfigError(f"a migration ends without ';': {kept[:60]!r}")
    return complete
