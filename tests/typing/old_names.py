"""A program with the deprecated names: it passes the type checkers as it did."""

import dataclasses
from typing import Any, Literal, assert_type

from bothends import Message, Retry, Service
from bothends.errors import Blame
from bothends.message import Origin
from bothends.operating.embedding import problems
from bothends.ports import Broker
from bothends.pytest_plugin import Survives
from bothends.testing import Finding, Report, answering, case, explore, recorded
from bothends.testing.conformance.stores import StoreConformance

shop = Service("shop", publish=Retry(mode="block"))


@case
def one_order() -> list[object]:
    return [recorded, answering]


async def main(message: Message, survives: Survives, broker: Broker) -> list[Finding]:
    async with shop.running(workers=False):
        assert_type(problems(shop), list[str])
    assert_type(shop.publish.mode, Literal["park", "block", "topic"])
    assert_type(Blame.EVENT, Blame)
    assert_type(Blame.PLACE, Blame)
    assert_type(dataclasses.replace(message, id="2"), Message)
    assert_type(dataclasses.asdict(message), dict[str, Any])
    assert_type(dataclasses.fields(message)[0].name, str)
    assert_type(Origin("orders", 0, 7).offset, int)
    assert_type(broker.features.cross_process, bool)
    assert_type(StoreConformance.made(b"x").topic, str)
    assert_type(survives(shop), Report)
    return list(assert_type(explore(shop, one_order()), Report).findings)
