import pytest

from tests.acceptance.servers import servers
from tests.releases.aged.site import Site


@pytest.fixture
def broker():
    return "embedded"


@pytest.fixture
def release():
    return None


@pytest.fixture
def site(tmp_path, broker, release):
    with servers() as folder:
        made = Site(tmp_path, folder, on_postgresql=broker == "postgresql")
        made.release = release
        made.install()
        yield made
