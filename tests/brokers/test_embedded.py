"""What only the embedded broker does: several processes on one file, leases, outages of the file, retention."""

import math
import os
import signal
import sqlite3
import sys
import textwrap
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bothends.base.system.processes import boot_clock
from bothends.brokers.contract import Outgoing
from bothends.brokers.embedded import EmbeddedBroker
from bothends.brokers.log.log import LEASE_S
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import RecordPosition
from bothends.testing.conformance.members import CollectingTestConsumer, publish, reports_of
from tests.brokers.patience import LONG_S, returned, running
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.usefixtures("patient")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "events.log"


@pytest.fixture
def broker(path: Path) -> Iterator[EmbeddedBroker]:
    broker = EmbeddedBroker(f"embedded:///{path}")
    broker.create_topic("t", 2)
    yield broker
    broker.close()


def numbered(start: int, stop: int) -> list[Outgoing]:
    return [Outgoing("t", b"k%d" % (n % 20), b"%d" % n, []) for n in range(start, stop)]


def run(script: str, *arguments: str) -> AbstractContextManager[Any]:
    return running([sys.executable, "-c", textwrap.dedent(script), *arguments])


@pytest.fixture
def holder(path: Path) -> Iterator[sqlite3.Connection]:
    """Somebody else's connection to the file."""
    connection = sqlite3.connect(path, timeout=HANG_S, isolation_level=None, check_same_thread=False)
    yield connection
    connection.close()


# Durability


def test_a_commit_has_reached_the_disk(broker: EmbeddedBroker) -> None:
    log = broker.open_records()
    with log._file.reading() as connection:  # type: ignore[attr-defined]
        assert connection.execute("pragma synchronous").fetchone() == (2,)
        assert connection.execute("pragma journal_mode").fetchone() == ("wal",)
    log.close()


def test_relative_and_absolute_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    EmbeddedBroker("embedded:///a%20b.log").create_topic("t", 1)
    assert (tmp_path / "a b.log").exists()
    assert EmbeddedBroker(f"embedded:///{tmp_path}/a b.log").topic("t").state == "ok"


def test_somebody_elses_database_is_left_alone(path: Path, holder: sqlite3.Connection) -> None:
    holder.execute("create table orders (id)")
    with pytest.raises(ConfigError, match="not a bothends log"):
        EmbeddedBroker(f"embedded:///{path}").create_topic("t", 1)
    assert holder.execute("select name from sqlite_master").fetchall() == [("orders",)]


def test_a_file_that_is_no_database_is_an_outage_that_names_it(path: Path) -> None:
    path.write_bytes(b"not a database " * 100)
    with pytest.raises(PublishError, match=r"events\.log") as refusal:
        EmbeddedBroker(f"embedded:///{path}").ping(0.1)
    assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "corrupt")


def test_a_folder_that_is_missing_is_named(tmp_path: Path) -> None:
    with pytest.raises(PublishError, match="folder exists") as refusal:
        EmbeddedBroker(f"embedded:///{tmp_path}/no/events.log").ping(0.1)
    assert refusal.value.blame is Blame.BROKER


def test_a_log_of_a_later_format_is_refused(broker: EmbeddedBroker, holder: sqlite3.Connection) -> None:
    holder.execute("pragma user_version = 99")
    with pytest.raises(ConfigError, match="another version"):
        EmbeddedBroker(broker.url).cluster_id()


def test_a_log_of_format_2_keeps_its_records_and_positions(broker: EmbeddedBroker, holder: sqlite3.Connection) -> None:
    publish(broker, numbered(0, 40))
    broker.close()
    holder.executescript("""
        drop table bothends_group_members;
        drop table bothends_group_positions;
        create table members (grp text, name text);
        create table claims (grp text, topic integer, number integer, member text);
        create table positions (grp text, topic integer, number integer, offset integer, epoch integer not null default 0);
        insert into positions select 'g', id, 0, 7, 3 from topics;
        insert into positions select 'g', id, 1, 9, 3 from topics;
        pragma user_version = 2;
    """)
    identity = holder.execute("select value from meta where name = 'id'").fetchone()[0]
    assert [lag.position for lag in broker.lag("g", ["t"])] == [7, 9]
    assert broker.cluster_id() == identity
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.read(24)
    reader.ack()
    reader.close()
    assert all(lag.position == lag.high for lag in broker.lag("g", ["t"]))


