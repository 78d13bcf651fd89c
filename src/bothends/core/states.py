"""Defines the states of a message and of a key in a consumer, and which state can follow which.

A message (its inbox row):

    (none) ── handler committed ──────────────▶ PROCESSED
    (none) ── failed, or its key waits ───────▶ PARKED ── handler committed ──▶ PROCESSED
    (none), PARKED ── given up ───────────────▶ DEAD ── redriven ─────────────▶ PARKED
    DEAD ── discarded ────────────────────────▶ DISCARDED ── redriven ────────▶ PARKED

A key (its row in ``blocked_keys``; a key without a row is not blocked). The *head* is the key's oldest parked message.

    (none) ── head failed ──▶ RETRYING ── nothing left ──▶ (none)
    (none), RETRYING ── head has a newer version ──▶ SCHEMA ── worker knows it ──▶ RETRYING
    (none), RETRYING ── an earlier version of the entity is missing ──▶ GAP ── it is handled ──▶ RETRYING
    (none), RETRYING ── head must wait, without using a retry ──▶ WAITING ── head failed ──▶ RETRYING
    RETRYING, SCHEMA ── head dead, policy ``hold`` ──▶ HELD ── operator: retry, skip, replace ──▶ RETRYING
"""

from __future__ import annotations

import enum


class DeliveryOutcome(enum.Enum):
    """The outcome of delivering one message to a consumer."""

    PROCESSED = "processed"
    DUPLICATE = "duplicate"
    CONFLICT = "conflict"
    PARKED = "parked"
    DEAD = "dead"
    IGNORED = "ignored"


class InboxMessageState(enum.Enum):
    """The state of a message in a consumer's inbox, stored as one character in ``inbox.state``."""

    PROCESSED = "p"
    PARKED = "k"
    DEAD = "d"
    DISCARDED = "x"


class BlockedKeyState(enum.Enum):
    """Why a key's messages are blocked in a consumer, as stored in ``blocked_keys.state``."""

    RETRYING = "retrying"
    HELD = "held"
    SCHEMA = "schema"
    GAP = "gap"
    WAITING = "waiting"
