"""The supervisor's port, asked by curl."""

import json
import os
import signal
import socket
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import pytest

from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.errors import ConfigError
from bothends.runtime.probes import LOOKS
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.telemetry.metrics import OF_DATABASES
from bothends.telemetry.port import CLIENTS_MAX, serving
from tests.cli.test_processes import APP, Project
from tests.telemetry.metrics.scraping import address, curl, samples
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

FAILING = (
    APP.replace("attempts=5", "attempts=2")
    + """
    if order.n == 2 or (order.n == 1 and ctx.attempt == 1):
        raise ValueError(f"no stock for {order.order_id}")
"""
)
STALLING = (
    APP
    + """
import time
from bothends.engine.relay.lease import LeasedRelayLoop
from bothends.engine.worker import Worker

def stalling(turn):
    def stalled(*args, **named):
        while Path("stall").exists():
            time.sleep(0.01)
        turn(*args, **named)
    return stalled

Worker._poll_once, LeasedRelayLoop._do_iteration = stalling(Worker._poll_once), stalling(LeasedRelayLoop._do_iteration)
"""
)


def test_one_handled_one_retried_and_one_dead_event_and_then_a_kill(project: Project) -> None:
    (project.folder / "shop.py").write_text(FAILING)
    running = project.start("run", "--metrics-port", "0", BOTHENDS_LEASE_S="60")
    url = address(running)
    assert url.startswith("http://127.0.0.1:")
    running.until(lambda: curl(f"{url}/readyz") == (200, "ok\n"))
    processed = "messages_total{consumer=shop.stock,outcome=processed}"
    wanted = {
        "relay_published_total{destination=shop.events,outcome=published}": 3,
        processed: 2,
        "messages_total{consumer=shop.stock,outcome=parked}": 2,
        "messages_total{consumer=shop.stock,outcome=dead}": 1,
        "handler_attempts_total{consumer=shop.stock,outcome=ok}": 2,
        "handler_attempts_total{consumer=shop.stock,outcome=error}": 3,
        "delivery_latency_seconds_count{consumer=shop.stock}": 2,
        "delivery_latency_seconds_bucket{consumer=shop.stock,le=3600.0}": 2,
    }

    def scrape() -> dict[str, float]:
        return samples(curl(f"{url}/metrics")[1])

    first = scrape()
    assert {name for name, value in first.items() if value} <= {"process_live", "process_ready"}
    assert not {name.partition("{")[0] for name in first} & set(OF_DATABASES)
    project.place(0, 3)
    running.until(lambda: wanted.items() <= scrape().items())
    assert scrape().keys() == first.keys()  # each was there at 0, and no key or error has become a label
    assert scrape()["handler_duration_seconds_count{consumer=shop.stock,handler=reserve,outcome=error}"] >= 3
    assert {
        "name": "bothends_dead_letters",
        "labels": {"consumer": "shop.stock", "reason": "handler_error"},
        "value": 1,
    } in json.loads(project.call("metrics", "--json"))

    [worker] = [line["pid"] for line in running.lines("ready") if line["role"] == "work"]
    os.kill(worker, signal.SIGKILL)
    running.until(lambda: scrape()["process_restarts_total{child=work-0}"] >= 1)
    assert wanted.items() <= scrape().items()
    assert curl(f"{url}/livez")[0] == 200
    project.place(3, 1)
    running.until(lambda: scrape()[processed] == 3)
    running.stop()


def test_a_dead_loop_is_told_from_a_database_that_is_away(project: Project, pg_database: str) -> None:
    (project.folder / "shop.py").write_text(STALLING)
    apply(open_store(pg_database))
    real = urlsplit(pg_database)
    with closing(ProxyProcessController({"db": TcpAddress(real.hostname, real.port or 5432)})) as proxies:
        netloc = "{}@{}:{}".format(real.netloc.rpartition("@")[0], *proxies.addresses["db"])
        running = project.start(
            "run",
            "--database",
            real._replace(netloc=netloc).geturl(),
            "--source",
            "poll",
            BOTHENDS_METRICS_PORT="0",
            BOTHENDS_STUCK_S="1",
            BOTHENDS_LOG_LEVEL="debug",
        )
        url = address(running)
        running.until(lambda: curl(f"{url}/readyz")[0] == 200)

        (project.folder / "stall").touch()
        running.until(lambda: curl(f"{url}/livez") == (503, "relay: relay shop is stuck\nwork-0: worker shop.stock is stuck\n"))

        proxies.cut("db")  # now the same standstill may be the database's fault
        running.until(
            lambda: (
                curl(f"{url}/readyz")
                == (503, "relay: the database of shop is not responding\nwork-0: the database of shop is not responding\n")
            )
        )
        running.until(lambda: len(running.lines("probe_failed")) > 4 * LOOKS)
        assert curl(f"{url}/livez") == (200, "ok\n")

        (project.folder / "stall").unlink()
        proxies.restore("db")
        running.until(lambda: curl(f"{url}/readyz")[0] == 200)
        running.stop()


def test_idle_clients_fail_no_probe_and_a_taken_port_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.telemetry.port._MetricsRequestHandler.timeout", 2 * HANG_S)
    with serving("127.0.0.1", 0, str) as url, ExitStack() as stack:
        port = urlsplit(url).port
        idle = [stack.enter_context(socket.create_connection(("127.0.0.1", port), HANG_S)) for _ in range(CLIENTS_MAX + 1)]
        assert curl(url.replace("metrics", "livez?verbose")) == (200, "ok\n")
        assert idle[0].recv(1) == b""
        assert curl(f"{url}/other")[0] == 404
        with pytest.raises(ConfigError, match="its own port"):
            stack.enter_context(serving("127.0.0.1", port, str))
