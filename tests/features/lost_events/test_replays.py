"""``consumers reset --again``: a replayable consumer handles its events again, as in a first run."""

from contextlib import closing
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from bothends import Permanent, Retry, event
from bothends.admin import replays
from bothends.admin.console import AdminDatabase
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.brokers.log.broker import LogBroker
from bothends.core.retention import TopicRetention
from tests.features.lost_events.conftest import on_both_stores
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

IDS = ["a1", "a2", "b1", "b2", "c1", "d1"]


class Killed(BaseException):
    """Ends a command between two of its steps."""


def again(ends, *options, to="earliest", status=0):
    return ends("consumers", "reset", "count", "--to", to, "--again", "--yes", *options, status=status)


def preview(ends, to="earliest"):
    return ends.json("consumers", "reset", "count", "--to", to, "--again", "--dry-run")


def lags(ends):
    with closing(open_broker(ends.broker)) as broker:
        return broker.grouped(ends.stores[1]).lag(ends.name, [ends.topic])


def caught_up(ends):
    until(lambda: not any(lag.unread for lag in lags(ends)), said=lambda: lags(ends))


def first_run(ends, *ids, **options):
    """Handles the events, and leaves only the relay running."""
    ends.consume(replayable=True, **options)
    ends.start()
    ends.add(*ids)
    stop_when_handled(ends)


def stop_when_handled(ends):
    ends.published()
    caught_up(ends)
    ends.stop("stock")


def replayed(ends):
    """Empties the read model, and returns it after the workers have caught up."""
    ends.sql("delete from effects")
    ends.start("stock")
    caught_up(ends)
    return by_key(ends.effects())


def by_key(ids):
    return sorted(ids, key=lambda id: id[0])


def state(ends):
    tables = ("select id, state from {s}.inbox order by id", "select paused from {s}.consumers", "select verb from {s}.audit")
    return [ends.sql(query) for query in tables], lags(ends)


def refused(ends, *options, to="earliest"):
    """Returns the error of a replay, which must have changed nothing."""
    before = state(ends)
    again(ends, *options, to=to, status=2)
    said = ends.err
    assert state(ends) == before
    return said


def records(ends):
    with closing(open_broker(ends.broker)) as broker:
        found = [broker.read(ends.topic, partition=one.partition, offset=one.low, max_records=100) for one in lags(ends)]
    return [record for partition in found for record in partition]


def time_of(ends, id):
    at_ms = next(record.timestamp_ms for record in records(ends) if dict(record.headers)["ce_id"] == id.encode())
    return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat()


def publish(ends, record):
    with closing(open_broker(ends.broker)) as broker:
        publisher = broker.publisher("test")
        publisher.send(0, [Outgoing(ends.topic, record.key, record.value, list(record.headers))])
        assert [report.failures for report in publisher.close(HANG_S)] == [{}]


def add_later(ends, *ids):
    ends.start("stock")
    ends.add(*ids)
    stop_when_handled(ends)


@on_both_stores
def test_every_event_is_handled_again_once(ends):
    first_run(ends, *IDS)
    ends.add("a9", type="Noted")
    ends.published()
    publish(ends, records(ends)[0])
    before = state(ends)
    counts = preview(ends)
    assert (counts["again"], counts["dropped"], counts["ignored"], state(ends)) == (6, 1, 1, before)
    assert "6 events will be handled" in again(ends)
    assert replayed(ends) == IDS
    ends.compared()
    assert ends.findings() == {}


class TestOtherBrokers:
    @pytest.fixture(
        params=[
            "embedded",
            pytest.param("redis", marks=pytest.mark.needs("redis")),
            pytest.param("amqp", marks=pytest.mark.needs("amqp")),
        ]
    )
    def broker_url(self, request, tmp_path):
        is_file = request.param == "embedded"
        return f"embedded:///{tmp_path}/events.db" if is_file else request.getfixturevalue(f"{request.param}_url")

    def test_every_log_is_replayed(self, ends):
        first_run(ends, *IDS)
        again(ends)
        assert replayed(ends) == IDS
        ends.stop()
        for topic in (ends.topic, f"{ends.topic}.bothends-manifests"):
            ends.lose_topic(topic)


