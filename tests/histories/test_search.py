"""What the search tries, and how it reports it."""

from collections import Counter

import pytest

from tests.histories import search
from tests.histories.history import Outcome
from tests.histories.report import Report
from tests.histories.running import output_of
from tests.histories.shrinking import is_within, shrink
from tests.histories.steps import STEPS


def replay(ground, steps):
    """A product that doubles an effect after ``a``, ``b`` and ``c`` in this order, and crashes at an ``x`` without a ``y``."""
    kind = "crash" if steps.count("x") > steps.count("y") else "doubled" if is_within("abc", steps) else None
    return Outcome(ground, tuple(steps), Counter(), kind)


def test_a_history_shrinks_to_the_steps_that_its_fault_needs():
    assert shrink(replay("log", "cqaxqbaycq"), replay).steps == tuple("abc")


def test_faults_are_grouped_by_their_shortest_history():
    report = Report()
    report.add(replay("log", steps) for steps in ("aqbc", "qqabqc", "qx", "cba"))
    assert [(outcome.steps, size) for outcome, size in report.groups(replay)] == [(("x",), 1), (tuple("abc"), 2)]


def test_a_search_has_not_run_without_effects_or_if_most_commands_are_refused():
    def has_run(**counts):
        report = Report()
        report.add([Outcome("log", (), Counter(counts))])
        return report.has_run()

    assert has_run(effects=9, commands=10, refusals=1)
    assert not has_run(commands=10)
    assert not has_run(effects=9, commands=10, refusals=6)


def test_twenty_steps_make_the_triples():
    assert sum(step.in_triples for step in STEPS.values()) == 20


def test_a_seed_decides_the_longer_histories():
    def drawn(seed):
        return list(search.drawn(["log", "queues"], seed, 5))

    assert drawn(1) == drawn(1) != drawn(2)


@pytest.mark.slow
def test_forks_try_each_history_that_is_possible_once():
    """Of ``pause`` and ``resume``, only these are: pause; pause, resume; pause, resume, pause."""
    printed = output_of("tests.histories", "triples", "--ground", "log", "--jobs", 1, "--among", "pause", "resume")
    assert printed.startswith("3 histories, 0 with a fault")
