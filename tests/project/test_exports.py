"""The packages with public names import each name at its first use."""

import importlib
import subprocess
import sys

import pytest

from tests.waiting import HANG_S

each_package = pytest.mark.parametrize("package", ["bothends", "bothends.explorer", "bothends.testing"])


def printed(program):
    done = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, timeout=HANG_S)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


@each_package
def test_importing_and_listing_a_package_loads_nothing_else(package):
    program = f"""
import sys
before = set(sys.modules)
import {package} as package
assert set(package.__all__) <= set(dir(package))
print(*(name for name in set(sys.modules) - before if name.partition(".")[0] not in sys.stdlib_module_names))
"""
    assert set(printed(program)) == {"bothends", package}


@each_package
def test_a_star_imports_every_lazy_name(package):
    program = f"""
import types, {package} as package
declared = {{name for name, value in vars(package).items() if type(value) is types.LazyImportType}}
starred = {{}}
exec("from {package} import *", starred)
assert types.LazyImportType not in map(type, starred.values())
print(*declared ^ starred.keys())
"""
    assert printed(program) == ["__builtins__"]


@each_package
def test_an_unknown_name_is_not_found(package):
    with pytest.raises(AttributeError, match=f"'{package}' has no attribute 'unknown'"):
        importlib.import_module(package).unknown  # noqa: B018


def test_the_dashboard_is_an_attribute_of_the_package():
    assert printed("import bothends; print(bothends.web.mount.__name__)") == ["mount"]


@pytest.mark.slow
def test_without_extras_only_the_dashboard_is_missing():
    program = """
import inspect, sys
sys.modules.update(dict.fromkeys(["aiosqlite", "asyncpg", "django", "jinja2", "psycopg", "sqlalchemy", "starlette"]))
import bothends
from bothends.errors import MissingExtra
assert dict(inspect.getmembers(bothends))["Service"] is bothends.Service
try:
    bothends.web
except MissingExtra as error:
    print(error)
"""
    assert "bothends[web]" in " ".join(printed(program))


@pytest.mark.slow
def test_without_a_tasks_api_only_the_django_backend_is_missing():
    program = """
import inspect, sys, django
from bothends import ConfigError
django.VERSION = (5, 2, 8, "final", 0)
sys.modules["django_tasks"] = None
from bothends.django import tasks
inspect.getmembers(tasks)  # freezegun reads every name of every module
try:
    tasks.Backend
except ConfigError as error:
    print(error)
"""
    assert " ".join(printed(program)) == "TASKS needs Django 6, or its backport: pip install django-tasks"
