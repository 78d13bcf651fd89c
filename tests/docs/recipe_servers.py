"""Loopback SMTP and HTTP servers for the tests of the recipes, and helpers that run a recipe's code."""

from __future__ import annotations

import email
import email.policy
import importlib
import json
import socketserver
import ssl
import subprocess
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from bothends import Service
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import Sql
from bothends.testing import Harness
from bothends.testing.clock import hasten_retries
from tests.acceptance.recipes import log_of, started
from tests.waiting import HANG_S, until


class LoopbackServer(socketserver.ThreadingTCPServer):
    """Has its port from the start, but refuses connections until ``start`` is called."""

    allow_reuse_address = True
    request_queue_size = 128

    def __init__(self, handler: type[socketserver.BaseRequestHandler], host: str = "127.0.0.1", port: int = 0) -> None:
        super().__init__((host, port), handler, bind_and_activate=False)
        self.server_bind()
        self.port = self.server_address[1]
        self.address = f"{host}:{self.port}"
        self.released = threading.Event()
        """Ends the requests that hang."""
        self._thread = threading.Thread(target=self.serve_forever, args=(0.01,))

    def start(self) -> None:
        self.server_activate()
        self._thread.start()

    def server_close(self) -> None:
        self.released.set()
        if self._thread.is_alive():
            self.shutdown()
            self._thread.join(HANG_S)
        super().server_close()


def make_certificate(folder: Path, subject: str) -> Path:
    """Returns a self-signed certificate for ``subject``, such as ``DNS:ann.example``."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=test -keyout key -out cert"
    subprocess.run([*command.split(), "-addext", f"subjectAltName={subject}"], cwd=folder, check=True, capture_output=True)
    return folder / "cert"


def server_context(certificate: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_name("key"))
    return context


class SmtpServer(LoopbackServer):
    """Requires STARTTLS. ``script`` maps a step to the replies that replace its next normal replies.

    A step is a command, ``RCPT address``, or ``.`` for the end of the data. The reply ``drop`` closes the connection, and
    ``hang`` waits for ``released``. At the end of the data, both accept the mail first.
    """

    def __init__(self, certificate: Path) -> None:
        super().__init__(_SmtpSession)
        self.tls = server_context(certificate)
        self.script: dict[str, list[str]] = defaultdict(list)
        self.mails: list[Any] = []
        self.hanging = 0

    @property
    def recipients(self) -> list[str]:
        return [mail["To"] for mail in self.mails]


class _SmtpSession(socketserver.StreamRequestHandler):
    server: SmtpServer
    disable_nagle_algorithm = True
    _REPLIES: Mapping[str, str] = {
        "CONNECT": "220 ready",
        "EHLO": "250-test\r\n250-STARTTLS\r\n250 AUTH PLAIN",
        "STARTTLS": "220 ready",
        "AUTH": "235 ok",
        "DATA": "354 continue",
        "QUIT": "221 bye",
    }

    def handle(self) -> None:
        with suppress(OSError):
            self._reply("CONNECT")
            while line := self.rfile.readline().decode():
                step = line.split()[0].upper()
                reply = self._reply(f"RCPT {line.partition('<')[2].partition('>')[0]}" if step == "RCPT" else step)
                if step == "STARTTLS":
                    self.rfile.close()
                    self.request = self.server.tls.wrap_socket(self.request, server_side=True)
                    self.rfile = self.request.makefile("rb")
                elif reply.startswith("354"):
                    self._reply(".", b"".join(iter(lambda: self.rfile.readline() or b".\r\n", b".\r\n")))
        self.request.close()

    def _reply(self, step: str, data: bytes | None = None) -> str:
        scripted = self.server.script[step]
        reply = scripted.pop(0) if scripted else self._REPLIES.get(step, "250 ok")
        if data is not None and reply[0] not in "45":
            self.server.mails.append(email.message_from_bytes(data, policy=email.policy.default))
        if reply == "hang":
            self.server.hanging += 1
            self.server.released.wait(HANG_S)
            self.server.hanging -= 1
        if reply in ("drop", "hang"):
            raise ConnectionAbortedError
        self.request.sendall(f"{reply}\r\n".encode())
        return reply


class HttpRequest(BaseHTTPRequestHandler):
    """Passes each request to the ``respond`` method of its server. Without a response, the connection is just closed."""

    server: Any

    def do_POST(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with suppress(ConnectionError):
            self.server.respond(self)

    def do_GET(self) -> None:
        self.do_POST()

    def send(self, status: int, body: object = None, headers: Mapping[str, str] = {}) -> None:
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


@contextmanager
def importing(folder: Path) -> Iterator[Callable[[str], ModuleType]]:
    """Yields a function that imports the modules in ``folder``, and unloads them afterwards."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        try:
            yield importlib.import_module
        finally:
            for file in folder.glob("*.py"):
                sys.modules.pop(file.stem, None)


def edit(file: Path, old: str, new: str) -> None:
    text = file.read_text()
    assert old in text
    file.write_text(text.replace(old, new))


def add(harness: Harness, service: Service, *events: object) -> None:
    db = harness.connection(service)
    db.execute("begin")
    for event in events:
        service.outbox.add(db, event)
    db.execute("commit")


def elapsed_s(harness: Harness) -> float:
    """Returns how far the harness has moved its clock."""
    return harness._stage.clock.forwarded_s


def record_delays(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Returns a list that gets the seconds of each wait for a retry, which a harness with one database skips."""
    delays_s: list[float] = []

    def hasten(store: Any, seconds: float) -> Any:
        delays_s.append(seconds)
        return hasten_retries(store, seconds)

    monkeypatch.setattr("bothends.testing.harness.hasten_retries", hasten)
    return delays_s


class Deployment:
    """Runs a recipe's module in real processes, with PostgreSQL as the database and the broker."""

    def __init__(self, url: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._url, self._folder = url, folder
        monkeypatch.setenv("BOTHENDS_DATABASE_URL", url)
        monkeypatch.setenv("BOTHENDS_BROKER_URL", url)
        apply(open_store(url))

    @contextmanager
    def running(self, module: str, options: str = "") -> Iterator[None]:
        """Runs a relay and workers, and ends them with SIGKILL."""
        with started(f"bothends run --app {module} --create-topics {options}", self._folder):
            yield

    def add(self, service: Service, *events: object) -> None:
        import psycopg

        with psycopg.connect(self._url) as db:
            for event in events:
                service.outbox.add(db, event)

    def query(self, sql: str) -> list[tuple[Any, ...]]:
        with closing(open_store(self._url).connect()) as connection:
            return [tuple(row) for row in connection.execute(Sql(sql, rows=sql.startswith("select"))).rows]

    def count(self, state: str) -> int:
        """Returns the number of messages that are processed (``p``), parked (``k``) or dead (``d``)."""
        return int(self.query(f"select count(*) from bothends.inbox where state = '{state}'")[0][0])

    def until(self, condition: Callable[[], object]) -> None:
        until(condition, said=lambda: log_of(self._folder))
