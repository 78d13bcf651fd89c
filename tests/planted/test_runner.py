"""The runner's verdicts, on a project of one line."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.planted.__main__ import main
from tests.planted.copies import Copy, copy_of
from tests.planted.endings import Ending, run_tests
from tests.planted.listed import ROOT, Fault
from tests.planted.patching import applied
from tests.planted.verdicts import with_fault, without_fault
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

CONFTEST = """
def pytest_collection_modifyitems(config, items):
    config.hook.pytest_deselected(items=[item for item in items if item.name == "test_server"])
    items[:] = [item for item in items if item.name != "test_server"]
"""
TESTS = """
import pytest
import bothends

@pytest.fixture
def no_start():
    assert bothends.RUNS == 2

@pytest.fixture
def no_end():
    yield
    assert False

def test_once(): assert bothends.RUNS == 1
def test_blind(): pass
def test_red(): assert bothends.RUNS == 2
def test_red_and_untidy(no_end): assert bothends.RUNS == 2
def test_not_raised():
    with pytest.raises(ValueError): pass
def test_crash(): raise KeyError("assert 1 == 2")
def test_hang(): raise AssertionError("waited 90 s for `assert 1 == 2`")
def test_timeout(): pytest.fail("Timeout (>600.0s) from pytest-timeout.")
def test_set_up(no_start): pass
def test_tear_down(no_end): pass
def test_server(): pass
def test_left_out(): pytest.skip("assert 1 == 2")
@pytest.mark.parametrize("n", [1, 2])
def test_cases(n): pass
"""
PATCH = """\
Fault: It runs twice.
Part: engine
Test: tests/test_it.py::{test}
Fails with: assert 2 == 1

--- a/src/bothends/__init__.py
+++ b/src/bothends/__init__.py
@@ -1 +1 @@
-RUNS = {before}
+RUNS = 2
"""
FILES = {
    "src/bothends/__init__.py": "RUNS = 1\n",  # the name of the editable install, which must not be imported
    "src/bothends/cli.py": "import bothends\ndef main(): print(bothends.RUNS)\n",
    "pytest.ini": "[pytest]\n",
    "tests/conftest.py": CONFTEST,
    "tests/test_it.py": TESTS,
    "tests/test_broken.py": "import not_there\n",
    "faults/seen.patch": PATCH.format(test="test_once", before=1),
    "faults/unseen.patch": PATCH.format(test="test_blind", before=1),
    "faults/stale.patch": PATCH.format(test="test_once", before=0),
    "faults/untried.patch": PATCH.format(test="test_red", before=1),
}
VERDICTS = {
    # The test, and a piece of its verdict if it ends like this without a fault, and with one.
    "test_blind": (None, "stays green"),
    "test_red": ("is red even without", None),
    "test_red_and_untidy": ("is red even without", None),
    "test_not_raised": ("is red even without", "does not say 'assert 1 == 2'"),
    "test_crash": ("is red even without", "not a failed assertion"),
    "test_hang": ("is red even without", "only hangs"),
    "test_timeout": ("is red even without", "only hangs"),
    "test_set_up": ("error in its set-up", "error in its set-up"),
    "test_tear_down": ("error in its tear-down", "only its tear-down"),
    "test_server": ("scripts/services up", "scripts/services up"),
    "test_left_out": ("was skipped", "was skipped"),
    "test_cases": ("is not one case", "is not one case"),
}


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    root = tmp_path_factory.mktemp("project")
    for name, text in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("GIT_")]:
            patch.delenv(name)
        patch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")  # they take most of a start
        subprocess.run(["git", "init", "--quiet"], cwd=root, check=True)
        yield root


@pytest.fixture(scope="module")
def copy(project: Path) -> Iterator[Copy]:
    with copy_of(project) as made:
        yield made


@pytest.fixture(scope="module")
def endings(copy: Copy) -> dict[str, Ending]:
    return run_tests(copy, [f"tests/test_it.py::{name}" for name in VERDICTS])


def fault_for(test: str) -> Fault:
    return Fault(Path("some.patch"), "It is wrong.", "engine", test, "assert 1 == 2")


def contents(root: Path) -> dict[Path, tuple[bytes, int]]:
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("name", VERDICTS)
def test_each_ending_has_its_verdict(endings: dict[str, Ending], name: str) -> None:
    fault = fault_for(f"tests/test_it.py::{name}")
    for judge, expected in zip((without_fault, with_fault), VERDICTS[name], strict=True):
        verdict = judge(fault, endings[fault.test])
        assert verdict is None if expected is None else expected in str(verdict)


@pytest.mark.parametrize(
    ("test", "said"),
    [
        ("tests/test_it.py::test_gone", "does not exist"),
        ("tests/test_gone.py::test_once", "does not exist"),
        ("tests/test_broken.py::test_once", "cannot be collected"),
    ],
)
def test_a_test_that_cannot_be_found_is_not_taken_for_red(copy: Copy, test: str, said: str) -> None:
    ending = run_tests(copy, [test])[test]
    assert said in str(without_fault(fault_for(test), ending))
    assert said in str(with_fault(fault_for(test), ending))


def test_a_wrong_id_does_not_take_the_others_along(copy: Copy) -> None:
    endings = run_tests(copy, ["tests/test_gone.py::test_once", "tests/test_it.py::test_once"])
    assert [ending.how for ending in endings.values()] == ["unknown", "passed"]


def test_children_import_the_patched_copy_whatever_their_environment(copy: Copy, project: Path) -> None:
    children = """
