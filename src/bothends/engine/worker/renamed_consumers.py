"""Finds the row of the table ``consumers`` that a declared consumer continues. Refuses a new name that would accidentally make
the consumer start from the beginning."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from bothends.errors import ConfigError
from bothends.service import Consumer
from bothends.stores.consumers import StoredConsumer, by_name


def find_consumer_row(
    consumer: Consumer,
    prefix: str,
    database: str,
    recorded: Sequence[StoredConsumer],
    services: Collection[str] | None = None,
) -> StoredConsumer | None:
    """Returns the row that the consumer continues, found by its name or a former one; None if the consumer is new. In a
    copy of the database the prefix may differ: the copy then has a consumer group of its own, and an inbox that knows
    what was handled. ``services`` are the names of the application's services, if they are known.

    Raises ConfigError if another declared consumer has that row, or if a new name would handle events again that the same
    consumer has handled under its old name.
    """
    name = prefix + consumer.name
    row = by_name(recorded, name, *consumer.former_names(prefix))
    others = [prefix + other.name for other in consumer.service.consumers.values() if other is not consumer]
    if row is not None:
        if taken := sorted(row.names.intersection(others)):
            raise ConfigError(
                f"consumer {name} would share the inbox of {taken[0]}, which was called {name} before, or has that name in its "
                f"aliases: give {consumer.short_name!r} a name of its own, and let only one consumer have an alias"
            )
        return row
    declared = {name, *others}
    undeclared = [other for other in recorded if other.service == consumer.service.name and other.names.isdisjoint(declared)]
    if moved := next((other for other in undeclared if other.name.endswith(consumer.name)), None):
        if moved.is_copy(database) or not moved.topics:
            return moved
        raise _changed_prefix_error(consumer, prefix, moved.name)
    for candidate in recorded:
        if not candidate.handled or set(candidate.topics).isdisjoint(consumer.topics):
            continue
        if candidate in undeclared:
            raise _renamed_consumer_error(consumer, name, candidate.name)
        namesake = candidate.name.endswith(f"{candidate.service}.{consumer.short_name}")
        if namesake and services is not None and candidate.service not in services and consumer.start != "latest":
            raise _renamed_service_error(consumer, name, candidate.name)
    return None


def _renamed_service_error(consumer: Consumer, name: str, known: str) -> ConfigError:
    return ConfigError(
        f"consumer {name} has never run on this database, but {known} has handled the same topics here. If the service was "
        f"renamed, declare consumer({consumer.short_name!r}, ..., aliases=[{known!r}]), or every old event would take effect "
        f'again. If these are two services, give the new consumer another name, or start="latest"'
    )


def _renamed_consumer_error(consumer: Consumer, name: str, known: str) -> ConfigError:
    return ConfigError(
        f"consumer {name} has never run on this database, but {known} has handled the same topics, and the code no longer "
        f"declares it. If {name} is its new name, declare consumer({consumer.short_name!r}, ..., aliases=[{known!r}]): then "
        f"it goes on where {known} stopped. If it is another consumer, run `bothends consumers forget {known}` first; if "
        f"{known} is still at work, name the module that declares it in include=. Otherwise events that were handled could be "
        f"handled again"
    )


def _changed_prefix_error(consumer: Consumer, prefix: str, known: str) -> ConfigError:
    before = known.removesuffix(consumer.name)
    return ConfigError(
        f"consumer {prefix}{consumer.name} has never run on this database, which knows it as {known}: group_prefix was changed "
        f"from {before!r} to {prefix!r}, and with an empty inbox all that its topics hold would take effect again; set "
        f"group_prefix (BOTHENDS_GROUP_PREFIX) back to {before!r}, or give consumer({consumer.short_name!r}, ...) "
        f"aliases=[{known!r}]: then it takes over position and inbox. In a snapshot of another environment's server run "
        f"`bothends consumers detach` instead"
    )
