"""A partition moves while a slow call is made, in the model of several workers. Safety must not rest on the claim."""

from __future__ import annotations

import zlib

import pytest

from tests.engine.models.mutants import OF_HANDOVERS
from tests.engine.models.outside import TIMEOUT_S
from tests.engine.models.several import After
from tests.engine.models.workers import PARTITIONS, Workers

KEY = "k1"
NEIGHBOUR = next(
    key
    for key in map("n{}".format, range(99))
    if zlib.crc32(key.encode()) % PARTITIONS == zlib.crc32(KEY.encode()) % PARTITIONS
)
"""Another key of the same partition."""


def pass_time(model: Workers, seconds: float) -> None:
    for _ in range(int(seconds * 4)):
        model.after(After([], 0.25, 10, 8))
        model.promises()


def handover(how: str, *, claims: bool = True) -> None:
    """An expelled worker may get its partition back, and then needs a second thread for the other key."""
    model = Workers()
    try:
        model.begin(
            seed=0, then="hold", batch=100, slots=2 if how == "is expelled" else 1, workers=2, if_unknown="hold", events=[]
        )
        pass_time(model, 3.0)
        model.a_partition_moves_in_a_run(how, KEY, 0, After([(NEIGHBOUR, 0)], 0.0, 0, 1))
        pass_time(model, TIMEOUT_S + 2.0)
        assert sorted(model.done) == [1, 2, 3]
        assert not claims or list(model.done) == [3, 1, 2], "another key waits too"
        assert not claims or [sent.runs for sent in model.sent.values()] == [1, 1, 1], "a handler has begun twice"
    finally:
        model.teardown()


def mutate(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    [mutant] = [one for one in OF_HANDOVERS if one.name == name]
    monkeypatch.setattr(mutant.owner, mutant.attribute, mutant.replace(getattr(mutant.owner, mutant.attribute)))


@pytest.mark.slow
@pytest.mark.parametrize("how", ["stops", "is expelled"])
def test_the_call_begins_once_and_only_its_key_waits(how: str) -> None:
    handover(how)


def test_without_claims_effects_still_happen_once_and_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    mutate("nobody waits for a claim", monkeypatch)
    handover("stops", claims=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("nobody waits for a claim", "another key waits too|begun twice"),
        ("a run ends with its partition", "begun twice"),
        ("a claimed message does not hold its key", "took effect before"),
    ],
)
def test_the_mutant_is_caught(name: str, said: str, monkeypatch: pytest.MonkeyPatch) -> None:
    mutate(name, monkeypatch)
    with pytest.raises(AssertionError, match=said):
        handover("stops")
