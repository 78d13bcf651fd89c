"""While an ``effects=True`` handler waits for another system, its worker holds nothing in the database."""

import sqlite3
from contextlib import closing

import pytest


def holds_a_transaction(desk):
    if desk.store.dialect.has_server:
        return (
            desk.sql("select from pg_stat_activity where datname = current_database() and state like 'idle in transaction%'")
            != []
        )
    [(_, _, path)] = desk.sql("select * from pragma_database_list where name = 'main'")
    with closing(sqlite3.connect(path, timeout=0)) as other:
        try:
            other.execute("begin immediate")
        except sqlite3.OperationalError as error:
            assert error.sqlite_errorcode == sqlite3.SQLITE_BUSY  # noqa: PT017
            return True
        return False


@pytest.mark.parametrize("before", [0, 3], ids=["alone", "behind others"])
def test_none_is_open_during_an_outside_call_and_one_after_begin(desk, before):
    seen = []

    def handler(event, ctx):
        seen.append(ctx.once("charge", lambda key: holds_a_transaction(desk), result=bool))
        ctx.begin()
        seen.append(holds_a_transaction(desk))

    desk.declare(handler, effects=True)
    assert set(desk.deliver(*(desk.record(f"e{number}") for number in range(before + 1)))) == {"processed"}
    assert seen == [False, True] * (before + 1)
