"""Lets the tests of a shared server take turns, across lanes and across runs on this machine.

Tests may change a broker's settings or count what it holds. Neighbours in a file that need the same servers keep the turn,
since they may share a fixture. Waiting for a turn counts neither for a test's timeout nor for its cost.
"""

import fcntl
import os
from collections.abc import Generator
from contextlib import ExitStack

import pytest

from tests.suite.postgresql import OWN, STATE
from tests.suite.services import served_by

_NOT_SHARED = {*OWN, "pgbouncer", "prometheus", "chromium"}
_HOLDER = "BOTHENDS_TEST_TURN"
"""Set while a turn is held: a pytest that the test itself starts would wait for ever."""
_held = ExitStack()


def _shared_by(item: pytest.Item) -> list[str]:
    """Sorted, so that no two lanes wait for each other."""
    return sorted(served_by(item) - _NOT_SHARED)


def _take(names: list[str]) -> None:
    STATE.mkdir(mode=0o755, exist_ok=True, parents=True)
    for name in names:
        lock = os.open(STATE / f"turn-{name}", os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)
        _held.callback(os.close, lock)
        fcntl.flock(lock, fcntl.LOCK_EX)
        _held.callback(fcntl.flock, lock, fcntl.LOCK_UN)  # closing would not free it while a fork lives
    os.environ[_HOLDER] = str(os.getpid())
    _held.callback(os.environ.pop, _HOLDER, None)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    names = _shared_by(item)
    if names and _HOLDER not in os.environ:
        _take(names)
    try:
        return (yield)
    finally:
        if nextitem is None or nextitem.path != item.path or _shared_by(nextitem) != names:
            _held.close()
