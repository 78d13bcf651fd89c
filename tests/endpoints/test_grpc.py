"""The interceptors in real grpcio servers: one reservation per key, and the same answer for each retry."""

import asyncio
import itertools
import threading
from typing import Any, NamedTuple

import grpc
import pytest
from google.protobuf.struct_pb2 import Struct, Value
from grpc import StatusCode

from bothends import ConfigError, Service
from bothends.endpoints.grpc import IdempotencyInterceptor
from tests.endpoints.shop import RESERVE, Shop
from tests.waiting import HANG_S

REPLAYED = {"idempotent-replayed": "true"}


class Got(NamedTuple):
    code: StatusCode
    text: str
    trailers: dict[str, Any]


def fields(**values: str) -> bytes:
    """A Struct with its entries in this order."""
    return b"".join(Struct(fields={name: Value(string_value=value)}).SerializeToString() for name, value in values.items())


async def reserve(at: int | str, key: str | None = "r1", request=b"", user="anna", method=RESERVE, within_s=HANG_S) -> Got:
    address = at if isinstance(at, str) else f"127.0.0.1:{at}"
    metadata = [("user", user), *([] if key is None else [("idempotency-key", key)])]
    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]) as channel:
        call = channel.unary_unary(method).future(request, within_s, metadata)
        code = await asyncio.to_thread(call.code)
        return Got(code, call.result().decode() if code is StatusCode.OK else call.details(), dict(call.trailing_metadata()))


async def retried(port: int, key: str = "r1") -> Got:
    async with asyncio.timeout(HANG_S):
        while (got := await reserve(port, key)).code is StatusCode.ABORTED:
            pass
    return got


@pytest.mark.slow
@pytest.mark.parametrize("how", ["deadline", "cancel"])
async def test_an_answer_that_came_too_late_for_its_caller_is_stored(shop: Shop, how: str) -> None:
    trailers, arrived, gone = {"shelf": "7", "seal-bin": b"\xff\0"}, threading.Event(), threading.Event()

    def caller(context: Any) -> str:
        if not arrived.is_set():
            arrived.set()
            if shop.asynchronous:
                context.add_done_callback(lambda _: gone.set())
            if context.done() if shop.asynchronous else not context.add_callback(gone.set):
                gone.set()
        return "anna"

    shop.then = lambda _, context: context.set_trailing_metadata(tuple(trailers.items()))
    shop.may_finish.clear()
    async with shop.grpc(caller=caller) as port:
        if how == "cancel":
            first = asyncio.create_task(reserve(port))
            await shop.has_run(1)
            first.cancel()
            assert await asyncio.to_thread(gone.wait, HANG_S)
        while not arrived.is_set():  # on a busy machine the deadline can pass before the server sees the call
            assert (await reserve(port, within_s=0.2)).code is not StatusCode.OK
        await shop.has_run(1)
        if not shop.sqlite:
            assert (await reserve(port)).code is StatusCode.ABORTED
        shop.may_finish.set()
        answers = [await retried(port), await reserve(port)]
    [reservation] = shop.orders()
    assert (answers, shop.runs) == ([(StatusCode.OK, reservation, trailers | REPLAYED)] * 2, 1)


@pytest.mark.slow
async def test_killed_at_every_boundary(shop: Shop, serve: Any) -> None:
    async with shop.grpc() as port:
        orders, seen = [(await reserve(port)).text], set()
        for boundary in itertools.count(1):
            first = await reserve(serve("grpc", shop, boundary), f"k{boundary}")
            effects = len(shop.orders()) - len(orders)
            again = await retried(port, f"k{boundary}")
            orders.append(again.text)
            assert shop.orders() == sorted(orders)
            seen.add((first.code.name, effects, again.trailers == REPLAYED))
            if first.code is not StatusCode.UNAVAILABLE:
                break
    assert first.text == again.text
    assert seen == {("UNAVAILABLE", 0, False), ("UNAVAILABLE", 1, True), ("OK", 1, True)}


