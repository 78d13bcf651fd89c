"""Follows docs/how-to/django.md from ``startproject`` on, then django-tests.md, and runs the example that they build."""

import os
import subprocess
import sys
from urllib.parse import urlsplit

import pytest

from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

PAGE = blocks(ROOT / "docs/how-to/django.md")
TESTS_PAGE = blocks(ROOT / "docs/how-to/django-tests.md")
EXAMPLE = ROOT / "examples/django_shop"


@pytest.fixture
def server(pg_database):
    parts = urlsplit(pg_database)
    return {
        "PGHOST": parts.hostname,
        "PGPORT": str(parts.port),
        "PGUSER": parts.username,
        "PGPASSWORD": parts.password or "",
        "PGDATABASE": parts.path[1:],
    }


def test_the_guide_is_true(server, tmp_path):
    with Reader(tmp_path, replace={'"NAME": "shop"': f'"NAME": "{server["PGDATABASE"]}"'}, environment=server) as reader:
        reader.read(PAGE)
        reader.read(TESTS_PAGE)


def test_the_example_has_the_files_of_the_guide_and_passes_its_test(server):
    files = {block.file: block.text.partition("\n")[2].strip() for block in PAGE if block.file}
    assert files == {name: (EXAMPLE / name).read_text().strip() for name in files}
    kept = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
    done = subprocess.run(
        [sys.executable, "manage.py", "test"], cwd=EXAMPLE, env=kept | server, text=True, capture_output=True, timeout=HANG_S
    )
    assert (done.returncode, "Ran 1 test" in done.stderr) == (0, True), done.stderr
