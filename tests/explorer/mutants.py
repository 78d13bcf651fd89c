"""Mutants: small wrongs in the crash-relevant code of relay, worker and effects, put in one at a time.

Each replaces one function. Most drop, add or reorder statements of a step function, so that they live on whatever database call
comes next; none changes what the explorer does.
"""

from __future__ import annotations

import copy
import re
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from bothends.brokers.contract import BatchReport
from bothends.brokers.log.broker import LogBroker, LogPublisher
from bothends.brokers.log.subscription import LogSubscription
from bothends.core import effect_states
from bothends.core.consuming import DeliveryOutcome
from bothends.core.positions import OffsetTracker
from bothends.core.relay_rules import FetchedOutboxPage
from bothends.engine.handling.running import once as effects
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.engine.handling.running.runner import SyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.blame import FailingMessageIsolator
from bothends.engine.handling.transactions.commands import ControlCommand
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from bothends.engine.handling.transactions.transaction import MessageProcessorBase
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.stores.common.effects import ExternalCallSteps
from bothends.stores.inbox_types import InboxAdmission
from bothends.stores.sqlite import relay as sqlite_relay
from bothends.stores.sqlite.connection import SqliteConnection
from bothends.stores.sqlite.inbox import SqliteInbox
from bothends.stores.sqlite.outbox import SqliteOutbox
from bothends.stores.sqlite.relay import SqliteOutboxReader
from bothends.stores.steps import Sql, SqlResult

__all__ = ["MUTANTS", "Mutant"]

Replace = Callable[[Any], Any]


@dataclass(frozen=True)
class Mutant:
    name: str
    owner: Any
    attribute: str
    replace: Replace
    """Given the function as it is, returns the wrong one."""

    def __str__(self) -> str:
        return self.name


# Ways of being wrong


def answers(value: Any) -> Replace:
    """Asks the database nothing."""

    def replace(plain: Any) -> Any:
        def steps(*_: Any, **__: Any) -> Any:
            yield from ()
            return copy.copy(value)

        return steps

    return replace


def without(pattern: str, count: int = 0) -> Replace:
    """Leaves out the statements that match; they seem to have changed ``count`` rows."""

    def change(statement: Sql) -> Sql | SqlResult:
        return SqlResult([], count) if re.search(pattern, statement.text) else statement

    return _changed(change)


def altered(pattern: str, by: str) -> Replace:
    """Changes the text of statements."""
    return _changed(lambda statement: statement._replace(text=re.sub(pattern, by, statement.text)))


def _changed(change: Callable[[Sql], Sql | SqlResult]) -> Replace:
    """Statements pass ``change``, which may answer them itself; errors go to whoever asked."""

    def replace(plain: Any) -> Any:
        def steps(*arguments: Any, **options: Any) -> Any:
            inner = plain(*arguments, **options)
            answer: Any = None
            error: BaseException | None = None
            try:
                while True:
                    statement = inner.throw(error) if error is not None else inner.send(answer)
                    asked = change(statement) if isinstance(statement, Sql) else statement
                    try:
                        answer, error = (asked if isinstance(asked, SqlResult) else (yield asked)), None
                    except BaseException as raised:
                        answer, error = None, raised
            except StopIteration as done:
                return done.value

        return steps

    return replace


def committed_after(plain: Any) -> Any:
    """What it has written is committed at once."""

    def steps(*arguments: Any, **options: Any) -> Any:
        value = yield from plain(*arguments, **options)
        yield Sql("commit", rows=False)
        yield Sql("begin immediate", rows=False)
        return value

    return steps


def nothing(plain: Any) -> Any:
    """A plain method that does nothing."""
    return lambda *_, **__: None


def before(command: Callable[..., Any]) -> Replace:
    """Does something else first."""

    def replace(plain: Any) -> Any:
        def method(self: Any, *arguments: Any, **options: Any) -> Any:
            command(self, *arguments)
            return plain(self, *arguments, **options)

        return method

    return replace


# The inbox and what is parked


def _all_fresh(plain: Any) -> Any:
    def admit(self: Any, consumer: int, entries: Any, **options: Any) -> Any:
        admitted = yield from plain(self, consumer, entries, **options)
        return InboxAdmission({entry[:2] for entry in entries}, *admitted[1:])

    return admit


def _parked_without_a_letter(self: FetchedBatchProcessor, delivery: Any, book: Any, **_: Any) -> None:
    book.outcomes.append((delivery, DeliveryOutcome.PARKED))


def _processed_though_failed(self: FetchedBatchProcessor, delivery: Any, failure: Any, waiting: Any, book: Any) -> None:
    book.outcomes.append((delivery, DeliveryOutcome.PROCESSED))


def _parked_without_a_block(plain: Any) -> Any:
    def fail(self: FetchedBatchProcessor, delivery: Any, failure: Any, waiting: Any, book: Any) -> None:
        plain(self, delivery, failure, waiting, book)
        book.blocks.clear()

    return fail


def _ignoring_what_waits(plain: Any) -> Any:
    return lambda self, delivery, waiting, book: plain(self, delivery, {}, book)


