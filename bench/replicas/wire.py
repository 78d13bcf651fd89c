"""Wire: a proxy in front of PostgreSQL that counts its clients' connections and statements. The server needs no extension."""

from __future__ import annotations

import asyncio
import contextlib
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from urllib.parse import urlsplit

__all__ = ["Wire", "wire"]

_ENCRYPTION, _CANCEL = (80877103, 80877104), 80877102
"""What a first message can ask for instead of a session."""
_TEXT_MAX = 120


class Wire:
    """``url`` leads to the database through the proxy. A statement is a simple query, or an Execute of the extended protocol,
    so BEGIN and COMMIT count."""

    def __init__(self, url: str) -> None:
        self._to = urlsplit(url)
        self.url = ""
        self.connections = self.most = self.opened = 0
        self.statements: Counter[str] = Counter()
        """By the beginning of their text."""

    def reset(self) -> None:
        self.most, self.opened, self.statements = self.connections, 0, Counter()

    async def serve(self, listens: threading.Event, stop: asyncio.Event) -> None:
        server = await asyncio.start_server(self._lead, "127.0.0.1", 0, backlog=1024)
        login = self._to.netloc.rpartition("@")[0]
        self.url = self._to._replace(netloc=f"{login}@127.0.0.1:{server.sockets[0].getsockname()[1]}").geturl()
        listens.set()
        await stop.wait()
        server.close()

    async def _lead(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_client), contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            while (code := struct.unpack("!II", head := await client.readexactly(8))[1]) in _ENCRYPTION:
                to_client.write(b"N")
            first = head + await client.readexactly(int.from_bytes(head[:4]) - 8)
            server, to_server = await asyncio.open_connection(self._to.hostname, self._to.port or 5432)
            answering = asyncio.create_task(_copy(server, to_client))
            self.connections += code != _CANCEL
            self.opened += code != _CANCEL
            self.most = max(self.most, self.connections)
            try:
                to_server.write(first)
                await self._count(client, to_server)
            finally:
                self.connections -= code != _CANCEL
                answering.cancel()
                to_server.close()

    async def _count(self, client: asyncio.StreamReader, to_server: asyncio.StreamWriter) -> None:
        prepared: dict[bytes, bytes] = {}
        unread = bound = b""
        while heard := await client.read(1 << 16):
            to_server.write(heard)
            unread, at = unread + heard, 0
            while len(unread) - at >= 5 and (end := at + 1 + int.from_bytes(unread[at + 1 : at + 5])) <= len(unread):
                kind, texts, at = unread[at : at + 1], unread[at + 5 : min(end, at + 1024)].split(b"\0"), end
                if kind == b"P":
                    prepared[texts[0]] = texts[1]
                elif kind == b"B":
                    bound = prepared.get(texts[1], b"")
                elif kind in (b"Q", b"E"):
                    text = b" ".join((texts[0] if kind == b"Q" else bound).split())
                    self.statements[text[:_TEXT_MAX].decode(errors="replace")] += 1
            unread = unread[at:]
            await to_server.drain()


async def _copy(server: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    with contextlib.closing(to_client), contextlib.suppress(OSError):
        while said := await server.read(1 << 16):
            to_client.write(said)
            await to_client.drain()


@contextlib.contextmanager
def wire(url: str) -> Iterator[Wire]:
    """Runs a proxy for the database at ``url`` in a thread."""
    made, listens, stop, loop = Wire(url), threading.Event(), asyncio.Event(), asyncio.new_event_loop()

    def run() -> None:
        try:
            with asyncio.Runner(loop_factory=lambda: loop) as runner:
                runner.run(made.serve(listens, stop))
        finally:
            listens.set()

    thread = threading.Thread(target=run, name="wire")
    thread.start()
    try:
        listens.wait()
        yield made
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
