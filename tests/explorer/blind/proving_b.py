"""Tools for proofs: verdicts, faults on a table, forced overlaps, and fake HTTP and RabbitMQ servers."""

import asyncio
import importlib
import inspect
import json
import logging
import os
import signal
import sqlite3
import sys
import time
import traceback
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

PATIENCE_S = 90  # only detects a hang


class Wrong(Exception):
    """The business outcome is wrong."""


def prove(proof):
    """Calls `proof(app)`, and exits with 0 if the outcome is right, 1 if it is wrong, and 2 after any other error."""
    status = 0
    try:
        result = proof(importlib.import_module("app"))
        if inspect.iscoroutine(result):
            asyncio.run(result)
    except Wrong as wrong:
        print(f"wrong: {wrong}")
        status = 1
    except BaseException:
        traceback.print_exc()
        status = 2
    sys.stdout.flush()
    os._exit(status)


def expect(what, found, wanted):
    if found != wanted:
        raise Wrong(f"{what}: {found!r} instead of {wanted!r}")


def require(condition, what):
    """For the proof's own premises, such as that its fault has happened."""
    if not condition:
        raise RuntimeError(f"not as the proof assumes: {what}")


def until(condition, what):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        require(time.monotonic() < deadline, what)
        time.sleep(0.01)


class Once:
    """True when it is first asked."""

    used = False

    def __call__(self):
        first, self.used = not self.used, True
        return first


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def run_until_killed(work):
    """Runs `work` in a child process, which must reach `die`."""
    child = os.fork()
    if not child:
        try:
            work()
        except BaseException:
            traceback.print_exc()
        os._exit(0)
    require(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL, "the child is killed")


def publish(service, db, events):
    db.execute("begin")
    ids = [service.outbox.add(db, event) for event in events]
    db.execute("commit")
    return ids


# SQLite


def rows(file, query):
    with closing(sqlite3.connect(file)) as db:
        return db.execute(query).fetchall()


def offer_fault(action):
    """Gives each SQLite connection that is opened from now on the SQL function `fault()`, which calls `action`."""
    connect = sqlite3.dbapi2.connect

    def connecting(*args, **options):
        db = connect(*args, **options)
        sqlite3.Connection.create_function(db, "fault", 0, action)
        return db

    sqlite3.connect = sqlite3.dbapi2.connect = connecting


def fault_before(db, change):
    """Calls `fault()` before each `change`, such as "insert on orders"."""
    db.execute(f"create trigger fault before {change} begin select fault(); end")


def failing_once():
    """Makes the first call of `fault()` fail its statement."""
    first = Once()

    def action():
        if first():
            raise OSError("a passing failure")

    offer_fault(action)
    return first


# PostgreSQL


def postgres():
    import psycopg

    return psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)


def lock_waiters(db):
    query = "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    return db.execute(query).fetchone()[0]


@contextmanager
def commits_held(table):
    """Within the block, transactions that wrote to `table` wait at their commit. Yields a counter of lock waits."""
    with postgres() as db:
        db.execute("""
            create function gate() returns trigger language plpgsql set lock_timeout = 0
            as 'begin perform pg_advisory_xact_lock_shared(4711); return null; end'""")
        db.execute(f"""
            create constraint trigger gate after insert or update on {table}
            deferrable initially deferred for each row execute function gate()""")
        db.execute("select pg_advisory_lock(4711)")
        yield lambda: lock_waiters(db)


async def handle_overlapping(service, table, deliveries):
    """Lets a real worker handle two (consumer, event) pairs. The second starts while the first waits at its commit."""
    from bothends import running

    os.environ.update(
        BOTHENDS_DATABASE_URL=os.environ["DATABASE_URL"],
        BOTHENDS_BROKER_URL="embedded:///events.db",
        BOTHENDS_CREATE_TOPICS="true",
        BOTHENDS_RELAY_SOURCE="poll",
        BOTHENDS_LOG_LEVEL="error",
    )

    def overlap():
        sent = []
        with postgres() as db, commits_held(table) as waiting:
            for consumer, event in deliveries:
                sent.append((consumer, *publish(service, db, [event])))
                until(lambda: waiting() >= len(sent), "the handlers overlap")

        def finished():
            return {service.inbox.state(name, id=id, source=service.source) for name, id in sent} <= {"processed", "dead"}

        until(finished, "both events are handled")

    async with running(service):
        await asyncio.to_thread(overlap)


# HTTP


def answer_requests(server):
    """Answers all calls of `requests` with `server(request)`, which returns a status and a JSON value."""
    import requests

    def send(adapter, request, **options):
        response = requests.Response()
        response.status_code, body = server(request)
        response._content, response.request, response.url = json.dumps(body).encode(), request, request.url
        return response

    requests.adapters.HTTPAdapter.send = send


def answer_httpx(server):
    """Does the same for the asynchronous clients of `httpx`."""
    import httpx

    async def send(transport, request):
        status, body = server(request)
        return httpx.Response(status, json=body)

    httpx.AsyncHTTPTransport.handle_async_request = send


# RabbitMQ, with one message. A file notes that it has left the queue, so that this outlives a killed process.

GONE = Path("message-gone")


def still_queued():
    return not GONE.exists()


def remove_from_queue():
    GONE.touch()


async def deliver(broker, body):
    """Starts a FastStream broker on a fake connection, and delivers `body` to its subscriber."""
    from faststream.rabbit.testing import build_message

    async def ack(**options):
        remove_from_queue()

    async def refuse(requeue=True, **options):
        if not requeue:
            remove_from_queue()

    logging.disable(logging.ERROR)
    connection = mock.AsyncMock()
    queue = connection.channel.return_value.declare_queue.return_value
    with mock.patch("faststream.rabbit.broker.broker.connect_robust", mock.AsyncMock(return_value=connection)):
        await broker.start()
        (consume,), options = queue.consume.call_args
        message = build_message(body)
        message = await message if inspect.isawaitable(message) else message
        if options["no_ack"]:
            remove_from_queue()
        answers = {"ack": staticmethod(ack), "nack": staticmethod(refuse), "reject": staticmethod(refuse)}
        with mock.patch.multiple(type(message), locked=options["no_ack"], **answers):
            await consume(message)
        await broker.stop()
