"""A short run of the fault test ``overlap``, with real processes."""

import pytest

from tests.acceptance.audit import clean
from tests.acceptance.overlap import under_kills

pytestmark = [pytest.mark.slow, pytest.mark.alone, pytest.mark.needs("postgresql"), pytest.mark.needs("kafka")]


@pytest.mark.parametrize("source", ["poll", "wal"])
def test_writers_that_add_first_take_effect_in_commit_order_under_kills(postgresql_url, kafka_url, source):
    found = under_kills(15, print, source, kills=3)
    assert clean(found), found
    assert found["moved"] > 0
