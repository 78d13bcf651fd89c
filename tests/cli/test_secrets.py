"""A marker is planted as each kind of secret, and no output may have it: logs, alerts, metrics, traces, commands and pages."""

import os
import runpy
import sqlite3
import threading
import traceback
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest
from starlette.testclient import TestClient

from bothends import cli, web
from bothends.errors import BothendsError
from bothends.service.application import load
from bothends.web.routes import ROUTES
from tests.cli.conftest import Cli
from tests.cli.test_processes import Running
from tests.docs.command_line import commands
from tests.waiting import HANG_S, until

MARKER = "xq7marker"
APP = """
import os
from dataclasses import dataclass
import httpx
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from bothends import Retry, Service, event

if os.environ.get("SPANS"):
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=open(os.environ["SPANS"], "a"))))
    trace.set_tracer_provider(provider)

@event("order.placed", key="order", topic="NAME.orders")
@dataclass
class Placed:
    order: str

service = Service("NAME")

@service.consumer("maps", owner="team", retry=Retry(attempts=2, first_s=0.01)).handle(Placed)
def locate(placed):
    try:
        httpx.post(os.environ["MAPS_URL"], trust_env=False).raise_for_status()
    except httpx.HTTPError as error:
        raise RuntimeError(f"no address with {os.environ['BOTHENDS_DATABASE_URL']}") from error
"""
BROKERS = {
    "kafka": f"kafka://user:{MARKER}@ADDRESS?ssl.key.pem={MARKER}&sasl.oauthbearer.config=principal%3D{MARKER}",
    "amqp": f"amqp://user:{MARKER}@ADDRESS?client_properties=%7B'a':'{MARKER}'%7D",
    "redis": f"redis://user:{MARKER}@ADDRESS?password={MARKER}",
    "postgresql": f"postgresql://user:{MARKER}@ADDRESS/events?sslpassword={MARKER}&options=-c%20app.key%3D{MARKER}",
    "sqs": f"sqs://key:{MARKER}@ADDRESS?region=us-east-1&account=000000000000&tls=false",
    "pubsub": "pubsub://ADDRESS/bothends?emulator=true",
    "servicebus": f"servicebus://user:{MARKER}@ADDRESS?tls=false",
    "mqtt": f"mqtt://{MARKER}@ADDRESS",
}
"""A URL with each kind of secret that the broker takes. Pub/Sub takes none."""
PROCESSES = {"relay", "work", "run", "web"}
WITHOUT_SETTINGS = {"init", "plan", "check", "demo"}


@contextmanager
def receiver() -> Iterator[tuple[str, list[str]]]:
    """A server that takes alerts at /alerts, and answers everything else with 503. Gives its address and the alerts."""
    alerts = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
            if is_alert := self.path.startswith("/alerts"):
                alerts.append(body)
            self.send_response(200 if is_alert else 503)
            self.end_headers()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_port}", alerts
        finally:
            server.shutdown()
            thread.join(HANG_S)


def fetched(url: str) -> str:
    try:
        answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=HANG_S)
    except urllib.error.HTTPError as refusal:
        answer = refusal
    with answer:
        return answer.read().decode()


@contextmanager
def process(folder: Path, output: dict[str, str], *arguments: str, **variables: str) -> Iterator[Running]:
    """Runs a command that serves metrics, and adds these, its probes and its log to ``output``."""
    settings = {name: value for name, value in os.environ.items() if name.startswith("BOTHENDS_")}
    running = Running(folder, *arguments, **settings, **variables)
    try:
        [served] = until(lambda: running.lines("metrics_served"), said=running.log.read_text)
        yield running
        for path in ("/metrics", "/livez", "/readyz"):
            output[f"{arguments[0]} {path}"] = fetched(served["url"].replace("/metrics", path))
    finally:
        running.process.terminate()
        running.process.wait(2 * HANG_S)
    output[f"the log of {arguments[0]}"] = running.log.read_text()


def of_every_command(capsys: pytest.CaptureFixture[str], name: str) -> dict[str, str]:
    """Runs each command as text and as JSON. None is confirmed, so that all of them find the same data."""
    values = {"id": "1", "ids": "1", "consumer": f"{name}.maps", "key": "o-1", "to": "earliest", "until": "1h"}
    output = {}
    for full, command in commands():
        if (verb := full.removeprefix("bothends ")) in PROCESSES | WITHOUT_SETTINGS:
            continue
        arguments = verb.split() + {"trace": ["first"], "erase": ["--key", "o-1"]}.get(verb, [])
        for parameter in (parameter for parameter in command.params if parameter.required):
            option = parameter.opts[:1] if parameter.param_type_name == "option" else []
            arguments += [*option, values.get(parameter.name, "1")]
        for line in (arguments, [*arguments, "--json"]):
            cli.run(line)
            output[" ".join(line)] = "".join(capsys.readouterr())
    return output


