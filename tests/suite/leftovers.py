"""Fails a test that leaves a thread, a child process, a socket or an SQLite connection, before its successor meets it.

What a fixture of wider scope opens while it is set up is that fixture's, and must be gone when the fixture is.
"""

import contextlib
import gc
import os
import socket
import stat
import threading
import time
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field

import psutil
import pytest

ENDING_S = 10.0
"""How long something that was told to end may take. Only a test that fails waits that long."""


@dataclass(frozen=True)
class Open:
    identity: object
    description: str = field(compare=False)


def _threads() -> Iterator[Open]:
    for thread in threading.enumerate():
        # Python never learns the end of a library's own thread, and AnyIO keeps one pool for the whole process.
        if not isinstance(thread, threading._DummyThread) and thread.name != "AnyIO worker thread":
            yield Open(thread, f"the thread {thread.name!r}")


def _children() -> Iterator[Open]:
    with contextlib.suppress(ChildProcessError):
        if hasattr(os, "waitid"):
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)  # raises if there is none, and is quicker than psutil
        for child in psutil.Process().children():
            with contextlib.suppress(psutil.NoSuchProcess):
                if child.status() != psutil.STATUS_ZOMBIE:
                    yield Open(child, f"the process {' '.join(child.cmdline())[:200]!r}")


def _connections() -> Iterator[Open]:
    for fd in map(int, os.listdir("/dev/fd")):
        with contextlib.suppress(OSError):  # closed meanwhile, or not readable
            status = os.fstat(fd)
            if stat.S_ISSOCK(status.st_mode):
                with socket.socket(fileno=os.dup(fd)) as copy:
                    if copy.family in (socket.AF_INET, socket.AF_INET6):
                        yield Open(status.st_ino, _socket_named(copy))
            elif stat.S_ISREG(status.st_mode) and os.pread(fd, 16, 0) == b"SQLite format 3\0":
                # By file: SQLite keeps the descriptor of a closed connection while another connection has the file.
                name = os.path.realpath(f"/dev/fd/{fd}")
                yield Open((status.st_dev, status.st_ino), f"a connection to the SQLite file {name}")


def _socket_named(one: socket.socket) -> str:
    try:
        return "a connection to {}:{}".format(*one.getpeername())
    except OSError:
        return "a socket on {}:{}".format(*one.getsockname())


def open_now() -> set[Open]:
    return {*_threads(), *_children(), *_connections()}


class Leftovers:
    def __init__(self) -> None:
        self._allowed: set[Open] = set()
        """What was there before the first test, and what a test has been failed for."""
        self._of_fixtures: dict[pytest.FixtureDef[object], set[Open]] = {}

    def pytest_collection_finish(self) -> None:
        """Also hides all modules and tests from the garbage collector, whose full collection would take half a second."""
        gc.collect()
        gc.freeze()
        self._allowed = open_now()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
        if fixturedef.scope == "function":
            return (yield)
        before = open_now()
        try:
            return (yield)
        finally:
            self._of_fixtures[fixturedef] = open_now() - before

    def pytest_fixture_post_finalizer(self, fixturedef: pytest.FixtureDef[object]) -> None:
        self._of_fixtures.pop(fixturedef, None)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self) -> Generator[None]:
        try:
            yield
        finally:
            left = self._left()
            self._allowed |= left
            for one in left:
                if isinstance(one.identity, psutil.Process):
                    with contextlib.suppress(psutil.NoSuchProcess):
                        one.identity.kill()
        if left:
            pytest.fail(f"this test left {', '.join(sorted(one.description for one in left))}", pytrace=False)

    def _left(self) -> set[Open]:
        allowed = self._allowed.union(*self._of_fixtures.values())
        deadline = time.monotonic() + ENDING_S
        while (left := open_now() - allowed) and time.monotonic() < deadline:
            gc.collect()  # closes what no code can reach any more
            time.sleep(0.005)
        return left


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(Leftovers())
