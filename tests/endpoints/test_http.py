"""``Idempotency-Key``: one effect per key, and never an answer of success without its effect."""

import asyncio
import itertools
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

import anyio
import httpx
import pytest
from fastapi import HTTPException
from sqlalchemy import event, text
from sqlalchemy.exc import DBAPIError
from starlette.background import BackgroundTask
from starlette.middleware import Middleware
from starlette.middleware.base import BaseHTTPMiddleware
from starlette.responses import RedirectResponse, Response, StreamingResponse

from bothends import ConfigError, InvalidEvent, Service
from bothends.endpoints.http import transaction
from tests.endpoints.shop import Shop
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


def client(to: Any, raises: bool = False) -> httpx.AsyncClient:
    if isinstance(to, str):
        return httpx.AsyncClient(base_url=f"http://{to}", timeout=HANG_S, verify=False, trust_env=False)
    return httpx.AsyncClient(base_url="http://shop", transport=httpx.ASGITransport(to, raise_app_exceptions=raises))


async def post(to: Any, key: Any = "k", path="/orders", method="POST", headers=(), raises=False, **body: Any) -> httpx.Response:
    async with client(to, raises) as http:
        keys = [] if key is None else [("Idempotency-Key", key)]
        return await http.request(method, path, headers=[*keys, *dict(headers).items()], **body)


async def retried(app: Any, key: str) -> httpx.Response:
    async with asyncio.timeout(HANG_S):
        while (answer := await post(app, key)).status_code == 409:
            pass
    return answer


def kind(answer: httpx.Response) -> int | str:
    return "replay" if answer.headers.get("idempotent-replayed") == "true" else answer.status_code


def raising(error: Exception) -> Any:
    def fail(*_: object) -> None:
        raise error

    return fail


async def test_fifty_parallel_posts_with_one_key_have_one_effect(shop: Shop, serve: Any) -> None:
    address = serve("http", shop)
    answers = await asyncio.gather(*(post(address) for _ in range(50)))
    kinds = Counter(map(kind, answers))
    assert (kinds[201], kinds["replay"] + kinds[409]) == (1, 49)
    assert list({answer.json() for answer in answers if answer.is_success}) == shop.orders()
    assert len(shop.orders()) == 1


async def test_killed_at_every_boundary(shop: Shop, serve: Any) -> None:
    app = shop.app()
    orders, seen = [(await post(app)).json()], set()
    for boundary in itertools.count(1):
        status = body = None
        with suppress(httpx.TransportError):
            async with (
                client(serve("http", shop, boundary)) as http,
                http.stream(
                    "POST",
                    "/orders",
                    headers={"Idempotency-Key": f"k{boundary}"},
                ) as first,
            ):
                status = first.status_code
                body = await first.aread()
        effects = len(shop.orders()) - len(orders)
        again = await retried(app, f"k{boundary}")
        orders.append(again.json())
        assert shop.orders() == sorted(orders)
        seen.add((status, effects, kind(again)))
        if body is not None:
            break
    assert body == again.content
    assert seen == {(None, 0, 201), (None, 1, "replay"), (201, 1, "replay")}


async def test_more_requests_than_threads_and_connections_all_finish(shop: Shop) -> None:
    app = shop.app()
    answers = await asyncio.gather(*(post(app, f"k{n}") for n in range(50)))
    assert sorted(answer.json() for answer in answers) == shop.orders()


async def test_a_retry_during_the_first_run_gets_409_and_waits_on_sqlite(shop: Shop) -> None:
    app = shop.app()
    shop.may_finish.clear()
    first = asyncio.create_task(post(app))
    await shop.has_run(1)
    second = asyncio.create_task(post(app))
    if not shop.sqlite:
        assert (await second).headers["retry-after"] == "1"
    shop.may_finish.set()
    assert (kind(await first), kind(await second), shop.runs) == (201, "replay" if shop.sqlite else 409, 1)


async def test_an_answer_belongs_to_its_caller_method_and_path(shop: Shop) -> None:
    app = shop.app()
    shop.then = lambda _, response: response.headers.update({"Set-Cookie": "s=1", "Date": "today", "Location": "/orders/1"})
    calls = [{}, {"headers": {"user": "ben"}}, {"path": "/gifts"}, {"method": "PATCH"}]
    first, again = [[await post(app, **call) for call in calls] for _ in range(2)]
    assert sorted(answer.json() for answer in first) == shop.orders()
    assert [(one.status_code, one.content) for one in again] == [(201, one.content) for one in first]
    assert set(first[0].headers) - set(again[0].headers) == {"set-cookie", "date"}
    shop.logged_in = {""}
    assert kind(await post(app)) == 401
    with pytest.raises(ConfigError, match="authenticated user"):
        await post(app, headers={"user": ""}, raises=True)


async def test_what_counts_as_the_same_request(shop: Shop) -> None:
    app = shop.app()
    assert kind(await post(app, json={"a": 1, "b": 2})) == 201
    assert kind(await post(app, '"k"', content='{ "b":2, "a":1 }', headers={"traceparent": "x", "date": "y"})) == "replay"
    assert kind(await post(app, json={"a": 1, "b": 3})) == 422
    assert kind(await post(app, json={"a": 1, "b": 2}, params={"express": 1})) == 422
    assert [kind(await post(app, "form", files={"f": data})) for data in (b"a", b"a", b"b")] == [201, "replay", 422]


