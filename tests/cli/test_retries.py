"""Retrying messages are grouped by error and by the value of ``by``, and retried together."""

import asyncio
import sys

import pytest

from bothends import running
from bothends.core.consuming import history_with
from bothends.core.retry_causes import RetryCause, history_with_cause
from bothends.service.application import load
from bothends.stores import open_store
from tests.admin.conftest import store as store
from tests.admin.shelf import Shelf
from tests.waiting import until

pytestmark = pytest.mark.slow

HOOKS = """
from dataclasses import dataclass
from bothends import Limit, Retry, Service, Transient, event

@event("hook.due", key="number", topic="hooks")
@dataclass
class Due:
    number: int
    tenant: str
    email: str = "ann@example.org"

shop = Service("shop", redact=["email"])
broken, sent = {"down", "odd"}, []

def deliver(hook: Due) -> None:
    if hook.tenant in broken:
        raise (Transient if hook.tenant == "down" else KeyError)(f'"by": "good" {hook.number} {"€" * 200}')
    sent.append(hook.number)

def declare(name, by=None, limit=None):
    retry = Retry(attempts=2, first_s=3600, cap_s=3600, by=by)
    return shop.consumer(name, retry=retry, limit=limit).handle(Due)

declare("hooks", limit=Limit("tenant", running=9, by="tenant"))(deliver)

@declare("mail", by="email")
def mail(hook: Due) -> None:
    if hook.number == 1:
        raise ValueError("no")
"""


@pytest.fixture
def rows(store, project, monkeypatch):
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", store.url)
    connection = open_store(store.url).connect()
    yield Shelf(store, connection)
    connection.close()


def test_one_tenants_failures_are_named_and_retried_after_the_fix(bothends, rows, project):
    (project / "shop.py").write_text(HOOKS, "utf-8")
    bothends("topics", "create")
    [service], shop = load("shop").services, sys.modules["shop"]
    rows.connection.begin()
    events = [shop.Due(*pair) for pair in enumerate(["good", "down", "down", "down", "odd"])]
    service.outbox.add_many(rows.connection.driver, [*events, shop.Due(2, "good")])
    rows.connection.commit()

    def groups(by):
        return bothends.json("keys", "list", "--group", by)

    def operate():
        until(lambda: rows.one("select count(*) from {s}.blocked_keys where state = 'retrying' and lease_until is null") == 5)
        until(lambda: rows.one("select count(*) from {s}.parked where attempts = 1") == 5)
        down, *others = groups("fingerprint")
        assert (down["count"], down["values"], down["reason"]) == (3, [{"value": "down", "count": 3}], "transient")
        [odd] = [group for group in others if group["consumer"] == "shop.hooks"]
        assert sorted(group["values"][0]["value"][0] for group in groups("value")) == ["#", "d", "o"]
        assert "ann@" not in str(rows.sql("select history from {s}.parked"))
        for command in (["list"], ["list", "--group", "value"], ["show", "1", "--consumer", "hooks"]):
            assert "\tdown" in bothends("keys", *command)
        assert [key["key"] for key in bothends.json("keys", "list", "--value", "odd")] == ["4"]
        assert bothends.json("keys", "retry", "--all", "--value", "good", "--yes")["retried"] == 0

        shop.broken.remove("down")
        assert bothends.json("keys", "retry", "--all", "--value", "down", "--yes")["consumers"] == {"shop.hooks": 3}
        until(lambda: sorted(shop.sent) == [0, 1, 2, 2, 3])

        bothends("keys", "retry", "--all", "--fingerprint", odd["fingerprint"][:6], "--yes")
        assert "1 message of shop.hooks failed with KeyError" in bothends.err
        [letter] = until(lambda: bothends.json("dead", "list"))
        assert letter["fingerprint"] == odd["fingerprint"]
        assert [group["consumer"] for group in groups("fingerprint")] == ["shop.mail"]

    async def work():
        async with running(service):
            await asyncio.to_thread(operate)

    asyncio.run(work())
    assert [target for _, _, target, _ in rows.audits()] == ["value down of shop.hooks", "all keys of shop.hooks"]


def fail(shelf, key, error="ValueError: no", state="retrying"):
    """Leaves a failed message as a worker of an earlier release does, without a fingerprint."""
    shelf.block(key, state, wait_s=3600)
    shelf.parked(key.decode(), key)
    shelf.sql("update {s}.parked set error = :error where key = :key", error=error, key=key)


def test_only_keys_that_wait_for_a_retry_become_due(bothends, rows, monkeypatch):
    monkeypatch.setenv("BOTHENDS_LEASE_S", "60")
    states = ("retrying", "held", "schema", "gap", "waiting")
    for state in states:
        fail(rows, state.encode(), state=state)
    fail(rows, b"stuck", "HandlerStuck: its thread has not ended")
    assert bothends.json("keys", "retry", "--all", "--topic", "other", "--yes")["retried"] == 0
    bothends("keys", "retry", "--all", status=2)
    assert ("Retry 2 messages now?" in bothends.err, rows.audits()) == (True, [])
    assert bothends.json("keys", "retry", "--all", "--yes") == {"retried": 2, "consumers": {"inventory.stock": 2}}
    assert [rows.key_state(state.encode()) for state in states] == [(state, state == "retrying") for state in states]
    # Its worker needs one lease to stop others from running the message beside the stuck thread.
    assert rows.key_state(b"stuck") == ("retrying", False)
    assert "already due" in bothends("keys", "retry", "--all", "--consumer", "stock", "--yes")
    assert len(rows.audits()) == 1


def test_failures_of_an_earlier_release_are_grouped_by_their_class(bothends, shelf, monkeypatch):
    for key, error in ((b"a", "KeyError: 1"), (b"b", "ValueError: 2"), (b"c", "ValueError: 3")):
        fail(shelf, key, error)
    groups = bothends.json("keys", "list", "--group", "fingerprint")
    assert [(group["count"], group["fingerprint"], group["error"][:-3], group["capped"]) for group in groups] == [
        (2, None, "ValueError", []),
        (1, None, "KeyError", []),
    ]
    monkeypatch.setattr("bothends.admin.retries.COUNT_MAX", 2)
    assert "\n2+\t" in bothends("keys", "list", "--group", "value")


@pytest.mark.parametrize(
    "line",
    [
        "retry --yes",
        "retry k1 --all --yes",
        "retry k1 --consumer stock --value a --yes",
        "retry --all --outbox --yes",
        "retry --all --fingerprint= --yes",
        "list --group error",
        "list --outbox --group value",
    ],
)
def test_options_that_contradict_each_other_change_nothing(bothends, shelf, line):
    fail(shelf, b"k1")
    bothends("keys", *line.split(), status=2)
    assert shelf.key_state() == ("retrying", False)


def test_a_fingerprint_selects_only_by_the_latest_failure(bothends, rows):
    history = "[]"
    for attempt, fingerprint in enumerate(("aaaa", "bbbb"), 1):
        history = history_with(history, at="2026-03-01T00:00:00.000Z", attempt=attempt, error="short", trace="")
        history = history_with_cause(history, RetryCause(fingerprint))
    fail(rows, b"k1")
    rows.sql("update {s}.parked set history = :history", history=history)
    assert bothends.json("keys", "retry", "--all", "--fingerprint", "aaaa", "--yes")["retried"] == 0
    assert bothends.json("keys", "retry", "--all", "--fingerprint", "bbbb", "--yes")["retried"] == 1
