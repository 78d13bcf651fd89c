"""An operator drops the waiting messages that are not begun."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from bothends import NotSent, Permanent, Retry, Unavailable
from bothends.admin.console import AdminDatabase
from bothends.admin.keys import ConsumerReplyOutboxPair
from bothends.base.codecs.requests import FailureReply
from bothends.engine.handling.transactions.commands import Released
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.repairs.audit import AuditActor
from bothends.features.limits.dropping import ParkedMessageDropper
from bothends.service.sagas.machine import _status_after
from bothends.stores.common import tasks
from bothends.stores.lost_events import received_manifests
from bothends.stores.sagas.instance import message_id
from tests.engine.worker.conftest import LEASE_S, TOPIC
from tests.engine.worker.test_sequences import Changed, records
from tests.features.limits.test_limits import HOUR_S, after, limit, limited, of
from tests.features.requests.test_expired_requests import Cancel


@pytest.fixture(autouse=True)
def _small_pages(monkeypatch):
    monkeypatch.setattr("bothends.stores.operations.dropped_rows.PAGE_MAX", 2)


def drop(desk, value=None, between=lambda: None):
    """Returns the number of dropped messages, and why which were left."""
    database = AdminDatabase(desk.service.name, desk.store, desk.connection)
    command = ParkedMessageDropper(
        database, desk.consumer.name, ConsumerReplyOutboxPair(desk.consumer, desk.store.outbox), value
    )
    before = parked(desk)
    planned = command.dry_run(lambda _: None)
    assert parked(desk) == before
    between()
    report = command.run(planned, AuditActor("anna", "a mistake"), lambda _: None)
    assert report == planned or report.left["busy"] or report.left["begun"]
    return report.dropped, {one["id"]: one["why"] for one in report.listed}


def parked(desk):
    return [id for (id,) in desk.rows("id", "parked")]


@pytest.mark.slow
def test_one_value_is_dropped_wherever_it_waits_and_the_rest_keeps_its_order(desk):
    limited(desk, limit(rate="1/h", by="amount"))
    ids = {"a0": "x", "a1": "k", "b1": "k", "a2": "k", "a3": "k", "b2": "k", "a4": "m"}
    messages = [of(desk, 1 if id[0] == "a" else 2, id, key) for id, key in ids.items()]
    desk.deliver(*messages)
    assert drop(desk, "1") == (4, {})
    assert [bytes(key) for (key,) in desk.rows("key", "blocked_keys")] == [b"k"]
    assert after(desk, 5) == ["b1"], "it no longer waits for the other tenant's limit"
    assert desk.deliver(*messages) == ["duplicate"] * 7
    assert [after(desk, HOUR_S) for _ in range(2)] == [["b2"], []]
    assert desk.run(received_manifests.absent(desk.store.admin, desk.config.number, "orders", list(ids))) == set()
    [(detail,)] = desk.sql(f"select detail from {desk.table('audit')} where target = 'value 1 of {desk.consumer.name}'")
    assert json.loads(detail)["messages"] == 4


@pytest.mark.slow
def test_what_may_have_had_an_effect_stays_and_so_does_a_held_key(desk):
    def handle(event, ctx):
        def call(key):
            raise {"a": TimeoutError(), "b": NotSent(), "c": Permanent("no")}[event.order]

        ctx.once("charge", call, result=str)

    desk.declare(handle, effects=True, retry=Retry(then="hold"))
    desk.deliver(*(desk.record(id, id[0]) for id in ("a1", "a2", "b1", "b2", "c1", "c2")))
    assert drop(desk) == (4, {"a1": "begun"})
    assert [(bytes(key), state) for key, state in desk.rows("key, state", "blocked_keys")] == [
        (b"a", "retrying"),
        (b"c", "held"),
    ]


@pytest.mark.slow
def test_a_message_that_begins_after_the_dry_run_stays_and_so_does_a_new_one(desk):
    def fail(event, ctx):
        if ctx.message.id == "b":
            raise ValueError

    def go_on():
        after(desk, HOUR_S)
        desk.deliver(desk.record("d", "d"))

    limited(desk, limit(rate="1/h"), handler=fail)
    desk.deliver(*(desk.record(id, id) for id in "abc"))
    assert drop(desk, between=go_on) == (1, {"b": "begun"})
    assert parked(desk) == ["b", "d"]


@pytest.mark.slow
def test_a_leased_key_stays_and_a_worker_whose_lease_has_run_out_cannot_commit(desk):
    limited(desk, limit(rate="1/h", by="amount"))
    desk.deliver(of(desk, 1, "a0"), of(desk, 1, "a1", "k"), of(desk, 2, "b1", "k"))
    desk.forward(2 * 86_400)
    [lease] = desk.run(desk.store.inbox.lease_due(desk.config.number, "worker", lease_s=LEASE_S, most=1))
    assert drop(desk, "1") == (0, {"a1": "busy"})
    desk.forward(2 * LEASE_S)
    assert drop(desk, "1") == (1, {})
    with closing(desk.runner()) as runner, pytest.raises(Released):
        runner.drive(ParkedKeyRetrier(desk.config, lease).commands())
    assert after(desk, HOUR_S) == ["b1"]


def test_a_saga_hears_that_its_step_was_not_carried_out_and_keeps_its_undo(desk):
    step, undo = message_id("i1", "cancel#1", "do"), message_id("i2", "cancel#1", "undo")
    address = f"{desk.service.name}.replies"
    limited(desk, limit(rate="1/h"), event=Cancel)
    headers = [("ce_replyto", address.encode())]
    desk.deliver(desk.record("first", "a", type="order.cancel", version=1))
    desk.deliver(*(desk.record(id, id, type="order.cancel", version=1, headers=headers) for id in (step, undo)))
    assert drop(desk) == (1, {undo: "undo"})
    [(body, attributes)] = desk.sql(f"select body, attributes from {desk.table('outbox')} where topic = '{address}'")
    reply = FailureReply(**json.loads(bytes(body)))
    assert (_status_after(reply), json.loads(attributes)["causationid"]) == ("refused", step)
    assert "not carried out" in reply.error


def test_the_result_of_a_task_call_ends(desk):
    limited(desk, limit(rate="1/h"))
    id = f"{desk.service.name}-call"
    call = tasks.TaskCallRow(id, "orders", desk.consumer.name, TOPIC, "{}")
    desk.run(tasks.add(desk.store.admin, call, unique_key=None, after_s=0.0, keep_s=60.0))
    desk.deliver(desk.record("first", None), desk.record(id, None))
    assert drop(desk) == (1, {})
    assert desk.run(tasks.read(desk.store, "orders", id))[1].status == "failed"


def test_a_message_whose_value_cannot_be_read_is_only_dropped_with_all_others(desk):
    limited(desk, limit(rate="1/h", by="amount"))
    desk.deliver(desk.record("newer", version=3))
    assert drop(desk, "1") == (0, {"newer": "unreadable"})
    assert drop(desk) == (1, {})


@pytest.mark.slow
def test_dropped_versions_leave_no_gap_and_pass_no_version_that_is_still_to_come(desk):
    limited(desk, limit(rate="1/h"), event=Changed)
    desk.deliver(*records(desk, "a1 a2 a3 a4 b2", keyed=True))
    assert drop(desk) == (3, {"b2": "version_gap"})
    desk.deliver(*records(desk, "a5 b1", keyed=True))
    for _ in range(4):
        after(desk, HOUR_S)
    assert sorted(desk.effects()) == ["a1", "a5", "b1", "b2"]


def test_the_value_of_a_retry_selects_too(desk):
    def handle(event, ctx):
        raise Unavailable("crm", not_sent=True)

    desk.declare(handle, retry=Retry(by="amount"))
    desk.deliver(of(desk, 1, "a1"), of(desk, 2, "b1"), of(desk, 1, "a2"))
    assert drop(desk, "1") == (2, {})
    assert parked(desk) == ["b1"]
