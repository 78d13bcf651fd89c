"""Which database is behind a store is a question for ``stores/`` alone. Other code asks ``store.dialect`` for a capability."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "src" / "bothends"
LEAVES = ("stores", "explorer", "demo", "testing")
NAMES = {"postgresql", "postgres", "sqlite"}
OF_DRIVERS = {"pgconn", "backend_pid", "sqlite_errorcode"}

MAY_ASK = {
    "cli/demo.py": "checks a URL's scheme",
    "config/schemes.py": "lists the schemes of brokers' URLs",
    "config/urls.py": "reads URLs",
    "integrations/sessions.py": "names the outbox of an SQLAlchemy engine",
    "integrations/sqlalchemy.py": "explicit_begin() is for SQLite alone",
    "outbox.py": "the caller's connection is psycopg's",
    "system/sqlite_wal.py": "files of SQLite, also the embedded log",
    "system/wakeup.py": "names the outbox behind a URL",
    "handling/running/sqlalchemy_orm.py": "SQLAlchemy's URLs by database",
}
"""Files outside ``stores/`` that ask which database or driver it is, with the reason. The list may only become shorter: give
``Dialect`` (``stores/dialect.py``) a capability instead of adding a file."""


def questions(tree: ast.Module) -> Iterator[int]:
    """The lines that name a database, or read what only one driver has."""
    for node in ast.walk(tree):
        named = isinstance(node, ast.Constant) and node.value in NAMES
        if named or (isinstance(node, ast.Attribute) and node.attr in OF_DRIVERS):
            yield node.lineno


def test_only_a_few_files_ask_which_database_it_is():
    asking = {
        path.relative_to(PACKAGE).as_posix(): lines
        for path in PACKAGE.rglob("*.py")
        if path.relative_to(PACKAGE).parts[0] not in LEAVES and (lines := sorted(questions(ast.parse(path.read_text()))))
    }
    assert {name: lines for name, lines in asking.items() if name not in MAY_ASK} == {}, "ask store.dialect for a capability"
    assert MAY_ASK.keys() == asking.keys(), "these no longer ask: take them off the list"


def test_a_dialect_is_not_compared_with_a_name():
    """``store.dialect`` is no text, so such a comparison would always be false."""
    files = [*PACKAGE.rglob("*.py"), *Path(__file__).parents[1].rglob("*.py")]
    assert [path for path in files if re.search(r"""\.dialect [!=]= ["']""", path.read_text())] == [], "ask store.dialect.name"
