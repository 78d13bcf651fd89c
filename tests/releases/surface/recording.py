"""Finds the surface of a source tree, in processes that import that tree."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.releases.listed import ROOT, Release
from tests.releases.surface import lines


def found(tree: Path, *arguments: object, database: str = "") -> lines.Surface:
    """Runs ``python -m tests.releases.surface`` in an empty folder."""
    with tempfile.TemporaryDirectory() as folder:
        variables = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")} | {
            "PYTHONPATH": f"{ROOT}{os.pathsep}{tree / 'src'}",
            "SHOP_DATABASE": database,
            "BOTHENDS_RUNTIME_DIR": folder,
        }
        done = subprocess.run(
            [sys.executable, "-m", "tests.releases.surface", *map(str, arguments)],
            cwd=folder,
            env=variables,
            capture_output=True,
            text=True,
        )
    assert done.returncode == 0, f"the surface of {tree} cannot be found:\n{done.stderr}"
    return lines.read(done.stdout)


def of_release(release: Release, database: str) -> lines.Surface:
    """Returns the surface that the release's own code shows. ``database`` is an empty one on PostgreSQL."""
    surface = found(release.tree(), "declared") | found(release.tree(), "json", database=database)
    if release.first_line:  # its migrations are carried over, not continued
        return {name: facts for name, facts in surface.items() if not name.startswith("migration ")}
    return surface
