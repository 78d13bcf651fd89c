"""Reads a subscription or a queue. A message can be settled only by its receiver, so each receiver has a thread.

A receiver has one session, from its first unsettled message on. Locks are renewed only while the worker calls ``take``: the
sessions of a worker that hangs go to another one.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from azure.servicebus import NEXT_AVAILABLE_SESSION, ServiceBusClient, ServiceBusReceivedMessage, ServiceBusReceiver
from azure.servicebus.exceptions import MessageLockLostError, OperationTimeoutError, SessionLockLostError

from bothends.brokers.contract import Partition
from bothends.brokers.queue.contract import QueueDelivery, QueueLost
from bothends.brokers.servicebus.messages import record_of
from bothends.brokers.servicebus.namespace import Namespace, ServiceBusEntityPath, translated
from bothends.brokers.servicebus.sdk import ANSWER_S, ignore_lock_time, keep_to_one_thread, open_within
from bothends.core.backoff import Backoff
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, PublishError

_AHEAD = 50
"""Unsettled messages of one receiver. The SDK may hold as many more of a session."""
_ARRIVED_BYTES = 16 * 1024 * 1024
"""No more messages are read while this many bytes wait here."""
_LOOK_S = 0.02
"""Seconds that one short receive waits on a connection."""
_FIRST_S = 1.0
"""Seconds that a receiver waits for the first message of a session."""
_TURN_S = 10.0
"""Seconds after which a receiver leaves a session that never runs empty, so that other sessions get a turn."""
_ASKING_S = 1.0
"""Seconds after a call of ``take`` for which messages are read."""
_AGAIN = Backoff(0.1, 2.0)


class ServiceBusQueueInfo(NamedTuple):
    address: ServiceBusEntityPath
    has_sessions: bool
    lock_s: float
    id: str


@dataclass(slots=True)
class _LockedMessage:
    message: ServiceBusReceivedMessage
    since_s: float
    """When the message's own lock began or was renewed. A session has one lock for all its messages."""


@dataclass(slots=True, eq=False)
class _ServiceBusReceiverState:
    """The locked messages and pending acknowledgements of one Service Bus receiver. Only the receiver's thread uses
    ``held``."""

    since_s: float
    """When the session's lock, or else the oldest one, began or was renewed."""
    held: dict[int, _LockedMessage] = field(default_factory=dict)
    done: deque[int] = field(default_factory=deque)
    stirred: threading.Event = field(default_factory=threading.Event)


