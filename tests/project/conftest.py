import os
from pathlib import Path

import pytest

from tests.suite.turns import HOLDER

ROOT = Path(__file__).parents[2]


@pytest.fixture
def suite(pytester, monkeypatch, tmp_path):
    """An empty suite with our ``conftest.py``, on a machine where the script ``services`` can start nothing."""
    for name in list(os.environ):
        if name.startswith(("BOTHENDS_TEST_", "PYTEST_XDIST_")) or name in ("CI", HOLDER):
            monkeypatch.delenv(name)
    monkeypatch.setenv("BOTHENDS_TEST_ORDERS", str(tmp_path / "absent"))
    monkeypatch.setenv("BOTHENDS_SERVICES_DIR", str(pytester.path))
    pytester.makeini(f"[pytest]\npythonpath = {ROOT}\naddopts = --strict-markers\n")
    (script := pytester.path / "services").write_text("#!/bin/sh\nexit 1\n")
    script.chmod(0o755)
    ours = (ROOT / "tests" / "conftest.py").read_text()
    pytester.makeconftest(f"{ours}\nimport tests.suite.services\ntests.suite.services.SCRIPT = {str(script)!r}")
    return pytester
