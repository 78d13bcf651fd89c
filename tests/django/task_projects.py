"""Gives a project the backend for tasks, with the interface of the Django that runs it."""

from textwrap import dedent

BACKEND = "bothends.django.tasks.Backend"
INTERFACE = """
import django, importlib
interface = importlib.import_module("django.tasks" if django.VERSION >= (6,) else "django_tasks")
task, signals = interface.task, importlib.import_module(interface.__name__ + ".signals")
from django.db import transaction
from shop.models import *
"""


def write_tasks(project, code, name="shop/tasks.py"):
    project.write(name, INTERFACE + dedent(code))


def backend_with(options):
    """Returns one line of settings."""
    return (
        f"from bothends import Retry; TASKS = {{'default': {{'BACKEND': {BACKEND!r}, 'OPTIONS': {' '.join(options.split())}}}}}"
    )


def effects(project):
    return sorted(name for (name,) in project.sql("select name from shop_effect"))


def dead(project):
    return project.sql(f"select reason, error from {project.table('dead_letters')} order by reason")