def test_a_replay_from_a_time_leaves_older_events_and_their_conflicts_alone(ends):
    first_run(ends, "a1")
    add_later(ends, "a2", "b1")
    original = next(record for record in records(ends) if dict(record.headers)["ce_id"] == b"a1")
    publish(ends, Outgoing(ends.topic, original.key, b'{"key": "a", "name": "other"}', original.headers))
    again(ends, to=time_of(ends, "a2"))
    assert replayed(ends) == ["a2", "b1"]
    assert ends.dead() == [("a1", "conflict")]


def test_a_resent_event_is_replayed_too(ends):
    ends.consume(replayable=True)
    ends.start()
    ends.add("a1", "b1", lost={"a1"})
    ends.compared()
    ends.repair()
    ends.whole()
    stop_when_handled(ends)
    again(ends)
    assert (replayed(ends), ends.dead()) == (["a1", "b1"], [])


def test_a_copy_for_another_consumer_does_not_remove_the_inbox_row(ends):
    first_run(ends, "a1")
    add_later(ends, "b1")
    ends.resend("--for", "other.consumer")
    ends.published()
    again(ends, to=time_of(ends, "b1"))
    assert ends.sql("select id from {s}.inbox") == [("a1",)]


@on_both_stores
def test_dead_and_discarded_events_stay_skipped_and_edited_ones_are_listed(ends, tmp_path):
    def fail(order):
        if order.name in ("a1", "b1", "c1"):
            raise Permanent("wrong")

    first_run(ends, *IDS, before=fail)
    letters = {id: str(number) for id, number in ends.sql("select message_id, id from {s}.dead_letters")}
    (tmp_path / "body.json").write_text('{"key": "c", "name": "corrected"}')
    ends("dead", "discard", letters["b1"], "--consumer", ends.name, "--yes")
    ends("dead", "edit", letters["c1"], "--consumer", ends.name, "--body", "body.json", "--redrive", "--yes")
    ends.start("stock")
    until(lambda: "c1" in ends.effects())
    ends.stop("stock")
    counts = preview(ends)
    assert (counts["again"], counts["dropped"], [one["id"] for one in counts["edited"]]) == (4, 2, ["c1"])
    assert f"only after dead letter {letters['c1']} was edited" in ends.err
    again(ends)
    assert replayed(ends) == ["a2", "b2", "d1"]
    assert ends.dead() == [("a1", "permanent"), ("c1", "permanent")]


@on_both_stores
def test_versions_are_cleared_and_only_a_whole_replay_is_allowed(ends, monkeypatch):
    monkeypatch.setattr(replays, "_VERSIONS_AT_ONCE", 1)
    fields = make_dataclass("Versioned", [("key", str), ("number", int)])
    versioned = event("order.versioned", key="key", sequence="number", topic=ends.topic)(fields)
    ends.app.Placed = lambda key, id: versioned(key, int(id[1]))
    first_run(ends, *IDS, types=[versioned])
    assert "use --to earliest" in refused(ends, to=time_of(ends, "a1"))
    again(ends)
    assert "keys advance" in ends.err
    assert replayed(ends) == IDS


def test_what_is_not_a_whole_replay_of_a_replayable_consumer_is_refused(ends):
    first_run(ends, "a1")
    assert "use --to earliest, or a time" in refused(ends, to="latest")
    assert "use --to earliest, or a time" in refused(ends, to="0")
    assert "remove --topic" in refused(ends, "--topic", ends.topic)
    assert "remove --topic" in refused(ends, "--partition", "0")
    ends.add("a2")
    ends.published()
    assert "would skip the events before then" in refused(ends, to="2999-01-01T00:00:00Z")
    ends.consume(replayable=True, topic=[ends.topic, "absent"])
    assert "not every partition of absent" in refused(ends)
    ends.consume()
    assert "not declared with replayable=True" in refused(ends)


@pytest.mark.parametrize("broker", ["memqueue"])
def test_a_queue_broker_is_refused(ends):
    ends.consume(replayable=True)
    ends.start("stock")
    again(ends, status=2)
    assert "this broker has queues" in ends.err


def test_running_workers_are_refused(ends, monkeypatch):
    first_run(ends, "a1")
    ends.start("stock")
    ends.add("a2")
    until(lambda: "a2" in ends.effects())
    caught_up(ends)
    give_up_at_once(monkeypatch)
    assert "stop its workers" in refused(ends)


