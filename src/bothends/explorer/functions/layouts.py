"""Imports a module of the project in the working directory, by name or by path. It also looks below ``src/``, and sets up
Django first."""

from __future__ import annotations

import importlib.util
import os
import re
import runpy
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from os.path import relpath
from pathlib import Path
from types import ModuleType
from typing import NoReturn
from unittest import mock

from bothends.errors import BothendsError, ConfigError
from bothends.explorer.functions.django_requests import has_django
from bothends.service.application import imported
from bothends.testing.guard import is_user_file, resolve_user_imports

_SETTINGS = "DJANGO_SETTINGS_MODULE"
_SETTINGS_IN_TEXT = re.compile(rf"""{_SETTINGS}["']\s*(?:,|\]\s*=)\s*["']([\w.]+)""")


def module_named(name: str, what: str) -> ModuleType:
    """Imports the module with the dotted name or file path ``name``. ``what`` describes the argument in error messages. Raises
    ConfigError."""
    _add_to_path(Path.cwd())
    root, module = _of_path(Path(name).resolve(), what) if name.endswith(".py") else (_root_of(name), name)
    _add_to_path(root)
    with explaining("setting up Django"):
        _set_up_django(root)
    with explaining(f"importing {module}"):
        loaded = imported(module, what)
    resolve_user_imports()
    return loaded


@contextmanager
def explaining(act: str) -> Iterator[None]:
    """Turns an error of the user's code within the block into a ConfigError with its source line, so that it is not mistaken
    for a finding. ``act`` says what was being done."""
    try:
        yield
    except BothendsError, ImportError:
        raise
    except Exception as error:
        user_frames = [frame for frame in traceback.extract_tb(error.__traceback__) if is_user_file(frame.filename)]
        line = f" at {relpath(user_frames[-1].filename)}:{user_frames[-1].lineno}" if user_frames else ""
        text = " ".join(str(error).replace(";", ",").split())
        raise ConfigError(
            f"{act} raises {type(error).__name__}{line}: {text}; run the check with the same environment variables and "
            "working directory as the application"
        ) from error


def _add_to_path(folder: Path) -> None:
    if str(folder) not in sys.path:
        sys.path.insert(0, str(folder))


def _roots() -> list[Path]:
    """Returns the folders from which a project's modules are usually imported."""
    here = Path.cwd()
    return [here, here / "src", *(manage.parent for manage in sorted(here.glob("*/manage.py")))]


def _root_of(module: str) -> Path:
    path = module.replace(".", "/")
    having = (root for root in _roots() if (root / f"{path}.py").is_file() or (root / path / "__init__.py").is_file())
    return next(having, Path.cwd())


def _of_path(file: Path, what: str) -> tuple[Path, str]:
    """Returns the folder from which a file is imported, and its module's name."""
    if not file.is_file():
        raise ConfigError(f"{what}: there is no file {relpath(file)}; give its path from {Path.cwd()}, or its module's name")
    root = file.parent
    while (root / "__init__.py").is_file() and root not in (Path.cwd(), root.parent):
        root = root.parent
    parts = file.with_suffix("").relative_to(root).parts
    return root, ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def _set_up_django(root: Path) -> None:
    if has_django() or importlib.util.find_spec("django") is None:
        return
    if (manage := next((path for path in (Path("manage.py"), root / "manage.py") if path.is_file()), None)) is not None:
        configured = os.environ.get(_SETTINGS)
        text = manage.read_text(errors="replace")
        if "execute_from_command_line" in text:
            _run_until_django(manage.resolve())
        elif named := _SETTINGS_IN_TEXT.search(text):
            os.environ[_SETTINGS] = named[1]
        if configured:
            _prefer_settings(configured)
    if settings := os.environ.get(_SETTINGS):
        import django

        try:
            django.setup()
        except ModuleNotFoundError:
            imported(settings, _SETTINGS)  # says so if the settings themselves are missing
            raise


def _prefer_settings(module: str) -> None:
    """Makes Django forget any other settings that ``manage.py`` has chosen or loaded, since they may name another database."""
    from django.conf import settings
    from django.utils.functional import empty

    os.environ[_SETTINGS] = module
    if settings.configured and module != settings.SETTINGS_MODULE:
        settings._wrapped = empty


class _StopManagePy(BaseException):
    """Raised to stop ``manage.py`` when it has made its preparations and hands over to Django."""


def _run_until_django(manage: Path) -> None:
    """Runs ``manage.py`` up to where it hands over to Django, for the settings, paths and variables that it sets."""
    from django.apps import apps

    def stop(*_: object, **__: object) -> NoReturn:
        raise _StopManagePy

    _add_to_path(manage.parent)
    with (
        mock.patch("django.core.management.ManagementUtility.execute", stop),
        mock.patch.object(apps, "populate", stop),  # of ``django.setup()``
        mock.patch.object(sys, "argv", [str(manage), "check"]),
        suppress(_StopManagePy, SystemExit),
    ):
        runpy.run_path(str(manage), run_name="__main__")
