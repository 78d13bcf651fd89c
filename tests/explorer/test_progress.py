"""A check shows its progress, and names the call that takes its time. Times are given, and samples are counted."""

import hashlib
import io
import sys
import threading
from unittest import mock

import pytest

from bothends import Service
from bothends.explorer import explore, progress
from bothends.explorer.progress import CheckProgressDisplay, ProfilerSample, call_in, shown_on
from bothends.testing.guard import SourceLocation
from tests.explorer.planted import script
from tests.explorer.planted.events import ONE, STOCK, Paid
from tests.explorer.progress import without_progress
from tests.waiting import HANG_S

HASHING = ProfilerSample(
    SourceLocation("views.py", 12, "log_in"), ("django.utils.crypto", "django.contrib.auth.hashers"), "pbkdf2"
)


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_without_a_terminal_only_a_long_check_prints_and_ever_more_rarely():
    shown = CheckProgressDisplay("pay", stream := io.StringIO())
    shown.expected = 100
    for second in range(1, 400):
        shown.runs = second
        shown.show(second)
    lines = stream.getvalue().splitlines()
    assert lines[0] == "checking pay: run 15 of at least 100, 15 s"
    assert [line.split()[-2] for line in lines] == ["15", "30", "60", "120", "240", "360"]
    assert without_progress(stream.getvalue()) == ""


def test_a_terminal_has_one_line_which_is_gone_in_the_end(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    shown = CheckProgressDisplay("pay\x1b[2J", stream := Terminal())
    for second in (1, 1.1, 2):
        shown.show(second)
    shown.clear()
    line = r"checking pay\x1b[2J: preparing the first run"
    assert stream.getvalue().split("\r\x1b[K") == ["", f"{line}, 1 s", f"{line}, 2 s", ""]


def said_after(samples):
    shown = CheckProgressDisplay("log_in", stream := io.StringIO())
    for calls in samples:
        shown.add_sample(calls)
    return stream.getvalue()


def test_a_call_is_named_once_if_it_has_most_of_enough_samples():
    assert said_after([{HASHING}] * (progress.SAMPLES_MIN - 1)) == ""
    assert said_after([set(), {HASHING}] * progress.SAMPLES_MIN) == ""
    (line,) = said_after([set(), {HASHING}, {HASHING}] * progress.SAMPLES_MIN).splitlines()
    assert "hashing a password at views.py:12; set PASSWORD_HASHERS" in line


def test_a_hash_in_c_is_known_by_the_users_line():
    _, call = hashlib.pbkdf2_hmac("sha256", b"", b"", 1), call_in(sys._getframe())
    assert "hashing a password at " in said_after([{call}] * progress.SAMPLES_MIN)


@pytest.mark.slow
def test_the_slow_line_of_a_real_check_is_named_and_the_story_stays():
    named = threading.Lock()
    named.acquire()

    class Stream(io.StringIO):
        def write(self, text):
            if "most of the time" in text:
                named.release()
            return super().write(text)

    service = Service("shop")

    @service.consumer("stock", inbox=False).handle(Paid)
    def take(paid, ctx):
        assert named.acquire(timeout=HANG_S)  # slow until it is named
        named.release()
        ctx.connection.execute("update stock set units = units - 1")

    def told():
        return str(explore(service, [ONE], start=lambda db: script(db, STOCK), budget=20))

    with mock.patch.multiple(progress, QUIET_S=0.001, TICK_S=0.001), shown_on(stream := Stream(), "shop"):
        watched = told()
    assert f"test_progress.py:{take.__code__.co_firstlineno + 2}, which every run repeats" in stream.getvalue()
    assert watched == told()
    assert "bothends-progress" not in [thread.name for thread in threading.enumerate()]
