"""Gives the calls of a queue three bands of priority: above 0, 0, and below 0. Each is a topic of the queue's consumer."""

from __future__ import annotations

from functools import cache
from typing import cast

from django.db import connections

from bothends.contexts import RUNNING, Context
from bothends.django.conf import configured, keeps_own_topics, project_service
from bothends.django.orm import HANDLER, is_before_begin
from bothends.errors import ConfigError
from bothends.handling.running.handler_scope import HandlerScope
from bothends.service import Consumer
from bothends.stores import Store, open_store
from bothends.stores.consumers import topics_of
from bothends.stores.django_connections import DjangoExecutor, dialect_of
from bothends.stores.steps import run
from bothends.telemetry import logs

__all__ = ["declare_bands", "topic_for"]

_log = logs.get("django")


def declare_bands(consumer: Consumer, queue: str, wanted: bool | None) -> None:
    """``wanted`` is the backend's option ``priorities``. Without it, bands are read only where nobody must make topics."""
    consumer.bands = _bands(queue)
    try:
        if keeps_own_topics() if wanted is None else wanted:
            consumer.declared_topics = consumer.bands
            consumer.makes_bands = wanted is None
    except ConfigError as error:  # as with the settings of a build; no worker starts with these, and the checks report them
        _log.debug("bands_not_declared", error=error)


def topic_for(queue: str, priority: int, wanted: bool | None = None) -> str:
    """Returns the topic for a call. Workers may have other settings than this process, or be of another release. So their
    record in the database decides, once there is one. Only a priority other than 0 costs a statement."""
    high, middle, low = _bands(queue)
    if not priority:
        return middle
    band = high if priority > 0 else low
    if wanted is not False and band in _topics_read(queue):
        return band
    _say_once(queue)
    return middle


def _bands(queue: str) -> tuple[str, str, str]:
    """A service's name has no dot, so no other queue has one of these topics."""
    service = project_service().name
    return f"{service}.tasks-high.{queue}", f"{service}.tasks.{queue}", f"{service}.tasks-low.{queue}"


def _topics_read(queue: str) -> set[str]:
    service = project_service()
    connection = connections[configured().alias]
    recorded = topics_of(_store(dialect_of(connection)).admin, service.name, f"{service.name}.tasks.{queue}")
    declared = service.consumers.get(f"tasks.{queue}")
    if is_before_begin() and isinstance(HANDLER.get(), Context):  # Django's connection is refused until then
        found: set[str] = cast("HandlerScope", RUNNING.get()).own(recorded)
    else:
        found = run(recorded, DjangoExecutor(connection))
    return found or set(declared.topics if declared is not None else ())


@cache
def _store(dialect: str) -> Store:
    return open_store(f"{dialect}://", project_service().schema)


@cache
def _say_once(queue: str) -> None:
    _log.warning(
        "priority_ignored",
        queue=queue,
        effect="its calls wait like those without a priority, since its workers read one topic only",
        do="set 'priorities': True in the OPTIONS of TASKS, run `bothends topics create`, and restart the workers",
    )
