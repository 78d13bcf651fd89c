"""Locks the tables of a migration before it begins, so that it does not deadlock with running workers.

No fixed order would do: a new message uses the inbox before ``blocked_keys``, and the retry of a parked one after it. So a
round waits for one table while it has no other, and for the rest only a moment. If one of those is in use, it frees them
all, lets workers run for at least as long as it has delayed them, and begins the next round with that table. The last round
waits for each table, and leaves a deadlock to the server.
"""

from __future__ import annotations

import re

from bothends.stores.migration_files import with_schema
from bothends.stores.steps import Sql, Steps

_ALTERED = re.compile(r"^(?:alter table|drop trigger \w+ on) \{s\}\.(\w+)", re.MULTILINE)
_INDEXED = re.compile(r"^create (?:unique )?index\b[^;]*?\son \{s\}\.(\w+)", re.MULTILINE)
_SET_TIMEOUT = "select set_config('statement_timeout', :limit, true)"
_ROUNDS = """do $$
declare
    rounds constant int = 6;
    patience constant text = current_setting('lock_timeout');
    altered constant regclass[] = {altered};
    wanted regclass[] = {wanted};
    one regclass;
    began timestamptz;
begin
    for round in 1..rounds loop
        began = clock_timestamp();
        begin
            foreach one in array wanted loop
                execute 'lock table ' || one::text || case when one = any(altered) then '' else ' in share mode' end;
                perform set_config('lock_timeout', '100ms', true) where round < rounds;
            end loop;
            perform set_config('lock_timeout', patience, true);
            return;
        exception when lock_not_available or deadlock_detected then
            if one = wanted[1] or round = rounds then
                raise;
            end if;
        end;
        wanted = one || array_remove(wanted, one);
        perform pg_sleep_for(greatest(clock_timestamp() - began, '200 ms'));
    end loop;
end $$"""


def lock_tables(migrations: str, schema: str) -> Steps[None]:
    """Locks the existing tables that the SQL in ``migrations`` alters or indexes, if there are two or more. ``schema`` is
    quoted. Runs in the caller's transaction, which must have a lock timeout."""
    altered = set(_ALTERED.findall(migrations))
    wanted = altered.union(_INDEXED.findall(migrations))
    if len(wanted) < 2:
        return
    limit = (yield Sql("select current_setting('statement_timeout')")).rows[0][0]
    yield Sql(_SET_TIMEOUT, {"limit": "0"})  # all rounds are one statement
    yield Sql(with_schema(_ROUNDS.format(wanted=_array(wanted), altered=_array(altered)), schema), rows=False)
    yield Sql(_SET_TIMEOUT, {"limit": limit})


def _array(tables: set[str]) -> str:
    in_order = sorted(tables, key=lambda table: (table != "inbox", table))  # most transactions begin there
    names = ", ".join(f"to_regclass('{{s}}.{table}')" for table in in_order)
    return f"array_remove(array[{names}]::regclass[], null)"