def test_the_same_file_is_the_same_broker(broker: EmbeddedBroker, tmp_path: Path) -> None:
    assert EmbeddedBroker(broker.url).cluster_id() == broker.cluster_id()
    assert EmbeddedBroker(f"embedded:///{tmp_path}/other.log").cluster_id() != broker.cluster_id()


# Outages: a process holds the write lock


def test_a_held_lock_is_the_brokers_outage_and_fails_no_event(broker: EmbeddedBroker, holder: sqlite3.Connection) -> None:
    publisher = broker.publisher("p")
    holder.execute("begin immediate")
    for batch in range(3):
        publisher.send(batch, numbered(batch * 10, batch * 10 + 10))
    assert publisher.poll(0.05) == []
    assert publisher.poll(0) == []
    assert publisher.pending() == 30
    assert publisher.broken() is None
    with pytest.raises(PublishError) as refusal:
        broker.ping(0.2)
    assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "locked")
    assert broker._records._file._busy_ms == 200, "it waited as long as it was told"
    holder.execute("rollback")
    assert reports_of(publisher, 3) == {0: {}, 1: {}, 2: {}}
    publisher.close(HANG_S)
    assert sum(high for _, high in broker.open_records().ends("t")) == 30


def test_an_abandoned_publisher_has_written_nothing_behind_a_lock(broker: EmbeddedBroker, holder: sqlite3.Connection) -> None:
    publisher = broker.publisher("p")
    holder.execute("begin immediate")
    publisher.send(0, numbered(0, 10))
    returned(publisher.abandon)
    holder.execute("rollback")
    assert sum(high for _, high in broker.open_records().ends("t")) == 0


def test_a_full_disk_breaks_the_publisher_is_said_by_a_ping_and_costs_no_record(broker: EmbeddedBroker) -> None:
    publisher = broker.publisher("p")
    log = publisher._log._file._open(1.0)  # type: ignore[attr-defined]
    pinging = broker._records._file._open(1.0)  # type: ignore[attr-defined]
    for connection in (log, pinging):
        connection.execute("pragma max_page_count = 1")  # as few as there are
    publisher.send(1, numbered(0, 20_000))
    assert publisher.poll(0.1) == []
    broken = publisher.broken()
    assert broken is not None
    assert (broken.blame, broken.reason, publisher.pending()) == (Blame.BROKER, "disk_full", 0)
    publisher.abandon()
    with pytest.raises(PublishError) as refusal:
        broker.ping(0.1)
    assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "disk_full")
    pinging.execute("pragma max_page_count = 1000000")
    broker.ping(HANG_S)
    assert [lag.high for lag in broker.lag("g", ["t"])] == [0, 0]
    again = broker.publisher("p")
    again.send(1, numbered(0, 10))
    assert [report.failures for report in again.close(HANG_S)] == [{}]


def test_a_full_queue_behind_a_lock_is_said(
    broker: EmbeddedBroker, holder: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.log.broker._QUEUED_MAX", 25)
    publisher = broker.publisher("p")
    holder.execute("begin immediate")
    publisher.send(0, numbered(0, 20))
    with pytest.raises(PublishError) as refusal:
        publisher.send(1, numbered(20, 30))
    assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "full")
    assert publisher.pending() == 20
    holder.execute("rollback")
    publisher.send(1, numbered(20, 30))
    assert reports_of(publisher, 2) == {0: {}, 1: {}}


