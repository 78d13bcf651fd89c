"""An operator's week, as written in tests/programs/operator.sh, against real processes on PostgreSQL and Kafka."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest

from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).parents[1] / "programs" / "operator.sh"
BIN = Path(sys.executable).parent
APP = """
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any
import psycopg
from bothends import Context, Retry, Service, event

TOPIC = os.environ["SHOP_TOPIC"]

@event("order.created", key="order_id", topic=TOPIC)
@dataclass(frozen=True)
class OrderCreated:
    order_id: str
    sku: str

inventory = Service("inventory")
stock = inventory.consumer("stock", owner="team-stock", retry=Retry(attempts=1, then="hold"))

@stock.handle(OrderCreated)
def deduct(order: OrderCreated, ctx: Context[psycopg.Connection[Any]]) -> None:
    if order.sku == "bad" and Path("broken").exists():
        raise ValueError("no such product")
    ctx.connection.execute("insert into handled (key, sku) values (%s, %s)", (order.order_id, order.sku))

if __name__ == "__main__":
    with psycopg.connect(os.environ["BOTHENDS_DATABASE_URL"]) as connection:
        connection.execute("create table handled (n bigserial, key text, sku text)")
        for key in ("k0", "k1", "k2", "7f3c-order"):
            inventory.outbox.add(connection, OrderCreated(key, "bad"))
        inventory.outbox.add(connection, OrderCreated("7f3c-order", "good"))
"""


class Shop:
    """The application's folder; commands run in it."""

    def __init__(self, folder: Path, database: str, broker: str, prefix: str) -> None:
        (folder / "shop").mkdir()
        (folder / "shop" / "__init__.py").touch()
        (folder / "shop" / "app.py").write_text(APP)
        (folder / "broken").touch()
        self.folder, self.database = folder, database
        keep = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
        self.environ = {
            **keep,
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "BOTHENDS_DATABASE_URL": database,
            "BOTHENDS_BROKER_URL": broker,
            "BOTHENDS_GROUP_PREFIX": prefix[-20:],
            "SHOP_TOPIC": f"{prefix}orders",
            "BOTHENDS_APP": "shop.app",
            "PYTHONPATH": str(folder),
            "BOTHENDS_RUNTIME_DIR": str(folder / "run"),
        }

    def run(self, *command: str, status: int = 0, hang_s: float = HANG_S) -> str:
        done = subprocess.run(
            command, cwd=self.folder, env=self.environ, capture_output=True, text=True, timeout=hang_s, check=False
        )
        assert done.returncode == status, (command, done.stdout[-4000:], done.stderr[-4000:])
        return done.stdout

    def rows(self, query: str) -> list[tuple[object, ...]]:
        with psycopg.connect(self.database) as connection:
            return connection.execute(query.encode()).fetchall()


@pytest.fixture
def shop(tmp_path: Path, pg_database: str, kafka_url: str, topic_prefix: str) -> Shop:
    return Shop(tmp_path, pg_database, kafka_url, topic_prefix)


OPERATOR = """
bothends() {
    case $1 in
        relay | work) exec bothends "$@" ;;
        doctor) command bothends "$@" || [ $? = 1 ] ;;  # a test server has findings
        consumers) command bothends "$@" --yes ;;       # there is no terminal to say yes at
        replay) ;;                                      # the script's first line says that it does not exist
        *) command bothends "$@" ;;
    esac
}
"""


def script(fingerprint: str) -> str:
    """The file with a real fingerprint; the two processes in the background are stopped at the end."""
    text = OPERATOR + SCRIPT.read_text("utf-8").replace("8f31", fingerprint)
    return f"set -euo pipefail\n{text}\npids=$(jobs -p)\nkill -TERM $pids\nfor pid in $pids; do wait $pid; done\n"


def test_the_script_runs_line_by_line(shop: Shop) -> None:
    shop.run("bothends", "schema", "apply")
    shop.run("bothends", "topics", "create")
    shop.run(sys.executable, "-m", "shop.app")
    command = [str(BIN / "bothends"), "run", "--stop-timeout", str(HANG_S)]
    with subprocess.Popen(command, cwd=shop.folder, env=shop.environ, stderr=subprocess.DEVNULL) as week_before:
        try:
            dead = "select count(*) from bothends.dead_letters where state = 'open'"
            until(
                lambda: shop.rows(dead) == [(4,)] and shop.rows("select count(*) from bothends.parked") == [(1,)],
                said=lambda: shop.run("bothends", "status", "--json"),
            )
        finally:
            week_before.terminate()
            week_before.wait(HANG_S)
    [group] = json.loads(shop.run("bothends", "dead", "list", "--group", "fingerprint", "--json"))
    assert (group["count"], group["owner"]) == (4, "team-stock")
    (shop.folder / "broken").unlink()  # fixed in 4.2

    said = shop.run("bash", "-c", script(group["fingerprint"][:6]), hang_s=5 * HANG_S)  # each line starts Python

    assert re.search(r'"outboxes": \[\s*\{[^{}]*?"waiting": 0,', said)
    assert re.search(r"^7f3c-order\t", said, re.MULTILINE)  # keys list, before it was skipped
    assert re.search(r"^key 7f3c-order of \S+inventory.stock: the key is unblocked$", said, re.MULTILINE)
    assert re.search(r"^4 dead letters of \S+: (4 ready|3 ready, 1 overtaken .*)$", said, re.MULTILINE)
    assert "grant" in (shop.folder / "0004.sql").read_text()
    handled = shop.rows("select key, sku, count(*) from handled group by 1, 2 order by 1, 2")
    assert [row for row in handled if row[:2] != ("7f3c-order", "bad")] == [
        ("7f3c-order", "good", 1),
        ("k0", "bad", 1),
        ("k1", "bad", 1),
        ("k2", "bad", 1),
    ]
    acts = shop.rows("select verb, by, reason from bothends.audit order by id")
    assert acts[0] == ("keys skip", "anna", "test order")
    assert {(verb, reason) for verb, _, reason in acts[1:-2]} == {("dead redrive", "fixed in 4.2")}
    assert [verb for verb, _, _ in acts[-2:]] == ["consumers pause", "consumers resume"]
    assert shop.rows("select count(*) from bothends.blocked_keys") == [(0,)]
