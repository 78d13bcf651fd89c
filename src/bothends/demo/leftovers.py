"""Drops the replication slots that killed runs have left on a PostgreSQL server.

Their schemas and topics do no harm, but an unused slot makes the server keep its write-ahead log for ever.
"""

from __future__ import annotations

import contextlib
from typing import Any

from bothends.demo import names
from bothends.stores import open_store
from bothends.stores.postgresql.wal.slots import ReplicationSlotSteps
from bothends.stores.steps import Sql, run

_SCHEMA = f"^demo_[0-9a-f]{{8}}_({'|'.join(names.SERVICES)})$"
_RUN = len("demo-") + 8
_SCHEMAS_MAX = 1000


def open_liveness_connection(url: str, run_name: str) -> Any:
    """Opens a PostgreSQL connection named after the demo run, to mark the run as alive. While it is open, other runs do not
    drop this run's replication slots."""
    return open_store(url).connect(name=_application_name(run_name))


def _application_name(run_name: str) -> str:
    return f"bothends {run_name}"


def sweep(url: str) -> list[str]:
    """Drops unused slots of ended runs in this database, and returns their names."""
    import psycopg

    dropped = []
    connection = open_store(url).connect(name="bothends demo")
    try:
        for slot in _left(connection):
            with contextlib.suppress(psycopg.Error):  # no permission, or another process uses or drops it now
                connection.execute(Sql("select pg_drop_replication_slot(:slot)", {"slot": slot}))
                dropped.append(slot)
    finally:
        connection.close()
    return dropped


def _left(connection: Any) -> list[str]:
    """Returns the names of the inactive replication slots that belong to demo runs that have ended."""
    result = connection.execute(
        Sql(
            "select slot_name::text from pg_replication_slots where database = current_database() and not active "
            "and starts_with(slot_name, 'be_')"
        )
    )
    idle = {slot for (slot,) in result.rows}
    if not idle:
        return []
    present = {
        name
        for (name,) in connection.execute(
            Sql("select application_name from pg_stat_activity where datname = current_database()")
        ).rows
    }
    schemas = connection.execute(
        Sql(f"select nspname::text from pg_namespace where nspname ~ :ours order by 1 limit {_SCHEMAS_MAX}", {"ours": _SCHEMA})
    )
    ended = [schema for (schema,) in schemas.rows if _application_name(schema[:_RUN].replace("_", "-")) not in present]
    ended_slots = [
        run(ReplicationSlotSteps(schema, messages=messages).name(), connection)
        for schema in ended
        for messages in (False, True)
    ]
    return [slot for slot in ended_slots if slot in idle]
