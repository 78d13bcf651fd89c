"""Writes the audit row in the transaction of each change."""

from __future__ import annotations

import getpass
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bothends.errors import ConfigError
from bothends.repairs.errors import NotThere
from bothends.stores.consumers import Recorded, by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log
from bothends.stores.steps import Steps

__all__ = ["Actor", "audit", "consumer_row", "os_user"]

TEXT_MAX = 1_000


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


def audit(admin: AdminSteps, actor: Actor, verb: str, target: str, detail: Mapping[str, Any]) -> Steps[None]:
    """Writes the audit row. Call it in the transaction of the command itself."""
    yield from audit_log.add(
        admin, by=actor.by, reason=actor.reason, verb=verb, target=target[:TEXT_MAX], detail=json.dumps(detail)[:16_000]
    )


def consumer_row(admin: AdminSteps, name: str) -> Steps[Recorded]:
    """Returns a consumer that has run, by its current or a former name. Raises NotThere, which lists those that have run."""
    there = yield from recorded(admin.table)
    found = by_name(there, name)
    if found is not None:
        return found
    names = ", ".join(sorted(one.name for one in there)[:50]) or "none"
    raise NotThere(f"no consumer {name!r} has run on this database (there is {names}); start it with `bothends work`")
