"""Timers are fired by relays, so these tests also use the fixtures of the relay's tests."""

from tests.engine.relay.conftest import pg, pg_log, polling_rig, rig, rig_of, sqlite

__all__ = ["pg", "pg_log", "polling_rig", "rig", "rig_of", "sqlite"]
