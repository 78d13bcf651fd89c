"""Gives the context of an ``on_dead`` function its transaction, and ids of its own for the events that it emits."""

from __future__ import annotations

from typing import Any, NoReturn

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.engine.handling.transactions.delivery import Delivery
from bothends.errors import EffectNotAllowed


class OnDeadScope(HandlerScope):
    """Implements the ``ctx`` of an ``on_dead`` function, which runs in the transaction that stores the dead letter."""

    def _make_row(self, delivery: Delivery, ordinal: int, event: object, arguments: dict[str, Any]) -> OutboxRow:
        """Builds the outbox row of an emitted event, with ordinals that count down from -1. A handler's ordinals count up from
        0, so a later redrive derives none of the same event ids."""
        return super()._make_row(delivery, -1 - ordinal, event, arguments)

    def begin(self) -> NoReturn:
        raise _build_open_transaction_error("begin()")

    def reading(self) -> NoReturn:
        raise _build_open_transaction_error("reading()")

    def once(self, name: str, *_: object, **__: object) -> NoReturn:
        raise _build_open_transaction_error(f"once({name!r})")

    def reply(self, answer: object) -> NoReturn:
        raise EffectNotAllowed("ctx.reply in an on_dead function: the caller of a dead command gets its failure; use ctx.emit")


def _build_open_transaction_error(what: str) -> EffectNotAllowed:
    return EffectNotAllowed(
        f"ctx.{what} in an on_dead function, which runs in the dead letter's transaction: use ctx.session or ctx.connection, "
        f"and for an outside call emit an event whose handler has effects=True"
    )