def _not_taken_back(plain: Any) -> Any:
    def succeed(self: Any, delivery: Any, settled: Any) -> None:
        plain(self, delivery, settled)
        settled.removed.clear()

    return succeed


def _next_of_the_tail(plain: Any) -> Any:
    def select(self: Any) -> Any:
        yield from ()
        return [self._unsettled[-1]]

    return select


def _goes_on_behind_a_failure(plain: Any) -> Any:
    def fail(self: Any, delivery: Any, failure: Any, settled: Any) -> bool:
        plain(self, delivery, failure, settled)
        settled.state = settled.postponed = None
        settled.removed.append(delivery.stored.position)
        return True

    return fail


def _all_taken(plain: Any) -> Any:
    def take(self: Any, consumer: int, names: Any) -> Any:
        yield from plain(self, consumer, names)
        return set(names)

    return take


# Commits and rollbacks


def _swallowing_commit(plain: Any) -> Any:
    def commit(self: MessageProcessorBase, transaction: str, *, last: bool) -> Any:
        try:
            yield from plain(self, transaction, last=last)
        except Exception:
            if last:
                self.marker.id = None

    return commit


def _rolling_back(plain: Any) -> Any:
    def commit(self: MessageProcessorBase, transaction: str, *, last: bool) -> Any:
        yield ControlCommand.ROLLBACK

    return commit


def _outage_is_done(plain: Any) -> Any:
    """An outage ends a batch as if it had gone well."""

    def commands(self: FetchedBatchProcessor) -> Any:
        try:
            yield from plain(self)
        except Exception:
            for delivery in self.deliveries:
                delivery.outcome = delivery.outcome or DeliveryOutcome.PROCESSED

    return commands


def _without_rollback(plain: Any) -> Any:
    return lambda self: None


# Effects


def _returns_for(state: Any, move: Any) -> Replace:
    def replace(plain: Any) -> Any:
        return lambda found, **options: move if found is state else plain(found, **options)

    return replace


# The relay and the broker's clients


def _settle_first(self: PublishPipeline, batch: Any) -> None:
    self._settle_table_batches([batch])


def _forgets_failures(plain: Any) -> Any:
    return lambda self, reports: plain(self, [report._replace(failures={}) for report in reports])


def _reports_at_once(plain: Any) -> Any:
    """What waits is reported as confirmed, and written at the next look."""
    told: set[int] = set()

    def poll(self: LogPublisher, timeout_s: float) -> Any:
        if self._waiting and id(self) not in told:
            told.add(id(self))
            self._unreported = 0
            return [BatchReport(batch, {}) for batch, _ in self._waiting]
        told.discard(id(self))
        plain(self, timeout_s)
        return []

    return poll


def _reversed_rows(plain: Any) -> Any:
    def fetch(self: SqliteOutboxReader, streams: Any, **options: Any) -> Any:
        page: FetchedOutboxPage = yield from plain(self, streams, **options)
        page.rows.reverse()
        return page

    return fetch


def _skips_the_first(plain: Any) -> Any:
    def fetch(self: SqliteOutboxReader, streams: Any, **options: Any) -> Any:
        page: FetchedOutboxPage = yield from plain(self, streams, **options)
        del page.rows[:1]
        return page

    return fetch


def _window_is_done(plain: Any) -> Any:
    """After a failure everything in flight counts as confirmed."""

    def recover(self: PublishPipeline) -> Any:
        for batch in self.window:
            batch.done, batch.failures = True, {}
        return plain(self)

    return recover


def _stores_what_was_handed_out(plain: Any) -> Any:
    def hand_out(self: Any, partition: Any, *offsets: int) -> None:
        plain(self, partition, *offsets)
        self.settle(partition, *offsets)

    return hand_out


def _acknowledging_first(plain: Any) -> Any:
    return lambda self, *arguments, **options: plain(self, *arguments, **options | {"at_most_once": True})


def _only_the_first(plain: Any) -> Any:
    return lambda self, batch, records: plain(self, batch, records[:1])


def _without_error(plain: Any) -> Any:
    def call(self: SyncHandlerRunner, command: Any, connection: Any) -> Any:
        called = yield from plain(self, command, connection)
        called.error = None
        return called

    return call


def _not_emitted(plain: Any) -> Any:
    def emit(self: HandlerScope, event: object, arguments: dict[str, Any]) -> str:
        made: str = plain(self, event, arguments)
        self._link.guard.emitted.pop()
        return made

    return emit


def _without_deleting(plain: Any) -> Any:
    return lambda me, statements: plain(me, [s for s in statements if "delete" not in s.text])


