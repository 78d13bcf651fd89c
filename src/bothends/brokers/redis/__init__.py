"""Publishes to Redis 7 or Valkey. Each partition of a topic is a stream: ``orders:0``, ``orders:1``...

Offsets are the ids of the entries, ``0-1``, ``0-2``..., so they have no gaps. An entry holds ``body``, ``key`` and ``at`` (the
time in milliseconds), then the headers. The consumer groups of Redis do not keep the order of keys when a consumer dies, so
bothends keeps its groups in the consumer's database.

``redis://host:6379/?retention_days=7`` says how long records are kept, for topics that are created through this URL (0: for
ever). The other parameters are redis-py's.
"""

from typing import Any
from urllib.parse import parse_qsl, urlencode

from bothends.base.config.urls import mask, mask_quoted
from bothends.brokers.log.broker import RecordsBroker, keep_s_of
from bothends.brokers.redis.client import connect, errors, errors_of, info_of, warnings_of
from bothends.brokers.redis.records import RedisRecordLog
from bothends.core.risks import ConfigurationRisk
from bothends.errors import ConfigError

__all__ = ["RedisBroker", "RedisRecordLog"]

_FORM_OF_ANSWERS = {"protocol", "decode_responses", "legacy_responses"}
"""Options of redis-py that a URL may have for the application's own client. They are ignored, because bothends reads raw
answers of protocol 2."""


class RedisBroker(RecordsBroker):
    """Implements ``contract.Broker`` for Redis. The module's text describes the URL."""

    def __init__(self, url: str, **options: Any) -> None:
        super().__init__(url)
        address, _, query = url.partition("?")
        settings = {name: value for name, value in (dict(parse_qsl(query)) | options).items() if name not in _FORM_OF_ANSWERS}
        self._keep_s, persistence = keep_s_of(settings, url), settings.pop("persistence", "checked")
        if persistence not in ("checked", "unchecked"):
            raise ConfigError(f"{mask(url)}: persistence must be checked or unchecked")
        self._persistent = persistence == "checked"
        self._written: set[str] = set()
        self._address = f"{address}?{urlencode(settings)}" if settings else address
        try:
            connect(self._address).connection_pool.make_connection()  # its error names an unknown option
        except (ValueError, TypeError) as error:
            raise ConfigError(f"{mask(url)} is not a URL that redis-py can use: {mask_quoted(str(error), url)}") from None

    def open_records(self) -> RedisRecordLog:
        return RedisRecordLog(
            self._address, self._keep_s, persistent=self._persistent, writes=self._store is None, written=self._written
        )

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        if topic:
            return []
        with errors(self.url), connect(self._address) as client:
            info = info_of(client)
            return [*errors_of(info, self._persistent), *warnings_of(client, info)]
