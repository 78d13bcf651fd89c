"""Describes how SQLite differs from other databases, and writes its SQL."""

from collections.abc import Mapping
from typing import Any, ClassVar

from bothends.base.system.processes import boot_clock, boot_id
from bothends.stores.dialect import AdminSteps, Dialect
from bothends.stores.steps import Sql, Steps

SQLITE = Dialect(
    name="sqlite",
    many_writers=False,
    has_server=False,
    has_schemas=False,
    has_log=False,
    check_with_commit=False,
    keeps_published=False,
    begin_reading=(Sql("pragma query_only = on", rows=False), Sql("begin deferred", rows=False)),
    end_reading=(Sql("pragma query_only = off", rows=False),),
)
NOW = "((julianday('now') - 2440587.5) * 86400.0)"


class SqliteAdminSteps(AdminSteps):
    dialect = SQLITE
    fragments: ClassVar[Mapping[str, str]] = {
        "now": NOW,
        "unix": NOW,
        "at": "strftime('%Y-%m-%dT%H:%M:%fZ', {}, 'unixepoch')",
        "age": f"({NOW} - {{}})",
        "ago": f"({NOW} - :{{}})",
        "in": f"({NOW} + :{{}})",
        "earlier": "({} - :by)",
        "time": ":{}",
        "epoch": "{}",
        "unixof": "{}",
        "leaseclock": ":boot_s",
        "lease": "(:boot_s + :{})",
        "left": "({} - :boot_s)",
        "seconds": ":boot_s",
        "lock": "",  # the transaction has the file's write lock
        "skip": "",
        "skipof": "",
        "share": "",
        "noflush": "true",
        "bytes": "cast({} as blob)",
        "any": "in (select value from json_each(:{}))",
        "text": "in (select value from json_each(:{}))",
        "names": "(select value ->> 1, value ->> 0 from json_each(:names))",
        "pairs": "(select value ->> 0 as source, value ->> 1 as id from json_each({}))",
    }

    def table(self, name: str) -> str:
        return f"bothends_{name}"

    def lease_clock(self) -> dict[str, Any]:
        """Returns the SQL parameters of the lease clock: the time since the machine booted, and the id of this boot. Leases
        from before a reboot count as expired."""
        return {"boot_s": boot_clock(), "boot": boot_id()}

    def rows(self, param: str, columns: str) -> str:
        names = (column.split()[0] for column in columns.split(","))
        return f"(select {', '.join(f'value ->> {name!r} as {name}' for name in names)} from json_each(:{param})) as {param}"

    def attribute(self, column: str, name: str) -> str:
        return f"case when json_valid({column}) then {column} ->> '{name}' end"

    def contains(self, column: str, param: str) -> str:
        return f"instr({column}, :{param}) > 0"

    def last_bytes(self, column: str, count: int) -> str:
        return f"substr(cast({column} as blob), -{count:d})"

    def limit_write_wait(self, wait_s: float) -> Steps[None]:
        yield Sql(f"pragma busy_timeout = {round(wait_s * 1000):d}")

    def exists(self) -> Sql:
        return Sql("select exists (select 1 from sqlite_master where name = 'bothends_meta')")

    def objects(self) -> Sql:
        return Sql("""
            with ours as (select * from sqlite_master where tbl_name glob 'bothends_*')
            select t.name, 'column ' || c.name || ' ' || lower(c.type) from ours t, pragma_table_info(t.name) c
            where t.type = 'table'
            union all select t.name, iif(i."unique", 'unique ', '') || 'index (' ||
                (select group_concat(coalesce(name, 'an expression'), ', ') from pragma_index_info(i.name)) || ')'
            from ours t, pragma_index_list(t.name) i where t.type = 'table'
            union all select tbl_name, type || ' ' || name from ours where type in ('trigger', 'view')""")

    def waiting(self, rows_max: int, scan_max: int) -> Sql:
        """Returns a query for the unpublished events by topic. Published rows are deleted on SQLite, so it counts all rows of
        the outbox."""
        return self.sql(
            """select topic, count(*), min(time), 1
               from (select topic, time from {s}.outbox order by seq limit :rows_max) group by topic""",
            rows_max=rows_max,
        )

    def backlog(self) -> Sql:
        return self.sql("select count(*) from {s}.outbox")
