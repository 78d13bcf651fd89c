"""The commands on a Redis that grants exactly the rights of the guide."""

import asyncio
import runpy
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from bothends import running
from tests.brokers.test_redis import Server, server  # noqa: F401
from tests.brokers.test_redis_shared import documented_user
from tests.cli.conftest import Cli
from tests.waiting import HANG_S, until


@pytest.mark.needs("redis")
def test_the_commands_need_only_the_documented_rights(
    server: Server, bothends: Cli, project: Path, monkeypatch: pytest.MonkeyPatch  # noqa: F811
) -> None:
    monkeypatch.setattr("bothends.brokers.redis.client.ANSWER_S", HANG_S)
    with documented_user(server, project, "~orders.events:*") as broker:
        monkeypatch.setenv("BOTHENDS_BROKER_URL", broker.url)
    bothends("schema", "apply")
    bothends("topics", "create")
    shop = runpy.run_path("shop.py")
    with closing(sqlite3.connect("shop.db", timeout=HANG_S, check_same_thread=False)) as db:
        with db:
            db.execute("create table seen (id text)")
            shop["inventory"].outbox.add(db, shop["OrderCreated"]("17"))

        async def serve() -> None:
            async with running(shop["inventory"]):
                await asyncio.to_thread(until, lambda: db.execute("select id from seen").fetchall() == [("17",)])

        asyncio.run(serve())
    for command in ("trace --key 17", "topics check", "status", "metrics", "purge --yes", "doctor", "consumers list",
                    "dead list", "consumers reset stock --to 2020-01-01T00:00:00Z --yes", "topics delete orders.events --yes"):
        bothends(*command.split())
    assert {entry["object"] for entry in server.client.acl_log()} <= {"config|get", "client|setinfo"}
    server.client.execute_command("ACL", "SETUSER", "shop", "-type")
    bothends("topics", "create", status=1)
    assert "denied" in bothends.err
    assert "+type" in bothends.err
