"""The list of kinds is complete, and the files that are generated from it are current."""

import ast
from pathlib import Path

import bothends
from bothends.admin.problem_kinds import KINDS
from tests.docs import health

NAMED_AT_RUN_TIME = {"copies", "redelivered", "relay_stopped", "worker_stopped", "saga_overdue", "saga_stuck"}
"""Kinds that reach ``HealthProblem`` in a variable."""


def test_the_list_has_exactly_the_kinds_that_the_code_reports():
    texts = (path.read_text("utf-8") for path in Path(bothends.__file__).parent.rglob("*.py"))
    calls = [
        node for text in texts if "HealthProblem" in text for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)
    ]
    arguments = [call.args[0] for call in calls if call.args and ast.unparse(call.func) == "HealthProblem"]
    arguments += [keyword.value for call in calls for keyword in call.keywords if keyword.arg == "kind"]
    reported = {argument.value for argument in arguments if isinstance(argument, ast.Constant)}
    assert reported | NAMED_AT_RUN_TIME == {kind.name for kind in KINDS}


def test_each_finding_raises_an_alert_of_its_own_or_a_more_specific_one():
    covered = {kind.part_of for kind in KINDS if kind.alert != "never"}
    assert [kind.name for kind in KINDS if kind.level == "finding" and kind.alert == "never" and kind.name not in covered] == []


def test_the_manual_says_what_to_do_about_each_kind():
    assert [kind.name for kind in KINDS if not kind.fix] == []


def test_the_manual_and_the_prometheus_rules_are_current():
    hint = "run `python -m tests.docs.health`"
    assert health.PAGE.read_text("utf-8") == health.page(), hint
    assert health.RULES.read_text("utf-8") == health.rules(), hint
