"""A note at a broker that another program has overwritten gets an error that names it, and is never stored or obeyed."""

import json
from contextlib import closing

import pytest
import redis

from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId
from bothends.brokers.kafka import positions
from bothends.brokers.mqtt.notes import topic_note
from bothends.brokers.rabbitmq.topics import RabbitMetadataStore
from bothends.brokers.servicebus import entities
from bothends.errors import BothendsError
from tests.brokers.mosquitto import plain

GARBAGE = [b"[", b"null", b"\xff", b"[1]", b"[" * 5_000 + b"]" * 5_000]
TOPICS = [("a\0", 1), ("\ud800", 1), ("", 1), ("a" * 6_000, 1), (7, 1), ("a", 0), ("a", 10**9), ("a", 10**400), ("a", "1")]
DEEP = b'{"id": "a", "partitions": 1, "later": %b}' % (b"[" * 500_000 + b"]" * 500_000)
OBJECTS = [*GARBAGE, DEEP, *(json.dumps({"id": id, "partitions": count}).encode() for id, count in TOPICS)]


def refusal(url, topic):
    with closing(open_broker(url)) as broker:
        try:
            return broker.topic(topic).detail
        except BothendsError as error:
            return str(error)


def test_an_overwritten_note_in_redis_is_named_in_an_error(redis_url, topic_prefix):
    topic = f"{topic_prefix}odd"
    with closing(redis.Redis.from_url(redis_url.partition("?")[0])) as client:
        try:
            for note in [*GARBAGE, b'["a", 1, NaN]', *(json.dumps([*one, 0.0]).encode() for one in TOPICS)]:
                client.set(f"bothends:topic:{topic}", note)
                assert f"'bothends:topic:{topic}' does not contain valid bothends metadata" in refusal(redis_url, topic), note[
                    :50
                ]
            for note in GARBAGE:
                client.hset("bothends:groups", topic, note)
                with (
                    closing(open_broker(redis_url)) as broker,
                    pytest.raises(BothendsError, match=f"{topic}.* does not contain valid bothends metadata"),
                ):
                    broker._records.owner(topic, DatabaseId("a", "b"))
        finally:
            client.delete(f"bothends:topic:{topic}")
            client.hdel("bothends:groups", topic)


def test_an_overwritten_note_in_mqtt_is_named_in_an_error(mqtt_url, topic_prefix):
    topic = f"{topic_prefix}odd"
    with plain(mqtt_url) as program:
        try:
            for note in OBJECTS:
                program.publish(topic_note(topic), note, retain=True)
                assert f"{topic_note(topic)!r} does not contain valid bothends metadata" in refusal(mqtt_url, topic), note[:50]
        finally:
            program.publish(topic_note(topic), b"", retain=True)


@pytest.mark.slow
def test_an_overwritten_note_in_rabbitmq_is_named_in_an_error(amqp_url, topic_prefix):
    topic = f"{topic_prefix}odd"
    with closing(open_broker(amqp_url)) as broker:
        notes = RabbitMetadataStore(broker._records._session().connection)
        try:
            for note in OBJECTS:
                notes.write(f"{topic}.about", note)
                assert "another program has written to it" in refusal(amqp_url, topic), note[:50]
        finally:
            notes.remove(f"{topic}.about")


@pytest.mark.parametrize("note", ["[" * 1_024, "null", '{"database": 1}', "9" * 5_000], ids=lambda note: note[:5])
def test_other_text_beside_an_offset_or_an_entity_names_no_database(note):
    assert positions.decode(note).owner is None
    assert entities._notes(note) == {"note": note}
