"""Finds the surface of the code, in a separate process."""

import os
import subprocess
import sys
import tempfile

from tests.releases.listed import ROOT
from tests.releases.surface import lines


def found(part: str, *, database: str = "") -> lines.Surface:
    """Runs ``printing`` in an empty folder. The part ``json`` needs ``database``, an empty one on PostgreSQL."""
    with tempfile.TemporaryDirectory() as folder:
        variables = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")} | {
            "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'src'}",
            "SHOP_DATABASE": database,
            "BOTHENDS_RUNTIME_DIR": folder,
        }
        done = subprocess.run(
            [sys.executable, "-m", "tests.releases.surface.printing", part],
            cwd=folder,
            env=variables,
            capture_output=True,
            text=True,
        )
    assert done.returncode == 0, f"the surface cannot be found:\n{done.stderr}"
    return lines.read(done.stdout)
