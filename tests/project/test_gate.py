"""What `make test` admits, and when its budget fails it."""

import re
from pathlib import Path

import pytest

from bothends.base.config.urls import SCHEMES
from tests.planted.listed import faults
from tests.suite import costs, outcomes
from tests.suite.costs import Cost
from tests.suite.gate import TABLE, TIERS, Gate
from tests.suite.tiers import matches

ROOT = Path(__file__).parents[2]
SMALL = {
    "quick": {"processor_s": 0.1, "elapsed_s": 1},
    "budget": {"processor_s": 10, "elapsed_s": 20},
    "unrecorded_max": 1,
    "kept": {"promises": {"P1": ["a.py::kept"]}},
    "left_out": {},
}
RECORDED = {"a.py::quick": Cost(0.1, 1), "a.py::computes": Cost(9, 1), "a.py::waits": Cost(0, 9), "a.py::kept[1]": Cost(9, 9)}


def test_the_gate_admits_what_is_quick_or_kept_or_new():
    cases = [*RECORDED, "a.py::new", "engine/ownership/test_long.py::new"]
    assert Gate(SMALL, RECORDED, {}).chosen(cases) == ["a.py::quick", "a.py::kept[1]", "a.py::new"]
    assert list(Gate(SMALL, RECORDED, {}).complaints([*RECORDED, "a.py::new"])) == []


def test_a_quick_case_is_left_out_unless_it_is_kept_or_new():
    recorded = dict.fromkeys(["a.py::quick[sqlite]", "a.py::quick[postgresql]", "a.py::kept[postgresql]"], Cost(0, 0))
    gate = Gate(SMALL | {"left_out": {"second_store": ["a.py::*[postgresql]"]}}, recorded, {})
    cases = [*recorded, "a.py::new[postgresql]"]
    assert gate.chosen(cases) == ["a.py::quick[sqlite]", "a.py::kept[postgresql]", "a.py::new[postgresql]"]
    assert list(gate.complaints(cases)) == []


def test_the_gate_complains_of_a_pattern_that_leaves_out_no_test():
    [complaint] = Gate(SMALL | {"left_out": {"tools": ["gone.py"]}}, RECORDED, {}).complaints(RECORDED)
    assert "leaves out 'gone.py', and there is no such test" in complaint


@pytest.mark.parametrize(
    ("more", "gone", "said"),
    [
        ({f"b.py::quick[{n}]": Cost(0.1, 0) for n in range(20)}, "", "processor_s = 11 on record, and the budget is 10"),
        ({"a.py::kept[2]": Cost(0, 11)}, "", "elapsed_s = 21 on record, and the budget is 20"),
        ({"features/requests/test_kills.py::smoke": Cost(2, 2)}, "", "processor_s = 11 on record"),
        (
            {"b.py::new": None, "c.py::new": None},
            "",
            "2 cases have no record, and 1 may lack one (b.py, c.py); run `make costs`",
        ),
        ({}, "a.py::kept[1]", "keeps 'a.py::kept', and no such test runs"),
        ({}, "a.py::waits", "tiers.toml has 'a.py::waits', and there is no such test"),
    ],
    ids=["many quick ones", "waiting", "the smoke tier", "many new ones", "a kept test is gone", "a tier's test is gone"],
)
def test_the_gate_complains_when_its_table_and_the_cases_do_not_fit(more, gone, said):
    gate = Gate(SMALL, RECORDED | {case: cost for case, cost in more.items() if cost}, {"alone": ["a.py::waits"]})
    [complaint] = gate.complaints({*RECORDED, *more} - {gone})
    assert said in complaint


