"""Decides whether an erasure may blank records at a broker."""

from typing import NamedTuple

from bothends.admin.console import AdminSession
from bothends.brokers.contract import BlanksRecords, DatabaseId
from bothends.errors import ConfigError, PublishError
from bothends.features.erasure.result import ErasureProblem
from bothends.service import Service

_NAMED_MAX = 3


class BrokerBlankingAccess(NamedTuple):
    """What an erasure can do at one broker. Without ``blanker`` and ``obstacle``, the broker never changes records."""

    blanker: BlanksRecords | None = None
    obstacle: ErasureProblem | None = None
    """Why the records must stay, although this kind of broker can blank them."""
    topics: tuple[str, ...] = ()
    """All topics of a broker that only this application reads, including those that its code no longer names."""


def blanking_access(console: AdminSession, service: Service, *, shared: bool) -> BrokerBlankingAccess:
    """With ``shared``, records may be blanked although other applications read from the service's broker."""
    try:
        broker = console.answering_broker(service)
        if not isinstance(broker, BlanksRecords):
            return BrokerBlankingAccess()
        topics, owners = broker.inventory()
    except (ConfigError, PublishError) as error:
        is_denied = isinstance(error, PublishError) and error.reason == "denied"
        fix = "erase the keys again with a role that has these rights" if is_denied else "erase the keys again when it answers"
        return BrokerBlankingAccess(obstacle=ErasureProblem(f"the broker's records are not erased: {error}", fix, is_denied))
    if not (others := _groups_of_others(console, owners)):
        return BrokerBlankingAccess(broker, topics=tuple(topics))
    if shared:
        return BrokerBlankingAccess(broker)
    obstacle = ErasureProblem(
        f"the broker's records are not erased, because another application reads from it: {', '.join(others[:_NAMED_MAX])}",
        "let its consumers read the keys' events, and erase the keys there too; then erase them here with --shared",
        is_lasting=True,
    )
    return BrokerBlankingAccess(obstacle=obstacle)


def _groups_of_others(console: AdminSession, owners: dict[str, DatabaseId]) -> list[str]:
    """Returns the consumer groups of other databases, and those of other applications in this one's databases."""
    databases = console.databases()
    own = {database.ask(database.store.inbox.database()) for database in databases}
    neighbours = {row.group for database in databases for row, service, _ in console.owned(database) if service is None}
    return sorted(group for group, owner in owners.items() if owner.id not in own or group in neighbours)
