"""On free-threaded Python a thread inherits the context variables of its starter, unless it is given a context."""

import ast
import subprocess
import sys
import threading
from contextvars import Context, copy_context
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import bothends
from bothends.brokers.client_thread import ClientThreadPool
from bothends.brokers.time_limit import is_polling, poll_limit
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


class InheritingThread(threading.Thread):
    def __init__(self, *, context: Context | None = None, **options: Any) -> None:
        super().__init__(**options)
        self.begins_in = copy_context() if context is None else context

    def run(self) -> None:
        self.begins_in.run(super().run)


def test_a_client_thread_does_not_keep_the_deadline_of_the_poll_that_started_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Once that deadline had passed, each request to SQS had a hundredth of a second."""
    threads = ClientThreadPool(lambda: SimpleNamespace(close=lambda: None), 1, "take", lambda: None)
    with monkeypatch.context() as patch, poll_limit(0):
        if not getattr(sys.flags, "thread_inherit_context", False):
            patch.setattr(threading, "Thread", InheritingThread)
            patch.setattr(sys, "flags", SimpleNamespace(thread_inherit_context=1))
        asked = threads.submit(lambda _: is_polling())
    threads.close(HANG_S)
    assert asked.result(HANG_S) is False


def test_every_thread_is_given_an_empty_context() -> None:
    """The explorer and the demo are left out, since they are no part of a deployment."""
    root = Path(bothends.__file__).parent
    inheriting = [
        f"{path.relative_to(root)}:{node.lineno}"
        for path in root.rglob("*.py")
        if path.relative_to(root).parts[0] not in ("explorer", "demo") and "threading.Thread(" in (text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "threading.Thread"
        if "**empty_context()" not in ast.unparse(node)
    ]
    assert inheriting == []


def test_free_threaded_python_is_not_told_to_install_an_extra_that_has_no_wheel() -> None:
    code = "import sys; sys.abiflags = 't'; sys.modules['psycopg'] = None; import bothends.stores.postgresql.connection"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert "pip install 'psycopg[pool]<3.4'" in done.stderr
