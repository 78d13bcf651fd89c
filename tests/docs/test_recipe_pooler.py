"""Runs the worked example of docs/how-to/pooler.md behind a real PgBouncer, and counts its connections.

The configuration, the variables and the expected numbers all come from the page. Handlers and web requests wait for an advisory
lock that the test holds, so each of them keeps its connection for as long as the test wants.
"""

import os
import re
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row

from tests.docs.containers import Container, Database, owned_database
from tests.docs.pages import ROOT, blocks
from tests.ports import reserved_port
from tests.waiting import until

pytestmark = [pytest.mark.needs("pgbouncer"), pytest.mark.slow]

PAGE = ROOT / "docs/how-to/pooler.md"
TEXT = PAGE.read_text("utf-8")
FILES = {block.text.split()[1]: block.text for block in blocks(PAGE)}
TABLE = {
    row[0].strip("*"): [[int(number) for number in re.findall(r"\d+", cell)] for cell in row[2:]]
    for row in re.findall(r"^\| (.+?) \|(.*?)\| (.+?) \| (.+?) \|$", TEXT, re.MULTILINE)
    if re.search(r"\d", row[2])
}
"""For each row of the page's arithmetic, the numbers in its last two cells."""
[WORKERS, PER_WORKER, WORK_CLIENTS], [_, HANDLERS, BACKGROUND, WORK_POOL] = TABLE["Workers"]
[WEB_PROCESSES, PER_WEB_PROCESS, WEB_CLIENTS], [WEB_POOL] = TABLE["Web application"]
RELAYS, PER_RELAY, RELAY_CONNECTIONS = TABLE["Relays"][1]
CONSUMERS, ORDERS = 30, 40
APPLICATION = f"""
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
import psycopg
from bothends import Context, Service, event

@event("order.placed", key="order_id", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: int

shop = Service("shop")

def consumer(number):
    @shop.consumer(f"c{{number}}", owner="team", timeout_s=600).handle(OrderPlaced)
    def record(order: OrderPlaced, ctx: Context[psycopg.Connection]) -> None:
        ctx.connection.execute("select pg_advisory_xact_lock_shared(1)")
        ctx.connection.execute("insert into handled values (%s, %s, %s)", (number, order.order_id, os.getpid()))

for number in range({CONSUMERS}):
    consumer(number)

def request(order_id):
    with psycopg.connect(sys.argv[1], prepare_threshold=None, application_name="web") as db:
        db.execute("select pg_advisory_xact_lock_shared(2)")
        shop.outbox.add(db, OrderPlaced(order_id))

if __name__ == "__main__":
    orders = range(int(sys.argv[2]), int(sys.argv[3]))
    with ThreadPoolExecutor(len(orders)) as threads:
        list(threads.map(request, orders))
"""


def variables_of(file: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)", FILES[file], re.MULTILINE))


def test_the_arithmetic_is_right_and_agrees_with_the_files() -> None:
    assert WORKERS * PER_WORKER == WORK_CLIENTS
    assert WORKERS * (HANDLERS + BACKGROUND) == WORK_POOL
    assert WEB_PROCESSES * PER_WEB_PROCESS == WEB_CLIENTS
    assert RELAYS * PER_RELAY == RELAY_CONNECTIONS
    *rows, ([clients], [servers]) = TABLE.values()
    assert [sum(row[column][-1] for row in rows) for column in (0, 1)] == [clients, servers]
    assert servers <= 100 - 3
    ini = FILES["pgbouncer.ini"]
    assert re.findall(r"(\w+) = host.* pool_size=(\d+)", ini) == [("shop_work", str(WORK_POOL)), ("shop_web", str(WEB_POOL))]
    assert clients < int(re.findall(r"max_client_conn = (\d+)", ini)[0])
    assert variables_of("worker.env")["BOTHENDS_CONNECTIONS"] == str(HANDLERS)


