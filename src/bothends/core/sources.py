"""Decides whether a relay reads PostgreSQL's write-ahead log or polls the outbox table.

The stored position guarantees that every event whose transaction committed before it is done. If the replication slot is ahead
of that position, another client has moved the slot.
"""

import enum
import re
from typing import Literal, NamedTuple

from bothends.core.backoff import Backoff

MEGABYTE = 1024 * 1024
SERVER_MIN = 140_000
"""The oldest server version that can send its log in binary form."""
AGAIN = Backoff(0.2, 30.0)
"""Pauses between two attempts to read the log."""

BEGINS, TAKES_OVER, STANDS_BY = "about to switch to the WAL", "takes over the slot", "another relay reads the log"
SEAM, LEAD = "publishing older rows before it reads the WAL", "the relay that is to read the log still polls"
ON_THE_WAY = frozenset({"", BEGINS, TAKES_OVER, STANDS_BY, SEAM, LEAD})
"""Reasons for polling that are no problem: this relay will soon read the log, or another one does."""
POLLING_IS_NORMAL = "which is normal and needs no action"
"""Added where a relay with ``relay_source=auto`` is reported to poll, if ``is_normal_reason`` holds."""


def shown_reason(stored: str) -> str:
    """Returns the text that people are shown for a relay's stored reason. Releases compare the stored texts, so those stay."""
    return "no relay is reading the WAL" if stored == LEAD else stored


class WalUnavailableReason(enum.Enum):
    """Why a relay cannot read the write-ahead log: the ``text`` that the relay stores, and the ``remedy`` that ``health``
    shows.

    Only the text is stored, also by relays of earlier releases, so a text must never change.
    """

    STANDBY = "the server is a stand-by", "give relays the URL of the primary"
    OLD_SERVER = "the server is older than PostgreSQL 14", "upgrade the server, or set relay_source = poll"
    WAL_LEVEL = (
        "wal_level of the server is not logical",
        "set wal_level = logical on the server (on RDS and Aurora: rds.logical_replication = 1) and restart it",
    )
    NO_PRIVILEGE = (
        "the role has no REPLICATION attribute",
        "let a superuser run `alter role ... replication` for the relay's role (on RDS: grant it rds_replication)",
    )
    MIXED_SOURCES = (
        "another relay of this outbox was told to read elsewhere",
        "give all relays of this outbox the same relay_source",
    )
    NO_FREE_SENDER = "no WAL sender is free (max_wal_senders)", "raise max_wal_senders and restart the server"
    NO_FREE_SLOT = (
        "no replication slot is free (max_replication_slots)",
        "raise max_replication_slots and restart the server, or drop slots that no client reads",
    )
    SLOT_CREATED_ELSEWHERE = (
        "another session is making the slot, which waits for open transactions",
        "end the transactions that it waits for, or wait",
    )
    CREATING_SLOT = "the slot waits for open transactions", "end long transactions (pg_stat_activity), or wait"
    OVER_BUDGET = (
        "the WAL budget of {} MB was reached",
        "make sure that the broker accepts events as fast as they are added, or raise wal_budget_mb",
    )
    POOLED = (
        "the URL leads to a pooler, which has refused the replication connection",
        "start `bothends relay` with the server's own URL as its database_url",
    )
    # For these two, the relay stores the text of an error.
    NO_HBA_ENTRY = "", ("add a line to pg_hba.conf that allows the relay's role to connect, and reload the server")
    OTHER = (
        "",
        "fix the reason given: the server must allow reading the write-ahead log (wal_level = logical, a role with "
        "REPLICATION, a free slot and WAL sender, a line in pg_hba.conf)",
    )

    def __init__(self, text: str, remedy: str) -> None:
        self.text = text
        self.remedy = remedy


def is_normal_reason(stored: str) -> bool:
    """Returns whether a relay polls only for the moment, or because the server is simply not set up for reading the WAL."""
    reasons = WalUnavailableReason
    return stored in ON_THE_WAY or any(
        stored == reason.text for reason in (reasons.WAL_LEVEL, reasons.NO_PRIVILEGE, reasons.POOLED, reasons.OLD_SERVER)
    )


_BY_TEXT = {reason.text: reason for reason in WalUnavailableReason if reason.text}
_BY_SERVER_SETTING = {
    "wal_level": WalUnavailableReason.WAL_LEVEL,
    "max_replication_slots": WalUnavailableReason.NO_FREE_SLOT,
    "max_wal_senders": WalUnavailableReason.NO_FREE_SENDER,
    "pg_hba.conf": WalUnavailableReason.NO_HBA_ENTRY,
}


