"""TCP proxies in front of a database and a broker, which can make them unavailable without touching the servers.

    python -m bothends.demo.proxies SPEC

SPEC is JSON: ``{name: {"to": [host, port], "kafka": false}}``. The first line of output is ``{name: [host, port]}``, with
the address of each proxy. Commands come on standard input, and each is answered by the line ``ok``:

    cut NAME                        resets open connections and refuses new ones
    drop NAME                       resets open connections
    delay NAME SECONDS              delays all bytes in both directions
    silence NAME requests|answers   swallows all bytes in this direction; new connections are still accepted
    turn NAME HOST PORT             leads to another server from now on; resets open connections
    restore NAME                    works normally again; resets connections of which a silence has swallowed bytes

The process ends with its standard input.
"""

from __future__ import annotations

import asyncio
import json
import socket
import struct
import subprocess
import sys
from collections import deque
from collections.abc import Collection, Coroutine, Mapping
from typing import Any, Literal, NamedTuple, cast, get_args

from bothends.demo.kafka_addresses import KafkaAddressRewriter

Direction = Literal["requests", "answers"]

_CONNECTIONS_MAX = 2_000
_LISTENERS_MAX = 100
_ANSWER_S = 10.0
_DELAYED_MAX = 4 * 1024 * 1024
"""Largest number of buffered bytes per direction. Beyond it the sender waits."""
_HOLDER_HOST = "127.0.0.1" if sys.platform == "linux" else ""
"""BSD lets two sockets have one port only if their addresses differ."""


class TcpAddress(NamedTuple):
    host: str
    port: int


class _ProxyConnectionEnd(asyncio.Protocol):
    """One end, client or server, of a proxied TCP connection. It forwards the bytes that it receives to the other end, with
    back pressure."""

    def __init__(
        self,
        proxy: FaultInjectingProxy,
        target: TcpAddress,
        rewriter: KafkaAddressRewriter | None,
        peer: _ProxyConnectionEnd | None = None,
    ) -> None:
        self.proxy = proxy
        self.target = target
        self.rewriter = rewriter
        self.peer = peer
        self.is_client = peer is None
        self.transport: asyncio.Transport | None = None
        self.is_robbed = False
        """Whether bytes meant for this end were discarded. Its stream then has a gap, so the connection can only be reset."""
        self._under_way: deque[tuple[float, bytes]] = deque()
        self._under_way_bytes = 0
        self._is_full = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.proxy.sides.add(self)
        if self.is_client:  # reads nothing until the server's end is connected
            if len(self.proxy.sides) > _CONNECTIONS_MAX:
                self.transport.abort()
                return
            self.transport.pause_reading()
            self.proxy.lead(self)
        elif self.peer is None or self.peer.transport is None or self.peer.transport.is_closing():
            self.transport.abort()
        else:
            self.peer.transport.resume_reading()

    def data_received(self, data: bytes) -> None:
        if self._is_silent():
            self._mark_peer_lost_bytes()
            return
        if self.rewriter is not None:
            try:
                data = self.rewriter.request(data) if self.is_client else self.rewriter.answer(data)
            except (ValueError, IndexError, struct.error) as error:
                print(f"proxy to {self.target}: {error}; connection closed", file=sys.stderr, flush=True)
                assert self.transport is not None
                self.transport.abort()
                return
        if self.proxy.delay_s or self._under_way:
            self._send_later(data)
        else:
            self._hand_on(data)

    def _hand_on(self, data: bytes) -> None:
        if self.peer is not None and self.peer.transport is not None and not self.peer.transport.is_closing():
            self.peer.transport.write(data)

    def _is_silent(self) -> bool:
        return self.proxy.silent == ("requests" if self.is_client else "answers")

    def _mark_peer_lost_bytes(self) -> None:
        if self.peer is not None:
            self.peer.is_robbed = True

    def _send_later(self, data: bytes) -> None:
        """Sends delayed bytes in order, even if the delay has become shorter meanwhile."""
        loop = asyncio.get_running_loop()
        due = max(loop.time() + self.proxy.delay_s, self._under_way[-1][0] if self._under_way else 0.0)
        if not self._under_way:
            loop.call_at(due, self._arrive)
        self._under_way.append((due, data))
        self._under_way_bytes += len(data)
        if self._under_way_bytes > _DELAYED_MAX and self.transport is not None:
            self._is_full = True
            self.transport.pause_reading()

    def _arrive(self) -> None:
        loop = asyncio.get_running_loop()
        while self._under_way and self._under_way[0][0] <= loop.time():
            data = self._under_way.popleft()[1]
            self._under_way_bytes -= len(data)
            if self._is_silent():
                self._mark_peer_lost_bytes()
            else:
                self._hand_on(data)
        if self._under_way:
            loop.call_at(self._under_way[0][0], self._arrive)
        if self.transport is None or self.transport.is_closing():
            if not self._under_way:
                self._end_peer()
        elif self._is_full and self._under_way_bytes <= _DELAYED_MAX:
            self._is_full = False
            self.transport.resume_reading()

    def pause_writing(self) -> None:
        if self.peer is not None and self.peer.transport is not None:
            self.peer.transport.pause_reading()

    def resume_writing(self) -> None:
        if self.peer is not None and self.peer.transport is not None and not self.peer.transport.is_closing():
            self.peer.transport.resume_reading()

    def connection_lost(self, error: Exception | None) -> None:
        self.proxy.sides.discard(self)
        if self._is_silent():
            self._mark_peer_lost_bytes()  # the end of the stream is swallowed too
        elif error is not None:
            self._end_peer(error)
        elif not self._under_way:
            self._end_peer()

    def _end_peer(self, error: Exception | None = None) -> None:
        if self.peer is not None and self.peer.transport is not None:
            if error:
                self.peer.transport.abort()
            else:
                self.peer.transport.close()