@pytest.mark.parametrize(
    ("allowed", "body", "passed", "said"),
    [
        (2, "pass", 2, None),
        (1, "pass", 2, "THE GATE FAILS: 2 cases have no record"),
        (0, "pass", 0, "ERROR: 1 cases have no record"),
        (2, "raise __import__('unittest').SkipTest", 1, "THE GATE FAILS: 1 of its cases have not run, as test_b.py::test_new"),
    ],
    ids=["passes", "counts the new cases of all lanes", "stops early", "takes no skip"],
)
def test_a_run_of_the_gate_fails_for_too_many_new_cases_or_a_skip(suite, allowed, body, passed, said):
    suite.makepyfile(test_a="def test_new(): pass\ndef test_slow(): assert False", test_b=f"def test_new(): {body}")
    (suite.path / TABLE).parent.mkdir(parents=True)
    limit = "{ processor_s = 1, elapsed_s = 1 }"
    (suite.path / TABLE).write_text(f"quick = {limit}\nbudget = {limit}\nunrecorded_max = {allowed}\n[kept]\n[left_out]")
    (suite.path / TIERS).touch()
    (suite.path / costs.RECORD).write_text(costs.written({"test_a.py::test_slow": Cost(2, 2)}))
    result = suite.runpytest_subprocess("--gate", "--lanes", "--outcomes=outcomes")
    assert (result.ret == 0, len(outcomes.read(suite.path / "outcomes", "passed"))) == (said is None, passed)
    assert len(outcomes.read(suite.path / "outcomes", "red")) == (body != "pass")
    assert (said or "the gate has 2 of 3 cases") in result.stdout.str() + result.stderr.str()


def test_the_record_keeps_any_name(tmp_path):
    table = {"a/test_b.py::TestC::test_d[a b::c # é ]": Cost(0.012, 3.4), "test_e.py::test_f[x.py]": Cost(0, 0.001)}
    (tmp_path / "costs").write_text(costs.written(table), "utf-8")
    assert costs.read(tmp_path / "costs") == table


def test_a_conflict_in_the_record_is_named(tmp_path):
    (tmp_path / "costs").write_text("test_a.py\n<<<<<<< HEAD\n 1 1 test_b\n")
    with pytest.raises(ValueError, match=r"costs:2 is no record: '<<<<<<< HEAD'; take the file from git"):
        costs.read(tmp_path / "costs")


def test_ours_keeps_tests_of_every_promise_and_every_broker():
    kept = Gate.of(ROOT).table["kept"]
    promises = re.findall(r"^## (P\d+|Retention)\b", (ROOT / "docs/explanation/promises.md").read_text(), re.MULTILINE)
    assert [promise for promise, patterns in kept["promises"].items() if patterns] == promises
    adapters = {SCHEMES[scheme].module for scheme, patterns in kept["brokers"].items() if patterns}
    assert adapters == {scheme.module for scheme in SCHEMES.values()}


def test_ours_keeps_tests_of_every_feature():
    kept = Gate.of(ROOT).table["kept"]
    folders = {path.parent.name for path in (ROOT / "src/bothends/features").glob("*/*.py")}
    entries = kept["features"] | {"first_release": kept["releases"]["stored"]}
    assert {feature for feature, patterns in entries.items() if patterns} == folders


def test_ours_keeps_the_test_of_each_planted_fault_that_it_does_not_except():
    gate = Gate.of(ROOT)
    excepted = set(gate.table["faults_not_kept"])
    not_kept = {fault.name for fault in faults() if not any(matches(pattern, fault.test) for pattern in gate.kept)}
    assert not_kept - excepted == set(), f"keep the tests of these faults in {TABLE}"
    assert excepted - {fault.name for fault in faults() if not fault.of_engine} == set(), "these are gone, or of the engine"


def test_ours_leaves_out_whole_tests_only_of_tools():
    """A pattern for the second store would otherwise swallow a later test that has only that store."""
    gate = Gate.of(ROOT)
    patterns = [pattern for reason, patterns in gate.table["left_out"].items() if reason != "tools" for pattern in patterns]
    files = {costs.file_of(pattern) for pattern in patterns}
    cases = {case for case in gate.recorded if costs.file_of(case) in files}
    named = {case for case in cases if any(matches(pattern, case) for pattern in patterns)}
    with_other_cases = {case.partition("[")[0] for case in cases - named}
    assert {case.partition("[")[0] for case in named} - with_other_cases == set()
