"""Thirty programs with the bugs of public post-mortems, written by a model that knew only the manual of the check.

Each folder in ``blind/`` has ``wrong.py``, its twin ``right.py``, and ``mended.py``, which is ``wrong.py`` with only the
causes of its findings fixed. ``proof.py`` judges any of them without the explorer, by real kills, threads and failing servers.
"""

import json
import os
import shutil
import tomllib
from pathlib import Path

import pytest

from tests.explorer.warm import cold

pytestmark = pytest.mark.slow

BLIND = Path(__file__).with_name("blind")
PROGRAMS = {path.parent.name: tomllib.loads(path.read_text()) for path in sorted(BLIND.glob("*/program.toml"))}
NAMES = [
    pytest.param(name, marks=[pytest.mark.needs("postgresql")] * (one["database"] == "postgresql"))
    for name, one in PROGRAMS.items()
]


class Program:
    def __init__(self, name, variant, folder, request):
        self.folder, self.about, self.warm = folder, PROGRAMS[name], request.getfixturevalue("warm")
        shutil.copytree(BLIND / name, folder, dirs_exist_ok=True)
        for shared in BLIND.glob("*.py"):
            shutil.copy(shared, folder)
        shutil.copy(folder / f"{variant}.py", folder / "app.py")
        self.url = request.getfixturevalue("pg_database") if self.about["database"] == "postgresql" else ""
        if (folder / "prepare.py").exists():
            assert (done := self.run("prepare.py", imports=["prepare"])).returncode == 0, done.stderr

    def run(self, *arguments, imports):
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS", "DJANGO"))}
        environment |= self.about.get("env", {}) | ({"DATABASE_URL": self.url} if self.url else {})
        if imports is None:
            return cold(arguments, self.folder, environment)
        return self.warm.run(arguments, self.folder, environment, imports)

    def causes(self, *, afresh=False):
        """With ``afresh`` the check starts in a new interpreter, as a user's does."""
        arguments = [one.replace("{url}", self.url) for one in self.about["arguments"]]
        done = self.run("-m", "bothends", "check", "--json", *arguments, imports=None if afresh else ["app"])
        assert done.returncode in (0, 1), done.stderr
        return sorted({finding["cause"] for case in json.loads(done.stdout)["cases"] for finding in case["findings"]})

    def proof(self):
        hooked = ["requests", "httpx", "celery"] if "proving_a" in (self.folder / "proof.py").read_text() else []
        return self.run("proof.py", imports=["proof", "app", *hooked])


def test_there_are_thirty_blind_programs():
    assert len(PROGRAMS) == 30


@pytest.mark.parametrize("name", NAMES)
def test_the_bug_is_found_and_real(name, tmp_path, request):
    program = Program(name, "wrong", tmp_path, request)
    assert program.causes(afresh=True) == PROGRAMS[name]["causes"]
    assert (done := program.proof()).returncode == 1, done.stdout + done.stderr


@pytest.mark.parametrize("variant", ["right", "mended"])
@pytest.mark.parametrize("name", NAMES)
def test_the_twin_and_the_remedy_are_silent_and_right(name, variant, tmp_path, request):
    program = Program(name, variant, tmp_path, request)
    assert program.causes() == []
    done = program.proof()
    assert done.returncode == 0, done.stdout + done.stderr
