"""How long the transactions of a saga may take."""

from dataclasses import dataclass

import pytest

from bothends import Service
from bothends.features import wiring
from bothends.stores import open_store


@dataclass
class State: ...


@pytest.mark.parametrize(
    ("url", "setting", "expected"),
    [
        ("postgresql://127.0.0.1/unused", 0.05, 0.2),
        ("postgresql://127.0.0.1/unused", 0.5, 0.5),
        ("sqlite:///unused.db", 0.05, 0.05),
    ],
)
def test_a_saga_gets_more_time_unless_it_locks_the_whole_database(url, setting, expected):
    service = Service("shop")
    service.saga("checkout", state=State, key="number")
    service.consumer("stock")
    chosen = {name: wiring.choose_transaction_s(one, open_store(url), setting) for name, one in service.consumers.items()}
    assert chosen == {"checkout": expected, "stock": setting}