def give_up_at_once(monkeypatch):
    """Keeps a command from waiting until the leases of live workers would have ended."""
    plain = LogBroker._when_empty

    def at_once(*arguments):
        with monkeypatch.context() as patch:
            patch.setattr("bothends.brokers.log.broker.LEASE_S", -1.0)
            plain(*arguments)

    monkeypatch.setattr(LogBroker, "_when_empty", at_once)


@pytest.mark.parametrize("error", [Permanent, TimeoutError])
def test_parked_messages_and_held_keys_are_refused(ends, error):
    def fail(order):
        if order.name == "a2":
            raise error("wrong")

    first_run(ends, "a1", "a2", before=fail, retry=Retry(first_s=3600, cap_s=3600, then="hold"))
    assert "parked messages or held keys" in refused(ends)


def test_a_start_that_retention_has_removed_is_refused(ends, monkeypatch):
    first_run(ends, "a1")
    removed = time_of(ends, "a1")
    add_later(ends, "a2")
    add_later(ends, "a3")
    with closing(open_broker(ends.broker)) as broker:
        broker.trim(ends.topic, partition=records(ends)[0].origin.partition, before=1)
    assert "the broker has removed" in refused(ends)
    assert "the broker has removed" in refused(ends, to=removed)
    assert preview(ends, time_of(ends, "a3"))["again"] == 1
    # Nothing older is left in the partition, but no record of that time can have expired.
    monkeypatch.setattr(LogBroker, "window", lambda _, topic: TopicRetention(topic, 86_400.0))
    counts = preview(ends, time_of(ends, "a2"))
    assert (counts["again"], counts["gone"]) == (2, 0)
    assert "if a size limit or a person removed them" in ends.err
    assert "the broker has removed" in refused(ends, to="2001-01-01T00:00:00Z")
    minute_before = (datetime.fromisoformat(removed) - timedelta(minutes=1)).isoformat()
    assert "The broker no longer has 1 event" in again(ends, "--dry-run", to=minute_before)


@on_both_stores
def test_events_of_a_topic_that_was_recreated_are_missed(ends):
    first_run(ends, "a1", "b1")
    ends.stop()
    ends.lose_topic(ends.topic)
    ends("topics", "create")
    ends.start("shop")
    add_later(ends, "a2")
    assert "no longer has 2 events" in refused(ends)
    counts = preview(ends, "2001-01-01T00:00:00Z")
    assert (counts["again"], counts["gone"]) == (1, 2)


def test_events_that_compaction_has_removed_are_missed(ends, monkeypatch):
    monkeypatch.setattr("bothends.engine.repairs.topic_records._PAGE", 2)
    first_run(ends, *IDS)
    plain = LogBroker.read

    def compacted(broker, topic, *, partition, offset, max_records):
        found = plain(broker, topic, partition=partition, offset=offset, max_records=100)
        return [record for record in found if dict(record.headers).get("ce_id") != b"b1"][:max_records]

    monkeypatch.setattr(LogBroker, "read", compacted)
    said = refused(ends)
    assert "no longer has 1 event" in said
    assert "'b1'" in said


def test_an_older_event_that_was_handled_after_the_start_is_not_missed(ends):
    first_run(ends, "a1")
    add_later(ends, "a2")
    again(ends)
    replayed(ends)
    counts = preview(ends, time_of(ends, "a2"))
    assert (counts["again"], counts["gone"]) == (1, 0)


def test_the_preview_says_what_the_inbox_cannot_prove(ends, monkeypatch):
    first_run(ends, "a1", "a2")
    assert "cannot tell" not in " ".join(preview(ends)["warnings"])
    with monkeypatch.context() as patch:
        patch.setattr("bothends.admin.resets.LOOKED_AT_MAX", 1)
        assert "only the oldest" in " ".join(preview(ends)["warnings"])
    ends.sql("update {s}.consumers set purged_until = 1")
    assert "have been purged" in " ".join(preview(ends)["warnings"])
    ends.consume(replayable=True, inbox=False)
    assert "has no inbox" in " ".join(preview(ends)["warnings"])


@pytest.mark.parametrize("copy", ["resent", "published twice", "in other partitions"])
def test_a_later_copy_of_an_event_from_before_the_start_stays_a_duplicate(ends, monkeypatch, copy):
    first_run(ends, "a1")
    add_later(ends, "b1")
    start = time_of(ends, "b1")
    if copy == "resent":
        monkeypatch.setattr(replays, "_BEFORE_START", 0)
        ends.resend()
    else:
        original = next(record for record in records(ends) if dict(record.headers)["ce_id"] == b"a1")
        # A copy of an event without a key can go to any partition.
        for key in [original.key] if copy == "published twice" else [b"b", b"c", b"d"]:
            publish(ends, replace(original, key=key))
    add_later(ends, "c1")
    again(ends, to=start)
    assert (replayed(ends), ends.dead()) == (["b1", "c1"], [])


