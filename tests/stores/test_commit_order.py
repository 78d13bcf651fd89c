"""At COMMIT, the events that another transaction has overtaken are moved to the outbox's end, and no COMMIT fails for that."""

import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import timedelta
from typing import Any

import psycopg
import pytest
from psycopg import IsolationLevel

from bothends import DuplicateEventId, Service
from bothends.stores import open_store
from bothends.stores.postgresql.rotation import CHILD_ROWS
from bothends.stores.schema import apply, grants
from tests.waiting import HANG_S, until

Connection = psycopg.Connection[Any]


class Shop:
    """Two open transactions: ``slow`` adds first and commits last. An event is named by its type."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        self.url = url
        self.slow, self.quick = (stack.enter_context(closing(psycopg.connect(url))) for _ in range(2))
        self.owner = stack.enter_context(psycopg.connect(url, autocommit=True))
        self.warnings: list[str | None] = []
        self.slow.add_notice_handler(lambda notice: self.warnings.append(notice.message_primary))

    def add(self, connection: Connection, *names: str, schema: str = "bothends", **options: Any) -> None:
        for name in names:
            Service("shop", schema=schema).outbox.add(connection, {}, type=name, **{"key": "k"} | options)

    def overtake(self, name: str = "quick", **options: Any) -> None:
        self.add(self.quick, name, **options)
        self.quick.commit()

    def order(self, schema: str = "bothends") -> list[str]:
        return [name for (name,) in self.owner.execute(f'select type from "{schema}".outbox order by seq'.encode())]

    def skip_numbers(self, count: int) -> None:
        self.owner.execute("select setval('bothends.outbox_seq', nextval('bothends.outbox_seq') + %s)", [count])


@pytest.fixture
def shop_at() -> Iterator[Callable[[str], Shop]]:
    with ExitStack() as stack:
        yield lambda url: Shop(url, stack)


@pytest.fixture
def shop(pg15_url: str, shop_at: Callable[[str], Shop]) -> Shop:
    made = shop_at(pg15_url)
    made.owner.execute("delete from bothends.outbox; delete from bothends.given_ids; select setval('bothends.outbox_seq', 1)")
    return made


@pytest.fixture
def own_shop(pg_database: str, shop_at: Callable[[str], Shop]) -> Shop:
    """For tests that change the database."""
    apply(open_store(pg_database))
    return shop_at(pg_database)


def test_only_the_overtaken_keys_move_and_their_events_keep_their_order(shop: Shop) -> None:
    shop.add(shop.slow, "keyless", key=None)
    shop.add(shop.slow, "delayed", delay=timedelta(hours=1))
    shop.add(shop.slow, "other.key", key="other")
    shop.add(shop.slow, "other.topic", topic="other")
    shop.add(shop.slow, "first")
    shop.overtake()
    shop.add(shop.slow, "second")
    shop.add(shop.slow, "last.keyless", key=None)
    shop.slow.commit()
    assert shop.order() == ["keyless", "delayed", "other.key", "other.topic", "quick", "last.keyless", "first", "second"]
    assert shop.warnings == []


@pytest.mark.parametrize("options", [{"key": "other"}, {"key": None}, {"topic": "other"}, {"delay": timedelta(hours=1)}])
def test_an_event_without_a_place_in_the_order_of_the_key_overtakes_nothing(shop: Shop, options: dict[str, Any]) -> None:
    shop.add(shop.slow, "slow")
    shop.overtake(**options)
    shop.slow.commit()
    assert shop.order() == ["slow", "quick"]


def test_a_moved_event_overtakes_in_its_turn(shop: Shop) -> None:
    shop.add(shop.slow, "second")
    shop.overtake("first")
    shop.add(shop.quick, "third")
    shop.slow.commit()
    shop.quick.commit()
    assert shop.order() == ["first", "second", "third"]


def test_a_moved_event_keeps_everything_but_its_number(shop: Shop) -> None:
    shop.add(shop.slow, "slow", id="given", subject="s", headers=[("h", b"\0")])
    query = "select to_jsonb(o) - 'seq' from bothends.outbox o where id = 'given'"
    before = shop.slow.execute(query).fetchall()
    shop.overtake()
    shop.slow.commit()
    assert (shop.order(), shop.owner.execute(query).fetchall()) == (["quick", "slow"], before)
    with pytest.raises(DuplicateEventId):
        shop.add(shop.quick, "again", id="given")


def test_a_savepoint_may_roll_back_the_first_event(shop: Shop) -> None:
    shop.slow.execute("select 1")
    with shop.slow.transaction(force_rollback=True):
        shop.add(shop.slow, "undone")
    with shop.slow.transaction():
        shop.add(shop.slow, "slow")
    shop.overtake()
    shop.slow.commit()
    assert shop.order() == ["quick", "slow"]


def test_each_transaction_of_a_connection_is_checked(shop: Shop) -> None:
    for end in (shop.slow.commit, shop.slow.rollback, shop.slow.commit):
        shop.add(shop.slow, "slow")
        shop.overtake()
        end()
    assert shop.order() == ["quick", "slow", "quick", "quick", "slow"]


@pytest.mark.slow
@pytest.mark.needs("pgbouncer")
def test_each_transaction_behind_a_pooler_is_checked(
    pooled: Callable[..., str], shop: Shop, shop_at: Callable[[str], Shop]
) -> None:
    behind = shop_at(pooled(shop.url, size=3, opened=3))
    behind.slow.prepare_threshold = behind.quick.prepare_threshold = None
    for _ in range(4):
        behind.add(behind.slow, "slow")
        behind.overtake()
        behind.slow.commit()
    assert shop.order() == ["quick", "slow"] * 4


def test_events_that_follow_an_early_check_of_constraints_are_checked_at_commit(shop: Shop) -> None:
    shop.add(shop.slow, "early")
    shop.slow.execute("set constraints all immediate; set constraints all deferred")
    shop.add(shop.slow, "late")
    shop.overtake()
    shop.slow.commit()
    assert shop.order() == ["early", "quick", "late"]


def test_the_outbox_can_be_truncated_once_the_trigger_has_fired(shop: Shop) -> None:
    shop.add(shop.slow, "slow")
    with pytest.raises(psycopg.errors.ObjectInUse, match="pending trigger events"), shop.slow.transaction():
        shop.slow.execute("truncate bothends.outbox")
    shop.slow.execute("set constraints all immediate; truncate bothends.outbox")
    shop.slow.commit()
    assert shop.order() == []


def test_a_prepared_transaction_is_checked_when_it_is_prepared(shop: Shop) -> None:
    shop.slow.tpc_begin(shop.slow.xid(1, uuid.uuid4().hex, "branch"))
    shop.add(shop.slow, "slow")
    shop.overtake()
    shop.slow.tpc_prepare()
    shop.slow.tpc_commit()
    assert shop.order() == ["quick", "slow"]


@pytest.mark.parametrize("level", [IsolationLevel.REPEATABLE_READ, IsolationLevel.SERIALIZABLE])
def test_with_an_old_snapshot_the_outbox_is_not_read(shop: Shop, level: IsolationLevel) -> None:
    """Two serializable transactions that each read the other's range of the outbox could not both commit."""
    shop.slow.isolation_level = shop.quick.isolation_level = level
    for name in ("first", "second"):
        shop.add(shop.slow, f"slow.{name}")
        shop.add(shop.quick, f"quick.{name}")
    shop.quick.commit()
    shop.slow.commit()
    assert (shop.order(), shop.warnings) == (["slow.first", "quick.first", "slow.second", "quick.second"], [])


