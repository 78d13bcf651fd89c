"""StoreUnavailable is an outage only if it is about the worker's own connection."""

import pytest

from bothends import Retry
from bothends.errors import StoreUnavailable

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("effects", [False, True])
def test_a_handler_that_raises_it_is_charged(desk, effects):
    def handler(event, ctx):
        raise StoreUnavailable("the database of another service is away")

    desk.declare(handler, effects=effects, retry=Retry(attempts=2))
    assert desk.deliver(desk.record("1")) == ["parked"]
    assert desk.retry_keys() == [("1", "dead")]
