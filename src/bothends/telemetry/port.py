"""Serves ``/metrics``, ``/livez`` and ``/readyz`` on threads of this process."""

import socket
import socketserver
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from typing import Any

from bothends.core.thread_context import empty_context
from bothends.errors import ConfigError
from bothends.telemetry import logs
from bothends.telemetry.metrics import CONTENT_TYPE, client

CLIENTS_MAX = 64
Problems = Callable[[], Sequence[str]]
_log = logs.get("metrics")


class _MetricsHttpServer(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = CLIENTS_MAX

    def __init__(self, host: str, port: int, metrics: Callable[[], str], probes: dict[str, Problems]) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.metrics = metrics
        self.probes = probes
        self._clients: list[socket.socket] = []
        super().__init__((host, port), _MetricsRequestHandler)

    def process_request(self, request: Any, client_address: Any) -> None:
        """Accepts a connection, and closes the oldest one if there are too many. If the newest were refused instead, idle
        clients could make the health probes fail."""
        self._clients = [*(connection for connection in self._clients if connection.fileno() >= 0), request]
        if len(self._clients) > CLIENTS_MAX:
            try:
                self._clients.pop(0).shutdown(socket.SHUT_RDWR)
            except OSError as error:
                _log.debug("metrics_client_gone", error=error)
        super().process_request(request, client_address)

    def handle_error(self, request: Any, client_address: Any) -> None:
        if isinstance(error := sys.exception(), OSError):
            _log.debug("metrics_client_gone", error=error)
        else:
            _log.error("metrics_not_served", exc_info=error)


class _MetricsRequestHandler(BaseHTTPRequestHandler):
    server: _MetricsHttpServer
    timeout = 10
    server_version, sys_version = "bothends", ""

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        if path == "/metrics":
            status = 200
            text = self.server.metrics()
        elif path in self.server.probes:
            problems = self.server.probes[path]()
            status = 503 if problems else 200
            text = "\n".join(problems or ["ok"]) + "\n"
        else:
            status = 404
            text = "this port serves /metrics, /livez and /readyz\n"
        body = text.encode()
        self.send_response(status)
        self.send_header("Content-Type", CONTENT_TYPE)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    do_HEAD = do_GET

    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing, since probes come every few seconds."""


@contextmanager
def serving(host: str, port: int, metrics: Callable[[], str], dead: Problems = list, unready: Problems = list) -> Iterator[str]:
    """Serves ``/metrics``, ``/livez`` and ``/readyz`` until the block ends, and yields the URL of the metrics. ``dead`` and
    ``unready`` return the reasons why ``/livez`` and ``/readyz`` must fail."""
    client()
    try:
        server = _MetricsHttpServer(host or "127.0.0.1", port, metrics, {"/livez": dead, "/readyz": unready})
    except OSError as error:
        raise ConfigError(
            f"metrics cannot be served on port {port} of {host}: {error.strerror}; "
            "give each command on a machine its own port, and an address of that machine"
        ) from error
    with server:
        threading.Thread(
            target=server.serve_forever, args=(0.1,), name="bothends-metrics", daemon=True, **empty_context()
        ).start()
        host, port, *_ = server.socket.getsockname()
        url = f"http://{f'[{host}]' if ':' in host else host}:{port}/metrics"
        _log.info("metrics_served", url=url)
        try:
            yield url
        finally:
            server.shutdown()
