"""An item of a case that nothing handles is said, also beside items that are handled."""

from datetime import UTC, datetime, timedelta

import pytest

from bothends import ConfigError, JobRun, Service
from tests.explorer.planted.events import ONE, Cancelled, Paid
from tests.explorer.replaying import NO_FAULT, replay

pytestmark = pytest.mark.slow


@pytest.fixture
def shop():
    service = Service("shop")
    service.consumer("stock").handle(Paid)(lambda paid, ctx: None)
    service.job("close", every=timedelta(days=1))(lambda run, ctx: None)
    return service


def test_a_job_run_is_refused_with_what_to_return(shop):
    with pytest.raises(ConfigError, match="return the job's function instead"):
        replay(NO_FAULT, shop, start=lambda db: [ONE, JobRun(datetime(2030, 1, 1, tzinfo=UTC))])


def test_an_event_without_a_handler_is_named(shop):
    assert replay(NO_FAULT, shop, [ONE, Cancelled("1")], budget=3).notes == (
        "no handler gets planted.cancelled from the case, so nothing is checked for those events",
    )
