"""Hides secret bothends settings in Django's error emails and on its debug page.

Django hides a setting only by its name, so it would show the password in a URL. The filter here extends the project's own
``DEFAULT_EXCEPTION_REPORTER_FILTER``, and finds secrets by their values, under whichever name they appear.
"""

import copy
import os
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import FrameType
from typing import Any
from urllib.parse import parse_qsl, unquote

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.template.defaultfilters import pprint
from django.views.debug import SafeExceptionReporterFilter, get_default_exception_reporter_filter

from bothends.base.config.resolving import resolve
from bothends.base.config.settings import DECLARED
from bothends.base.config.urls import mask, parts_of
from bothends.django.conf import project_service
from bothends.errors import ConfigError

_STARS = SafeExceptionReporterFilter.cleansed_substitute
_SECRET_SETTINGS = tuple(name for name, setting in DECLARED.items() if setting.secret)
_SERVER_URLS = ("database_url", "broker_url", "registry_url")
"""The settings of which only a part is secret."""
_PART_MIN = 6
"""A shorter password is hidden only inside its URL, since it would match too many harmless variables."""

_installed: Any = None


def install() -> None:
    """Makes Django use the project's filter together with ``_HidingSecrets``."""
    global _installed
    own = get_default_exception_reporter_filter()
    if not isinstance(own, _HidingSecrets):
        _installed = copy.copy(own)  # with the attributes that the project has set on it
        _installed.__class__ = type(type(own).__name__, (_HidingSecrets, type(own)), {})
        settings.DEFAULT_EXCEPTION_REPORTER_FILTER = f"{__name__}.{installed_filter.__name__}"
        get_default_exception_reporter_filter.cache_clear()  # type: ignore[attr-defined]


def installed_filter() -> Any:
    return _installed


class _HidingSecrets:
    """Hides the secrets of bothends in what the next class, an exception reporter filter, lets through."""

    def get_safe_settings(self: Any) -> dict[str, Any]:
        return _Secrets().masked_items(super().get_safe_settings())  # type: ignore[misc]

    def get_safe_request_meta(self: Any, request: Any) -> dict[str, Any]:
        return _Secrets().masked_items(super().get_safe_request_meta(request))  # type: ignore[misc]

    def get_traceback_frame_variables(self: Any, request: Any, tb_frame: FrameType) -> Any:
        variables = dict(super().get_traceback_frame_variables(request, tb_frame))  # type: ignore[misc]
        # Besides settings, these frames hold raw requests and task calls, which the project may have marked as sensitive.
        if str(tb_frame.f_globals.get("__name__")).partition(".")[0] == "bothends":
            return dict.fromkeys(variables, _STARS).items()
        secrets = _Secrets()
        return {name: secrets.variable(value) for name, value in variables.items()}.items()


class _Printed(str):
    """A value as the report prints it."""

    def __repr__(self) -> str:
        return str.__str__(self)


class _Secrets:
    """The values that the secret settings have in this process."""

    def __init__(self) -> None:
        self._masks: dict[str, str] = {}
        self._parts: set[str] = set()
        for name, value in _secret_values():
            if (shown := mask(value) if name in _SERVER_URLS else _STARS) != value:
                self._masks[value] = self._masks[repr(value)[1:-1]] = shown
                # ``pprint`` wraps a long text at white space.
                words = (word for part in _secret_parts(name, value, shown) for word in part.split() if len(word) >= _PART_MIN)
                self._parts.update(form for word in words for form in (word, repr(word)[1:-1]))

    def masked_items(self, items: Mapping[str, Any]) -> dict[str, Any]:
        return {name: self._masked(value) for name, value in items.items()}

    def _masked(self, value: Any) -> Any:
        """Masks each secret that ``value`` contains in full."""
        if type(value) in (dict, frozendict):
            return type(value)(self.masked_items(value))
        if type(value) in (list, tuple):
            return type(value)(map(self._masked, value))
        text = shown = value if type(value) is str else pprint(value)
        for secret in sorted(self._masks, key=len, reverse=True):
            shown = shown.replace(secret, self._masks[secret])
        if shown == text:
            return value
        return shown if type(value) is str else _Printed(shown)

    def variable(self, value: Any) -> Any:
        """Hides a local variable that has a secret or a part of one. A client library holds the password without its URL."""
        text = pprint(value)
        if any(secret in text for secret in (*self._masks, *self._parts)):
            return _STARS
        return value if type(value) is str else _Printed(text)  # printing a QuerySet again would repeat its query


def _secret_values() -> Iterator[tuple[str, str]]:
    """Yields the name and value of each secret setting, even if the value is invalid, or if another one overrides it."""
    setting = getattr(settings, "BOTHENDS", None)
    for key, value in setting.items() if isinstance(setting, Mapping) else ():
        if isinstance(value, str) and (key == "BROKER" or "://" in value):
            yield "broker_url", value
    for variable, value in os.environ.items():
        if variable.startswith("BOTHENDS_") and value.strip():
            if name := next((name for name in _SECRET_SETTINGS if variable.endswith(f"_{name.upper()}")), None):
                yield name, value.strip()
            elif "://" in value:  # a misspelt name
                yield variable, value.strip()
    with suppress(ConfigError, ImproperlyConfigured):  # the system checks report it
        resolved = resolve(project_service())
        yield from ((name, value) for name in _SECRET_SETTINGS if (value := getattr(resolved, name)))


def _secret_parts(name: str, value: str, shown: str) -> Iterator[str]:
    """Yields the parts of a setting's value that ``shown`` hides, as they are written and as a client library decodes them."""
    if name == "web_tokens":
        yield from (token.split(":", 2)[-1] for token in value.replace(",", "\n").splitlines())
        return
    user, _, path, query = parts_of(value)
    options = [option.partition("=")[2] for option in query.split("&")] + [option for _, option in parse_qsl(query)]
    parts = [*user.split(":", 1), path, *options]
    yield from (form for part in parts if part not in unquote(shown) and part not in shown for form in (part, unquote(part)))
    if ":" in user:
        yield b64encode(unquote(user).encode(errors="replace")).decode()  # HTTP's basic authentication
