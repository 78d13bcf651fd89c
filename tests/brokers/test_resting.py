"""On Redis, RabbitMQ and the embedded log an idle member sleeps, here for longer than any test waits, until it is needed."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.embedded import SqliteRecordLog
from bothends.brokers.log.group_membership import GroupMembership
from bothends.brokers.redis import RedisRecordLog
from bothends.errors import Blame, PositionLost, PublishError
from bothends.stores import open_store
from bothends.telemetry import outages
from bothends.testing.conformance.members import CollectingTestConsumer, numbered, publish, values
from tests.brokers.patience import LONG_S, be_patient, returned
from tests.brokers.test_redis import server  # noqa: F401
from tests.waiting import HANG_S, until

# ruff: noqa: F811
REDIS, AMQP = (pytest.param(name, marks=pytest.mark.needs(name)) for name in ("redis", "amqp"))


@pytest.fixture
def broker(request: pytest.FixtureRequest, kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    be_patient(monkeypatch)
    monkeypatch.setattr(SqliteRecordLog, "beat_s", LONG_S)
    monkeypatch.setattr(outages, "_outages", {})
    if kind == "embedded":
        url = f"embedded:///{tmp_path}/events.db"
    else:
        url = request.getfixturevalue("server").url if kind == "redis" else request.getfixturevalue("amqp_url")
    with closing(open_broker(url)) as opened:
        yield opened.grouped(open_store(f"sqlite:///{tmp_path}/shop.db"))  # type: ignore[attr-defined]


@pytest.fixture
def topic(broker: Any, kind: str, topic_prefix: str) -> Iterator[str]:
    broker.create_topic(name := f"{topic_prefix}t", 2)
    yield name
    if kind == "amqp":
        broker.delete_topic(name)


@pytest.fixture
def reader(broker: Any, topic: str) -> Iterator[Any]:
    with closing(CollectingTestConsumer(broker, "g", topic)) as made:
        made.ready(2)
        if isinstance(membership := made.subscription._groups, GroupMembership):  # type: ignore[attr-defined]
            until(lambda: is_confirmed(membership))
        yield made


def is_confirmed(membership: GroupMembership) -> bool:
    """Returns whether two heartbeats leave the answer as it is. Another one would end a rest."""
    answer, beats = membership.answer, {membership.answered_at}
    until(lambda: beats.add(membership.answered_at) or len(beats) > 2)
    return membership.answer is answer


@contextmanager
def resting(reader: Any) -> Iterator[tuple[Future[bool], Callable[[], None]]]:
    """Yields, once the member rests, what that rest will return, and a function by which its caller needs it."""
    needed, asked, ended = threading.Event(), threading.Event(), Future[bool]()

    def is_needed() -> bool:
        if threading.current_thread().name == "bothends-idle-waker":
            asked.set()
        return needed.is_set()

    def run() -> None:
        rested = False
        while not (asked.is_set() or needed.is_set()):
            reader.poll(timeout_s=0.0)
            rested = reader.subscription.rest(LONG_S, is_needed)
        ended.set_result(rested)

    (thread := threading.Thread(target=run, daemon=True)).start()
    try:
        assert asked.wait(HANG_S), "it does not rest"
        yield ended, needed.set
    finally:
        needed.set()
        thread.join(HANG_S)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [REDIS, AMQP, "embedded"])
def test_the_caller_and_a_record_end_a_rest(broker: Any, topic: str, reader: Any) -> None:
    with resting(reader) as (ended, need):
        need()
        assert ended.result(HANG_S)
    with resting(reader) as (ended, _):
        publish(broker, numbered(topic, 0, 1))
        assert ended.result(HANG_S), "a record wakes it"
    assert values(reader.read(1)) == [b"0"]
    assert not outages.lasting({"g"}, 0.0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [REDIS, AMQP, "embedded"])
def test_a_record_between_the_poll_and_the_rest_is_not_slept_over(broker: Any, topic: str, reader: Any) -> None:
    until(lambda: reader.poll() == [] and reader.subscription._caught_up_at is not None)
    publish(broker, numbered(topic, 0, 1))
    assert returned(lambda: reader.subscription.rest(LONG_S, bool))


@pytest.mark.slow
@pytest.mark.parametrize("kind", [REDIS, AMQP])
def test_another_member_ends_a_rest(broker: Any, topic: str, reader: Any) -> None:
    with resting(reader) as (ended, _), closing(CollectingTestConsumer(broker, "g", topic)) as other:
        other.poll()
        assert ended.result(HANG_S)


@pytest.mark.parametrize("kind", [REDIS])
def test_a_server_that_dies_ends_a_rest_and_is_reported(server: Any, broker: Any, topic: str, reader: Any) -> None:
    with resting(reader) as (ended, _):
        server.kill()
        assert not ended.result(HANG_S)
    assert outages.lasting({"g"}, 0.0), "the outage is known"
    server.start()
    publish(broker, numbered(topic, 0, 1))
    assert values(reader.read(1)) == [b"0"]


@pytest.mark.parametrize("kind", ["embedded"])
class TestEmbedded:
    def test_commits_of_others_end_no_rest(self, broker: Any, reader: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        broker.create_topic("other", 1)
        looks, all_ends = list[object](), SqliteRecordLog.all_ends
        monkeypatch.setattr(SqliteRecordLog, "all_ends", lambda log: looks.append(log) or all_ends(log))
        with resting(reader) as (ended, _):
            until(lambda: [publish(broker, numbered("other", 0, 1))] and len(looks) > 3)
            assert not ended.done()

    def test_a_rest_ends_for_the_next_heartbeat(self, broker: Any, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(SqliteRecordLog, "beat_s", 0.05)
        with closing(CollectingTestConsumer(broker, "g", topic)) as reader:
            reader.ready(2)
            returned(lambda: until(lambda: reader.poll() == [] and reader.subscription.rest(LONG_S, bool)))  # type: ignore[attr-defined]

    def test_a_look_that_fails_ends_the_rest(self, reader: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        def fail(log: SqliteRecordLog) -> int:
            raise PublishError("the file is damaged", blame=Blame.BROKER, reason="corrupt")

        with resting(reader) as (ended, _), monkeypatch.context() as patch:
            patch.setattr(SqliteRecordLog, "version", fail)
            assert ended.result(HANG_S)

    def test_a_member_looks_for_itself_if_the_watcher_has_another_file(
        self, broker: Any, topic: str, reader: Any, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """It has, once the log is deleted or the working directory is another. Then it ends each rest at once."""
        waits, wait = list[object](), SqliteRecordLog.wait
        monkeypatch.setattr(SqliteRecordLog, "all_ends", lambda log: {})
        monkeypatch.setattr(SqliteRecordLog, "wait", lambda log, version, _: waits.append(log) or wait(log, version, LONG_S))
        until(lambda: reader.poll(timeout_s=0.0) == [] and reader.subscription._caught_up_at is not None)
        (thread := threading.Thread(target=reader.subscription.rest, args=(LONG_S, bool), daemon=True)).start()
        until(lambda: waits or not thread.is_alive())
        assert thread.is_alive(), "nothing has changed in the member's file"
        publish(broker, numbered(topic, 0, 1))
        until(lambda: not thread.is_alive())


@pytest.mark.parametrize("kind", [REDIS])
class TestRedis:
    @staticmethod
    def rest(reader: Any) -> None:
        """Does what an idle worker does each second."""
        until(lambda: reader.poll(timeout_s=0.0) == [] and reader.subscription.rest(0.001, bool))

    @pytest.fixture(autouse=True)
    def stream(self, broker: Any, topic: str, reader: Any, monkeypatch: pytest.MonkeyPatch) -> str:
        """Has one record that was read. The member's other stream is empty."""
        publish(broker, numbered(topic, 0, 1))
        [record] = reader.read(1)
        reader.ack([record])
        monkeypatch.setattr("bothends.brokers.redis.records._LOOK_ALL_S", LONG_S)
        monkeypatch.setattr("bothends.brokers.redis.records._EXPIRE_EVERY_S", LONG_S)
        reader.subscription._records._expire_at.clear()
        until(lambda: [self.rest(reader)] and len(reader.subscription._records._quiet) == 2)
        return f"{topic}:{record.origin.partition}"

    def test_streams_that_stay_as_they_are_are_not_read(self, reader: Any, monkeypatch: pytest.MonkeyPatch) -> None:
        reads, read = list[object](), RedisRecordLog._range
        monkeypatch.setattr(RedisRecordLog, "_range", lambda *given: reads.append(given) or read(*given))

        def rests_without_a_read() -> bool:
            reads.clear()
            for _ in range(3):
                self.rest(reader)
            return not reads

        until(rests_without_a_read)

    def test_a_stream_that_is_made_anew_is_noticed(self, server: Any, reader: Any, stream: str) -> None:
        with server.client.pipeline() as pipe:
            pipe.delete(stream).xgroup_create(stream, "theirs", mkstream=True).execute()
        with pytest.raises(PositionLost):
            until(lambda: self.rest(reader))

    def test_an_entry_that_an_empty_stream_has_lost_is_noticed(self, server: Any, reader: Any, topic: str, stream: str) -> None:
        [empty] = {f"{topic}:0", f"{topic}:1"} - {stream}
        server.client.xadd(empty, {"body": "theirs"}, maxlen=0, approximate=False)
        with pytest.raises(PositionLost):
            until(lambda: self.rest(reader))

    def test_old_records_still_expire(self, reader: Any) -> None:
        expire_at = reader.subscription._records._expire_at
        expire_at.update(dict.fromkeys(expire_at, 0.0))
        until(lambda: [self.rest(reader)] and all(expire_at.values()))
