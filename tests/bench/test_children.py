"""The benches' waiting for the processes that they measure."""

from itertools import count
from types import SimpleNamespace

import pytest

from bench import children


def test_the_time_limit_ends_a_stall_and_not_slow_work(monkeypatch):
    monkeypatch.setattr(children, "time", SimpleNamespace(monotonic=count().__next__))
    monkeypatch.setattr(children._said, "wait", lambda _: None)
    slow = children.Child(None)

    def done():
        slow.done = min(slow.done + 1, 100)
        return False

    with pytest.raises(SystemExit, match=r"\[\(0, 100\)\]"):
        children.until(done, slow, timeout_s=5)
