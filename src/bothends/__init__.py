"""Transactional outbox, relay and inbox: reliable messages between databases and brokers.

Lists the public names, sorted. Each is imported at its first use, so ``import bothends`` is fast and needs no database
driver.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from bothends.compat import moved_modules

if TYPE_CHECKING:
    from bothends.base.codecs.foreign import ForeignJson as ForeignJson
    from bothends.base.contexts import AsyncBatchContext as AsyncBatchContext
    from bothends.base.contexts import AsyncContext as AsyncContext
    from bothends.base.contexts import BatchContext as BatchContext
    from bothends.base.contexts import Context as Context
    from bothends.base.events import NOT_DONE as NOT_DONE
    from bothends.base.events import UNSET as UNSET
    from bothends.base.events import EventId as EventId
    from bothends.base.events import NotDone as NotDone
    from bothends.base.events import Tombstone as Tombstone
    from bothends.base.events import command as command
    from bothends.base.events import event as event
    from bothends.base.timers import AsyncContextTimers as AsyncContextTimers
    from bothends.base.timers import ContextTimers as ContextTimers
    from bothends.base.timers import TimerOptions as TimerOptions
    from bothends.base.timers import TimerSet as TimerSet
    from bothends.base.versions import downcast as downcast
    from bothends.base.versions import upcast as upcast
    from bothends.core.limits import Limit as Limit
    from bothends.core.retry import Retry as Retry
    from bothends.errors import AddError as AddError
    from bothends.errors import BothendsError as BothendsError
    from bothends.errors import ConfigError as ConfigError
    from bothends.errors import DuplicateEventId as DuplicateEventId
    from bothends.errors import EffectNotAllowed as EffectNotAllowed
    from bothends.errors import EventNotAwaited as EventNotAwaited
    from bothends.errors import HandlerEndedTransaction as HandlerEndedTransaction
    from bothends.errors import InProgress as InProgress
    from bothends.errors import InvalidEvent as InvalidEvent
    from bothends.errors import MissingKey as MissingKey
    from bothends.errors import NoResult as NoResult
    from bothends.errors import NoTransaction as NoTransaction
    from bothends.errors import NotSent as NotSent
    from bothends.errors import PayloadConflict as PayloadConflict
    from bothends.errors import Permanent as Permanent
    from bothends.errors import ReplyTimeout as ReplyTimeout
    from bothends.errors import RequestFailed as RequestFailed
    from bothends.errors import RetryAfter as RetryAfter
    from bothends.errors import Transient as Transient
    from bothends.errors import Unavailable as Unavailable
    from bothends.errors import UnsafeSavepoint as UnsafeSavepoint
    from bothends.features.sagas.endings import SagaEnd as SagaEnd
    from bothends.inbox import Inbox as Inbox
    from bothends.message import Message as Message
    from bothends.outbox import AddOptions as AddOptions
    from bothends.outbox import AsyncTransaction as AsyncTransaction
    from bothends.outbox import Outbox as Outbox
    from bothends.outbox import SyncTransaction as SyncTransaction
    from bothends.runtime.embedded import running as running
    from bothends.service import BatchHandlerDecorator as BatchHandlerDecorator
    from bothends.service import Consumer as Consumer
    from bothends.service import HandlerDecorator as HandlerDecorator
    from bothends.service import Service as Service
    from bothends.service.jobs import JobRun as JobRun
    from bothends.service.on_dead import HandlerFailure as HandlerFailure
    from bothends.service.sagas.definition import AbortRequested as AbortRequested
    from bothends.service.sagas.definition import StepFailed as StepFailed
    from bothends.service.sagas.definition import TimedOut as TimedOut
    from bothends.service.sagas.saga import Saga as Saga
    from bothends.service.sagas.saga_context import SagaContext as SagaContext
    from bothends.service.timers import Timers as Timers

__version__ = "0.6.0"

_MODULES = {
    "base.timers": "AsyncContextTimers ContextTimers TimerOptions TimerSet",
    "base.contexts": "AsyncBatchContext AsyncContext BatchContext Context",
    "core.limits": "Limit",
    "core.retry": "Retry",
    "errors": "AddError BothendsError ConfigError DuplicateEventId EffectNotAllowed EventNotAwaited "
    "HandlerEndedTransaction InvalidEvent MissingKey NoTransaction NotSent Permanent RetryAfter Transient "
    "Unavailable UnsafeSavepoint InProgress NoResult PayloadConflict ReplyTimeout RequestFailed",
    "base.events": "EventId NOT_DONE NotDone Tombstone UNSET command event",
    "base.codecs.foreign": "ForeignJson",
    "inbox": "Inbox",
    "service.jobs": "JobRun",
    "message": "Message",
    "outbox": "AddOptions AsyncTransaction Outbox SyncTransaction",
    "runtime.embedded": "running",
    "features.sagas.endings": "SagaEnd",
    "service": "BatchHandlerDecorator Consumer HandlerDecorator Service",
    "service.on_dead": "HandlerFailure",
    "service.sagas.saga_context": "SagaContext",
    "service.sagas.definition": "AbortRequested StepFailed TimedOut",
    "service.sagas.saga": "Saga",
    "service.timers": "Timers",
    "base.versions": "downcast upcast",
}
_MODULE_OF = {name: module for module, names in _MODULES.items() for name in names.split()}

__all__ = sorted(_MODULE_OF)  # pyright: ignore[reportUnsupportedDunderAll]

moved_modules.install()


def __getattr__(name: str) -> Any:
    if name == "web":  # not in __all__, since it needs an extra
        return import_module(f"{__name__}.web")
    module = _MODULE_OF.get(name)
    if module is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(f"{__name__}.{module}"), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
