"""Runs one demo, from empty databases to the audit.

The run counts the events and messages that are still pending, from the first outbox to the last consumer.

Once no more orders are placed, a stage stays empty if all stages before it are empty. So the run has ended if a single pass
over the stages, in the direction in which events flow, finds each of them empty.
"""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bothends.brokers.contract import Lag, queues_for
from bothends.demo import names
from bothends.demo.audit import DemoEffectLogRow, audit
from bothends.demo.deployment import DemoDeployment, address_of
from bothends.demo.export import write_export
from bothends.demo.fault_injector import DemoFaultInjector, Kind, lost_positions, plan_faults
from bothends.demo.gateway import read_charges
from bothends.demo.losses import DemoEventLossScenario, ledger_of
from bothends.demo.names import APP
from bothends.demo.operator import DemoOperatorGaveUpError, SimulatedDemoOperator
from bothends.demo.orders import InvalidOrders, Order
from bothends.demo.processes import DemoProcessGroup, terminate_with_parent
from bothends.demo.producer import DemoOrderShard, DemoOrderSource
from bothends.demo.proxies import ProxyProcessController, TcpAddress
from bothends.demo.report import DemoProgressDisplay, DemoResult
from bothends.demo.shop import Connection as ShopConnection
from bothends.stores.connection import Connection
from bothends.stores.dialect import quoted_schema
from bothends.stores.steps import Sql, run

STUCK_S = 120.0
"""Seconds without any progress after which a demo run is stopped and fails."""
_QUIET_S = 5.0
"""Seconds without a delivery after which queues that cannot be counted are taken to be empty, once all effects are there."""
_TICK_S = 0.1
_TICK_SHARE = 20
"""Pause between two counts, as a multiple of the time that the last one took, since counting loads the database."""
_LOOK_EVERY_S = 1.0
_PRODUCERS = 2


@dataclass(frozen=True)
class DemoOptions:
    """The command-line options of ``bothends demo``."""

    source: DemoOrderSource
    faults: Kind = "crash"
    database: str | None = None
    broker: str | None = None
    export: Path | None = None
    keep: bool = False
    relay_source: str = "auto"


def run_demo(options: DemoOptions, report: DemoProgressDisplay) -> DemoResult:
    """Runs the demo, audits its results, and removes its databases, topics and files unless ``options.keep`` is set.

    Raises InvalidOrders, BothendsError, OSError and RuntimeError, which the command line turns into an error message.
    """
    orders = options.source.orders()
    if not orders:
        raise InvalidOrders("the input contains no orders")
    folder = Path(tempfile.mkdtemp(prefix="bothends-demo-"))
    deployment = DemoDeployment(
        names.new_run(),
        folder,
        options.database,
        options.broker or "",
        relay_source=options.relay_source,
        outbox_keep=options.faults == "loss",
    )
    try:
        with _DemoRun(options, report, deployment, orders) as run:
            result = run.to_the_end()
        if options.keep:
            servers = ", ".join(filter(None, (options.database, options.broker)))
            report.note(f"kept: {folder}" + (f"; {deployment.run}* on the servers" if servers else ""))
        return result
    finally:
        try:
            if options.keep:
                deployment.remove_logs()
            else:
                deployment.remove()
        finally:
            deployment.close()
            if not options.keep:
                shutil.rmtree(folder, ignore_errors=True)


