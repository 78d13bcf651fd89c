"""The text with which a broker refuses an event is stored so that it can be redacted later, in any database."""

import re
from collections.abc import Callable
from contextlib import closing

import pytest

from bothends.core.redaction import SEARCHED_MAX, Redactor
from bothends.engine.relay.events import OutboxEventDeadLettered, RelayDatabaseUnavailable
from bothends.errors import Blame, PublishError
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.engine.relay.conftest import Rig


def stored(rig: Rig, text: str) -> str:
    rig.broker.create_topic("t", 1)
    rig.broker.judge = lambda record: PublishError(text, blame=Blame.MESSAGE, reason="policy")
    rig.add("t", b"k", b"1")
    relay = rig.start()
    rig.until(lambda: relay.saw(OutboxEventDeadLettered) or relay.saw(RelayDatabaseUnavailable))
    assert not relay.saw(RelayDatabaseUnavailable)
    return str(rig.sql(f"select error from {rig.table('held')}")[0][0])


@pytest.mark.parametrize("before", [985, SEARCHED_MAX - 15])
def test_no_half_of_a_secret_is_stored(sqlite: Rig, before: int) -> None:
    text = stored(sqlite, "x" * before + "DE89370400440532013000 is no account")
    assert "DE89" not in Redactor([re.compile(r"DE\d{20}")]).text(text)
    assert text.endswith("is no account" if before < 1000 else "more than 20,000 characters)")


@pytest.mark.slow
@pytest.mark.durable
def test_characters_that_the_database_lacks_are_kept(latin1_database: str, rig_of: Callable[..., Rig]) -> None:
    store = open_store(latin1_database)
    apply(store)
    assert stored(rig_of(store), "Zoë\u2019s \0") == "Zoë\u2019s \\x00"
    with closing(store.connect()) as connection:
        assert [risk.rule for risk in store.risks(connection)] == ["encoding"]
