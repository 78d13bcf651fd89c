"""Opens brokers by URL. An adapter is imported when its URL is first opened."""

import importlib.util
from typing import Any

from bothends.base.config.urls import SCHEMES, normal_broker
from bothends.brokers.contract import Broker
from bothends.errors import MissingExtra

__all__ = ["open_broker"]


def open_broker(url: str, **options: Any) -> Broker:
    """Returns the broker of ``url``, without any I/O yet. ``options`` are the adapter's own and override the URL's query
    parameters.

    Raises ConfigError for an unknown scheme or option, and MissingExtra where the adapter's client is not installed.
    """
    url = normal_broker(url)
    scheme = url.partition("://")[0]
    adapter = SCHEMES[scheme]
    if adapter.client and not _is_installed(adapter.client):
        raise MissingExtra(f"a {scheme}:// broker", adapter.extra)
    broker: Broker = getattr(importlib.import_module(f"bothends.brokers.{adapter.module}"), adapter.broker)(url, **options)
    return broker


def _is_installed(module: str) -> bool:
    try:
        return importlib.util.find_spec(module) is not None
    except ModuleNotFoundError:  # the parent package is missing too
        return False
