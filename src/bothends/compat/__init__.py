"""Lists deprecated names with their replacements, and warns the programs that use them.

This package imports nothing else of bothends, so every module can import it. A replacement is looked up by its name, at the
moment of use. No name is marked with ``warnings.deprecated``, because strict pyright rejects programs that use such a
name.
"""

from __future__ import annotations

import functools
import sys
import warnings
from importlib import import_module
from types import FrameType
from typing import Any

_RENAMED_FOR_ADAPTERS = {
    "bothends.brokers.contract": {
        "Expires": "ExpiresRecordsOnRequest",
        "KeepsUnread": "KeepsUnreadRecords",
    },
    "bothends.brokers.log.log": {
        "Assignment": "PartitionAssignment",
        "Claim": "PartitionClaim",
        "Groups": "ConsumerGroupStore",
        "Member": "ConsumerGroupMember",
        "Membership": "GroupCoordinator",
        "Topic": "TopicMetadata",
    },
    "bothends.brokers.queue.contract": {
        "Encoded": "EncodedMessage",
        "Place": "ConsumerQueueId",
        "Releasing": "SupportsMessageRelease",
        "Sending": "SendBatchSettings",
        "Stoppable": "StoppableQueueReader",
        "Taken": "QueueDelivery",
        "Taking": "QueueReceiveSettings",
    },
    "bothends.stores.contract": {
        "EffectSteps": "ExternalCallSteps",
        "HeldSteps": "HeldEventSteps",
        "LeaseSteps": "RelayLeaseSteps",
        "MarkerSteps": "StandaloneInboxSteps",
        "ParkingSteps": "ParkedMessageSteps",
        "RowSteps": "OutboxReaderSteps",
    },
    "bothends.testing.conformance.bench": {
        "Bench": "StoreConformanceBase",
    },
}
"""By module, the classes that the authors of stores and brokers implement or return, with their present names."""

MOVED = {
    **{f"{module}.{old}": f"{module}.{new}" for module, names in _RENAMED_FOR_ADAPTERS.items() for old, new in names.items()},
    **{
        f"bothends.testing.{name}": f"bothends.explorer.{name}"
        for name in ("Finding", "Report", "answering", "case", "explore", "recorded")
    },
    **{
        f"bothends.ports.{name}": f"bothends.brokers.contract.{name}"
        for name in (
            "BatchReport",
            "Broker",
            "Checked",
            "Features",
            "Outgoing",
            "Partition",
            "Publisher",
            "StartAt",
            "Subscription",
            "TopicState",
        )
    },
    "bothends.message.Origin": "bothends.message.RecordPosition",
    "bothends.operating.embedding.running": "bothends.running",
    "bothends.pytest_plugin.Survives": "bothends.explorer.pytest_plugin.Survives",
    "bothends.pytest_plugin.survives_every_crash": "bothends.explorer.pytest_plugin.survives_every_crash",
    "bothends.testing.conformance.bench.letter": "bothends.testing.conformance.bench.message",
}
"""Maps each old dotted name to the new name of the same object."""

REPLACED = {
    "Blame.EVENT": "Blame.MESSAGE",
    "Blame.PLACE": "Blame.TOPIC",
    "Features.cross_process": "the broker's URL: only memory:// stays in one process",
    "Features.repeated_headers": "True: every broker keeps repeated headers",
    "Features.topics": "True: every broker has topics",
    "Retry.mode": "Retry without mode: a failed message is always parked, and holds only its own key",
    "Retry(mode='park')": "Retry without mode: a failed message is always parked",
    "Retry(mode='block')": "Retry without mode: a failed message is parked, and holds only its own key, not its partition",
    "Retry(mode='topic')": "Retry without mode: a failed message is parked, and its key keeps its order",
    "Service.running()": "bothends.running(service)",
    "StoreConformance without dialect": "dialect = MyStore.dialect in the test class; until then fewer tests run",
    "StoreConformance.lease(drainer=)": "lease(worker=)",
    "StoreConformance.made()": "bothends.testing.conformance.bench.added(body=...)",
    "bothends.operating.embedding.problems()": "service.problems()",
    "bothends.pytest_plugin": "bothends.explorer.pytest_plugin",
    "Message as a dataclass": "msgspec.structs.replace, asdict, astuple and fields",
    "Record as a dataclass": "msgspec.structs.replace, asdict, astuple and fields",
}

TOOLS = ("_pytest", "fastapi", "pprint", "pydantic", "rich")
"""Packages that read every field of whatever looks like a dataclass. Their reads cause no warning, since the program has not
asked for them."""

_NEVER_THE_USER = ("bothends", "dataclasses", "enum")
_FRAMES_MAX = 30


def text_of(old: str) -> str:
    return f"{old} is deprecated; use {MOVED.get(old) or REPLACED[old]}"


def callers() -> list[tuple[str, str]]:
    """Returns the top-level package and the function name of the nearest stack frames, from the caller outwards."""
    frames: list[tuple[str, str]] = []
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and len(frames) < _FRAMES_MAX:
        frames.append((str(frame.f_globals.get("__name__")).partition(".")[0], frame.f_code.co_name))
        frame = frame.f_back
    return frames


def direct_user() -> str:
    """Returns the package that has called into bothends."""
    return next((package for package, _ in callers() if package != "bothends"), "")


def warn(old: str) -> None:
    """Issues a DeprecationWarning for ``old``, a key of ``MOVED`` or ``REPLACED``, at the line of the user's program that has
    used it."""
    level = next((n for n, (package, _) in enumerate(callers(), 1) if package not in _NEVER_THE_USER), 1)
    warnings.warn(text_of(old), DeprecationWarning, stacklevel=level)


def warn_at_reading(named_tuple: Any, *fields: str) -> None:
    """Makes these fields of a NamedTuple warn when a program reads them by name."""

    def read(self: Any, field: str) -> Any:
        if direct_user() != "inspect":
            warn(f"{named_tuple.__name__}.{field}")
        return self[named_tuple._fields.index(field)]

    for field in fields:
        setattr(named_tuple, field, property(functools.partial(read, field=field)))


def successor(name: str) -> Any:
    """Returns the object with this dotted name."""
    module, _, attribute = name.rpartition(".")
    return getattr(import_module(module), attribute)


class DeprecatedStarImportName(str):
    """A deprecated name in ``__all__``. ``import *`` imports it without a warning, since the program may never use it."""

    __slots__ = ()


def starred(module: str) -> list[str]:
    """Returns the deprecated names of a module, for its ``__all__``."""
    return [DeprecatedStarImportName(old.rpartition(".")[2]) for old in MOVED if old.rpartition(".")[0] == module]


def moved(module: str, name: str) -> Any:
    """Implements a module's ``__getattr__`` for moved names: warns and returns the object from its new location, or raises
    AttributeError."""
    old = f"{module}.{name}"
    if old not in MOVED:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    # `from package import name` asks twice, first from importlib.
    if direct_user() != "importlib" and not isinstance(name, DeprecatedStarImportName):
        warn(old)
    return successor(MOVED[old])
