"""Mutants that the models must catch: those of the explorer that have to do with several, and some that only several show."""

from __future__ import annotations

from itertools import islice
from typing import Any

from msgspec.structs import force_setattr, replace

from bothends.core import connection_loans
from bothends.engine.relay.lease import LeasedRelayLoop
from bothends.engine.relay.page_fetcher import RelayBlockedKeyFinder
from bothends.engine.relay.pipeline import PublishPipeline
from bothends.engine.relay.retries import HeldEventPublisher
from bothends.engine.worker.dispatcher import KeyOrderDispatcher
from bothends.engine.worker.in_flight import InFlightTracker
from bothends.errors import Blame
from bothends.features.lost_events.later_events import LaterEventIdsHeaderWriter
from bothends.features.lost_events.manifest_writer import EventManifestWriter
from bothends.stores.lost_events.resends import ResendPlan
from bothends.stores.sqlite import relay as sqlite_relay
from bothends.stores.sqlite.hosts import SqliteSessionTerminator
from bothends.stores.sqlite.inbox import SqliteInbox
from bothends.stores.sqlite.relay import SqliteHeldOutboxEvents, SqliteRelayLeases
from tests.engine.models.grounds import Ground
from tests.explorer.mutants import MUTANTS, Mutant, altered, answers

__all__ = [
    "OF_HANDOVERS",
    "OF_HISTORIES",
    "OF_HUNG_HANDLER",
    "OF_LOANS",
    "OF_LOST_ANSWERS",
    "OF_RELAYS",
    "OF_RESENDS",
    "OF_WORKERS",
]


def _never(plain: Any) -> Any:
    """An attribute that stays empty, whatever it is given."""
    return property(lambda self: [], lambda self, value: None)


def _without(trigger: str) -> Any:
    """A database that lacks this trigger."""

    def replace(plain: Any) -> Any:
        def connect(self: Ground) -> Any:
            connection = plain(self)
            connection.driver.execute(f"drop trigger if exists {trigger}")
            return connection

        return connect

    return replace


def _kept(plain: Any) -> Any:
    """A loan that has ended can be given back."""

    def write_off(self: Any, loan: Any, now_s: float) -> None:
        plain(self, loan, now_s)
        loan.state = connection_loans.ConnectionLoanState.LENT

    return write_off


def _charging_anybody(plain: Any) -> Any:
    """Whatever goes wrong counts as the event's fault."""

    def judge(self: HeldEventPublisher, row: Any, error: Any) -> None:
        if error is not None:
            error.blame = Blame.MESSAGE
        plain(self, row, error)

    return judge


def _holding_no_key(plain: Any) -> Any:
    """The claimed record waits by itself."""

    def hold_back(self: KeyOrderDispatcher, items: Any, names: Any, is_claimed: Any) -> Any:
        for item, name in zip(items, names, strict=True):
            if is_claimed(name):
                force_setattr(item, "key", None)
                self._queue[item] = item
        return plain(self, items, names, is_claimed)

    return hold_back


def _the_explorers(*names: str) -> list[Mutant]:
    found = [mutant for mutant in MUTANTS if mutant.name in names]
    assert len(found) == len(names), f"{set(names) - {mutant.name for mutant in found}}"
    return found


OF_HISTORIES = [
    Mutant("lanes are given up with batches in flight", LeasedRelayLoop, "_leaving_batches", _never),
    Mutant("a key that was free stays free", RelayBlockedKeyFinder, "clear_cache", lambda plain: lambda self: None),
    Mutant(
        "a copy does not name the events in flight",
        LaterEventIdsHeaderWriter,
        "complete_headers",
        lambda plain: lambda self, rows, in_flight, keeping: plain(self, rows, [], keeping),
    ),
]
"""Each is caught by a history of its own (``test_histories.py``), which chance does not find in every 150 examples."""