import os, subprocess, sys
subprocess.run([sys.executable, "-c", "import bothends; print(bothends.RUNS)"], env={}, cwd="/")
subprocess.run(["bothends"], env={"PATH": os.environ["PATH"]}, cwd="/")
"""
    with applied(project / "faults/seen.patch", copy.tree):
        assert copy.python("-c", children).stdout.split() == ["2", "2"]
    assert copy.python("-c", children).stdout.split() == ["1", "1"]


def test_a_test_that_imports_the_checkout_counts_for_nothing(project: Path) -> None:
    with copy_of(project) as copy:
        (copy.tree / "pytest.ini").write_text(f"[pytest]\npythonpath = {copy.origin / 'src'}\n")
        test = "tests/test_it.py::test_red"
        assert "has imported the checkout" in str(with_fault(fault_for(test), run_tests(copy, [test])[test]))


def test_a_fault_that_is_seen_passes_and_nothing_is_left(
    project: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("PYTHONPATH", str(project / "src"))
    before = contents(project)
    assert main(["seen"], project, project / "faults") == 0
    assert capsys.readouterr().out.splitlines() == [
        "without a fault, 1 of 1 tests pass",
        "red     seen  tests/test_it.py::test_once",
        "passed: 1 of 1 planted faults turned their test red",
    ]
    assert (contents(project), list(tmp_path.iterdir())) == (before, [])


def test_any_other_fault_fails_the_run(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["stale", "unseen", "untried"], project, project / "faults") == 1
    said = capsys.readouterr().out
    assert "FAILED  stale    the patch no longer applies" in said
    assert "FAILED  unseen   tests/test_it.py::test_blind stays green" in said
    assert "FAILED  untried  tests/test_it.py::test_red is red even without the fault" in said
    assert said.endswith("failed: 0 of 3 planted faults turned their test red; not so: stale unseen untried\n")


def test_an_unknown_name_is_refused(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["sen"], project, project / "faults")
    assert "there is no fault 'sen'; there are: seen, stale, unseen, untried" in capsys.readouterr().err


def test_a_killed_run_leaves_no_copy(project: Path, tmp_path: Path) -> None:
    program = """
import os, pathlib, signal, sys
from tests.planted.copies import copy_of
with copy_of(pathlib.Path(sys.argv[1])) as copy:
    print(copy.tree, flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
"""
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "-c", program, project], cwd=ROOT, env=environment, capture_output=True, text=True, timeout=HANG_S
    )
    assert (done.returncode, Path(done.stdout.strip()).is_relative_to(tmp_path.resolve())) == (-signal.SIGKILL, True)
    until(lambda: not list(tmp_path.iterdir()))