def of_every_page(name: str) -> dict[str, str]:
    application = web.app(*load("secretive").services, login=lambda request: web.User("anna", "operator"))
    client = TestClient(application)
    queries = {"consumer": f"consumer={name}.maps", "key": f"consumer={name}.maps&key=o-1", "message": "id=first"}
    with closing(application.backend):
        paths = [route.path.format(service=name, id=1) for route in ROUTES if route.method == "GET"]
        return {path: client.get(f"{path}?{queries.get(path.rpartition('/')[2], '')}").text for path in paths}


def leaks(output: dict[str, str]) -> dict[str, str]:
    return {place: text[max(0, at - 150) : at + 50] for place, text in output.items() if (at := text.find(MARKER)) >= 0}


@pytest.fixture
def name(project: Path, topic_prefix: str) -> str:
    (project / "secretive.py").write_text(APP.replace("NAME", name := topic_prefix.strip(".-_")))
    (project / "bothends.toml").write_text('app = "secretive"\npartitions = 1\nlog_level = "debug"\nalert_after_s = 0\n')
    return name


@pytest.fixture
def alerts(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Plants the marker in all secret settings but the database and the broker, and gives the alerts that are posted."""
    with receiver() as (address, posted):
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        monkeypatch.setenv("MAPS_URL", f"http://user:{MARKER}@{address}/geocode?city=Ghent&api_key={MARKER}")
        monkeypatch.setenv("BOTHENDS_ALERT_WEBHOOK_URL", f"http://{address}/alerts/{MARKER}")
        monkeypatch.setenv("BOTHENDS_REGISTRY_URL", f"http://user:{MARKER}@{address}")
        monkeypatch.setenv("BOTHENDS_WEB_TOKENS", f"anna:operator:{MARKER * 4}")
        yield posted


def at_server(template: str, server_url: str) -> str:
    """Returns one of ``BROKERS`` for a test server. Most of these accept any password."""
    server = urlsplit(server_url)
    url = template.replace("ADDRESS", server.netloc.rpartition("@")[2]).replace("/events?", f"{server.path}?")
    if server.scheme in ("amqp", "servicebus"):
        return url.replace(f"user:{MARKER}", f"{server.username}:{server.password}")
    return url.replace("user:", f"{server.username or 'default'}:")


def search_all_output(bothends: Cli, capsys: pytest.CaptureFixture[str], name: str, alerts: list[str], awaited: str) -> dict:
    """Runs the application until its log has ``awaited`` and an alert has been posted. Fails if any output has the marker."""
    output: dict[str, str] = {}
    (spans := bothends.folder / "spans").touch()
    with ExitStack() as stack:
        run = stack.enter_context(process(bothends.folder, output, "run", "--metrics-port", "0", SPANS=str(spans)))
        until(lambda: awaited in run.log.read_text(), said=run.log.read_text)
        metrics = stack.enter_context(process(bothends.folder, output, "metrics", "--port", "0"))
        until(lambda: alerts, said=metrics.log.read_text)
    output |= of_every_command(capsys, name) | of_every_page(name) | {"alerts": str(alerts), "spans": spans.read_text()}
    assert leaks(output) == {}
    return output


@pytest.mark.slow
@pytest.mark.parametrize("broker", ["embedded", *(pytest.param(name, marks=pytest.mark.needs(name)) for name in BROKERS)])
def test_a_failing_handler_shows_no_secret(broker, request, pg_database, bothends, capsys, monkeypatch, name, alerts):
    database = "sqlite" if broker == "embedded" else "postgresql"
    if broker == "embedded":
        urls = "sqlite:///shop.db", "embedded:///events.db"
    else:
        server = pg_database if broker == "postgresql" else request.getfixturevalue(f"{broker}_url")
        urls = at_server(BROKERS["postgresql"], pg_database), at_server(BROKERS[broker], server)
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", urls[0])
    monkeypatch.setenv("BOTHENDS_BROKER_URL", urls[1])
    bothends("schema", "apply")
    bothends("topics", "create")
    declared = runpy.run_path("secretive.py")
    with closing(sqlite3.connect("shop.db") if database == "sqlite" else psycopg.connect(pg_database)) as connection:
        connection.execute("begin immediate" if database == "sqlite" else "select")
        declared["service"].outbox.add(connection, declared["Placed"]("o-1"), id="first")
        connection.commit()

    output = search_all_output(bothends, capsys, name, alerts, "message_dead")

    for place in ("dead show 1 --json", f"/api/dead-letters/{name}/1", "spans"):
        assert "geocode?city=Ghent&api_key=***" in output[place]


@pytest.mark.slow
@pytest.mark.parametrize("broker", BROKERS)
def test_an_unreachable_broker_shows_no_secret(broker, nobody, bothends, capsys, monkeypatch, name, alerts):
    monkeypatch.setattr("bothends.admin.console._PING_S", 0.05)
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", "sqlite:///shop.db")
    monkeypatch.setenv("BOTHENDS_BROKER_URL", BROKERS[broker].replace("ADDRESS", nobody))
    bothends("schema", "apply")

    output = search_all_output(bothends, capsys, name, alerts, nobody)

    for place in ("config", "/settings", "doctor"):
        assert nobody in output[place]


@pytest.mark.slow
@pytest.mark.parametrize(
    "broker", [pytest.param(name, marks=pytest.mark.needs(name)) for name in ("amqp", "redis", "postgresql")]
)
def test_a_refused_login_shows_no_secret(broker, request, bothends, capsys, monkeypatch, name, alerts):
    address = urlsplit(request.getfixturevalue(f"{broker}_url")).netloc.rpartition("@")[2]
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", "sqlite:///shop.db")
    monkeypatch.setenv("BOTHENDS_BROKER_URL", BROKERS[broker].replace("ADDRESS", address))
    bothends("schema", "apply")

    output = search_all_output(bothends, capsys, name, alerts, address)

    assert output["topics create"].startswith("error: ")


@pytest.mark.slow
def test_an_unreachable_database_shows_no_secret(nobody, bothends, capsys, monkeypatch, name, alerts):
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", BROKERS["postgresql"].replace("ADDRESS", nobody))
    monkeypatch.setenv("BOTHENDS_BROKER_URL", "embedded:///events.db")

    output = search_all_output(bothends, capsys, name, alerts, "PostgreSQL cannot be used")

    assert "PostgreSQL cannot be used" in output["dead list"]


WRONG = [
    MARKER,
    f"host=ADDRESS password={MARKER}",
    f"https://ADDRESS/hooks/{MARKER}",
    f"Endpoint=sb://ADDRESS/;SharedAccessKey={MARKER}",
    f"servicebus://Endpoint=sb://ADDRESS/;SharedAccessKey={MARKER}",
    f"kafka://ADDRESS?security.protocol=SASL_PLAINTEXT&sasl.mechanism=OAUTHBEARER&sasl.oauthbearer.method={MARKER}%3D",
    f"kafka://ADDRESS?ssl.engine.id={MARKER}&builtin.features={MARKER}",
    f"amqp://ADDRESS?ssl_options=%7B'password':{MARKER}%7D",
    f"amqp://ADDRESS?ssl_options=%7B'{MARKER}",
    f"amqp://ADDRESS?client_properties='{MARKER}'",
    f"redis://ADDRESS?ssl_password={MARKER}",
    f"embedded://user:{MARKER}@ADDRESS/events.db",
    f"embedded:///events.db?key={MARKER}",
    f"memory://name?key={MARKER}",
    f"memqueue://name?key={MARKER}",
    f"postgresql://ADDRESS/shop?sslmode=require?password={MARKER}",
    f"postgresql://ADDRESS/shop&password={MARKER}",
    f"postgresql://ADDRESS?password={MARKER}@",
    f"postgresql://user:{MARKER}%zz@ADDRESS/shop",
    f"postgresql://user:a@{MARKER}@ADDRESS/shop",
    *(f"{scheme}://ADDRESS?unknown={MARKER}" for scheme in BROKERS),
    *(f"{scheme}://user:{MARKER}" for scheme in BROKERS),
    *(
        f"{scheme}://user:{password}@ADDRESS"
        for scheme in ("kafka", "amqp", "redis")
        for password in (f"{MARKER}/a", f"{MARKER}?a", f"{MARKER}#a", f"[{MARKER}]", f"{MARKER}\uff0f", f"a@b/{MARKER}")
    ),
]
"""URLs with typing mistakes, and with settings that a client library refuses and quotes."""


@pytest.mark.parametrize("variable", ["BOTHENDS_BROKER_URL", "BOTHENDS_DATABASE_URL", "BOTHENDS_BROKER_URL_FILE"])
def test_a_refused_url_shows_no_secret(variable, nobody, bothends, capsys, monkeypatch):
    bothends("schema", "apply")
    output = {}
    for url in WRONG:
        monkeypatch.setenv(variable, url.replace("ADDRESS", nobody))
        cli.run(["config"])
        with pytest.raises(BothendsError) as refusal:
            cli.run(["--debug", *(["topics", "create"] if "BROKER" in variable else ["dead", "list"])])
        output[url] = "".join([*capsys.readouterr(), *traceback.format_exception(refusal.value)])
    assert leaks(output) == {}
