"""A stand-in for Azure Service Bus, with AMQP and the management API on one loopback port, and all data in memory.

It shows that the real SDK is used correctly, not that Azure behaves so. Messages never expire; dead letters are only counted.
"""

import asyncio
import contextlib
import sys
import time

from serving.servicebus_entities import Namespace
from serving.servicebus_links import Connection
from serving.servicebus_management import answer

_TICK_S = 0.01


class StandIn:
    def __init__(self) -> None:
        self._namespace = Namespace()
        self._connections: dict[Connection, bool] = {}
        """With whether each is open. A broken one stays while it has locks."""

    async def run(self, port: int) -> None:
        async with await asyncio.start_server(self._serve, "127.0.0.1", port):
            while True:
                await asyncio.sleep(_TICK_S if self._connections else 10 * _TICK_S)
                for connection, is_open in list(self._connections.items()):
                    for link in list(connection.links.values()):
                        link.tick(time.time())
                    if not is_open:
                        connection.broke()
                        if not connection.links:
                            del self._connections[connection]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            if (first := await reader.readexactly(4)) != b"AMQP":
                await self._serve_http(first, reader, writer)
                return
            connection = Connection(self._namespace, writer)
            self._connections[connection] = True
            try:
                await connection.serve(reader)
            finally:
                self._connections[connection] = False
                connection.broke()

    async def _serve_http(self, first: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            request, *lines = (first + await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
            method, target, _ = request.split()
            body, first = await reader.readexactly(int(headers.get("content-length", 0))), b""
            status, text = answer(self._namespace, method, target, headers, body)
            writer.write(
                f"HTTP/1.1 {status} -\r\nContent-Type: application/xml\r\nContent-Length: {len(text.encode())}\r\n\r\n"
                f"{text}".encode()
            )


if __name__ == "__main__":
    asyncio.run(StandIn().run(int(sys.argv[1])))
