"""Computes the key digest that is stored with a message's results, errors and reply, so that ``bothends erase`` can find
them."""

from bothends.core.content_hash import key_digest
from bothends.engine.handling.transactions import dead_letter_topic
from bothends.engine.handling.transactions.delivery import Delivery


def digest_keys(delivery: Delivery) -> bytes:
    """Returns the concatenated digests of all keys and topics under which ``bothends erase`` would find the record itself. A
    consumer's format may give the message another key, and the copy of a dead letter also counts for its original topic."""
    record = delivery.record
    headers = dict(record.headers)
    keys = [headers.get(dead_letter_topic.KEY) if record.key is None else record.key]
    if delivery.message is not None and delivery.message.key != keys[0]:
        keys.append(delivery.message.key)
    topics = [record.origin.topic]
    if (origin := headers.get(dead_letter_topic.ORIGIN)) is not None:
        topics.append(origin.decode(errors="replace").rsplit(":", 2)[0])
    return b"".join(dict.fromkeys(key_digest(key, topic, id=delivery.name[1]) for key in keys for topic in topics))
