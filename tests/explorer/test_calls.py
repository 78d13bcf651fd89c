"""Outside calls that share a key, come before the commit, or are idempotent by nature."""

import uuid

import pytest
import requests

from bothends import Service
from bothends.explorer import answering, explore, recorded
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted import script
from tests.explorer.planted.events import ONE, STOCK, TWO, Paid, StockMoved
from tests.explorer.replaying import NO_FAULT, replay

pytestmark = pytest.mark.slow


class Gateway:
    def refund(self, cents, idempotency_key=None): ...


class Tasks:
    def delay(self, order, idempotency_key=None): ...


class Cache:
    def __init__(self):
        self.values = {}

    def set(self, key, value):
        self.values[key] = value

    def delete(self, key):
        self.values.pop(key, None)


class Files:
    def __init__(self):
        self.texts, self.lines = {}, []

    def write(self, path, text):
        self.texts[path] = text

    def write_line(self, line):
        self.lines.append(line)

    def delete(self, path):
        self.texts.pop(path, None)


class Store:
    def __init__(self):
        self.objects, self.units = {}, 10

    def put_object(self, bucket, name, body):
        self.objects[bucket, name] = body

    def remove_units(self, sku, units):
        self.units -= units

    def expire(self, key, seconds): ...


store = recorded(Store())
gateway, tasks, cache, files = recorded(Gateway()), recorded(Tasks()), recorded(Cache()), recorded(Files())
bank = answering("https://bank.example", lambda verb, path, headers, body: (201, b'{"id": "r1"}'))
TAKE = "update stock set units = units - 1"


def found(handle, **options):
    service = Service("calls")
    service.consumer("stock").handle(Paid, **options)(handle)
    report = explore(service, [ONE, TWO], start=lambda db: script(db, STOCK))
    return {finding.cause: finding for finding in report.findings}


@pytest.mark.parametrize("amounts", [(5, 7), (5, 5)])
@pytest.mark.parametrize(("key", "causes"), [("{id}", [FindingCause.KEY_REUSED]), ("{id}-{number}", [])])
def test_two_calls_with_one_key(amounts, key, causes):
    def refund(paid, ctx):
        for number, cents in enumerate(amounts):
            gateway.refund(cents, idempotency_key=key.format(id=ctx.message.id, number=number))

    assert list(found(refund)) == causes


def queues(paid, ctx):
    ctx.connection.execute("insert into seen values (?)", [paid.order])
    tasks.delay(paid.order)


def queues_first(paid, ctx):
    ctx.once("task", lambda key: tasks.delay(paid.order, idempotency_key=key), result=type(None))
    ctx.begin().execute("insert into seen values (?)", [paid.order])


def evicts(paid, ctx):
    ctx.connection.execute(TAKE)
    cache.delete("stock")


def evicts_first(paid, ctx):
    cache.delete("stock")
    ctx.connection.execute(TAKE)


def deletes(paid, ctx):
    ctx.connection.execute(TAKE)
    files.delete(paid.order)


@pytest.mark.parametrize("handle", [queues, queues_first, evicts, evicts_first, deletes])
def test_what_belongs_after_the_commit(handle):
    findings = found(handle, effects=handle is queues_first)
    assert list(findings) == [FindingCause.BEFORE_COMMIT]
    assert "ctx.emit(event)" in findings[FindingCause.BEFORE_COMMIT].remedy


def test_calls_that_an_event_defers_until_after_the_commit_have_no_finding():
    service = Service("calls")

    @service.consumer("stock").handle(Paid)
    def take(paid, ctx):
        ctx.connection.execute(TAKE)
        ctx.emit(StockMoved(paid.order, 1))

    @service.consumer("afterwards").handle(StockMoved)
    def afterwards(moved, ctx):
        tasks.delay(moved.order, idempotency_key=ctx.message.id)
        cache.delete("stock")
        files.delete(moved.order)

    report = explore(service, [ONE, TWO], start=lambda db: script(db, STOCK))
    assert report.ok, str(report)


@pytest.mark.parametrize(
    ("call", "causes"),
    [
        (lambda paid: cache.set(paid.order, paid.units), []),
        (lambda paid: cache.delete(paid.order), []),
        (lambda paid: files.write(paid.order, "whole"), []),
        (lambda paid: files.delete(paid.order), []),
        (lambda paid: requests.put(f"https://bank.example/orders/{paid.order}", json={"paid": True}).raise_for_status(), []),
        (lambda paid: requests.post("https://bank.example/charges", json={"idempotency_key": paid.order}).json()["id"], []),
        (
            lambda paid: requests.post("https://bank.example/charges", json={"order": paid.order}).raise_for_status(),
            [FindingCause.CALL_WITHOUT_KEY],
        ),
        (lambda paid: files.write_line(paid.order), [FindingCause.CALL_WITHOUT_KEY]),
        (lambda paid: store.put_object("invoices", paid.order, "pdf"), []),
        (lambda paid: store.put_object("invoices", uuid.uuid4(), "pdf"), [FindingCause.CALL_WITHOUT_KEY]),
        (lambda paid: store.remove_units(paid.order, 1), [FindingCause.CALL_WITHOUT_KEY]),
    ],
    ids=["set", "evict", "write", "delete", "put", "key in the body", "post", "append", "object", "new object", "subtract"],
)
def test_calls_that_are_idempotent_by_nature(call, causes):
    def handle(paid, ctx):
        call(paid)

    assert list(found(handle)) == causes


def test_a_time_to_live_is_no_eviction():
    def handle(paid, ctx):
        ctx.connection.execute(TAKE)
        store.expire("stock", 3600)

    assert found(handle) == {}


def test_one_key_for_equal_calls_of_two_messages_is_noted():
    service = Service("calls")
    service.consumer("refunds").handle(Paid)(lambda paid, ctx: gateway.refund(5, idempotency_key="refund"))
    (note,) = replay(NO_FAULT, service, [ONE, TWO]).notes
    assert note.startswith("several runs make the same call with the same key")
