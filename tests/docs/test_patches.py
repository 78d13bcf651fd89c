"""The page of patches lists what bothends really replaces in other packages: no more, and no less."""

import json
import os
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.docs.patches.shop import place
from tests.waiting import HANG_S, until

ROOT = Path(__file__).parents[2]
_SECTIONS = dict(re.findall(r"^## (.*)\n((?:(?!## ).*\n)*)", (ROOT / "docs/reference/patches.md").read_text("utf-8"), re.M))
_BOTHENDS = [sys.executable, "-m", "bothends"]


def listed(heading: str, column: int = 2) -> list[str]:
    """Returns the names in backticks in one column of a section's table."""
    cells = [line.split("|")[column] for line in _SECTIONS[heading].splitlines() if line.startswith("|")]
    return sorted(re.findall(r"`(.+?)`", " ".join(cells)))


def as_on_the_page(patches: list[str]) -> list[str]:
    """The page names a class without its module."""
    return sorted(re.sub(r"^[a-z0-9_.]+\.(?=[A-Z]\w*\.)", "", name) for name in patches)


@pytest.fixture
def process(tmp_path):
    """The options for a process in a new project."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS_", "DJANGO_"))}
    variables = inherited | {
        "PYTHONPATH": os.pathsep.join(filter(None, [inherited.get("PYTHONPATH"), str(ROOT)])),
        "BOTHENDS_APP": "tests.docs.patches.shop",
        "BOTHENDS_DATABASE_URL": "sqlite:///shop.db",
        "BOTHENDS_BROKER_URL": "embedded:///events.db",
        "BOTHENDS_CREATE_TOPICS": "true",
    }
    subprocess.run([*_BOTHENDS, "schema", "apply"], cwd=tmp_path, env=variables, check=True, timeout=HANG_S)
    return {"cwd": tmp_path, "env": variables}


@pytest.mark.slow
def test_the_page_lists_the_patches_in_an_application(process, tmp_path):
    subprocess.run([sys.executable, "-m", "tests.docs.patches.uses"], **process, check=True, timeout=HANG_S)
    found = json.loads((tmp_path / "uses.json").read_text())
    packages = set(found["packages"]) - sys.stdlib_module_names
    assert found["left by the test tools"] == []
    for heading in ("Importing bothends", "Workers", "Flask", "Django", "Celery"):
        assert as_on_the_page(found[heading]) == listed(heading), f"update the section {heading!r} of patches.md"
    assert packages == set(filter(find_spec, listed("The test kit and `bothends check`", column=1)))


def test_the_page_lists_the_patches_in_a_worker_process(process, tmp_path):
    place(tmp_path / "shop.db", "worker")
    report = tmp_path / "worker.json"
    with subprocess.Popen([*_BOTHENDS, "run"], **process) as supervisor:
        try:
            until(lambda: report.exists() and report.read_text().endswith("\n"))
        finally:
            supervisor.terminate()
    expected = listed("Workers") + listed("Import hooks") + listed("Processes that bothends starts")
    assert as_on_the_page(json.loads(report.read_text())) == sorted(expected)
