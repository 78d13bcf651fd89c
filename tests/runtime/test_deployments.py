"""Real workers join and leave while slow handlers run: each handler begins once, and other keys go on meanwhile."""

from __future__ import annotations

import json
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.cli.test_processes import Running
from tests.engine.worker.conftest import attentive
from tests.waiting import HANG_S, freeze, until

pytestmark = pytest.mark.slow

APP = """
import os, time
from dataclasses import dataclass
from pathlib import Path
from bothends import Service, event

@event("task.given", key="key", topic="{prefix}tasks")
@dataclass(frozen=True)
class Task:
    key: str
    is_slow: bool

shop = Service("{prefix}shop")
plain = shop.consumer("plain", owner="team", timeout_s=3600)
calling = shop.consumer("calling", owner="team", timeout_s=3600)

def work(consumer, task, id):
    with open("begun", "a") as begun:
        begun.write(f"{{consumer}} {{id}}\\n")
    while task.is_slow and not Path("finish").exists():
        time.sleep(0.05)
    return id

@plain.handle(Task)
def in_a_transaction(task: Task, ctx) -> None:
    work("plain", task, ctx.message.id)
    ctx.connection.execute("insert into done (consumer, id) values ('plain', %s)", [ctx.message.id])

@calling.handle(Task, effects=True)
def outside(task: Task, ctx) -> None:
    ctx.once("work", lambda key: work("calling", task, ctx.message.id), result=str, if_unknown="hold")
    ctx.begin()
    ctx.connection.execute("insert into done (consumer, id) values ('calling', %s)", [ctx.message.id])
"""
MANY_CALLS = """
import asyncio
shop.consumers.clear()
calling = shop.consumer("calling", owner="team", timeout_s=3600, concurrency=1000)
may_finish = []

async def finish():
    while not Path("finish").exists():
        await asyncio.sleep(0.1)

@calling.handle(Task, effects=True)
async def waits(task: Task, ctx) -> None:
    async def call(key):
        with open("begun", "a") as begun:
            begun.write(f"{os.getpid()} {ctx.message.id}\\n")
        may_finish[:] = may_finish or [asyncio.ensure_future(finish())]
        await may_finish[0]
        return key

    await ctx.once("work", call, result=str, if_unknown="repeat")
    await ctx.begin()
    await ctx.connection.execute("insert into done (consumer, id) values ('calling', %s)", [ctx.message.id])
"""
CONSUMERS = ("calling", "plain")
QUICK_KEYS = 6
on_postgresql = pytest.mark.parametrize(
    "deployment", [pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))], indirect=True
)


class Deployment:
    def __init__(self, folder: Path, database_url: str, broker_url: str, prefix: str) -> None:
        self.folder, self.topic = folder, f"{prefix}tasks"
        self.workers: list[Running] = []
        self.sent: list[str] = []
        (folder / "shop.py").write_text(APP.format(prefix=prefix))
        (folder / "begun").touch()
        settings = {"app": "shop", "database_url": database_url, "broker_url": broker_url}
        settings |= {"create_topics": True, "partitions": 2}
        (folder / "bothends.toml").write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
        apply(open_store(database_url))
        self.database = psycopg.connect(database_url, autocommit=True)
        self.database.execute("create table done (seq bigserial, consumer text, id text)")
        self.broker = open_broker(broker_url)

    def join(self) -> None:
        self.workers.append(Running(self.folder, "work", BOTHENDS_STOP_TIMEOUT_S="3600"))
        worker = self.workers[-1]
        worker.until(lambda: worker.lines("ready") or worker.process.poll() is not None)
        assert worker.process.poll() is None, worker.log.read_text()

    def send(self, ids_and_keys: dict[str, str], *, is_slow: bool = False) -> None:
        headers = [("ce_specversion", b"1.0"), ("ce_source", b"test"), ("ce_type", b"task.given")]
        records = [
            Outgoing(
                self.topic,
                key.encode(),
                json.dumps({"key": key, "is_slow": is_slow}).encode(),
                [*headers, ("ce_id", id.encode())],
            )
            for id, key in ids_and_keys.items()
        ]
        publisher = self.broker.publisher("test")
        publisher.send(1, records)
        assert not [report for report in publisher.close(HANG_S) if report.failures]
        self.sent += ids_and_keys

    def begun(self) -> list[tuple[str, ...]]:
        return sorted(tuple(line.split()) for line in (self.folder / "begun").read_text().splitlines())

    def done(self) -> list[tuple[str, str]]:
        return self.database.execute("select consumer, id from done order by seq").fetchall()

    def dead_letters(self) -> list[tuple[str, str]]:
        return self.database.execute("select message_id, reason from bothends.dead_letters").fetchall()

    def wait_until(self, found: Any, ids: Any) -> None:
        wanted = {(consumer, id) for consumer in CONSUMERS for id in ids}
        until(
            lambda: wanted <= set(found()), said=lambda: f"{wanted - set(found())} {self.workers[-1].log.read_text()[-3000:]}"
        )

    def other_keys_go_on(self) -> None:
        quick = {f"quick-{len(self.sent)}-{key}": f"quick-{key}" for key in range(QUICK_KEYS)}
        self.send(quick)
        self.wait_until(self.done, quick)

    def close(self) -> None:
        (self.folder / "finish").touch()
        for worker in self.workers:
            if not worker.lines("stopping"):  # a second signal would end it at once
                worker.process.send_signal(signal.SIGTERM)
        statuses = [worker.process.wait(HANG_S) for worker in self.workers]
        self.database.close()
        self.broker.delete_topic(self.topic)
        self.broker.close()
        assert statuses == [0] * len(statuses)


