"""Inbox: recognises copies of a message in any loop, route or task, in the caller's open transaction. It contains no SQL."""

from __future__ import annotations

import functools
import inspect
import math
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import closing
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Concatenate, Literal, NoReturn

from bothends.base.codecs import erased
from bothends.base.codecs.binary import mark_of
from bothends.base.codecs.json import body_hash, codec_for, encode
from bothends.base.codecs.outbox_rows import check_text
from bothends.base.codecs.round_trip import Change, find_differences
from bothends.base.codecs.stored_values import decode_stored, with_mark
from bothends.base.config.resolving import need_database, resolve
from bothends.base.contexts import RUNNING, AsyncBatchContext, BatchContext
from bothends.base.events import UNSET, check_consumer_name
from bothends.core.signatures import return_type_of, signature_of
from bothends.errors import ConfigError, HandlerEndedTransaction, InvalidEvent, NoResult, PayloadConflict
from bothends.stores import Store, open_store
from bothends.stores.caller_transaction import (
    Dialect,
    NonSuppressingWrapper,
    check_begin,
    check_commits,
    handle_of,
    join,
    join_async,
)
from bothends.stores.common.markers import StandaloneInboxKey, StandaloneInboxSteps
from bothends.stores.steps import Steps, run

if TYPE_CHECKING:
    from bothends.base.config.resolving import DeclaredServiceSettings
    from bothends.outbox import AsyncTransaction, SyncTransaction


InboxState = Literal["unseen", "parked", "processed", "dead"]
type _Work[T] = Callable[[StandaloneInboxSteps], Steps[T]]
type _KeyAndWork = tuple[StandaloneInboxKey, _Work[bool]]

RESULT_MAX = 1_048_576
"""The most bytes in a stored result."""
_NAME_MAX = 255
_STATES: dict[str, InboxState] = {"p": "processed", "k": "parked", "d": "dead", "x": "dead"}


