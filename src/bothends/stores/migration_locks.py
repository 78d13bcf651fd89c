"""Locks the tables of a migration before it begins, so that it does not deadlock with running workers.

No fixed order would do: a new message uses the inbox before ``blocked_keys``, and the retry of a parked one after it. So a
round waits for one table while it has no other, and for the rest only a moment. If one of those is in use, it frees them
all, lets workers run for at least as long as it has delayed them, and begins the next round with that table. The last round
waits for each table, and leaves a deadlock to the server.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

__all__ = ["lock_statement"]

_LOCKED = re.compile(
    r"^(?:alter table|(?:create|drop) (?:unique |constraint )?(?:index|trigger)\b[^;]*?\son) \{s\}\.(\w+)", re.MULTILINE
)
"""Only the migrations of a server name a schema."""
_ROUNDS = """-- Locks all tables that change, in an order in which no worker deadlocks with this.
do $$
declare
    rounds constant int = 6;
    patience constant text = current_setting('lock_timeout');
    wanted regclass[] = array_remove(array[{tables}], null);
    one regclass;
    began timestamptz;
begin
    for round in 1..rounds loop
        began = clock_timestamp();
        begin
            foreach one in array wanted loop
                execute 'lock table ' || one::text;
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
end $$;
"""


def lock_statement(migrations: Iterable[str]) -> str:
    """Returns the SQL that locks the existing tables which these texts alter or index, or nothing for fewer than two."""
    tables = {table for text in migrations for table in _LOCKED.findall(text)}
    in_order = sorted(tables, key=lambda table: (table != "inbox", table))  # most transactions begin there
    return _ROUNDS.format(tables=", ".join(f"to_regclass('{{s}}.{table}')" for table in in_order)) if len(tables) > 1 else ""
