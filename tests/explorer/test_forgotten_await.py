"""A forgotten ``await`` before ``ctx.once`` shows in the test kit and in the explorer, as it does in a worker."""

from dataclasses import dataclass
from typing import Any

import pytest

from bothends import AsyncContext, Retry, Service, event
from bothends.explorer import explore
from bothends.testing import Harness

pytestmark = pytest.mark.slow


@event("fee.due", key="id", topic="fees.events")
@dataclass(frozen=True)
class FeeDue:
    id: str


def forgetful() -> Service:
    service = Service("fees")

    async def charge(key: str) -> str:
        return "receipt"

    @service.consumer("charge", owner="you", retry=Retry(attempts=1)).handle(FeeDue, effects=True)
    async def pay(fee: FeeDue, ctx: AsyncContext[Any]) -> None:
        ctx.once("charge", charge, result=str)
        await ctx.begin()

    return service


def test_the_harness_makes_a_dead_letter() -> None:
    service = forgetful()
    with Harness(service) as harness:
        with harness.session() as session:
            service.outbox.add(session, FeeDue("1"))
            session.commit()
        assert "ctx.once without await" in harness.settle().dead[0].error


def test_the_explorer_reports_a_forgotten_await() -> None:
    report = explore(forgetful(), [FeeDue("1")], budget=20)
    assert not report.ok
    assert "ctx.once without await" in str(report)
