"""The evidence that the models can fail: each mutant is caught.

Hypothesis draws other examples after any change of the code, so the search must not be short. It ends at the first catch.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis.stateful import run_state_machine_as_test

from tests.engine.models.lending import Loans
from tests.engine.models.mutants import OF_HUNG_HANDLER, OF_LOANS, OF_LOST_ANSWERS, OF_RELAYS, OF_RESENDS, OF_WORKERS
from tests.engine.models.relays import Relays
from tests.engine.models.resends import Resends
from tests.engine.models.running import settings_for
from tests.engine.models.workers import HungHandler, LostAnswers, Workers
from tests.explorer.mutants import Mutant

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("machine", "mutant"),
    [
        (machine, mutant)
        for machine, some in (
            (Relays, OF_RELAYS),
            (Resends, OF_RESENDS),
            (Workers, OF_WORKERS),
            (LostAnswers, OF_LOST_ANSWERS),
            (HungHandler, OF_HUNG_HANDLER),
            (Loans, OF_LOANS),
        )
        for mutant in some
    ],
    ids=lambda value: str(value) if isinstance(value, Mutant) else value.__name__,
)
def test_the_mutant_is_caught(machine: Any, mutant: Mutant, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = getattr(mutant.owner, mutant.attribute, None)
    monkeypatch.setattr(mutant.owner, mutant.attribute, mutant.replace(plain), raising=False)
    with pytest.raises((AssertionError, LookupError)):
        run_state_machine_as_test(machine, settings=settings_for(1000))
