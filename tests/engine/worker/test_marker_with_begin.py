"""On PostgreSQL the start marker is sent together with BEGIN. It must still be committed first, and by itself."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.stores import open_store
from bothends.stores.connection import CommittedFirst
from bothends.stores.postgresql.pooler import BoundSqlStatement
from bothends.stores.steps import Sql
from tests.engine.worker.conftest import Desk
from tests.suite.pgbouncer import SESSION_STATE, on_each_session
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.needs("postgresql", "pgbouncer")

SETTINGS = "select current_setting('synchronous_commit'), current_setting('transaction_isolation')"
NOTE = "insert into log (id) values (:id) returning id"


@pytest.fixture(params=["direct", "pooled"])
def desk(request, pg_store, pooled):
    url = pooled(pg_store.url, size=3) if request.param == "pooled" else pg_store.url
    with closing(Desk(open_store(url))) as desk:
        desk.sql("delete from log")
        yield desk


def test_others_see_the_marker_while_the_handler_runs_and_its_transaction_is_durable(desk):
    seen = []
    desk.declare(lambda _, ctx: seen.append((len(desk.rows("id", "runs")), *ctx.connection.execute(SETTINGS).fetchone())))
    assert desk.deliver(desk.record("a")) == ["processed"]
    assert seen == [(1, *desk.sql(SETTINGS)[0])]
    assert seen[0][1] != "off"
    assert desk.rows("id", "runs") == []


def test_the_marker_is_known_while_the_transaction_waits_for_a_lock(desk, pg_store):
    """Otherwise a worker that stops now would leave a marker behind, and its messages would become crash suspects."""
    desk.declare(lambda _, ctx: desk.note(ctx))
    processor = FetchedBatchProcessor(desk.config, desk.read(desk.record("a")))

    def deliver():
        with closing(desk.runner()) as runner:
            runner.drive(processor.commands())

    with ThreadPoolExecutor(1) as pool, psycopg.connect(pg_store.url) as other:
        other.execute(f"lock table {desk.store.admin.quoted}.inbox")
        delivering = pool.submit(deliver)
        until(lambda: processor.marker.id is not None)
        assert desk.rows("id", "runs") == [(processor.marker.id,)]
        other.rollback()
        delivering.result(HANG_S)
    assert (desk.rows("id", "runs"), desk.sql("select id from log")) == ([], [("a",)])


@pytest.mark.parametrize("fails", ["committed", "first"])
def test_only_what_was_committed_is_reported(desk, fails):
    taken = []
    statements = {"committed": Sql(NOTE, {"id": "committed"}), "first": Sql(NOTE, {"id": "first"})}
    statements[fails] = Sql("select 1 / :n::int", {"n": 0})
    with closing(desk.store.connect()) as connection:
        with pytest.raises(psycopg.errors.DivisionByZero):
            connection.begin_after(
                CommittedFirst(statements["committed"], lambda done: taken.extend(done.rows)), statements["first"]
            )
        connection.rollback()
    assert taken == desk.sql("select id from log") == ([("committed",)] if fails == "first" else [])


def test_an_orms_settings_do_not_outlast_a_rollback_behind_a_pooler(pg_store, pooled):
    url = pooled(pg_store.url, size=1, opened=1)
    as_new = on_each_session(url, 1, SESSION_STATE)
    with closing(open_store(url).connect()) as connection:
        connection.pooler.add_setup(BoundSqlStatement(b"set role pg_read_all_data"))
        result = connection.begin_after(
            CommittedFirst(Sql(NOTE, {"id": "a"}), lambda _: None), Sql("select current_user::text")
        )
        assert result.rows == [("pg_read_all_data",)]
        connection.rollback()
    assert on_each_session(url, 1, SESSION_STATE) == as_new
