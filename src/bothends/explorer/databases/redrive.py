"""Redrives messages that a fault has turned into dead letters, once, as an operator would."""

from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.redrive import redrive
from bothends.explorer.databases import ScratchDatabase
from bothends.stores import Store
from bothends.stores.steps import Sql, Steps
from bothends.testing.clock import table

LETTERS_MAX = 1_000
_ACTOR = AuditActor("crash explorer", "the injected fault is over")


def redrive_dead(database: ScratchDatabase, *, disturbed: bool) -> bool:
    """Redrives every open dead letter that can succeed, and returns whether there was any.

    Conflicts are not redriven, nor are outside calls whose outcome an operator must find out. A run that was not ``disturbed``
    redrives only events that arrived ahead of their sequence. They succeed later, so the run would otherwise end differently
    from all others.
    """
    reason = "not in ('conflict', 'outcome_unknown')" if disturbed else "= 'sequence_gap'"
    return any([_redrive_dead_of(store, database, reason) for store in database.stores])


def _redrive_dead_of(store: Store, database: ScratchDatabase, reason: str) -> bool:
    dead_letters = table(store, "dead_letters")
    query = f"select id from {dead_letters} where state = 'open' and reason {reason} order by id limit {LETTERS_MAX}"
    letter_ids = database.ask(_open(query))
    moved = False
    for letter in letter_ids:
        try:
            moved = database.ask_in_transaction(redrive(store.admin, letter, _ACTOR)) == "redriven" or moved
        except OperatorCommandRefused:
            continue  # the redrive is refused without an operator's decision
    return moved


def _open(text: str) -> Steps[list[int]]:
    result = yield Sql(text)
    return [int(row[0]) for row in result.rows]