class _DemoRun:
    """One run of the demo: starts its processes, injects the planned faults, waits for the end and audits the results."""

    def __init__(
        self, options: DemoOptions, report: DemoProgressDisplay, deployment: DemoDeployment, orders: list[Order]
    ) -> None:
        self._options = options
        self._report = report
        self._deployment = deployment
        self._orders = orders
        self._charged = sum(order.charge is not None for order in orders)
        self._due = 3 * len(orders) + self._charged
        self._ledger = deployment.folder / "charges.jsonl"
        self._result = DemoResult(events=len(orders), run=deployment.run, seed=options.source.seed)
        self._fleet = DemoProcessGroup(deployment.folder / "logs")
        self._proxies: ProxyProcessController | None = None
        self._gateway: subprocess.Popen[str] | None = None
        self._producers: list[subprocess.Popen[bytes]] = []
        self._counting: dict[str, ShopConnection] = {}
        self._last = DemoBacklogCounts()
        self._marks: dict[str, str] = {}
        self._stuck_s = STUCK_S
        lost = lost_positions(options.source.seed, len(orders)) if options.faults == "loss" else []
        self._lost = [orders[position].invoice for position in lost]
        self._late: dict[str, set[str]] = {}
        """By consumer, the ids of the events that were redriven although they were late."""

    def __enter__(self) -> _DemoRun:
        try:
            self._begin()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in self._producers:
            process.kill()
            process.wait()
        self._fleet.stop()
        if self._proxies is not None:
            self._proxies.close()
        if self._gateway is not None:
            assert self._gateway.stdin is not None
            self._gateway.stdin.close()
            self._gateway.wait()
        for db in self._counting.values():
            db.close()

    def _begin(self) -> None:
        self._report.phase("preparing databases and topics")
        self._deployment.folder.joinpath("logs").mkdir()
        self._sweep()
        self._deployment.prepare()
        addresses = self._start_proxies()
        environ = self._deployment.environ(addresses)
        command = [sys.executable, "-m", "bothends.demo.gateway", str(self._ledger)]
        self._gateway = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self._gateway.stdout is not None
        environ["DEMO_GATEWAY_URL"] = self._gateway.stdout.readline().strip()
        relays = [["bothends", "relay", APP]] * 2
        if self._lost:
            relays = [
                ["bothends.demo.lossy_relay", str(ledger_of(self._deployment)), *self._lost],
                ["bothends", "relay", APP, "--service", "payments"],
            ]
        for n, command in enumerate(relays, 1):
            self._fleet.add(f"relay-{n}", command, environ, self._deployment.folder)
        for service in ("inventory", "payments", "analytics"):
            command = ["bothends", "work", APP, "--service", service]
            self._fleet.add(f"work-{service}", command, environ, self._deployment.folder)
        for process in self._fleet.processes.values():
            process.tied = True
        self._environ = environ
        self._counting = {service: self._deployment.connect(service) for service in names.SERVICES}

    def _sweep(self) -> None:
        """Removes the replication slots of killed runs, which would fill the server's disk."""
        if self._options.database is not None:
            from bothends.demo.deployment import sweep

            for slot in sweep(self._options.database):
                self._report.note(f"dropped the replication slot {slot}, which a killed demo had left behind")

    def _start_proxies(self) -> dict[str, TcpAddress]:
        """Starts the proxies if outages are planned. Otherwise all processes connect directly."""
        if self._options.faults not in ("outage", "all"):
            return {}
        to: dict[str, TcpAddress] = {}
        for name, url in (("database", self._options.database), ("broker", self._options.broker)):
            if url and (address := address_of(url)):
                to[name] = address
        if not to:
            return {}
        kafka = ["broker"] if (self._options.broker or "").startswith("kafka:") else []
        self._proxies = ProxyProcessController(to, kafka=kafka)
        return self._proxies.addresses

    def to_the_end(self) -> DemoResult:
        self._report.phase("orders are placed, relayed and handled")
        started = time.monotonic()
        self._fleet.start()
        seed = self._options.source.seed
        consumers = [consumer for consumer in names.CONSUMERS if consumer != names.CONFIRMED]
        faults = plan_faults(self._options.faults, seed, len(self._orders), list(self._fleet.processes), consumers)
        injector = DemoFaultInjector(
            faults, self._deployment, self._fleet, self._proxies, self._environ, self._report, random.Random(seed)
        )
        try:
            settled = self._play() and self._wait(injector)
        finally:
            injector.close()
        result = self._result
        result.seconds = round(time.monotonic() - started, 2)
        result.events_per_second = round(len(self._orders) / result.seconds, 1)
        result.kills = injector.kills
        result.acks_lost = injector.acks_lost
        result.outages = injector.outages
        result.problems += injector.not_done()
        self._report.phase("stopping")
        self._fleet.stop()
        self._audit(settled)
        return result

    def _play(self) -> bool:
        """Starts placing the orders. With ``--faults loss``, runs the whole loss scenario, and returns False if its operator
        gave up."""
        if not self._lost:
            self._start_producers()
            return True
        operator = self._operator()
        place = partial(self._start_producers, among=1)  # so that events are published in the order of the input
        losses = DemoEventLossScenario(
            self._deployment, operator, self._report, len(self._orders), self._lost, place, self._still_placing
        )
        whole = self._operated(losses.play)
        self._result.loss, problems = losses.outcome()
        self._result.problems += problems
        return whole

    def _operator(self) -> SimulatedDemoOperator:
        operator = SimulatedDemoOperator(
            self._deployment, self._fleet, self._environ, self._report, self._due, lambda: self._counts()[1]
        )
        self._late = operator.late
        return operator

    def _operated(self, story: Callable[[], None]) -> bool:
        try:
            story()
        except DemoOperatorGaveUpError as error:
            self._last = count_pending(self._deployment)
            self._result.problems.append(f"{error}: {self._last}")
            return False
        return True

    def _start_producers(self, begin: int = 0, end: int | None = None, *, among: int = _PRODUCERS) -> None:
        url = self._environ["BOTHENDS_ORDERS_DATABASE_URL"]
        for n in range(among):
            share = DemoOrderShard(self._options.source, n, among, url, begin, end)
            with self._deployment.folder.joinpath("logs", f"producer-{len(self._producers)}.log").open("ab") as log:
                command = terminate_with_parent([sys.executable, "-m", "bothends.demo.producer", share.to_json()])
                producer = subprocess.Popen(command, env=self._environ, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
                self._producers.append(producer)

    def _wait(self, injector: DemoFaultInjector) -> bool:
        """Waits until every event has been handled (True), or until there was no progress for too long (False)."""
        moved_at = looked_at = time.monotonic()
        before: object = None
        counting_s = 0.0
        while True:
            time.sleep(max(_TICK_S, _TICK_SHARE * counting_s))
            self._fleet.tend()
            began = time.monotonic()
            placed, effects = self._counts()
            counting_s = time.monotonic() - began
            progress = effects / self._due
            self._report.progress(progress)
            injector.tick(progress)
            now = time.monotonic()
            placing = self._still_placing()
            if not placing and injector.idle and now - looked_at >= _LOOK_EVERY_S and progress > 0.5:
                looked_at = now
                self._last = count_pending(self._deployment, self._marks)
                if self._last.settled and (not self._last.uncounted or (progress >= 1 and now - moved_at > _QUIET_S)):
                    self._report.progress(1.0)
                    return True
            seen = (placed, effects, self._last, injector.done, self._last.uncounted and self._fleet.outcomes().total())
            if seen != before:
                before = seen
                moved_at = now
            elif now - moved_at > self._stuck_s:
                self._last = count_pending(self._deployment, self._marks)
                self._result.problems.append(f"no progress for {self._stuck_s:.0f} s: {self._last}")
                return False

    def _counts(self) -> tuple[int, int]:
        shops = self._deployment.shops
        placed = shops["orders"].count_orders(self._counting["orders"])
        done = sum(shops[s].count_effects(self._counting[s]) for s in names.SERVICES if s != "orders")
        return placed, done

    def _still_placing(self) -> bool:
        codes = [process.poll() for process in self._producers]
        for n, code in enumerate(codes):
            if code:
                log = self._deployment.folder.joinpath("logs", f"producer-{n}.log").read_text(errors="replace")
                raise RuntimeError(f"producer {n} exited with status {code}:\n{log[-2000:]}")
        return None in codes

    def _audit(self, settled: bool) -> None:
        self._report.phase("auditing")
        deployment = self._deployment
        result = self._result
        effects = {}
        for consumer in names.CONSUMERS:
            service = consumer.partition(".")[0]
            rows = deployment.shops[service].effects(self._counting[service], consumer)
            effects[consumer] = [DemoEffectLogRow(*row) for row in rows]
        charges = read_charges(self._ledger) if self._ledger.exists() else []
        sums = deployment.sums()
        late = {name: {row.invoice for row in effects[name] if row.event_id in ids} for name, ids in self._late.items()}
        late.setdefault(names.CONFIRMED, set()).update(late.get(names.CHARGE, ()))  # a late charge is confirmed late
        findings = audit(self._orders, effects, charges, sums, only_charged=frozenset({names.CONFIRMED}), late=late)
        result.take(findings)
        result.charges = len(charges)
        for consumer, topic in _one_reader_each():
            if not deployment.broker.features.positions:  # a queue keeps no count: this leaves out the copies
                result.published += len(effects[consumer])
                continue
            lags = deployment.broker_of(consumer).lag(deployment.groups[consumer], [deployment.topics[topic]])
            result.published += sum(lag._replace(position=-1).unread for lag in lags)
        result.parked, result.dead = self._last.parked, self._last.dead
        result.sources = self._fleet.sources()
        outcomes = self._fleet.outcomes()
        result.deliveries = outcomes.total()
        result.duplicates, result.conflicts = outcomes["duplicate"], outcomes["conflict"]
        if self._options.export is not None:
            write_export(self._options.export, sums)
        result.judge(settled=settled)


def _one_reader_each() -> list[tuple[str, str]]:
    return [(next(c for c, read in names.CONSUMERS.items() if read == topic), topic) for topic in names.TOPICS]


@dataclass(frozen=True)
class DemoBacklogCounts:
    """How much work is still pending at each stage of the demo's pipeline.

    ``outbox``: events that no broker has confirmed. ``log``: bytes of PostgreSQL's write-ahead log that may still contain
    events. ``lag``: records that a consumer has not finished. ``uncounted``: queues whose broker does not report a backlog.
    """

    outbox: int = 0
    lag: int = 0
    parked: int = 0
    dead: int = 0
    log: int = 0
    uncounted: int = 0

    @property
    def settled(self) -> bool:
        return not (self.outbox or self.log or self.lag or self.parked)

    def __add__(self, other: DemoBacklogCounts) -> DemoBacklogCounts:
        return DemoBacklogCounts(
            self.outbox + other.outbox,
            self.lag + other.lag,
            self.parked + other.parked,
            self.dead + other.dead,
            self.log + other.log,
            self.uncounted + other.uncounted,
        )


def count_pending(deployment: DemoDeployment, marks: dict[str, str] | None = None) -> DemoBacklogCounts:
    """Counts the waiting work of all stages, in the direction in which events move.

    With ``relay_source="message"``, ``marks`` keeps positions of the write-ahead log between the calls. Once a relay has
    read up to such a position, it has published all events.
    """
    from bothends.admin.status import consumer_status, outbox_status

    total = DemoBacklogCounts()
    for producer, topic in (("orders", "orders"), ("payments", "payments")):
        store = deployment.store(producer)
        with closing(store.connect(name="bothends demo")) as connection:
            if deployment.relay_source == "message":  # first, since a relay may move events from the log into the table
                marks = {} if marks is None else marks
                total += DemoBacklogCounts(log=_unread(store.schema, connection, marks, above=total))
            outbox = run(outbox_status(store.admin), connection)
        total += DemoBacklogCounts(outbox=outbox["waiting"] + outbox["held"] + outbox["delayed"], dead=outbox["dead"])
        readers = [consumer for consumer, read in names.CONSUMERS.items() if read == topic]
        for consumer in readers:
            total += _unfinished(deployment, consumer, deployment.topics[topic])
        for service in sorted({consumer.partition(".")[0] for consumer in readers}):
            store = deployment.store(service)
            with closing(store.connect(name="bothends demo")) as connection:
                consumers = run(consumer_status(store.admin), connection)
            consumer_names = {deployment.groups[consumer] for consumer in readers} | set(readers)
            for row in consumers:
                if row["consumer"] in consumer_names:
                    total += DemoBacklogCounts(parked=row["parked"], dead=row["dead"])
    return total


def _unfinished(deployment: DemoDeployment, consumer: str, topic: str) -> DemoBacklogCounts:
    broker = deployment.broker_of(consumer)
    group = deployment.groups[consumer]
    if (queues := queues_for(broker, topic)) is None:
        return DemoBacklogCounts(lag=sum(map(behind, broker.lag(group, [topic]))))
    state = queues.state(group, topic)
    return DemoBacklogCounts(uncounted=1) if state is None or state.waiting is None else DemoBacklogCounts(lag=state.waiting)


def _unread(schema: str, connection: Connection, marks: dict[str, str], *, above: DemoBacklogCounts) -> int:
    """Returns how many bytes of the write-ahead log the relay still has to read to reach the position in ``marks``, or 1 while
    that position is not set.

    The position is recorded once all earlier stages (``above``) are empty, so no event can come after it.
    """
    if schema not in marks:
        if not above.settled:
            return 1
        marks[schema] = connection.execute(Sql("select pg_current_wal_insert_lsn()::text")).rows[0][0]
    result = connection.execute(
        Sql(
            "select greatest(pg_wal_lsn_diff(cast(:mark as pg_lsn), coalesce(position, '0/0')), 0)::bigint "
            f"from {quoted_schema(schema)}.relay_log where messages",
            {"mark": marks[schema]},
        )
    )
    return int(result.rows[0][0])


def behind(lag: Lag) -> int:
    """Returns the number of records in one partition that the group has not finished."""
    return lag.unread
