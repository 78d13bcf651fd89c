"""Which errors say that another system is unavailable, and what a message's history remembers of them."""

import json
import pickle

import pytest

from bothends.core.consuming import HandlerTimeout, decide_failure
from bothends.core.retry import Retry
from bothends.errors import NotSent, Permanent, RetryAfter, Transient, Unavailable
from bothends.features.outages.unavailability import (
    MessageOutageWait,
    UnavailableSystem,
    as_outage,
    find_unavailability,
    wait_in,
)

AT = "1970-01-01T00:10:00Z"


def not_sent_from(cause):
    error = NotSent("no connection")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("retry", "error", "system"),
    [
        (Retry(), Unavailable("stripe"), "stripe"),
        (Retry(permanent=[Exception]), Unavailable("stripe"), "stripe"),
        (Retry(), ConnectionError(), None),
        (Retry(unavailable=[OSError]), ConnectionError(), "ConnectionError"),
        (Retry(unavailable=[ConnectionError], permanent=[OSError]), BrokenPipeError(), "BrokenPipeError"),
        (Retry(unavailable=[OSError], permanent=[ConnectionError]), BrokenPipeError(), None),
        (Retry(unavailable=[OSError], transient=[ConnectionError]), BrokenPipeError(), None),
        *((Retry(unavailable=[Exception]), one, None) for one in (Permanent(""), Transient(), RetryAfter(1), HandlerTimeout())),
        (Retry(unavailable=[OSError]), not_sent_from(ConnectionError()), "ConnectionError"),
        (Retry(unavailable=[OSError]), not_sent_from(None), None),
        (Retry(unavailable=[NotSent]), not_sent_from(None), "NotSent"),
        (Retry(), not_sent_from(Unavailable("stripe")), "stripe"),
        (Retry(), ExceptionGroup("", [RetryAfter(1), ExceptionGroup("", [Unavailable("stripe")])]), "stripe"),
        (Retry(unavailable=[OSError]), ExceptionGroup("", [KeyError(), TimeoutError()]), "TimeoutError"),
        (Retry(), ExceptionGroup("", [Unavailable("stripe"), Permanent("")]), None),
        (Retry(permanent=[KeyError]), ExceptionGroup("", [Unavailable("stripe"), ExceptionGroup("", [KeyError()])]), None),
        (Retry(unavailable=[OSError], permanent=[Exception]), ExceptionGroup("", [OSError(), TimeoutError()]), "OSError"),
        (Retry(unavailable=[OSError], permanent=[Exception]), not_sent_from(OSError()), "OSError"),
        (Retry(), Unavailable("\0" + "x" * 500), "\\x00" + "x" * 96),
    ],
)
def test_which_system_an_error_calls_unavailable(retry, error, system):
    found = find_unavailability(retry, error, at=AT)
    assert (found and found.system) == system


@pytest.mark.parametrize(
    ("given", "seconds"), [(None, 0), (30, 30), ("30", 30), (-1, 0), (float("nan"), 0), (1e9, 3600), ("Fri, 1 Jan 2027", 0)]
)
def test_retry_after_is_bounded(given, seconds):
    error = pickle.loads(pickle.dumps(Unavailable("stripe", retry_after=given)))
    assert find_unavailability(Retry(), error, at=AT) == UnavailableSystem("stripe", seconds)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [
        ("Thu, 01 Jan 1970 00:12:00 GMT", 120),
        ("Thursday, 01-Jan-70 00:12:00 GMT", 120),
        ("Thu Jan  1 00:12:00 1970", 120),
        ("Thu, 01 Jan 1970 00:02:00 GMT", 0),
        ("Fri, 01 Jan 2027 00:00:00 GMT", 3600),
        ("Fri, 01 Jan 99999 00:00:00 GMT", 0),
        ("", 0),
        (" ", 0),
    ],
)
def test_retry_after_may_be_an_http_date(header, seconds):
    found = find_unavailability(Retry(), Unavailable("stripe", retry_after=header), at=AT)
    assert found == UnavailableSystem("stripe", seconds)


@pytest.mark.parametrize(
    "lists", [{"unavailable": ["OSError"]}, {"unavailable": [OSError()]}, {"unavailable": [OSError], "permanent": [OSError]}]
)
def test_a_wrong_list_is_refused(lists):
    with pytest.raises(ValueError, match="unavailable"):
        Retry(**lists)


def test_excused_runs_share_one_entry_and_count_only_time_in_which_the_message_was_tried():
    history = "[]"
    error = Unavailable("stripe")
    for at in ("2026-01-01T00:00:00Z", "2026-01-01T00:00:30Z", "2026-01-09T00:00:00Z"):
        wait = wait_in(history, at=at, redrives=0, untried_max_s=3600)
        failure = as_outage(
            decide_failure(Retry(1), error, attempts=0, history=history, at=at), error, wait, is_excused=True, delay_s=1
        )
        history = failure.history
    assert (failure.fate, failure.attempts, failure.reason, len(json.loads(history))) == ("retry", 0, "unavailable", 1)
    assert wait == MessageOutageWait(runs=3, waited_s=3630)
    assert wait_in(history, at=at, redrives=1, untried_max_s=3600) == MessageOutageWait(runs=1, redrives=1)
