"""Runs a consumer loop of the user's, and simulates Kafka for it: a log with one partition per topic, and the group's
offsets."""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Mapping, Sequence
from types import FrameType
from typing import Any, NamedTuple

from bothends.base.codecs.json import encode
from bothends.explorer.databases.connections import DbSimulationStateProtocol
from bothends.explorer.loops.code import StandaloneUserCode, UserConsumerRunner
from bothends.explorer.world.boundaries import Crash, Fault, FaultPointKind
from bothends.explorer.world.brokers import FaultyBroker, name_of
from bothends.testing.guard import is_user_file
from bothends.testing.patches import replacing

EMPTY_POLLS = 5
"""Polls without a message before the loop is ended. A loop that collects messages needs some to finish its batch."""
EMPTY_S = 60.0
_CAUGHT_MAX = 3


class StopIdleConsumerLoop(BaseException):
    """Raised from ``poll`` to end a consumer loop that has read all messages."""


class SimulatedKafkaRecord(NamedTuple):
    """One record of the simulated Kafka log. Duplicates have the same ``name``."""

    name: str
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]] = ()

    def unreadable(self) -> SimulatedKafkaRecord:
        """Returns another message of the same sender, whose body is neither JSON nor text."""
        headers = [(name, b"unreadable" if name == "ce_id" else value) for name, value in self.headers]
        return SimulatedKafkaRecord("an unreadable message", None if self.key is None else b"unreadable", b"\xff{", headers)


class UserKafkaLoopRunner(UserConsumerRunner):
    """Runs the user's Kafka consumer loop, and restarts it whenever it stops before the end of the log, as a supervisor
    would."""

    def __init__(
        self,
        code: StandaloneUserCode,
        scene: DbSimulationStateProtocol,
        changed: Callable[[], Sequence[str]],
        broker: FaultyBroker,
    ) -> None:
        super().__init__(code, scene, changed)
        self._broker = broker
        self._log: dict[str, list[SimulatedKafkaRecord]] = {}
        self._taken: dict[str, int] = {}
        """Number of the broker's records that are in the log, by topic."""
        self.committed: dict[str, int] = {}
        self.positions: dict[str, int] = {}
        self._has_ended = False
        self._empty = self._caught = 0

    def work(self) -> bool:
        self._fetch()
        if self._has_ended and self._next_topic() is None:
            return False
        self._has_ended = False
        self._empty = 0
        self._caught = 0
        error = self._run()
        if error is not None and self._empty <= EMPTY_POLLS:
            recording = self.recording
            recording.note_error(error)
            if not recording.applied or recording.last_fault is Fault.UNREADABLE:
                self.give_up(f"the loop has stopped at {recording.message or 'its start'}")
            recording.die()
        if self._empty == 0 and self.recording.applied:  # it has left after an error: the next start reads from the offsets
            self.positions = {topic: self.committed.get(topic, 0) for topic in self.positions}
        self._has_ended = True
        return True

    def _run(self) -> BaseException | None:
        tracer = sys.gettrace()
        with replacing() as put:
            put(signal, "signal", lambda number, handler: signal.getsignal(number))  # the loop must not take over Ctrl-C
            try:
                return self.call(self.code.function)
            except StopIdleConsumerLoop:
                return None
            finally:
                if self._caught > _CAUGHT_MAX:
                    sys.settrace(tracer)

    def subscribe(self, topics: Sequence[str]) -> None:
        """Subscribes the loop to ``topics`` at the committed offsets. The case's plain messages are put into the first
        topic."""
        if topics and not self._log:
            self._log[topics[0]] = [
                SimulatedKafkaRecord(f"message #{number}", None, _value(message))
                for number, message in enumerate(self.code.messages, 1)
            ]
        self.positions = {topic: self.committed.get(topic, 0) for topic in topics}
        self._fetch()

    def _fetch(self) -> None:
        for topic in self.positions:
            records = self._broker.records(topic) if topic in self._broker.log.topics() else []
            self._log.setdefault(topic, []).extend(
                SimulatedKafkaRecord(name_of(self.recording, record), record.key, record.value, record.headers)
                for record in records[self._taken.get(topic, 0) :]
            )
            self._taken[topic] = len(records)

    def _next_topic(self) -> str | None:
        return next((topic for topic, offset in self.positions.items() if offset < len(self._log[topic])), None)

    def next(self) -> tuple[str, int, SimulatedKafkaRecord] | None:
        """Delivers the next record, with its topic and offset."""
        topic = self._next_topic()
        if topic is None:
            return None
        log = self._log[topic]
        offset = self.positions[topic]
        if self.recording.plan.get(len(self.recording.boundaries)) is Fault.UNREADABLE:
            log.insert(offset, log[offset].unreadable())
        entry = log[offset]
        self.count(entry.name)
        fault = self.arrive(FaultPointKind.POLL, entry.name)
        if fault in (Fault.DUPLICATE, Fault.DELAYED_COPY):
            log.insert(offset + 1 if fault is Fault.DUPLICATE else len(log), entry)
        self.positions[topic], self._empty = offset + 1, 0
        return topic, offset, entry

    def wait(self) -> None:
        """Counts an empty poll, and advances the simulated clock by its duration."""
        self._empty += 1
        self.scene.clock.forward(EMPTY_S)

    def end_if_over(self) -> None:
        """Raises out of the loop's ``poll`` if the process is dead, or if no message will come."""
        if not (self.recording.dead or self._runaway or self._empty >= EMPTY_POLLS):
            return
        error = Crash() if self.recording.dead else self._runaway or StopIdleConsumerLoop()
        self._empty, self._caught = EMPTY_POLLS + 1, self._caught + 1
        if self._caught > _CAUGHT_MAX:
            _raise_past_except(error)
        raise error

    def name_before(self, topic: str, offset: int) -> str:
        """Returns the name of the last message that a commit of ``offset`` covers."""
        covered = self._log[topic][:offset]
        return covered[-1].name if covered else "no message"

    def commit(self, offsets: Mapping[str, int], how: str = "") -> None:
        """Commits offsets. If the commit is lost, the group rebalances, and the loop reads from the old offset."""
        for topic, offset in offsets.items():
            text = self.name_before(topic, offset) + how
            fault = self.recording.arrive(FaultPointKind.ACK, text, users=not how, durable=True)
            if fault is Fault.LOST_ACK:
                self.positions[topic] = self.committed.get(topic, 0)
            else:
                self.committed[topic] = offset
            if fault is Fault.CRASH_AFTER:
                self.recording.die()


def _value(message: object) -> bytes | None:
    if message is None or isinstance(message, bytes):
        return message
    return message.encode() if isinstance(message, str) else encode(message)


def _raise_past_except(error: BaseException) -> None:
    """Ends a loop with a bare ``except:``, by raising ``error`` again at the first line of that clause, as a debugger can."""

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        if event == "line":
            raise error
        return trace

    frame: FrameType | None = sys._getframe(2)
    while frame is not None and frame.f_code is not UserConsumerRunner.call.__code__:
        if is_user_file(frame.f_code.co_filename):
            frame.f_trace = trace
        frame = frame.f_back
    sys.settrace(lambda *_: None)
