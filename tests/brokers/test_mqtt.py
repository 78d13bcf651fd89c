"""MQTT with other programs, with several workers, and on servers that refuse, forget and drop."""

from __future__ import annotations

import signal
import subprocess
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId, Outgoing
from bothends.brokers.mqtt import MqttBroker, MqttSender
from bothends.brokers.mqtt.connection import WINDOW
from bothends.errors import Blame, ConfigError, PublishError
from bothends.message import Record
from bothends.stores import open_store
from bothends.testing.conformance.members import publish, reports_of
from bothends.testing.conformance.queue_brokers import Taker, events
from tests.brokers.mosquitto import Mosquitto, be_patient_with_mqtt, plain
from tests.ports import reserved_port
from tests.stores.conftest import prepared
from tests.waiting import HANG_S, freeze, until

pytestmark = pytest.mark.needs("mqtt")
NO_LIMIT = "max_queued_messages 0"
Serve = Callable[..., tuple[Mosquitto, MqttBroker]]


@pytest.fixture
def serve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Serve]:
    """Returns a function that starts a server with settings. ``partitions`` makes the topic t with a queue for the group g."""
    be_patient_with_mqtt(monkeypatch)
    with ExitStack() as stack:

        def start(*settings: str, partitions: int = 1, probe: int = 0) -> tuple[Mosquitto, MqttBroker]:
            server = stack.enter_context(closing(Mosquitto(tmp_path, stack.enter_context(reserved_port()), *settings)))
            broker = stack.enter_context(closing(MqttBroker(server.url, probe=probe, lease_s=3_600)))
            if partitions:
                assert broker.create_topic("t", partitions)
                assert broker.queues.create("g", "t")
            return server, broker.grouped(open_store(prepared(f"sqlite:///{tmp_path}/shop.db")))

        yield start


def numbers(records: list[Record]) -> list[int]:
    return list(dict.fromkeys(int(record.value or b"") for record in records))


def failures_of(broker: MqttBroker, records: list[Outgoing]) -> dict[int, PublishError]:
    publisher = broker.publisher("test")
    publisher.send(0, records)
    try:
        return reports_of(publisher, 1)[0]
    finally:
        publisher.abandon()


def logged(caplog: pytest.LogCaptureFixture, event: str) -> int:
    return sum(event in record.getMessage() for record in caplog.records)


# Other programs


def test_a_plain_client_reads_events_by_the_documented_layout(serve: Serve) -> None:
    server, broker = serve(partitions=4)
    with plain(server.url) as program:
        program.subscribe("t/+")
        headers = [("ce_id", b"m1"), ("content-type", b"application/json"), ("raw", b"\xff")]
        publish(broker, [Outgoing("t", b"17", b"{}", headers)])
        program.until(lambda: program.messages)
    [message] = program.messages
    properties: Any = message.properties
    assert (message.topic, message.qos, message.payload) == (f"t/{zlib.crc32(b'17') % 4}", 1, b"{}")
    assert (properties.ContentType, properties.UserProperty[0][0]) == ("application/json", "bothends-time")
    assert properties.UserProperty[1:] == [
        ("bothends-key", "17"),
        ("ce_id", "m1"),
        ("content-type", "application/json"),
        ("bothends-header-base64", "cmF3:/w=="),
    ]