@pytest.mark.slow
async def test_a_key_belongs_to_its_caller_its_method_and_its_request(shop: Shop) -> None:
    async with shop.grpc() as port:
        calls = [{}, {"user": "ben"}, {"method": "/shop.Inventory/Other"}]
        first = [(await reserve(port, request=fields(a="1", b="2"), **call)).text for call in calls]
        assert [(await reserve(port, request=fields(b="2", a="1"), **call)).text for call in calls] == first
        assert (await reserve(port, request=fields(a="1", b="3"))).code is StatusCode.FAILED_PRECONDITION
        assert {(await reserve(port, key)).code for key in (None, "", "k" * 256)} == {StatusCode.INVALID_ARGUMENT}
    assert shop.orders() == sorted(first)


@pytest.mark.slow
async def test_the_key_may_be_a_field_and_the_caller_a_coroutine(shop: Shop) -> None:
    async def caller(_: object) -> int:
        return 7

    async with shop.grpc(key=lambda request: request["id"], caller=caller if shop.asynchronous else lambda _: 7) as port:
        assert [(await reserve(port, None, fields(id=id))).trailers for id in "aba"] == [{}, {}, REPLAYED]
    assert len(shop.orders()) == 2


async def test_a_field_that_is_no_text_may_be_the_key_unless_it_is_unset(lite: Shop) -> None:
    keys = iter([7, 7, b"\xff\0", b"\xff\0", 0, b"", 7.0])
    async with lite.grpc(key=lambda _: next(keys)) as port:
        assert [(await reserve(port)).trailers for _ in range(4)] == [{}, REPLAYED] * 2
        assert [(await reserve(port)).code for _ in range(2)] == [StatusCode.INVALID_ARGUMENT] * 2
        assert "key= returned a float" in (await reserve(port)).text
    assert len(lite.orders()) == 2


async def test_the_address_of_a_connection_as_the_caller_works_and_is_warned_of(lite: Shop, caplog) -> None:
    async with lite.grpc(caller=lambda context: context.peer()) as port:
        answers = [await reserve(port) for _ in range(2)]
    assert [one.code for one in answers] == [StatusCode.OK] * 2
    assert sum("caller_is_an_address" in record.getMessage() for record in caplog.records) == 1


async def test_an_abort_without_await_commits_nothing(lite: Shop) -> None:
    lite.then = lambda _, context: context.abort(StatusCode.FAILED_PRECONDITION, "out of stock")
    async with lite.grpc() as port:
        got = await reserve(port)
    assert (got.code, lite.orders()) == (StatusCode.UNKNOWN, [])
    assert "without await" in got.text


async def test_ok_by_its_number_is_a_success(lite: Shop) -> None:
    lite.then = lambda _, context: context.set_code(0)
    async with lite.grpc() as port:
        got = await reserve(port)
    assert (got.code, [got.text]) == (StatusCode.OK, lite.orders())


@pytest.mark.slow
async def test_a_failure_is_rolled_back_and_not_stored(shop: Shop) -> None:
    nothing = shop.then
    async with shop.grpc() as port:
        for code, request, then in [
            (StatusCode.UNAVAILABLE, b"", lambda _, context: context.set_code(StatusCode.UNAVAILABLE)),
            (StatusCode.UNKNOWN, b"", lambda *_: 1 / 0),
            (StatusCode.UNKNOWN, b"", lambda tx, _: tx.rollback()),
            (StatusCode.UNKNOWN, b"", lambda tx, context: (context.set_code(StatusCode.OK), tx.rollback())),
            (StatusCode.NOT_FOUND, fields(abort=""), lambda _, c: shop.asynchronous or c.abort(StatusCode.NOT_FOUND, "none")),
        ]:
            shop.then = then
            assert (await reserve(port, request=request)).code is code
            await shop.idle()
            assert shop.orders() == []
        shop.then = nothing
        assert [(await reserve(port)).text] == shop.orders()


async def test_unlisted_and_streaming_methods_say_what_is_wrong(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    async with shop.grpc() as port:
        assert "to methods=" in (await reserve(port, method="/shop.Inventory/Unlisted")).text
        assert "Stream is a streaming method" in (await reserve(port, method="/shop.Inventory/Stream")).text + caplog.text
        assert (await reserve(port, method="/shop.Inventory/Missing")).code is StatusCode.UNIMPLEMENTED


@pytest.mark.parametrize("methods", [[], RESERVE, ["ReserveStock"]])
def test_methods_are_full_names(methods: Any) -> None:
    with pytest.raises(ConfigError, match="full names"):
        IdempotencyInterceptor(Service("shop"), begin=object, methods=methods, caller=str)
