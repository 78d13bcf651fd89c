"""A shop that takes orders over HTTP and over gRPC, with a sync or an async engine. An order is a row and an event."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from typing import Any
from uuid import uuid4

import grpc
from fastapi import Depends, FastAPI, Header, HTTPException, Response
from google.protobuf.struct_pb2 import Struct
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session

from bothends import Service
from bothends.endpoints.grpc import AsyncIdempotencyInterceptor, IdempotencyInterceptor, current_transaction
from bothends.endpoints.http import IdempotencyMiddleware, idempotent
from tests.waiting import HANG_S, until

RESERVE = "/shop.Inventory/ReserveStock"


class Shop:
    def __init__(self, name: str, url: str, asynchronous: bool) -> None:
        self.service, self.url, self.asynchronous, self.sqlite = Service(name), url, asynchronous, url.startswith("sqlite")
        url = f"{url}?timeout={HANG_S}" if self.sqlite else url.replace("postgresql:", "postgresql+psycopg:")
        pool = {"pool_size": 5, "max_overflow": 0, "pool_timeout": HANG_S}
        self.observer = create_engine(url, poolclass=NullPool)
        if asynchronous:
            self.async_engine = create_async_engine(url.replace("sqlite:", "sqlite+aiosqlite:"), **pool)
            self.engine, self.begin = self.async_engine.sync_engine, async_sessionmaker(self.async_engine).begin
        else:
            self.engine = create_engine(url, **pool)
            self.begin = self.engine.begin
        self.runs = 0
        self.logged_in = {"anna", "ben"}
        self.then: Callable[[Any, Any], object] = lambda tx, response_or_context: None
        self.may_finish = threading.Event()
        self.may_finish.set()

    async def close(self) -> None:
        self.may_finish.set()
        await self.idle()
        await self.async_engine.dispose() if self.asynchronous else self.engine.dispose()

    async def idle(self) -> None:
        await asyncio.to_thread(until, lambda: self.engine.pool.checkedout() == 0)

    async def has_run(self, times: int) -> None:
        await asyncio.to_thread(until, lambda: self.runs == times)

    def orders(self) -> list[str]:
        """The committed orders. Each must have its event."""
        outbox, name = "bothends_outbox" if self.sqlite else "bothends.outbox", self.service.name
        with self.observer.connect() as connection:
            rows = connection.execute(
                text(
                    f"select 'order', id from business where id like '{name}%' "
                    f"union all select 'event', id from {outbox} where source = '{name}'"
                )
            ).all()
        orders = sorted(id for kind, id in rows if kind == "order")
        assert len(rows) == 2 * len(orders)
        return orders

    def _write(self, tx: Session, extra: Any) -> str:
        id = f"{self.service.name}-{uuid4()}"
        tx.execute(text("insert into business values (:id)"), {"id": id})
        self.service.outbox.add(tx, {"id": id}, type="order.placed", topic="orders", key=id)
        self.runs += 1
        self.then(tx, extra)
        return id

    def order(self, tx: Any, extra: Any) -> str:
        id = self._write(tx, extra)
        assert self.may_finish.wait(HANG_S)
        return id

    async def order_async(self, tx: Any, extra: Any) -> str:
        if not self.asynchronous:
            return await asyncio.to_thread(self.order, tx, extra)
        id = await tx.run_sync(self._write, extra)
        assert await asyncio.to_thread(self.may_finish.wait, HANG_S)
        return id

    def app(self, *, required: bool = True, **options: Any) -> FastAPI:
        def login(user: str = Header("anna")) -> str:
            if user not in self.logged_in:
                raise HTTPException(401)
            return user

        once = idempotent(caller=login, required=required)

        def plain(response: Response, tx: Any = Depends(once)) -> str:
            return self.order(tx, response)

        async def awaited(response: Response, tx: Any = Depends(once)) -> str:
            return await self.order_async(tx, response)

        app = FastAPI()
        app.add_middleware(IdempotencyMiddleware, service=self.service, begin=self.begin, **options)
        for path in ("/orders", "/gifts"):
            app.add_api_route(path, awaited if self.asynchronous else plain, methods=["POST", "PATCH"], status_code=201)
        return app

    @asynccontextmanager
    async def grpc(self, **options: Any) -> AsyncIterator[int]:
        """Serves on the port that it yields."""

        def plain(request: Struct, context: Any) -> str:
            return self.order(current_transaction(), context)

        async def awaited(request: Struct, context: Any) -> str:
            id = await self.order_async(current_transaction(), context)
            if "abort" in request:
                await context.abort(grpc.StatusCode.NOT_FOUND, "no such product")
            return id

        options = {
            "begin": self.begin,
            "methods": [RESERVE, "/shop.Inventory/Other", "/shop.Inventory/Stream"],
            "caller": lambda context: dict(context.invocation_metadata())["user"],
            **options,
        }
        method = grpc.unary_unary_rpc_method_handler(awaited if self.asynchronous else plain, Struct.FromString, str.encode)
        handlers = [
            grpc.method_handlers_generic_handler(
                "shop.Inventory",
                {
                    "ReserveStock": method,
                    "Other": method,
                    "Unlisted": method,
                    "Stream": grpc.unary_stream_rpc_method_handler(plain),
                },
            )
        ]
        threads = ThreadPoolExecutor(10)
        if self.asynchronous:
            server = grpc.aio.server(None, handlers, [AsyncIdempotencyInterceptor(self.service, **options)])
        else:
            server = grpc.server(threads, handlers, [IdempotencyInterceptor(self.service, **options)])
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start() if self.asynchronous else server.start()
        try:
            yield port
        finally:
            await server.stop(None) if self.asynchronous else server.stop(None)
            threads.shutdown(wait=False)