class Inbox:
    """Detects duplicate messages in code that runs outside a bothends worker, such as a Celery task, a webhook route or your
    own consumer loop. Each ``Service`` has an inbox as ``service.inbox``. The inbox holds no connection.

    You do not need to declare the ``consumer`` names that you pass. If a worker has a consumer with the same name, now or
    later, both use the same inbox rows.
    """

    def __init__(self, service: DeclaredServiceSettings, schema: str) -> None:
        self._service = service
        self._schema = schema
        self._markers: dict[Dialect, StandaloneInboxSteps] = {}
        self._former: dict[str, tuple[str, ...]] = {}
        self._store: Store | None = None
        """The test kit's database, while it stands in for the service's."""

    def __repr__(self) -> str:
        return f"Inbox({self._service.name!r})"

    def add(
        self,
        tx: SyncTransaction,
        consumer: str,
        *,
        id: str,
        source: str = "",
        body: object = None,
        result: object = UNSET,
        keep: timedelta | None = None,
        wait: bool = True,
    ) -> bool:
        """Records a message in the open transaction of ``tx``, and returns whether the message is new. This method never
        commits.

        If the result is True, make the message's changes in the same transaction. If the result is False, the message is a
        duplicate. If the transaction rolls back, the next delivery of the message counts as new again.

        Args:
            tx: The session or connection with your transaction, or a handler's ``ctx``.
            consumer: A name for what you do with the message, such as ``invoices``. Each consumer handles a message once.
            id: The id that the sender gave the message, 1 to 255 characters. Duplicates must have the same id.
            source: The sender's name, if several senders may use the same id; at most 255 characters.
            body: The message as bytes, a string or a JSON-serializable value. Only its hash is stored, to detect a reused id.
                In JSON, white space and the order of fields are ignored.
            result: A value to store, which you can read with ``result`` when a duplicate arrives; at most 1 MiB as JSON. See
                also ``set_result``.
            keep: The minimum time for which duplicates are detected. By default the inbox row is kept forever.
            wait: Whether to wait while another transaction handles the same message. On SQLite the call always waits.

        Raises:
            PayloadConflict: If the id was recorded with a different ``body``. The transaction is still usable.
            InProgress: If ``wait=False``, and another call with ``wait=False`` has recorded the message in a transaction that
                is still open.
            NoTransaction: If ``tx`` has no open transaction.
            InvalidEvent: If the id, source, body or result cannot be stored.
            ConfigError: If ``consumer`` is not a valid name, if ``keep`` is not above 0, or if a handler passes its own
                consumer and message, which the worker has already recorded.
        """
        return self._join(tx, _adding(self._key(consumer, source, id), body, result, keep, wait))

    def add_async(
        self,
        tx: AsyncTransaction,
        consumer: str,
        *,
        id: str,
        source: str = "",
        body: object = None,
        result: object = UNSET,
        keep: timedelta | None = None,
        wait: bool = True,
    ) -> Coroutine[Any, Any, bool]:
        """Records a message in an asynchronous transaction, with the parameters of ``add``. Using the call in an ``if`` without
        ``await`` raises TypeError."""
        adding = _adding(self._key(consumer, source, id), body, result, keep, wait)
        return BoolRejectingCoroutine(self._join_async(tx, adding), "inbox.add_async")

    def set_result(self, tx: SyncTransaction, consumer: str, *, id: str, source: str = "", result: object) -> None:
        """Stores a ``result`` for a message that ``add`` has recorded in this transaction. Identify the message
        with the parameters of ``add``.

        Raises InvalidEvent if the message is not recorded, if it already has a result, or if the result cannot be stored.
        """
        self._join(tx, functools.partial(_setting, self._key(consumer, source, id), _stored(result)))

    async def set_result_async(self, tx: AsyncTransaction, consumer: str, *, id: str, source: str = "", result: object) -> None:
        """Stores a result in an asynchronous transaction, with the parameters of ``set_result``."""
        await self._join_async(tx, functools.partial(_setting, self._key(consumer, source, id), _stored(result)))

    def result[T](self, tx: SyncTransaction, consumer: str, *, id: str, source: str = "", type: type[T]) -> T:
        """Returns the stored result of a message, decoded as ``type``. Identify the message with the parameters of ``add``.

        Raises NoResult if no result is stored, and Undecodable if the result does not match ``type``.
        """
        value: T = self._join(tx, functools.partial(_reading, self._key(consumer, source, id), type), writes=False)
        return value

    async def result_async[T](self, tx: AsyncTransaction, consumer: str, *, id: str, source: str = "", type: type[T]) -> T:
        """Returns a stored result in an asynchronous transaction, with the parameters of ``result``."""
        value: T = await self._join_async(tx, functools.partial(_reading, self._key(consumer, source, id), type), writes=False)
        return value

    def state(self, consumer: str, *, id: str, source: str = "", tx: SyncTransaction | None = None) -> InboxState:
        """Returns the state of a message for a consumer: ``unseen``, ``parked`` (stored to be retried later), ``processed`` or
        ``dead``. ``id`` and ``source`` identify the message, and ``consumer`` may also name a worker's consumer. A message
        whose inbox row was purged is ``unseen``.

        Without ``tx``, the method opens a connection to the service's database for this one query, and may raise
        StoreUnavailable.
        """
        key = self._key(consumer, source, id)
        if tx is not None:
            return self._join(tx, functools.partial(_state, key), writes=False)
        store = self._store or open_store(need_database(resolve(self._service)), self._schema)
        with closing(store.connect(name="bothends inbox")) as connection:
            return run(_state(key, store.markers), connection)

    async def state_async(self, consumer: str, *, id: str, source: str = "", tx: AsyncTransaction | None = None) -> InboxState:
        """Returns the state of a message without blocking the event loop, with the parameters of ``state``."""
        if tx is not None:
            return await self._join_async(tx, functools.partial(_state, self._key(consumer, source, id)), writes=False)
        import asyncio

        return await asyncio.to_thread(self.state, consumer, id=id, source=source)

    def alias(self, consumer: str, *former: str) -> None:
        """Lets a renamed ``consumer`` keep using the inbox rows that it wrote under a ``former`` name. Pass the old consumer
        name, such as ``"bills"``, or ``"shop.bills"`` if the service was renamed. Call this method before the first ``add``.
        ``Service.consumer`` calls it for its ``aliases``."""
        names = [name for old_name in former for name in (f"{self._service.name}.{old_name}", old_name)]
        self._former[consumer] = (*self._former.get(consumer, ()), *names)

    def once[**P, T](
        self,
        consumer: str,
        *,
        begin: Callable[[], Any],
        id: Callable[..., str],
        source: str | Callable[..., str] = "",
        body: Callable[..., object] | None = None,
        keep: timedelta | None = None,
    ) -> Callable[[Callable[Concatenate[Any, P], T]], Callable[P, T]]:
        """Decorates a function or coroutine function so that it takes effect once per message.

        Each call begins a transaction, passes it to the function as the first argument, and commits it together with the inbox
        row. For a duplicate, the function does not run, and the call returns the first call's result, decoded as the annotated
        return type. A result that a duplicate would get as another type raises InvalidEvent. That error, and errors from
        ``add`` and from the function, propagate and roll the transaction back. The function must neither commit nor roll back.

        Args:
            consumer: As in ``add``.
            begin: A function that returns a context manager, which yields a session or connection and commits on exit. Examples
                are a sessionmaker's ``Session.begin``, ``engine.begin`` and ``pool.connection``.
            id: A function that receives the call's arguments and returns the message's id.
            source: As in ``add``, or a function that receives the call's arguments and returns the source.
            body: A function that receives the call's arguments and returns the message's body.
            keep: As in ``add``.
        """
        check_consumer_name(consumer)

        def adding(*arguments: Any) -> _KeyAndWork:
            key = self._key(consumer, source if isinstance(source, str) else source(*arguments), id(*arguments))
            return key, _adding(key, None if body is None else body(*arguments), UNSET, keep, True)

        check_begin(begin)
        return functools.partial(self._decorate, begin, adding)

    def _decorate(self, begin: Callable[[], Any], adding: Callable[..., _KeyAndWork], function: Callable[..., Any]) -> Any:
        outer = _without_transaction(function)

        @functools.cache
        def returned() -> Any:  # at the first call, since the type may be defined after the function
            return return_type_of(function)

        def plan(arguments: tuple[Any, ...], named: dict[str, Any]) -> _KeyAndWork:
            returned()  # refuses an undefined type before the function runs
            bound = outer.bind(*arguments, **named)  # frameworks pass arguments by name, and ``id`` may name them otherwise
            bound.apply_defaults()
            return adding(*bound.arguments.values())

        def plain(*arguments: Any, **named: Any) -> Any:
            key, add = plan(arguments, named)
            with NonSuppressingWrapper(manager := begin()) as tx:
                check_commits(manager)
                if not self._join(tx, add):
                    return self._join(tx, functools.partial(_reading, key, returned(), optional=True))
                value = function(tx, *arguments, **named)
                self._join(tx, functools.partial(_finishing, key, value, returned()))
                return value

        async def awaited(*arguments: Any, **named: Any) -> Any:
            key, add = plan(arguments, named)
            async with NonSuppressingWrapper(manager := begin()) as tx:
                check_commits(manager)
                if not await self._join_async(tx, add):
                    return await self._join_async(tx, functools.partial(_reading, key, returned(), optional=True))
                value = await function(tx, *arguments, **named)
                await self._join_async(tx, functools.partial(_finishing, key, value, returned()))
                return value

        wrapper: Any = functools.wraps(function)(awaited if inspect.iscoroutinefunction(function) else plain)
        wrapper.__signature__ = outer
        return wrapper

    def _key(self, consumer: str, source: str, id: str) -> StandaloneInboxKey:
        check_consumer_name(consumer)
        check_text("id", id, _NAME_MAX)
        if source != "":
            check_text("source", source, _NAME_MAX)
        return StandaloneInboxKey(f"{self._service.name}.{consumer}", source, id, self._former.get(consumer, ()))

    def _steps(self, dialect: Dialect) -> StandaloneInboxSteps:
        if dialect not in self._markers:
            self._markers[dialect] = open_store(f"{dialect}://", self._schema).markers  # the connection is the caller's
        return self._markers[dialect]

    def _join[T](self, tx: Any, work: _Work[T], *, writes: bool = True) -> T:
        return join(_handle(tx, asynchronous=False), lambda dialect: work(self._steps(dialect)), writes=writes)

    def _join_async[T](self, tx: Any, work: _Work[T], *, writes: bool = True) -> Coroutine[Any, Any, T]:
        handle = _handle(tx, asynchronous=True)
        joining = join_async(handle, lambda dialect: work(self._steps(dialect)), writes=writes)
        expect = getattr(handle, "bothends_expects", None)  # a handler's: the worker checks that the call is awaited
        return joining if expect is None else expect("inbox.add_async", joining)


