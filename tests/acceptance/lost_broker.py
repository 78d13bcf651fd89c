"""A broker loses what it has confirmed, amid a month of real orders. The runbook's commands alone must bring back exact sums.

The demo's shop runs with ``outbox_keep``. The inventory's workers are down while the second third of the orders is published,
so these wait at the broker. It is hit while the last third is placed and the other workers read.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import redis

from bothends.admin.status import outbox_status
from bothends.demo import names
from bothends.demo.deployment import PARTITIONS, DemoDeployment
from bothends.demo.operator import SimulatedDemoOperator, workers_alive
from bothends.demo.producer import DemoOrderSource
from bothends.demo.report import DemoProgressDisplay
from bothends.demo.run import DemoOptions, _DemoRun
from bothends.stores.steps import run
from tests.acceptance.ground import ROOT, server_url
from tests.conftest import fresh_database
from tests.ports import reserved_port
from tests.suite.services import ORDERS
from tests.waiting import until

sys.path.append(str(ROOT / "scripts"))

from serving.machine import HOST
from serving.mqtt import Mosquitto
from serving.redis import Redis
from serving.service import Service

MONTH = ORDERS / "2010-12.csv.gz"
BEHIND = "inventory.stock"
LOSS_FINDINGS = ("events_missing", "manifests_missing", "not_verified", "topic_lost", "position_lost", "dead_letters")
Hit = Callable[[DemoDeployment], None]


def redis_flushed(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    def flush(deployment: DemoDeployment) -> None:
        with redis.Redis(HOST, server.ports[0]) as client:
            client.flushall()

    with _own(_OwnRedis) as server:
        return _prove(pg, tell, f"redis://{HOST}:{server.ports[0]}", flush)


def topic_deleted(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    def make_anew(deployment: DemoDeployment) -> None:
        topic = deployment.topics["orders"]
        deployment.broker.delete_topic(topic)
        until(lambda: deployment.broker.create_topic(topic, PARTITIONS))  # Kafka deletes in the background

    return _prove(pg, tell, os.environ["BOTHENDS_TEST_KAFKA_URL"], make_anew)


def mosquitto_killed(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    def kill(deployment: DemoDeployment) -> None:
        pid = server.pid()
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        until(lambda: server.pid() is None)
        _start(server)

    with _own(_OwnMosquitto) as server:
        return _prove(pg, tell, f"mqtt://{HOST}:{server.ports[0]}", kill)


class _Own(Service):
    """A server with the tests' settings, and a port and folder of its own."""

    def __init__(self, folder: Path, port: int) -> None:
        self._folder, self.name, self.ports, self.urls = folder, folder.name, (port,), {"BOTHENDS_PROVE_URL": ""}

    @property
    def home(self) -> Path:
        return self._folder


class _OwnRedis(_Own, Redis):
    pass


class _OwnMosquitto(_Own, Mosquitto):
    pass


@contextmanager
def _own(kind: type[_Own]) -> Iterator[Service]:
    with tempfile.TemporaryDirectory(prefix="bothends-broker-") as folder, reserved_port() as port:
        server = kind(Path(folder), port)
        server.install()
        try:
            _start(server)
            yield server
        finally:
            server.stop()


def _start(server: Service) -> None:
    server.start()
    until(lambda: server.pid() is not None and server.answers())


def _prove(pg: int, tell: Callable[[str], None], broker: str, hit: Hit) -> dict[str, Any]:
    if not MONTH.exists():
        raise SystemExit(f"this case needs {MONTH}; set BOTHENDS_TEST_ORDERS to the folder of the Online Retail months")
    with fresh_database(server_url(pg)) as url, tempfile.TemporaryDirectory(prefix="bothends-prove-") as folder:
        deployment = DemoDeployment(names.new_run(), Path(folder), url, broker, outbox_keep=True)
        options = DemoOptions(DemoOrderSource([str(MONTH)], 1, 0), "none", url, broker)
        with closing(deployment):
            try:
                with _HitRun(options, _Telling(tell), deployment, hit) as shop:
                    result = shop.to_the_end()
            finally:
                deployment.remove()
    shown = (
        "events",
        "charges",
        "duplicates",
        "lost",
        "double_effects",
        "order_violations",
        "unexpected",
        "wrong_sums",
        "dead",
        "parked",
        "problems",
    )
    found = {name: getattr(result, name) for name in shown} | shop.figures
    return found | {"ok": result.ok and found["lost_by_the_broker"] > 0 and not set(found["health_after"]) & set(LOSS_FINDINGS)}


