"""Tests of a broker's consumer groups. Part of ``BrokerConformance``, see ``brokers.py``."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from bothends.brokers.contract import Broker, DatabaseId, Lag, Partition, StartAt
from bothends.errors import ConfigError, PositionLost
from bothends.message import RecordPosition
from bothends.testing.conformance.members import (
    CollectingTestConsumer,
    LogBrokerConformanceBase,
    MakeTopic,
    log_of,
    numbered,
    publish,
    until,
    values,
)


class ConsumerGroupConformance(LogBrokerConformanceBase):
    """Tests a broker's consumer groups: sharing partitions, committed positions, pausing, and where a new group starts."""

    # Groups

    def test_two_groups_each_get_everything(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: consumers take events from one another."""
        topic = make_topic(3)
        publish(broker, numbered(topic, 0, 60))
        for name in (group + "-a", group + "-b"):
            reader = CollectingTestConsumer(broker, name, topic)
            assert sorted(int(value or b"") for value in values(reader.read(60))) == list(range(60))
            reader.quiet(0.2)
            reader.close()

    def test_two_members_share(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a second worker gets nothing, or the same messages as the first."""
        topic = make_topic(4)
        first = CollectingTestConsumer(broker, group, topic)
        second = CollectingTestConsumer(broker, group, topic)
        until(lambda: [first.poll(), second.poll()] and len(first.held) == len(second.held) == 2, "two partitions each")
        assert not first.held & second.held
        publish(broker, numbered(topic, 0, 200, keys=40))
        until(lambda: [first.poll(), second.poll()] and len(first.records) + len(second.records) >= 200, "all arrive")
        assert sorted(int(r.value or b"") for r in first.records + second.records) == list(range(200))
        assert first.records
        assert second.records
        first.ack()
        first.close()
        until(lambda: second.poll() is not None and len(second.held) == 4, "the rest takes over")
        second.quiet(0.3)
        second.close()

    def test_a_partition_is_given_up_before_another_member_has_it(
        self, broker: Broker, make_topic: MakeTopic, group: str
    ) -> None:
        """Fails: a worker that joins makes others lose finished work, or a late acknowledgement moves the new owner's position.

        Finished messages must be committed, unfinished ones must be redelivered, and each member must be notified.
        """
        topic = make_topic(2)
        publish(broker, numbered(topic, 0, 40, keys=20))
        first = CollectingTestConsumer(broker, group, topic)
        first.read(40)
        done = [record for record in first.records if record.origin.offset < 5]
        first.on_revoked = lambda partitions: first.ack(done)  # work that finishes while the partition is given up
        second = CollectingTestConsumer(broker, group, topic)
        until(lambda: [first.poll(), second.poll()] and len(first.held) == len(second.held) == 1, "one partition each")
        assert first.taken[-1] == (list(second.held), False)
        moved = next(iter(second.held))
        first.ack()  # too late for the partition that has moved
        expected = [r.value for r in first.records if r.origin[:2] == moved and r.origin.offset >= 5]
        until(lambda: [first.poll(), second.poll()] and len(second.records) >= len(expected), "the unfinished come again")
        assert values(second.records) == expected
        second.close()
        first.close()
        positions = {lag.partition: lag.position for lag in broker.lag(group, [topic])}
        assert positions[moved.number] == 5, "the late acknowledgement did not move the new owner's position"

    def test_positions_only_move_over_unbroken_runs(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: after a crash, an unhandled message is skipped because a later one was handled. An unsettled message must
        come again, even if later ones were settled."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(10)
        reader.ack(reader.records[1:])
        reader.close()
        assert [lag.position for lag in broker.lag(group, [topic])] == [0]
        again = CollectingTestConsumer(broker, group, topic)
        assert values(again.read(10)) == [b"%d" % n for n in range(10)]
        again.ack(again.records[:4] + again.records[6:8])
        again.close()
        assert broker.lag(group, [topic]) == [Lag(topic, 0, 4, 0, 10)]
        last = CollectingTestConsumer(broker, group, topic)
        assert values(last.read(6)) == [b"%d" % n for n in range(4, 10)]
        last.ack()
        last.close()
        assert [lag.position for lag in broker.lag(group, [topic])] == [10]

    def test_positions_are_stored_within_a_second(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: after a crash many more messages than necessary come again. The member must store its position while it
        polls. How soon is not measured, since that depends on the machine."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(10)
        reader.ack(reader.records[:7])
        until(lambda: reader.poll() == [] and broker.lag(group, [topic])[0].position == 7, "the position is stored")
        reader.close()

    def test_strangers_are_not_settled(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a late acknowledgement skips messages of another worker."""
        topic = make_topic(2)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(10)
        strangers = [(topic, 0, 999), (topic, 1, 10**12), ("other", 0, 0), (topic, 7, 0)]
        reader.subscription.ack([RecordPosition(*stranger) for stranger in strangers])
        reader.close()
        assert {lag.position for lag in broker.lag(group, [topic])} == {0}

    def test_pause_and_resume(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a slow handler fills the worker's memory, or messages are lost in a pause."""
        topic = make_topic(2)
        reader = CollectingTestConsumer(broker, group, topic)
        reader.ready(2)
        held = sorted(reader.held)
        reader.subscription.pause(held[:1])
        publish(broker, numbered(topic, 0, 100, keys=20))
        other = [r for r in log_of(broker, topic) if r.origin.partition == held[1].number]
        assert [r.origin for r in reader.read(len(other))] == [r.origin for r in other]
        reader.quiet(0.3)
        reader.subscription.resume(held[:1])
        reader.read(100)
        assert [r.origin.offset for r in reader.records[len(other) :]] == list(range(100 - len(other)))
        reader.close()

    def test_a_long_pause_keeps_the_partition(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: the messages of a slow handler are given to another worker, and run twice at the same time. While a member
        polls, no other member may get its records."""
        topic = make_topic(1)
        first = CollectingTestConsumer(broker, group, topic)
        second = CollectingTestConsumer(broker, group, topic)
        until(lambda: [first.poll(), second.poll()] and len(first.held) + len(second.held) == 1, "one of them has it")
        publish(broker, numbered(topic, 0, 2000))
        until(lambda: first.poll(10) or second.poll(10), "the first records")
        slow, idle = (first, second) if first.records else (second, first)
        slow.subscription.pause(sorted(slow.held))
        for _ in range(10):
            slow.quiet(0.1)
            idle.quiet(0.1)
        assert slow.taken == []
        slow.subscription.resume(sorted(slow.held))
        slow.read(2000)
        assert [r.origin.offset for r in slow.records] == list(range(2000))
        assert idle.records == []
        idle.close()
        slow.close()

    def test_rewind_delivers_again(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a message that the worker postponed is never redelivered."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 20))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(20)
        reader.ack(reader.records[:5])
        reader.subscription.rewind(reader.records[8].origin)
        reader.read(32)
        assert values(reader.records[20:]) == [b"%d" % n for n in range(8, 20)]
        reader.ack(reader.records[20:])
        reader.subscription.ack([RecordPosition(topic, 0, offset) for offset in (5, 6)])
        reader.close()
        assert [lag.position for lag in broker.lag(group, [topic])] == [7]

    def test_polls_are_bounded(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: the worker's memory is filled by one poll."""
        topic = make_topic(2)
        publish(broker, numbered(topic, 0, 100, keys=20))
        reader = CollectingTestConsumer(broker, group, topic)

        def all_arrived() -> bool:
            assert len(reader.poll(7)) <= 7
            return len(reader.records) >= 100

        until(all_arrived, "all arrive")
        assert len({r.origin for r in reader.records}) == 100
        reader.close()

    def test_several_topics(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a consumer of several topics gets the events of one."""
        topics = [make_topic(2), make_topic(1)]
        publish(broker, [record for topic in topics for record in numbered(topic, 0, 10)])
        reader = CollectingTestConsumer(broker, group, *topics)
        reader.read(20)
        assert {r.origin.topic for r in reader.records} == set(topics)
        reader.ack()
        reader.close()
        assert sum(lag.position for lag in broker.lag(group, topics)) == 20

    def test_a_member_that_comes_back_goes_on(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: events are skipped or repeated after each restart of a worker."""
        topic = make_topic(2)
        publish(broker, numbered(topic, 0, 20))
        reader = CollectingTestConsumer(broker, group, topic, member="host-1")
        reader.read(20)
        reader.ack()
        reader.close()
        assert reader.taken[-1][1] is False
        publish(broker, numbered(topic, 20, 30))
        again = CollectingTestConsumer(broker, group, topic, member="host-1")
        assert sorted(int(value or b"") for value in values(again.read(10))) == list(range(20, 30))
        again.close()

    # Where a group begins

    def test_latest_begins_behind_what_is_there(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a consumer with ``start="latest"`` gets old events, or misses new ones after a restart."""
        topic = make_topic(2)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic, start=StartAt("latest"))
        reader.ready(2)
        assert [lag.position for lag in broker.lag(group, [topic])] == [lag.high for lag in broker.lag(group, [topic])]
        reader.close()
        publish(broker, numbered(topic, 10, 15))
        again = CollectingTestConsumer(broker, group, topic, start=StartAt("latest"))
        assert sorted(int(value or b"") for value in values(again.read(5))) == list(range(10, 15))
        again.quiet(0.2)
        again.close()

    def test_a_date_begins_with_the_first_record_since(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a consumer that starts at a date skips events, or gets older ones."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 5))
        stamp = datetime.fromtimestamp((log_of(broker, topic)[-1].timestamp_ms + 1) / 1000, UTC)
        until(lambda: datetime.now(UTC) > stamp + timedelta(milliseconds=2), "the clock has moved on")
        publish(broker, numbered(topic, 5, 8))
        day = timedelta(days=1)
        for since, expected in ((stamp, [5, 6, 7]), (stamp - day, list(range(8))), (stamp + day, [])):
            reader = CollectingTestConsumer(broker, f"{group}-{len(expected)}", topic, start=StartAt(since))
            reader.ready(1)
            assert [int(value or b"") for value in values(reader.read(len(expected)))] == expected
            reader.quiet(0.1)
            reader.close()

    def test_set_position_moves_a_group(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: ``consumers reset`` does nothing."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        broker.set_position(group, RecordPosition(topic, 0, 6))
        assert broker.lag(group, [topic]) == [Lag(topic, 0, 6, 0, 10)]
        reader = CollectingTestConsumer(broker, group, topic)
        assert values(reader.read(4)) == [b"6", b"7", b"8", b"9"]
        reader.ack()
        reader.close()
        broker.set_position(group, RecordPosition(topic, 0, 3))
        again = CollectingTestConsumer(broker, group, topic)
        assert len(again.read(7)) == 7
        again.close()

    def test_starts_are_where_a_new_group_begins(self, broker: Broker, make_topic: MakeTopic) -> None:
        """Fails: the dry run of ``consumers reset`` is wrong."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 5))
        stamp = datetime.fromtimestamp((log_of(broker, topic)[-1].timestamp_ms + 1) / 1000, UTC)
        until(lambda: datetime.now(UTC) > stamp + timedelta(milliseconds=2), "the clock has moved on")
        publish(broker, numbered(topic, 5, 8))
        day = timedelta(days=1)
        for at, offset in (("earliest", 0), ("latest", 8), (stamp, 5), (stamp - day, 0), (stamp + day, 8)):
            assert broker.starts([topic], StartAt(at)) == {Partition(topic, 0): offset}  # type: ignore[arg-type]

    def test_a_group_that_is_forgotten_begins_anew(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a consumer that was removed and created again resumes from its old position."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(10)
        reader.ack()
        reader.close()
        broker.forget(group)
        broker.forget(group)
        assert broker.lag(group, [topic]) == [Lag(topic, 0, -1, 0, 10)]
        again = CollectingTestConsumer(broker, group, topic, start=StartAt("latest"))
        again.ready(1)
        assert broker.lag(group, [topic]) == [Lag(topic, 0, 10, 0, 10)]
        again.close()

    def test_a_group_belongs_to_one_database(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: staging and production share a consumer group, and each handles half of the events."""
        topic = make_topic(1)
        mine = DatabaseId("1", "db://mine")
        other = DatabaseId("2", "db://other")
        broker.claim(group, mine)
        reader = CollectingTestConsumer(broker, group, topic, database=mine)
        reader.ready(1)
        reader.close()
        broker.claim(group, mine)
        with pytest.raises(ConfigError, match=r"db://mine.*db://other"):
            broker.claim(group, other)
        broker.claim(group, other, adopt=True)
        stranger = CollectingTestConsumer(broker, group, topic, database=mine)
        with pytest.raises(ConfigError, match=r"db://other.*db://mine"):
            until(lambda: stranger.poll() is None, "the member is refused")
        stranger.close()
        broker.forget(group)
        broker.claim(group, mine)

    def test_a_group_without_positions_says_so(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: ``status`` shows a lag for a consumer that never ran."""
        topic = make_topic(2)
        assert broker.lag(group, [topic]) == [Lag(topic, 0, -1, 0, 0), Lag(topic, 1, -1, 0, 0)]
        assert broker.lag(group, ["conformance-no-such-topic"]) == []

    def test_a_lost_position_is_reported_with_its_range(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: events that the broker removed before they were read are skipped without any report."""
        if not broker.features.trim:
            return
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(10)
        reader.ack(reader.records[:2])
        reader.close()
        self.trim(broker, topic, 6)
        again = CollectingTestConsumer(broker, group, topic)
        errors: list[PositionLost] = []

        def lost() -> bool:
            try:
                again.poll()
            except PositionLost as error:
                errors.append(error)
            return bool(errors)

        until(lost, "the loss is reported")
        error = errors[0]
        assert (error.topic, error.partition, error.position, error.low, error.high) == (topic, 0, 2, 6, 10)
        assert "2 to 5" in str(error)
        assert again.records == [], "nothing goes on in silence"
        again.subscription.rewind(RecordPosition(topic, 0, 6))
        assert values(again.read(4)) == [b"6", b"7", b"8", b"9"]
        again.close()

    def test_a_position_beyond_the_end_is_reported(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: after a topic was restored from a backup, its new events are skipped."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 3))
        broker.set_position(group, RecordPosition(topic, 0, 1000))
        reader = CollectingTestConsumer(broker, group, topic)
        with pytest.raises(PositionLost, match=r"beyond the end of the partition \(3\)"):
            until(lambda: reader.poll() != [], "the loss is reported")
        assert reader.records == []
        reader.close()

    def test_a_topic_made_anew_is_read_from_its_start_by_a_running_member(
        self, broker: Broker, make_topic: MakeTopic, group: str
    ) -> None:
        """Fails: a running worker skips the first events of a topic that was deleted and recreated. The new topic has more
        records than the old one had, so only the topic id distinguishes them."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic, start=StartAt("latest"))
        reader.ready(1)
        publish(broker, numbered(topic, 10, 20))
        old = reader.read(10)[0]
        reader.ack(reader.records[:5])
        before = broker.topic_ids([topic])
        assert reader.subscription.topic_ids() == before == {topic: old.log}
        broker.delete_topic(topic)
        assert broker.topic_ids([topic]) == {}
        broker.create_topic(topic, 1)
        publish(broker, numbered(topic, 100, 160))
        reader.read(70)
        assert values(reader.records[10:]) == [b"%d" % n for n in range(100, 160)]
        assert (reader.taken[0], reader.held) == (([Partition(topic, 0)], True), {Partition(topic, 0)})
        assert reader.subscription.topic_ids() == broker.topic_ids([topic]) == {topic: reader.records[-1].log}
        assert reader.records[-1].log != old.log
        reader.ack(reader.records[10:40])
        reader.close()
        assert broker.lag(group, [topic]) == [Lag(topic, 0, 30, 0, 60)]

    def test_a_topic_made_anew_is_read_from_its_start_after_a_restart(
        self, broker: Broker, make_topic: MakeTopic, group: str
    ) -> None:
        """Fails: the first events of a topic that was deleted and recreated are skipped."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic)
        reader.read(10)
        reader.ack()
        reader.close()
        broker.delete_topic(topic)
        broker.create_topic(topic, 1)
        publish(broker, numbered(topic, 100, 130))
        again = CollectingTestConsumer(broker, group, topic, start=StartAt("latest", known=frozenset([topic])))
        assert values(again.read(30)) == [b"%d" % n for n in range(100, 130)]
        again.close()

    def test_at_most_once_never_delivers_again(self, broker: Broker, make_topic: MakeTopic, group: str) -> None:
        """Fails: a consumer that asked for at most once handles messages twice."""
        topic = make_topic(1)
        publish(broker, numbered(topic, 0, 10))
        reader = CollectingTestConsumer(broker, group, topic, at_most_once=True)
        until(lambda: reader.poll(4), "the first records")
        seen = len(reader.records)
        assert broker.lag(group, [topic])[0].position == seen, "stored before they are handed out"
        reader.close()
        again = CollectingTestConsumer(broker, group, topic, at_most_once=True)
        assert [int(value or b"") for value in values(again.read(10 - seen))] == list(range(seen, 10))
        again.close()