OF_HANDOVERS = [
    Mutant("nobody waits for a claim", InFlightTracker, "set_claims_of_others", lambda plain: lambda self, names: None),
    Mutant("a run ends with its partition", InFlightTracker, "begin", lambda plain: InFlightTracker.may_begin),
    Mutant("a claimed message does not hold its key", KeyOrderDispatcher, "hold_back", _holding_no_key),
]
"""Caught by the history of ``test_handovers.py``."""

OF_RELAYS = [
    Mutant(
        "a relay that was fenced off goes on",
        sqlite_relay,
        "fenced",
        altered("where id = :me", "where :me > 0 union all select 1"),
    ),
    Mutant(
        "lanes of others are taken",
        SqliteRelayLeases,
        "take",
        altered(
            r"where relay is null and lane in.*limit :lanes\)",
            "where lane in (select lane from bothends_relay_lanes order by lane limit :lanes)",
        ),
    ),
    Mutant(
        "a lease that is over is not ended",
        SqliteRelayLeases,
        "expire",
        altered("delete from bothends_relays where id", "delete from bothends_relays where 0 and id"),
    ),
    Mutant("a dead relay's lanes stay its own", SqliteRelayLeases, "leave", altered("set relay = null", "set relay = relay")),
    Mutant("held keys are overlooked", SqliteHeldOutboxEvents, "blocked", answers(set())),
    Mutant("a held key's next row is not woken", Ground, "connect", _without("bothends_held_deleted")),
    Mutant("the broker's faults are charged to events", HeldEventPublisher, "_record_probe_outcome", _charging_anybody),
    *_the_explorers(
        "the relay marks before the confirmation",
        "the relay forgets failures",
        "after a failure all in flight counts as confirmed",
        "the relay never marks",
        "the relay reads backwards",
        "the relay skips a row",
    ),
]

OF_RESENDS = [
    Mutant(
        "what is gathered is not stored before its events are done",
        PublishPipeline,
        "run_fenced",
        lambda plain: lambda self, steps: self.begin_fenced(steps)(),
    ),
    Mutant(
        "a copy does not name the events that were published meanwhile",
        LaterEventIdsHeaderWriter,
        "_read_later_ids",
        altered("where id > :after", "where 0 and id > :after"),
    ),
    Mutant(
        "a copy names only the first later events",
        ResendPlan,
        "later",
        lambda plain: lambda self, event, place: islice(plain(self, event, place), 1),
    ),
    Mutant(
        "a manifest is not added to the outbox", EventManifestWriter, "_add_to_outbox", lambda plain: lambda self, topic: None
    ),
]

OF_LOANS = [
    Mutant("a lost connection is lent again", connection_loans.ConnectionAllocator, "write_off", _kept),
    Mutant("no consumer gets an extra connection", connection_loans, "STARVED_S", lambda plain: 1e9),
    Mutant("surplus connections stay", connection_loans, "IDLE_S", lambda plain: 1e9),
]

OF_WORKERS = [
    Mutant("a key retry does not look whether the key is still its own", SqliteInbox, "hold", answers(True)),
    Mutant(
        "messages of one key go to any slot",
        KeyOrderDispatcher,
        "add",
        lambda plain: lambda self, items: plain(self, [replace(item, key=None) for item in items]),
    ),
    *_the_explorers(
        "the inbox row is not written",
        "a copy counts as new",
        "the inbox row is committed apart",
        "waiting keys are not seen",
        "its key does not wait",
        "the key retry takes the newest first",
        "a drained message is not taken out",
        "a drained message stays parked",
        "the key is never freed",
        "an effect's result is not kept",
        "an effect is not recorded before the call",
        "an effect's key is made anew",
        "the position is stored when records are handed out",
        "the position is stored before anything is done",
    ),
]

OF_HUNG_HANDLER = [Mutant("a handler that hangs keeps its transaction", SqliteSessionTerminator, "end", answers(None))]
OF_LOST_ANSWERS = _the_explorers("an unknown effect is called again unasked")
