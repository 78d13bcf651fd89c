"""The faults of this repository are well formed, and fit today's source. ``make planted`` shows that their tests turn red."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.planted.listed import FOLDER, ROOT, Fault, Malformed, faults, read
from tests.planted.patching import misfit
from tests.planted.verdicts import of_misfit

each_patch = pytest.mark.parametrize("patch", sorted(FOLDER.glob("*.patch")), ids=lambda patch: patch.stem)
RIGHT = """\
Fault: It adds twice.
Part: engine
Test: tests/test_sum.py::test_sum[a b]
Fails with: assert 2 == 1

diff --git a/src/sum.py b/src/sum.py
"""


@pytest.mark.slow
@each_patch
def test_the_patch_applies_to_todays_source(patch: Path) -> None:
    reason = misfit(patch, ROOT)
    assert reason is None, of_misfit(reason)


@pytest.mark.slow
@each_patch
def test_the_patch_changes_only_the_product_and_names_a_test_that_is_there(patch: Path) -> None:
    changed = re.findall(r"^(?:--- a|\+\+\+ b)/(.*)", patch.read_text(), re.MULTILINE)
    assert {Path(name).parts[0] for name in changed} == {"src"}
    file, *_, name = read(patch).test.partition("[")[0].split("::")
    source = (ROOT / file).read_text()
    assert f"def {name}(" in source or "class Test" in source  # a class may inherit it


def test_the_engine_and_each_other_part_keep_their_faults() -> None:
    assert sum(fault.of_engine for fault in faults()) >= 6
    assert {fault.part for fault in faults()} >= {"django", "queues", "resending", "explorer"}


def test_the_list_needs_only_the_standard_library() -> None:
    subprocess.run([sys.executable, "-S", "-c", "from tests.planted.listed import faults; faults()"], cwd=ROOT, check=True)


def test_a_header_is_read(tmp_path: Path) -> None:
    (patch := tmp_path / "twice.patch").write_text(RIGHT)
    [fault] = faults(tmp_path)
    assert fault == Fault(patch, "It adds twice.", "engine", "tests/test_sum.py::test_sum[a b]", "assert 2 == 1")
    assert (fault.name, fault.of_engine) == ("twice", True)


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        (RIGHT, "", ":1: write `Fault: `"),
        ("twice.", "twice", ":1: write `Fault: `"),
        ("engine", "Engine", ":2: write `Part: `"),
        ("::test_sum[a b]", "", ":3: write `Test: `"),
        ("assert 2 == 1", "", ":4: write `Fails with: `"),
        ("1\n\n", "1\nTest: tests/test_sum.py::test_other\n\n", ":5: after the header"),
        ("diff --git a/src/sum.py b/src/sum.py\n", "", ":5: after the header"),
    ],
    ids=["empty", "sentence", "part", "a whole file", "no reason", "two tests", "no diff"],
)
def test_a_wrong_header_is_refused_with_its_line(tmp_path: Path, old: str, new: str, said: str) -> None:
    (tmp_path / "twice.patch").write_text(RIGHT.replace(old, new))
    with pytest.raises(Malformed, match=f"twice.patch{said}"):
        faults(tmp_path)


def test_a_file_of_another_name_is_not_passed_over(tmp_path: Path) -> None:
    (tmp_path / "twice.diff").write_text(RIGHT)
    with pytest.raises(Malformed, match=r"name it NAME\.patch"):
        faults(tmp_path)
