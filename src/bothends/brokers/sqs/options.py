"""Reads the URL of Amazon SQS."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, unquote

from bothends.base.config.urls import mask, parts_of
from bothends.errors import ConfigError

_FORMS = {
    "region": (r"[a-z0-9]+(-[a-z0-9]+)+", "a name like eu-west-1"),
    "account": (r"[0-9]{12}", "twelve digits"),
    "tls": (r"true|false", "true or false"),
}
_SECONDS = {"lease_s": (15, 43_200), "wait_s": (20, 20)}
"""The default and the largest value of each option that is given in seconds."""
_HOST = re.compile(r"([A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?")


@dataclass(frozen=True, slots=True)
class SqsUrlOptions:
    """The options of an ``sqs://`` URL. None leaves a value to boto3's defaults."""

    endpoint: str | None
    region: str | None
    account: str | None
    lease_s: int
    wait_s: int
    key: str | None
    secret: str | None = field(repr=False)


def options_of(url: str, more: Mapping[str, Any]) -> SqsUrlOptions:
    """Parses an ``sqs://`` URL, whose query ``more`` overrides. Raises ConfigError for an unknown or invalid option."""
    user, host, path, query = parts_of(url)
    settings = dict(parse_qsl(query, keep_blank_values=True)) | {name: str(value).lower() for name, value in more.items()}
    key, _, secret = user.partition(":")
    if path.strip("/") or (host and not _HOST.fullmatch(host)) or (user and not (key and secret)):
        raise ConfigError(f"{mask(url)}: write sqs://?region=eu-west-1, or sqs://KEY:SECRET@HOST:PORT?region=eu-west-1")
    if unknown := sorted(settings.keys() - _FORMS.keys() - _SECONDS.keys()):
        raise ConfigError(f"{mask(url)}: {unknown[0]!r} is no option; there are {', '.join([*_FORMS, *_SECONDS])}")
    for name, (pattern, form) in _FORMS.items():
        if name in settings and not re.fullmatch(pattern, settings[name]):
            raise ConfigError(f"{mask(url)}: {name} must be {form}")
    plain = settings.get("tls") == "false"
    if plain and not host:
        raise ConfigError(f"{mask(url)}: tls=false is for an emulator; name its host and port, or leave the option out")
    return SqsUrlOptions(
        f"{'http' if plain else 'https'}://{host}" if host else None,
        settings.get("region"),
        settings.get("account"),
        _seconds(url, settings, "lease_s"),
        _seconds(url, settings, "wait_s"),
        unquote(key) or None,
        unquote(secret) or None,
    )


def _seconds(url: str, given: Mapping[str, str], name: str) -> int:
    """Returns the option ``name`` in seconds, rounded up because SQS takes only whole seconds. Raises ConfigError if it is out
    of range."""
    default, most = _SECONDS[name]
    try:
        seconds = float(given.get(name, default))
    except ValueError:
        seconds = math.nan
    if not 0 < seconds <= most:
        raise ConfigError(f"{mask(url)}: {name} must be a number of seconds above 0 and at most {most}")
    return math.ceil(seconds)
