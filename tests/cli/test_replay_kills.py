"""A replay gives exactly the read model of a first run, although the command and the workers are killed with SIGKILL."""

import signal
from contextlib import closing

import psycopg
import pytest

from bothends.brokers import open_broker
from bothends.stores import open_store
from tests.programs.processes import running
from tests.waiting import HANG_S, until, until_none_left

pytestmark = pytest.mark.slow

EVENTS, ACCOUNTS = 1_200, 7
APP = """
import os, signal
from dataclasses import dataclass
from bothends import Retry, Service, event

@event("account.booked", key="account", topic=os.environ["TOPIC"])
@dataclass(frozen=True)
class Booked:
    account: int
    number: int

bank = Service("bank")

@bank.consumer("balances", replayable=True, retry=Retry(crashes=None)).handle(Booked)
def book(booked, ctx):
    ctx.connection.execute(
        "insert into balances as b values (%s, array[%s::int]) "
        "on conflict (account) do update set numbers = b.numbers || excluded.numbers",
        (booked.account, booked.number),
    )
    if os.path.exists(f"kill-at-{booked.number}"):
        os.remove(f"kill-at-{booked.number}")
        os.kill(os.getpid(), signal.SIGKILL)
"""
PRODUCER = f"""
import os, psycopg
from bank import Booked, bank
with psycopg.connect(os.environ["BOTHENDS_DATABASE_URL"]) as db:
    bank.outbox.add_many(db, [Booked(number % {ACCOUNTS}, number) for number in range({EVENTS})])
"""
KILLED_COMMAND = """
import importlib, itertools, os, signal
from bothends.cli import main

module, name, method, number = os.environ["KILL_AFTER"].split()
owner = getattr(importlib.import_module(module), name)
plain, calls = getattr(owner, method), itertools.count(1)

def killing(*arguments):
    result = plain(*arguments)
    if next(calls) == int(number):
        os.kill(os.getpid(), signal.SIGKILL)
    return result

setattr(owner, method, killing)
main()
"""
AGAIN = ("consumers", "reset", "balances", "--to", "earliest", "--again", "--yes")
BROKER_CLASSES = {"postgresql": "bothends.brokers.log.broker LogBroker", "kafka": "bothends.brokers.kafka KafkaBroker"}


class Bank:
    def __init__(self, folder, database, broker, prefix):
        self.folder, self.database, self.broker = folder, database, broker
        self.topic, self.group = f"{prefix}bank", f"{prefix[-20:]}bank.balances"
        self.variables = {
            "TOPIC": self.topic,
            "BOTHENDS_APP": "bank",
            "BOTHENDS_DATABASE_URL": database,
            "BOTHENDS_BROKER_URL": broker,
            "BOTHENDS_GROUP_PREFIX": prefix[-20:],
            "BOTHENDS_PARTITIONS": "3",
            "BOTHENDS_RUNTIME_DIR": str(folder / "run"),
        }
        (folder / "bank.py").write_text(APP)

    def start(self, *arguments, **variables):
        return running(self.folder, *arguments, **self.variables, **variables)

    def call(self, *arguments, status=0, **variables):
        with self.start(*arguments, **variables) as process:
            assert process.process.wait(HANG_S) == status, process.said()
            return process.said()

    def sql(self, text):
        with psycopg.connect(self.database, autocommit=True) as db:
            cursor = db.execute(text)
            return cursor.fetchall() if cursor.description else []

    def work(self, *command):
        """Runs workers until they have acknowledged every event, and returns the read model."""
        with closing(open_broker(self.broker)) as opened, self.start("-m", "bothends", *command) as process:
            broker = opened.grouped(open_store(self.database))
            until_none_left(
                lambda: EVENTS - sum(max(lag.position, 0) for lag in broker.lag(self.group, [self.topic])),
                wait=lambda is_less: until(is_less, said=process.said),
            )
            assert process.stop() == 0, process.said()
        return dict(self.sql("select account, numbers from balances"))


@pytest.mark.parametrize("broker", ["postgresql", pytest.param("kafka", marks=pytest.mark.needs("kafka"))])
def test_a_replay_under_kills_gives_the_read_model_of_a_first_run(request, broker, pg_database, tmp_path, topic_prefix):
    url = pg_database if broker == "postgresql" else request.getfixturevalue("kafka_url")
    bank = Bank(tmp_path, pg_database, url, topic_prefix)
    bank.call("-m", "bothends", "schema", "apply")
    bank.call("-m", "bothends", "topics", "create")
    bank.sql("create table balances (account integer primary key, numbers integer[])")
    bank.call("-c", PRODUCER)
    first_run = bank.work("run")
    assert first_run == {account: list(range(account, EVENTS, ACCOUNTS)) for account in range(ACCOUNTS)}

    bank.sql("truncate balances")
    bank.call(
        "-c", KILLED_COMMAND, *AGAIN, status=-signal.SIGKILL, KILL_AFTER="bothends.admin.console AdminDatabase transact 2"
    )
    assert 0 < bank.sql("select count(*) from bothends.inbox")[0][0] < EVENTS
    bank.call("-c", KILLED_COMMAND, *AGAIN, status=-signal.SIGKILL, KILL_AFTER=f"{BROKER_CLASSES[broker]} set_position 2")
    assert "--again" in bank.call("-m", "bothends", "consumers", "resume", "balances", "--yes", status=2)
    with bank.start("-m", "bothends", "work") as restarted:  # as an orchestrator would
        restarted.line_with('"ready"')
        assert restarted.stop() == 0
    assert bank.sql("select * from balances") == []

    bank.call("-m", "bothends", *AGAIN)
    for number in (300, 900):
        (tmp_path / f"kill-at-{number}").touch()
    assert bank.work("work") == first_run
    assert list(tmp_path.glob("kill-at-*")) == []
    assert bank.sql("select count(*) from bothends.dead_letters") == [(0,)]
