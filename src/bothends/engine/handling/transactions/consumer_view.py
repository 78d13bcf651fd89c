"""Declares the part of ``ConsumerRuntime`` that gates and hooks read. They cannot import that class, because it refers to
them."""

from collections.abc import Callable
from typing import Protocol

from bothends.core.retry import Retry
from bothends.engine.handling.transactions.batch_sizer import BatchSizer
from bothends.service import Consumer, Handler
from bothends.stores import Store
from bothends.stores.contract import OutboxSteps


class ConsumerRuntimeView(Protocol):
    """The read-only part of ``ConsumerRuntime`` that gates and hooks use."""

    @property
    def consumer(self) -> Consumer: ...
    @property
    def number(self) -> int: ...
    @property
    def lease_s(self) -> float: ...
    @property
    def prefix(self) -> str: ...
    @property
    def store(self) -> Store: ...
    @property
    def outbox(self) -> OutboxSteps: ...
    @property
    def batch_sizer(self) -> BatchSizer: ...
    @property
    def now(self) -> Callable[[], str]: ...
    @property
    def random(self) -> Callable[[], float]: ...
    def retry_of(self, handler: Handler | None) -> Retry: ...
