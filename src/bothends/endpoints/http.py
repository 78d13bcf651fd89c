"""Makes routes of FastAPI and Starlette safe to retry with an ``Idempotency-Key`` header.

The route opens the transaction, after authentication. The middleware ends it, since only it sees the finished response.

The transaction is found among a route's FastAPI dependencies, and the dependencies that use it are finished before it commits.
FastAPI has no public API for either. If its ASGI scope lacks a key that is read here, nothing is found or changed, and the
middleware refuses to commit while a dependency may still write.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import os
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any

from bothends.endpoints import calls
from bothends.endpoints.calls import Caller, IdempotentRequestRefused, ReplayableResponse, RollBackRequestTransaction
from bothends.errors import ConfigError, MissingExtra
from bothends.service import Service
from bothends.stores.caller_transaction import NonSuppressingWrapper, check_begin, check_commits

try:
    from fastapi import Depends, FastAPI
    from starlette.exceptions import HTTPException
    from starlette.requests import ClientDisconnect, Request
    from starlette.types import ASGIApp, Message, Receive, Scope, Send
except ImportError as error:  # pragma: no cover - the extras are installed in our tests
    raise MissingExtra("bothends.endpoints.http", "fastapi") from error

__all__ = ["IdempotencyMiddleware", "idempotent", "transaction"]

_SCOPE = "bothends.idempotency"
_THREADS = 32
_MARK = "bothends_transaction"


class IdempotencyMiddleware:
    """ASGI middleware that commits a route's changes together with its response, and only then sends the response.

    It acts on routes that use ``idempotent`` or ``transaction``. A status below 400 is stored and replayed. Any other status
    or an exception rolls back, so that a retry runs again. Add it before other middleware, which makes it the innermost.

    Args:
        app: The ASGI application; ``add_middleware`` passes it.
        service: Its inbox stores the responses, under the consumer name ``http``.
        begin: Returns a context manager, sync or async, that gives a session or connection and commits at its end:
            ``Session.begin`` of a sessionmaker, ``engine.begin``, ``pool.connection``.
        keep: The minimum time for which a key is recognised. By default, keys never expire.
        request_max_bytes: A larger request body gets 413.
    """

    def __init__(
        self,
        app: ASGIApp,
        *,
        service: Service,
        begin: Callable[[], Any],
        keep: timedelta | None = None,
        request_max_bytes: int = calls.REQUEST_MAX,
    ) -> None:
        check_begin(begin)
        self.app = app
        self.service = service
        self.begin = begin
        self.keep = keep
        self.request_max_bytes = request_max_bytes
        self._pools: dict[int, list[ThreadPoolExecutor]] = {}
        """The thread pools by process id. A forked child needs its own, since it would wait for ever for its parent's
        threads."""

    def _threads(self) -> list[ThreadPoolExecutor]:
        """Returns this process's two thread pools, for beginning and for committing transactions. They are separate so that
        requests waiting for a connection cannot use up the threads needed to release one."""
        if os.getpid() not in self._pools:
            self._pools[os.getpid()] = [ThreadPoolExecutor(_THREADS, f"bothends-http-{step}") for step in ("begin", "commit")]
        return self._pools[os.getpid()]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["method"] in calls.SAFE_METHODS:
            return await self.app(scope, receive, send)
        exchange = scope[_SCOPE] = _IdempotentHttpExchange(self, receive, send)
        task = calls.start(exchange.run(scope))
        try:
            await calls.outcome(task)
        except asyncio.CancelledError:
            # Do not cancel a route that has an open transaction: its thread cannot be stopped, and would keep writing after the
            # rollback.
            exchange.abandoned = True
            if exchange.transaction is None or exchange.transaction.ended():
                task.cancel()
            raise


@asynccontextmanager
async def transaction(request: Request, *, caller: Caller, required: bool = True) -> AsyncGenerator[Any]:
    """Gives a Starlette route the session or connection for its changes. For a retry the block does not run.

    An exception that leaves the block rolls back. Otherwise the middleware commits when the response is complete.

    Args:
        request: The route's request.
        caller: The id of the authenticated user. Each user has their own keys.
        required: Whether a request without the header gets 400. If not, such a request runs each time.

    Raises:
        ConfigError: Without ``IdempotencyMiddleware``, at a second use in one request, and if ``caller`` is not a valid id.
        HTTPException: Ends the route when the middleware answers in its place. Let it pass.
    """
    exchange: _IdempotentHttpExchange | None = request.scope.get(_SCOPE)
    if exchange is None:
        raise ConfigError("an idempotent route needs app.add_middleware(IdempotencyMiddleware, ...), and a method such as POST")
    if exchange.transaction is not None:
        raise ConfigError("this request already has a transaction: call idempotent() once, and share that dependency")
    tx = await exchange.open(request, caller, required)
    if exchange.substitute is not None:
        raise HTTPException(exchange.substitute.status)
    if isinstance(request.scope.get("app"), FastAPI) and may_write_late(request.scope):
        exchange.writing, exchange.end_dependencies = True, end_before_the_response(request.scope)
    try:
        yield tx
    except BaseException:
        exchange.failed = True  # an exception handler may still make a redirect or a 200 of it
        raise
    exchange.writing = False


def idempotent(*, caller: Callable[..., Caller | Awaitable[Caller]], required: bool = True) -> Callable[..., Any]:
    """Creates a FastAPI dependency that gives the route its session or connection. For a retry the route does not run.

    Args:
        caller: A dependency that authenticates the request and returns the user's id. It also runs before each replay.
        required: Whether a request without the header gets 400. If not, such a request runs each time.
    """

    async def dependency(request: Request, caller_id: Any = Depends(caller)) -> AsyncGenerator[Any]:
        async with transaction(request, caller=caller_id, required=required) as tx:
            yield tx

    mark_idempotent(dependency)
    return dependency


class _BufferedRequestBody:
    """Keeps a copy of the request's body, whether the application reads it before or after its transaction begins."""

    def __init__(self, receive: Receive, limit: int) -> None:
        self._receive = receive
        self._limit = limit
        self._copy = bytearray()
        self._complete = False
        self._unread: deque[Message] = deque()

    async def receive(self) -> Message:
        return self._unread.popleft() if self._unread else await self._next()

    async def whole(self) -> bytes:
        while not self._complete and len(self._copy) <= self._limit:
            self._unread.append(await self._next())
            if self._unread[-1]["type"] == "http.disconnect":
                raise ClientDisconnect
        if self.is_too_large():
            raise self.refusal()
        return bytes(self._copy)

    def is_too_large(self) -> bool:
        return len(self._copy) > self._limit

    def refusal(self) -> IdempotentRequestRefused:
        return calls.request_too_large(self._limit)

    async def _next(self) -> Message:
        message = await self._receive()
        if message["type"] == "http.request" and len(self._copy) <= self._limit:
            self._copy += message.get("body", b"")
            self._complete = not message.get("more_body", False)
        return message


