import pytest

from tests.network.deployment import deployed


@pytest.fixture
def deployment():
    with deployed() as made:
        yield made
