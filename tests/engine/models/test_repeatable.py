"""A history that is run again in the same process is the same one: else a failure could neither be shrunk nor repeated."""

from __future__ import annotations

import time
from typing import Any

import pytest

from tests.engine.models.brokers import Mood
from tests.engine.models.relays import Relays
from tests.engine.models.several import KEYS, LEASE_S, After
from tests.engine.models.workers import Workers


def history(model: Any, **begin: Any) -> list[Any]:
    """What the clock says along the way; each look at it moves it."""
    events = [(key, number) for number, key in enumerate(KEYS)]
    seen: list[Any] = []
    try:
        model.begin(seed=3, then="pass", batch=100, events=events, **begin)
        for mood in (Mood.PROMPT, Mood.AWAY, Mood.PROMPT):
            model.broker.mood = mood
            for seconds in (0.0, 1.0, LEASE_S + 1.0):
                model.after(After(events, seconds, 20, 6))
                seen.append((model.simulation.clock.passed_s, model.simulation.chance.getstate()))
        seen.append(model.left())
    finally:
        model.teardown()
    return seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "begin"),
    [
        (Workers, {"slots": 2, "workers": 2, "if_unknown": ""}),
        (Relays, {"relays": 2}),
    ],
    ids=["workers", "relays"],
)
def test_a_history_is_the_same_again(machine: Any, begin: dict[str, Any]) -> None:
    assert history(machine(), **begin) == history(machine(), **begin)


def test_a_history_does_not_depend_on_the_real_processor_time(monkeypatch: pytest.MonkeyPatch) -> None:
    looks: list[None] = []
    monkeypatch.setattr(time, "thread_time", lambda: looks.append(None) or 0.0)
    history(Workers(), slots=2, workers=2, if_unknown="")
    assert not looks
