"""The sceptic's test for loops: six faults of an ordinary payments loop are each found by name, and the right loop, which is
put together from the printed remedies, is left in peace."""

from __future__ import annotations

import importlib.util
import re
import sqlite3
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from bothends import ConfigError
from bothends.explorer import Report, explore
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.findings.remedies import FOR_LOOPS

pytestmark = pytest.mark.slow


def printed(cause: FindingCause) -> list[str]:
    return re.findall("`([^`]+)`", FOR_LOOPS.get(cause, cause.remedy))


NO_TIMER, ACK = printed(FindingCause.TIMER)
[CHARGE], [IF_NEW], [RAISE], [IF_BAD], [PUBLISH] = map(
    printed,
    (
        FindingCause.CALL_WITHOUT_KEY,
        FindingCause.OTHER_TRANSACTION,
        FindingCause.SWALLOWED,
        FindingCause.BAD_MESSAGE,
        FindingCause.EVENT_LOST,
    ),
)
BOOK = 'db.execute(sql(f"insert into payments values ({order})"))'
COMMIT = "db.commit()  # the payment"

RIGHT = f"""
import asyncio, contextlib, dataclasses, json, sqlite3, uuid
import aiosqlite, psycopg, sqlalchemy, sqlalchemy.ext.asyncio
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
import bothends, bothends.explorer

@bothends.event("payment.taken", topic="payments")
@dataclasses.dataclass
class Taken:
    order: int

@bothends.event("order.placed", topic="orders")
@dataclasses.dataclass
class Placed:
    id: str
    order: int

class Gateway:
    def charge(self, order, idempotency_key=None):
        return "receipt"

gateway = bothends.explorer.recorded(Gateway())
service = bothends.Service("payments", database=URL)
sql, seen = str, set()
# more

def pay(id, order):
    event, producer = Taken(order), Producer({{}})
    with CONNECT as db:
        {IF_NEW}
            {CHARGE}
            {BOOK}
            {PUBLISH}
            {COMMIT}

def task(body):
    pay(body["id"], body["order"])

def main():
    consumer = Consumer({{"group.id": "payments", {NO_TIMER}}})
    consumer.subscribe(["orders"])
    with contextlib.closing(consumer):
        while True:
            message = consumer.poll(1)
            if message is None:
                continue
            try:
                body = json.loads(message.value())
                id, order = body["id"], body["order"]
            {IF_BAD}
                with CONNECT as db:
                    db.execute(sql("insert into unreadable values (1)"))
                    db.commit()
                continue
            try:
                pay(id, order)
            except Exception:
                {RAISE}  # again
            {ACK}
"""
SEND = 'producer.produce("payments", str(order))'
SIX = {
    FindingCause.TIMER: {NO_TIMER: "", ACK: "pass"},
    FindingCause.CALL_WITHOUT_KEY: {CHARGE: "gateway.charge(order)"},
    FindingCause.OTHER_TRANSACTION: {BOOK: f"db.commit(); {BOOK}"},
    FindingCause.SWALLOWED: {f"{RAISE}  # again": "continue"},
    FindingCause.BAD_MESSAGE: {IF_BAD: "except ():"},
    FindingCause.EVENT_LOST: {PUBLISH: "pass", COMMIT: f"db.commit(); {SEND}; producer.flush()"},
}
DRIVERS = {
    "sqlite3": "contextlib.closing(sqlite3.connect(FILE))",
    "aiosqlite": "aiosqlite.connect(FILE)",
    "psycopg": "psycopg.connect(URL)",
    "psycopg-async": "await psycopg.AsyncConnection.connect(URL)",
}
ENGINES = {
    "sqlalchemy": "sqlalchemy.create_engine(URL)",
    "sqlalchemy-aiosqlite": "sqlalchemy.ext.asyncio.create_async_engine(URL.replace('sqlite', 'sqlite+aiosqlite', 1))",
    "sqlalchemy-psycopg-async": "sqlalchemy.ext.asyncio.create_async_engine(URL.replace(':', '+psycopg:', 1))",
}
ORDERS = [{"id": "a", "order": 1}, {"id": "b", "order": 2}]
Check = Callable[..., Report]


def on(*drivers: str) -> Any:
    marks = [pytest.mark.needs("postgresql")]
    return pytest.mark.parametrize("driver", [pytest.param(one, marks=marks * ("psycopg" in one)) for one in drivers])


