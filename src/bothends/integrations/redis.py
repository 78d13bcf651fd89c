"""Deduplicates messages with keys in Redis, for handlers without a database. The caller supplies the Redis client."""

from __future__ import annotations

import inspect
import json
import secrets
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from bothends.base.codecs.json import body_hash
from bothends.base.codecs.outbox_rows import check_text
from bothends.errors import ConfigError, InProgress, PayloadConflict

if TYPE_CHECKING:
    import redis
    import redis.asyncio

__all__ = ["RedisInbox"]

_NAME_MAX = 255
_MS = timedelta(milliseconds=1)
# Each step of this script is idempotent, because a client resends a command when its response is lost.
_SCRIPT = """
local token, hash, lease_ms, keep_ms, step = unpack(ARGV)
local owner, known, last = unpack(redis.call('hmget', KEYS[1], 'token', 'hash', 'step'))
if owner and owner ~= token then
    if hash ~= '' and known ~= '' and hash ~= known then return 3 end
    return last == 'complete' and 1 or 2
end
if last == 'complete' then return 0 end
if step == 'release' then
    redis.call('del', KEYS[1])
else
    -- A full server allows PEXPIRE, and then the rest of the script: what has run must not run again for lack of memory.
    if step == 'complete' then redis.call('pexpire', KEYS[1], keep_ms) end
    redis.call('hset', KEYS[1], 'token', token, 'hash', hash, 'step', step)
    redis.call('pexpire', KEYS[1], step == 'claim' and lease_ms or keep_ms)
end
return 0
"""
_OWNED, _COMPLETED, _IN_PROGRESS, _CONFLICT = range(4)


class RedisInbox:
    """Runs a function for a message unless it has completed before. The key and the effect do not commit together, so a
    crash between them repeats the effect.

    Args:
        client: A ``redis`` client for ``run``, or a ``redis.asyncio`` client for ``run_async``.
        consumer: Names what you do with the message. It must be unique among all users of the Redis database.
        lease: How long a running call blocks duplicates. The lease must be longer than the function ever takes.
        keep: How long a completed message is recognised.

    Raises:
        ConfigError: If ``lease`` or ``keep`` is not a timedelta, or is shorter than a millisecond.
    """

    def __init__(self, client: redis.Redis | redis.asyncio.Redis, consumer: str, *, lease: timedelta, keep: timedelta) -> None:
        times: tuple[object, ...] = lease, keep
        for time in times:
            if not isinstance(time, timedelta) or time < _MS:
                raise ConfigError(f"{consumer}: lease and keep must each be a timedelta of a millisecond or more, not {time!r}")
        self._client: Any = client
        self._consumer = consumer
        self._times_ms = (lease // _MS, keep // _MS)

    def run(self, function: Callable[[], object], *, id: str, source: str = "", body: object = None) -> bool:
        """Calls ``function`` and returns True, or returns False for a duplicate. ``id``, ``source`` and ``body`` are as in
        ``Inbox.add``. Errors of the function and of the client pass through; deliver the message again after them.

        Raises:
            InProgress: If another call is handling the message. Do not acknowledge the message, since that call may fail.
            PayloadConflict: If the id is known with another ``body``.
            InvalidEvent: For an id, source or body that cannot be stored.
            TypeError: If the client or the function is asynchronous.
        """
        step = self._steps(id, source, body)
        if not self._owns(id, _not_awaitable(step("claim"))):
            return False
        try:
            _not_awaitable(function())
        except Exception:
            step("release")
            raise
        self._owns(id, step("complete"))
        return True

    async def run_async(
        self,
        function: Callable[[], Awaitable[object]],
        *,
        id: str,
        source: str = "",
        body: object = None,
    ) -> bool:
        """The async form of ``run``, with its parameters. A cancelled call keeps the key until its lease expires."""
        step = self._steps(id, source, body)
        if not self._owns(id, await step("claim")):
            return False
        try:
            if inspect.isawaitable(called := function()):  # a plain function has had its effect by now
                await called
        except Exception:
            await step("release")
            raise
        self._owns(id, await step("complete"))
        return True

    def _steps(self, id: str, source: str, body: object) -> Callable[[str], Any]:
        """Returns a function that runs one step (``claim``, ``complete`` or ``release``) in Redis for a new run of this
        message."""
        check_text("id", id, _NAME_MAX)
        if source != "":
            check_text("source", source, _NAME_MAX)
        key = f"bothends-inbox:{self._consumer}:{json.dumps([source, id])}"
        return partial(self._client.eval, _SCRIPT, 1, key, secrets.token_hex(16), body_hash(body).hex(), *self._times_ms)

    def _owns(self, id: str, answer: int) -> bool:
        if answer == _IN_PROGRESS:
            raise InProgress(
                f"{self._consumer}: another call is handling {id!r}, until that call ends or its lease expires; try again later"
            )
        if answer == _CONFLICT:
            raise PayloadConflict(
                f"{self._consumer} has already seen the id {id!r} with a different body: keep this message for a person to "
                "look at"
            )
        if answer not in (_OWNED, _COMPLETED):
            raise TypeError(
                f"the Redis client returned the unexpected value {answer!r}: give RedisInbox a client, not a pipeline"
            )
        return answer == _OWNED


def _not_awaitable(value: Any) -> Any:
    if not inspect.isawaitable(value):
        return value
    if inspect.iscoroutine(value):
        value.close()
    raise TypeError("the client or the function is asynchronous: use `await inbox.run_async(...)` with redis.asyncio")