@pytest.mark.parametrize("child", range(3))
@pytest.mark.parametrize("gap", [0, 1_000, 5_000, CHILD_ROWS], ids=["short", "searched", "long", "two children"])
def test_only_the_children_from_the_first_event_on_are_locked(shop: Shop, child: int, gap: int) -> None:
    shop.skip_numbers(child * CHILD_ROWS)
    shop.add(shop.slow, "slow")
    shop.skip_numbers(gap)
    shop.overtake()
    shop.slow.execute("set constraints all immediate")
    locked = shop.slow.execute(
        "select distinct relname from pg_locks join pg_class c on c.oid = relation "
        "where pid = pg_backend_pid() and relname ~ '^outbox_.$'"
    )
    assert {name for (name,) in locked} == {f"outbox_{child}", f"outbox_{(child + gap // CHILD_ROWS) % 3}"}
    shop.slow.commit()
    assert (shop.order(), shop.warnings) == (["quick", "slow"], [])


def test_a_long_transaction_moves_its_events_without_a_search(shop: Shop) -> None:
    shop.add(shop.slow, "slow")
    shop.skip_numbers(5_000)
    shop.overtake(key="other")
    shop.slow.commit()
    assert shop.order() == ["quick", "slow"]


@pytest.mark.parametrize("first", [0, CHILD_ROWS - 1_000], ids=["one child", "two children"])
def test_a_large_transaction_moves_only_what_was_overtaken(shop: Shop, first: int) -> None:
    shop.skip_numbers(first)
    Service("shop").outbox.add_many(shop.slow, [({}, {"type": f"e{n}", "key": f"k{n}"}) for n in range(2_000)])
    shop.overtake(key="k7")
    shop.slow.commit()
    assert shop.order() == [*(f"e{n}" for n in range(2_000) if n != 7), "quick", "e7"]