def test_members_read_on_while_somebody_writes(
    broker: EmbeddedBroker, holder: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.brokers.embedded._OPEN_TIMEOUT_S", 0.05)
    publish(broker, numbered(0, 20))
    reader = CollectingTestConsumer(broker, "g", "t")
    until(lambda: reader.poll(5))
    holder.execute("begin immediate")
    reader.ack()
    member: Any = reader.subscription
    member._beat_at = member._store_at = math.inf
    reader.read(20)
    member._beat_at = member._store_at = 0.0
    assert returned(reader.poll) == [], "a heartbeat that cannot be written is no error"
    holder.execute("rollback")
    assert reader.poll() == []
    assert len({r.origin for r in reader.records}) == 20
    assert reader.taken == []
    reader.ack()
    reader.close()
    assert sum(lag.position for lag in broker.lag("g", ["t"])) == 20


# Several processes


WRITER = """
    import sys
    from bothends.brokers import open_broker
    from bothends.brokers.contract import Outgoing

    url, name = sys.argv[1:]
    publisher = open_broker(url).publisher(name)
    for batch in range(40):
        publisher.send(batch, [Outgoing("t", name.encode(), b"%d" % (batch * 25 + i), []) for i in range(25)])
        while publisher.pending():
            assert not any(report.failures for report in publisher.poll(1.0))
"""

MEMBER = """
    import sys
    from bothends.brokers import open_broker
    from bothends.brokers.contract import StartAt
    from bothends.brokers.log import groups

    url, ack, lease_s = sys.argv[1:]
    groups.LEASE_S = float(lease_s)
    nothing = lambda *_: None
    member = open_broker(url).subscribe("g", ["t"], start=StartAt(), member="other", assigned=nothing, revoked=nothing)
    while True:
        got = member.poll(10, 0.1)
        if ack == "ack":
            member.ack([r.origin for r in got])
        for record in got:
            print(record.origin.partition, record.origin.offset, flush=True)
"""


@pytest.mark.slow
def test_writers_of_several_processes_keep_their_own_order(broker: EmbeddedBroker) -> None:
    reader = CollectingTestConsumer(broker, "g", "t")
    with ExitStack() as stack:
        writers = [stack.enter_context(run(WRITER, broker.url, f"w{n}")) for n in range(3)]
        reader.read(3000)
        assert [writer.wait(HANG_S) for writer in writers] == [0, 0, 0]
    for n in range(3):
        assert [int(r.value or b"") for r in reader.records if r.key == b"w%d" % n] == list(range(1000))
    for number in (0, 1):
        offsets = [r.origin.offset for r in reader.records if r.origin.partition == number]
        assert offsets == list(range(len(offsets)))
    reader.close()


def end_lease(holder: sqlite3.Connection) -> None:
    holder.execute("update bothends_group_members set seen = ? where name = 'other'", [boot_clock() - LONG_S - 1])


def test_a_killed_member_is_replaced_within_its_lease(broker: EmbeddedBroker, holder: sqlite3.Connection) -> None:
    publish(broker, numbered(0, 40))
    with run(MEMBER, broker.url, "none", str(LONG_S)) as process:
        assert returned(process.stdout.readline)
    assert process.returncode == -signal.SIGKILL
    reader = CollectingTestConsumer(broker, "g", "t")
    assert reader.poll() == []
    end_lease(holder)
    reader.read(40)
    assert len({r.origin for r in reader.records}) == 40
    reader.close()


def test_a_frozen_member_neither_blocks_nor_moves_anything_when_it_thaws(
    broker: EmbeddedBroker, holder: sqlite3.Connection
) -> None:
    publish(broker, numbered(0, 40))
    with run(MEMBER, broker.url, "ack", str(LONG_S)) as process:
        assert returned(process.stdout.readline)
        holder.execute("begin immediate")  # frozen while it writes, it would keep the file's lock
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        end_lease(holder)
        holder.commit()
        reader = CollectingTestConsumer(broker, "g", "t")
        reader.ready(2)
        held = {lag.partition: lag.position for lag in broker.lag("g", ["t"])}
        process.send_signal(signal.SIGCONT)
        until(lambda: reader.poll() is not None and len(reader.held) == 1)  # the thawed member has joined again
        after = {lag.partition: lag.position for lag in broker.lag("g", ["t"])}
    mine = next(iter(reader.held)).number
    assert after[mine] == held[mine], "its late acknowledgement moved nothing that is not its own"
    reader.close()


def test_a_member_that_thaws_sets_no_position_back(
    broker: EmbeddedBroker, holder: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is alone in its group again when it thaws, so its partitions are its own once more: by name only."""
    publish(broker, numbered(0, 40))
    frozen = CollectingTestConsumer(broker, "g", "t")
    frozen.read(40)
    frozen.ack(frozen.records[:10])
    now = boot_clock() + LONG_S + 1
    monkeypatch.setattr("bothends.stores.sqlite.dialect.boot_clock", lambda: now)  # for the other member alone
    other = CollectingTestConsumer(broker, "g", "t")
    other.read(40)
    other.ack()
    other.close()
    taken = "select count(*) from bothends_group_positions join bothends_group_members on token = member"
    until(lambda: frozen.poll() == [] and holder.execute(taken).fetchone() == (2,))
    frozen.ack(frozen.records[:20])
    frozen.close()
    assert sum(lag.position for lag in broker.lag("g", ["t"])) == 40


def test_a_name_that_is_taken_over_fences_the_old_member(broker: EmbeddedBroker) -> None:
    publish(broker, numbered(0, 40))
    first = CollectingTestConsumer(broker, "g", "t", member="one")
    first.read(40)
    second = CollectingTestConsumer(broker, "g", "t", member="one")
    second.ready(2)
    first.ack()
    with pytest.raises(PublishError) as refusal:
        until(lambda: second.poll() is first.poll())
    assert refusal.value.reason == "fenced"
    assert first.held == set()
    first.close()
    assert sum(max(0, lag.position) for lag in broker.lag("g", ["t"])) == 0
    assert len(second.held) == 2
    second.close()


# Leases are judged by the boot clock


def has_members(broker: EmbeddedBroker, lease_s: float) -> bool:
    log = broker.open_records()
    try:
        return not log._run(log._rows.is_deserted("g", lease_s=lease_s))
    finally:
        log.close()


@pytest.mark.parametrize(("age_s", "alive"), [(0.0, True), (3.0, True), (4.5, False), (-60.0, False)])
def test_a_member_is_alive_only_while_its_heartbeat_is_within_the_lease(
    broker: EmbeddedBroker, holder: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch, age_s: float, alive: bool
) -> None:
    """A heartbeat in the future is one from before a restart of the machine."""
    reader = CollectingTestConsumer(broker, "g", "t", member="one")
    reader.ready(2)
    holder.execute("update bothends_group_members set seen = ?", [1000.0 - age_s])
    monkeypatch.setattr("bothends.stores.sqlite.dialect.boot_clock", lambda: 1000.0)
    assert has_members(broker, LEASE_S) is alive
    reader.close()


def test_the_time_of_day_ends_no_lease(broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    reader = CollectingTestConsumer(broker, "g", "t", member="one")
    reader.ready(2)
    monkeypatch.setattr(time, "time", lambda: 4_000_000_000.0)
    monkeypatch.setattr(time, "time_ns", lambda: 4_000_000_000_000_000_000)
    assert has_members(broker, LONG_S)
    reader.close()


def test_set_position_waits_for_a_dead_members_lease(
    broker: EmbeddedBroker, holder: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses_s: list[float] = []
    clock = SimpleNamespace(monotonic=lambda: sum(pauses_s), sleep=pauses_s.append)
    monkeypatch.setattr("bothends.brokers.log.broker.time", clock)
    monkeypatch.setattr("bothends.stores.sqlite.dialect.boot_clock", clock.monotonic)
    for module in ("broker", "groups"):
        monkeypatch.setattr(f"bothends.brokers.log.{module}.LEASE_S", LEASE_S)
    holder.execute("insert into bothends_group_members values ('g', 'dead', 'x', '[\"t\"]', 0)")
    broker.set_position("g", RecordPosition("t", 0, 7))
    assert sum(pauses_s) > LEASE_S
    assert broker.lag("g", ["t"])[0].position == 7


def test_set_position_refuses_while_somebody_reads(broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.log.broker.LEASE_S", -1.0)
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.ready(2)
    with pytest.raises(ConfigError, match="live members"):
        broker.set_position("g", RecordPosition("t", 0, 1))
    reader.close()
    with pytest.raises(PublishError, match="no partition 9"):
        broker.set_position("g", RecordPosition("t", 9, 1))


# Retention


def test_old_records_are_removed_in_steps(path: Path, holder: sqlite3.Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.embedded.TRIM_ROWS", 10)
    broker = EmbeddedBroker(f"embedded:///{path}?retention_days=1")
    broker.create_topic("t", 1)
    publish(broker, numbered(0, 35))
    broker.set_position("g", RecordPosition("t", 0, 35))
    holder.execute("update records set at_ms = at_ms - 90000000 where offset < 25")
    publisher = broker.publisher("p")
    for batch in range(4):
        publisher.send(batch, numbered(batch, batch + 1))
        reports_of(publisher, 1)
    publisher.close(HANG_S)
    assert broker.lag("g", ["t"])[0][3:5] == (25, 39)
    assert holder.execute("select min(offset), count(*) from records").fetchone() == (25, 14)


def test_a_clock_that_is_a_year_ahead_removes_nothing_that_a_group_has_not_read(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nor do seven days without any trouble: what waits for a consumer stays."""
    broker = EmbeddedBroker(f"embedded:///{path}?retention_days=7")
    broker.create_topic("t", 1)
    publish(broker, numbered(0, 10))
    broker.set_position("slow", RecordPosition("t", 0, 0))
    a_year_ahead_s = time.time() + 365 * 86_400
    monkeypatch.setattr(time, "time", lambda: a_year_ahead_s)
    publish(broker, numbered(10, 11))
    assert broker.lag("slow", ["t"])[0][3:5] == (0, 11)
    broker.set_position("slow", RecordPosition("t", 0, 4))
    broker.set_position("quick", RecordPosition("t", 0, 11))
    assert broker.abandoned() == {"slow": 7}
    publish(broker, numbered(11, 12))
    assert broker.lag("slow", ["t"])[0][2:5] == (4, 4, 12)
    broker.forget("slow")
    publish(broker, numbered(12, 13))
    assert broker.lag("quick", ["t"])[0][2:5] == (11, 11, 13)


def test_a_topic_that_no_group_has_ever_read_does_not_grow_for_ever(path: Path, holder: sqlite3.Connection) -> None:
    """Where one group reads a partition of the topic, the others are kept for it too."""
    broker = EmbeddedBroker(f"embedded:///{path}?retention_days=1")
    for topic in ("unread", "read"):
        broker.create_topic(topic, 2)
        publish(broker, [Outgoing(topic, b"k%d" % n, b"", []) for n in range(40)])
    broker.set_position("g", RecordPosition("read", 0, 0))
    holder.execute("update records set at_ms = at_ms - 90000000")
    broker.close()
    again = EmbeddedBroker(broker.url)
    publish(again, [Outgoing("unread", b"k0", b"new", [])])
    assert sum(lag.high - lag.low for lag in again.lag("late", ["unread"])) == 1
    assert sum(lag.high - lag.low for lag in again.lag("late", ["read"])) == 40
    again.close()


def test_records_are_kept_for_ever_where_that_is_said(path: Path, holder: sqlite3.Connection) -> None:
    broker = EmbeddedBroker(f"embedded:///{path}?retention_days=0")
    broker.create_topic("t", 1)
    publish(broker, numbered(0, 10))
    holder.execute("update records set at_ms = 0")
    publish(broker, numbered(10, 11))
    assert broker.lag("g", ["t"])[0][3:5] == (0, 11)


def test_a_topic_made_anew_is_another_topic(broker: EmbeddedBroker) -> None:
    publish(broker, numbered(0, 10))
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.read(10)
    reader.ack()
    broker.delete_topic("t")
    until(lambda: reader.poll() == [] and not reader.held)
    assert reader.taken[-1][1] is True
    broker.create_topic("t", 2)
    publish(broker, numbered(10, 20))
    reader.read(20)
    assert min(r.origin.offset for r in reader.records[10:]) == 0
    reader.close()


# Speed of waking up


def test_a_waiting_member_hears_of_records_at_once(broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    """However long it has waited, it sleeps only for moments, and not once more after a record has come."""
    reader = CollectingTestConsumer(broker, "g", "t")
    reader.ready(2)
    reader.subscription._beat_at = math.inf
    pauses_s: list[float] = []

    def sleep(seconds: float) -> None:
        pauses_s.append(seconds)
        if len(pauses_s) == 50:
            publish(broker, numbered(0, 1))

    monkeypatch.setattr("bothends.brokers.embedded.time", SimpleNamespace(**vars(time) | {"sleep": sleep}))
    assert reader.poll(10, HANG_S)
    assert len(pauses_s) == 50
    assert max(pauses_s) < 0.1
    reader.close()


@pytest.mark.parametrize(("query", "left"), [("", 0), ("?retention_days=0", 3)])
def test_a_purge_expires_a_quiet_log_by_the_retention_of_its_publisher(
    broker: EmbeddedBroker, holder: sqlite3.Connection, query: str, left: int
) -> None:
    with closing(EmbeddedBroker(broker.url + query)) as publishing:
        publish(publishing, numbered(0, 3))
    holder.execute("update records set at_ms = at_ms - 20 * 86400000")
    broker.expire(lambda: True)
    assert holder.execute("select count(*) from records").fetchone() == (left,)


@pytest.mark.parametrize("days", [0, 30])
def test_a_longer_retention_holds_before_the_next_event(broker: EmbeddedBroker, holder: sqlite3.Connection, days: int) -> None:
    publish(broker, numbered(0, 3))
    holder.execute("update records set at_ms = at_ms - 20 * 86400000")
    with closing(EmbeddedBroker(f"{broker.url}?retention_days={days}")) as restarted:
        restarted.expire(lambda: True)
    assert holder.execute("select count(*) from records").fetchone() == (3,)