class BoolRejectingCoroutine(Coroutine[Any, Any, bool]):
    """Wraps a coroutine so that testing its truth value raises TypeError. A plain coroutine is truthy, so a forgotten ``await``
    in an ``if`` would let every duplicate through."""

    def __init__(self, coroutine: Coroutine[Any, Any, bool], call: str) -> None:
        self._coroutine = coroutine
        self._call = call

    def __bool__(self) -> NoReturn:
        self.close()
        raise TypeError(f"{self._call} was not awaited: write `if await {self._call}(...)`")

    def __await__(self) -> Generator[Any, None, bool]:
        return self._coroutine.__await__()

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()


def _handle(tx: Any, *, asynchronous: bool) -> Any:
    if isinstance(tx, BatchContext | AsyncBatchContext):
        raise TypeError("in a batch handler, pass ctx.session or ctx.connection to the inbox instead of ctx")
    return tx.connection if handle_of(tx, asynchronous=asynchronous, box="inbox").name == "context" else tx


def _adding(key: StandaloneInboxKey, body: object, result: object, keep: timedelta | None, wait: bool) -> _Work[bool]:
    """Validates the arguments of ``inbox.add`` at once, and returns the step function that records the message."""
    if not isinstance(keep, timedelta | None):
        raise ConfigError(f"{key.consumer}: keep={keep!r} has no unit; give a timedelta, such as timedelta(days=7)")
    keep_s = math.inf if keep is None else keep.total_seconds()
    if keep_s <= 0:
        raise ConfigError(f"{key.consumer}: keep={keep!r} would expire the inbox row immediately; give a duration above 0")
    if (running := RUNNING.get()) is not None and running.has_recorded(key.consumer, key.source, key.id):
        raise ConfigError(
            f"{key.consumer}: the worker recorded {key.id!r} in the inbox before it called this handler, so inbox.add would "
            "treat every message as a duplicate; remove the call, then redrive"
        )
    hash = body_hash(body)
    stored = None if result is UNSET else _stored(result)

    def steps(markers: StandaloneInboxSteps) -> Steps[bool]:
        known = yield from markers.add(key, hash, stored, keep_s=keep_s, wait=wait)
        if known is not None and hash and known.hash and known.hash != hash:
            raise PayloadConflict(
                f"{key.consumer} has handled the id {key.id!r} with another body: the sender must give each message a unique "
                "id. A retry cannot help, so keep this message for manual review"
            )
        return known is None

    return steps


