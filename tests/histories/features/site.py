"""The Django project of a plan that has tasks. They call the same provider as the handlers, under the same options."""

import importlib
import logging
from types import SimpleNamespace

import django
from django.conf import settings
from django.db import connection, connections
from greenlet import getcurrent

from tests.histories.features.application import BROKER, options_of

DATABASE = "sqlite:///:memory:django"


class _PerGreenlet:
    """Stands in for Django's store of each thread's connections."""

    def __getattribute__(self, name):
        return getattr(_own(), name)

    def __setattr__(self, name, value):
        setattr(_own(), name, value)

    def __delattr__(self, name):
        delattr(_own(), name)


def _own():
    return vars(getcurrent()).setdefault("django_connections", SimpleNamespace())


def warm_up():
    """Imports once what else each fork would."""
    for module in ("core.management", "db.backends.sqlite3.base", "db.migrations", "db.models", "urls", "utils.log"):
        importlib.import_module(f"django.{module}")


def declare(module, plan, ledger):
    """Fills ``module`` with the service ``site`` and the tasks ``task`` and ``unique_task``."""
    options = options_of(plan) | {"results": True, "priorities": "priorities" in plan, "atomic": "effects" not in plan}
    options["tasks"] = {f"{module.__name__}.unique_task": {"unique": True}}
    settings.configure(
        INSTALLED_APPS=["django_tasks", "bothends.django"],
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "file:bothends-memory-django?mode=memory&cache=shared"}
        },
        BOTHENDS={"SERVICE": "site", "BROKER": BROKER, "OPTIONS": {"relay_source": "poll"}},
        TASKS={"default": {"BACKEND": "bothends.django.tasks.Backend", "QUEUES": ["default"], "OPTIONS": options}},
        LOGGING_CONFIG=None,
        TIME_ZONE=None,
    )
    connections._connections = _PerGreenlet()
    django.setup()
    logging.getLogger("django_tasks").disabled = True  # the traceback of each failed run
    module.site = importlib.import_module("bothends.django.conf").project_service()
    for name in ("task", "unique_task"):
        function = _function(ledger)
        function.__module__, function.__qualname__, function.__name__ = module.__name__, name, name
        setattr(module, name, importlib.import_module("django_tasks").task(takes_context=True)(function))


def _function(ledger):
    def run(context, label, tenant):
        own = ledger.by_id[context.task_result.id].label
        ledger.call_provider(own)
        with connection.cursor() as cursor:
            cursor.execute("insert into rows values (%s, 'effect')", [own])

    return run
