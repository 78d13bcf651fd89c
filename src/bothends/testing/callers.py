"""Test replacements for the part of ``Service.ask`` that waits for a reply. Tests have no background worker to send one."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

from bothends.base.codecs.requests import EncodedReply
from bothends.errors import ConfigError
from bothends.service import Service
from bothends.service.requests.caller import RequestReplyClient
from bothends.service.requests.request import RequestReplyCall
from bothends.stores.requests.request_rows import ended_requests
from bothends.testing.clock import VirtualClock
from bothends.testing.databases import HarnessDatabase
from bothends.testing.patches import replacing


@contextmanager
def asking_through(service: Service, caller: RequestReplyClient) -> Iterator[None]:
    """Makes ``service.ask`` send its requests through ``caller`` until the end of the block."""
    with replacing() as put:
        put(service, "caller", caller)
        yield


class RefusingRequestCaller:
    """Makes ``Service.ask`` raise ``ConfigError`` in tests that have no receiver, so it never reaches the service's real
    database."""

    def ask(self, request: RequestReplyCall) -> NoReturn:
        raise ConfigError(
            "ask has no receiver in this kind of test; test it in a Harness, or replace the function that calls ask"
        )

    async def ask_async(self, request: RequestReplyCall) -> NoReturn:
        self.ask(request)


class HarnessRequestReplyClient:
    """Implements ``Service.ask`` in a harness: sends the request, runs relays and workers until they are idle, and returns the
    reply.

    A handler cannot wait for other handlers in a harness. Its ``ask`` times out at once, and its next run finds the reply.
    """

    def __init__(
        self,
        database: HarnessDatabase,
        clock: VirtualClock,
        settle: Callable[[], object],
        settle_async: Callable[[], Awaitable[object]],
    ) -> None:
        self._database = database
        self._clock = clock
        self._settle = settle
        self._settle_async = settle_async

    def ask(self, request: RequestReplyCall) -> Any:
        if (stored := self._send(request)) is None and not request.in_handler:
            with self._clock.waiting(request.timeout_s):
                self._settle()
        return self._answer(request, stored)

    async def ask_async(self, request: RequestReplyCall) -> Any:
        if (stored := self._send(request)) is None and not request.in_handler:
            with self._clock.waiting(request.timeout_s):
                await self._settle_async()
        return self._answer(request, stored)

    def _send(self, request: RequestReplyCall) -> EncodedReply | None:
        self._database.refuse_open_writers()
        return self._database.run(request.send(self._database.store, self._clock.forwarded_s))

    def _answer(self, request: RequestReplyCall, stored: EncodedReply | None) -> Any:
        ended = self._database.run(ended_requests(self._database.store.admin, request.source, [request.id]))
        return request.answer(stored or ended.get(request.id))
