"""Counted work: statements per event, memory, and what a poll that finds nothing costs."""

from __future__ import annotations

import tracemalloc
from collections import Counter
from typing import Any

import pytest

from bothends.brokers.contract import BatchReport
from bothends.core.relay_rules import PAGE_BYTES
from bothends.engine.relay.events import RecordsPublished, RelayLaneOwnershipNotice, RelaySourceSwitchNotice
from bothends.engine.relay.page_fetcher import OutboxPageFetcher
from bothends.stores.postgresql.connection import PostgresqlConnection
from bothends.stores.postgresql.relay import RelaySendAheadSqlExecutor
from bothends.stores.steps import Sql, SqlResult
from tests.engine.relay.conftest import NEVER_S, Rig
from tests.wired import write_manifests_every

pytestmark = pytest.mark.slow


@pytest.fixture
def statements(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """How often each statement was run, by its beginning; the test's own included."""
    counted: Counter[str] = Counter()
    original = PostgresqlConnection.execute

    def execute(self: PostgresqlConnection, statement: Sql, /) -> SqlResult:
        counted[statement.text[:60]] += 1
        return original(self, statement)

    monkeypatch.setattr(PostgresqlConnection, "execute", execute)
    return counted


def fill(rig: Rig, rows: int, body: int = 100) -> None:
    rig.sql(
        "with i as (insert into bothends.outbox (id, source, type, topic, key, body, time) select 'b' || g, 's', 't', "
        "'big', ('k' || g % 500)::bytea, convert_to(repeat('x', :body), 'UTF8'), '2026-01-01T00:00:00Z' "
        "from generate_series(1, :rows) g returning 1) select count(*) from i",
        rows=rows,
        body=body,
    )


def test_a_full_page_costs_two_statements(pg: Rig, statements: Counter[str]) -> None:
    """What goes by the clock is done once here."""
    pg.haste.setattr("bothends.engine.relay.retries._SURVEY_INTERVAL_S", NEVER_S)
    rows = 40_000
    pg.broker.create_topic("big", 8)
    fill(pg, rows)
    statements.clear()
    relay = pg.start(batch_max=2000, renew_s=NEVER_S / 4, poll_busy_s=NEVER_S, poll_idle_s=NEVER_S)
    pg.until(lambda: sum(p.records for p in relay.saw(RecordsPublished)) == rows)
    relay.stop()
    assert sum(statements.values()) <= rows * 0.01, statements


class Nowhere:
    """A publisher that confirms and keeps nothing, so that only the relay's memory is seen."""

    def __init__(self) -> None:
        self._ended: list[BatchReport] = []

    def send(self, batch: int, records: object) -> None:
        self._ended.append(BatchReport(batch, {}))

    def poll(self, timeout_s: float) -> list[BatchReport]:
        ended, self._ended = self._ended, []
        return ended

    def pending(self) -> int:
        return len(self._ended)

    def broken(self) -> None:
        return None

    def abandon(self) -> None:
        self._ended.clear()

    def close(self, timeout_s: float) -> list[BatchReport]:
        return self.poll(timeout_s)


def test_memory_does_not_grow_with_the_backlog(pg: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pages in flight are all that is in memory: 4 of at most 8 MB; here 60 MB wait, in rows of 6 kB."""
    fill(pg, 10_000, body=6000)
    monkeypatch.setattr(pg.broker, "publisher", lambda name: Nowhere())
    tracemalloc.start()
    try:
        relay = pg.start(batch_max=2000)
        pg.until(lambda: sum(p.records for p in relay.saw(RecordsPublished)) == 10_000)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 48 * 1024 * 1024


def test_a_page_of_large_bodies_is_cut_and_nothing_behind_the_cut_is_lost(rig: Rig) -> None:
    """40 MB in one go after small events, with tombstones among them: pages of 8 MB, each row once, in order."""
    rig.broker.create_topic("t", 1)
    relay = rig.start(batch_max=2000)
    rig.add("t", b"k", *(b"%d" % n for n in range(300)))
    rig.until(lambda: sum(p.records for p in relay.saw(RecordsPublished)) == 300)
    bodies = [b"%02d" % n + bytes(900_000) if n % 3 else None for n in range(60)]
    rig.add("t", b"k", *bodies)  # type: ignore[arg-type]
    rig.until(lambda: sum(p.records for p in relay.saw(RecordsPublished)) == 360)
    assert rig.bodies("t")[300:] == bodies
    sizes = [sum(len(record.value or b"") for record in batch) for batch in rig.broker.sent]
    assert max(sizes) <= PAGE_BYTES + 900_002


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The texts of the statements that relays send, also those that are sent ahead."""
    texts: list[str] = []

    def noting(plain: Any) -> Any:
        return lambda self, statement: (texts.append(statement.text), plain(self, statement))[1]

    for name in ("execute", "ask"):
        monkeypatch.setattr(RelaySendAheadSqlExecutor, name, noting(getattr(RelaySendAheadSqlExecutor, name)))
    return texts


def in_ten_renewals(rig: Rig, sent: list[str]) -> list[str]:
    """Returns what is sent from the third renewal from now on, until ten more have begun."""
    begin = len(sent)

    def renewals() -> list[int]:
        return [at for at, text in enumerate(sent[begin:], begin) if 'update "bothends".relays set' in text]

    rig.until(lambda: len(renewals()) >= 13)
    return sent[renewals()[2] : renewals()[12]]


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize(("source", "relays"), [("pg", 1), ("pg", 2), ("pg_log", 1)])
def test_an_idle_relay_sends_two_statements_for_each_renewal(
    request: pytest.FixtureRequest, sent: list[str], source: str, relays: int
) -> None:
    """The renewal, and a look at workers' heartbeats. What has a slower clock of its own is done once here."""
    rig: Rig = request.getfixturevalue(source)
    for name in ("lease._ROTATE_S", "table_source._STORE_IDLE_CURSORS_S", "wal.source.WATCH_S", "wal.source.BUDGET_S"):
        rig.haste.setattr(f"bothends.engine.relay.{name}", NEVER_S)
    rig.haste.setattr("bothends.engine.relay.wal.reader.STORE_IDLE_S", NEVER_S)
    write_manifests_every(rig.haste, NEVER_S)
    rig.add("t", b"k", b"next month", due_in_s=720 * NEVER_S)
    poll_s = NEVER_S if source == "pg" else 0.01
    started = [rig.start(poll_idle_s=poll_s, poll_busy_s=poll_s, renew_s=0.02) for _ in range(relays)]
    rig.until(lambda: rig.sql("select count(*) from bothends.delayed") == [(1,)])
    rig.until(
        lambda: all([one.lanes for one in relay.saw(RelayLaneOwnershipNotice)][-1:] == [64 // relays] for relay in started)
    )
    rig.until(lambda: source == "pg" or "wal" in [one.source for one in started[0].saw(RelaySourceSwitchNotice)])
    others = [text for text in in_ten_renewals(rig, sent) if "relays set" not in text and "pg_logical_emit" not in text]
    assert all(".sessions" in text for text in others), Counter(text[:80] for text in others)
    assert len(others) < 10 + relays


def test_a_poll_that_finds_nothing_is_one_statement(pg: Rig, sent: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    polls: list[int] = []
    plain = OutboxPageFetcher.next_page
    monkeypatch.setattr(OutboxPageFetcher, "next_page", lambda self: (polls.append(len(sent)), plain(self))[1])
    pg.haste.setattr("bothends.engine.relay.table_source._STORE_IDLE_CURSORS_S", NEVER_S)
    write_manifests_every(pg.haste, NEVER_S)
    pg.haste.setattr("bothends.engine.relay.retries._SURVEY_INTERVAL_S", 0.001)
    relay = pg.start(renew_s=NEVER_S / 4)
    pg.until(lambda: len(polls) > 20)
    relay.stop()
    assert polls[20] - polls[10] == 10, sent[polls[10] : polls[20]]
