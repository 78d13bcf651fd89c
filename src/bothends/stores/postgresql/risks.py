"""Finds settings of a PostgreSQL server that can break a delivery guarantee, reads its limits on connections, and lists the
objects of our schema. Needs no special privileges."""

import math

from bothends.core.risks import ConfigurationRisk
from bothends.stores.connection import DatabaseConnectionLimits
from bothends.stores.faults import DatabaseErrorKind, fault_of
from bothends.stores.postgresql.identity import identity
from bothends.stores.steps import Sql, Steps

# A superuser is bound by max_connections alone. reserved_connections exists from version 16 on.
_LIMITS = Sql("""
    select case when r.rolsuper then -1 else r.rolconnlimit end, case when r.rolsuper then -1 else d.datconnlimit end,
           current_setting('max_connections')::int - case when r.rolsuper then 0 else
               current_setting('superuser_reserved_connections')::int
               + coalesce(current_setting('reserved_connections', true)::int, 0) end
    from pg_roles r, pg_database d where r.rolname = session_user and d.datname = current_database()""")
# reset_val is the value before this session changed it.
_SETTINGS = """select name, reset_val from pg_settings where name in (
    'fsync', 'full_page_writes', 'synchronous_commit', 'synchronous_standby_names', 'default_transaction_isolation',
    'server_encoding')"""
# A WAL sender with a database serves logical decoding, such as a relay. One without serves a standby.
_SERVER = """select pg_is_in_recovery(), exists (
    select from pg_stat_replication r join pg_stat_activity a using (pid) where a.datid is null),
    coalesce(current_setting('neon.timeline_id', true), '') <> ''"""
_ROLES_WITH_ASYNC_COMMIT = """
    select distinct r.rolname from pg_db_role_setting s join pg_roles r on r.oid = s.setrole, unnest(s.setconfig) setting
    where s.setdatabase in (0, (select oid from pg_database where datname = current_database()))
        and setting ~* '^synchronous_commit=(off|false|no|0)$' order by 1 limit 10"""
_OBJECTS = """
    with space as (select oid from pg_namespace where nspname = :schema),
    tables as (select * from pg_class where relnamespace = (select oid from space) and relkind in ('r', 'p', 'S'))
    select relname::text, 'a logged ' || case relkind when 'S' then 'sequence' else 'table' end from tables
    where relpersistence = 'p'
    union all select relname, 'cache ' || seqcache from tables t join pg_sequence on seqrelid = t.oid
    union all select relname, 'column ' || attname || ' ' || format_type(atttypid, atttypmod)
    from tables t join pg_attribute on attrelid = t.oid
    where relkind <> 'S' and not relispartition and attnum > 0 and not attisdropped
    union all select relname, case when indisunique then 'unique ' else '' end || 'index (' || (
        select string_agg(pg_get_indexdef(indexrelid, n, true), ', ' order by n) from generate_series(1, indnkeyatts) n) || ')'
    from tables t join pg_index on indrelid = t.oid where indisvalid
    union all select t.relname, 'a foreign key to ' || other.relname
    from tables t join pg_constraint on conrelid = t.oid join tables other on other.oid = confrelid
    union all select relname, 'trigger ' || tgname from tables t join pg_trigger on tgrelid = t.oid
    where not tgisinternal and tgenabled in ('O', 'A')
    union all select proname, 'a function' from pg_proc where pronamespace = (select oid from space)"""


def connection_limit() -> Steps[DatabaseConnectionLimits]:
    result = yield _LIMITS
    return DatabaseConnectionLimits(*(math.inf if most < 0 else most for row in result.rows for most in row))


def objects(schema: str) -> Sql:
    return Sql(_OBJECTS, {"schema": schema})