class ServiceBusSessionReader:
    """Reads a Service Bus subscription or queue. Implements ``Reader``.

    One thread waits for a session. Each thread that gets one starts another, up to the URL's ``sessions``. A thread ends when
    its wait times out while another thread is waiting too. A queue without sessions has one thread.
    """

    def __init__(
        self, namespace: Namespace, source: ServiceBusQueueInfo, partition: Partition, wake: Callable[[], None]
    ) -> None:
        self.problem: PublishError | None = None
        self._namespace, self._source, self._partition, self._wake = namespace, source, partition, wake
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []
        self._working: set[threading.Thread] = set()
        self._waiting: set[threading.Thread] = set()
        self._hands: set[_ServiceBusReceiverState] = set()
        self._unsettled: dict[int, _ServiceBusReceiverState] = {}
        self._arrived: deque[QueueDelivery] = deque()
        self._arrived_bytes = self._failures = 0
        self._room = 0
        """How many more messages the worker wants than have arrived."""
        self._owed = False
        """Whether the worker's demand has not reached the broker yet. The demand stays in force until then. Otherwise a queue
        that must first be connected would always lose to the worker's other queues."""
        self._polled_s = self._asked_s = self._not_before_s = float("-inf")
        self._lost: QueueLost | None = None
        self._failure: Exception | None = None
        self._stopping = self._closed = False

    # The poll thread

    def take(self, most: int) -> list[QueueDelivery]:
        now_s = time.monotonic()
        with self._lock:
            if self._failure is not None:
                raise self._failure
            if any(state.since_s + self._source.lock_s <= now_s for state in set(self._unsettled.values())):
                self._lost = self._lost or QueueLost(f"a lock was not renewed for {self._source.lock_s:g} s")
            if self._lost is not None:
                raise self._lost
            self._polled_s = now_s
            if most or not self._owed:
                self._room = 0 if self._stopping else most - len(self._arrived)
                self._owed = self._room > 0
            if most:
                self._asked_s = now_s
            if self._room > 0:
                self._start(1)
                if not self._source.has_sessions:
                    for state in self._hands:
                        state.stirred.set()
            taken = [self._arrived.popleft() for _ in range(min(most, len(self._arrived)))]
            self._arrived_bytes -= sum(len(delivery.record.value or b"") for delivery in taken)
        return taken

    def settle(self, offsets: Sequence[int]) -> None:
        with self._lock:
            self._asked_s = time.monotonic()  # a worker that was busy is about to ask, so its receiver stays
            for offset in offsets:
                if (state := self._unsettled.pop(offset, None)) is not None:
                    state.done.append(offset)
                    state.stirred.set()

    def stop_taking(self) -> None:
        with self._lock:
            self._stopping, self._room, self._owed = True, 0, False

    def close(self, timeout_s: float) -> None:
        """Stops the receiver threads, and waits up to ``timeout_s`` for them. The SDK cannot interrupt a wait for a session, so
        such a thread ends later by itself, and gives back what it receives."""
        started_s = time.monotonic()
        with self._lock:
            self._closed = True
            threads = [(thread, min(timeout_s, 1.0) if thread in self._waiting else timeout_s) for thread in self._threads]
            for state in self._hands:
                state.stirred.set()
        for thread, limit_s in threads:
            thread.join(max(0.0, started_s + limit_s - time.monotonic()))

    # Threads

    def _wanted(self) -> bool:
        return (
            not (self._closed or self._stopping)
            and self._lost is None
            and (self._owed or time.monotonic() < self._asked_s + _ASKING_S)
            and self._arrived_bytes < _ARRIVED_BYTES
        )

    def _start(self, waiting: int) -> None:
        """Starts receiver threads until ``waiting`` of them wait for messages, within the limit on threads. The caller holds
        the lock."""
        most = self._namespace.sessions if self._source.has_sessions else 1
        while (
            len(self._waiting) < waiting
            and len(self._working) < most
            and self._wanted()
            and time.monotonic() >= self._not_before_s
        ):
            after_gap = bool(self._threads) and not self._working
            thread = threading.Thread(
                target=self._run, args=(after_gap,), name="bothends-receive", daemon=True, **empty_context()
            )
            thread.start()
            self._threads = [*(other for other in self._threads if other.is_alive()), thread]
            self._working.add(thread)
            self._waiting.add(thread)

    def _run(self, after_gap: bool) -> None:
        try:
            with translated(self._source.address):
                if after_gap:
                    self._check_source()
                while self._turn():
                    pass
        except PublishError as error:
            with self._lock:
                if time.monotonic() >= self._not_before_s:  # threads that fail together count once
                    self._failures += 1
                    self._not_before_s = time.monotonic() + _AGAIN.after(self._failures)
                self.problem = error
                if error.reason == "unknown_topic":
                    self._lost = QueueLost(str(error), deleted=True)
        except Exception as error:  # the poll thread raises it
            self._failure = error
        finally:
            with self._lock:
                self._working.discard(threading.current_thread())
                self._waiting.discard(threading.current_thread())
            self._wake()

    def _check_source(self) -> None:
        """Raises PublishError if the queue or subscription was deleted and created again, since a new one reuses the old
        sequence numbers. Only a connected receiver would notice the deletion by itself."""
        address = self._source.address
        with self._namespace.management() as admin:
            counts = (
                admin.get_subscription_runtime_properties(*address)
                if address.subscription
                else admin.get_queue_runtime_properties(address.name)
            )
        if str(counts.created_at_utc or "") != self._source.id:
            raise PublishError(f"{address} was deleted and created again", blame=Blame.TOPIC, reason="unknown_topic")

    def _turn(self) -> bool:
        """Waits for a session, and reads it. Returns whether this thread goes on."""
        me = threading.current_thread()
        wait_s = self._namespace.wait_s if self.problem is None else min(self._namespace.wait_s, 1.0)  # to see an outage end
        with self._namespace.client(wait_s + ANSWER_S) as client:
            receiver = self._accept(client, wait_s)
            with self._lock:
                self.problem, self._failures = None, 0
                self._waiting.discard(me)
                self._owed = self._owed and receiver is not None
                if receiver is not None and self._room > 0:
                    self._start(len(self._waiting) + 1)
            if receiver is not None:
                self._serve(receiver)
        with self._lock:
            if not self._wanted() or self._room <= 0 or (receiver is None and self._waiting):
                return False
            self._waiting.add(me)
            return True

    def _accept(self, client: ServiceBusClient, wait_s: float) -> ServiceBusReceiver | None:
        address, started_s = self._source.address, time.monotonic()
        options: dict[str, Any] = {"socket_timeout": _LOOK_S, "timeout": ANSWER_S}
        if self._source.has_sessions:
            # Without prefetch, the SDK gives back a message that arrives between two calls, and the next could overtake it.
            options.update(session_id=NEXT_AVAILABLE_SESSION, max_wait_time=wait_s, prefetch_count=_AHEAD, keep_alive=0)
        if address.subscription:
            receiver = client.get_subscription_receiver(*address, **options)
        else:
            receiver = client.get_queue_receiver(address.name, **options)
        try:
            open_within(wait_s + ANSWER_S, receiver)
        except OperationTimeoutError:
            if time.monotonic() >= started_s + wait_s + ANSWER_S:  # the service has not answered at all
                raise
            return None
        keep_to_one_thread(receiver)
        ignore_lock_time(receiver)
        return receiver

    # One receiver

    def _serve(self, receiver: ServiceBusReceiver) -> None:
        state, why = _ServiceBusReceiverState(time.monotonic()), "its connection has failed"
        with self._lock:
            self._hands.add(state)
        try:
            self._read(receiver, state)
        except SessionLockLostError, MessageLockLostError:
            why = "its lock has expired"
        finally:
            with self._lock:
                self._hands.discard(state)
                if state in self._unsettled.values():
                    self._lost = self._lost or QueueLost(f"a receiver has lost its messages: {why}")

    def _read(self, receiver: ServiceBusReceiver, state: _ServiceBusReceiverState) -> None:
        started_s, has_sessions, got_any = time.monotonic(), self._source.has_sessions, False
        while True:
            closed = self._closed
            state.stirred.clear()
            while state.done:
                receiver.complete_message(state.held.pop(state.done.popleft()).message)
                self._renew(receiver, state)
            if closed:
                if not has_sessions:  # closing a session gives all of its messages back
                    for held in state.held.values():
                        receiver.abandon_message(held.message)
                return
            self._renew(receiver, state)
            age_s = time.monotonic() - started_s
            reads = self._wanted() and len(state.held) < _AHEAD and not (has_sessions and age_s > _TURN_S)
            if reads and not has_sessions and self._room <= 0:
                state.stirred.wait(5 * _LOOK_S)
                continue
            messages = self._receive(receiver, state) if reads else []
            if reads and not messages and not has_sessions:
                with self._lock:
                    self._owed = False
            if messages:
                got_any = True
                self._hand_over(state, messages)
            elif not state.held and (not reads or not has_sessions or got_any or age_s > _FIRST_S):
                return
            if state.held:
                state.stirred.wait(_LOOK_S if messages else 5 * _LOOK_S)

    def _receive(self, receiver: ServiceBusReceiver, state: _ServiceBusReceiverState) -> list[ServiceBusReceivedMessage]:
        """Receives the next messages. Without sessions it takes only as many as the worker wants, because giving a message back
        counts as a delivery, while closing a session does not."""
        most = _AHEAD - len(state.held)
        if not self._source.has_sessions:
            most = max(1, min(most, self._room))
        if state.held or self._source.has_sessions:
            return receiver.receive_messages(most, max_wait_time=_LOOK_S)
        with self._lock:
            self._waiting.add(threading.current_thread())
        messages = receiver.receive_messages(most, max_wait_time=self._namespace.wait_s)
        with self._lock:
            self._waiting.discard(threading.current_thread())
        return messages

    def _hand_over(self, state: _ServiceBusReceiverState, messages: Sequence[ServiceBusReceivedMessage]) -> None:
        now_s = time.monotonic()
        taken = [
            QueueDelivery(record_of(self._partition, self._source.id, message), None, bool(message.delivery_count))
            for message in messages
        ]
        with self._lock:
            self._owed = False
            if not self._source.has_sessions and not state.held:
                state.since_s = now_s
            for delivery, message in zip(taken, messages, strict=True):
                offset = delivery.record.origin.offset
                if offset in self._unsettled or offset in state.held:
                    self._lost = self._lost or QueueLost("a message was redelivered, so its lock had expired")
                    break
                ignore_lock_time(message)
                state.held[offset], self._unsettled[offset] = _LockedMessage(message, now_s), state
                self._arrived.append(delivery)
                self._room -= 1
                self._arrived_bytes += len(delivery.record.value or b"")
        self._wake()

    def _renew(self, receiver: ServiceBusReceiver, state: _ServiceBusReceiverState) -> None:
        """Renews locks of which a third has passed, if the worker has polled since."""
        now_s, lock_s = time.monotonic(), self._source.lock_s
        if state.held and state.since_s + lock_s <= now_s:
            raise MessageLockLostError
        due_s = self._polled_s - lock_s / 3
        if self._source.has_sessions:
            if state.since_s < due_s:
                receiver.session.renew_lock(timeout=ANSWER_S)
                ignore_lock_time(receiver)
                state.since_s = now_s
            return
        for held in state.held.values():
            if held.since_s < due_s:
                receiver.renew_message_lock(held.message, timeout=ANSWER_S)
                ignore_lock_time(held.message)
                held.since_s = now_s
        state.since_s = min((held.since_s for held in state.held.values()), default=now_s)