def poll_reason_of(stored: str) -> WalUnavailableReason:
    """Returns the code of the reason that a relay has stored.

    A server's error is stored without a code, alone or after a text and ": ". It is recognized by the setting or file that it
    names, which PostgreSQL does not translate. That takes precedence, since a pooler may only pass the server's refusal on.
    """
    head, _, server_error = stored.partition(": ")
    known = _BY_TEXT.get(re.sub(r"\d+ MB", "{} MB", head))
    for setting, reason in _BY_SERVER_SETTING.items():
        if setting in (stored if known is None else server_error):
            return reason
    return known or WalUnavailableReason.OTHER


class ReplicationSlotState(NamedTuple):
    """The state of the relay's PostgreSQL replication slot."""

    here: bool
    """Whether the slot belongs to this database and to the plugin pgoutput."""
    confirmed: int
    """The position in the log up to which the server may delete it; 0 while the slot is being made."""
    retained: int
    """Bytes of log that the slot retains."""
    lost: bool
    """Whether the server has removed log that the slot needs."""


class WalPrerequisites(NamedTuple):
    """What the server, the replication slot and the stored position say about whether a relay can read the write-ahead log."""

    version: int
    logical: bool
    recovering: bool
    may_replicate: bool
    slots_free: int
    senders_free: int
    pollers: int
    """Number of live relays of this outbox that are configured to read elsewhere. They keep their lanes."""
    slot: ReplicationSlotState | None
    position: int | None
    published: str = ""
    """Identifies the publication as it is now; empty if bothends has none there. Messages need no publication."""
    read_under: str = ""
    """``published`` as it was when the position was stored."""
    ahead: bool = False
    """Whether the position is beyond the end of the log, because the tables were restored on another server."""


SourceAction = Literal["poll", "create", "recreate", "resume"]


class RelaySourceDecision(NamedTuple):
    """Whether a relay polls the outbox, or creates, recreates or resumes its replication slot."""

    action: SourceAction
    reason: str
    """Why the relay polls, or what is wrong with the slot. With ``resume``: why events before the slot are lost."""


def plan(facts: WalPrerequisites, *, keeps: bool, messages: bool) -> RelaySourceDecision:
    """Decides whether a relay polls the outbox, or creates, recreates or resumes a replication slot.

    With ``keeps``, a slot outlives its relay, so an existing slot may be resumed. With ``messages``, events exist only in the
    write-ahead log, so a readable slot is always resumed, wherever it begins.
    """
    obstacles = {
        WalUnavailableReason.STANDBY: facts.recovering,
        WalUnavailableReason.OLD_SERVER: facts.version < SERVER_MIN,
        WalUnavailableReason.WAL_LEVEL: not facts.logical,
        WalUnavailableReason.NO_PRIVILEGE: not facts.may_replicate,
        WalUnavailableReason.MIXED_SOURCES: facts.pollers,
        WalUnavailableReason.NO_FREE_SENDER: facts.senders_free < 1,
    }
    for reason, applies in obstacles.items():
        if applies:
            return RelaySourceDecision("poll", reason.text)
    slot = facts.slot if keeps else None
    if slot is None:
        if facts.slots_free < 1:
            return RelaySourceDecision("poll", WalUnavailableReason.NO_FREE_SLOT.text)
        return RelaySourceDecision("create", "")
    if slot.lost:
        return RelaySourceDecision("recreate", "the server has removed WAL that the slot needed")
    if not slot.here:
        return RelaySourceDecision("recreate", "the slot belongs to another database")
    if messages and not slot.confirmed:
        return RelaySourceDecision("poll", WalUnavailableReason.SLOT_CREATED_ELSEWHERE.text)
    if facts.ahead:
        return RelaySourceDecision("resume" if messages else "recreate", "the stored position belongs to another server's WAL")
    if facts.position is None:
        if messages:
            return RelaySourceDecision("resume", "")
        return RelaySourceDecision("recreate", "no position was stored when the slot was created")
    if facts.published != facts.read_under:
        return RelaySourceDecision("recreate", "the publication was changed after the position was stored")
    if slot.confirmed > facts.position:
        action: SourceAction = "resume" if messages else "recreate"
        return RelaySourceDecision(action, "the slot was moved, or dropped and recreated, by another client")
    return RelaySourceDecision("resume", "")


def over_budget(retained: int, budget_mb: int) -> bool:
    return retained > budget_mb * MEGABYTE
