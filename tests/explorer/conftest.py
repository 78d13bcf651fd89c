from collections.abc import Iterator

import pytest

from bothends.testing.open_descriptors import open_now
from tests.brokers.conftest import nowhere  # noqa: F401
from tests.explorer.folders import Folder
from tests.explorer.warm import warmed
from tests.waiting import HANG_S


@pytest.fixture(scope="module", autouse=True)
def _without_connections_of_other_tests() -> Iterator[None]:
    """A report names what the process has open. That must not depend on which fixtures of wider scope are open now."""
    left = open_now()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bothends.explorer.simulations.open_now", lambda: [one for one in open_now() if one not in left])
        yield


@pytest.fixture(scope="module", autouse=True)
def _with_time_for_threads() -> Iterator[None]:
    """The explorer gives up on a thread that takes seconds, and then finds less."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bothends.explorer.world.turns.MEETING_S", HANG_S)
        patch.setattr("bothends.testing.guard._JOIN_S", HANG_S)
        yield


@pytest.fixture(scope="module")
def warm():
    with warmed() as made:
        yield made


@pytest.fixture
def lite(tmp_path, warm):
    return Folder(tmp_path, warm=warm)


@pytest.fixture
def server(tmp_path, pg_database, warm):
    return Folder(tmp_path, pg_database, warm)


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def folder(request):
    return request.getfixturevalue("lite" if request.param == "sqlite" else "server")
