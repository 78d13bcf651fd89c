"""Each remedy is one short act, in the words of the code's framework, for the call at hand."""

import itertools
import re

import pytest

from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.remedies import choose_remedy
from bothends.explorer.findings.traits import RemedySelectionCriteria
from tests.explorer.reference import SECTIONS

KINDS = (
    RemedySelectionCriteria.ANY,
    RemedySelectionCriteria.BATCH,
    RemedySelectionCriteria.ONCE,
    RemedySelectionCriteria.OWN,
    RemedySelectionCriteria.OWN | RemedySelectionCriteria.PLAIN,
)
ORMS = (RemedySelectionCriteria.ANY, RemedySelectionCriteria.DJANGO, RemedySelectionCriteria.SQLALCHEMY)
CALLS = (RemedySelectionCriteria.ANY, RemedySelectionCriteria.HTTP, RemedySelectionCriteria.MAIL, RemedySelectionCriteria.QUEUE)
ALL = [
    RemedySelectionCriteria(sum(one.value for one in some))
    for some in itertools.product(
        KINDS,
        ORMS,
        CALLS,
        (RemedySelectionCriteria.ANY, RemedySelectionCriteria.SQLITE),
        (RemedySelectionCriteria.ANY, RemedySelectionCriteria.DOUBLED_ROW),
    )
]
SQL = r"select 1|insert into|on conflict|for update|update \w+ set|where \w+ ="


def remedies(wanted=RemedySelectionCriteria.ANY, unwanted=RemedySelectionCriteria.ANY):
    return {
        choose_remedy(cause, traits) for traits in ALL if wanted in traits and not unwanted & traits for cause in FindingCause
    }


def test_a_remedy_is_one_short_sentence_without_alternatives():
    assert [text for text in remedies() if len(text) > 200 or re.search(r"[,;] or |\. [A-Z(]|<call>", text)] == []


@pytest.mark.parametrize(
    ("wanted", "unwanted", "foreign"),
    [
        (RemedySelectionCriteria.DJANGO, RemedySelectionCriteria.ANY, rf"{SQL}|session\."),
        (RemedySelectionCriteria.SQLALCHEMY, RemedySelectionCriteria.ANY, SQL),
        (RemedySelectionCriteria.ANY, RemedySelectionCriteria.DJANGO, r"objects\.|transaction\.\w|Django"),
        (RemedySelectionCriteria.ANY, RemedySelectionCriteria.HTTP, "headers|Idempotency-Key|--answer"),
        (RemedySelectionCriteria.OWN, RemedySelectionCriteria.ANY, r"ctx\."),
        (RemedySelectionCriteria.PLAIN, RemedySelectionCriteria.ANY, r"service\."),
        (RemedySelectionCriteria.OWN | RemedySelectionCriteria.SQLITE, RemedySelectionCriteria.ANY, "one row that both need"),
        (RemedySelectionCriteria.BATCH, RemedySelectionCriteria.ANY, r"ctx\.(message\b|once|begin)"),
    ],
    ids=["django", "sqlalchemy", "no django", "no http", "no ctx", "no service", "sqlite", "batch"],
)
def test_a_remedy_has_no_words_of_another_framework(wanted, unwanted, foreign):
    assert [text for text in remedies(wanted, unwanted) if re.search(foreign, text)] == []


def test_each_cause_has_its_section():
    assert sorted(SECTIONS) == sorted(cause.name.lower() for cause in FindingCause)
