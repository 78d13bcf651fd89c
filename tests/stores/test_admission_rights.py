"""Migration 6 must not stop workers whose role may only call the functions that were granted to it."""

import uuid

import psycopg
import pytest

from bothends.stores import open_store
from bothends.stores.schema import apply, grants, script
from tests.conftest import fresh_database

pytestmark = pytest.mark.slow


def test_a_role_that_could_admit_messages_still_can(postgresql_url: str) -> None:
    role = f"Worker {uuid.uuid4().hex}"
    with fresh_database(postgresql_url) as url, psycopg.connect(url, autocommit=True) as db:
        store = open_store(url)
        db.execute("alter default privileges revoke execute on functions from public")
        apply(store, 5)
        with db.transaction(force_rollback=True):
            db.execute(f'create role "{role}"; {grants("bothends", role, "run")}'.encode())
            db.execute(script(store, since=5).encode())
            db.execute(f'set local role "{role}"'.encode())
            ids = list("abcdefghij")
            db.execute("select bothends.inbox_admit(1, %s, %s, %s, null, '0', 1)", [ids, ids, [b""] * len(ids)])
            assert db.execute("select count(*) from bothends.inbox").fetchone() == (len(ids),)
