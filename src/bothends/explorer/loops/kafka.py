"""Stand-ins for ``Consumer`` and ``Producer`` of confluent-kafka, so that a loop is explored as it is written.

They follow librdkafka. An offset is first stored in memory, by default as soon as ``poll`` returns its message. Stored offsets
are committed later, by default by a timer and by ``close``. ``produce`` only puts a record into memory.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import ModuleType
from typing import Any, NoReturn, Self

import confluent_kafka
from confluent_kafka import KafkaError, Message, TopicPartition

from bothends.errors import ConfigError
from bothends.explorer.loops.code import StandaloneUserCode, UserConsumerRunner
from bothends.explorer.loops.loop import UserKafkaLoopRunner
from bothends.explorer.world.boundaries import Fault, FaultPointKind
from bothends.explorer.world.clock import EPOCH_S
from bothends.testing.clients import opened_client
from bothends.testing.guard import SideEffectGuardForTests, SideEffectKind
from bothends.testing.patches import replacing

_INSTEAD = "move the work for one message into a function, and check that function with calls="


@contextmanager
def standing_in(
    code: StandaloneUserCode,
    modules: Sequence[ModuleType],
    guard: SideEffectGuardForTests,
    current: Callable[[], UserConsumerRunner | None],
) -> Iterator[None]:
    """Replaces confluent-kafka's ``Producer`` and (for a loop) ``Consumer`` by fakes within the block, also Producers that
    global variables hold. ``guard`` must be ready.

    Raises ConfigError if a loop's module has already created its Consumer, since its settings cannot be read.
    """

    def running() -> UserConsumerRunner:
        run = current()
        if run is None or not run.is_running:
            guard.refuse(SideEffectKind.CALL, "the handler's own Kafka client", "publish with ctx.emit(event)")
        return run

    bound = {"_running": staticmethod(running)}
    producer = type("Producer", (_FakeKafkaProducer,), bound)
    classes = {id(confluent_kafka.Producer): producer}
    if code.is_loop:
        classes[id(confluent_kafka.Consumer)] = type("Consumer", (_FakeKafkaConsumer,), bound)
    with replacing() as put:
        for module in (confluent_kafka, *modules):
            for name, value in list(vars(module).items()):
                class_name = type(opened_client(value)).__name__
                if id(value) in classes:
                    put(module, name, classes[id(value)])
                elif class_name == "Producer":
                    put(module, name, producer())
                elif class_name == "Consumer" and code.is_loop:
                    raise ConfigError(
                        f"{module.__name__}.{name} is a Consumer that is created at import time; create it in {code.name}"
                    )
        yield


class _FakeKafkaClient:
    """Base class of the fake Kafka consumer and producer. A call of a method that is not simulated is reported, and ends the
    run."""

    _running: Callable[[], Any]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *reason: object) -> None:
        self.close()

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return lambda *_, **__: self._refuse(f"{type(self).__name__}.{name}")

    def _refuse(self, what: str) -> NoReturn:
        run: UserConsumerRunner = self._running()
        run.scene.guard.note(SideEffectKind.CALL, f"{what}, which the check cannot simulate", _INSTEAD, None)
        run.give_up(what)


class _FakeKafkaConsumer(_FakeKafkaClient):
    def __init__(self, config: Mapping[str, Any] = {}, /, **more: Any) -> None:
        self._loop: UserKafkaLoopRunner = self._running()
        self._has_timer, self._stores = (
            str({**config, **more}.get(name, True)).lower() in ("true", "t", "1")
            for name in ("enable.auto.commit", "enable.auto.offset.store")
        )
        self._stored: dict[str, int] = {}

    def subscribe(self, topics: Sequence[str], on_assign: Any = None, on_revoke: Any = None, on_lost: Any = None) -> None:
        self._loop.subscribe(topics)
        if on_assign is not None:
            on_assign(self, self.assignment())

    def assignment(self) -> list[TopicPartition]:
        return [TopicPartition(topic, 0) for topic in self._loop.positions]

    def poll(self, timeout: float = -1) -> Message | None:
        return next(iter(self.consume()), None)

    def consume(self, num_messages: int = 1, timeout: float = -1) -> list[Message]:
        loop = self._loop
        loop.end_if_over()
        self._commit_by_itself(" (the timer)")
        loop.send()
        messages: list[Message] = []
        while len(messages) < num_messages and (delivered := loop.next()) is not None:
            topic, offset, entry = delivered
            messages.append(
                Message(
                    topic=topic,
                    partition=0,
                    offset=offset,
                    key=entry.key,
                    value=entry.value,
                    headers=list(entry.headers) or None,
                    timestamp=(confluent_kafka.TIMESTAMP_CREATE_TIME, int(EPOCH_S * 1e3)),
                )
            )
            if self._stores:
                self._store({topic: offset + 1})
        if not messages:
            loop.wait()
        return messages

    def store_offsets(self, message: Any = None, offsets: Sequence[Any] = ()) -> None:
        if self._stores:
            raise confluent_kafka.KafkaException(KafkaError(KafkaError._INVALID_ARG, "enable.auto.offset.store is on"))
        self._store(_offsets(message, offsets))

    def commit(self, message: Any = None, offsets: Sequence[Any] = (), asynchronous: bool = True) -> Any:
        positions = _offsets(message, offsets)
        if not positions:
            positions, self._stored = self._stored, {}
        self._loop.commit(positions)
        return None if asynchronous else [TopicPartition(topic, 0, offset) for topic, offset in positions.items()]

    def seek(self, partition: Any) -> None:
        if partition.offset < 0:
            self._refuse("Consumer.seek to the beginning or the end")
        self._loop.positions[partition.topic] = partition.offset
        self._stored.pop(partition.topic, None)

    def close(self) -> None:
        self._commit_by_itself(" (close does that)")

    def _store(self, offsets: Mapping[str, int]) -> None:
        loop = self._loop
        for topic, offset in offsets.items():
            self._stored[topic] = offset
            if self._has_timer and loop.arrive(FaultPointKind.STORE, loop.name_before(topic, offset)) is Fault.TIMER:
                loop.committed.update(self._stored)
                loop.recording.die()

    def _commit_by_itself(self, how: str) -> None:
        if self._has_timer:
            stored, self._stored = self._stored, {}
            self._loop.commit(stored, how)


def _offsets(message: Any, offsets: Sequence[Any]) -> dict[str, int]:
    if message is None:
        return {partition.topic: partition.offset for partition in offsets}
    return {message.topic(): message.offset() + 1}


class _FakeKafkaProducer(_FakeKafkaClient):
    def __init__(self, config: Mapping[str, Any] = {}, /, **more: Any) -> None:
        self._callback = {**config, **more}.get("on_delivery")

    def __len__(self) -> int:
        run: UserConsumerRunner = self._running()
        return len(run.unsent) + len(run.reports)

    def __bool__(self) -> bool:
        return True

    def produce(self, topic: str, value: Any = None, key: Any = None, partition: int = -1, **options: Any) -> None:
        run: UserConsumerRunner = self._running()
        callback = options.get("on_delivery") or options.get("callback") or self._callback
        key, value = (part.encode() if isinstance(part, str) else part for part in (key, value))
        run.unsent.append(functools.partial(_send, run, topic, key, value, callback))

    def poll(self, timeout: float = -1) -> int:
        run: UserConsumerRunner = self._running()
        if timeout != 0:
            run.send()
        count = len(run.reports)
        while run.reports:
            run.reports.popleft()()
        return count

    def flush(self, timeout: float = -1) -> int:
        self.poll(timeout)
        return len(self)

    def close(self) -> None:
        self.flush()


def _send(run: UserConsumerRunner, topic: str, key: bytes | None, value: bytes | None, callback: Any) -> None:
    """Simulates sending one Kafka record, with the fault that is planned there. An error reaches only the delivery callback:
    ``flush`` does not raise."""
    fault = run.recording.arrive(FaultPointKind.PUBLISH, f"a record to {topic}", users=True, durable=True)
    if fault is not Fault.FAILS:
        run.produced[topic, key, value] = None
    if fault is Fault.CRASH_AFTER:
        run.recording.die()
    if callback is not None:
        error = KafkaError(KafkaError._MSG_TIMED_OUT) if fault in (Fault.FAILS, Fault.HAPPENED) else None
        message = Message(topic=topic, partition=0, offset=0, key=key, value=value, error=error)
        run.reports.append(functools.partial(callback, error, message))
