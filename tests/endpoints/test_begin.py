"""A ``begin`` that never commits would answer each call with success, and keep nothing."""

from contextlib import asynccontextmanager, contextmanager, suppress

import pytest
from grpc import StatusCode

from bothends import ConfigError
from tests.endpoints.shop import Shop
from tests.endpoints.test_grpc import reserve
from tests.endpoints.test_http import kind, post

pytestmark = pytest.mark.slow


@pytest.fixture
def _connect_instead_of_begin(shop: Shop) -> None:
    shop.begin = (shop.async_engine if shop.asynchronous else shop.engine).connect


@pytest.mark.usefixtures("_connect_instead_of_begin")
async def test_a_route_is_refused(shop: Shop) -> None:
    with pytest.raises(ConfigError, match="does not commit"):
        await post(shop.app(), raises=True)


@pytest.mark.usefixtures("_connect_instead_of_begin")
async def test_a_method_is_refused(shop: Shop) -> None:
    async with shop.grpc() as port:
        assert "does not commit" in (await reserve(port)).text


async def test_a_begin_that_swallows_errors_sends_no_success(shop: Shop) -> None:
    begin = shop.begin

    @contextmanager
    def plain():
        with suppress(Exception), begin() as tx:
            yield tx

    @asynccontextmanager
    async def awaited():
        with suppress(Exception):
            async with begin() as tx:
                yield tx

    shop.begin, shop.then = awaited if shop.asynchronous else plain, lambda tx, _: tx.rollback()
    assert kind(await post(shop.app())) == 500
    async with shop.grpc() as port:
        assert (await reserve(port)).code is StatusCode.UNKNOWN
    assert shop.orders() == []


async def test_an_asynchronous_interceptor_names_a_synchronous_begin(lite: Shop) -> None:
    async with lite.grpc(begin=lite.observer.begin) as port:
        assert "create_async_engine" in (await reserve(port)).text
