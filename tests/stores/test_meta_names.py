"""Rows of ``meta`` are found by the beginning of their names, however the database orders texts."""

from contextlib import closing

import pytest

from bothends.stores import open_store
from bothends.stores.meta import BEGINS, beginning
from bothends.stores.steps import Sql
from tests.conftest import fresh_database

BEGINNINGS = [
    *(f"{kind}:{number}:" for kind in ("stall", "start", "reads") for number in (1, 2, 9, 10, 19, 20, 99, 100, 199)),
    *("keep:", "warning:", "resending", "a_b:", "Keep:", "%", "z9"),
]
NAMES = [first + rest for first in BEGINNINGS for rest in ("", " ", ".", "0", "9z", "order.placed", "ZZ", "ž", "\U0010fffd")]


def test_rows_are_found_by_the_beginning_of_their_names_on_postgresql(pg_database):
    check(open_store(pg_database, "public"))


@pytest.mark.slow
@pytest.mark.parametrize("locale", ["en-US", "en-u-ka-shifted", "en-u-kn", "cs-u-kr-latn-digit", "cy", "haw"])
def test_rows_are_found_by_the_beginning_of_their_names_with_icu(postgresql_url, locale):
    options = f"template template0 locale_provider icu icu_locale '{locale}'"
    with fresh_database(postgresql_url, options) as url:
        check(open_store(url, "public"))


def test_rows_are_found_by_the_beginning_of_their_names_on_sqlite(tmp_path):
    check(open_store(f"sqlite:///{tmp_path}/x.db"))


def check(store):
    with closing(store.connect()) as connection:
        connection.execute(Sql(f"create table {store.admin.table('meta')} (name text primary key)"))
        connection.begin()
        for name in NAMES:
            connection.execute(store.admin.change("insert into {s}.meta values (:name)", name=name))
        connection.commit()
        for first in BEGINNINGS:
            found = connection.execute(store.admin.sql(f"select name from {{s}}.meta where {BEGINS}", **beginning(first)))
            assert {name for (name,) in found.rows} == {name for name in NAMES if name.startswith(first)}
