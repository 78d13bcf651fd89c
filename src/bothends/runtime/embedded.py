"""Runs relay and workers inside an application's own process."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from bothends.base.system.executors import in_own_thread
from bothends.core.stop_times import whole_stop_s
from bothends.errors import ConfigError
from bothends.telemetry import logs

if TYPE_CHECKING:
    from bothends.runtime.threads import ComponentThreadGroup
    from bothends.service import Service


READY_WITHIN_S = 10.0
"""Seconds for which an application's start waits until relay and workers are ready; then it goes on without them."""
_log = logs.get("embedding")


@contextlib.asynccontextmanager
async def running(service: Service, *, relay: bool = True, workers: bool = True, metrics: bool = False) -> AsyncIterator[None]:
    """Runs the service's relay and workers in threads of this process, and its asynchronous handlers on the running event loop.

    The relay and workers are ready when the block is entered. When the block ends, they finish their current messages within
    ``stop_timeout_s``. Signal handlers are not changed. With ``metrics``, their counters appear in the default
    ``prometheus-client`` registry.

    Raises ConfigError for a configuration that can never work. If a server cannot be reached, the block is still entered after
    ten seconds, and the work begins when the server is back, so that a broker outage does not prevent the application from
    starting. Later errors are logged, and ``service.problems()`` returns them; call that method in the application's readiness
    probe.
    """
    if not relay and not workers:
        raise ConfigError("running(relay=False, workers=False) has nothing to run")
    if service.embedded is not None:
        raise ConfigError(f"service {service.name} is running in this process already; enter running() once")
    from bothends.runtime.assembly import RelayAndWorkerBuilder
    from bothends.runtime.meter import of_application
    from bothends.service.application import of, warn_without_handlers

    app = of(service)
    if workers and relay and not service.consumers:
        workers = False
        warn_without_handlers(service.name)
    settings = app.settings[service.name]
    if workers and (settings.replace_after_runs or settings.replace_at_mb):
        _log.warning(
            "never_replaced",
            service=service.name,
            effect="replace_after_runs and replace_at_mb do nothing under running(), which has no supervisor",
            do="run the workers with `bothends work`, or let your web server restart its processes",
        )
    timeout_s = settings.stop_timeout_s
    assignment = {"role": "both" if relay and workers else "relay" if relay else "work", "stop_timeout_s": timeout_s}
    changed = asyncio.Event()
    async with RelayAndWorkerBuilder(app, changed, of_application() if metrics else None).threads(assignment) as threads:
        service.embedded = threads.problems
        threads.start()
        try:
            try:
                await asyncio.wait_for(_until_ready(threads, changed), READY_WITHIN_S)
            except TimeoutError:
                _log.warning("not_ready", service=service.name, effect="the application starts; events wait in the outbox")
            yield
        finally:
            service.embedded = None
            # In another thread, since asynchronous handlers need this loop to finish. A cancelled exit waits for it too.
            stopping = asyncio.ensure_future(in_own_thread(threads.stop, whole_stop_s(timeout_s)))
            if not await _finish_despite_cancellation(stopping):
                _log.warning("not_drained", service=service.name, effect="unfinished messages are released and delivered again")


async def _until_ready(threads: ComponentThreadGroup, changed: asyncio.Event) -> None:
    while True:
        changed.clear()
        error = threads.first_error()
        if error is not None:
            raise error
        if threads.is_ready():
            return
        await changed.wait()


async def _finish_despite_cancellation(future: asyncio.Future[bool]) -> bool:
    """Waits until ``future`` is done, even if this task is cancelled meanwhile. Then raises the cancellation."""
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        await asyncio.wait([future])
        raise
