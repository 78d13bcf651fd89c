"""No work is done on more of an error's text than a limit, and no cut shows half of a secret."""

import io
import json
import logging
import re

import pytest

from bothends import Permanent, Retry, RetryAfter, Unavailable
from bothends.core import error_texts
from bothends.core.consuming import decide_failure
from bothends.core.error_texts import TRACEBACK_MAX, describe_error, quote_error, traceback_of
from bothends.core.redaction import SEARCHED_MAX, Redactor
from bothends.errors import Undecodable
from bothends.telemetry import logs

HUGE = "x\0\ud800👅" * 100_000
SECRET = "§ \n" * 40 + "§"
"""No other text has its character."""


def caused(error, cause):
    error.__cause__ = cause
    return error


def noted(error, *notes):
    error.__notes__ = list(notes)
    return error


PLACES = {
    "text": ValueError,
    "cause": lambda text: caused(KeyError(), ValueError(text)),
    "outage": lambda text: caused(Unavailable("smtp"), OSError(text)),
    "member": lambda text: ExceptionGroup("two", [KeyError(), ValueError(text)]),
    "note": lambda text: noted(KeyError(), text),
    "quoted": lambda text: Undecodable(f"the upcaster raised {quote_error(ValueError(text))}"),
}


def everything_told(error, hide):
    """Returns what is stored and what is logged."""
    stream = io.StringIO()
    logging.getLogger().handlers.clear()  # pytest would capture lone surrogates, which its worker processes cannot report
    logs.setup("text", "info", stream)
    with logs.LogFieldsContext(dict, hide):
        logs.get().error("failed", error=error, text=str(error))
        logging.getLogger("shop").error("%s", error, exc_info=error)
    return decide_failure(Retry(), error, attempts=0, hide=hide).history + stream.getvalue()


@pytest.mark.usefixtures("process_logging")
@pytest.mark.parametrize("place", PLACES)
def test_a_huge_text_is_cut_before_it_is_searched_or_escaped(place, monkeypatch):
    lengths = []

    def measured(*arguments):
        lengths.append(len(arguments[-1]))
        return arguments[-1]

    monkeypatch.setattr(error_texts, "plain", measured)
    everything_told(PLACES[place](HUGE), Redactor([measured]).quoting(b"{}", []))
    everything_told(PLACES[place](HUGE), str)
    assert 0 < max(lengths) < 2 * SEARCHED_MAX


@pytest.mark.usefixtures("process_logging")
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("rule", ["card", re.compile(re.escape(SECRET))], ids=["field", "pattern"])
def test_no_cut_shows_a_part_of_a_secret(place, rule):
    hide = Redactor([rule]).quoting(json.dumps({"card": SECRET}).encode(), [])
    for length in (1_000, 5_000, 15_000, 3 * SEARCHED_MAX):
        told = everything_told(PLACES[place](f"{SECRET}," * (length // len(SECRET))), hide)
        assert "[redacted" in told
        assert "§" not in told
        assert "\\u00a7" not in told


def test_a_text_that_is_too_long_to_search_is_hidden_and_its_traceback_stays():
    hide = Redactor(["card"]).quoting(b"{}", [])
    with pytest.raises(ValueError) as raised:
        raise ValueError("x" * (SEARCHED_MAX + 1))
    assert describe_error(raised.value, hide) == "ValueError: [redacted: more than 20,000 characters]"
    assert "in test_a_text_that_is_too_long" in traceback_of(raised.value, hide)
    assert describe_error(ValueError("x" * SEARCHED_MAX), hide).endswith("xxx")


def test_the_line_of_an_outage_names_its_cause_and_keeps_its_fingerprint():
    errors = [Unavailable("smtp"), caused(Unavailable("smtp"), OSError("535 wrong\npassword"))]
    bare, chained = (decide_failure(Retry(), error, attempts=0) for error in errors)
    assert (bare.error, chained.error) == ("Unavailable: smtp", "Unavailable: smtp (caused by OSError: 535 wrong password)")
    assert bare.fingerprint == chained.fingerprint
    assert len(describe_error(caused(Unavailable("smtp"), OSError(HUGE)))) == error_texts.ERROR_MAX
    assert describe_error(caused(ValueError("no"), OSError("535"))) == "ValueError: no"


def test_a_traceback_has_causes_members_and_notes():
    group = ExceptionGroup("two", [caused(KeyError("a"), OSError("b")), noted(ValueError("c"), "a note")])
    assert [line for line in traceback_of(group).splitlines() if line] == [
        "ExceptionGroup: two (2 sub-exceptions)",
        "  | ---------------- 1 ----------------",
        "  | OSError: b",
        "  | The above exception was the direct cause of the following exception:",
        "  | KeyError: 'a'",
        "  | ---------------- 2 ----------------",
        "  | ValueError: c",
        "  | a note",
    ]


def test_only_so_many_errors_and_notes_are_read():
    read = []

    class Counted(Exception):
        def __str__(self):
            read.append(self)
            return "x"

    chain, nested, circle = Counted(), Counted(), Counted()
    for _ in range(5_000):
        chain = caused(Counted(), chain)
    for _ in range(30):
        nested = ExceptionGroup("", [nested] * 8)
    wide, notes = ExceptionGroup("", [Counted() for _ in range(5_000)]), noted(KeyError(), *[Counted()] * 5_000)
    for error in (chain, nested, caused(circle, circle), wide, notes):
        assert len(decide_failure(Retry(), error, attempts=0).history) < 2 * TRACEBACK_MAX
    assert len(read) < 100


@pytest.mark.parametrize(("kind", "fate"), [(Permanent, "dead"), (RetryAfter, "retry")])
def test_a_subclass_that_skips_our_constructor_is_judged(kind, fate):
    class Own(kind):
        def __init__(self):
            pass

    assert decide_failure(Retry(), Own(), attempts=0).fate == fate