class _HttpRequestTransaction:
    """The database transaction of an idempotent HTTP request. It is held in its own task, so that a cancellation in the
    application cannot interrupt its begin, commit or rollback."""

    def __init__(self, middleware: IdempotencyMiddleware, call: calls.IdempotentRequest) -> None:
        self._middleware = middleware
        self._call = call
        self._loop, self._context = asyncio.get_running_loop(), contextvars.copy_context()
        self._claimed: asyncio.Future[Any] = self._loop.create_future()
        self._answer: asyncio.Future[ReplayableResponse | None] = self._loop.create_future()
        self._task = calls.start(self._hold())

    def ended(self) -> bool:
        return self._task.done()

    async def claim(self) -> tuple[Any, ReplayableResponse | None]:
        """Waits until the idempotency key is claimed. Returns (session or connection, None) for a new request, and (None,
        stored response) for a retry. Raises ``IdempotentRequestRefused``."""
        await asyncio.wait([self._claimed, self._task], return_when=asyncio.FIRST_COMPLETED)
        return (None, self._task.result()) if self._task.done() else (self._claimed.result(), None)

    async def commit(self, answer: ReplayableResponse) -> None:
        self._answer.set_result(answer)
        await calls.outcome(self._task)

    async def close(self) -> None:
        """Rolls back unless the commit has begun, and waits until the connection is free."""
        if not self._answer.done():
            self._answer.set_result(None)
        if not self._task.done():
            await calls.outcome(self._task)

    async def _hold(self) -> ReplayableResponse | None:
        block, (opening, closing) = self._middleware.begin(), self._middleware._threads()
        asynchronous = hasattr(block, "__aenter__")
        with suppress(RollBackRequestTransaction):
            async with AsyncExitStack() as stack:
                if asynchronous:
                    tx = await stack.enter_async_context(NonSuppressingWrapper(block))
                    stored = await self._call.claim_async(tx)
                else:
                    entered = ExitStack()
                    stack.push_async_exit(partial(self._in_thread, closing, entered.__exit__))
                    tx, stored = await self._in_thread(opening, self._enter_and_claim, entered, block)
                stack.callback(calls.disable_autobegin, self._middleware.begin, tx)
                check_commits(block)
                if stored is not None:
                    return stored
                self._claimed.set_result(tx)
                if (answer := await self._answer) is None:
                    raise RollBackRequestTransaction
                store = self._call.store_async if asynchronous else partial(self._in_thread, closing, self._call.store)
                await store(tx, answer)
        return None

    def _enter_and_claim(self, entered: ExitStack, block: Any) -> tuple[Any, ReplayableResponse | None]:
        """Begins the transaction and claims the key in a single thread pool job. As two jobs, a request that has a connection
        would queue behind those that are waiting for one."""
        tx = entered.enter_context(NonSuppressingWrapper(block))
        return tx, self._call.claim(tx)

    async def _in_thread(self, pool: ThreadPoolExecutor, function: Callable[..., Any], *arguments: Any) -> Any:
        return await self._loop.run_in_executor(pool, self._context.run, function, *arguments)


