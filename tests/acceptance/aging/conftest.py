import pytest

from tests.acceptance.aging.site import Site
from tests.acceptance.servers import servers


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
