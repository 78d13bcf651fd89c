"""Lets the positions of consumers outlast the tables, as they do at a broker that keeps them itself. The broker's records
outlast the tables too, and a new, empty inbox would let all of them run again."""

from __future__ import annotations

from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps

__all__ = ["leave", "take_back"]

_COLUMNS = "group_name, log, number, topic, position"


def leave(admin: AdminSteps) -> Steps[None]:
    """Inside, before the tables are dropped. Copies the positions to the table ``left_positions``, if there are any."""
    if "group_positions" not in (yield from admin.columns()):
        return
    yield from take_back(admin)
    if (yield admin.sql("select 1 from {s}.group_positions limit 1")).rows:
        yield admin.change(f"create table {{s}}.left_positions as select {_COLUMNS} from {{s}}.group_positions")


def take_back(admin: AdminSteps) -> Steps[None]:
    """Inside, after the tables are made. Undoes ``leave``."""
    if {"group_positions", "left_positions"} <= (yield from admin.columns()).keys():
        yield from admin.insert_new(
            f"insert into {{s}}.group_positions ({_COLUMNS}) select {_COLUMNS} from {{s}}.left_positions"
        )
        yield admin.change("drop table {s}.left_positions")
