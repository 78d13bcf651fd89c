"""Regenerates ``snapshot.txt``: ``python -m tests.releases.surface``. Starts the tests' PostgreSQL server if it has no URL."""

import os
import shlex
import subprocess

from tests.conftest import fresh_database
from tests.releases.listed import ROOT
from tests.releases.surface import lines, recording

_SERVER = "BOTHENDS_TEST_POSTGRESQL_URL"


def server_url() -> str:
    if _SERVER in os.environ:
        return os.environ[_SERVER]
    exports = subprocess.check_output([ROOT / "scripts" / "services", "up", "postgresql"], text=True)
    return dict(word.split("=", 1) for word in shlex.split(exports) if "=" in word)[_SERVER]


if __name__ == "__main__":
    with fresh_database(server_url()) as database:
        today = recording.found("declared") | recording.found("json", database=database)
    lines.SNAPSHOT.write_text(lines.written(lines.with_types_of_nulls(today, lines.snapshot())))
