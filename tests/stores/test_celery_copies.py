"""What the arrival of a copy does to the row of its Celery call."""

from contextlib import closing
from functools import partial

import pytest

from bothends.stores import open_store, schema
from bothends.stores.celery_calls.receiving import Arrival, arrive
from bothends.stores.celery_calls.rows import CallInbox
from bothends.stores.transactions import in_transaction

INBOX = CallInbox("shop.celery", "/shop/celery")


@pytest.mark.parametrize("vendor", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def test_a_copy_ends_a_call_that_was_sent_again_and_leaves_others_alone(vendor, request, tmp_path):
    """A relay can read a call from the outbox again after its row has expired. Its message may arrive before the relay
    has marked it as sent."""
    store = open_store(f"sqlite:///{tmp_path}/shop.db" if vendor == "sqlite" else request.getfixturevalue("pg_database"))
    schema.apply(store)
    states = ["waiting", "sent", "arrived", "started"]
    with closing(store.connect()) as connection:
        for state in states:
            insert = (
                "insert into {s}.celery_calls (id, task_id, task, queue, state, due_at, deadline, changed_at) "
                "values (:state, 'id', 'task', 'queue', :state, {now}, {now}, {now})"
            )
            connection.execute(store.admin.change(insert, state=state))
            in_transaction(connection, partial(store.markers.add, INBOX.key(state), b"first", None, keep_s=3_600, wait=True))
            copy = Arrival(state, b"second", "worker", uses_inbox=False, is_redelivery=False)
            assert in_transaction(connection, partial(arrive, store, INBOX, copy, 60, 3_600)).is_copy
        found = dict(connection.execute(store.admin.sql("select id, state from {s}.celery_calls")).rows)
    assert found == {state: state for state in states} | {"waiting": "ended", "sent": "ended"}
