"""The importer of the inbox reference gives the clean file's rows, or names the line and writes nothing."""

import runpy
import sqlite3
from contextlib import closing

import pytest

from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.acceptance.imports import write_importer

pytestmark = pytest.mark.slow


@pytest.fixture
def imported(tmp_path):
    """Imports a file's bytes, and returns the error, if there is one, and the table's rows."""
    url = f"sqlite:///{tmp_path}/billing.db"
    apply(open_store(url))
    page = runpy.run_path(str(write_importer(url, tmp_path)))
    with closing(sqlite3.connect(tmp_path / "billing.db")) as database:
        database.execute("create table invoices (order_id integer, cents integer)")

        def run(content):
            (tmp_path / "a.csv").write_bytes(content)
            said = ""
            try:
                page["import_file"](tmp_path / "a.csv")
            except ValueError as error:
                said = str(error)
            return said, database.execute("select * from invoices").fetchall()

        yield run
    page["Session"].kw["bind"].dispose()


@pytest.mark.parametrize(
    "content", [b"\xef\xbb\xbfOrder_ID;Cents\r\n1001;1450\r\n;\r\n", b"cents\tnote\torder_id\n 1450\tcaf\xe9\t1001\n"]
)
def test_other_spellings_give_the_same_rows(imported, content):
    assert imported(content) == ("", [(1001, 1450)])


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b'order_id,cents\n1001,"1,450"\n', "line 2: cents must be a whole number of up to 9 digits, not '1,450'"),
        (b"order_id,cents\n1001,1,450\n", "line 2: 3 cells"),
        (b"order_id,cents\n1002,\n", "line 2: cents"),
        (b"order_id,cents\n" + b"1,1\n" * 1001 + b"Total,1001\n", "line 1003: order_id"),
        (b"March\norder_id,cents\n1,1\n", "line 1: it must name"),
        ("order_id,cents\n1,1\n".encode("utf-16"), "UTF-8"),
    ],
    ids=["thousands", "unquoted", "empty", "total", "title", "UTF-16"],
)
def test_a_bad_line_is_named_before_anything_is_written(imported, content, said):
    error, rows = imported(content)
    assert said in error
    assert rows == []