class Example:
    """The page's PgBouncer in front of a test database, which has the tables and the topic."""

    def __init__(self, stack: ExitStack, directory: Path, database: Database) -> None:
        self.database, self._stack, self._directory = database, stack, directory
        self._port = stack.enter_context(reserved_port())
        self._start_pgbouncer()
        self._admin = stack.enter_context(
            psycopg.connect(
                self._url("postgresql://shop:PASSWORD@pgbouncer:6432/pgbouncer"),
                autocommit=True,
                prepare_threshold=None,
                row_factory=dict_row,
            )
        )
        self.gate = stack.enter_context(psycopg.connect(database.superuser_url, autocommit=True))
        self.peaks: Counter[str] = Counter()
        (directory / "shop.py").write_text(APPLICATION, "utf-8")
        self.container(variables_of("relay.env")).output_of(["sh", "-c", "bothends schema apply && bothends topics create"])
        database.query("create table handled (consumer int, order_id int, pid int); grant all on handled to public")

    def _start_pgbouncer(self) -> None:
        database, folder = self.database, Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="be-")))
        ini = FILES["pgbouncer.ini"] + "unix_socket_dir =\n"
        for written, local in {
            "host=db port=5432 dbname=shop": f"host={database.host} port={database.port} dbname={database.name}",
            "listen_addr = 0.0.0.0\nlisten_port = 6432": f"listen_addr = 127.0.0.1\nlisten_port = {self._port}",
            "stats_users = shop": f"stats_users = {database.name}",
        }.items():
            assert written in ini
            ini = ini.replace(written, local)
        [users] = re.findall(r"`userlist.txt` contains the line `(.+?)`", TEXT)
        folder.chmod(0o755)
        for name, text in {"pgbouncer.ini": ini, "userlist.txt": users.replace("shop", database.name) + "\n"}.items():
            (folder / name).write_text(text, "utf-8")
            (folder / name).chmod(0o644)
        user = "nobody" if os.geteuid() == 0 else None  # PgBouncer refuses to run as root
        with (folder / "log").open("w") as log:
            command = [os.environ["BOTHENDS_TEST_PGBOUNCER"], "pgbouncer.ini"]
            process = self._stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=log, user=user))
        self._stack.callback(process.kill)
        until(lambda: "process up" in (folder / "log").read_text(), said=(folder / "log").read_text)

    def _url(self, written: str) -> str:
        pooled = re.fullmatch(r"postgresql://shop:PASSWORD@pgbouncer:6432/(\w+)", written)
        if pooled is None:
            return self.database.url(written)
        return f"postgresql://{self.database.name}:PASSWORD@127.0.0.1:{self._port}/{pooled[1]}"

    def container(self, written: dict[str, str]) -> Container:
        """Probes are on, as in the other deployment guides, because they use connections too."""
        variables = {name: self._url(value) if name.endswith("_URL") else value for name, value in written.items()}
        return Container(self._stack, self._directory, {"BOTHENDS_APP": "shop", "BOTHENDS_METRICS_PORT": "9464", **variables})

    def start(self, command: str, count: int, variables: dict[str, str]) -> list[Container]:
        started = [self.container(variables).start(["bothends", command]) for _ in range(count)]
        for container in started:
            container.wait_for(9464, "/readyz")
        return started

    def web_requests(self, first: int, count: int) -> Container:
        """Starts ``count`` concurrent requests, each of which adds an event on a connection of its own."""
        [url] = re.findall(r"The web application connects to `(.+?)`", TEXT)
        return self.container({}).start(["python", "shop.py", self._url(url), str(first), str(first + count)])

    def pool(self, name: str) -> dict[str, Any]:
        return next(row for row in self._admin.execute("show pools") if row["database"] == name)

    def blocked_on(self, lock: int) -> int:
        """Returns how many server connections wait for one of the two advisory locks."""
        here = "database = (select oid from pg_database where datname = current_database())"
        return self._count(f"pg_locks where locktype = 'advisory' and objid = {lock} and not granted and {here}")

    def handled(self) -> int:
        return self._count("handled")

    def _count(self, rows: str) -> int:
        [(count,)] = self.gate.execute(f"select count(*) from {rows}".encode()).fetchall()
        return int(count)

    def sample(self) -> None:
        """Updates the highest number of connections seen so far, for each kind."""
        clients = [row for row in self._admin.execute("show clients") if row["database"] != "pgbouncer"]
        servers = self._admin.execute("show servers").fetchall()
        now = Counter(f"clients of {row['database']}" for row in clients)
        now.update(row["application_name"] for row in clients)
        now.update(f"servers of {row['database']}" for row in servers)
        sessions = self.gate.execute("select client_port from pg_stat_activity where usename = %s", [self.database.name])
        ports = {port for (port,) in sessions}
        servers += self._admin.execute("show servers").fetchall()  # PgBouncer may have opened another one meanwhile
        now["direct"], now["all"] = len(ports - {row["local_port"] for row in servers}), len(ports)
        # Clients also wait while PgBouncer opens server connections, which takes seconds on a busy machine.
        pool = self.pool("shop_work")
        now["seconds waited for a full pool"] = pool["maxwait"] if pool["sv_active"] >= WORK_POOL else 0
        self.peaks |= now

    def until(self, what: Callable[[], object]) -> None:
        """Waits for ``what``, and counts the connections meanwhile."""

        def sampled() -> object:
            self.sample()
            return what()

        until(sampled, said=lambda: f"{self.peaks}; {self.blocked_on(1)} handlers wait, {self.handled()} have finished")


