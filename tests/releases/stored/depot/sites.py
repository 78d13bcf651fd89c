"""Sets the depot up in a folder, and runs a release's code or today's there."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.releases.listed import RELEASES, ROOT, Release
from tests.releases.stored import rows
from tests.releases.stored.sites import EMBEDDED, SQLITE
from tests.waiting import HANG_S

WITH_DEPOT = [release for release in RELEASES if release.tables >= 8 and not release.first_line]
"""The releases that keep events. The first of them also brought Django's app, queues and PostgreSQL as the broker."""
_PACKAGE = "tests.releases.stored.depot"


class Kind(NamedTuple):
    on_postgresql: bool
    broker: str | None
    """None: the database's own, which is PostgreSQL itself, or the file that Django's app puts beside SQLite's."""
    django: bool = False


KINDS = {
    "kept-events": Kind(False, EMBEDDED),
    "postgresql-broker": Kind(True, None),
    "queues": Kind(False, "memqueue://depot"),
    "django-sqlite": Kind(False, None, django=True),
    "django-postgresql": Kind(True, None, django=True),
}
"""Each is recorded in a folder of its name. All keep their events."""


@dataclass(frozen=True)
class Depot:
    """One installation. ``release`` wrote its data."""

    release: Release
    kind: Kind
    folder: Path
    database: str = SQLITE
    name: str = "depot"

    def leave(self):
        self._python(self.release.tree(), "leaving", DEPOT_TROUBLE="1")

    def take_over(self, *, restored):
        """Returns what ``taking_over.py`` has printed."""
        return self._python(ROOT, "taking_over", *["restored"] * restored)

    def erase(self):
        """Returns what ``erasing.py`` has printed."""
        return self._python(ROOT, "erasing")

    def _variables(self):
        if self.kind.django:
            own = {"DJANGO_SETTINGS_MODULE": f"{_PACKAGE}.settings", "BOTHENDS_APP": "bothends.django.app"}
        else:
            own = {"BOTHENDS_APP": f"{_PACKAGE}.app", "BOTHENDS_BROKER_URL": self.kind.broker or self.database}
        return own | {
            "DEPOT_DATABASE": self.database,
            "DEPOT_NAME": self.name,
            "BOTHENDS_PARTITIONS": "2",
            "BOTHENDS_RELAY_SOURCE": "poll",
            "BOTHENDS_PURGE_INTERVAL_S": "0",
            "BOTHENDS_STOP_TIMEOUT_S": str(HANG_S),
        }

    def _python(self, tree, module, *arguments, **variables):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS_", "DJANGO_"))}
        done = subprocess.run(
            [sys.executable, "-m", f"{_PACKAGE}.{module}", *arguments],
            cwd=self.folder,
            env=inherited | self._variables() | variables | {"PYTHONPATH": f"{tree / 'src'}{os.pathsep}{ROOT}"},
            capture_output=True,
            text=True,
            timeout=5 * HANG_S,
        )
        assert done.returncode == 0, f"{done.stdout[-3000:]}{done.stderr[-8000:]}"
        return done.stdout


def tables(database):
    """Returns the rows of the database, and of a broker that is in it or beside it in the current folder."""
    if database != SQLITE:
        broker = rows.of_postgresql(database, "bothends_broker")
        return rows.of_postgresql(database, "bothends", "public") | {
            f"broker {name}": broker[name] for name in broker.keys() - {"counters"}
        }
    found = rows.of_file("shop.db")
    for file in Path().glob("*events*"):
        if not file.name.endswith(("-wal", "-shm")):
            log = rows.of_file(file)
            found |= {f"broker {name}": log[name] for name in ("topics", "partitions", "records")}
    return found