@pytest.mark.slow
def test_each_schema_of_a_transaction_is_checked_once(own_shop: Shop) -> None:
    shop = own_shop
    apply(open_store(shop.url, "other"))
    shop.slow.execute("set track_functions = 'pl'")
    for name in ("first", "second"):
        for schema in ("bothends", "other"):
            shop.add(shop.slow, name, schema=schema)
    for schema in ("bothends", "other"):
        shop.overtake(schema=schema)
    shop.slow.execute("set constraints all immediate")
    calls = shop.slow.execute("select calls from pg_stat_xact_user_functions where funcname = 'outbox_at_commit'").fetchall()
    shop.slow.commit()
    assert calls == [(1,), (1,)]
    assert shop.order() == shop.order("other") == ["quick", "first", "second"]


@pytest.mark.slow
def test_postgresql_18_moves_events_too(pg18_url: str, shop_at: Callable[[str], Shop]) -> None:
    shop = shop_at(pg18_url)
    shop.owner.execute("create publication theirs for all tables")
    for gap in (0, CHILD_ROWS):
        shop.add(shop.slow, "keyless", key=None)
        shop.add(shop.slow, "slow")
        shop.skip_numbers(gap)
        shop.overtake()
        shop.slow.commit()
    assert (shop.order(), shop.warnings) == (["keyless", "quick", "slow"] * 2, [])


@pytest.mark.slow
@pytest.mark.parametrize("by_root", [False, True])
def test_a_role_that_may_only_add_is_moved_beside_a_publication_of_all_tables(own_shop: Shop, by_root: bool) -> None:
    shop, role = own_shop, f"adder_{uuid.uuid4().hex[:12]}"
    shop.owner.execute(f"create publication theirs for all tables with (publish_via_partition_root = {by_root})".encode())
    shop.owner.execute(f"create role {role}; {grants('bothends', role, 'add')}".encode())
    try:
        shop.slow.execute(f"set local role {role}; set local search_path = ''".encode())
        shop.add(shop.slow, "slow")
        shop.overtake()
        shop.slow.commit()
    finally:
        shop.slow.rollback()
        shop.owner.execute(f"drop owned by {role}; drop role {role}".encode())
    assert (shop.order(), shop.warnings) == (["quick", "slow"], [])


@pytest.mark.slow
def test_a_move_that_the_server_refuses_is_a_warning_and_loses_nothing(own_shop: Shop) -> None:
    shop = own_shop
    shop.owner.execute("create publication theirs for all tables; alter table bothends.outbox_0 replica identity nothing")
    shop.add(shop.slow, "slow")
    shop.overtake()
    shop.slow.commit()
    assert shop.order() == ["slow", "quick"]
    assert [("commit order" in str(text), "replica identity" in str(text)) for text in shop.warnings] == [(True, True)]


@pytest.mark.slow
@pytest.mark.parametrize(("before", "after"), [(15, 16), (16, 15)], ids=["up", "down"])
def test_the_migration_waits_for_open_writers_and_fails_none(own_shop: Shop, before: int, after: int) -> None:
    shop, store = own_shop, open_store(own_shop.url)
    apply(store, before)
    shop.add(shop.slow, "slow")
    shop.overtake()
    waits = "select from pg_locks where not granted and relation = 'bothends.outbox'::regclass and database = (select oid from "
    waits += "pg_database where datname = current_database())"
    with ThreadPoolExecutor(2) as pool:
        migrating = pool.submit(apply, store, after)
        try:
            until(lambda: shop.owner.execute(waits.encode()).fetchall())
            following = pool.submit(shop.overtake, "following", key="other")
        finally:
            shop.slow.commit()
        assert migrating.result(HANG_S) == [f"0016_commit_order {'up' if after > before else 'down'}"]
        following.result(HANG_S)
    assert (sorted(shop.order()), shop.warnings) == (["following", "quick", "slow"], [])


def test_rows_that_a_restore_inserts_are_not_moved(shop: Shop) -> None:
    """They have their own numbers and transaction ids, and the relays' cursors may have passed them."""
    shop.skip_numbers(5_000)
    shop.slow.execute(
        "insert into bothends.outbox (seq, xid, id, source, type, topic, key, time) "
        "values (1, '3', 'a', 's', 'first', 't', 'k', ''), (2, '4', 'b', 's', 'second', 't', 'k', '')"
    )
    shop.slow.commit()
    assert shop.owner.execute("select seq from bothends.outbox order by seq").fetchall() == [(1,), (2,)]
