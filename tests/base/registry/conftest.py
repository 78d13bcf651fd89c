"""Events in each format, and a proxy that can fail in front of the real registry."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal

import httpx
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format

from bothends import event
from tests.brokers.conftest import nowhere  # noqa: F401
from tests.engine.relay.conftest import pg, pg_log, pg_store, rig, rig_of, sqlite  # noqa: F401
from tests.engine.worker.conftest import Desk
from tests.waiting import HANG_S

CODECS = ["avro", "protobuf", "json-schema"]


@dataclass
class Line:
    price: Decimal
    pieces: int


def paid(codec: str, topic: str, *, methods: tuple[str, ...] = ("CARD", "CASH"), vat: type | None = None) -> Any:
    """Returns an event class. ``vat`` is the type of one more, optional field."""
    fields: list[Any] = [("order", str), ("method", Literal[methods]), ("lines", list[Line]), ("note", str | None)]
    values = " ".join(f"value {{name: '{name}' number: {number}}}" for number, name in enumerate(methods))
    more = f"field {{name: 'vat' number: 5 type: {'TYPE_INT64' if vat is int else 'TYPE_STRING'}}}" if vat else ""
    pool = descriptor_pool.DescriptorPool()
    pool.Add(
        text_format.Parse(
            f"""
        name: 'paid.proto' package: 'shop' syntax: 'proto3' enum_type {{name: 'Method' {values}}}
        message_type {{name: 'Line'
            field {{name: 'price' number: 1 type: TYPE_STRING}} field {{name: 'pieces' number: 2 type: TYPE_INT64}}}}
        message_type {{name: 'Paid' oneof_decl {{name: '_note'}}
            field {{name: 'order' number: 1 type: TYPE_STRING}}
            field {{name: 'method' number: 2 type: TYPE_ENUM type_name: '.shop.Method'}}
            field {{name: 'lines' number: 3 label: LABEL_REPEATED type: TYPE_MESSAGE type_name: '.shop.Line'}}
            field {{name: 'note' number: 4 type: TYPE_STRING oneof_index: 0 proto3_optional: true}} {more}}}
    """,
            descriptor_pb2.FileDescriptorProto(),
        )
    )
    message = message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Paid"))
    cls = make_dataclass("Paid", fields + ([("vat", vat, vat())] if vat else []))
    return event("order.placed", key="order", topic=topic, codec=message if codec == "protobuf" else codec)(cls)


@pytest.fixture
def topic() -> str:
    return f"t{uuid.uuid4().hex}"


@pytest.fixture(params=[pytest.param("pg", marks=pytest.mark.needs("postgresql")), "sqlite"])
def desk(request: pytest.FixtureRequest) -> Iterator[Desk]:
    made = Desk(request.getfixturevalue(request.param).store)
    yield made
    made.close()


@pytest.fixture(scope="session")
def api(registry_url: str) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=registry_url, timeout=HANG_S, limits=httpx.Limits(max_keepalive_connections=0)) as client:
        yield client


class Proxy(ThreadingHTTPServer):
    """Answers with ``status`` if that is set, and not at all while ``open`` is clear."""

    def __init__(self, api: httpx.Client) -> None:
        super().__init__(("127.0.0.1", 0), Forwarding)
        self.api, self.url = api, f"http://me:s%40cr%2Ft@127.0.0.1:{self.server_port}"
        self.status, self.open = 0, threading.Event()
        self.logins: list[str] = []
        self.open.set()


class Forwarding(BaseHTTPRequestHandler):
    server: Proxy

    def do_GET(self) -> None:
        proxy, body = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        proxy.logins.append(self.headers["Authorization"])
        assert proxy.open.wait(HANG_S)
        answer = (
            httpx.Response(status, text="no")
            if (status := proxy.status)
            else proxy.api.request(
                self.command, self.path, content=body, headers={"Content-Type": self.headers["Content-Type"]}
            )
        )
        self.send_response_only(answer.status_code)
        self.end_headers()
        self.wfile.write(answer.content)

    do_POST = do_GET


@pytest.fixture
def proxy(api: httpx.Client) -> Iterator[Proxy]:
    with Proxy(api) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.open.set()
        server.shutdown()
