"""Writes the audit row in the transaction of each change."""

import getpass
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.stores.consumers import StoredConsumer, by_name, recorded
from bothends.stores.contract import AdminSteps
from bothends.stores.operations import audit_log
from bothends.stores.steps import Steps

TEXT_MAX = 1_000


def os_user() -> str:
    """Returns the user name of the operating system, the default of ``--by``."""
    try:
        return getpass.getuser()
    except KeyError, OSError:  # In a container, the user may have no entry in the password database.
        return "unknown"


@dataclass(frozen=True, slots=True)
class AuditActor:
    """The person who gives an operator command, and their reason, for the audit log. At most 1,000 characters each."""

    by: str
    reason: str = ""

    def __post_init__(self) -> None:
        if not self.by or len(self.by) > TEXT_MAX or len(self.reason) > TEXT_MAX:
            raise ConfigError("--by needs a name, and --by and --reason can have at most 1,000 characters")


def audit(admin: AdminSteps, actor: AuditActor, verb: str, target: str, detail: Mapping[str, Any]) -> Steps[None]:
    """Writes the audit row for an operator command. Call it in the transaction that makes the change."""
    encoded = json.dumps(detail)[:16_000]
    yield from audit_log.add(admin, by=actor.by, reason=actor.reason, verb=verb, target=target[:TEXT_MAX], detail=encoded)


def consumer_row(admin: AdminSteps, name: str) -> Steps[StoredConsumer]:
    """Returns the stored record of a consumer, by its current or a former name. Raises OperatorTargetNotFound, with the known
    names, if no such consumer has run."""
    records = yield from recorded(admin.table)
    record = by_name(records, name)
    if record is not None:
        return record
    names = ", ".join(sorted(known.name for known in records)[:50]) or "none"
    raise OperatorTargetNotFound(
        f"no consumer {name!r} has run on this database (known consumers: {names}); start it with `bothends work`"
    )