class _IdempotentHttpExchange:
    """One HTTP request and its response in the idempotency middleware. Both pass through unchanged until the route asks for a
    transaction; the response is then held back until the commit."""

    def __init__(self, middleware: IdempotencyMiddleware, receive: Receive, send: Send) -> None:
        self._middleware = middleware
        self._outer_send = send
        self._request = _BufferedRequestBody(receive, middleware.request_max_bytes)
        self._start: Message | None = None
        self._response = bytearray()
        self.transaction: _HttpRequestTransaction | None = None
        self.substitute: ReplayableResponse | None = None
        """A replay or a refusal, which is sent in place of the application's response."""
        self.failed = self.abandoned = False
        self.writing = False
        """Whether a dependency that uses the transaction has not yet finished successfully."""
        self.end_dependencies: Callable[[], Awaitable[None]] | None = None

    async def run(self, scope: Scope) -> None:
        try:
            await self._middleware.app(scope, partial(self._receive, scope), self._hold_back)
        finally:
            if self.transaction is not None:
                await self.transaction.close()
        if self.substitute is not None:
            await self._send_whole(self.substitute)

    async def _receive(self, scope: Scope) -> Message:
        """The ASGI ``receive`` for the application. It refuses an oversized body while it arrives, since FastAPI reads the
        whole body before it calls a dependency."""
        message = await self._request.receive()
        if self._request.is_too_large() and is_idempotent(scope):
            self.substitute = calls.problem(self._request.refusal())
            raise HTTPException(self.substitute.status)
        return message

    async def open(self, request: Request, caller: Caller, required: bool) -> Any:
        """Begins the request's transaction, claims its idempotency key, and returns the session or connection. For a retry or a
        refused request, it sets ``substitute`` and returns None."""
        try:
            content_type = request.headers.get("content-type", "")
            fingerprint = calls.fingerprint(request.scope["query_string"], content_type, await self._request.whole())
            call = calls.call(
                self._middleware.service.inbox,
                caller=caller,
                method=request.method,
                path=request.scope["path"],
                keys=request.headers.getlist(calls.KEY),
                fingerprint=fingerprint,
                required=required,
                keep=self._middleware.keep,
            )
            self.transaction = _HttpRequestTransaction(self._middleware, call)
            tx, stored = await self.transaction.claim()
        except IdempotentRequestRefused as refused:
            self.substitute = calls.problem(refused)
            return None
        except BaseException:
            self.failed = True
            raise
        if stored is not None:
            self.substitute = calls.replayed(stored)
        return tx

    async def _hold_back(self, message: Message) -> None:
        if self.substitute is not None:
            return
        if self.transaction is not None and message["type"] == "http.response.start":
            if message["status"] < 400 and not self.failed:
                self._start = message
                return
            self._start = None
            await self.transaction.close()
        if self.transaction is None or self._start is None:
            return await self._send(message)
        self._response += message.get("body", b"")
        if message["type"] != "http.response.body" or len(self._response) > calls.RESPONSE_MAX:
            raise calls.response_too_large()
        if not message.get("more_body", False):
            await self._end_writing()
            answer = ReplayableResponse(int(self._start["status"]), list(self._start.get("headers", ())), bytes(self._response))
            await self.transaction.commit(calls.stored(answer))
            await self._send_whole(answer)

    async def _end_writing(self) -> None:
        if self.writing and self.end_dependencies is not None:
            await self.end_dependencies()
        if self.writing:
            raise ConfigError(
                "a dependency with `yield` may write after the response, which would be lost, so nothing was committed. Use "
                "FastAPI 0.121 or newer; if you already do, set scope='function' on the session's dependency and on the "
                "dependencies that use it"
            )

    async def _send_whole(self, answer: ReplayableResponse) -> None:
        await self._send({"type": "http.response.start", "status": answer.status, "headers": answer.headers})
        await self._send({"type": "http.response.body", "body": answer.body})

    async def _send(self, message: Message) -> None:
        if not self.abandoned:
            await self._outer_send(message)


