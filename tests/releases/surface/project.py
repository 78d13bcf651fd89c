"""Sets up a Django project in this process, and describes what the app ``bothends.django`` offers to one."""

import re
from pathlib import Path

import django
from django.apps import apps
from django.conf import settings
from django.core.management import get_commands

import bothends
from tests.releases.surface.lines import Surface

_APP = Path(bothends.__file__).with_name("django")


def set_up() -> None:
    """Some names exist only in a project."""
    settings.configure(
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "bothends.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "project.db"}},
        BOTHENDS={"SERVICE": "project"},
    )
    django.setup()


def offered() -> Surface:
    """Returns management commands, keys of the settings, permissions, names of URLs and ids of system checks."""
    from bothends.django import conf, task_options, urls

    app = apps.get_app_config("bothends")
    names = [
        *(f"command {name}" for name, owner in get_commands().items() if owner == app.name),
        *(f"setting BOTHENDS[{key}]" for key in conf._KEYS),
        *(f"setting BOTHENDS[OPTIONS][{key}]" for key in conf._OPTIONS),
        *(f"permission {app.label}.{name}" for model in app.get_models() for name, _ in model._meta.permissions),
        *(f"url {urls.app_name}.{one.name}" for one in urls.urlpatterns if one.name),
        *(f"check {name}" for name in re.findall(r"\bbothends\.[EW]\d+", (_APP / "checks.py").read_text())),
    ]
    return {f"django {name}": set() for name in names} | {
        f"django setting TASKS[OPTIONS][{key}]": {kind.__name__ for kind in kinds}
        for key, kinds in task_options._OF_BACKENDS.items()
    }
