"""Connects to Redis, and says what its errors mean."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.exceptions import NoPermissionError
from redis.retry import Retry

from bothends.base.config.urls import mask
from bothends.brokers.time_limit import time_left
from bothends.errors import Blame, PublishError

ANSWER_S = 2.0
"""Seconds after which a server that has not answered counts as unreachable. This is shorter than any lease."""
_KEYS = "~bothends:* and ~TOPIC:* for each topic"


@contextmanager
def errors(url: str) -> Iterator[None]:
    """Raises the errors of Redis in the block as PublishError."""
    try:
        yield
    except redis.OutOfMemoryError as error:
        raise PublishError(
            f"{mask(url)} has no memory left: raise maxmemory, or keep records for a shorter time",
            blame=Blame.BROKER,
            reason="disk_full",
        ) from error
    except redis.AuthenticationError as error:
        raise PublishError(
            f"{mask(url)}: denied ({error}); correct the user and the password in the URL", blame=Blame.BROKER, reason="denied"
        ) from error
    except redis.RedisError as error:
        detail = str(error).rpartition("caused error: ")[2]  # the text before it quotes the record
        if isinstance(error, NoPermissionError) or "NOPERM" in detail:
            command = re.search(r"'([^']+)' command", detail)
            raise PublishError(
                f"{mask(url)}: denied ({detail}); grant it with ACL SETUSER: " + (f"+{command[1]}" if command else _KEYS),
                blame=Blame.BROKER,
                reason="denied",
            ) from error
        raise PublishError(f"{mask(url)}: {error}", blame=Blame.BROKER, reason="unavailable") from error


def fields_of(answer: list[Any]) -> dict[bytes, Any]:
    """Turns a Redis answer in which names and values alternate into a dict."""
    return dict(zip(answer[::2], answer[1::2], strict=True))


class _RedisTimeoutMixin:
    """A mixin for redis-py connections that limits connecting and each answer to the timeout from ``time_left``."""

    _sock: Any
    socket_timeout: Any
    socket_connect_timeout: Any

    def _connect(self) -> Any:
        self.socket_connect_timeout = time_left(self.socket_timeout)
        return super()._connect()  # type: ignore[misc]

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        if self._sock is not None:
            self._sock.settimeout(time_left(self.socket_timeout))
        super().send_packed_command(command, check_health)  # type: ignore[misc]


def connect(url: str, timeout_s: float | None = None) -> Any:
    """Returns a client, without any I/O yet."""
    timeout_s = ANSWER_S if timeout_s is None else timeout_s
    # No retries: a repeated transaction would append its entries twice. No callbacks: dictionaries would lose repeated headers.
    client = redis.Redis.from_url(
        url, protocol=2, socket_timeout=timeout_s, socket_connect_timeout=timeout_s, retry=Retry(NoBackoff(), 0)
    )
    client.response_callbacks.clear()
    pool = client.connection_pool
    pool.connection_class = type("InTime", (_RedisTimeoutMixin, pool.connection_class), {})
    return client
