"""Each run on PostgreSQL starts from the same rows, in the same order."""

import psycopg
import pytest

from bothends.explorer.databases.postgresql import kept
from bothends.stores.postgresql.connection import PostgresqlConnection
from bothends.stores.steps import run

pytestmark = pytest.mark.slow


@pytest.mark.needs("postgresql")
def test_sample_rows_come_back_in_their_order_when_a_page_fills_up(pg_database):
    with psycopg.connect(pg_database, autocommit=True) as db:
        db.execute("create table mails (id integer primary key, sent boolean, body text)")
        db.execute("insert into mails select id, false, repeat('x', 300) from generate_series(1, 3) id")
        connection = PostgresqlConnection(db)
        run(kept.keep(0), connection)
        for _ in range(100):
            db.execute("update mails set sent = true where id > 1")
            assert run(kept.restoring(0, noise=False, afresh=False), connection)
            assert db.execute("select id, sent from mails").fetchall() == [(1, False), (2, False), (3, False)]
