"""Transactional outbox, relay and inbox: reliable messages between databases and brokers.

Each public name is imported at its first use, so ``import bothends`` is fast and needs no database driver.
"""

from importlib import import_module
from typing import Any

lazy from bothends.base.codecs.foreign import ForeignJson
lazy from bothends.base.contexts import AsyncBatchContext, AsyncContext, BatchContext, Context
lazy from bothends.base.events import NOT_DONE, UNSET, EventId, NotDone, Tombstone, command, event
lazy from bothends.base.timers import AsyncContextTimers, ContextTimers, TimerOptions, TimerSet
lazy from bothends.base.versions import downcast, upcast
lazy from bothends.core.limits import Limit
lazy from bothends.core.retry import Retry
lazy from bothends.errors import (
    AddError,
    BothendsError,
    ConfigError,
    DuplicateEventId,
    EffectNotAllowed,
    ErasureIncomplete,
    EventNotAwaited,
    HandlerEndedTransaction,
    InProgress,
    InvalidEvent,
    MissingKey,
    NoResult,
    NoTransaction,
    NotSent,
    PayloadConflict,
    Permanent,
    ReplyTimeout,
    RequestFailed,
    RetryAfter,
    Transient,
    Unavailable,
    UnsafeSavepoint,
)
lazy from bothends.features.erasure.procedure import erase
lazy from bothends.features.erasure.result import ErasureResult
lazy from bothends.features.sagas.endings import SagaEnd
lazy from bothends.inbox import Inbox
lazy from bothends.message import Message
lazy from bothends.outbox import AddOptions, AsyncTransaction, Outbox, SyncTransaction
lazy from bothends.runtime.embedded import running
lazy from bothends.service import BatchHandlerDecorator, Consumer, HandlerDecorator, Service
lazy from bothends.service.jobs import JobRun
lazy from bothends.service.on_dead import HandlerFailure
lazy from bothends.service.sagas.definition import AbortRequested, StepFailed, TimedOut
lazy from bothends.service.sagas.saga import Saga
lazy from bothends.service.sagas.saga_context import SagaContext
lazy from bothends.service.timers import Timers

__version__ = "0.6.0"

__all__ = [
    "AbortRequested",
    "AddError",
    "AddOptions",
    "AsyncBatchContext",
    "AsyncContext",
    "AsyncContextTimers",
    "AsyncTransaction",
    "BatchContext",
    "BatchHandlerDecorator",
    "BothendsError",
    "ConfigError",
    "Consumer",
    "Context",
    "ContextTimers",
    "DuplicateEventId",
    "EffectNotAllowed",
    "ErasureIncomplete",
    "ErasureResult",
    "EventId",
    "EventNotAwaited",
    "ForeignJson",
    "HandlerDecorator",
    "HandlerEndedTransaction",
    "HandlerFailure",
    "InProgress",
    "Inbox",
    "InvalidEvent",
    "JobRun",
    "Limit",
    "Message",
    "MissingKey",
    "NOT_DONE",
    "NoResult",
    "NoTransaction",
    "NotDone",
    "NotSent",
    "Outbox",
    "PayloadConflict",
    "Permanent",
    "ReplyTimeout",
    "RequestFailed",
    "Retry",
    "RetryAfter",
    "Saga",
    "SagaContext",
    "SagaEnd",
    "Service",
    "StepFailed",
    "SyncTransaction",
    "TimedOut",
    "TimerOptions",
    "TimerSet",
    "Timers",
    "Tombstone",
    "Transient",
    "UNSET",
    "Unavailable",
    "UnsafeSavepoint",
    "command",
    "downcast",
    "erase",
    "event",
    "running",
    "upcast",
]


def __getattr__(name: str) -> Any:
    # Not a lazy import: tools that read every name of a module would then fail without the extra `web`.
    if name == "web":
        return import_module(f"{__name__}.web")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