async def test_bad_keys_and_large_bodies_are_refused(shop: Shop) -> None:
    app = shop.app(request_max_bytes=3)
    answers = [await post(app, key) for key in (None, "", '""', "k" * 256, b"\xff", "a\tb")]
    answers.append(await post(app, headers={"idempotency-key": "another"}))
    assert {(kind(one), one.headers["content-type"]) for one in answers} == {(400, "application/problem+json")}
    assert [kind(await post(app, content=body)) for body in ("1234", "123")] == [413, 201]
    optional = shop.app(required=False)
    assert [kind(await post(optional, key)) for key in (None, None, "o", "o")] == [201, 201, 201, "replay"]
    assert len(shop.orders()) == 4


async def test_a_failure_is_rolled_back_and_not_stored(shop: Shop) -> None:
    app, nothing = shop.app(), shop.then
    app.add_exception_handler(KeyError, lambda *_: RedirectResponse("/sorry"))
    for status, shop.then in [
        *((code, lambda _, response, code=code: setattr(response, "status_code", code)) for code in (503, 400, 429)),
        (404, raising(HTTPException(404))),
        (500, raising(ValueError())),
        (307, raising(KeyError())),
        (500, lambda tx, _: tx.rollback()),
    ]:
        assert (kind(await post(app)), shop.orders()) == (status, [])
    shop.then = nothing
    assert (kind(await post(app)), len(shop.orders())) == (201, 1)


async def test_a_commit_that_fails_sends_no_success(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(connection: Any) -> None:
        connection.rollback()
        raise OSError("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr(shop.engine.dialect, "do_commit", fail)
        assert (kind(await post(shop.app())), shop.orders()) == (500, [])
    assert kind(await post(shop.app())) == 201


async def test_a_database_that_is_away_is_not_remembered(shop: Shop) -> None:
    event.listen(shop.engine, "do_connect", away := raising(OSError("restarting")))
    assert kind(await post(shop.app())) == 500
    event.remove(shop.engine, "do_connect", away)
    assert kind(await post(shop.app())) == 201


async def test_a_caught_error_that_spoils_the_transaction_sends_no_success(shop: Shop) -> None:
    def spoil(tx: Any, _: object) -> None:
        with pytest.raises(DBAPIError):
            tx.execute(text(f"insert {'or rollback' if shop.sqlite else ''} into business values (null)"))

    shop.then = spoil
    assert (kind(await post(shop.app())), shop.orders()) == (500, [])


async def test_a_route_that_commits_by_itself_never_runs_again(shop: Shop) -> None:
    shop.then = lambda tx, _: tx.commit()
    assert kind(await post(shop.app())) == 500
    assert "took effect" in (await post(shop.app())).json()["detail"]
    assert (shop.runs, len(shop.orders())) == (1, 1)


@pytest.mark.parametrize("other_middleware", [False, True])
async def test_a_cancelled_request_runs_to_its_end(shop: Shop, other_middleware: bool) -> None:
    app = shop.app()
    if other_middleware:
        harmless = Middleware(BaseHTTPMiddleware, dispatch=lambda request, call_next: call_next(request))
        app.user_middleware = [harmless, *app.user_middleware, harmless]
    for n in range(1, 7):  # more than the pool has connections
        shop.may_finish.clear()
        first = asyncio.create_task(post(app, f"k{n}"))
        await shop.has_run(n)
        first.cancel()
        await asyncio.wait([first])
        shop.may_finish.set()
        assert kind(await retried(app, f"k{n}")) == "replay"
    assert len(shop.orders()) == 6


async def test_a_route_that_is_cancelled_while_its_transaction_begins_leaves_nothing(shop: Shop) -> None:
    async def route(request: Any) -> Response:
        with anyio.move_on_after(0):
            async with transaction(request, caller="anna"):
                pytest.fail("not cancelled")
        return Response(status_code=202)

    app = shop.app()
    app.add_route("/slow", route, ["POST"])
    assert [kind(await post(app, path="/slow")) for _ in range(2)] == [202, 202]
    assert shop.engine.pool.checkedout() == 0


async def test_a_starlette_route_that_streams_and_has_background_work(shop: Shop) -> None:
    committed = []

    async def route(request: Any) -> Response:
        async with transaction(request, caller=7) as tx:
            await shop.order_async(tx, None)
        later = BackgroundTask(lambda: committed.extend(shop.orders()))
        return StreamingResponse([await request.body()] * 2, background=later)

    app = shop.app()
    app.add_route("/echo", route, ["POST"])
    with pytest.raises(InvalidEvent, match="700000 bytes"):
        await post(app, path="/echo", content=b"\xff" * 350_001, raises=True)
    answers = [await post(app, path="/echo", content=b"\xff" * 350_000) for _ in range(2)]
    assert [(kind(one), one.content == b"\xff" * 700_000) for one in answers] == [(200, True), ("replay", True)]
    assert len(committed) == len(shop.orders()) == 1


async def test_other_routes_are_left_alone_and_a_missing_middleware_is_named(shop: Shop) -> None:
    async def echo(request: Any) -> Response:
        return Response(await request.body())

    app = shop.app(request_max_bytes=1)
    app.add_route("/echo", echo, ["POST"])
    assert [(await post(app, path="/echo", content=body)).text for body in ("one", "two")] == ["one", "two"]
    app = shop.app()
    app.user_middleware.clear()
    with pytest.raises(ConfigError, match="add_middleware"):
        await post(app, raises=True)


def test_an_application_that_has_served_can_be_forked(service: Service, sqlite_url: str) -> None:
    program = [sys.executable, "-m", "tests.endpoints.preloaded", service.name, sqlite_url]
    subprocess.run(program, cwd=Path(__file__).parents[2], check=True, timeout=HANG_S)
    assert len(Shop(service.name, sqlite_url, asynchronous=False).orders()) == 4
