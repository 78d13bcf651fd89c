"""The README, the guides and the examples of each release run against today's code.

A page is followed as today's pages are, and must print what it shows, but for the words in ``reworded.toml``. A page whose
blocks are still those of today's page is left to ``tests/docs``.
"""

import dataclasses
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader
from tests.docs.test_pages_run import follow_on_servers, group_prefix, needs_servers  # noqa: F401
from tests.releases.listed import RELEASES, has_history
from tests.waiting import HANG_S

pytestmark = pytest.mark.history

REWORDED = tomllib.loads(Path(__file__).with_name("reworded.toml").read_text("utf-8"))
OWN_TESTS = (
    "tests/examples/test_lessons.py",
    "tests/programs/test_programs.py::test_the_how_to_on_testing",
    "tests/testing/test_stores_conform.py::TestMemory",
)
"""Tests with which a release runs its lessons, its page that needs other programs around it, and a conformance suite."""
NEED_MORE = {
    f"docs/how-to/{name}.md"
    for name in (
        "test-your-handlers",
        "django-tests",
        "celery",
        "django",
        "django-tasks",
        "sqs",
        "pubsub",
        "service-bus",
        "mqtt",
    )
}
"""The releases' pages that cannot be followed alone, because they need a project or a server with special settings."""


def content(page):
    return [(block.language, block.text) for block in blocks(page)] if page.exists() else []


def changed_pages(release):
    tree = release.tree()
    names = (page.relative_to(tree).as_posix() for page in [tree / "README.md", *sorted(tree.glob("docs/**/*.md"))])
    return [
        name
        for name in names
        if name not in NEED_MORE
        and not name.startswith("docs/adr/")
        and content(tree / name) != content(ROOT / name)
        and any(language in ("python", "sh") for language, _ in content(tree / name))
    ]


def reworded(release, name):
    page = blocks(release.tree() / name)
    for then, now in REWORDED.get(release.commit, {}).get(name, []):
        assert any(block.language == "text" and then in block.text for block in page), f"{name} does not show {then!r}"
        page = [dataclasses.replace(b, text=b.text.replace(then, now)) if b.language == "text" else b for b in page]
    return page


PAGES = [(release, name) for release in RELEASES if has_history() for name in changed_pages(release)]


@pytest.mark.parametrize(("release", "name"), [(r, n) for r, n in PAGES if not needs_servers(r.tree() / n)], ids=str)
def test_the_page_is_still_true_on_files(release, name, tmp_path):
    with Reader(tmp_path) as reader:
        reader.read(reworded(release, name))


@pytest.mark.parametrize(("release", "name"), [(r, n) for r, n in PAGES if needs_servers(r.tree() / n)], ids=str)
def test_the_page_is_still_true_on_servers(
    release,
    name,
    tmp_path,
    pg_database,
    kafka_url,
    amqp_url,
    redis_url,
    registry_url,
    topic_prefix,
    group_prefix,  # noqa: F811
):
    follow_on_servers(
        reworded(release, name), tmp_path, pg_database, kafka_url, amqp_url, redis_url, registry_url, topic_prefix, group_prefix
    )


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_the_examples_pass_the_tests_of_their_release(release, tmp_path):
    tree = release.tree()
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS_", "PYTEST_"))}
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-c",
            os.devnull,
            "--rootdir",
            tree,
            "--noconftest",
            "-p",
            "no:cacheprovider",
            "--import-mode=importlib",
            "-o",
            "asyncio_mode=auto",
            "--basetemp",
            tmp_path / "tests",
            *OWN_TESTS,
        ],
        cwd=tree,
        env=inherited | {"PYTHONPATH": str(ROOT / "src"), "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True,
        text=True,
        timeout=5 * HANG_S,
    )
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr
