"""Advances the sequences of our tables past their rows, which logical replication and a data-only dump do not do."""

from __future__ import annotations

from bothends.stores.dialect import SqlBuilder
from bothends.stores.steps import Sql, Steps

_MARGIN = 10_000
"""A margin for numbers that others may take while a sequence is being set. Without it, setting the sequence could move it
back."""
_COLUMNS = """
    select s.oid::regclass::text, t.oid::regclass::text, quote_ident(a.attname)
    from pg_class t join pg_attribute a on a.attrelid = t.oid and a.attnum > 0 and not a.attisdropped
    left join pg_attrdef d on d.adrelid = t.oid and d.adnum = a.attnum
    join pg_class s on s.relkind = 'S' and s.relnamespace = t.relnamespace and case when a.attidentity <> ''
        then s.oid = pg_get_serial_sequence(t.oid::regclass::text, a.attname)::regclass
        else exists (select from pg_depend where classid = 'pg_attrdef'::regclass and objid = d.oid and refobjid = s.oid) end
    where t.relnamespace = (select relnamespace from pg_class where oid = '{s}.meta'::regclass) and t.relkind in ('r', 'p')
        and not t.relispartition and s.relname <> 'outbox_seq' order by 1, 2"""


def catch_up_sequences(texts: SqlBuilder) -> Steps[None]:
    """Advances each sequence of our tables past the highest number in its column. Leaves out the outbox's sequence, whose rows
    need more: see ``moved_outbox.py``."""
    for sequence, table, column in (yield texts.sql(_COLUMNS)).rows:
        yield Sql(
            f"select setval(cast(cast(:sequence as text) as regclass), top + {_MARGIN}) "
            f"from (select max({column}) as top from {table}) t, {sequence} where top > last_value - (not is_called)::int",
            {"sequence": sequence},
        )
