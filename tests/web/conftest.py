from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from bothends.stores import Store
from tests.admin.conftest import store as store
from tests.cli.conftest import nobody as nobody
from tests.waiting import HANG_S
from tests.web.shop import Shop

one_store = pytest.mark.parametrize("store", ["sqlite"], indirect=True)
"""For tests in which the database plays no part. All others run on PostgreSQL too."""


@pytest.fixture
def new_shop(store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setattr("bothends.web.backend.QUERY_S", HANG_S)  # a slow machine is no slow database
    monkeypatch.setattr("bothends.admin.metrics.WAIT_S", HANG_S)
    with closing(Shop(store, tmp_path)) as found:
        yield found


@pytest.fixture
def shop(new_shop: Shop) -> Shop:
    new_shop.trouble()
    return new_shop