def _setting(key: StandaloneInboxKey, stored: bytes, markers: StandaloneInboxSteps) -> Steps[None]:
    if not (yield from markers.set_result(key, stored)):
        raise InvalidEvent(f"{key.consumer} cannot store a result for {key.id!r}: store it once, after inbox.add returned True")


def _finishing(key: StandaloneInboxKey, value: object, result_type: Any, markers: StandaloneInboxSteps) -> Steps[None]:
    """Stores the result of a function that is decorated with ``inbox.once``. Runs a statement even for None: if the function
    has swallowed a PostgreSQL error, that statement fails, whereas COMMIT would roll back silently."""
    stored = None if value is None else _stored_exactly(key, value, result_type)
    if stored is not None and (yield from markers.set_result(key, stored)):
        return
    if (yield from markers.read(key)) is None:
        raise HandlerEndedTransaction(
            f"{key.consumer}: the function rolled back the transaction, including the inbox row of {key.id!r}; raise an error "
            "or use a savepoint instead"
        )
    if stored is not None:
        yield from _setting(key, stored, markers)  # a worker has just taken over the consumer


def _stored_exactly(key: StandaloneInboxKey, value: object, result_type: Any) -> bytes:
    """Encodes the result of an ``inbox.once`` function. Raises InvalidEvent if a duplicate would get other types."""
    stored = _stored(value, result_type)
    if result_type is Any:
        problems = _find_non_json(value, "result")
    else:
        differences = find_differences(value, decode_stored(stored, result_type))
        problems = (difference.describe("result") for difference in differences if difference.change is Change.KEYS)
    if (problem := next(problems, None)) is not None:
        raise InvalidEvent(f"{key.consumer}: a duplicate would not get what the inbox.once function has returned: {problem}")
    return stored


