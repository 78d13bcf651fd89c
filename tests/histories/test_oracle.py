import json

import pytest

from tests.histories.faults import KINDS
from tests.histories.mistakes import MISTAKES
from tests.histories.running import output_of


@pytest.fixture(scope="module")
def found():
    return json.loads(output_of("tests.histories.mistakes"))


@pytest.mark.parametrize("mistake", MISTAKES, ids=lambda mistake: mistake.__name__)
def test_it_notices(mistake, found):
    assert found[mistake.__name__] == MISTAKES[mistake]


def test_each_kind_of_fault_has_a_mistake():
    assert set(MISTAKES.values()) == {None, *KINDS}
