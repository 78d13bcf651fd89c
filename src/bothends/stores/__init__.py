"""Opens the database that holds the outbox and inbox tables. ``contract.py`` describes what each database adapter must do. Each
kind of database has a folder; ``common/`` has the code that they share."""

import importlib

from bothends.base.config.urls import STORES
from bothends.errors import ConfigError
from bothends.stores.contract import Store

__all__ = ["Store", "open_store"]


def open_store(url: str, schema: str = "bothends") -> Store:
    """Returns the database adapter (``Store``) for the scheme of ``url``. Raises ConfigError for an unknown scheme, and for a
    URL that asks for a replication connection."""
    scheme = url.partition("://")[0].partition("+")[0]
    for name, adapter in STORES.items():
        if scheme == name or scheme in adapter.aliases:
            store: Store = getattr(importlib.import_module(f"bothends.stores.{name}"), adapter.store)(url, schema)
            return store
    raise ConfigError(f"no store for {scheme}://; give {' or '.join(adapter.example for adapter in STORES.values())}")
