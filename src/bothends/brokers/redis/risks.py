"""Asks the server about itself, and finds settings that can lose confirmed records."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import redis
from redis.exceptions import NoPermissionError

from bothends.brokers.redis.client import fields_of
from bothends.core.risks import ConfigurationRisk


def info_of(client: Any) -> dict[str, str]:
    """Returns the fields of the server's INFO. If that command is withheld (it is in ``@dangerous``), returns only the version
    and the cluster mode, from HELLO."""
    try:
        text = client.execute_command("INFO").decode(errors="replace")
    except redis.ResponseError as error:
        if not _is_withheld(error):
            raise
        hello = fields_of(client.execute_command("HELLO", 2))
        return {"redis_version": hello[b"version"].decode(), "cluster_enabled": str(int(hello[b"mode"] == b"cluster"))}
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def server_ms(client: Any) -> int | None:
    """Returns the server's time in milliseconds, or None if this user may not ask for it."""
    try:
        seconds, microseconds = client.execute_command("TIME")
    except redis.ResponseError as error:
        if not _is_withheld(error):
            raise
        return None
    return int(seconds) * 1000 + int(microseconds) // 1000


def _is_withheld(error: redis.ResponseError) -> bool:
    """Returns whether the command is denied, or was removed from the server (``rename-command``)."""
    return isinstance(error, NoPermissionError) or "unknown command" in str(error)


def errors_of(info: dict[str, str], persistent: bool) -> Iterator[ConfigurationRisk]:
    """Yields the reasons for which the server cannot carry events."""
    if int(info["redis_version"].partition(".")[0]) < 7:
        yield ConfigurationRisk("error", "version", f"it is version {info['redis_version']}", "version 7 is needed")
    if info.get("cluster_enabled") == "1":
        yield ConfigurationRisk(
            "error",
            "cluster",
            "it is a cluster, whose transactions cannot span a topic's partitions",
            "use one server with replicas",
        )
    policy = info.get("maxmemory_policy", "noeviction")
    if policy != "noeviction" and not policy.startswith("volatile-"):  # those evict only keys that expire
        yield ConfigurationRisk(
            "error",
            "eviction",
            f"it deletes streams when memory is short (maxmemory-policy is {policy})",
            "run CONFIG SET maxmemory-policy noeviction, and write it into redis.conf",
        )
    if persistent and info.get("aof_enabled") == "0":
        yield ConfigurationRisk(
            "error",
            "persistence",
            "a restart would lose events (appendonly is no)",
            "run CONFIG SET appendonly yes, and write it into redis.conf; where the provider keeps data safe by other "
            "means, add ?persistence=unchecked to the URL",
        )


def warnings_of(client: Any, info: dict[str, str]) -> Iterator[ConfigurationRisk]:
    if "used_memory" not in info:
        yield ConfigurationRisk(
            "unknown",
            "eviction",
            "INFO is denied, so a server that evicts or forgets streams is not refused",
            "grant +info, or see that appendonly is yes and that maxmemory-policy is not allkeys-*",
        )
    if server_ms(client) is None:
        yield ConfigurationRisk("warning", "clock", "TIME is denied, so this user removes no expired records", "grant +time")
    if 0 < 0.8 * int(info.get("maxmemory", 0)) < int(info.get("used_memory", 0)):
        yield ConfigurationRisk(
            "warning",
            "memory",
            "more than 80 % of maxmemory is used, and a full server takes no events",
            "raise maxmemory, or keep records for a shorter time",
        )
    if int(info.get("connected_slaves", 0)):
        yield ConfigurationRisk(
            "warning",
            "asynchronous-standby",
            "writes wait for no replica, so a failover can lose the latest events",
            "restart a failed primary instead of promoting a replica",
        )
    try:
        syncs = client.execute_command("CONFIG", "GET", "appendfsync")[1:]
    except redis.ResponseError:  # providers often forbid CONFIG
        syncs = []
    if not syncs or info.get("aof_enabled") != "1":
        yield ConfigurationRisk(
            "unknown", "fsync", "it does not show when events reach the disk", "ask what a power failure can lose"
        )
    elif syncs != [b"always"]:
        yield ConfigurationRisk(
            "warning",
            "fsync",
            f"appendfsync is {syncs[0].decode()}, so a power failure can lose the latest events",
            "set appendfsync always",
        )
