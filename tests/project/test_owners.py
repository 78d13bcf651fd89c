"""tests/suite/owners.py: a connection of ours belongs to the product's thread that has opened it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from bothends.stores import open_store
from bothends.stores.steps import Sql
from tests.suite.owners import violations

pytestmark = pytest.mark.slow

TESTS = """
    import sys
    from concurrent.futures import ThreadPoolExecutor
    from bothends.stores.sqlite.connection import connect

    def test_planted():
        with ThreadPoolExecutor(1, "bothends-a") as owner, ThreadPoolExecutor(1, "bothends-b") as other:
            other.submit(owner.submit(connect, "sqlite://").result().close).result()

    def test_successor():
        assert "psycopg" not in sys.modules
"""


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def store(request, tmp_path):
    return open_store(f"sqlite:///{tmp_path}/a.db" if request.param == "sqlite" else request.getfixturevalue("postgresql_url"))


def on_thread(name, call, *arguments):
    """Makes the call on a new thread. Returns its result, and whether it was a violation."""
    with ThreadPoolExecutor(1, name) as thread:
        result = thread.submit(call, *arguments).result()
    found, violations[:] = bool(violations), []
    return result, found


def test_another_thread_of_the_product_may_only_cancel(store):
    connection, _ = on_thread("bothends-a", store.connect)
    assert not on_thread("bothends-b", connection.cancel)[1]
    assert not on_thread("of-a-handler", connection.execute, Sql("select 1"))[1]
    assert on_thread("bothends-b", connection.execute, Sql("select 1"))[1]
    for name in ("begin", "commit", "rollback", "usable", "close"):
        assert on_thread("bothends-b", getattr(connection, name))[1], name


def test_an_event_loop_is_an_owner(store):
    async def use():
        connection = await store.connect_async()
        try:
            await connection.execute(Sql("select 1"))
            assert not violations
            assert on_thread("bothends-b", connection.in_transaction)[1]
        finally:
            await connection.close()

    asyncio.run(use())


def test_a_violation_fails_its_own_test_and_names_both_threads(suite):
    suite.makepyfile(test_all=TESTS)
    result = suite.runpytest_subprocess("-q", "-rE")
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(
        ["the thread 'bothends-b_0' used a SqliteConnection of the thread 'bothends-a_0':", "ERROR *::test_planted*"]
    )
