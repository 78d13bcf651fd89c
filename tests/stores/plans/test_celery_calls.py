"""What relays and Celery's workers read for a call, or in a check, does not depend on how many other calls the table has."""

import time
from contextlib import closing

import pytest

from bothends.stores import open_store, schema
from bothends.stores.celery_calls import checking, receiving, rows, sending
from bothends.stores.rows import OrderingKey, ParkedOrDeadMessage
from bothends.stores.transactions import in_transaction
from tests.stores.plans import filling, meter

pytestmark = pytest.mark.slow

ROWS = 10_000
BLOCKS_MAX, ROWS_MAX, STEPS_MAX = 200, 200, 3_000
PAGE = 10
INBOX = rows.CallInbox("shop.celery", "shop/celery")
[ENDED] = filling.CELERY["celery_calls"]
OTHERS = {
    "ended": [],
    "ended, and a backlog": [
        ENDED | {"id": "'countdown' || g", "state": "'waiting'"},
        ENDED | {"id": "'due' || g", "state": "'waiting'", "deadline": "{ago:day_s}"},
        ENDED | {"id": "'held' || g", "state": "'held'", "deadline": "{ago:day_s}"},
        ENDED | {"id": "'sent' || g", "state": "'sent'", "deadline": "{ago:day_s}"},
        ENDED | {"id": "'dead' || g", "state": "'dead'", "letter": "'letter' || g"},
        ENDED | {"id": "'expired' || g", "deadline": "{ago:day_s}"},
    ],
}


@pytest.fixture(params=["sqlite", "auto", "force_generic_plan"])
def database(request, tmp_path):
    """A store, and PostgreSQL's ``plan_cache_mode``."""
    return open_store(
        f"sqlite:///{tmp_path}/shop.db" if request.param == "sqlite" else request.getfixturevalue("pg_database")
    ), request.param


def letter_of(id):
    message = {"source": INBOX.source, "id": f"letter of {id}", "type": "celery.task", "hash": b"h", "body": b"{}"}
    record = {"log": "", "partition": 0, "offset": 0, "timestamp_ms": 0, "record_key": None, "headers": b"\x90"}
    return ParkedOrDeadMessage(queue=OrderingKey("celery", False, id.encode()), **message, **record, reason="call_lost")


def steps_of_calls(store):
    """Yields step functions with their arguments. They take a few calls through each state, and run a relay's check."""
    now_s, ids = time.time(), [f"new {number}" for number in range(4)]
    calls = [rows.CallRow(id, f"task {id}", "shop.note", "celery", "waiting", b"message") for id in ids]
    arrivals = [receiving.Arrival(id, b"publish", "worker", False, False) for id in ids]
    times = {"lease_s": 0.0, "keep_s": 60.0}
    yield sending.add(store, [sending.NewCall(call, ["stamp"], None, now_s, now_s) for call in calls], 0.0)
    yield sending.revoke(store, ["task new 3"], ["stamp"])
    yield sending.next_due_s(store)
    yield sending.lease(store, "waiting", PAGE, 10.0)
    yield sending.hold(store, ids, "the queue is full", 0.0, is_refusal=False)
    yield sending.hold_due(store, "the broker is down", PAGE)
    yield sending.lease(store, "held", PAGE, 10.0)
    yield sending.mark_sent(store, ids)
    yield receiving.register(store, "worker", ["celery"], live_s=60.0, busy_s=0.0)
    yield receiving.arrive(store, INBOX, arrivals[0], **times)
    if store.dialect.inserts_in_with:
        yield receiving.arrive_first(store, INBOX, arrivals[1], **times)
    yield receiving.start(store, ids[0], "worker", 0.0)
    yield receiving.renew(store, INBOX, ids[:2], "started", "worker", 0.0)
    yield receiving.release(store, INBOX, ids[1], "worker", None, more_starts=-1)
    yield from (checking.lock_lapsed(store, state, PAGE) for state in ("arrived", "started"))
    yield checking.send_again(store, INBOX, ids[:1])
    yield checking.queues_with_calls(store, None, PAGE)
    yield checking.find_taken(store, INBOX, ids)
    yield store.markers.find_ids(INBOX.key(""), ids[:3])
    yield from (checking.lock_missing(store, "celery", now_s, PAGE, but_last=last) for last in (0, PAGE))
    yield from (rows.store_dead(store, INBOX, call, letter_of(call.id)) for call in calls[2:])
    yield rows.redrive(store, INBOX, calls[2]._replace(letter="letter of new 2"), b"message")
    yield checking.end_closed(store, INBOX, PAGE)
    yield rows.end(store, INBOX, ids, "succeeded")
    yield checking.delete_ended(store, PAGE)
    yield checking.delete_old_workers(store)


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("statistics", ["none", "of the empty table", "of ended calls", "current"])
@pytest.mark.parametrize("others", OTHERS)
def test_no_statement_reads_more_beside_many_other_calls(database, monkeypatch, others, statistics):
    store, plans = database
    schema.apply(store)
    if store.dialect.has_server:
        filling.keep_autovacuum_away(store)
    with closing(store.connect()) as connection:
        for moment, kinds in {"of the empty table": [], "of ended calls": [ENDED], "current": OTHERS[others]}.items():
            for columns in kinds:
                filling.add_rows(store, connection, "celery_calls", columns, ROWS)
            if statistics == moment:
                connection.execute(store.admin.change("analyze {s}.celery_calls"))
    reads = meter.record(monkeypatch, plan_cache_mode=plans)
    with closing(store.connect()) as connection:
        for steps in steps_of_calls(store):
            in_transaction(connection, lambda steps=steps: steps)
    assert len(reads) > 30
    costly = [one for one in reads if one.blocks > BLOCKS_MAX or one.rows > ROWS_MAX or one.steps > STEPS_MAX]
    if statistics in ("none", "of the empty table"):  # until then, PostgreSQL assumes that most calls have stamps
        costly = [one for one in costly if "in stamps)" not in one.text]
    assert not costly, "these statements read too much:\n" + "\n".join(map(str, costly))
    assert [one.text for one in reads if one.cost > meter.JIT_ABOVE_COST] == [], "PostgreSQL would compile these"
