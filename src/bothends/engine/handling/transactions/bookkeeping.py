"""Classifies errors in the statements that a worker sends before its handlers run."""

from __future__ import annotations

from typing import Any

from bothends.core.error_texts import describe_error
from bothends.engine.handling.transactions.commands import Commands, Released
from bothends.engine.handling.transactions.verdict import Contended
from bothends.errors import StoreUnavailable
from bothends.stores.faults import StoreFault, fault_of


def execute_bookkeeping(steps: Commands[Any]) -> Commands[Any]:
    """Executes the worker's own SQL while no handler has run in the transaction. An error then never counts as a failed run: a
    lock conflict raises Contended, and any other error StoreUnavailable."""
    try:
        return (yield from steps)
    except Released:
        raise
    except Exception as error:
        if fault_of(error) is StoreFault.CONTENTION:
            raise Contended(error, early=True) from error
        raise StoreUnavailable(f"the inbox cannot be used: {describe_error(error)}") from error
