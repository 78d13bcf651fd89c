import copy
import dataclasses
import json
import pickle
from datetime import timedelta
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from bothends import Retry, Service
from bothends.core.retry import DELAY_MAX_S


def test_defaults_are_those_of_the_documentation() -> None:
    retry = Service("shop").consumer("stock").retry
    assert (retry.attempts, retry.first_s, retry.factor, retry.cap_s, retry.crashes) == (12, 1.0, 2.0, 300.0, 2)
    assert round(sum(retry.delay_s(failures, 0.5) for failures in range(1, 12)) / 60) == 16


@dataclasses.dataclass
class Trip:
    nights: int = 0


def policy_in(place: str, retry: Retry) -> Retry:
    service = Service("shop", publish=retry)
    match place:
        case "publish":
            return service.publish
        case "saga":
            service.saga("it", state=Trip, key="id", retry=retry)
        case "job":
            service.job("it", every=timedelta(hours=1), retry=retry)
        case "queue":
            service.consumer("it", topic="queue:mails", ordered=False, retry=retry)
        case _:
            service.consumer("it", gap="pass" if place == "gaps" else "wait", retry=retry)
    return service.consumers["it"].retry


@pytest.mark.parametrize(
    ("place", "attempts", "then"),
    [
        ("consumer", 12, "default"),
        ("gaps", 12, "pass"),
        ("queue", 12, "pass"),
        ("saga", 5, "pass"),
        ("job", 5, "pass"),
        ("publish", 10, "hold"),
    ],
)
def test_what_a_policy_does_not_name_is_the_default_of_its_place(place: str, attempts: int, then: Any) -> None:
    assert policy_in(place, Retry(first_s=2)) == Retry(attempts, first_s=2, then=then)
    assert policy_in(place, Retry(attempts=3)) == Retry(3, then=then)
    assert policy_in(place, Retry(attempts=None)) == Retry(None, then=then)
    assert policy_in(place, Retry(then="pass")) == Retry(attempts, then="pass")


def test_delays_double_up_to_the_cap() -> None:
    delays = [Retry(cap_s=20).delay_s(n, 0.0) for n in range(1, 8)]
    assert delays == [1, 2, 4, 8, 16, 20, 20]


def test_backoff_arithmetic_overflows() -> None:
    """field-problems: backoff-arithmetic-overflows."""
    hour = Retry(None, cap_s=3600)
    steep = Retry(None, factor=5, cap_s=DELAY_MAX_S)
    for failures in range(1, 2_001):
        for retry in (hour, steep):
            for jitter in (0.0, 0.5, 0.999_999):
                assert 0 <= retry.delay_s(failures, jitter) <= retry.cap_s
    assert hour.delay_s(2_000, 0.0) == 3600
    assert steep.delay_s(17, 0.0) == DELAY_MAX_S
    assert Retry(None, first_s=0).delay_s(1_999, 0.0) == 0
    assert not hour.exhausted(10**9)


@given(
    first=st.floats(0, 1e300),
    factor=st.floats(1, 1e300),
    cap=st.floats(0, DELAY_MAX_S),
    failures=st.integers(1, 10**6),
    jitter=st.floats(0, 1, exclude_max=True),
)
def test_no_delay_leaves_its_range(first: float, factor: float, cap: float, failures: int, jitter: float) -> None:
    assert 0 <= Retry(first_s=first, factor=factor, cap_s=cap).delay_s(failures, jitter) <= cap


def test_jitter_takes_at_most_a_quarter() -> None:
    retry = Retry(first_s=8)
    assert retry.delay_s(1, 0.0) == 8
    assert 6 <= retry.delay_s(1, 0.999) < 6.01


def test_attempts_count_runs_in_all() -> None:
    assert Retry(1).exhausted(1)
    assert not Retry(3).exhausted(2)
    assert Retry(3).exhausted(3)
    assert not Retry(None).exhausted(10**6)


@pytest.mark.parametrize(
    "wrong",
    [
        {"attempts": 0},
        {"attempts": -1},
        {"attempts": True},
        {"attempts": "5"},
        {"crashes": 0},
        {"first_s": -1},
        {"factor": 0.5},
        {"cap_s": -1},
        {"cap_s": DELAY_MAX_S + 1},
        {"then": "wait"},
        {"first_s": float("nan")},
        {"factor": float("nan")},
        {"cap_s": float("nan")},
    ],
)
def test_a_policy_that_means_nothing_is_refused(wrong: dict[str, object]) -> None:
    with pytest.raises(ValueError):
        Retry(**wrong)  # type: ignore[arg-type]


def test_a_retry_policy_is_an_immutable_value() -> None:
    assert Retry(permanent=[KeyError]) == Retry(permanent=(KeyError,))
    assert hash(Retry()) == hash(Retry())
    with pytest.raises(AttributeError):
        Retry().attempts = 3  # type: ignore[misc]


def test_a_policy_can_be_copied_pickled_and_printed() -> None:
    retry = Retry(3, then="hold")
    assert pickle.loads(pickle.dumps(retry)) == copy.deepcopy(retry) == eval(repr(retry)) == retry
    assert hash(retry) == hash(dataclasses.replace(Retry(then="hold"), attempts=3))


def test_a_policy_can_be_read_from_settings() -> None:
    assert msgspec.convert({"attempts": 3}, Retry) == Retry(3)
    assert msgspec.to_builtins(Retry(3))["attempts"] == 3
    assert Retry(**json.loads(json.dumps(dataclasses.asdict(Retry(3))))) == Retry(3)
    assert msgspec.convert({}, Retry) == msgspec.convert(msgspec.to_builtins(Retry()), Retry) == Retry()
    model = pydantic.create_model("Config", retry=(Retry, ...))
    assert model.model_validate_json(model(retry=Retry(3)).model_dump_json()).model_dump()["retry"]["attempts"] == 3
