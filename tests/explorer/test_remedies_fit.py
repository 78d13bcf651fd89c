"""Each remedy is one short act, in the words of the code's framework, for the call at hand."""

import itertools
import re

import pytest

from bothends.explorer.findings.causes import Cause
from bothends.explorer.findings.remedies import choose_remedy
from bothends.explorer.findings.traits import Trait
from tests.explorer.reference import SECTIONS

KINDS = (Trait.ANY, Trait.BATCH, Trait.ONCE, Trait.OWN, Trait.OWN | Trait.PLAIN)
ORMS = (Trait.ANY, Trait.DJANGO, Trait.SQLALCHEMY)
CALLS = (Trait.ANY, Trait.HTTP, Trait.MAIL, Trait.QUEUE)
ALL = [
    Trait(sum(one.value for one in some))
    for some in itertools.product(KINDS, ORMS, CALLS, (Trait.ANY, Trait.SQLITE), (Trait.ANY, Trait.DOUBLED_ROW))
]
SQL = r"select 1|insert into|on conflict|for update|update \w+ set|where \w+ ="


def remedies(wanted=Trait.ANY, unwanted=Trait.ANY):
    return {choose_remedy(cause, traits) for traits in ALL if wanted in traits and not unwanted & traits for cause in Cause}


def test_a_remedy_is_one_short_sentence_without_alternatives():
    assert [text for text in remedies() if len(text) > 200 or re.search(r"[,;] or |\. [A-Z(]|<call>", text)] == []


@pytest.mark.parametrize(
    ("wanted", "unwanted", "foreign"),
    [
        (Trait.DJANGO, Trait.ANY, rf"{SQL}|session\."),
        (Trait.SQLALCHEMY, Trait.ANY, SQL),
        (Trait.ANY, Trait.DJANGO, r"objects\.|transaction\.\w|Django"),
        (Trait.ANY, Trait.HTTP, "headers|Idempotency-Key|--answer"),
        (Trait.OWN, Trait.ANY, r"ctx\."),
        (Trait.PLAIN, Trait.ANY, r"service\."),
        (Trait.OWN | Trait.SQLITE, Trait.ANY, "one row that both need"),
        (Trait.BATCH, Trait.ANY, r"ctx\.(message\b|once|begin)"),
    ],
    ids=["django", "sqlalchemy", "no django", "no http", "no ctx", "no service", "sqlite", "batch"],
)
def test_a_remedy_has_no_words_of_another_framework(wanted, unwanted, foreign):
    assert [text for text in remedies(wanted, unwanted) if re.search(foreign, text)] == []


def test_each_cause_has_its_section():
    assert sorted(SECTIONS) == sorted(cause.name.lower() for cause in Cause)