MUTANTS = [
    Mutant("the inbox row is not written", SqliteInbox, "admit", without("insert into bothends_inbox")),
    Mutant("a copy counts as new", SqliteInbox, "admit", _all_fresh),
    Mutant(
        "a copy replaces the inbox row",
        SqliteInbox,
        "admit",
        altered("on conflict do nothing", "on conflict do update set state = 'p'"),
    ),
    Mutant("the inbox row is committed apart", SqliteInbox, "admit", committed_after),
    Mutant("waiting keys are not seen", SqliteInbox, "blocked", answers({})),
    Mutant("waiting keys are ignored", FetchedBatchProcessor, "_settle_if_not_runnable", _ignoring_what_waits),
    Mutant("a parked message is not stored", SqliteInbox, "park", without("insert into bothends_parked")),
    Mutant("its key does not wait", SqliteInbox, "park", without("insert into bothends_blocked_keys")),
    Mutant("parking is committed apart", SqliteInbox, "park", committed_after),
    Mutant("parked without a letter", FetchedBatchProcessor, "_park_message", lambda plain: _parked_without_a_letter),
    Mutant("a failure counts as done", FetchedBatchProcessor, "_record_failure", lambda plain: _processed_though_failed),
    Mutant("a failure parks but does not block", FetchedBatchProcessor, "_record_failure", _parked_without_a_block),
    Mutant("a dead letter is not written", SqliteInbox, "dead_letter", answers(None)),
    Mutant("no key is ever due", SqliteInbox, "lease_due", answers([])),
    Mutant("a leased key shows no message", SqliteInbox, "heads", answers([])),
    Mutant("the key retry takes the newest first", ParkedKeyRetrier, "_select_next_messages", _next_of_the_tail),
    Mutant("the key retry does not look whether it is done", SqliteInbox, "take", _all_taken),
    Mutant("a drained message stays parked", SqliteInbox, "remove", answers(None)),
    Mutant("a drained message is not taken out", ParkedKeyRetrier, "_record_success", _not_taken_back),
    Mutant("draining is committed before the handlers", SqliteInbox, "take", committed_after),
    Mutant("the key is never freed", SqliteInbox, "free", answers(False)),
    Mutant("a failed head is not counted", SqliteInbox, "postpone", answers(None)),
    Mutant("a failed head keeps its lease", SqliteInbox, "reset", answers(None)),
    Mutant("the key retry goes on behind a failure", ParkedKeyRetrier, "_record_failure", _goes_on_behind_a_failure),
    Mutant("a failed COMMIT passes", MessageProcessorBase, "_check_and_commit", _swallowing_commit),
    Mutant("an outage ends a batch as done", FetchedBatchProcessor, "commands", _outage_is_done),
    Mutant("COMMIT rolls back", MessageProcessorBase, "_check_and_commit", _rolling_back),
    Mutant("a failed run is not charged", FailingMessageIsolator, "_count_failed_attempt", nothing),
    Mutant("a failed run is not rolled back", SqliteConnection, "rollback", _without_rollback),
    Mutant("emitted events are not written", SqliteOutbox, "add", answers(None)),
    Mutant("emitted events are committed apart", SqliteOutbox, "add", committed_after),
    Mutant("an effect is not recorded before the call", ExternalCallSteps, "start", answers(1)),
    Mutant("an effect's result is not kept", ExternalCallSteps, "complete", answers(True)),
    Mutant(
        "an effect that is done is called again",
        effects,
        "next_move",
        _returns_for(effect_states.OutsideCallStatus.COMPLETED, effect_states.OutsideCallNextAction.CALL),
    ),
    Mutant(
        "an unknown effect is called again unasked",
        effects,
        "next_move",
        _returns_for(effect_states.OutsideCallStatus.UNKNOWN, effect_states.OutsideCallNextAction.CALL),
    ),
    Mutant(
        "an effect in progress is called again unasked",
        effects,
        "next_move",
        _returns_for(effect_states.OutsideCallStatus.IN_PROGRESS, effect_states.OutsideCallNextAction.CALL),
    ),
    Mutant("an effect's key is made anew", effects, "effect_key", lambda plain: lambda *_: str(uuid.uuid4())),
    Mutant(
        "the other side's error is taken for a no", ExternalCallSteps, "fail", altered("state = :state", "state = 'not_sent'")
    ),
    Mutant("the relay marks before the confirmation", PublishPipeline, "send", before(_settle_first)),
    Mutant("the relay forgets failures", PublishPipeline, "_apply_publisher_reports", _forgets_failures),
    Mutant("after a failure all in flight counts as confirmed", PublishPipeline, "recover", _window_is_done),
    Mutant("the relay never marks", PublishPipeline, "_settle_table_batches", nothing),
    Mutant("published rows are not deleted", sqlite_relay, "fenced", _without_deleting),
    Mutant("the relay reads backwards", SqliteOutboxReader, "fetch", _reversed_rows),
    Mutant("the relay skips a row", SqliteOutboxReader, "fetch", _skips_the_first),
    Mutant("the client reports before it has written", LogPublisher, "poll", _reports_at_once),
    Mutant("the position is stored when records are handed out", OffsetTracker, "hand_out", _stores_what_was_handed_out),
    Mutant("a rewind is forgotten", LogSubscription, "rewind", nothing),
    Mutant("the position is stored before anything is done", LogBroker, "subscribe", _acknowledging_first),
    Mutant("the client drops what does not fit", LogPublisher, "send", _only_the_first),
    Mutant("a handler's error is lost", SyncHandlerRunner, "_call_handler_traced", _without_error),
    Mutant("an emitted event is forgotten on the way", HandlerScope, "emit", _not_emitted),
]
