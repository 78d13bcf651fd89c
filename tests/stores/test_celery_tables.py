"""Migration 14 adds the tables for Celery beside running processes, migration 15 ends the calls that workers of 0.4.0 have
received, and a downgrade counts the calls that it would lose."""

import uuid
from contextlib import closing
from functools import partial

import psycopg
import pytest

from bothends.admin.schema import losses
from bothends.stores import open_store, schema
from bothends.stores.celery_calls.rows import CallInbox
from bothends.stores.transactions import in_transaction

STATES = ("waiting", "held", "sent", "arrived", "started", "dead", "ended")
TABLES = ("bothends.celery_calls", "bothends.celery_workers")


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def store(request, tmp_path):
    return open_store(f"sqlite:///{tmp_path}/own.db" if request.param == "sqlite" else request.getfixturevalue("pg_database"))


@pytest.mark.slow
@pytest.mark.parametrize("to", [13, 0])
def test_a_downgrade_counts_the_unfinished_calls(store, to):
    schema.apply(store)
    with closing(store.connect()) as connection:
        for state in STATES:
            insert = (
                "insert into {s}.celery_calls (id, task_id, task, queue, state, due_at, deadline, changed_at) "
                "values (:state, 'id', 'task', 'queue', :state, {now}, {now}, {now})"
            )
            connection.execute(store.admin.change(insert, state=state))
    [lost] = losses([store], to)
    assert "loses 5 unfinished Celery calls" in lost


def test_the_migration_waits_for_no_table_that_is_in_use(pg_database, monkeypatch):
    store = open_store(pg_database)
    schema.apply(store, 13)
    monkeypatch.setattr(schema, "TRIES", 1)
    with psycopg.connect(pg_database) as busy:
        tables = busy.execute("select tablename from pg_tables where schemaname = 'bothends' and tablename <> 'meta'")
        busy.execute(f"lock table {', '.join(f'bothends.{name}' for (name,) in tables.fetchall())}".encode())
        busy.execute("lock table bothends.meta in row exclusive mode")
        assert schema.apply(store, 14) == ["0014_celery_calls up"]


@pytest.mark.slow
@pytest.mark.parametrize(("what", "may"), [("run", True), ("add", False)])
def test_only_roles_that_run_relays_or_workers_get_the_new_tables(pg_database, what, may):
    store, role = open_store(pg_database), f"Role {uuid.uuid4().hex}"
    schema.apply(store, 13)
    with psycopg.connect(pg_database, autocommit=True) as db, db.transaction(force_rollback=True):
        db.execute(f'create role "{role}"; {schema.grants("bothends", role, what)}'.encode())
        db.execute(schema.script(store, since=13).encode())
        for table in TABLES:
            for right in ("select", "insert", "update", "delete"):
                assert db.execute("select has_table_privilege(%s, %s, %s)", [role, table, right]).fetchone() == (may,)


def test_migration_15_ends_the_sent_calls_whose_arrival_only_the_inbox_records(store):
    """The inbox rows are those of a Celery worker of 0.4.0, or of 0.5.0 for the calls that it has."""
    schema.apply(store, 14)
    celery = CallInbox("shop.celery", "/shop/celery")
    calls = {f"{state} with a row": state for state in STATES} | {"on its way": "sent", "id of an event": "sent"}
    with closing(store.connect()) as connection:
        for id, state in calls.items():
            insert = (
                "insert into {s}.celery_calls (id, task_id, task, queue, state, message, due_at, deadline, changed_at) "
                "values (:id, 'id', 'task', 'queue', :state, :message, {now}, {now}, {now})"
            )
            connection.execute(store.admin.change(insert, id=id, state=state, message=b"message"))
        keys = [celery.key(f"{state} with a row") for state in STATES]
        for key in [*keys, CallInbox("shop.ledger", "/shop").key("id of an event")]:
            in_transaction(connection, partial(store.markers.add, key, b"", None, keep_s=3_600, wait=True))
        assert schema.apply(store, 15) == ["0015_arrived_calls up"]
        query = "select id, state, message is null, deadline > {in:hour_s} from {s}.celery_calls"
        found = {id: tuple(facts) for id, *facts in connection.execute(store.admin.sql(query, hour_s=3_600.0)).rows}
    assert found == {id: (state, False, False) for id, state in calls.items()} | {"sent with a row": ("ended", True, True)}
