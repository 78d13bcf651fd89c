"""When a Kafka member may rest, and how often it then asks for its topics' ids."""

from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from bothends.brokers.contract import Outgoing
from bothends.brokers.kafka import KafkaBroker, positions
from bothends.testing.conformance.members import CollectingTestConsumer, publish
from tests.waiting import until

pytestmark = pytest.mark.usefixtures("patient")


def test_it_does_not_rest_while_a_position_or_an_answer_is_due(
    kafka: KafkaBroker, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def may_rest() -> bool:
        return bool(member.rest(0.0, lambda: False))

    publish(kafka, [Outgoing(topic, b"k", b"1", [])])
    with closing(CollectingTestConsumer(kafka, topic + "-g", topic)) as reader:
        member: Any = reader.subscription
        [record] = reader.read(1)
        until(lambda: not member.poll(1, 0.1) and may_rest())
        member.ack([record.origin])
        assert not may_rest()
        until(lambda: not member.poll(1, 0.1) and may_rest())

        monkeypatch.setattr(positions, "_IDLE_S", 0.0)
        monkeypatch.setattr(positions, "_QUIET_S", 0.0)
        monkeypatch.setattr(member._topics, "_ask", lambda topics: {topic: Future()})
        member.poll(1, 0.0)
        assert not may_rest()


def test_the_ids_are_checked_less_often_only_while_the_client_reports_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    now, asked_at = [100.0], list[float]()

    def ask(topics: Sequence[str]) -> dict[str, Future[Any]]:
        asked_at.append(now[0])
        answer: Future[Any] = Future()
        answer.set_result(SimpleNamespace(topic_id="same"))
        return {"t": answer}

    def idle(seconds: int) -> None:
        for _ in range(seconds):
            now[0] += 1
            assert detector.anew(waiting=False, timeout_s=0.0) == []

    monkeypatch.setattr(positions, "time", SimpleNamespace(monotonic=lambda: now[0]))
    detector = positions.TopicRecreationDetector(ask)
    detector.known["t"] = "same"
    idle(8)
    detector.note_news()
    idle(10)
    now[0] += 0.1
    assert detector.anew(waiting=True, timeout_s=0.0) == []
    assert asked_at == [101, 106, 109, 110, 111, 112, 117, 118.1]
