"""tests/runs: which areas a change selects, and which results stand."""

import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.planted.listed import faults
from tests.runs import areas, changes, steps
from tests.runs.areas import Selection, area_of, areas_of, cost_of, homeless, split_by_release, too_large
from tests.runs.changes import git, rows_of, selected_by
from tests.runs.ledger import Ledger
from tests.runs.renewal import renewed
from tests.runs.steps import Step
from tests.suite import costs
from tests.suite.costs import Cost

ROOT = Path(__file__).parents[2]
TABLE = {
    "groups": {"core": ["a", "b"]},
    "rows": {"src/engine": ["core"], "src/engine/leaf": ["c"], "docs": ["a"], "tests/b/helper.py": ["a"]},
}
FILES = {
    ".gitignore": "build\nran",
    "src/engine/x.py": "",
    "docs/guide.md": "",
    "tests/b/conftest.py": "",
    "tests/b/helper.py": "",
}
AREAS = areas_of({name: [name] for name in "abc"})
# A step notes its name and seed, and does what its file in the folder of its tests says.
STEP = """
import os, pathlib, sys
name, seed = sys.argv[1], next(one for one in sys.argv if one.startswith("--seed"))
print(name, seed, file=open("ran", "a"), flush=True)
def say(line):
    print(line, file=open(next(one for one in sys.argv if one.startswith("--outcomes")).partition("=")[2], "a"), flush=True)
say("passed one")
for deed in pathlib.Path().glob(f"tests/{name}/deed"):
    exec(deed.read_text())
say("passed two")
"""
STEPS = [
    Step(name, "area", (sys.executable, "-Sc", STEP, name), lambda path, name=name: name in selected_by([path], TABLE, AREAS))
    for name in AREAS
]


@pytest.fixture
def root(tmp_path):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    return tmp_path


def resumed(root, seed=None):
    ledger = Ledger(root, seed)
    with ledger.open():
        if passed := ledger.resume("all", STEPS):
            ledger.close()
    return passed


def killed(root):
    program = f"import pathlib, tests.project.test_runs as t; t.resumed(pathlib.Path({str(root)!r}))"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, start_new_session=True).returncode == -signal.SIGKILL


def ran(root):
    """Returns the names and the seeds of the steps since the last call."""
    lines = [line.split() for line in (root / "ran").read_text().splitlines()]
    (root / "ran").write_text("")
    return "".join(name for name, _ in lines), {seed for _, seed in lines}


@pytest.mark.parametrize(
    ("path", "selected"),
    [
        ("src/engine/x.py", "ab"),
        ("src/engine/leaf/x.py", "abc"),
        ("src/engineer.py", ""),
        ("tests/a/test_a.py", "a"),
        ("tests/a/data/input.json", "a"),
        ("tests/b/conftest.py", "b"),
        ("tests/b/helper.py", "ab"),
    ],
)
def test_a_file_selects_the_areas_of_its_rows_and_of_its_folder(path, selected):
    assert selected_by([path], TABLE, AREAS) == {*selected}


def test_a_helper_selects_each_area_of_its_folder_and_a_file_of_tests_only_its_own():
    split = areas_of({"most": ["a"], "slow": ["a/test_slow.py"]})
    selected = [selected_by([f"tests/a/{name}.py"], TABLE, split) for name in ("helper", "test_slow", "test_quick")]
    assert selected == [{"most", "slow"}, {"slow"}, {"most"}]


def test_every_source_folder_and_every_other_file_has_a_row():
    files, rows = git(ROOT, "ls-files", "--cached"), changes.TABLE["rows"]
    folders = {found[0] for path in files if (found := re.match(r"src/bothends/((features|brokers)/)?\w+(?=/)", path))}
    assert len(folders) > 30
    assert folders - rows.keys() - {"src/bothends/features"} == set()
    assert [path for path in files if path.startswith("src/") and rows_of(path) == ["src"]] == []
    assert [path for path in files if not (rows_of(path) or selected_by([path]))] == []


def test_each_row_names_a_path_and_areas_that_exist():
    rows = changes.TABLE["rows"]
    assert [place for place in rows if not (ROOT / place).exists()] == []
    assert selected_by(rows) - areas.AREAS.keys() == set()


