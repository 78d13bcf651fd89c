import uuid
from contextlib import ExitStack

import pytest

from tests.conftest import fresh_database
from tests.features.lost_events.ends import Ends
from tests.waiting import HANG_S

STORES = [pytest.param("postgresql", marks=pytest.mark.needs("postgresql")), "sqlite"]
on_both_stores = pytest.mark.parametrize("store", STORES)
on_log_and_queue = pytest.mark.parametrize("broker", ["memory", "memqueue"])


@pytest.fixture
def store():
    return "sqlite"


@pytest.fixture
def broker():
    return "memory"


@pytest.fixture
def broker_url(broker):
    return f"{broker}://{uuid.uuid4().hex}"


@pytest.fixture
def ends(request, store, broker_url, tmp_path, topic_prefix, monkeypatch, process_logging):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("bothends.stores.sqlite.connection.BUSY_TIMEOUT_MS", int(HANG_S * 1000))
    with ExitStack() as stack:
        urls = [
            f"sqlite:///{tmp_path}/{name}.db"
            if store == "sqlite"
            else stack.enter_context(fresh_database(request.getfixturevalue("postgresql_url")))
            for name in ("shop", "stock")
        ]
        made = Ends(monkeypatch, topic_prefix, broker_url, *urls)
        stack.callback(made.stop)
        made("topics", "create")
        yield made
