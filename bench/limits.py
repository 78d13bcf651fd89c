"""Whether limits are obeyed and used, whether others pass a limited tenant, and what a limit costs.

One part at any size: ``python -m bench.limits rate|running|fairness|cost [--events N] [--broker kafka]``. It prints one line
of JSON, and fails if its audit finds a dead letter, or an effect that is missing, double or out of order.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import psycopg

from bench import places
from bench.figures import figure, goal, report
from bench.limited_api import serving
from bothends.brokers import open_broker
from bothends.brokers.contract import Broker, Outgoing

EVENTS = {"rate": 1_000, "running": 1_000, "fairness": 200_000, "cost": 30_000}
EVENTS_QUICK = {"rate": 20, "running": 60, "fairness": 1_000, "cost": 1_000}
WORKERS, PARTITIONS, OTHERS = 3, 6, 16
PER_S, RUNNING, LEASE_S = 10, 3, 4
REPEATED = 1_800
WAIT_S = 600
UNREACHED = "10000000/s"
COSTS: dict[str, dict[str, Any]] = {
    "none": {},
    "rate": {"rate": UNREACHED},
    "tenant": {"rate": UNREACHED, "running": 100, "by": "tenant"},
}
Event = tuple[str, str]
"""Its tenant and its key."""


class Deployment:
    """A database, a topic and real workers."""

    def __init__(self, connection: psycopg.Connection[Any], broker: Broker, variables: dict[str, str]) -> None:
        self._connection = connection
        self._broker = broker
        self._variables = variables
        self._published = 0
        self._numbers: dict[str, list[int]] = defaultdict(list)
        self.workers: list[subprocess.Popen[bytes]] = []

    def start_workers(self, count: int) -> None:
        command = [sys.executable, "-m", "bothends", "work", "--app", "bench.limited_app"]
        for _ in range(count):
            self.workers.append(subprocess.Popen(command, env=self._variables, cwd=Path(__file__).parents[1]))

    def kill(self, member: int) -> None:
        """Kills the supervisor that has this process, and all its children."""
        worker = next(one for one in self.workers if member in _list_processes(one.pid))
        for pid in _list_processes(worker.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        worker.wait()
        self.workers.remove(worker)

    def publish(self, events: Sequence[Event]) -> None:
        publisher = self._broker.publisher("bench")
        for begin in range(0, len(events), 2_000):
            publisher.send(begin + 1, [self._encode(*one) for one in events[begin : begin + 2_000]])
            while not (reports := publisher.poll(WAIT_S)):
                pass
            if reports[0].failures:
                raise SystemExit(f"the broker has refused events: {reports[0].failures}")
        publisher.close(WAIT_S)

    def _encode(self, tenant: str, contact: str) -> Outgoing:
        self._published += 1
        self._numbers[contact].append(self._published)
        body = json.dumps({"tenant": tenant, "contact": contact, "number": self._published}).encode()
        envelope = {"specversion": "1.0", "id": str(self._published), "source": "crm", "type": "contact.changed"}
        headers = [(f"ce_{name}", value.encode()) for name, value in envelope.items()]
        return Outgoing(self._variables["BENCH_TOPIC"], contact.encode(), body, headers)

    def count(self, rows: str) -> int:
        return int(self._connection.execute(f"select count(*) from {rows}").fetchall()[0][0])

    def until(self, what: Callable[[], object], every_s: float = 0.2) -> None:
        deadline = time.monotonic() + WAIT_S
        while not what():
            if time.monotonic() > deadline or any(one.poll() is not None for one in self.workers):
                raise SystemExit("a process that was measured broke or hangs; what it said is above")
            time.sleep(every_s)

    def finish(self) -> None:
        self.until(lambda: self.count("effects") + self.count("bothends.dead_letters") >= self._published)
        self.audit(complete=True)

    def audit(self, *, complete: bool) -> None:
        """Reads only the application's table, and the dead letters. Each key's effects must be its first events, in order."""
        ran = self._connection.execute("select contact, array_agg(number order by seq) from effects group by 1").fetchall()
        faults = {
            "dead": self.count("bothends.dead_letters"),
            "double": self.count("(select 1 from effects group by number having count(*) > 1) twice"),
            "out of order": sum(numbers != self._numbers[contact][: len(numbers)] for contact, numbers in ran),
            "missing": self._published - self.count("effects") if complete else 0,
        }
        if any(faults.values()):
            raise SystemExit(f"the audit has failed: {faults}")

    def cpu_s(self) -> float:
        times = [psutil.Process(pid).cpu_times() for one in self.workers for pid in _list_processes(one.pid)]
        return sum(used.user + used.system for used in times)


def _list_processes(root: int) -> list[int]:
    """Returns the ids of a process and its descendants."""
    with suppress(psutil.NoSuchProcess):
        return [root, *(child.pid for child in psutil.Process(root).children(recursive=True))]
    return []


@contextmanager
def deployed(broker_name: str, limit: dict[str, Any], api_port: int | str = "") -> Iterator[Deployment]:
    with ExitStack() as stack:
        url = stack.enter_context(places.database())
        broker_url = stack.enter_context(places.broker_url(broker_name))
        broker = stack.enter_context(closing(open_broker(broker_url)))
        topic = stack.enter_context(places.topic(broker, PARTITIONS))
        connection = stack.enter_context(psycopg.connect(url, autocommit=True))
        connection.execute("create table effects (seq bigserial, tenant text, contact text, number int)")
        variables = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")} | {
            "BOTHENDS_DATABASE_URL": url,
            "BOTHENDS_BROKER_URL": broker_url,
            "BOTHENDS_GROUP_PREFIX": f"{topic}-",
            "BOTHENDS_LEASE_S": str(LEASE_S),
            "BOTHENDS_LOG_LEVEL": "error",
            "BOTHENDS_RUNTIME_DIR": stack.enter_context(tempfile.TemporaryDirectory(prefix="bothends-bench-")),
            "BENCH_TOPIC": topic,
            "BENCH_LIMIT": json.dumps(limit),
            "BENCH_API": str(api_port),
        }
        deployment = Deployment(connection, broker, variables)
        try:
            yield deployment
        finally:
            while deployment.workers:
                deployment.kill(deployment.workers[0].pid)


def _of_many_tenants(count: int) -> list[Event]:
    return [(f"t{number % 50}", f"c{number % 200}") for number in range(count)]


def _of_repeated_keys(count: int) -> list[Event]:
    """Each key has three events, with those of other keys between them."""
    return [("big", f"r{number // 36}-{number % 12}") for number in range(count)]


def rate(events: int, broker: str) -> dict[str, float]:
    with serving(PER_S, 0.02) as api, deployed(broker, {"rate": f"{PER_S}/s"}, api.server_address[1]) as deployment:
        deployment.publish(_of_many_tenants(events))
        deployment.start_workers(WORKERS)
        deployment.finish()
    return {
        "refused_percent": 100 * api.refused / (api.refused + len(api.accepted)),
        "calls_per_s": (events - 1) / (api.accepted[-1] - api.accepted[0]),
    }


def running(events: int, broker: str) -> dict[str, float]:
    """Halfway the API hangs, and a worker with an open call is killed. The next call can only have its slot."""
    with serving(1_000_000, 0.05) as api, deployed(broker, {"running": RUNNING}, api.server_address[1]) as deployment:
        deployment.publish(_of_many_tenants(events // 2))
        deployment.start_workers(WORKERS)
        deployment.finish()
        api.hangs = True
        deployment.publish(_of_many_tenants(events - events // 2))
        deployment.until(lambda: len(api.open) >= RUNNING)
        calls = len(api.accepted)
        killed_s = time.monotonic()
        deployment.kill(next(iter(api.open.values())))
        deployment.until(lambda: len(api.accepted) > calls)
        api.hangs = False
        deployment.finish()
    return {"most_running": api.most_open, "slot_free_leases": (api.accepted[calls] - killed_s) / LEASE_S}


def fairness(events: int, broker: str) -> dict[str, float]:
    """Each event of the import has a key of its own, which costs most. Since only the first few hundred run, further events
    come before them whose keys repeat, for the audit of order."""
    with deployed(broker, {"rate": f"{PER_S}/s", "running": RUNNING, "by": "tenant"}) as deployment:
        deployment.publish(_of_repeated_keys(REPEATED))
        deployment.publish([("big", f"c{number}") for number in range(events)])
        deployment.publish([(f"t{number}", f"other{number}") for number in range(OTHERS)])
        began_s = time.monotonic()
        deployment.start_workers(WORKERS)
        deployment.until(lambda: deployment.count("effects where tenant <> 'big'") >= OTHERS)
        others_s = time.monotonic() - began_s
        before = deployment.count("effects")
        began_s = time.monotonic()
        deployment.until(lambda: deployment.count("effects") >= before + min(200, events // 50), every_s=0.05)
        per_s = (deployment.count("effects") - before) / (time.monotonic() - began_s)
        deployment.until(lambda: deployment.count("(select 1 from effects group by contact having count(*) > 1) repeated"))
        deployment.audit(complete=False)
    return {"others_s": others_s, "tenant_per_s": per_s}


def cost(events: int, broker: str) -> dict[str, float]:
    """The limits are never reached."""
    found = {}
    for name, limit in COSTS.items():
        with deployed(broker, limit) as deployment:
            deployment.publish(_of_many_tenants(100))
            deployment.start_workers(1)
            deployment.finish()
            before_s = deployment.cpu_s()
            deployment.publish(_of_many_tenants(events))
            deployment.finish()
            found[f"{name}_us"] = 1e6 * (deployment.cpu_s() - before_s) / events
    return found


PARTS = {"rate": rate, "running": running, "fairness": fairness, "cost": cost}
UNITS = {"percent": "%", "per_s": "/s", "running": "calls", "leases": "leases", "_s": "s", "us": "µs"}


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    sizes = EVENTS_QUICK if quick else EVENTS
    measured = []
    for _ in range(rounds or 1):
        found = {name: value for part, run in PARTS.items() for name, value in run(sizes[part], "postgresql").items()}
        measured.append(found | {"others_on_kafka_s": fairness(sizes["fairness"], "kafka")["others_s"]})
    figures = {
        name: figure([one[name] for one in measured], next(unit for end, unit in UNITS.items() if name.endswith(end)), 2)
        for name in measured[0]
    }
    return report(
        "Limits",
        f"""{WORKERS} workers call an API that allows {PER_S} calls in any second. Then they obey `running={RUNNING}`,
        and one is killed amid a call. Then {OTHERS} single events wait behind one tenant's import; their time includes the
        workers' start. The cost is one worker's processor time for an event, with limits that are never reached.""",
        """The handlers are short. A message that is parked and woken costs a transaction of its own, as a retry does.""",
        setting={"workers": WORKERS, "lease_s": LEASE_S, **{f"{part}_events": size for part, size in sizes.items()}},
        figures=figures,
        goals=[
            goal("refused calls", figures["refused_percent"], "at most", 1),
            goal("calls that get through", figures["calls_per_s"], "at least", 9),
            goal("calls at once", figures["most_running"], "at most", RUNNING),
            goal("a killed worker's slot is free", figures["slot_free_leases"], "at most", 2),
            goal("other tenants are done, on PostgreSQL", figures["others_s"], "at most", 60),
            goal("other tenants are done, on Kafka", figures["others_on_kafka_s"], "at most", 60),
        ],
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m bench.limits", description=__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--events", type=int, help="default: the full size")
    parser.add_argument("--broker", default="postgresql", choices=("postgresql", "kafka"))
    asked = parser.parse_args()
    print(json.dumps(PARTS[asked.part](asked.events or EVENTS[asked.part], asked.broker)))
