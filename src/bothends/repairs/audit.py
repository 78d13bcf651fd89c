"""Writes the audit row in the transaction of each change. Also has short ways to write SQL for operators' commands."""

from __future__ import annotations

import getpass
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from bothends.core.capped_counts import at_least
from bothends.errors import Blame, BothendsError, ConfigError
from bothends.stores.consumers import Recorded, by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Result, Steps

__all__ = [
    "COUNT_MAX",
    "SCAN_MAX",
    "Actor",
    "NotThere",
    "Refused",
    "TooSlow",
    "audit",
    "audit_rows",
    "consumer_row",
    "counted",
    "listed",
    "named",
    "os_user",
]

COUNT_MAX = 10_000
SCAN_MAX = 200_000
"""Counts stop at the first, so that they are quick with a large backlog. At the second stop the reading of the outbox, and the
counts of parked messages and their keys: it is above the default of ``parked_max``."""
TEXT_MAX = 1_000


class NotThere(BothendsError):
    """The object that the operator names does not exist."""


class Refused(BothendsError):
    """The command would break a guarantee. The message says what to do instead."""


class TooSlow(BothendsError):
    """The database did not answer within the time limit, so the statement was cancelled."""

    blame = Blame.DATABASE


def os_user() -> str:
    """Returns the user name of the operating system, the default of ``--by``."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # a container's user without an entry
        return "unknown"


@dataclass(frozen=True, slots=True)
class Actor:
    """The person who gives a command, and the reason. At most 1,000 characters each."""

    by: str
    reason: str = ""

    def __post_init__(self) -> None:
        if not self.by or len(self.by) > TEXT_MAX or len(self.reason) > TEXT_MAX:
            raise ConfigError("--by needs a name, and --by and --reason at most 1,000 characters")


def listed(params: dict[str, Any], name: str, values: Sequence[Any]) -> str:
    """Adds ``values`` to ``params`` and returns their placeholders, ``:name_0, :name_1``, which all databases accept."""
    keys = [f"{name}_{n}" for n in range(len(values))]
    params.update(zip(keys, values, strict=True))
    return ", ".join(f":{key}" for key in keys)


def named(found: Result, names: str) -> list[dict[str, Any]]:
    """Returns the rows as dicts. ``names`` are those of the columns, with spaces between."""
    return [dict(zip(names.split(), row, strict=True)) for row in found.rows]


def counted(admin: AdminSteps, rows: str, *, cap: int = COUNT_MAX, **params: Any) -> Steps[int]:
    """Counts ``rows`` (a table, with its conditions). At ``cap`` it stops, and returns an ``AtLeast``."""
    found = yield admin.sql(f"select count(*) from (select 1 from {rows} limit :cap) counted", cap=cap, **params)
    return at_least(int(found.rows[0][0]), found.rows[0][0] >= cap)


def audit(admin: AdminSteps, actor: Actor, verb: str, target: str, detail: Mapping[str, Any]) -> Steps[None]:
    """Writes the audit row. Call it in the transaction of the command itself."""
    yield admin.sql(
        "insert into {s}.audit (by, reason, verb, target, detail) values (:by, :reason, :verb, :target, :detail)",
        by=actor.by,
        reason=actor.reason,
        verb=verb,
        target=target[:TEXT_MAX],
        detail=json.dumps(detail)[:16_000],
    )._replace(rows=False)


def audit_rows(admin: AdminSteps, limit: int = 100, *, before: int | None = None) -> Steps[list[dict[str, Any]]]:
    """Returns the newest audit rows, or those before the one with this id."""
    found = yield admin.sql(
        "select id, {at:at}, by, reason, verb, target, detail from {s}.audit where id < :before order by id desc limit :limit",
        limit=limit,
        before=2**63 - 1 if before is None else before,
    )
    return named(found, "id at by reason verb target detail")


def consumer_row(admin: AdminSteps, name: str) -> Steps[Recorded]:
    """Returns a consumer that has run, by its current or a former name. Raises NotThere, which lists those that have run."""
    there = yield from recorded(admin.table)
    found = by_name(there, name)
    if found is not None:
        return found
    names = ", ".join(sorted(one.name for one in there)[:50]) or "none"
    raise NotThere(f"no consumer {name!r} has run on this database (there is {names}); start it with `bothends work`")
