"""An application that replaces threads by greenlets is refused by name. Small modules stand in for the libraries."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("library", "module", "asked"),
    [
        ("gevent", "monkey", "is_module_patched = 'threading'.__eq__"),
        (
            "gevent",
            "monkey",
            "is_module_patched = 'queue'.__eq__\nimport queue\nclass Green(queue.SimpleQueue): ...\nqueue.SimpleQueue = Green",
        ),
        ("eventlet", "patcher", "is_monkey_patched = 'thread'.__eq__"),
    ],
    ids=["gevent", "gevent-queues", "eventlet"],
)
def test_work_ends_and_names_the_library(tmp_path: Path, library: str, module: str, asked: str) -> None:
    (tmp_path / library).mkdir()
    (tmp_path / library / f"{module}.py").write_text(
        f"import threading\n{asked}\nthreading.Thread.start = lambda self: self.run()  # as a greenlet that never yields\n"
    )
    (tmp_path / "shop.py").write_text(
        f"import {library}.{module}\nfrom bothends import Service\n"
        "service = Service('shop', database='sqlite:///shop.db', broker='embedded:///events.db')\n"
    )
    ended = subprocess.run(
        [sys.executable, "-m", "bothends", "relay", "shop"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=HANG_S,
        env={**os.environ, "BOTHENDS_RUNTIME_DIR": str(tmp_path / "run")},
        check=False,
    )
    assert ended.returncode == 2
    assert f"{library} (" in ended.stderr
    assert "has monkey-patched Python's threads" in ended.stderr