def test_a_topic_filter_brings_cloud_events_and_plain_messages_in_order(serve: Serve) -> None:
    server, broker = serve(partitions=0)
    name = "queue:tills/+/sales"
    assert (broker.topic(name).state, broker.create_topic(name, 1), broker.queues.state("g", name)) == ("ok", False, None)
    with plain(server.url) as program:
        program.publish("tills/1/sales", b"old", retain=True)
        assert (broker.queues.create("g", name), broker.queues.create("g", name)) == (True, False)
        program.publish(
            "tills/1/sales",
            b"0",
            ContentType="application/json",
            UserProperty=[("specversion", "1.0"), ("id", "m1"), ("source", "till"), ("type", "sold"), ("partitionkey", "17")],
        )
        program.publish("tills/1/other", b"other")
        for body in (b"1", b"1"):
            program.publish("tills/2/sales", body, qos=2, UserProperty=[("bothends-header-base64", "!")])
        with closing(Taker(broker, "g", name)) as taker:
            event, first, second = taker.read(3)
            taker.ack()
            program.publish("tills/2/sales", b"2", qos=0)
            assert [one.value for one in taker.read(4)] == [b"0", b"1", b"1", b"2"]
    assert (
        dict(event.headers).items()
        >= {"ce_id": b"m1", "ce_source": b"till", "ce_type": b"sold", "content-type": b"application/json"}.items()
    )
    assert (event.key, first.key, dict(first.headers)["ce_type"]) == (b"17", b"tills/2/sales", b"tills/2/sales")
    assert first.origin != second.origin
    broker.forget("g")
    assert broker.queues.state("g", name) is None


def test_a_property_that_paho_cannot_read_stops_no_worker(serve: Serve) -> None:
    server, broker = serve()
    with plain(server.url) as program:
        program.publish("t/0", "\ufeff{}".encode(), UserProperty=[("name", "\ufeffa" + "b" * 200)])
    with closing(Taker(broker, "g", "t")) as taker:
        [record] = taker.read(1)
    assert (record.value, record.headers[0]) == ("\ufeff{}".encode(), ("name", "\ufeffa".encode() + b"b" * 200))


def test_a_topic_filter_belongs_to_one_database(serve: Serve) -> None:
    _, broker = serve(partitions=0)
    broker.queues.create("g", "queue:tills/#")
    with closing(Taker(broker, "g", "queue:tills/#", database=DatabaseId("a", "one"))) as taker:
        taker.ready(1)
        with (
            pytest.raises(ConfigError, match="--adopt"),
            closing(Taker(broker, "g", "queue:tills/#", database=DatabaseId("b", "other"))) as other,
        ):
            other.ready(1)
        assert (taker.poll(), taker.taken) == ([], [])


@pytest.mark.parametrize("given", ["", "a/#/b", "a+", "$share/g/a", "a\0"])
def test_a_bad_topic_filter_is_refused(given: str, nowhere: str) -> None:
    with closing(MqttBroker(f"mqtt://{nowhere}")) as broker, pytest.raises(ConfigError, match="not a valid topic filter"):
        broker.queues.create("g", f"queue:{given}")


# Cases from the field


def test_a_refusal_inside_the_acknowledgement_is_the_topics_fault(serve: Serve, tmp_path: Path) -> None:
    (tmp_path / "rights").write_text("topic readwrite bothends/#\ntopic readwrite t/0\ntopic read t/1\n")
    _, broker = serve(f"acl_file {tmp_path}/rights", partitions=2)
    allowed, denied = (next(key for key in (b"%d" % n for n in range(9)) if zlib.crc32(key) % 2 == at) for at in (0, 1))
    failures = failures_of(broker, [Outgoing("t", key, b"%d" % n, []) for n, key in enumerate((allowed, denied, denied))])
    assert {n: (one.blame, one.reason) for n, one in failures.items()} == {
        1: (Blame.TOPIC, "denied"),
        2: (Blame.TOPIC, "not_sent"),
    }
    assert "'t/1': Not authorized" in str(failures[1])
    with closing(Taker(broker, "g", "t")) as taker:
        assert numbers(taker.read(1)) == [0]


