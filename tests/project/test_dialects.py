"""Which database is behind a store is a question for ``stores/`` alone. Other code asks ``store.dialect`` for a capability."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import get_args

import pytest

from bothends.stores import meta

pytestmark = pytest.mark.slow

PACKAGE = Path(__file__).parents[2] / "src" / "bothends"
LEAVES = ("stores", "explorer", "demo", "testing")
NAMES = {"postgresql", "postgres", "sqlite"}
OF_DRIVERS = {"pgconn", "backend_pid", "sqlite_errorcode"}

MAY_ASK = {
    "cli/demo.py": "checks a URL's scheme",
    "base/config/urls.py": "reads URLs, and lists the schemes of stores and brokers",
    "integrations/sessions.py": "names the outbox of an SQLAlchemy engine",
    "integrations/sqlalchemy.py": "explicit_begin() is for SQLite alone",
    "outbox.py": "the caller's connection is psycopg's",
    "base/system/sqlite_wal.py": "files of SQLite, also the embedded log",
    "base/system/wakeup.py": "names the outbox behind a URL",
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


GUIDE = PACKAGE.parents[1] / "docs" / "reference" / "adapters.md"
OF_ONE_STORE = ("stores/postgresql/", "stores/sqlite/")
A_URL = re.compile(r"(postgres(ql)?|sqlite)(\+\w+)?(:\S*)?")
A_MODULE = re.compile(r"(bothends\.stores\.(postgresql|sqlite)|psycopg(2|_pool)?|asyncpg|(aio)?sqlite3?)(\.[\w.]+)?")


def sources(folder: Path) -> Iterator[tuple[str, ast.Module]]:
    """The modules below ``folder`` that are not one store's own, by their paths in the package."""
    for path in sorted(folder.rglob("*.py")):
        if not (name := path.relative_to(PACKAGE).as_posix()).startswith(OF_ONE_STORE):
            yield name, ast.parse(path.read_text())


def names_a_database(node: ast.AST) -> bool:
    """Whether it imports a driver or one store, or is a text that is nothing but the name or URL of one."""
    if isinstance(node, ast.Import):
        return any(A_MODULE.fullmatch(one.name) for one in node.names)
    if isinstance(node, ast.ImportFrom):
        return any(A_MODULE.fullmatch(f"{node.module}.{one.name}") for one in node.names)
    text = node.value if isinstance(node, ast.Constant) else None
    return isinstance(text, str) and bool(A_URL.fullmatch(text) or A_MODULE.fullmatch(text))


def test_the_guide_to_a_store_lists_exactly_the_files_that_name_a_database():
    """The page may name a folder in place of its files."""
    section = GUIDE.read_text().partition("### Files that name a database")[2].partition("\n#")[0]
    listed = set(re.findall(r"`([\w/]+(?:\.py|/))`", section))
    naming = {name for name, tree in sources(PACKAGE) if any(map(names_a_database, ast.walk(tree)))}
    assert {name for name in naming if not name.startswith(tuple(listed))} == set(), f"add these to {GUIDE.name}"
    assert {one for one in listed if not any(name.startswith(one) for name in naming)} == set(), "take these off the page"


NOT_EVERYWHERE = re.compile(r"\bon conflict\b|(?:^|\s)returning\s|::[a-z]|\bcast\(.* as (?!\{type:)[a-z]\w*\)", re.DOTALL)
"""SQL that only some databases can run. Our SQL is in lower case."""
MAY_USE = {
    "stores/common/parked_messages.py:lease_due": "an UPDATE from a locked choice; a store overrides the method",
    "stores/dialect.py:returning_clause": "the helpers",
    "stores/dialect.py:on_conflict": "the helpers",
    "stores/django_connections.py:check_constraints": "runs on PostgreSQL alone",
    "stores/groups.py:RENEW": "a store overrides GroupRows._renew",
    "stores/groups.py:_take": "an UPDATE from a locked join; a store overrides the method",
    "stores/groups.py:store_all": "an UPDATE from a locked join; a store overrides the method",
    "stores/lost_events/resends.py:add": "a temporary SQLite file, whichever the store is",
}
"""Where shared code has such SQL, with the reason. The list may only become shorter: use the helpers of ``SqlBuilder``."""


def texts(node: ast.AST, place: str = "") -> Iterator[tuple[str, str]]:
    """All texts but docstrings, each with the name of its function or constant. An f-string has ``x`` for its values."""
    if isinstance(node, ast.FunctionDef):
        place = node.name
    elif isinstance(node, ast.Assign) and not place:
        place = ast.unparse(node.targets[0])
    if isinstance(node, ast.JoinedStr):
        yield place, "".join(part.value if isinstance(part, ast.Constant) else "x" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield place, node.value
    if not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child, place)


def test_shared_sql_has_what_only_some_databases_can_run_behind_the_helpers():
    using = {
        f"{name}:{place}"
        for name, tree in sources(PACKAGE / "stores")
        for place, text in texts(tree)
        if NOT_EVERYWHERE.search(text)
    }
    assert using - MAY_USE.keys() == set(), "use insert_new, upsert, change_returning, on_conflict or {type:name}"
    assert MAY_USE.keys() - using == set(), "these no longer need it: take them off the list"


def test_only_the_module_meta_spells_the_prefixes_of_its_rows():
    prefixes = {
        value
        for name in dir(meta)
        if name.isupper() and name[0] != "_" and isinstance(value := getattr(meta, name), str) and value.endswith(":")
    }
    prefixes |= {meta.PUBLISH, *map(meta.seen_prefix, get_args(meta.Seen))}
    spelling = {
        path.relative_to(PACKAGE).as_posix()
        for layer in ("admin", "engine", "features", "stores")
        for path in (PACKAGE / layer).rglob("*.py")
        if any(text in prefixes for _, text in texts(ast.parse(path.read_text())))
    }
    assert spelling == {"stores/meta.py"}
