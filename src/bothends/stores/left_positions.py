"""Preserves consumers' positions when bothends's tables are dropped, as a broker that stores positions itself would. The
broker's records outlast the tables too, and without the positions a new, empty inbox would let all of them run again."""

from __future__ import annotations

from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps

_COLUMNS = "group_name, log, number, topic, position"


def save_positions(admin: AdminSteps) -> Steps[None]:
    """Copies the consumer groups' positions, if any, to the table ``left_positions``. Runs in the caller's transaction, before
    the tables are dropped."""
    if "group_positions" not in (yield from admin.columns()):
        return
    yield from restore_positions(admin)
    if (yield admin.sql("select 1 from {s}.group_positions limit 1")).rows:
        yield admin.change(f"create table {{s}}.left_positions as select {_COLUMNS} from {{s}}.group_positions")


def restore_positions(admin: AdminSteps) -> Steps[None]:
    """Restores the consumer groups' positions that ``save_positions`` has saved, and drops its table. Runs in the caller's
    transaction, after the tables are created."""
    if {"group_positions", "left_positions"} <= (yield from admin.columns()).keys():
        yield from admin.insert_new(
            f"insert into {{s}}.group_positions ({_COLUMNS}) select {_COLUMNS} from {{s}}.left_positions"
        )
        yield admin.change("drop table {s}.left_positions")
