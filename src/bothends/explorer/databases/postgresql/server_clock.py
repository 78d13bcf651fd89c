"""The clock of an exploration on PostgreSQL: time functions that only move when the explorer moves them.

A server's own clock cannot be stopped. So the scratch database gets functions that read the time from a sequence, which no
rollback changes. In each statement, their names replace those of the server's functions.
"""

import re
from functools import lru_cache

SCHEMA = "bothends_clock"

SET = f"select setval('{SCHEMA}.at', $1)"
"""The statement that sets the simulated clock. Its parameter is Unix time in microseconds."""

SETUP = f"""
create schema {SCHEMA};
create sequence {SCHEMA}.at;
create function {SCHEMA}.clock_timestamp() returns timestamptz language plpgsql volatile as $$
begin
    return to_timestamp((select last_value from {SCHEMA}.at) / 1e6);
end $$;
create function {SCHEMA}.now() returns timestamptz language plpgsql stable as $$
declare
    said text := current_setting('{SCHEMA}.now', true);
begin
    if coalesce(said, '') = '' then  -- the first look of a transaction is its time
        said := (select last_value from {SCHEMA}.at)::text;
        perform set_config('{SCHEMA}.now', said, true);
    end if;
    return to_timestamp(said::bigint / 1e6);
end $$;
grant usage on schema {SCHEMA} to public;
grant select on sequence {SCHEMA}.at to public;
"""

_FUNCTIONS = {
    "clock_timestamp": "clock_timestamp",
    "statement_timestamp": "clock_timestamp",
    "now": "now",
    "transaction_timestamp": "now",
}
_WORDS = {
    "current_timestamp": "timestamptz",
    "localtimestamp": "timestamp",
    "current_date": "date",
    "current_time": "timetz",
    "localtime": "time",
}
_TIMELY = re.compile("|".join((*_FUNCTIONS, *_WORDS)), re.IGNORECASE)
_QUOTED = r"""e'(?:[^'\\]|\\.|'')*' | '(?:[^']|'')*' | "(?:[^"]|"")*" | --[^\n]* | /\*.*?\*/"""
_FUNCTION = rf"(?:pg_catalog\s*\.\s*)? (?P<function>{'|'.join(_FUNCTIONS)}) (?=\s*\()"
_WORD = rf"(?P<word>{'|'.join(_WORDS)}) \b (?P<digits>\s*\(\s*\d\s*\))?"
_TOKEN = re.compile(rf"""{_QUOTED} | (?<![\w$."]) (?: {_FUNCTION} | {_WORD} )""", re.IGNORECASE | re.DOTALL | re.VERBOSE)


@lru_cache(maxsize=4096)
def with_simulated_clock(text: str) -> str:
    """Rewrites the SQL ``text`` so that time functions such as ``now()`` read the simulated clock. Quoted text is not changed,
    except for function bodies between ``$$``."""
    return _TOKEN.sub(_replace_time_function, text) if _TIMELY.search(text) else text


def _replace_time_function(match: re.Match[str]) -> str:
    if match["function"]:
        return f"{SCHEMA}.{_FUNCTIONS[match['function'].lower()]}"
    if match["word"]:
        return f"({SCHEMA}.now()::{_WORDS[match['word'].lower()]}{match['digits'] or ''})"
    return match[0]