def risks() -> Steps[list[ConfigurationRisk]]:
    """Returns the PostgreSQL settings that can break a delivery guarantee."""
    settings: dict[str, str] = dict((yield Sql(_SETTINGS)).rows)
    [(is_standby, has_standby, is_neon)] = (yield Sql(_SERVER)).rows
    if is_neon:  # its commits wait for its storage service, and the server's own disk is only a cache
        settings |= {"fsync": "on", "full_page_writes": "on"}
    detected = [
        ConfigurationRisk(
            "error", name.replace("_", "-"), f"{name} is off, so a crash of the server {effect}", f"set {name} = on"
        )
        for name, effect in (
            ("fsync", "can corrupt the database"),
            ("synchronous_commit", "undoes transactions whose events were already published or acknowledged"),
        )
        if settings[name] == "off"
    ]
    if settings["synchronous_commit"] != "off":
        detected += [
            ConfigurationRisk(
                "warning",
                "synchronous-commit",
                f"role {role} has synchronous_commit off, so a crash can undo its commits",
                "if it adds or handles events, run `alter role ... reset synchronous_commit`",
            )
            for (role,) in (yield Sql(_ROLES_WITH_ASYNC_COMMIT)).rows
        ]
    if settings["full_page_writes"] == "off":
        detected.append(
            ConfigurationRisk(
                "warning",
                "full-page-writes",
                "full_page_writes is off, so a power failure can corrupt the database",
                "set it to on, unless your storage never writes half a page",
            )
        )
    if is_standby:
        message = "this server is a standby, and accepts no writes"
        detected.append(ConfigurationRisk("error", "standby", message, "use the URL of the primary"))
    elif has_standby and (not settings["synchronous_standby_names"] or settings["synchronous_commit"] == "local"):
        detected.append(
            ConfigurationRisk(
                "warning",
                "asynchronous-standby",
                "commits do not wait for a standby, so a failover can undo the latest commits",
                "set synchronous_standby_names and synchronous_commit = on, or never promote that standby",
            )
        )
    detected += _of_isolation_and_encoding(settings)
    return detected if is_standby else detected + (yield from _of_identity())


def _of_isolation_and_encoding(settings: dict[str, str]) -> list[ConfigurationRisk]:
    detected = []
    if (isolation := settings["default_transaction_isolation"]) in ("repeatable read", "serializable"):
        detected.append(
            ConfigurationRisk(
                "warning",
                "isolation",
                f"the default isolation level is {isolation}, but handlers always run at read committed",
                "lock what a handler reads and then changes (SELECT ... FOR UPDATE), and repeat your own transactions if "
                "inbox.add raises a serialization failure",
            )
        )
    if (encoding := settings["server_encoding"]) != "UTF8":
        detected.append(
            ConfigurationRisk(
                "warning",
                "encoding",
                f"the database has the encoding {encoding}, so `add` refuses an event with other "
                "characters in its id, source, type or subject",
                "move the data to a database with the encoding UTF8",
            )
        )
    return detected


def _of_identity() -> Steps[list[ConfigurationRisk]]:
    """Reads the database's identity, as each relay does when it starts, and returns a risk if that fails or may be out of
    date."""
    try:
        if (yield from identity()).current:
            return []
    except Exception as error:
        if fault_of(error) is not DatabaseErrorKind.OTHER:
            raise
        message = str(error).partition("\n")[0]
        return [
            ConfigurationRisk(
                "error",
                "timeline",
                f"no relay can start, since the server's identity cannot be read ({message})",
                "allow the role to execute pg_control_system, pg_current_wal_lsn and pg_walfile_name (on Aurora, set "
                "rds.logical_replication = 1)",
            )
        ]
    return [
        ConfigurationRisk(
            "warning",
            "timeline",
            "the server does not report its position in the write-ahead log, so a point-in-time restore may be detected only "
            "minutes later, after the restored events have been published without being marked as possible duplicates",
            "allow the role to execute pg_current_wal_lsn and pg_walfile_name (on Aurora, set rds.logical_replication = 1)",
        )
    ]
