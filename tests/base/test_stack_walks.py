"""Python 3.11 can crash if the garbage collector runs while the stack of another thread is read."""

import gc
import io
import sys
import threading

import pytest

from bothends.base.system.interrupts import interrupt
from bothends.explorer.progress import _sample_calls, shown_on
from bothends.explorer.world.scheduler import DeterministicScheduler, ScheduledThread, _is_locked_out
from tests.waiting import HANG_S


def look_for_working_threads(thread):
    scheduler = object.__new__(DeterministicScheduler)
    scheduler._unscheduled_positions = [], 0.0
    scheduler._unscheduled_threads_work()


WALKS = {
    "_is_in_handler": lambda thread: interrupt(thread.ident),
    "call_in": lambda thread: _sample_calls({threading.get_ident()}),
    "frames_from": look_for_working_threads,
}
# The walks stop at a user's file, so this code has no file.
DESCEND = "def descend(depth, bottom): return descend(depth - 1, bottom) if depth else bottom()"


@pytest.mark.parametrize("walker", WALKS)
def test_the_collector_does_not_run_while_the_stack_of_another_thread_is_read(walker):
    names, collected_in = {}, set()
    exec(DESCEND, names)
    arrived, leaving = threading.Lock(), threading.Lock()
    arrived.acquire()
    leaving.acquire()
    exec("def bottom(): arrived.release(); leaving.acquire()", names)
    names.update(arrived=arrived, leaving=leaving)
    thread = threading.Thread(target=names["descend"], args=(100, names["bottom"]))
    thread.start()
    threshold = gc.get_threshold()
    gc.callbacks.append(lambda *_: collected_in.add(sys._getframe(1).f_code.co_name))
    try:
        assert arrived.acquire(timeout=HANG_S)
        gc.set_threshold(1)
        WALKS[walker](thread)
    finally:
        gc.set_threshold(*threshold)
        gc.callbacks.pop()
        leaving.release()
        thread.join()
    assert walker not in collected_in
    assert gc.isenabled()


def test_the_collector_is_paused_whenever_the_frames_of_all_threads_are_listed(monkeypatch):
    was_enabled, list_frames = [], sys._current_frames
    monkeypatch.setattr(sys, "_current_frames", lambda: was_enabled.append(gc.isenabled()) or list_frames())
    monkeypatch.setattr("bothends.base.system.interrupts._is_in_handler", lambda frame: True)
    monkeypatch.setattr("bothends.base.system.interrupts._request", lambda thread, error: 0)
    interrupt(threading.get_ident())
    _is_locked_out(ScheduledThread(threading.get_ident()))
    with shown_on(io.StringIO(), "shop"):
        pass
    assert set(was_enabled) == {False}
    assert gc.isenabled()
