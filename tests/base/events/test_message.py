"""``Message`` and ``Record`` are immutable values, and a format needs neither a key nor a time."""

import copy
import json
import pickle

import msgspec
import pytest

from bothends import ForeignJson, Message
from bothends.message import Record, RecordPosition

MESSAGE = Message("1", "shop", "t", body=b"{}", extensions={"a": "b"})
RECORD = Record(RecordPosition("t", 0, 7), b"own", b'{"id": "1"}', (), 0)


def test_a_message_takes_its_arguments_by_position():
    names = [
        "id",
        "source",
        "type",
        "key",
        "headers",
        "body",
        "time",
        "subject",
        "content_type",
        "version",
        "correlation_id",
        "causation_id",
        "traceparent",
        "extensions",
        "topic",
        "partition",
        "offset",
    ]
    made = Message(*names)
    assert [getattr(made, name) for name in names] == names


@pytest.mark.parametrize("value", [MESSAGE, RECORD], ids=["message", "record"])
def test_a_field_cannot_be_changed(value):
    with pytest.raises(AttributeError, match="immutable"):
        value.key = b"k"
    with pytest.raises(AttributeError, match="immutable"):
        del value.key


def test_a_message_can_be_copied_pickled_and_encoded():
    assert pickle.loads(pickle.dumps(MESSAGE)) == copy.deepcopy(MESSAGE) == MESSAGE
    assert msgspec.json.decode(msgspec.json.encode(MESSAGE), type=Message).extensions == {"a": "b"}


def test_key_and_time_of_a_format_may_be_empty():
    read = ForeignJson(id="id", type="t", key="", time="").message(RECORD)
    assert (read.id, read.key, read.time) == ("1", b"own", None)
    no_json = msgspec.structs.replace(RECORD, value=b"text")
    assert ForeignJson(id=ForeignJson.POSITION, type="t", key="", time="").message(no_json).id == "t:0:7"
    written = ForeignJson(id="id", type_field="type", data="data", time="").written(
        b"{}", id="1", type="t", source="shop", time="2026-01-01T00:00:00Z", version=1
    )
    assert json.loads(written) == {"id": "1", "type": "t", "data": {}}