class _Telling(DemoProgressDisplay):
    def __init__(self, tell: Callable[[str], None]) -> None:
        super().__init__(as_json=True)
        self._tell = tell

    def note(self, text: str) -> None:
        self._tell(text)

    def phase(self, name: str) -> None:
        self._tell(name)

    def command(self, line: str) -> None:
        self._tell(f"$ {line}")


class _HitRun(_DemoRun):
    def __init__(self, options: DemoOptions, report: DemoProgressDisplay, deployment: DemoDeployment, hit: Hit) -> None:
        super().__init__(options, report, deployment, options.source.orders())
        self._hit = hit
        self.figures: dict[str, Any] = {}

    def _play(self) -> bool:
        operator, since = self._operator(), datetime.now(UTC)

        def story() -> None:
            self._lose(operator)
            self._follow_the_runbook(operator, since)

        whole = self._operated(story)
        self.figures |= {
            "commands": operator.commands,
            "late": sum(map(len, operator.late.values())),
            "named_later": sum(map(len, operator.named.values())),
            "health_after": _health(operator),
        }
        return whole

    def _lose(self, operator: SimulatedDemoOperator) -> None:
        third, behind = len(self._orders) // 3, self._fleet.processes["work-inventory"]
        operator.until("the workers have started", lambda: workers_alive(self._deployment))
        self._start_producers(0, third)
        operator.until("the first third is handled", lambda: not self._still_placing() and self._handled() == third)
        behind.begin_stop()
        operator.until("the inventory's workers have stopped", behind.has_stopped)
        self._start_producers(third, 2 * third)
        operator.until("the second third is published", lambda: not self._still_placing() and not self._unpublished())
        self._start_producers(2 * third)
        until(lambda: self._counts()[0] > 2 * third)
        placed, effects = self._counts()
        self._hit(self._deployment)
        hit_at = time.monotonic()
        self._report.note(f"the broker is hit: {placed} of {len(self._orders)} orders placed, {effects} of {self._due} effects")
        self.figures |= {"placed_at_the_hit": placed, "effects_at_the_hit": effects, "effects_due": self._due}
        behind.start()
        operator.until("all orders are placed", lambda: not self._still_placing())
        found: list[str] = []

        def is_noticed() -> bool:
            found[:] = _health(operator)
            return bool(set(found) - {"no_worker"})  # the inventory's may still be starting

        operator.until("health has a finding", is_noticed)
        self._report.note(f"health finds: {', '.join(found)}")
        self.figures |= {"health_before": found, "noticed_s": round(time.monotonic() - hit_at, 1)}

    def _follow_the_runbook(self, operator: SimulatedDemoOperator, since: datetime) -> None:
        began = time.monotonic()
        self._fleet.stop()
        self.figures["lost_by_the_broker"] = self._never_handled()
        for command in ("topics recover", f"outbox resend --first --all-consumers --since {since:%FT%TZ}"):
            for line in operator.do(f"bothends {command}"):
                self._report.note(f"  {line}")
        self._fleet.start()
        operator.repair()
        self.figures["repair_s"] = round(time.monotonic() - began, 1)

    def _handled(self) -> int:
        return self._deployment.shops["inventory"].count_effects(self._counting["inventory"], BEHIND)

    def _never_handled(self) -> int:
        """Orders of the second third, all confirmed before the hit, that have not reached the inventory since."""
        third = len(self._orders) // 3
        rows = self._deployment.shops["inventory"].effects(self._counting["inventory"], BEHIND)
        handled = {invoice for _, _, invoice, _ in rows}
        return sum(order.invoice not in handled for order in self._orders[third : 2 * third])

    def _unpublished(self) -> int:
        store = self._deployment.store("orders")
        with closing(store.connect(name="prove")) as connection:
            status = run(outbox_status(store.admin), connection)
        return int(status["waiting"] + status["held"])


def _health(operator: SimulatedDemoOperator) -> list[str]:
    """The kinds of findings."""
    done = operator.ask("bothends health --json")
    assert done.stdout, done.stderr
    return sorted({one["kind"] for one in json.loads(done.stdout)["findings"]})
