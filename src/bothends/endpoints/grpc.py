"""Makes unary gRPC methods safe to retry: a method's changes and its answer commit together, before the answer is sent."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from functools import partial
from hashlib import sha256
from typing import Any
from uuid import UUID

from bothends.endpoints import calls
from bothends.endpoints.calls import IdempotentRequest, IdempotentRequestRefused, ReplayableResponse, RollBackRequestTransaction
from bothends.errors import ConfigError, MissingExtra
from bothends.service import Service
from bothends.stores.caller_transaction import NonSuppressingWrapper, check_begin, check_commits
from bothends.telemetry import logs

try:
    import grpc
except ImportError as error:  # pragma: no cover - the extras are installed in our tests
    raise MissingExtra("bothends.endpoints.grpc", "grpc") from error

__all__ = ["AsyncIdempotencyInterceptor", "IdempotencyInterceptor", "current_transaction"]

_CODES = {
    400: grpc.StatusCode.INVALID_ARGUMENT,
    409: grpc.StatusCode.ABORTED,
    422: grpc.StatusCode.FAILED_PRECONDITION,
    500: grpc.StatusCode.INTERNAL,
}
_log = logs.get("inbox")
_OK = (None, grpc.StatusCode.OK, 0)  # grpc.aio also takes a status by its number
_current: ContextVar[list[Any] | None] = ContextVar("bothends.endpoints.grpc", default=None)
"""Holds the running method's transaction in a list. The list is emptied when the method ends, so tasks that copied the context
lose access too."""


def current_transaction() -> Any:
    """Returns the session or connection for the changes of the running gRPC method. The interceptor commits it.

    Raises ConfigError in a method that no interceptor lists, and in a task that has outlived its method.
    """
    if (held := _current.get()) is None:
        raise ConfigError("this call has no transaction: add '/package.Service/Method' to methods= of IdempotencyInterceptor")
    if not held:
        raise ConfigError(
            "this call's transaction has ended: make the method wait for its tasks, or give them their own session"
        )
    return held[0]


class _IdempotencyInterceptorBase:
    """The shared base of the synchronous and asynchronous gRPC idempotency interceptors."""

    _warned = False

    def __init__(
        self,
        service: Service,
        *,
        begin: Callable[[], Any],
        methods: Collection[str],
        caller: Callable[[Any], Any],
        key: Callable[[Any], str | int | bytes | UUID] | None = None,
        keep: timedelta | None = None,
    ) -> None:
        if not methods or not all(name.startswith("/") and name.count("/") == 2 for name in methods):
            raise ConfigError(f"methods={methods!r}: give a list of full names, such as ['/shop.Inventory/ReserveStock']")
        check_begin(begin)
        self._service = service
        self._begin = begin
        self._methods = frozenset(methods)
        self._caller = caller
        self._key = key
        self._keep = keep

    def _wrap(self, method: str, handler: Any, run: Callable[..., Any]) -> Any:
        """Returns a gRPC handler that calls ``run`` if ``method`` is idempotent, and otherwise ``handler`` itself. The new
        handler has no response serializer, since ``run`` returns the serialized bytes that are stored."""
        if handler is None or method not in self._methods:
            return handler
        if handler.unary_unary is None:
            raise ConfigError(
                f"{method} is a streaming method, but only a single response can be stored: remove it from methods="
            )
        return grpc.unary_unary_rpc_method_handler(partial(run, method, handler), handler.request_deserializer)

    def _call(self, method: str, caller: object, request: Any, context: Any) -> IdempotentRequest:
        if not self._warned and isinstance(caller, str) and caller.startswith(("ipv4:", "ipv6:")) and caller == context.peer():
            self._warned = True
            _log.warning(
                "caller_is_an_address",
                method=method,
                effect="a retry on a new connection runs again",
                do="let caller= return the id of the authenticated client, not context.peer()",
            )
        if self._key is None:
            keys = [value for name, value in context.invocation_metadata() if name == calls.KEY]
        else:
            keys = [_text(self._key(request))]
        if hasattr(request, "SerializeToString"):  # not the received bytes, in which a map's entries come in any order
            request = sha256(request.SerializeToString(deterministic=True)).hexdigest()
        inbox = self._service.inbox
        return IdempotentRequest(inbox, "grpc", caller=caller, target=method, keys=keys, request=request, keep=self._keep)


class IdempotencyInterceptor(_IdempotencyInterceptorBase, grpc.ServerInterceptor):
    """Runs methods of a ``grpc.server`` once per key, and gives each retry the first answer with its trailing metadata.

    A status other than OK rolls back, so that a retry runs again. A method keeps running after its caller's deadline. List
    this interceptor last: the interceptors before it also run for a replay, and see the answer as bytes.

    Args:
        service: Its inbox stores the answers, under the consumer name ``grpc``.
        begin: Returns a context manager that gives a session or connection and commits at its end: ``Session.begin``
            of a sessionmaker, ``engine.begin``, ``pool.connection``.
        methods: Full names of unary methods, such as ``/shop.Inventory/ReserveStock``. Other methods are left alone.
        caller: Gets the call's context, and returns the id of the authenticated client or aborts. Each client has its own keys.
        key: Gets the request and returns its key: text, an integer, bytes or a UUID. An empty key or 0 counts as missing.
            By default the key is the metadata ``idempotency-key``.
        keep: The minimum time for which a key is recognised. By default, keys never expire.

    Raises:
        ConfigError: If ``methods`` is not a list of full names.
    """

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        """Wraps the handler that ``continuation`` finds for ``handler_call_details``. The server calls this."""
        return self._wrap(handler_call_details.method, continuation(handler_call_details), self._run)

    def _run(self, method: str, handler: Any, request: Any, context: Any) -> Any:
        try:
            call = self._call(method, self._caller(context), request, context)
            with NonSuppressingWrapper(block := self._begin()) as tx, _providing(self._begin, tx):
                check_commits(block)
                if (stored := call.claim(tx)) is not None:
                    return _replay(stored, context)
                answer = _answer(handler, handler.unary_unary(request, context), context)
                call.store(tx, answer)
                return answer.body
        except IdempotentRequestRefused as refused:
            context.abort(_CODES[refused.status], str(refused))
        except RollBackRequestTransaction:
            return b""  # the context has the status
        except Exception:
            if context.code() is grpc.StatusCode.OK:  # set by the method; this server would send it although the commit failed
                context.set_code(grpc.StatusCode.UNKNOWN)
            raise


class AsyncIdempotencyInterceptor(_IdempotencyInterceptorBase, grpc.aio.ServerInterceptor):
    """The counterpart of ``IdempotencyInterceptor`` for ``async def`` methods of a ``grpc.aio.server``. Create it
    with the parameters of ``IdempotencyInterceptor``. It raises ConfigError in the same cases. ``begin`` must be
    asynchronous, and ``caller`` may be asynchronous."""

    async def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        """Wraps the handler that ``continuation`` finds for ``handler_call_details``. The server calls this."""
        return self._wrap(handler_call_details.method, await continuation(handler_call_details), self._run_to_its_end)

    async def _run_to_its_end(self, *arguments: Any) -> Any:
        """Runs the method in its own task, so that it finishes even if the server cancels the call at its deadline. A method
        that takes longer than the deadline would otherwise fail on every retry."""
        return await calls.outcome(calls.start(self._run(*arguments)))

    async def _run(self, method: str, handler: Any, request: Any, context: Any) -> Any:
        try:
            caller = self._caller(context)
            call = self._call(method, await caller if inspect.isawaitable(caller) else caller, request, context)
            async with NonSuppressingWrapper(block := self._begin()) as tx:
                check_commits(block)
                if (stored := await call.claim_async(tx)) is not None:
                    return _replay(stored, context)
                with _providing(self._begin, tx):
                    answer = _answer(handler, await _respond(method, handler, request, context), context)
                await call.store_async(tx, answer)
                return answer.body
        except IdempotentRequestRefused as refused:
            await context.abort(_CODES[refused.status], str(refused))
        except RollBackRequestTransaction:
            return b""  # the context has the status


class _GrpcContextAbortProxy:
    """A proxy for the gRPC context of an ``async def`` method that records the method's calls of ``abort``."""

    def __init__(self, context: Any) -> None:
        self._context = context
        self.aborts: list[Any] = []

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._context, name)
        return partial(self._abort, attribute) if name in ("abort", "abort_with_status") else attribute

    def _abort(self, abort: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        self.aborts.append(abort(*arguments, **named))
        return self.aborts[-1]


async def _respond(method: str, handler: Any, request: Any, context: Any) -> Any:
    """Runs an ``async def`` gRPC method and returns its response. Raises TypeError if the method called ``context.abort``
    without ``await``, since it would then continue and commit a request that it meant to refuse."""
    response = handler.unary_unary(request, watched := _GrpcContextAbortProxy(context))
    if not inspect.isawaitable(response):
        raise ConfigError(f"{method} is a plain function: write `async def`, or use grpc.server with IdempotencyInterceptor")
    response = await response
    if watched.aborts and context.code() in _OK:
        for abort in watched.aborts:
            abort.close()
        raise TypeError(f"{method} called context.abort without await, so nothing was committed: write `await context.abort`")
    return response


def _text(key: object) -> str:
    """Converts the result of the ``key=`` function to text. Protobuf reads an unset number as 0, so 0 becomes the empty string;
    otherwise all such calls would share one key."""
    if not isinstance(key, str | int | bytes | UUID | None) or isinstance(key, bool):
        raise ConfigError(f"key= returned a {type(key).__name__}: return a str, an int, bytes or a UUID")
    if isinstance(key, str):
        return key
    return key.hex() if isinstance(key, bytes) else str(key or "")


@contextmanager
def _providing(begin: object, tx: Any) -> Iterator[None]:
    """Lets ``current_transaction`` return ``tx`` during the block."""
    token = _current.set(held := [tx])
    try:
        yield
    finally:
        held.clear()
        _current.reset(token)
        calls.disable_autobegin(begin, tx)


def _answer(handler: Any, response: Any, context: Any) -> ReplayableResponse:
    if context.code() not in _OK:
        raise RollBackRequestTransaction
    metadata = context.trailing_metadata() or ()
    trailers = [(name.encode(), value if isinstance(value, bytes) else value.encode()) for name, value in metadata]
    return ReplayableResponse(0, trailers, (handler.response_serializer or bytes)(response))


def _replay(answer: ReplayableResponse, context: Any) -> bytes:
    trailers = [(name.decode(), value if name.endswith(b"-bin") else value.decode()) for name, value in answer.headers]
    context.set_trailing_metadata((*trailers, (calls.REPLAYED, "true")))
    return answer.body
