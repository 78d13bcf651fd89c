"""The features are tested with the fixtures of the worker's tests."""

from tests.engine.worker.conftest import _fast_time, _real_time, desk, pg_store, sqlite_store, store

__all__ = ["_fast_time", "_real_time", "desk", "pg_store", "sqlite_store", "store"]