class FaultInjectingProxy:
    """A TCP proxy on the loopback address that can cut, delay or silence the connections to one server. For Kafka, each broker
    that a response names gets its own listener."""

    def __init__(self, to: TcpAddress, *, kafka: bool = False) -> None:
        self.to = to
        self.sides: set[_ProxyConnectionEnd] = set()
        self._kafka = kafka
        self.is_open = False
        self.delay_s = 0.0
        self.silent: Direction | None = None
        self._listeners: dict[TcpAddress, _ProxyListener] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self.address = TcpAddress(*self._moved(*to))

    def _moved(self, host: str, port: int) -> tuple[str, int]:
        """Returns the proxy's address for (host, port), with a new listener if it is not known yet."""
        target = TcpAddress(host, port)
        if target not in self._listeners:
            if len(self._listeners) >= _LISTENERS_MAX:
                raise ValueError(f"more than {_LISTENERS_MAX} brokers")
            listener = self._listeners[target] = _ProxyListener(self, target)
            if self.is_open:
                self._spawn(listener.open())
        return self._listeners[target].address

    async def restore(self) -> None:
        self.is_open = True
        self.delay_s = 0.0
        self.silent = None
        self._reset([side for side in self.sides if side.is_robbed or (side.peer is not None and side.peer.is_robbed)])
        for listener in self._listeners.values():
            await listener.open()

    def cut(self) -> None:
        """Closes the listeners, so that new connections are refused, and resets the open ones."""
        self.is_open = False
        for listener in self._listeners.values():
            listener.close()
        self.drop()

    def drop(self) -> None:
        """Resets open connections. New ones are accepted."""
        self._reset(list(self.sides))

    def turn(self, to: TcpAddress) -> None:
        """Redirects the proxy to another server, and resets open connections. Only for databases, since Kafka's responses name
        its own addresses."""
        listener = self._listeners.pop(self.to)
        self.to = listener.target = to
        self._listeners[to] = listener
        self.drop()

    @staticmethod
    def _reset(sides: list[_ProxyConnectionEnd]) -> None:
        for side in sides:
            if side.transport is not None:
                side.transport.abort()

    def client(self, target: TcpAddress) -> _ProxyConnectionEnd:
        return _ProxyConnectionEnd(self, target, KafkaAddressRewriter(self._moved) if self._kafka else None)

    def lead(self, client: _ProxyConnectionEnd) -> None:
        self._spawn(self._lead(client))

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _lead(self, client: _ProxyConnectionEnd) -> None:
        server = _ProxyConnectionEnd(self, client.target, client.rewriter, client)
        client.peer = server
        try:
            await asyncio.get_running_loop().create_connection(lambda: server, *client.target)
        except OSError:
            if client.transport is not None:
                client.transport.abort()


