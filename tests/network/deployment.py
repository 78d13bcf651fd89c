"""The shop on several hosts, with default settings: its servers, its processes, a steady load, and the audit of the effects."""

import contextlib
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import TypeVar

from tests.network.caller import CALLS, RETURNED
from tests.network.hosts import Host, Network
from tests.network.servers import BROKERS, Database
from tests.network.shop import GO_ON, HOLDING, TABLES, Placed, shop
from tests.waiting import HANG_S, until

T = TypeVar("T")
ROOT = Path(__file__).parents[2]
PROBES_PORT = 9465
CUSTOMERS = 32
"""Enough keys to reach every partition, and the lanes of every relay."""
PAUSE_S = 0.2
"""Between two orders of the steady load."""
_DATABASE = "db"
"""The name that leads to the current primary."""
_NO_LISTENER = 7  # curl's exit status
_LOG_BYTES = 4000


class Deployment:
    """PostgreSQL is the broker too, unless ``use_broker`` is called."""

    def __init__(self, network: Network, opened: contextlib.ExitStack) -> None:
        self.network, self._opened, self._numbers = network, opened, count(1)
        self.database = opened.enter_context(contextlib.closing(Database(network, "primary")))
        self.database.connection.execute(TABLES)
        network.point(_DATABASE, self.database.host.address)
        url = f"postgresql://postgres@{_DATABASE}:5432/postgres"
        self._is_prepared = False
        self._variables = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS_", "PG"))} | {
            "BOTHENDS_APP": "tests.network.shop",
            "BOTHENDS_DATABASE_URL": url,
            "BOTHENDS_BROKER_URL": url,
            "PYTHONPATH": os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(ROOT)))),
        }

    # Servers

    def _start_broker(self, kind: str) -> tuple[Host, str]:
        host, home = self.network.host(kind), self.network.folder / kind
        home.mkdir()
        return host, BROKERS[kind](host, home)

    def use_broker(self, kind: str) -> Host:
        host, self._variables["BOTHENDS_BROKER_URL"] = self._start_broker(kind)
        return host

    def use_celery(self, kind: str) -> Host:
        """Gives the shop a Celery application, and returns the host of Celery's broker."""
        host, self._variables["SHOP_CELERY_BROKER"] = self._start_broker(kind)
        self._variables["BOTHENDS_APP"] = "tests.network.tasks"
        return host

    def add_standby(self) -> None:
        self._standby = self._opened.enter_context(contextlib.closing(Database(self.network, "standby", self.database)))

    def fail_over(self, *, same_address: bool = False) -> None:
        """The primary vanishes, and the standby is promoted. It gets the database's name, or else the primary's address."""
        old, new = self.database.host, self._standby.host
        self.network.vanish(old)
        old.kill_programs()
        self.database = self._standby
        assert self.database.rows("select pg_promote()") == [(True,)]
        if same_address:
            self.network.give_address(new, old.address)
        self.network.point(_DATABASE, new.address)

    # Processes

    def host(self, name: str) -> Host:
        """Adds a host for the application. The first one creates the tables and topics."""
        host = self.network.host(name)
        if not self._is_prepared:
            for command in (("schema", "apply"), ("topics", "create")):
                host.run(sys.executable, "-m", "bothends", *command, env=self._environment(host))
            self._is_prepared = True
        return host

    def _environment(self, host: Host) -> dict[str, str]:
        return self._variables | {"BOTHENDS_RUNTIME_DIR": str(self.network.folder / f"run-{host.name}")}

    def start(self, host: Host, module: str, *arguments: object, **variables: str) -> None:
        host.start(sys.executable, "-m", module, *arguments, env=self._environment(host) | variables)

    def run(self, name: str, command: str = "run", **variables: str) -> Host:
        """Adds a host with ``bothends run``, ``relay`` or ``work``, and returns when that is ready."""
        host = self.host(name)
        self.start(host, "bothends", command, "--metrics-port", PROBES_PORT, **variables)
        self.until(lambda: self.is_ready(host))
        return host

    def get(self, host: Host, port: int, path: str, *options: str) -> tuple[int, str]:
        """Returns the status and body from a server on the host, or status 0 if none listens yet. Fails if the server hangs."""
        url = f"http://127.0.0.1:{port}{path}"
        done = host.attempt("curl", "-sS", "--noproxy", "*", "--max-time", HANG_S, "-w", "%{http_code}", *options, url)
        assert done.returncode in (0, _NO_LISTENER), f"{url} on {host.name}: {done.stderr}\n{self.logs()}"
        return int(done.stdout[-3:]), done.stdout[:-3]

    def is_ready(self, host: Host) -> bool:
        return self.get(host, PROBES_PORT, "/readyz")[0] == 200

    def logs(self) -> str:
        return "\n".join(f"--- {host.name}\n{host.log()[-_LOG_BYTES:]}" for host in self.network.hosts)

    def until(self, what: Callable[[], T], *, under_load: bool = False) -> T:
        def meanwhile() -> None:
            if under_load:
                self.place()
            time.sleep(PAUSE_S)

        return until(what, said=self.logs, meanwhile=meanwhile)

    # Work

    def _insert_order(self, *, keyed: bool) -> tuple[int, int]:
        number = next(self._numbers)
        customer = number % CUSTOMERS if keyed else -number
        self.database.connection.execute("insert into orders values (%s, %s)", [number, customer])
        return number, customer

    def place(self, *, held: bool = False) -> int:
        """Commits an order with its event, and returns its number."""
        with self.database.connection.transaction():
            number, customer = self._insert_order(keyed=True)
            shop.outbox.add(self.database.connection, Placed(number, customer, held))
        return number

    def start_caller(self, host: Host, kind: str) -> None:
        for name in (CALLS, RETURNED):
            (self.network.folder / name).touch()
        self.start(host, "tests.network.caller", kind)

    def call(self, *, held: bool = False) -> int:
        """Commits an order, lets the caller make a call for it, and returns its number."""
        number, _ = self._insert_order(keyed=False)
        with (self.network.folder / CALLS).open("a") as calls:
            calls.write(f"{json.dumps([number, held])}\n")
        return number

    def has_returned(self, number: int) -> bool:
        return str(number) in (self.network.folder / RETURNED).read_text().split()

    def holder(self) -> Host:
        """Waits until a held handler is in its transaction, and returns its host."""
        path = self.network.folder / HOLDING
        name = self.until(lambda: path.exists() and path.read_text())
        return next(host for host in self.network.hosts if host.name == name)

    def let_go(self) -> None:
        (self.network.folder / GO_ON).touch()

    def waiting(self, last: int = sys.maxsize) -> int:
        """Returns how many orders up to this number have no effect yet."""
        query = "select count(*) from orders where number <= %s and number not in (select number from effects)"
        return self.database.rows(query, last)[0][0]

    def see_events_flow(self) -> None:
        """Places an order for each customer, and keeps up the load until these and all earlier orders have their effects."""
        last = max(self.place() for _ in range(CUSTOMERS))
        self.until(lambda: not self.waiting(last), under_load=True)

    def see_effects_on(self, *hosts: Host) -> None:
        """Keeps up the load until each of these hosts has handled an order that is placed from now on."""
        first, names = self.place(), {(host.name,) for host in hosts}
        query = "select distinct host from effects where number >= %s"
        self.until(lambda: names <= {*self.database.rows(query, first)}, under_load=True)

    def harm(self) -> dict[str, list[int]]:
        """Waits for the effects of all orders. Returns the numbers of those that were repeated, invented or overtaken."""
        self.until(lambda: not self.waiting())
        customers = dict(self.database.rows("select number, customer from orders"))
        effects = [number for (number,) in self.database.rows("select number from effects order by id")]
        latest, overtaken = {}, []
        for number in effects:
            if number < latest.setdefault(customers.get(number), number):
                overtaken.append(number)
            latest[customers.get(number)] = number
        found = {
            "doubled": [number for number, times in Counter(effects).items() if times > 1],
            "invented": [number for number in effects if number not in customers],
            "overtaken": overtaken,
        }
        return {kind: numbers for kind, numbers in found.items() if numbers}


@contextlib.contextmanager
def deployed() -> Iterator[Deployment]:
    with Network() as network, contextlib.ExitStack() as opened:
        yield Deployment(network, opened)