@pytest.fixture(params=[pytest.param(name, marks=pytest.mark.needs(name)) for name in ("postgresql", "kafka", "sqs")])
def deployment(request: pytest.FixtureRequest, tmp_path: Path, pg_database: str, topic_prefix: str) -> Iterator[Deployment]:
    url = pg_database if request.param == "postgresql" else request.getfixturevalue(f"{request.param}_url")
    with closing(Deployment(tmp_path, pg_database, attentive(url) if request.param == "kafka" else url, topic_prefix)) as made:
        yield made


@pytest.mark.parametrize(("turns", "turn_s"), [pytest.param(2, 0.0, id="short"), pytest.param(6, 10.0, id="a minute")])
def test_each_slow_handler_begins_once(deployment: Deployment, turns: int, turn_s: float) -> None:
    """In each turn a slow handler begins, a worker joins, and the older one is stopped. All handlers outlast all turns."""
    deployment.join()
    for turn in range(turns):
        lasts = threading.Timer(turn_s, lambda: None)
        lasts.start()
        deployment.send({f"slow-{turn}": f"key-{turn}"}, is_slow=True)
        deployment.wait_until(deployment.begun, [f"slow-{turn}"])
        deployment.send({f"behind-{turn}": f"key-{turn}"})
        deployment.join()
        deployment.other_keys_go_on()
        leaving = deployment.workers[-2]
        leaving.process.send_signal(signal.SIGTERM)
        leaving.until(lambda leaving=leaving: leaving.lines("stopping"))
        deployment.other_keys_go_on()
        lasts.join(HANG_S)
    assert not [id for _, id in deployment.begun() if id.startswith("behind")]
    (deployment.folder / "finish").touch()
    deployment.wait_until(deployment.done, deployment.sent)

    once, done = sorted((consumer, id) for consumer in CONSUMERS for id in deployment.sent), deployment.done()
    assert deployment.begun() == sorted(done) == once
    for consumer in CONSUMERS:
        assert all(done.index((consumer, f"slow-{n}")) < done.index((consumer, f"behind-{n}")) for n in range(turns))
    assert [line for worker in deployment.workers for line in worker.lines("run_discarded")] == []


@on_postgresql
def test_the_claim_of_a_frozen_process_ends_with_its_heartbeats(deployment: Deployment) -> None:
    """No supervisor kills it here, and its claims would last for hours."""
    deployment.join()
    deployment.send({"slow": "key"}, is_slow=True)
    deployment.wait_until(deployment.begun, ["slow"])
    deployment.join()
    frozen = [deployment.workers[0].process.pid, *(line["pid"] for line in deployment.workers[0].lines("ready"))]
    try:
        for pid in frozen:
            freeze(pid)
        (deployment.folder / "finish").touch()
        until(lambda: ("plain", "slow") in deployment.done())
        dead = until(deployment.dead_letters, said=lambda: (deployment.done(), deployment.workers[1].log.read_text()[-3000:]))
        assert dead == [("slow", "outcome_unknown")]
    finally:
        for pid in reversed(frozen):
            os.kill(pid, signal.SIGCONT)


@on_postgresql
def test_after_a_kill_amid_a_thousand_calls_all_of_them_run_at_once_again(deployment: Deployment) -> None:
    with (deployment.folder / "shop.py").open("a") as app:
        app.write(MANY_CALLS)
    deployment.join()
    deployment.send({str(n): f"key-{n}" for n in range(1000)})
    until(lambda: len(deployment.begun()) == 1000)
    os.kill(int(deployment.begun()[0][0]), signal.SIGKILL)
    until(lambda: len(deployment.begun()) == 2000, said=lambda: f"{len(deployment.begun())} have begun")
    (deployment.folder / "finish").touch()
    until(lambda: len(deployment.done()) >= 1000)
    assert sorted(id for _, id in deployment.done()) == sorted(deployment.sent)
