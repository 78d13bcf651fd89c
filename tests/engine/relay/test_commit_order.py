"""Writers that add their event first and update the key's row afterwards: each key is published in commit order."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import count
from threading import Event

import pytest

from bothends.base.config.settings import Source
from bothends.stores.steps import Sql
from tests.engine.relay.conftest import Rig
from tests.engine.relay.test_log import end_sender, free_slot, polled, reading, source
from tests.waiting import HANG_S

pytestmark = pytest.mark.needs("postgresql")

WRITERS, KEYS = 6, (b"a", b"b")


class Writers:
    """Each transaction adds two events of one key. The version of the key's row tells the order of the commits."""

    def __init__(self, rig: Rig) -> None:
        self.rig = rig
        self.stopping = Event()
        self.committed: list[tuple[bytes, int, list[bytes]]] = []

    def write(self, writer: int) -> None:
        update = "update versions set version = version + 1 where key = :key returning version"
        with closing(self.rig.store.connect(name="writer")) as connection:
            for number in count():
                if self.stopping.is_set():
                    return
                key = KEYS[number % len(KEYS)]
                bodies = [b"%d.%d.%d" % (writer, number, part) for part in range(2)]
                connection.begin()
                for body in bodies:
                    connection.execute(self.rig.insert("t", key, body))
                [(version,)] = connection.execute(Sql(update, {"key": key})).rows
                connection.commit()
                self.committed.append((key, version, bodies))

    def await_more(self) -> None:
        before = len(self.committed)
        self.rig.until(lambda: len(self.committed) > before + 100)

    def expected(self, key: bytes) -> list[bytes]:
        return [body for own, _, bodies in sorted(self.committed) if own == key for body in bodies]

    def check(self, *, may_repeat: bool = False) -> None:
        self.rig.until(self.rig.drained)
        for key in KEYS:
            published = self.rig.bodies("t", key)
            assert (list(dict.fromkeys(published)) if may_repeat else published) == self.expected(key)
        [(numbers, rows)] = self.rig.sql("select max(seq) - min(seq) + 1, count(*) from bothends.outbox")
        assert numbers > rows, "no event was moved"


@contextmanager
def writing(rig: Rig) -> Iterator[Writers]:
    rig.broker.create_topic("t", 2)
    rig.connection.driver.execute("drop table if exists versions; create table versions (key bytea, version int)")
    rig.connection.driver.execute("insert into versions select unnest(%s::bytea[]), 0", [list(KEYS)])
    writers = Writers(rig)
    with ThreadPoolExecutor(WRITERS) as pool:
        running = [pool.submit(writers.write, writer) for writer in range(WRITERS)]
        try:
            yield writers
        finally:
            writers.stopping.set()
            for one in running:
                one.result(HANG_S)


@pytest.mark.parametrize("mode", ["poll", pytest.param("wal", marks=pytest.mark.slow)])
def test_six_writers_are_published_once_and_in_commit_order(pg_log: Rig, mode: Source) -> None:
    running = pg_log.start(source=mode)
    pg_log.until(lambda: mode == "poll" or source(running) == "wal")
    with writing(pg_log) as writers:
        writers.await_more()
    writers.check()


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["poll", "wal"])
def test_a_backlog_is_published_once_and_in_commit_order(pg_log: Rig, mode: Source) -> None:
    if mode == "wal":
        reading(pg_log).stop()
        free_slot(pg_log)
    with writing(pg_log) as writers:
        writers.await_more()
    pg_log.start(source=mode, batch_max=7)
    writers.check()


@pytest.mark.slow
def test_relays_that_share_the_lanes_keep_the_commit_order(pg: Rig) -> None:
    with writing(pg) as writers:
        for name in ("first", "second", "third"):
            pg.start(name=name, batch_max=7)
            writers.await_more()
    writers.check(may_repeat=True)


@pytest.mark.slow
def test_the_commit_order_outlasts_each_switch_of_the_source(pg_log: Rig) -> None:
    with writing(pg_log) as writers:
        for mode in ("poll", "wal", "poll", "wal", "auto"):
            running = pg_log.start(source=mode, batch_max=25)
            writers.await_more()
            if mode != "poll":
                pg_log.until(lambda running=running: source(running) == "wal")
                writers.await_more()
                end_sender(pg_log)
                writers.await_more()
            running.stop()
    pg_log.start(source="poll")
    writers.check(may_repeat=True)


@pytest.mark.slow
def test_the_log_is_not_read_from_a_cursor_between_the_first_numbers_of_two_moved_events(pg_log: Rig) -> None:
    """The cursor covers the first insert of ``first``, which polling has never seen, and not that of ``second``."""
    pg_log.broker.create_topic("t", 1)
    reading(pg_log).stop()
    free_slot(pg_log)
    with closing(pg_log.store.connect()) as slow:
        slow.begin()
        slow.execute(pg_log.insert("t", b"k", b"first"))
        pg_log.add("t", b"other", b"polled")
        slow.execute(pg_log.insert("t", b"k", b"second"))
        pg_log.add("t", b"k", b"quick")
        slow.commit()
    pg_log.sql(
        "insert into bothends.relay_progress (relay, lanes, hwm, snapshot) "
        "select 0, -1, seq, pg_current_snapshot() from bothends.outbox where body = 'polled' returning hwm"
    )
    running = pg_log.start()
    pg_log.until(pg_log.drained)
    assert list(dict.fromkeys(pg_log.bodies("t"))) == [b"quick", b"first", b"second"]
    assert polled(running, "within a transaction")
    pg_log.until(lambda: source(running) == "wal")


@pytest.mark.slow
def test_a_moved_event_from_the_log_is_held_under_its_last_number(pg_log: Rig) -> None:
    """Under its first number it would be released too early, and polling would hold it a second time."""
    reading(pg_log).stop()
    free_slot(pg_log)
    with closing(pg_log.store.connect()) as slow:
        slow.begin()
        slow.execute(pg_log.insert("t", b"k", b"slow"))
        pg_log.add("t", b"k", b"quick")
        slow.commit()
    reading(pg_log)
    pg_log.until(lambda: len(pg_log.held()) == 2)  # the topic is missing
    numbers = "select seq, body from bothends.{} order by seq"
    assert pg_log.sql(numbers.format("held")) == pg_log.sql(numbers.format("outbox"))
    pg_log.broker.create_topic("t", 1)
    pg_log.until(pg_log.drained)
    assert pg_log.bodies("t") == [b"quick", b"slow"]
