"""The README, the guides and the examples of each release run against today's code.

A page is followed as today's pages are, and must print what it shows, apart from the rewordings in ``reworded.toml``. Pages
that are the same after rewording run once, under the latest release if it has them, and else under the oldest. A page
that equals today's is left to ``tests/docs``.
"""

import ast
import dataclasses
import functools
import os
import subprocess
import sys
import tomllib
from itertools import groupby
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader
from tests.docs.test_pages_run import follow_on_servers, group_prefix, needs_servers  # noqa: F401
from tests.releases.listed import RELEASES, has_history
from tests.waiting import HANG_S

pytestmark = pytest.mark.history

REWORDED = tomllib.loads(Path(__file__).with_name("reworded.toml").read_text("utf-8"))
EVERYWHERE = REWORDED.pop("everywhere")
OWN_TESTS = ("tests/examples/test_lessons.py", "tests/testing/test_stores_conform.py::TestMemory")
"""Tests with which every release runs its lessons and a conformance suite."""
PROGRAMS = "tests/programs/test_programs.py"
TESTS_OF_HANDLERS = ("test_the_how_to_on_testing", "test_unit_tests_of_the_payments")
"""The test in ``PROGRAMS`` that runs unit tests of the example handlers: its name up to 0.3.0, and its later name."""


def own_tests(release):
    source = (release.tree() / PROGRAMS).read_text("utf-8")
    found = [f"{PROGRAMS}::{name}" for name in TESTS_OF_HANDLERS if f"def {name}(" in source]
    assert found, f"{PROGRAMS} of {release} has none of {TESTS_OF_HANDLERS}; add the test's new name to TESTS_OF_HANDLERS"
    return [*OWN_TESTS, *found]


def needing_more(tree):
    """Returns the pages that the release did not follow alone either, because they need a project or a special server."""
    module = ast.parse((tree / "tests/docs/test_pages_run.py").read_text("utf-8"))
    [table] = [one.value for one in module.body if isinstance(one, ast.Assign) and ast.unparse(one.targets[0]) == "ELSEWHERE"]
    return set(ast.literal_eval(table))


@functools.cache
def pages_of(tree):
    """Returns the blocks of each page that has code and can be followed alone, by the page's name."""
    left_out = needing_more(tree)
    names = (page.relative_to(tree).as_posix() for page in [tree / "README.md", *sorted(tree.glob("docs/**/*.md"))])
    pages = {name: blocks(tree / name) for name in names if name not in left_out and not name.startswith("docs/adr/")}
    return {name: page for name, page in pages.items() if any(block.language in ("python", "sh") for block in page)}


def rewordings(release, name):
    return [*REWORDED.get(release.commit, {}).get(name, []), *EVERYWHERE]


def apply(entries, page):
    """Returns the page with its shown output reworded, and the entries that have changed it."""
    used = []
    for then, now in entries:
        if any(block.language == "text" and then in block.text for block in page):
            used.append([then, now])
            page = [dataclasses.replace(b, text=b.text.replace(then, now)) if b.language == "text" else b for b in page]
    return page, used


def reworded(release, name):
    return apply(rewordings(release, name), pages_of(release.tree())[name])[0]


def used_by(release, name):
    return apply(rewordings(release, name), pages_of(release.tree()).get(name, []))[1]


def content(page):
    """Returns what decides a page's result. Sections count, because a section's processes stop at its end."""
    return tuple(
        tuple((block.language, tuple(block.text.split()) if block.language == "text" else block.text) for block in section)
        for _, section in groupby(page, lambda block: block.section)
    )


def distinct_pages():
    seen = {content(page) for page in pages_of(ROOT).values()}
    for release in (RELEASES[-1], *RELEASES[:-1]):
        for name in pages_of(release.tree()):
            if (found := content(reworded(release, name))) not in seen:
                seen.add(found)
                yield release, name


PAGES = list(distinct_pages()) if has_history() else []


def test_each_rewording_of_one_page_is_used_by_that_page():
    releases = {release.commit: release for release in RELEASES}
    unused = [
        (commit, name, entry)
        for commit, pages in REWORDED.items()
        for name, entries in pages.items()
        for entry in entries
        if entry not in used_by(releases[commit], name)
    ]
    assert unused == []


def test_each_rewording_for_everywhere_is_used_by_some_page():
    used = [entry for release in RELEASES for name in pages_of(release.tree()) for entry in used_by(release, name)]
    assert [entry for entry in EVERYWHERE if entry not in used] == []


def test_no_rewording_for_everywhere_changes_a_page_of_today():
    """Such an entry would corrupt the pages of the next release."""
    assert [(name, entry) for name, page in pages_of(ROOT).items() for entry in apply(EVERYWHERE, page)[1]] == []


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
            *own_tests(release),
        ],
        cwd=tree,
        env=inherited | {"PYTHONPATH": str(ROOT / "src"), "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True,
        text=True,
        timeout=5 * HANG_S,
    )
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr
