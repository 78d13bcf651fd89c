"""Implements ``ctx.timers`` for the runs of a worker."""

from typing import Any

from bothends.base.timers import SetTimerArguments
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.errors import ConfigError
from bothends.service.timers import Timers, cancel_on, set_on


class HandlerRunTimers:
    """Sets and cancels timers in the transaction of one handler run. It is the ``ContextTimerBackend`` of that run."""

    def __init__(self, scope: HandlerScope) -> None:
        self._scope = scope

    def set_timer(self, call: SetTimerArguments, source: str | None = None) -> Any:
        scope = self._scope
        return set_on(self._require_timers(source), scope.connection(), call, scope.make_next_row(call.event, call.options))

    def cancel_timer(self, name: str, source: str | None = None) -> Any:
        return cancel_on(self._require_timers(source), self._scope.connection(), name)

    def _require_timers(self, source: str | None) -> Timers:
        self._scope.require_open_transaction("timers")
        service = self._scope.runner.config.consumer.service
        if source not in (None, service.source):
            raise ConfigError(
                f"the timers of {source!r} were passed the ctx of a handler of {service.name!r}: use ctx.timers for that "
                "service's own timers, or pass ctx.connection if both services share a database"
            )
        return service.timers
