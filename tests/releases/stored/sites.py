"""Sets the shop up in a folder, and lets a release's own code work there."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.releases.listed import ROOT, Release
from tests.waiting import HANG_S

SQLITE = "sqlite:///shop.db"
EMBEDDED = "embedded:///events.db?retention_days=0"


@dataclass(frozen=True)
class Site:
    """One installation of the shop. ``release`` wrote its data."""

    release: Release
    folder: Path
    database: str = SQLITE
    broker: str = EMBEDDED
    topic_prefix: str = ""
    group_prefix: str = "eu-"
    relay_source: str = "auto"

    def __post_init__(self):
        shutil.copy(Path(__file__).with_name("shop.py"), self.folder)

    def variables(self):
        """Returns the settings. Nothing is purged and no record expires, so the age of recorded data does not matter."""
        return {
            "BOTHENDS_APP": "shop",
            "BOTHENDS_DATABASE_URL": self.database,
            "BOTHENDS_BROKER_URL": self.broker,
            "BOTHENDS_GROUP_PREFIX": self.group_prefix,
            "BOTHENDS_RELAY_SOURCE": self.relay_source,
            "BOTHENDS_PARTITIONS": "2",
            "BOTHENDS_PURGE_INTERVAL_S": "0",
            "BOTHENDS_STOP_TIMEOUT_S": str(HANG_S),
            "SHOP_PREFIX": self.topic_prefix,
        } | ({"SHOP_FIRST_RELEASE": "1"} if self.release.first_line else {})

    def leave(self, what="everything"):
        """Runs ``leaving.py`` with the release's own code."""
        self.python_of(self.release, "-m", "tests.releases.stored.leaving", what, SHOP_TROUBLE="1")

    def python_of(self, release, *arguments, **variables):
        environment = {name: value for name, value in release.environment().items() if not name.startswith("BOTHENDS_")}
        environment |= self.variables() | variables | {"PYTHONPATH": f"{environment['PYTHONPATH']}{os.pathsep}{ROOT}"}
        done = subprocess.run(
            [sys.executable, *arguments], cwd=self.folder, env=environment, capture_output=True, text=True, timeout=5 * HANG_S
        )
        assert done.returncode == 0, f"{done.stdout[-3000:]}{done.stderr[-6000:]}"
