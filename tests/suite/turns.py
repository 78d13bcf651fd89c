"""Lets tests take turns where they would disturb each other, across xdist's processes and across runs on this machine.

A test has its brokers to itself, since it may change their settings or count what they hold. Neighbours in a file that need
the same brokers keep them, since they may share a fixture. A test that is marked ``alone`` has the machine to itself. Waiting
for a turn does not count towards a test's timeout.
"""

import fcntl
import os
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.suite.postgresql import OWN, STATE
from tests.suite.services import served_by

HOLDER = "PYTEST_HAS_TURN"
"""Set while a test has its turn: a pytest that the test itself starts would wait for ever."""
_NOT_SHARED = {*OWN, "pgbouncer", "prometheus", "chromium"}
_LOOK_AGAIN_S = 0.02
_SAY_AFTER_S = 300
_GIVE_UP_AFTER_S = 3600
_NESTED = HOLDER in os.environ
_brokers = ExitStack()
_BROKERS_KEPT = pytest.StashKey[bool]()


def _brokers_of(item: pytest.Item) -> list[str]:
    """Returns them in one order for all tests, so that no two processes wait for each other."""
    return sorted(served_by(item) - _NOT_SHARED)


@contextmanager
def _turn(name: str, mode: int, test: str) -> Iterator[None]:
    STATE.mkdir(mode=0o755, exist_ok=True, parents=True)
    path = STATE / f"turn-{name}"
    lock = os.open(path, os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)
    try:
        for look in range(round(_GIVE_UP_AFTER_S / _LOOK_AGAIN_S)):
            try:
                fcntl.flock(lock, mode | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if look == round(_SAY_AFTER_S / _LOOK_AGAIN_S):
                    print(f"\n{test} waits for its turn; `lslocks` shows who has {path}", file=sys.stderr, flush=True)
                time.sleep(_LOOK_AGAIN_S)
        else:
            pytest.exit(f"{test} has waited {_GIVE_UP_AFTER_S} s for its turn; end the process that `lslocks` shows for {path}")
        yield
    finally:
        fcntl.flock(lock, fcntl.LOCK_UN)  # closing would not free it while a fork lives
        os.close(lock)


@contextmanager
def _machine(item: pytest.Item) -> Iterator[None]:
    """A test that must run alone waits in the doorway, so that no other test begins meanwhile."""
    mode = fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH
    with ExitStack() as stack:
        with _turn("doorway", mode, item.nodeid):
            stack.enter_context(_turn("machine", mode, item.nodeid))
        stack.enter_context(pytest.MonkeyPatch.context()).setenv(HOLDER, str(os.getpid()))
        yield


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    if _NESTED:
        return (yield)
    brokers = _brokers_of(item)
    try:
        for name in () if _BROKERS_KEPT in item.stash else brokers:
            _brokers.enter_context(_turn(name, fcntl.LOCK_EX, item.nodeid))
        with _machine(item):
            return (yield)
    finally:
        if nextitem is not None and nextitem.path == item.path and _brokers_of(nextitem) == brokers:
            nextitem.stash[_BROKERS_KEPT] = True
        else:
            _brokers.close()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "alone: depends on real time, so no other test runs beside it")