@pytest.fixture
def example(postgresql_url: str, tmp_path: Path) -> Iterator[Example]:
    with owned_database(postgresql_url, "replication") as database, ExitStack() as stack:
        yield Example(stack, tmp_path, database)


def warm_up(example: Example) -> int:
    """Adds events until every worker handles some for many consumers, and returns how many were added."""
    added = 0

    def all_workers_take_part() -> bool:
        nonlocal added
        example.web_requests(added, ORDERS).succeeds()
        added += ORDERS
        until(lambda: example.handled() >= added * CONSUMERS)
        busy = "select pid from handled where order_id >= %s group by pid having count(distinct consumer) > %s"
        return len(example.database.query(busy, added - ORDERS, HANDLERS)) == WORKERS

    until(all_workers_take_part)
    return added


def test_the_numbers_hold_while_every_handler_and_web_request_is_blocked(example: Example) -> None:
    relays = example.start("relay", RELAYS, variables_of("relay.env"))
    workers = example.start("work", WORKERS, variables_of("worker.env"))
    added = warm_up(example)

    example.gate.execute("select pg_advisory_lock(1)")
    example.web_requests(added, ORDERS).succeeds()
    example.until(lambda: example.blocked_on(1) >= WORKERS * HANDLERS)
    example.gate.execute("select pg_advisory_lock(2)")
    web = example.web_requests(added + ORDERS, WEB_CLIENTS)
    example.until(lambda: (example.blocked_on(2), example.pool("shop_web")["cl_waiting"]) == (WEB_POOL, WEB_CLIENTS - WEB_POOL))

    # Both pools are now as full as they can get. Every worker's heartbeat must continue for more than two leases.
    [(since,)] = example.database.query("select now()")
    beating = "select count(distinct worker) from bothends.sessions where worker <> '' and renewed > %s + interval '9 s'"
    example.until(lambda: example.gate.execute(beating, [since]).fetchall() == [(WORKERS,)])
    assert example.blocked_on(1) == WORKERS * HANDLERS
    assert [process.get(9464, "/readyz") for process in relays + workers] == [200] * (RELAYS + WORKERS)
    stored = "select value from bothends.meta where name like '%%handlers_wait_for_lock%%'"
    [(warning,)] = until(lambda: example.database.query(stored))
    assert f"an advisory lock, and is caused by PostgreSQL process {example.gate.info.backend_pid} (" in warning

    example.gate.execute("select pg_advisory_unlock_all()")
    expected = (added + ORDERS + WEB_CLIENTS) * CONSUMERS
    example.until(lambda: example.handled() >= expected)
    web.succeeds()
    assert example.database.query("select count(*), count(distinct (consumer, order_id)) from handled") == [(expected,) * 2]

    peaks = example.peaks
    assert peaks["bothends handlers"] == WORKERS * HANDLERS
    assert peaks["clients of shop_work"] <= WORK_CLIENTS
    assert WORKERS * HANDLERS < peaks["servers of shop_work"] <= WORK_POOL
    assert peaks["seconds waited for a full pool"] == 0
    assert (peaks["clients of shop_web"], peaks["servers of shop_web"]) == (WEB_CLIENTS, WEB_POOL)
    assert RELAYS <= peaks["direct"] <= RELAY_CONNECTIONS
    assert peaks["all"] <= WORK_POOL + WEB_POOL + RELAY_CONNECTIONS
    assert example.database.query("select active from pg_replication_slots where database = current_database()") == [(True,)]


def test_without_the_setting_slow_handlers_get_more_connections_and_a_pooled_relay_polls(example: Example) -> None:
    variables = variables_of("worker.env")
    del variables["BOTHENDS_CONNECTIONS"]
    example.start("relay", 1, variables)
    example.start("work", 1, variables)
    example.gate.execute("select pg_advisory_lock(1)")
    example.web_requests(0, ORDERS).succeeds()
    example.until(lambda: example.blocked_on(1) >= CONSUMERS)
    assert example.database.query("select 1 from pg_replication_slots where database = current_database()") == []
