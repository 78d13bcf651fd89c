"""Which statements are taken for ones that change settings: each costs some round trips."""

from contextlib import closing
from typing import Any

import pytest

from bothends.stores.postgresql.guard import _classify_statement
from tests.engine.worker.conftest import Desk, Placed

SETTING = [
    "SET search_path = a",
    "\n  set local a.b = 1",
    "-- why\nset a.b = 1",
    "/* why */ reset all",
    "select 1; set role x",
    "select set_config('a.b', '1', true)",
    "create temp table t (id int)",
    "create local temporary table t (id int)",
    "do $$ begin set a.b = 1; end $$",
    "DO $$ BEGIN EXECUTE format('SET ROLE %I', 'x'); END $$",
    "do $$ begin create temp table t (id int); end $$",
]
OTHERS = [
    "update stock\nset amount = 1",
    "update stock /* all */ set amount = 1",
    "create table temp (id int)",
    "select 1 offset 3",
    "do $$ begin perform 1; end $$",
    "insert into t values (1) on conflict (id) do update set n = 1",
    "/**/" * 400 + ";" * 400,
    " /*" * 600,
    "--" * 900,
]


@pytest.mark.slow
@pytest.mark.parametrize(("text", "sets"), [*((text, True) for text in SETTING), *((text, False) for text in OTHERS)])
def test_a_statement_that_changes_settings_is_known_by_its_text(text: str, sets: bool) -> None:
    assert _classify_statement(text)[0] == sets


@pytest.mark.parametrize("store", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True)
def test_what_the_end_of_a_long_statement_leaves_does_not_reach_the_next_handler(desk: Desk) -> None:
    long = f"select 1 in ({'0, ' * 1_000} 0)"
    statements = [f"{long}; set app.tenant = 'x'", f"{long}, pg_advisory_lock(4711)", "select 1"]
    found = []

    def handler(event: Placed, ctx: Any) -> None:
        locks = "select count(*) from pg_locks where locktype = 'advisory' and objid = 4711 and pid = pg_backend_pid()"
        found.append(ctx.connection.execute(f"select coalesce(current_setting('app.tenant', true), ''), ({locks})").fetchone())
        ctx.connection.execute(statements[int(ctx.message.id)])

    with closing(desk.declare(handler).runner()) as runner:
        for number in range(3):
            assert desk.deliver(desk.record(str(number)), runner=runner) == ["processed"]
    assert found == [("", 0)] * 3
