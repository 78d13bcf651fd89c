"""All SQL on our tables is in ``stores/``, so that a further database is a change of that folder alone."""

import ast
import json
import re
from pathlib import Path

import pytest

from bothends.stores.schema_detection import columns_file

PACKAGE = Path(__file__).parents[2] / "src" / "bothends"
NOT_SEARCHED = {
    "stores/": "is the place for SQL",
    "testing/": "is no run-time code",
    "explorer/": "is no run-time code",
    "demo/": "is no run-time code",
    "brokers/embedded": "has tables of its own",
}
"""Beginnings of paths, with the reason."""

TABLES = "|".join(sorted(set().union(*json.loads(columns_file("postgresql").read_text("utf-8")).values())))
COMPUTED = "\0"
"""Stands for a value in an f-string."""
OUR_TABLE = rf"""(?:(?:"?bothends"?|{COMPUTED})\."?|bothends_)?(?:{TABLES})\b|{COMPUTED}"""
SQL = re.compile(
    rf"""
    \{{s\}}\.
    | \b(?:from|join|into|update|truncate|table)\s+(?:"?bothends"?\."?|bothends_)(?:{TABLES})\b
    | \bselect\s.*\sfrom\s+(?:{OUR_TABLE})(?:\s*$|\s*\)|\s+(?:\w+\s+)?(?:where|join|order|group|limit)\b)
    | \b(?:insert\s+into|delete\s+from)\s+(?:{OUR_TABLE})
    | \bupdate\s+(?:{OUR_TABLE})\s+set\s
    """,
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
"""Any text with the placeholder of our schema, one that reads or changes a table by its full name, and a whole statement on
one of our tables or on a computed one."""


def lines_with_sql(source: str) -> list[int]:
    """Docstrings may speak of SQL."""
    nodes = list(ast.walk(ast.parse(source)))
    skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
    skipped |= {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    return sorted({node.lineno for node in nodes if node not in skipped and SQL.search(text_of(node))})


def text_of(node: ast.AST) -> str:
    if isinstance(node, ast.JoinedStr):
        return "".join(text_of(part) or COMPUTED for part in node.values)
    if isinstance(node, ast.Constant) and isinstance(node.value, bytes):
        return node.value.decode("latin-1")
    return node.value if isinstance(node, ast.Constant) and isinstance(node.value, str) else ""


def files_with_sql(package: Path) -> dict[str, list[int]]:
    paths = {path.relative_to(package).as_posix(): path for path in package.rglob("*.py")}
    return {
        name: lines
        for name, path in sorted(paths.items())
        if not name.startswith(tuple(NOT_SEARCHED)) and (lines := lines_with_sql(path.read_text("utf-8")))
    }


@pytest.mark.slow
def test_no_run_time_code_outside_the_stores_has_sql_on_our_tables():
    assert files_with_sql(PACKAGE) == {}, "write a step function in stores/, and call that"


@pytest.mark.parametrize(
    "planted",
    [
        'admin.sql("select 1 from {s}.inbox where id = :id")',
        'admin.change(f"DELETE FROM {{s}}.{table}")',
        'rows = "{s}.held where state <> 0"',
        """Sql('Select count(*) From "bothends".outbox')""",
        'more = " join bothends_consumers c on c.id = consumer"',
        'Sql("select id "\n    "from dead_letters where state = 0")',
        'Sql(f"select id from {schema}.parked p order by id")',
        """Sql(f"update {table('meta')} set value = 1")""",
        'execute(b"INSERT INTO audit (verb) values (1)")',
    ],
)
def test_a_planted_statement_is_found_outside_the_stores(tmp_path, planted):
    for folder in ("admin", "stores"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "planted.py").write_text(f"import os\n{planted}\n")
    assert files_with_sql(tmp_path) == {"admin/planted.py": [2]}


@pytest.mark.parametrize(
    "source",
    ['"""Runs ``select 1 from {s}.inbox``."""', 'Sql("select 1")', 'say("select a message from parked ones")', 'f"{s}.{name}"'],
)
def test_a_text_that_touches_no_table_is_not_taken_for_sql(source):
    assert lines_with_sql(source) == []
