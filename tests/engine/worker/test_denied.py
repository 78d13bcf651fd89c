"""A worker that may join its group, but not read."""

import pytest

from bothends.brokers.contract import Broker
from bothends.errors import Blame, PublishError
from bothends.telemetry import outages
from tests.engine.worker.conftest import Desk
from tests.engine.worker.test_worker import broker  # noqa: F401
from tests.engine.worker.working import fast_time, publish, working
from tests.waiting import until

# ruff: noqa: F811
pytestmark = [fast_time, pytest.mark.parametrize("store", ["sqlite"], indirect=True)]


def test_an_assignment_does_not_end_a_refusal(desk: Desk, broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    """``health`` hears only of outages that last."""

    def deny(*_: object) -> None:
        raise PublishError("no right to read", blame=Blame.BROKER, reason="denied")

    monkeypatch.setattr(outages, "_outages", {})
    desk.declare(lambda event, ctx: desk.note(ctx))
    publish(broker, desk, [("1", "a")])
    with working(desk, broker) as worker, pytest.MonkeyPatch.context() as patch:
        until(desk.effects)
        patch.setattr(type(worker._subscription), "_read", deny)
        assert "no right to read" in str(until(lambda: outages.lasting({worker.group}, 3.0)))
        patch.undo()
        until(lambda: not outages.lasting({worker.group}, 0.0))