class _ProxyListener:
    """A proxy's listening port on the loopback address, reserved for as long as the process lives.

    A second socket is bound to the port but never listens. So while the proxy is cut, connections are refused and no other
    program can take the port.
    """

    def __init__(self, proxy: FaultInjectingProxy, target: TcpAddress) -> None:
        self._proxy = proxy
        self.target = target
        self._holder = socket.socket()
        self._holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._holder.bind((_HOLDER_HOST, 0))
        self.address: tuple[str, int] = ("127.0.0.1", self._holder.getsockname()[1])
        self._socket: socket.socket | None = socket.create_server(self.address, backlog=256)
        self._server: asyncio.Server | None = None
        self._opening = False

    async def open(self) -> None:
        if self._server is not None or self._opening:
            return
        self._opening = True
        ready = self._socket or socket.create_server(self.address, backlog=256)
        self._socket = None
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: self._proxy.client(self.target), sock=ready)
        self._opening = False
        if not self._proxy.is_open:  # the proxy was cut meanwhile
            self.close()

    def close(self) -> None:
        if self._server is not None:
            self._server.close()
            self._server = None


async def _serve(spec: Mapping[str, Mapping[str, Any]]) -> None:
    proxies = {
        name: FaultInjectingProxy(TcpAddress(*options["to"]), kafka=bool(options["kafka"])) for name, options in spec.items()
    }
    for proxy in proxies.values():
        await proxy.restore()
    print(json.dumps({name: proxy.address for name, proxy in proxies.items()}), flush=True)
    loop = asyncio.get_running_loop()
    commands = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    while line := (await commands.readline()).decode():
        words = [*line.split(), "", "", "", ""]
        verb, name, how, port = words[:4]
        if name not in proxies or not await _obey(proxies[name], verb, how, port):
            print(f"unknown: {line.strip()}", flush=True)
        else:
            print("ok", flush=True)


async def _obey(proxy: FaultInjectingProxy, verb: str, how: str, port: str) -> bool:
    if verb == "cut":
        proxy.cut()
    elif verb == "drop":
        proxy.drop()
    elif verb == "delay":
        proxy.delay_s = float(how)
    elif verb == "silence" and how in get_args(Direction):
        proxy.silent = cast(Direction, how)
    elif verb == "turn" and port.isdecimal():
        proxy.turn(TcpAddress(how, int(port)))
    elif verb == "restore":
        await proxy.restore()
    else:
        return False
    return True


class ProxyProcessController:
    """Starts the process that runs the demo's TCP proxies, and sends it commands such as ``cut`` and ``restore``."""

    def __init__(self, to: Mapping[str, TcpAddress], *, kafka: Collection[str] = ()) -> None:
        spec = json.dumps({name: {"to": address, "kafka": name in kafka} for name, address in to.items()})
        command = [sys.executable, "-m", "bothends.demo.proxies", spec]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        first = self._answer()
        if not first:
            raise OSError("the proxies could not start; see above")
        self.addresses = {name: TcpAddress(*address) for name, address in json.loads(first).items()}

    def cut(self, name: str) -> None:
        self._command(f"cut {name}")

    def drop(self, name: str) -> None:
        self._command(f"drop {name}")

    def delay(self, name: str, seconds: float) -> None:
        self._command(f"delay {name} {seconds}")

    def silence(self, name: str, direction: Direction) -> None:
        self._command(f"silence {name} {direction}")

    def turn(self, name: str, to: TcpAddress) -> None:
        self._command(f"turn {name} {to.host} {to.port}")

    def restore(self, name: str) -> None:
        self._command(f"restore {name}")

    def close(self) -> None:
        if self._process.stdin is not None and not self._process.stdin.closed:
            self._process.stdin.close()
        try:
            self._process.wait(_ANSWER_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        if self._process.stdout is not None:
            self._process.stdout.close()

    def _command(self, text: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(text + "\n")
        self._process.stdin.flush()
        if (answer := self._answer().strip()) != "ok":
            raise OSError(f"the proxies answered {answer!r} to {text!r}")

    def _answer(self) -> str:
        assert self._process.stdout is not None
        return self._process.stdout.readline()


def main() -> None:
    asyncio.run(_serve(json.loads(sys.argv[1])))


if __name__ == "__main__":
    main()