def _find_non_json(value: object, place: str) -> Iterator[str]:
    """Describes each part of a value that has another type once it is stored as JSON and read without a type."""
    if isinstance(value, dict | frozendict):
        for name, item in value.items():
            yield from _find_non_json(item, f"{place}[{name!r:.40}]")
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from _find_non_json(item, f"{place}[{index}]")
    elif value is not None and type(value) not in (str, int, float, bool):
        yield f"{place} is a {type(value).__name__}, and would come back as plain JSON; annotate the function's return type"


def _without_transaction(function: Callable[..., Any]) -> inspect.Signature:
    """Returns the signature of an ``inbox.once`` function without its first parameter, the transaction. Callers and frameworks
    see this signature."""
    signature = signature_of(function, evaluate=True)
    parameters = list(signature.parameters.values())
    if not parameters or parameters[0].name == "self" or parameters[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
        raise ConfigError(
            f"inbox.once passes the transaction as the first parameter, which {signature} lacks: write (session, ...), "
            f"or (session, self, ...) for a bound task"
        )
    return signature.replace(parameters=parameters[1:])


def _reading(key: StandaloneInboxKey, result_type: Any, markers: StandaloneInboxSteps, *, optional: bool = False) -> Steps[Any]:
    known = yield from markers.read(key)
    if known is not None and known.result == erased.RESULT:
        raise NoResult(
            f"{key.consumer} has handled {key.id!r}, but an operator has erased its result; continue without the result"
        )
    if known is not None and known.result is not None:
        return decode_stored(bytes(known.result), result_type)
    if optional:
        return None
    raise NoResult(
        f"{key.consumer} has no result for {key.id!r}: store one with inbox.add(result=...), or with set_result in the same "
        "transaction"
    )


def _state(key: StandaloneInboxKey, markers: StandaloneInboxSteps) -> Steps[InboxState]:
    known = yield from markers.read(key)
    return "unseen" if known is None else _STATES[known.state]


def _stored(result: object, result_type: Any = Any) -> bytes:
    stored = encode(result) if result_type is Any else codec_for(result_type).encode(result)
    if len(stored) > RESULT_MAX:
        raise InvalidEvent(f"the result has {len(stored)} bytes, and {RESULT_MAX} are allowed; store a reference to it instead")
    kind: Any = type(result) if result_type is Any else result_type
    return with_mark(stored, mark_of(kind))
