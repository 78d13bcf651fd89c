"""Lets tests take turns where they would disturb each other, across lanes and across runs on this machine.

A test has its brokers to itself, since it may change their settings or count what they hold. A test of the smoke and alone
tiers has the machine to itself. Neighbours in a file that need the same keep the turn, since they may share a fixture. Waiting
for a turn counts neither for a test's timeout nor for its cost.
"""

import fcntl
import os
import sys
import time
from collections.abc import Generator
from contextlib import ExitStack

import pytest

from tests.suite.postgresql import OWN, STATE
from tests.suite.services import served_by
from tests.suite.tiers import listed_tier

HOLDER = "PYTEST_HAS_TURN"
"""Set while a turn is held: a pytest that the test itself starts would wait for ever."""
_NOT_SHARED = {*OWN, "pgbouncer", "prometheus", "chromium"}
_LOOK_AGAIN_S = 0.02
_SAY_AFTER_S = 300
_GIVE_UP_AFTER_S = 3600
_held = ExitStack()


def _turns_of(item: pytest.Item) -> list[tuple[str, int]]:
    """In one order for all, so that no two lanes wait for each other."""
    machine = fcntl.LOCK_EX if listed_tier(item.nodeid) in ("smoke", "alone") else fcntl.LOCK_SH
    return [("machine", machine), *((name, fcntl.LOCK_EX) for name in sorted(served_by(item) - _NOT_SHARED))]


def _take(name: str, mode: int, test: str) -> None:
    path = STATE / f"turn-{name}"
    lock = os.open(path, os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)
    _held.callback(os.close, lock)
    _held.callback(fcntl.flock, lock, fcntl.LOCK_UN)  # closing would not free it while a fork lives
    for look in range(round(_GIVE_UP_AFTER_S / _LOOK_AGAIN_S)):
        try:
            return fcntl.flock(lock, mode | fcntl.LOCK_NB)
        except BlockingIOError:
            if look == round(_SAY_AFTER_S / _LOOK_AGAIN_S):
                print(f"\n{test} waits for its turn; `lslocks` shows who has {path}", file=sys.stderr, flush=True)
            time.sleep(_LOOK_AGAIN_S)
    pytest.exit(f"{test} has waited {_GIVE_UP_AFTER_S} s for its turn; end the process that `lslocks` shows for {path}")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    turns = _turns_of(item)
    try:
        if HOLDER not in os.environ:
            STATE.mkdir(mode=0o755, exist_ok=True, parents=True)
            for name, mode in turns:
                _take(name, mode, item.nodeid)
            os.environ[HOLDER] = str(os.getpid())
            _held.callback(os.environ.pop, HOLDER, None)
        return (yield)
    finally:
        if nextitem is None or nextitem.path != item.path or _turns_of(nextitem) != turns:
            _held.close()
