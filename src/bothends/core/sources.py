"""Decides whether a relay reads PostgreSQL's write-ahead log or polls the outbox table.

The stored position guarantees that every event whose transaction committed before it is done. If the replication slot is ahead
of that position, another client has moved the slot.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from bothends.core.backoff import Backoff

MEGABYTE = 1024 * 1024
SERVER_MIN = 140_000
"""The oldest server version that can send its log in binary form."""
AGAIN = Backoff(0.2, 30.0)
"""Pauses between two attempts to read the log."""

BEGINS, TAKES_OVER, STANDS_BY = "about to switch to the WAL", "takes over the slot", "another relay reads the log"
SEAM, LEAD = "publishing older rows before it reads the WAL", "the relay that is to read the log still polls"
POOLED = "the URL leads to a pooler, which has refused the replication connection"
ON_THE_WAY = frozenset({"", BEGINS, TAKES_OVER, STANDS_BY, SEAM, LEAD})
"""Reasons for polling that are no problem: this relay will soon read the log, or another one does."""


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
        "the server is a stand-by": facts.recovering,
        "the server is older than PostgreSQL 14": facts.version < SERVER_MIN,
        "wal_level of the server is not logical": not facts.logical,
        "the role has no REPLICATION attribute": not facts.may_replicate,
        "another relay of this outbox was told to read elsewhere": facts.pollers,
        "no WAL sender is free (max_wal_senders)": facts.senders_free < 1,
    }
    for reason, applies in obstacles.items():
        if applies:
            return RelaySourceDecision("poll", reason)
    slot = facts.slot if keeps else None
    if slot is None:
        if facts.slots_free < 1:
            return RelaySourceDecision("poll", "no replication slot is free (max_replication_slots)")
        return RelaySourceDecision("create", "")
    if slot.lost:
        return RelaySourceDecision("recreate", "the server has removed the log that the slot needed")
    if not slot.here:
        return RelaySourceDecision("recreate", "the slot is another database's")
    if messages and not slot.confirmed:
        return RelaySourceDecision("poll", "another session is making the slot, which waits for open transactions")
    if facts.ahead:
        return RelaySourceDecision("resume" if messages else "recreate", "the stored position belongs to another log")
    if facts.position is None:
        return (
            RelaySourceDecision("resume", "")
            if messages
            else RelaySourceDecision("recreate", "no position was stored when the slot was made")
        )
    if facts.published != facts.read_under:
        return RelaySourceDecision("recreate", "the publication was changed since")
    if slot.confirmed > facts.position:
        return RelaySourceDecision(
            "resume" if messages else "recreate", "the slot was moved, or dropped and made again, by another client"
        )
    return RelaySourceDecision("resume", "")


def over_budget(retained: int, budget_mb: int) -> bool:
    return retained > budget_mb * MEGABYTE
