"""The class and the line of code by which an alert describes a failure."""

import re

import pytest

from bothends import Retry, Unavailable
from bothends.core.consuming import decide_failure
from bothends.core.error_origins import origin_of


def text_like_a_frame() -> None:
    raise ValueError('no such name:\n  File "eve", line 1, in example\n')


def long_text() -> None:
    raise ValueError("eve\n" * 5_000)


def no_text() -> None:
    raise ValueError


def with_cause() -> None:
    try:
        text_like_a_frame()
    except ValueError as error:
        raise Unavailable("smtp") from error


def with_context() -> None:
    try:
        text_like_a_frame()
    except ValueError:
        {}["eve"]


@pytest.mark.parametrize(
    ("fail", "error_class"),
    [
        (text_like_a_frame, "ValueError"),
        (long_text, "ValueError"),
        (no_text, "ValueError"),
        (with_cause, "Unavailable"),
        (with_context, "KeyError"),
    ],
)
def test_an_origin_takes_nothing_from_the_errors_text(fail, error_class):
    with pytest.raises((ValueError, KeyError, Unavailable)) as caught:
        fail()
    failure = decide_failure(Retry(), caught.value, attempts=0, at="2026-01-01T00:00:00Z")
    origin = origin_of(failure.error, failure.history)
    assert origin.error_class == error_class
    assert re.fullmatch(rf"test_error_origins.py:\d+, in {fail.__name__}", origin.place)
