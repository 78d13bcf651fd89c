"""What FastAPI does before and after an idempotent route: it reads the body, and ends dependencies with ``yield``."""

from collections.abc import AsyncIterator, Iterator
from contextvars import copy_context
from typing import Any

import fastapi
import grpc
import pytest
from fastapi import APIRouter, BackgroundTasks, Body, Depends, HTTPException, Request
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import sessionmaker

from bothends import ConfigError
from bothends.endpoints.grpc import current_transaction
from bothends.endpoints.http import idempotent, transaction
from tests.endpoints.shop import RESERVE, Shop
from tests.endpoints.test_http import kind, post, raising
from tests.waiting import HANG_S

ONCE = Depends(idempotent(caller=lambda: "anna"))
VERSION = tuple(map(int, fastapi.__version__.split(".")[:2]))
ENDS_ALL_EARLY = VERSION < (0, 118)


@pytest.mark.slow
@pytest.mark.parametrize("of_the_router", [False, True])
async def test_what_a_dependency_writes_after_its_yield_commits_with_the_answer(shop: Shop, of_the_router: bool) -> None:
    steps: list[Any] = []

    async def client() -> AsyncIterator[None]:
        yield
        steps.append("client closed")

    def plain(tx: Any = ONCE) -> Iterator[None]:
        yield
        shop.order(tx, None)

    async def awaited(tx: Any = ONCE) -> AsyncIterator[None]:
        yield
        await shop.order_async(tx, None)

    def route(tasks: BackgroundTasks) -> None:
        tasks.add_task(lambda: steps.append(len(shop.orders())))

    app, router, both = shop.app(), APIRouter(), [Depends(client), Depends(awaited if shop.asynchronous else plain)]
    router.add_api_route("/audited", route, methods=["POST"], dependencies=[] if of_the_router else both)
    app.include_router(router, dependencies=both if of_the_router else [])
    nothing, shop.then = shop.then, raising(HTTPException(402))
    assert (kind(await post(app, path="/audited")), shop.orders()) == (500 if (0, 118) <= VERSION < (0, 121) else 402, [])
    shop.then = nothing
    assert [kind(await post(app, path="/audited")) for _ in range(2)] == [200, "replay"]
    assert steps == (["client closed", 1] if ENDS_ALL_EARLY else [1, "client closed"])


async def test_a_dependency_of_your_own_around_the_transaction_commits_with_the_answer(lite: Shop) -> None:
    async def session(request: Request) -> AsyncIterator[None]:
        async with transaction(request, caller="anna") as tx:
            yield
            await lite.order_async(tx, None)

    app = lite.app()
    app.add_api_route("/own", lambda: None, methods=["POST"], dependencies=[Depends(session)])
    assert (kind(await post(app, path="/own")), len(lite.orders())) == (200, 1)


@pytest.mark.parametrize(
    ("hidden", "commits"),
    [
        (["fastapi_function_astack"], True),
        (["route", "fastapi"], True),
        (["fastapi_inner_astack"], False),
        (["fastapi_inner_astack", "fastapi_function_astack", "route", "fastapi"], False),
    ],
)
async def test_without_private_keys_of_fastapi_a_route_commits_or_refuses(lite: Shop, hidden: list[str], commits: bool) -> None:
    """Hides the keys while the transaction begins. The first case is what FastAPI 0.118 to 0.120 have."""
    kept: dict[str, Any] = {}

    def hide(request: Request) -> str:
        kept.update({key: request.scope.pop(key) for key in hidden if key in request.scope})
        return "anna"

    async def session(request: Request) -> AsyncIterator[Any]:
        async with transaction(request, caller=hide(request)) as tx:
            request.scope.update(kept)
            yield tx

    async def audit(tx: Any = Depends(session)) -> AsyncIterator[None]:
        yield
        await lite.order_async(tx, None)

    app = lite.app()
    app.add_api_route("/audited", lambda: None, methods=["POST"], dependencies=[Depends(audit)])
    if commits or ENDS_ALL_EARLY:
        assert (kind(await post(app, path="/audited")), len(lite.orders())) == (200, 1)
        return
    assert (kind(await post(app, path="/audited")), lite.orders()) == (500, [])
    with pytest.raises(ConfigError, match="nothing was committed"):
        await post(app, path="/audited", raises=True)


async def test_a_session_is_refused_after_its_transaction(shop: Shop) -> None:
    def route(tasks: BackgroundTasks, tx: Any = ONCE) -> None:
        tasks.add_task(shop.order_async, tx, None)

    if not shop.asynchronous:
        shop.begin = sessionmaker(shop.engine).begin
    app = shop.app()
    app.add_api_route("/later", route, methods=["POST"])
    with pytest.raises(InvalidRequestError, match="begin"):
        await post(app, path="/later", raises=True)


async def test_what_outlives_a_grpc_method_gets_no_transaction(shop: Shop) -> None:
    kept = []
    shop.then = lambda *_: kept.append(copy_context())
    async with shop.grpc() as port, grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        await channel.unary_unary(RESERVE)(b"", metadata=[("user", "anna"), ("idempotency-key", "k")], timeout=HANG_S)
    with pytest.raises(ConfigError, match="has ended"):
        kept[0].run(current_transaction)


async def test_a_large_body_is_read_only_up_to_the_limit(shop: Shop) -> None:
    read = []

    async def chunks() -> AsyncIterator[bytes]:
        for number in range(100):
            read.append(number)
            yield b"x" * 1_000

    def route(body: bytes = Body()) -> int:
        return len(body)

    app = shop.app(request_max_bytes=2_500)
    app.add_api_route("/limited", route, methods=["POST"], dependencies=[ONCE])
    app.add_api_route("/upload", route, methods=["POST"])
    refused = await post(app, path="/limited", content=chunks())
    assert (kind(refused), refused.headers["content-type"], len(read)) == (413, "application/problem+json", 3)
    assert (await post(app, path="/upload", content=chunks(), headers={"content-type": "text/plain"})).json() == 100_000


@pytest.mark.slow
async def test_a_deeply_nested_body_is_compared_too(shop: Shop) -> None:
    app, body = shop.app(), b"[" * 5_000 + b"]" * 5_000
    assert [kind(await post(app, content=body)) for _ in range(2)] == [201, "replay"]
