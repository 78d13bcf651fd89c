"""A handler that forks: the child ends, and the worker's connection stays the parent's."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from bothends.stores import Store
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

CASES = [
    ("sys.exit", 7, "sync"),
    ("raise", 1, "sync"),
    ("close stderr and raise", 1, "sync"),
    ("return", 0, "sync"),
    ("use the connection", 1, "sync"),
    ("sys.exit", 7, "async"),
    ("raise", 1, "async"),
    ("return", 0, "async"),
]


@pytest.fixture(scope="module")
def outputs(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """The folder with what each case has printed on the database at a URL."""

    @cache
    def on(url: str) -> Path:
        folder = tmp_path_factory.mktemp("forks")
        subprocess.run(
            [sys.executable, "-m", "tests.engine.worker.forking", url, folder, *(f"{how},{kind}" for how, _, kind in CASES)],
            cwd=Path(__file__).parents[3],
            timeout=HANG_S,
            check=True,
        )
        return folder

    return on


@pytest.mark.parametrize(("how", "code", "kind"), CASES)
def test_the_child_of_a_handler_that_forks_is_no_second_worker(
    store: Store,
    outputs: Callable[[str], Path],
    how: str,
    code: int,
    kind: str,
) -> None:
    out, err = ((outputs(store.url) / f"{how},{kind}.{name}").read_text() for name in ("out", "err"))
    effects = ["1", "1", "2", "2"] if kind == "sync" else []
    assert out == f"{['processed'] * 2} {[code] * 2} {effects}\n", err
    assert ("open a new connection in that process" in err) == (how == "use the connection")
    assert ("ValueError: of the child" in err) == (how == "raise")
