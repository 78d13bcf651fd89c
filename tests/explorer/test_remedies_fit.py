"""Each remedy uses only what its kind of code has."""

import re

import pytest

from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.remedies import FOR_BATCHES, FOR_FUNCTIONS, FOR_LOOPS
from tests.explorer.reference import SECTIONS


@pytest.mark.parametrize(
    ("remedies", "foreign"),
    [(FOR_LOOPS, r"ctx\."), (FOR_FUNCTIONS, r"ctx\.|service\."), (FOR_BATCHES, r"ctx\.(message\b|once|begin)")],
    ids=["loop", "function", "batch"],
)
def test_a_remedy_has_no_words_of_another_kind_of_code(remedies, foreign):
    assert [cause for cause in FindingCause if re.search(foreign, remedies.get(cause, cause.remedy))] == []


def test_each_cause_has_its_section():
    assert sorted(SECTIONS) == sorted(cause.name.lower() for cause in FindingCause)
