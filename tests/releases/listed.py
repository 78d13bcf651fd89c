"""Reads ``releases.toml``, and unpacks the code of a release from git's history.

A test that runs a release's own code is marked ``history``. All others use what was recorded under ``tests/releases/``.
"""

import fcntl
import functools
import os
import subprocess
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
_UNPACKED = ROOT / "build" / "releases"


@dataclass(frozen=True)
class Release:
    commit: str
    version: str
    tables: int
    embedded_log: int
    groups_file: int
    contract_files: int
    first_line: bool = False
    """Its ``tables`` count the first line of migrations."""

    def __str__(self) -> str:
        return self.commit

    def tree(self) -> Path:
        """Returns a folder with the release's files. It is shared, so write nothing into it."""
        folder = _UNPACKED / self.commit
        _UNPACKED.mkdir(parents=True, exist_ok=True)
        with (_UNPACKED / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not folder.exists():
                partial = folder.with_suffix(".partial")
                partial.mkdir(exist_ok=True)
                archive = subprocess.run(["git", "archive", self.commit], cwd=ROOT, stdout=subprocess.PIPE, check=True)
                subprocess.run(["tar", "-x", "-C", partial], input=archive.stdout, check=True)
                partial.rename(folder)
        return folder

    def environment(self) -> dict[str, str]:
        """Returns variables with which ``sys.executable`` imports this release as ``bothends``, with today's dependencies."""
        inherited = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
        return inherited | {"PYTHONPATH": str(self.tree() / "src")}


RELEASES = tuple(Release(**line) for line in tomllib.loads((ROOT / "releases.toml").read_text())["releases"])
BY_VERSION = {release.version: release for release in RELEASES}
"""For tests of what one release lacks or does differently. Of two releases with one version, it has the later one."""


@functools.cache
def has_history() -> bool:
    """Returns whether this is a clone that has the commit of every release."""
    return all(
        subprocess.run(["git", "cat-file", "-e", f"{release}^{{commit}}"], cwd=ROOT, capture_output=True).returncode == 0
        for release in RELEASES
    )