def test_the_patch_of_each_planted_fault_selects_its_test():
    missed = {
        fault.name: area
        for fault in faults()
        if (area := area_of(costs.case_of(fault.test)))
        not in selected_by(re.findall(r"(?m)^\+\+\+ b/(.*)", fault.patch.read_text()))
    }
    assert missed == {}


def test_a_change_selects_a_small_share_of_the_recorded_costs():
    recorded = costs.read(ROOT / costs.RECORD)
    seconds = {name: cost_of(name, recorded).processor_s for name in areas.AREAS}
    assert sum(seconds.values()) == pytest.approx(costs.total(recorded.values()).processor_s), "each case has one area"
    for place, share in {"admin/health.py": 0.2, "brokers/sqs": 0.2, "celery": 0.2, "web": 0.2, "engine/worker": 0.5}.items():
        selected = selected_by(git(ROOT, "ls-files", f"src/bothends/{place}"))
        assert 0 < sum(map(seconds.get, selected)) <= share * sum(seconds.values()), place


def test_no_change_of_the_product_selects_the_slowest_areas():
    rare = {"bench", "mutants", "marketplace", "demo-brokers", "check-blind"}
    rare |= {name for name, area in areas.AREAS.items() if area.only_release}
    assert selected_by(git(ROOT, "ls-files", "src")) == areas.AREAS.keys() - rare


def test_the_cases_of_each_earlier_release_have_their_own_area():
    split = split_by_release(AREAS, ["a", "b"], ["0a1", "0b2"])
    cases = [
        "a/test_a.py::x[0a1]",
        "b/test_b.py::x[sqlite-0b2]",
        "a/test_a.py::x[0c3]",
        "a/test_a.py::y",
        "c/test_c.py::x[0a1]",
    ]
    assert [area_of(case, split) for case in cases] == ["release-0a1", "release-0b2", "a", "a", "c"]
    assert split["a"].arguments() == ["tests/a", "-k", "not 0a1 and not 0b2"]
    assert split["release-0a1"].arguments() == ["tests/a", "tests/b", "-k", "0a1"]


def test_only_what_has_changed_runs_again(root, capsys):
    assert (resumed(root), ran(root)[0]) == (True, "abc")
    assert (resumed(root), ran(root)[0]) == (True, "")
    (root / "tests/b/helper.py").write_text("# changed")
    assert (resumed(root), ran(root)[0]) == (True, "ab")
    assert capsys.readouterr().out.splitlines()[-1].startswith("all: passed, 6 cases (SEED=")
    (root / "docs/guide.md").unlink()
    assert (resumed(root), ran(root)[0]) == (True, "a")
    assert (resumed(root, seed=2**20), ran(root)) == (True, ("abc", {f"--seed={2**20}"}))


def test_a_result_for_a_release_depends_on_every_file_but_the_record_of_costs():
    files = ["tests/demo/test_runs.py", "docs/benchmarks.md", "scripts/services", "tests/suite/costs.txt"]
    assert {tuple(map(step.depends_on, files)) for step in steps.areas()} == {(True, True, True, False)}


def test_a_killed_run_goes_on_with_its_seed(root):
    (root / "tests/b/deed").write_text("os.path.exists('build/killed') or (open('build/killed', 'w'), os.killpg(0, 9))")
    killed(root)
    names, seeds = ran(root)
    assert (names, resumed(root), ran(root)) == ("ab", True, ("bc", seeds))


@pytest.mark.parametrize(
    "deed",
    [
        "say('red two'); sys.exit(1)",
        "say('red two'); sys.exit(0)",
        "say('red two'); os.kill(os.getpid(), 9)",
        "say('began two'); os._exit(0)",
        "say('began two'); os._exit(70)",
        "say('red two'); os.utime('tests/b/conftest.py', (0, 0)); sys.exit(1)",
    ],
    ids=["failed", "skipped", "killed", "ended early", "crashed", "while a file was saved"],
)
def test_a_red_area_is_not_tried_again_until_something_changes(root, deed, capsys):
    (root / "tests/b/deed").write_text(deed)
    assert (resumed(root), ran(root)[0]) == (False, "abc")
    assert (resumed(root), ran(root)[0]) == (False, "")
    assert capsys.readouterr().out.splitlines()[-1].startswith("all: FAILED: b (SEED=")
    (root / "tests/b/deed").unlink()
    assert (resumed(root), ran(root)[0]) == (True, "b")
    assert "unless a change has fixed it: two (1 red, see build/runs/b.red.log)" in capsys.readouterr().out
    assert resumed(root)
    assert "red" not in capsys.readouterr().out


