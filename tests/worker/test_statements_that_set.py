"""Which statements are taken for ones that change settings: each costs some round trips."""

import pytest

from bothends.stores.postgresql.guard import _classify_statement

SETTING = [
    "SET search_path = a",
    "\n  set local a.b = 1",
    "-- why\nset a.b = 1",
    "/* why */ reset all",
    "select 1; set role x",
    "select set_config('a.b', '1', true)",
    "create temp table t (id int)",
    "create local temporary table t (id int)",
]
OTHERS = [
    "update stock\nset amount = 1",
    "update stock /* all */ set amount = 1",
    "create table temp (id int)",
    "select 1 offset 3",
    "/**/" * 400 + ";" * 400,
    " /*" * 600,
    "--" * 900,
]


@pytest.mark.parametrize(("text", "sets"), [*((text, True) for text in SETTING), *((text, False) for text in OTHERS)])
def test_a_statement_that_changes_settings_is_known_by_its_text(text: str, sets: bool) -> None:
    assert _classify_statement(text)[0] == sets