def test_an_event_without_a_subscriber_is_accepted_with_one_warning(serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    _, broker = serve()
    publish(broker, events("t", 0, 3))
    assert logged(caplog, "no_subscriber") == 0
    broker.forget("g")
    publish(broker, events("t", 0, 3))
    assert logged(caplog, "no_subscriber") == 1


def test_a_session_outlives_its_worker_and_a_restart_of_the_server(serve: Serve) -> None:
    server, broker = serve("persistence true")
    with closing(Taker(broker, "g", "t")) as first:
        first.ready(1)
    publish(broker, events("t", 0, 20))
    with closing(Taker(broker, "g", "t")) as second:
        before, ids, identity = list(second.read(20)), second.subscription.topic_ids(), broker.cluster_id()
        server.stop()
        until(lambda: second.poll() is not None and not second.held)
        server.start()
        assert second.read(40) == before + before  # none was acknowledged, and each has its offset again
        assert (second.subscription.topic_ids(), broker.cluster_id()) == (ids, identity)


def test_an_idle_worker_reads_on_after_the_server_is_killed(serve: Serve) -> None:
    server, broker = serve("persistence true")
    server.stop()  # writes the session to disk
    server.start()
    with closing(Taker(broker, "g", "t")) as taker:
        taker.ready(1)
        server.close()
        server.start()
        publish(broker, events("t", 0, 10, keys=1))
        assert numbers(taker.drain(10)) == list(range(10))


def test_broker_that_neither_accepts_nor_refuses(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    server, broker = serve()
    publisher, tries, send = broker.publisher("relay"), [], MqttSender.send
    publisher.send(0, events("t", 0, 1))
    assert reports_of(publisher, 1) == {0: {}}
    with monkeypatch.context() as hasty:
        hasty.setattr("bothends.brokers.mqtt.connection.ANSWER_S", 0.2)
        hasty.setattr(MqttSender, "send", lambda *given: tries.append(given) or send(*given))
        freeze(server.process.pid)
        publisher.send(1, events("t", 1, 51))
        until(lambda: publisher.poll(0.01) or len(tries) >= 2)
    assert publisher.pending() == 50
    server.process.send_signal(signal.SIGCONT)
    assert (reports_of(publisher, 1), publisher.close(HANG_S)) == ({1: {}}, [])
    with closing(Taker(broker, "g", "t")) as taker:
        found = numbers(taker.drain(51))
    assert sorted(found, key=lambda number: number % 5) == [n for key in range(5) for n in range(key, 51, 5)]


def test_a_lost_session_is_reported_and_begun_anew(serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    server, broker = serve()
    before = broker.queues.state("g", "t")
    with plain(server.url, "bothends:g:t:0"):
        publish(broker, events("t", 0, 1))
    with closing(Taker(broker, "g", "t")) as taker:
        taker.ready(1)
        publish(broker, events("t", 1, 2))
        assert numbers(taker.read(1)) == [1]
        assert before is not None
        assert taker.subscription.topic_ids()["t"] != before.id
    assert logged(caplog, "session_lost") == 1


def test_a_server_that_has_forgotten_everything_gets_no_events(serve: Serve) -> None:
    server, broker = serve()
    publisher = broker.publisher("test")
    publisher.send(0, events("t", 0, 1))
    assert reports_of(publisher, 1) == {0: {}}
    server.close()
    server.start()
    publisher.send(1, events("t", 1, 2))
    assert reports_of(publisher, 1)[1][0].reason == "unknown_topic"
    publisher.abandon()


def test_acknowledgements_go_in_order_and_open_the_window_without_a_new_connection(serve: Serve) -> None:
    server, broker = serve(NO_LIMIT, "log_type all")
    count = WINDOW + 100
    publish(broker, events("t", 0, count, keys=count))
    with closing(Taker(broker, "g", "t")) as taker:
        window = list(taker.read(WINDOW))
        taker.ack(window[5:])
        assert taker.poll() == []
        taker.ack(window[4::-1])  # parked at last
        assert numbers(taker.drain(count)) == list(range(count))
        assert taker.taken == []
    server.stop()
    lines = server.log.read_text().splitlines()
    acknowledged = [line.split("Mid: ")[1].split(",")[0] for line in lines if "PUBACK from bothends:g:t:0" in line]
    assert acknowledged == [str(mid) for mid in range(1, count + 1)]
    assert sum("connected" in line and " as bothends:g:t:0 " in line for line in lines) == 2  # topics create, and the worker


def test_replicas_and_operators_throw_no_worker_out(serve: Serve) -> None:
    server, broker = serve(partitions=4)
    handled: list[Record] = []

    def turn(*takers: Taker) -> bool:
        for taker in takers:
            handled.extend(got := taker.poll(timeout_s=0.005))
            taker.ack(got)
        return True

    with ExitStack() as stack:
        takers = [stack.enter_context(closing(Taker(broker, "g", "t"))) for _ in range(4)]
        for step, pair in enumerate((takers[:2], takers[1:3], takers[2:])):  # a rolling restart
            until(lambda pair=pair: turn(*pair) and [len(one.held) for one in pair] == [2, 2])
            assert (broker.queues.create("g", "t"), broker.create_topic("t", 4)) == (False, False)
            assert broker.queues.state("g", "t") is not None
            publish(broker, events("t", 100 * step, 100 * step + 100, keys=20))
            until(lambda pair=pair, step=step: turn(*pair) and len(handled) >= 100 * step + 100)
            pair[0].close()
        until(lambda: turn(takers[3]) and len(takers[3].held) == 4)
    assert sorted(int(one.value or b"") for one in handled) == list(range(300))
    assert not [lost for taker in takers for _, lost in taker.taken if lost]
    server.stop()
    assert "already connected" not in server.log.read_text()


def test_a_session_that_is_taken_over_with_a_backlog_begins_at_its_first_message(serve: Serve, tmp_path: Path) -> None:
    _, broker = serve(NO_LIMIT)
    count = 2 * WINDOW
    publish(broker, events("t", 0, count, keys=count))
    elsewhere = broker.grouped(open_store(prepared(f"sqlite:///{tmp_path}/other.db")))
    with closing(Taker(broker, "g", "t")) as frozen, closing(Taker(elsewhere, "g", "t")) as successor:
        frozen.read(WINDOW)
        successor.ready(1)
        publish(broker, events("t", count, count + 10, keys=1))
        successor.ack()
        assert numbers(successor.drain(count + 10)) == list(range(count + 10))
        assert [] in successor.given


def test_packets_are_two_for_each_event_at_each_end_and_none_while_idle(serve: Serve) -> None:
    server, broker = serve(NO_LIMIT, "log_type all")
    publish(broker, events("t", 0, 1_000, keys=100))
    with closing(Taker(broker, "g", "t")) as taker:
        taker.drain(1_000)
        taker.quiet(0.2)
    server.stop()
    lines = server.log.read_text().splitlines()
    assert sum("Received PUBLISH" in line and "'t/0'" in line for line in lines) == 1_000
    of_worker = [line for line in lines if "Received" in line and " from bothends:g:t:0" in line]
    assert sum("PUBACK" in line for line in of_worker) == 1_000
    assert len(of_worker) <= 1_000 + 5  # twice SUBSCRIBE and DISCONNECT, and the question before closing


# Settings of the server


def test_a_server_that_drops_in_silence_is_refused_and_flagged(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.mqtt.server.ANSWER_S", 0.1)
    server, _ = serve(partitions=0)
    with closing(MqttBroker(server.url)) as broker:
        broker.create_topic("t", 1)
        with pytest.raises(ConfigError, match=r"confirmed 1100 messages .* max_queued_messages 0"):
            broker.queues.create("g", "t")
        assert broker.queues.state("g", "t") is None
        assert ("error", "queue_limit") in [risk[:2] for risk in broker.risks()]


def test_a_server_without_a_limit_passes_and_its_durability_is_flagged(serve: Serve, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.brokers.mqtt.server.ANSWER_S", HANG_S)
    _, broker = serve(NO_LIMIT, probe=1_100)
    assert [risk[:2] for risk in broker.risks()] == [("unknown", "queue_size"), ("error", "durability")]


@pytest.mark.parametrize(("setting", "text"), [("max_qos 0", "allow QoS 1"), ("retain_available false", "retained")])
def test_a_server_that_cannot_keep_the_promise_is_refused(serve: Serve, setting: str, text: str) -> None:
    _, broker = serve(setting, partitions=0)
    with pytest.raises(ConfigError, match=text):
        broker.topic("t")


def test_what_the_server_or_the_protocol_cannot_carry_is_the_events_fault(serve: Serve) -> None:
    _, broker = serve("max_packet_size 2000")
    for record in (Outgoing("t", b"k", b"x" * 2_000, []), Outgoing("t", b"k", b"", [("long", b"x" * 65_536)])):
        failures = failures_of(broker, [record, Outgoing("t", b"k", b"1", [])])
        assert [(failures[n].blame, failures[n].reason) for n in (0, 1)] == [
            (Blame.MESSAGE, "too_large"),
            (Blame.MESSAGE, "not_sent"),
        ]


def test_a_topic_with_more_partitions_than_its_queue_is_refused_until_topics_create(serve: Serve) -> None:
    _, broker = serve()
    broker.delete_topic("t")
    broker.create_topic("t", 3)
    with pytest.raises(ConfigError, match="more partitions"), closing(Taker(broker, "g", "t")) as taker:
        taker.ready(1)
    assert broker.queues.create("g", "t")
    publish(broker, events("t", 0, 20, keys=20))
    with closing(Taker(broker, "g", "t")) as taker:
        assert sorted(numbers(taker.drain(20))) == list(range(20))


def test_a_worker_follows_a_queue_made_anew_with_fewer_partitions(serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    _, broker = serve(partitions=3)
    with closing(Taker(broker, "g", "t")) as taker:
        taker.ready(3)
        broker.forget("g")
        broker.delete_topic("t")
        taker.ready(0)
        broker.create_topic("t", 1)
        broker.queues.create("g", "t")
        publish(broker, events("t", 0, 5))
        assert (numbers(taker.drain(5)), taker.poll(), len(taker.held)) == ([0, 1, 2, 3, 4], [], 1)
    assert logged(caplog, "session_lost") == 0


def test_tls_and_passwords_are_checked(serve: Serve, tmp_path: Path) -> None:
    subprocess.run(
        [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
            "-nodes",
            "-subj",
            "/CN=test",
            "-addext",
            "subjectAltName=IP:127.0.0.1",
            "-keyout",
            "key",
            "-out",
            "cert",
        ],
        cwd=tmp_path,
        check=True,
        capture_output=True,
    )
    subprocess.run(["mosquitto_passwd", "-b", "-c", "users", "shop", "p@ss"], cwd=tmp_path, check=True, capture_output=True)
    server, _ = serve(f"certfile {tmp_path}/cert", f"keyfile {tmp_path}/key", f"password_file {tmp_path}/users", partitions=0)
    url = f"mqtts://shop:p%40ss@127.0.0.1:{server.port}?probe=0&cafile={tmp_path}/cert"
    with closing(MqttBroker(url)) as broker:
        broker.create_topic("t", 1)
        broker.queues.create("g", "t")
        publish(broker, [Outgoing("t", b"k", b"x" * 100_000, []), *events("t", 0, 50)])
        with closing(Taker(broker.grouped(open_store(f"sqlite:///{tmp_path}/shop.db")), "g", "t")) as taker:
            assert len(taker.drain(51)) == 51
    for wrong in (url.replace("p%40ss", "secret"), url.partition("&")[0]):
        with closing(MqttBroker(wrong)) as broker, pytest.raises(PublishError) as refusal:
            broker.ping(HANG_S)
        assert (refusal.value.blame, refusal.value.reason) == (Blame.BROKER, "denied")
        assert "secret" not in f"{refusal.value} {broker!r}"


@pytest.mark.parametrize("rest", ["?qos=0", "?cafile=x", "?probe=-1", "?lease_s=soon", "/path", "0000", ",127.0.0.1"])
def test_a_bad_url_is_refused_without_its_password(rest: str, nowhere: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        open_broker(f"mqtt://shop:secret@{nowhere}{rest}")
    assert "secret" not in str(refusal.value)


def test_a_server_that_is_away_is_the_brokers_fault(nowhere: str) -> None:
    with closing(open_broker(f"mqtt://{nowhere}")) as broker, pytest.raises(PublishError) as error:
        broker.ping(HANG_S)
    assert (error.value.blame, error.value.reason) == (Blame.BROKER, "unavailable")
