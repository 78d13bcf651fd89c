"""Runs the threads of the product as greenlets, each until it waits. When all wait, the clock moves by one tick.

A tick is seconds long, so every timer is late, as on a busy machine, and an idle minute takes a few turns of each loop.
No thread is interrupted: races are the subject of ``tests/engine/models``. Nothing here is undone, see ``forking.py``.
"""

import math
import os
import queue
import random
import threading
import time
from contextlib import contextmanager

from greenlet import getcurrent, greenlet

_PATIENCE_TICKS = 100
_real_sleep = time.sleep


class Scheduler:
    def __init__(self, clock, tick_s):
        self._clock, self._tick_s = clock, tick_s
        self._main = getcurrent()
        self._threads = []

    def install(self):
        """Events, futures and queues are made of conditions, so they follow."""
        pid = os.getpid()
        _Thread.scheduler = _Condition.scheduler = self
        threading.Thread, threading.Condition = _Thread, _Condition
        queue.SimpleQueue = queue.Queue
        time.sleep = self._sleep
        os.urandom = random.Random(0).randbytes
        os.getpid = lambda: pid  # a fork is the same world

    # What a history asks for

    def run(self, seconds):
        """Lets the product work for so long."""
        self._run_ready()
        for _ in range(math.ceil(seconds / self._tick_s)):
            self._tick()

    def until(self, is_done):
        assert self.wait(_PATIENCE_TICKS * self._tick_s, is_done), f"waited {_PATIENCE_TICKS} ticks for {is_done}"

    @contextmanager
    def held(self):
        """Lets the block wait for a real server, while the product stands still."""
        time.sleep = _real_sleep
        try:
            yield
        finally:
            time.sleep = self._sleep

    # What threads ask for

    def add(self, thread):
        thread.parent = self._main
        self._threads.append(thread)

    def wait(self, timeout_s, is_done):
        """Returns the answer of ``is_done`` once that is true, or when ``timeout_s`` (None: no limit) has passed."""
        if (done := is_done()) or (timeout_s is not None and timeout_s <= 0):
            return done
        until_s = math.inf if timeout_s is None else self._clock.now_s() + timeout_s
        if (current := getcurrent()) is not self._main:
            current.until_s, current.is_done = until_s, is_done
            self._main.switch()
            return is_done()
        self._run_ready()
        while not is_done() and self._clock.now_s() < until_s:
            self._tick()
        return is_done()

    def join(self, thread, timeout_s):
        """Tries that thread alone first: a command joins its watchdog inside a transaction."""
        if getcurrent() is self._main and not thread.dead and thread.is_ready(self._clock.now_s()):
            thread.switch()
        self.wait(timeout_s, lambda: thread.dead)

    def _sleep(self, seconds):
        self.wait(seconds, lambda: False)

    def _tick(self):
        self._clock.forward(self._tick_s)
        self._run_ready()

    def _run_ready(self):
        now_s = self._clock.now_s()
        has_run = True
        while has_run:  # threads that wake each other without end meet the time limit of ``forking.py``
            has_run = False
            self._threads = [thread for thread in self._threads if not thread.dead]
            for thread in self._threads:
                if thread.is_ready(now_s):
                    thread.switch()
                    has_run = True


class _Thread(greenlet):
    """An error that ends it is raised in the history."""

    scheduler = None

    def __init__(self, *, target, args=(), name="", daemon=True):
        super().__init__(lambda: target(*args))
        self.name = name
        self.until_s = 0.0
        self.is_done = None

    def start(self):
        self.scheduler.add(self)

    def is_ready(self, now_s):
        return self.until_s <= now_s or self.is_done()

    def is_alive(self):
        return not self.dead

    def join(self, timeout=None):
        self.scheduler.join(self, timeout)


class _Condition:
    """Locks nothing, since no other thread runs between two waits."""

    scheduler = None

    def __init__(self, lock=None):
        self._notified = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        pass

    def notify_all(self, count=None):
        self._notified += 1

    notify = notify_all
    acquire = release = __exit__

    def wait(self, timeout=None):
        before = self._notified
        return self.scheduler.wait(timeout, lambda: self._notified != before)

    def wait_for(self, predicate, timeout=None):
        until_s = math.inf if timeout is None else time.time() + timeout
        while not (answer := predicate()) and self.wait(until_s - time.time()):
            pass
        return answer or predicate()
