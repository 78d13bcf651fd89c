"""What a test gives its handlers in place of the real thing: resources, sessions of both kinds, ports that are entered."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from sqlalchemy import text

from bothends import AsyncContext, ConfigError, Service, event
from bothends.explorer import recorded
from bothends.testing import Harness, Scenario, async_batch_context, async_context, batch_context, context


@event("payment.due", key="order", topic="payments")
@dataclass(frozen=True)
class Due:
    order: str


@dataclass
class Gateway:
    charged: list[str] = field(default_factory=list)
    entered: int = 0

    def charge(self, order: str) -> None:
        self.charged.append(order)

    def __enter__(self) -> Gateway:
        self.entered += 1
        return self

    def __exit__(self, *_: object) -> None:
        self.entered -= 1

    async def __aenter__(self) -> Gateway:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        self.__exit__()


REAL = Gateway()


def payments() -> Service:
    @contextlib.asynccontextmanager
    async def lifespan() -> AsyncIterator[Gateway]:
        yield REAL

    service = Service("payments", lifespan=lifespan)

    @service.consumer("charge").handle(Due)
    async def charge(due: Due, ctx: AsyncContext[Any]) -> None:
        ctx.resources.charge(due.order)

    return service


@pytest.mark.slow
async def test_a_harness_with_resources_does_not_enter_the_lifespan() -> None:
    service, gateway = payments(), Gateway()
    async with Harness(service, resources={"payments": gateway}) as h:
        async with h.async_session() as session:
            await session.execute(text("create table mine (id int)"))
            await service.outbox.add_async(session, Due("1"))
            await session.commit()
        await h.settle_async()
        h.async_session().add_all([])  # one that is left open is closed
    assert (gateway.charged, REAL.charged) == (["1"], [])


def test_a_scenario_with_resources_does_not_enter_the_lifespan() -> None:
    gateway = Gateway()
    Scenario(payments(), resources=gateway).publish(Due("1")).run()
    assert (gateway.charged, REAL.charged) == (["1"], [])


def test_resources_of_a_service_that_is_not_there_are_refused() -> None:
    with pytest.raises(ConfigError, match="resources= names payment,"):
        Harness(payments(), resources={"payment": Gateway()})


@pytest.mark.parametrize(
    "made",
    [
        context(resources="given"),
        async_context(resources="given"),
        batch_context(events=[Due("1")], resources="given"),
        async_batch_context(events=[Due("1")], resources="given"),
    ],
)
def test_contexts_of_unit_tests_have_resources(made: Any) -> None:
    assert made.resources == "given"


async def test_a_recorded_port_can_be_entered() -> None:
    port = recorded(Gateway())
    with port as entered:
        entered.charge("1")
        assert entered.entered == 1
    async with port as entered:
        entered.charge("2")
    assert (port.charged, port.entered) == (["1", "2"], 0)
    assert entered is port