def asynchronous(source: str) -> str:
    source = re.sub(r"def (pay|task|main)\b|with CONNECT", r"async \g<0>", source)
    source = re.sub(r"service\.\w+box\.add", r"await \g<0>_async", source)
    source = re.sub(r"db\.(execute|commit)|(?<=  )pay\(", r"await \g<0>", source)
    return source.replace("consumer.poll(1)", "await asyncio.to_thread(consumer.poll, 1)")


def tables(db: Any) -> None:
    db.execute("create table payments (number integer)")
    db.execute("create table unreadable (number integer)")


@pytest.fixture
def check(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Check:
    def run(
        changes: dict[str, str],
        driver: str = "sqlite3",
        messages: Any = ORDERS,
        task: bool = False,
        **more: Any,
    ) -> Report:
        source, file = RIGHT, tmp_path / "payments.db"
        for right, wrong in changes.items():
            assert right in source
            source = source.replace(right, wrong)
        if "aio" in driver or "async" in driver:
            source = asynchronous(source)
        if driver in ENGINES:
            source += f"engine, sql = {ENGINES[driver]}, sqlalchemy.text"
        url = request.getfixturevalue("postgresql_url") if "psycopg" in driver else f"sqlite:///{file}"
        path = tmp_path / "own_payments.py"
        source = source.replace("CONNECT", DRIVERS.get(driver, "engine.connect()"))
        path.write_text(f"URL, FILE = {url!r}, {str(file)!r}{source}")
        spec: Any = importlib.util.spec_from_file_location(path.stem, path)
        module = importlib.util.module_from_spec(spec)
        monkeypatch.setitem(sys.modules, path.stem, module)
        spec.loader.exec_module(module)
        more |= {"calls": module.task} if task else {"loop": module.main}
        report = explore(module.service, messages(module) if callable(messages) else messages, start=tables, **more)
        assert not file.exists(), "the service's own database was touched"
        assert not [note for note in report.notes if not note.startswith("open before")], str(report)
        return report

    return run


def causes(report: Report) -> set[FindingCause]:
    return {finding.cause for finding in report.findings + report.unchecked}


@pytest.mark.parametrize("cause", SIX, ids=lambda cause: cause.name)
def test_each_of_six_faults_is_found_by_name(check: Check, cause: FindingCause) -> None:
    report = check(SIX[cause])
    assert causes(report) == {cause}, str(report)
    [finding] = report.findings
    assert finding.where is not None
    assert finding.where.file.endswith("own_payments.py")
    assert all(code in finding.remedy for code in printed(cause))
    assert any(line.kind == "fault" for line in finding.story)
    assert "bothends_" not in str(finding.story)


@on("sqlite3", "aiosqlite", "psycopg", *ENGINES)
def test_the_loop_made_of_the_remedies_is_silent(check: Check, driver: str) -> None:
    report = check({}, driver, ORDERS if driver == "sqlite3" else ORDERS[:1])
    assert report.ok, str(report)
    assert report.complete


@on("aiosqlite", "psycopg-async")
def test_all_six_in_one_loop_are_told_apart(check: Check, driver: str) -> None:
    report = check({right: wrong for changes in SIX.values() for right, wrong in changes.items()}, driver, ORDERS[:1])
    assert causes(report) == set(SIX), str(report)


CONFIRMED = {
    "# more": "def confirm(error, message):\n    if error:\n        raise KafkaException(error)",
    PUBLISH: 'producer.produce("payments", str(order), on_delivery=confirm); producer.flush()',
}
OTHERS: dict[str, tuple[dict[str, str], set[FindingCause]]] = {
    "timer with offsets stored late": (
        {NO_TIMER: '"enable.auto.offset.store": "false"', ACK: "consumer.store_offsets(message)"},
        set(),
    ),
    "seeks back": ({"raise  # again": 'consumer.seek(TopicPartition("orders", 0, message.offset())); continue'}, set()),
    "leaves after an error": ({"raise  # again": "break"}, set()),
    "leaves when idle": ({"None:\n                continue": "None:\n                return"}, set()),
    "confirmed before the commit": (CONFIRMED, set()),
    "never flushed": ({PUBLISH: SEND}, {FindingCause.EVENT_LOST}),
    "producer made at import": (
        {"event, producer =": "event, _ =", "# more": "producer = Producer({'log_level': 0})", PUBLISH: SEND},
        {FindingCause.EVENT_LOST},
    ),
    "commit beside the timer": ({NO_TIMER: ""}, {FindingCause.TIMER}),
    "commits first": ({ACK: "pass", "  pay(id, order)": f"  {ACK}; pay(id, order)"}, {FindingCause.ACKNOWLEDGED_FIRST}),
    "no inbox": ({IF_NEW: "if True:"}, {FindingCause.NO_MARK}),
    "a set for an inbox": ({IF_NEW: "if id not in seen:", COMMIT: "db.commit(); seen.add(id)"}, {FindingCause.MEMORY}),
    "a new id": ({"id=id": "id=str(uuid.uuid4())"}, {FindingCause.INBOX_UNUSED}),
    "a new key": ({"charge-{id}": "{uuid.uuid4()}"}, {FindingCause.CALL_WITH_NEW_KEY}),
    "charges last": ({CHARGE: "pass", COMMIT: f"db.commit(); {CHARGE}"}, {FindingCause.CALL_LOST}),
    "bare except": ({"message = consumer.poll(1)": "try: message = consumer.poll(1)\n            except: continue"}, set()),
    "a typo": ({CHARGE: "gatway"}, {FindingCause.FAILS}),
    "a real call": ({CHARGE: "import socket; socket.create_connection(('127.0.0.1', PORT))"}, {FindingCause.REAL_CALL}),
    "a method that is not simulated": ({ACK: "consumer.pause([])"}, {FindingCause.REAL_CALL}),
    "does nothing": ({"  pay(id, order)": "  pass"}, {FindingCause.NOTHING_RAN}),
}


@pytest.mark.parametrize("name", OTHERS)
def test_other_loops_are_judged_by_what_they_do(check: Check, name: str, nowhere: str) -> None:
    changes, expected = OTHERS[name]
    changes = {old: new.replace("PORT", nowhere.rpartition(":")[2]) for old, new in changes.items()}
    report = check(changes, messages=ORDERS[:1])
    assert causes(report) == expected, str(report)


def test_a_bad_message_of_the_case_is_named(check: Check) -> None:
    report = check({IF_BAD: "except ValueError:"}, messages=[ORDERS[0], {"id": "c"}])
    assert causes(report) == {FindingCause.BAD_MESSAGE}
    assert "stopped at message #2: KeyError: 'order'" in str(report)


def test_pairs_of_faults_raise_no_false_alarm(check: Check) -> None:
    report = check({PUBLISH: "pass"}, messages=ORDERS[:1], depth=2, budget=150)
    assert report.ok, str(report)


@pytest.mark.parametrize("inbox", [True, False])
def test_events_come_by_the_relay_and_go_on_to_handlers(check: Check, inbox: bool) -> None:
    handler = (
        f"@service.consumer('books', inbox={inbox}).handle(Taken)\n"
        "def book(taken, ctx): ctx.connection.execute('insert into payments values (0)')"
    )
    changes = {"# more": handler, 'id, order = body["id"]': 'id, order = dict(message.headers())["ce_id"].decode()'}
    report = check(changes, messages=lambda module: [module.Placed("a", 1)])
    assert [(f.consumer, f.cause) for f in report.findings] == [("payments.books", FindingCause.NO_MARK)] * (not inbox), str(
        report
    )


@on("sqlite3", "sqlalchemy-aiosqlite", "psycopg")
def test_a_function_is_called_until_it_returns(check: Check, driver: str) -> None:
    three = {FindingCause.CALL_WITHOUT_KEY, FindingCause.OTHER_TRANSACTION, FindingCause.EVENT_LOST}
    report = check({right: wrong for cause in three for right, wrong in SIX[cause].items()}, driver, ORDERS[:1], task=True)
    assert causes(report) == three, str(report)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, set()),
        ({'  pay(body["id"]': '  with contextlib.suppress(Exception): pay(body["id"]'}, {FindingCause.SWALLOWED}),
        ({CHARGE: "if order == 2: raise bothends.Permanent('not for us')"}, set()),
        ({CHARGE: "if order == 2: raise ValueError"}, {FindingCause.FAILS}),
    ],
    ids=["right", "ignores errors", "refuses", "fails"],
)
def test_the_errors_of_a_function(check: Check, changes: dict[str, str], expected: set[FindingCause]) -> None:
    report = check(changes, task=True)
    assert causes(report) == expected, str(report)


def test_a_database_that_is_open_already_is_refused(check: Check, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "payments.db")) as db:
        tables(db)
        with pytest.raises(ConfigError, match="is open already"):
            check({})


def test_a_consumer_made_at_import_is_refused(check: Check) -> None:
    with pytest.raises(ConfigError, match="create it in main"):
        check({"# more": "early = Consumer({'group.id': 'g', 'log_level': 0})"})
    sys.modules["own_payments"].early.close()
