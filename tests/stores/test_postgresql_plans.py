"""PostgreSQL: what relays and workers ask several times a second reads a few rows of an index, though many events wait."""

from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from bothends.core.relay_rules import EVERY_LANE
from bothends.stores import Store, open_store
from bothends.stores.operations import purge_rows
from bothends.stores.schema import apply
from bothends.stores.steps import Sql, Steps, numbered
from tests.conftest import fresh_database

pytestmark = pytest.mark.slow

FIELDS = "id, source, type, topic, key, body, time, version"
EVENTS = "'id' || g, 's', 't', 'topic', decode(md5((g % 500)::text), 'hex'), 'b'::bytea, '', 1 from generate_series(1, 20000) g"


@pytest.fixture(
    scope="module",
    params=["", "analyze bothends.held", "analyze"],
    ids=["without statistics", "with statistics of one table", "with statistics"],
)
def full(postgresql_url: str, request: pytest.FixtureRequest) -> Iterator[tuple[Store, psycopg.Connection[Any]]]:
    with fresh_database(postgresql_url) as url, psycopg.connect(url, autocommit=True) as db:
        store = open_store(url)
        apply(store)
        db.execute("alter table bothends.held disable trigger user")
        db.execute(f"insert into bothends.held (seq, lane, state, {FIELDS}) select g, 3, 'behind', {EVENTS}")
        db.execute(
            f"insert into bothends.delayed (seq, lane, deliver_at, {FIELDS}) "
            f"select g, g % 63, now() + interval '1 hour', {EVENTS}"
        )
        db.execute(
            "insert into bothends.blocked_keys (consumer, topic, keyed, key, next_at) select 1, 't', true, "
            "decode(md5(g::text), 'hex'), now() + interval '1 hour' from generate_series(1, 20000) g"
        )
        if request.param:
            db.execute(request.param)
        yield store, db


@pytest.mark.parametrize(
    "ask",
    [
        lambda store: store.relay.held.work(EVERY_LANE & ~(1 << 3)),
        lambda store: store.relay.held.work(1 << 63),
        lambda store: store.relay.held.delayed_due(EVERY_LANE, 100),
        lambda store: store.inbox.lease_due(1, "w", lease_s=60.0, most=10),
    ],
    ids=["work", "work for a lane without delayed events", "delayed_due", "lease_due"],
)
def test_few_rows_are_read(full: tuple[Store, psycopg.Connection[Any]], ask: Callable[[Store], Steps[Any]]) -> None:
    store, db = full
    asked: Sql = next(ask(store))
    text, values = numbered(asked)
    found = psycopg.RawCursor(db).execute("explain (analyze, format json) " + text, values).fetchone()
    assert found is not None
    assert _rows_read(found[0][0]["Plan"]) < 1_000


def _rows_read(plan: dict[str, Any]) -> int:
    here = plan["Actual Rows"] + plan.get("Rows Removed by Filter", 0) if "Relation Name" in plan else 0
    return int(here * plan["Actual Loops"]) + sum(_rows_read(part) for part in plan.get("Plans", ()))


@pytest.mark.parametrize(
    ("table", "row", "ask"),
    [
        (
            "blocked_keys",
            "(consumer, topic, keyed, key, next_at) select 1, 't', true, g::text::bytea",
            lambda store: next(store.inbox.lease_due(1, "w", lease_s=60.0, most=3)),
        ),
        (
            "given_ids",
            "(id, source, given_at) select g, 's'",
            lambda store: store.admin.sql(purge_rows._GIVEN_IDS, keep_s=1, source=None, limit=3),
        ),
    ],
    ids=["lease_due", "purge"],
)
def test_a_limit_holds_in_a_table_that_had_one_row(pg_database: str, table: str, row: str, ask: Callable[[Store], Sql]) -> None:
    """With such statistics, PostgreSQL runs a subquery again for each row. If it locks rows, it then finds new ones."""
    store = open_store(pg_database)
    apply(store)
    with psycopg.connect(pg_database) as db:
        fill = f"insert into bothends.{table} {row}, to_timestamp(g) from generate_series"
        db.execute(f"{fill}(1, 1) g; analyze bothends.{table}; {fill}(2, 9) g")
        assert psycopg.RawCursor(db).execute(*numbered(ask(store))).rowcount == 3