def test_a_pass_does_not_replace_a_failure_of_the_same_tree(root):
    (root / "tests/b/deed").write_text("os.path.exists('build/red') or (open('build/red', 'w'), say('red two'), sys.exit(1))")
    assert not resumed(root)
    assert Ledger(root).run(STEPS[1]).passed
    assert not resumed(root)


def test_a_step_that_ends_without_a_red_test_has_no_result(root):
    (root / "tests/b/deed").write_text("sys.exit('the server does not install')")
    assert (resumed(root), resumed(root), ran(root)[0]) == (False, False, "abcb")


@pytest.mark.parametrize(
    ("deed", "failed"),
    [("open('docs/guide.md', 'w').write('new')", "a"), ("os.utime('tests/b/conftest.py', (0, 0))", "b")],
    ids=["of an earlier area", "and changes back"],
)
def test_a_file_that_changes_during_the_run_leaves_its_areas_unpassed(root, deed, failed, capsys):
    (root / "tests/b/deed").write_text(deed)
    assert not resumed(root)
    assert capsys.readouterr().out.splitlines()[-1].startswith(f"all: FAILED: {failed} (SEED=")


def test_a_red_test_stands_although_the_whole_run_is_killed(root):
    (root / "tests/b/deed").write_text("say('red two'); os.killpg(0, 9)")
    killed(root)
    assert (resumed(root), ran(root)[0]) == (False, "abc")


@pytest.mark.parametrize("name", ["seed", "a.json"])
def test_a_damaged_file_is_named(root, name):
    (root / "build/runs").mkdir(parents=True)
    (root / "build/runs" / name).write_text("")
    with pytest.raises(SystemExit, match=f"{name} is damaged"):
        resumed(root)


def test_what_was_not_tested_is_said_and_the_next_run_tries_it(root, capsys):
    (root / "tests/b/deed").write_text("say('untested kafka')")
    assert resumed(root, seed=2**20)
    assert capsys.readouterr().out.endswith(f"all: passed in part, 6 cases (SEED={2**20}); NOT TESTED: kafka\n")
    assert (resumed(root, seed=2**20), ran(root)[0]) == (True, "abcb")


def test_a_second_run_in_the_checkout_is_refused(root):
    with Ledger(root).open(), pytest.raises(SystemExit, match="another run"):
        resumed(root)


def test_a_file_of_tests_has_exactly_one_area():
    areas = areas_of({"most": ["a"], "rest": ["a/test_slow.py", "b"], "again": ["b"]})
    assert areas["most"] == Selection(["tests/a"], ["tests/a/test_slow.py"])
    files = ["tests/a/test_quick.py", "tests/a/test_slow.py", "tests/ab/test_new.py", "tests/ab/helper.py", "tests/b/test_b.py"]
    said = [one.partition(";")[0] for one in homeless(files, areas)]
    assert said == ["tests/ab/test_new.py is in no area", "tests/b/test_b.py is in rest and again"]


def test_an_area_has_a_budget():
    recorded = {"a/test_a.py::x": Cost(1, 1), "b/test_b.py::x": Cost(1200, 1)}
    assert [one.partition(" on record")[0] for one in too_large(recorded, AREAS)] == ["the area b has processor_s = 1200"]


def test_a_renewal_drops_what_is_gone_and_takes_what_is_new_or_clearly_other():
    recorded = {
        "gone": Cost(1, 1),
        "noisy": Cost(0.01, 0.1),
        "similar": Cost(2, 9),
        "slower": Cost(0.1, 1),
        "unseen": Cost(1, 1),
    }
    seen = {"gone": Cost(9, 9), "noisy": Cost(0.04, 1), "similar": Cost(3, 5), "slower": Cost(0.3, 1), "new": Cost(0, 0)}
    cases = ["noisy", "similar", "slower", "unseen", "new", "red"]
    kept = {case: recorded[case] for case in ("noisy", "similar", "unseen")}
    assert renewed(cases, recorded, seen) == kept | {"slower": seen["slower"], "new": seen["new"]}


def test_a_renewal_sees_that_many_cases_have_grown_a_little():
    recorded, seen = ({str(number): Cost(seconds, 1) for number in range(100)} for seconds in (1, 1.5))
    assert renewed(recorded, recorded, seen) == seen