def test_a_replay_leaves_out_an_erased_key(ends):
    first_run(ends, "a1", "b1")
    ends("erase", "--key", "a", "--yes")
    again(ends, "--dry-run")
    assert "counted twice" in ends.err
    again(ends)
    assert replayed(ends) == ["b1"]


def test_an_operators_pause_outlasts_a_replay(ends, monkeypatch):
    first_run(ends, "a1")
    ends("consumers", "pause", "count", "--yes")
    assert interrupt(ends, monkeypatch, 3)
    again(ends)
    assert ends.json("consumers", "resume", "count", "--yes")["changed"]


# Interruptions


def before_step(patch, number, action):
    """Calls ``action`` before the command's change with this number, at the database or at the broker."""
    steps = iter(range(1_000))

    def counting(plain):
        def step(*arguments):
            if next(steps) == number:
                action()
            return plain(*arguments)

        return step

    patch.setattr(AdminDatabase, "transact", counting(AdminDatabase.transact))
    patch.setattr(LogBroker, "set_position", counting(LogBroker.set_position))


def interrupt(ends, monkeypatch, number):
    """Ends a replay before one of its changes. Returns False if it has fewer."""

    def kill():
        raise Killed

    with monkeypatch.context() as patch:
        before_step(patch, number, kill)
        try:
            again(ends)
        except Killed:
            return True
    return False


@on_both_stores
def test_an_interrupted_reset_has_changed_nothing_or_keeps_the_consumer_paused_until_it_is_repeated(ends, monkeypatch):
    monkeypatch.setattr("bothends.engine.repairs.topic_records._PAGE", 3)
    first_run(ends, *IDS)
    assert all(lag.high for lag in lags(ends))
    number = 0
    while (before := state(ends)) and interrupt(ends, monkeypatch, number):
        if state(ends) != before:
            assert "--to earliest --again" in ends.findings()["paused"]["what"]
            ends("consumers", "resume", "count", "--yes", status=2)
            assert "--to earliest --again" in ends.err
        again(ends)
        assert replayed(ends) == IDS
        ends.stop("stock")
        number += 1
    assert number >= 7


def test_a_worker_that_starts_during_the_reset_handles_nothing_and_keeps_it_from_finishing(ends, monkeypatch):
    first_run(ends, *IDS)
    ends.sql("delete from effects")

    def start():
        ends.start("stock")
        with closing(open_broker(ends.broker)) as broker:
            until(lambda: broker._groups._groups[ends.name].members)

    with monkeypatch.context() as patch:
        give_up_at_once(patch)
        before_step(patch, 5, start)  # one of the two partitions has been rewound
        again(ends, status=2)
    assert "stays paused until you run this command again" in ends.err
    assert sorted(lag.position == 0 for lag in lags(ends)) == [False, True]
    assert "paused" in ends.findings()
    ends.stop("stock")
    assert ends.effects() == []
    again(ends)
    assert replayed(ends) == IDS


def test_an_interrupted_replay_cannot_be_shortened_but_can_be_abandoned(ends, monkeypatch):
    first_run(ends, "a1")
    add_later(ends, "a2")
    assert interrupt(ends, monkeypatch, 3)
    assert "has not finished" in refused(ends, to=time_of(ends, "a2"))
    ends("consumers", "reset", "count", "--to", "latest", "--dry-run")
    ends("consumers", "resume", "count", "--yes", status=2)
    ends("consumers", "reset", "count", "--to", "latest", "--yes")
    assert "abandons that replay" in ends.err
    assert ends.json("consumers", "resume", "count", "--yes")["changed"]


def test_a_reset_that_another_has_overtaken_deletes_nothing_more(ends, monkeypatch):
    first_run(ends, *IDS)

    def overtake():
        again(ends)
        assert replayed(ends) == IDS
        ends.stop("stock")

    before_step(monkeypatch, 2, overtake)
    again(ends, status=2)
    assert "has taken over" in ends.err
    assert len(ends.sql("select id from {s}.inbox")) == len(IDS)