def mark_idempotent(dependency: object) -> None:
    """Marks a FastAPI dependency as the one that provides the idempotent request's transaction."""
    setattr(dependency, _MARK, True)


def is_idempotent(scope: Mapping[str, Any]) -> bool:
    """Returns whether the request has been routed to a route that depends on the idempotent transaction."""
    return any(True for _ in _dependency_paths(_dependant(scope)))


def may_write_late(scope: Mapping[str, Any]) -> bool:
    """Returns whether a FastAPI dependency might write to the transaction after the response is sent. That is the case if a
    ``yield`` dependency uses the transaction, or if the route's dependencies are unknown."""
    paths = list(_dependency_paths(_dependant(scope)))
    return not paths or any(_yields(call) for path in paths for call in path)


def end_before_the_response(scope: Mapping[str, Any]) -> Callable[[], Awaitable[None]] | None:
    """Makes the FastAPI dependencies that are entered from now on finish when the route returns. FastAPI would otherwise run
    their code after ``yield`` only after the response, and so after the commit.

    FastAPI 0.118 to 0.120 run nothing between the route and the response. For those versions this returns a function that
    finishes the dependencies, provided that the route's own task calls it.
    """
    request = scope.get("fastapi_inner_astack")
    function = scope.get("fastapi_function_astack")
    if not isinstance(request, AsyncExitStack):
        return None
    earlier = request.pop_all()
    task = asyncio.current_task()
    request.push_async_exit(earlier)

    async def end(*reason: Any) -> bool | None:
        later: AsyncExitStack = request.pop_all()
        request.push_async_exit(earlier.pop_all())
        return await later.__aexit__(*reason)

    async def end_now() -> None:
        if asyncio.current_task() is task:
            await end(None, None, None)

    if not isinstance(function, AsyncExitStack):
        return end_now
    function.push_async_exit(end)
    return None


def _dependant(scope: Mapping[str, Any]) -> Any:
    """Returns the tree of the route's dependencies, with those that ``include_router`` has added."""
    route = scope.get("fastapi", {}).get("effective_route_context") or scope.get("route")
    return getattr(route, "dependant", None)


def _dependency_paths(dependant: Any, above: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yields, for each use of the marked dependency, the dependencies between it and the route."""
    for dependency in getattr(dependant, "dependencies", ()):
        if getattr(dependency.call, _MARK, None) is True:
            yield above
        else:
            yield from _dependency_paths(dependency, (*above, dependency.call))


def _yields(call: Any) -> bool:
    inner = inspect.unwrap(call)
    if isinstance(inner, partial):
        return _yields(inner.func)
    functions = (call, inner, type(inner).__call__, inspect.unwrap(type(inner).__call__))
    return any(inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function) for function in functions)
