import json
from pathlib import Path

import pytest

from tests.histories.excuses import Excuse
from tests.histories.faults import KINDS
from tests.histories.mistakes import MISTAKES
from tests.histories.running import output_of


@pytest.fixture(scope="module")
def found():
    return json.loads(output_of("tests.histories.mistakes"))


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES, ids=lambda mistake: mistake.__name__)
def test_the_oracle_notices_each_planted_mistake(mistake, found):
    assert found[mistake.__name__] == MISTAKES[mistake]


def test_each_kind_of_fault_has_a_mistake():
    assert set(MISTAKES.values()) == {None, *KINDS}


def test_each_excuse_is_in_the_manual_or_in_the_output_of_a_command():
    root = Path(__file__).parents[2]
    pages = [path for path in root.glob("docs/**/*.md") if path.parent.name != "adr"]
    said = " ".join(word for path in (*pages, *root.glob("src/bothends/cli/*.py")) for word in path.read_text().split())
    assert [excuse.name for excuse in Excuse if excuse.value not in said] == []
