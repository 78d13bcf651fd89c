"""The time of a history, for this process and its connections to SQLite. It is never given back: see ``forking.py``."""

import sqlite3
import time

MINUTE_S, HOUR_S, DAY_S = 60, 3_600, 86_400
_BEGIN_S = 1_893_456_000.0
_READING_S = 20e-6
_JULIAN_1970 = 2440587.5
_real_time, _real_connect = time.time, sqlite3.connect


class Clock:
    """Only ``forward`` and each reading move it. With ``flows`` real time does too, as it moves the clock of a server."""

    def __init__(self, *, flows):
        self._flows = flows
        self._ahead_s = 0.0
        self.on_forward = lambda seconds: None

    def now_s(self):
        if self._flows:
            return _real_time() + self._ahead_s
        self._ahead_s += _READING_S
        return _BEGIN_S + self._ahead_s

    def forward(self, seconds):
        self._ahead_s += seconds
        self.on_forward(seconds)

    def install(self):
        time.time = time.monotonic = self.now_s
        time.time_ns = time.monotonic_ns = lambda: int(self.now_s() * 1e9)
        time.clock_gettime = lambda _: self.now_s()
        sqlite3.connect = self._connect

    def _connect(self, *arguments, **options):
        driver = _real_connect(*arguments, **options)
        driver.create_function("julianday", 1, lambda now: self.now_s() / DAY_S + _JULIAN_1970)
        return driver
