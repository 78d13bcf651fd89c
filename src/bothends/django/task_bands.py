"""Divides the task calls of a queue into three priority bands: above 0, 0, and below 0. Each band is a topic of the queue's
consumer."""

from __future__ import annotations

from functools import cache
from typing import cast

from django.db import connections

from bothends.base.contexts import RUNNING, Context
from bothends.django.conf import configured, keeps_own_topics, project_service
from bothends.django.orm import HANDLER, is_before_begin
from bothends.engine.handling.running.handler_scope import HandlerScope
from bothends.errors import ConfigError
from bothends.service import Consumer
from bothends.stores import Store, open_store
from bothends.stores.consumers import topics_of
from bothends.stores.django_connections import DjangoExecutor, dialect_of
from bothends.stores.steps import run
from bothends.telemetry import logs

_log = logs.get("django")


def declare_bands(consumer: Consumer, queue: str, wanted: bool | None) -> None:
    """Subscribes a task queue's consumer to the topics of all three priority bands, if ``wanted`` (the backend's option
    ``priorities``) is true. If it is None, that is done only where bothends creates the topics itself."""
    consumer.bands = _bands(queue)
    try:
        if keeps_own_topics() if wanted is None else wanted:
            consumer.declared_topics = consumer.bands
            consumer.makes_bands = wanted is None
    except ConfigError as error:
        # Incomplete settings, as during a build. No worker starts with them, and the system checks report them.
        _log.debug("bands_not_declared", error=error)


def topic_for(queue: str, priority: int, wanted: bool | None = None) -> str:
    """Returns the topic for a task call of this priority.

    Workers may have other settings than this process, or be of another release. So the topics that they have recorded in the
    database decide, once there is such a record. Only a priority other than 0 costs a query.
    """
    high, middle, low = _bands(queue)
    if not priority:
        return middle
    band = high if priority > 0 else low
    if wanted is not False and band in _topics_read(queue):
        return band
    _warn_once(queue)
    return middle


def _bands(queue: str) -> tuple[str, str, str]:
    """Returns a task queue's topics for high, normal and low priority. A service's name has no dot, so these cannot clash with
    the topics of another queue."""
    service = project_service().name
    return f"{service}.tasks-high.{queue}", f"{service}.tasks.{queue}", f"{service}.tasks-low.{queue}"


def _topics_read(queue: str) -> set[str]:
    service = project_service()
    connection = connections[configured().alias]
    recorded = topics_of(_store(dialect_of(connection)).admin, service.name, f"{service.name}.tasks.{queue}")
    declared = service.consumers.get(f"tasks.{queue}")
    if is_before_begin() and isinstance(HANDLER.get(), Context):  # Django's connection is refused until ctx.begin()
        topics: set[str] = cast("HandlerScope", RUNNING.get()).own(recorded)
    else:
        topics = run(recorded, DjangoExecutor(connection))
    return topics or set(declared.topics if declared is not None else ())


@cache
def _store(dialect: str) -> Store:
    return open_store(f"{dialect}://", project_service().schema)


@cache
def _warn_once(queue: str) -> None:
    _log.warning(
        "priority_ignored",
        queue=queue,
        effect="its calls wait like those without a priority, since its workers read one topic only",
        do="set 'priorities': True in the OPTIONS of TASKS, run `bothends topics create`, and restart the workers",
    )
