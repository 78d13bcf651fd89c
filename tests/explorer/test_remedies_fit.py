"""Each remedy is one short act, in the words of the code's framework, for the call at hand."""

import itertools
import re

import pytest

from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.remedies import choose_remedy
from bothends.explorer.findings.traits import RemedyTrait
from tests.explorer.reference import SECTIONS

KINDS = (RemedyTrait.ANY, RemedyTrait.BATCH, RemedyTrait.ONCE, RemedyTrait.OWN, RemedyTrait.OWN | RemedyTrait.PLAIN)
ORMS = (RemedyTrait.ANY, RemedyTrait.DJANGO, RemedyTrait.SQLALCHEMY)
CALLS = (RemedyTrait.ANY, RemedyTrait.HTTP, RemedyTrait.MAIL, RemedyTrait.QUEUE)
ALL = [
    RemedyTrait(sum(one.value for one in some))
    for some in itertools.product(
        KINDS, ORMS, CALLS, (RemedyTrait.ANY, RemedyTrait.SQLITE), (RemedyTrait.ANY, RemedyTrait.DOUBLED_ROW)
    )
]
SQL = r"select 1|insert into|on conflict|for update|update \w+ set|where \w+ ="


def remedies(wanted=RemedyTrait.ANY, unwanted=RemedyTrait.ANY):
    return {
        choose_remedy(cause, traits) for traits in ALL if wanted in traits and not unwanted & traits for cause in FindingCause
    }


def test_a_remedy_is_one_short_sentence_without_alternatives():
    assert [text for text in remedies() if len(text) > 200 or re.search(r"[,;] or |\. [A-Z(]|<call>", text)] == []


@pytest.mark.parametrize(
    ("wanted", "unwanted", "foreign"),
    [
        (RemedyTrait.DJANGO, RemedyTrait.ANY, rf"{SQL}|session\."),
        (RemedyTrait.SQLALCHEMY, RemedyTrait.ANY, SQL),
        (RemedyTrait.ANY, RemedyTrait.DJANGO, r"objects\.|transaction\.\w|Django"),
        (RemedyTrait.ANY, RemedyTrait.HTTP, "headers|Idempotency-Key|--answer"),
        (RemedyTrait.OWN, RemedyTrait.ANY, r"ctx\."),
        (RemedyTrait.PLAIN, RemedyTrait.ANY, r"service\."),
        (RemedyTrait.OWN | RemedyTrait.SQLITE, RemedyTrait.ANY, "one row that both need"),
        (RemedyTrait.BATCH, RemedyTrait.ANY, r"ctx\.(message\b|once|begin)"),
    ],
    ids=["django", "sqlalchemy", "no django", "no http", "no ctx", "no service", "sqlite", "batch"],
)
def test_a_remedy_has_no_words_of_another_framework(wanted, unwanted, foreign):
    assert [text for text in remedies(wanted, unwanted) if re.search(foreign, text)] == []


def test_each_cause_has_its_section():
    assert sorted(SECTIONS) == sorted(cause.name.lower() for cause in FindingCause)
