"""What gave a right result under deacb9c gives it today, or has the way out that the changelog names."""

import asyncio
import contextlib
import contextvars
import dataclasses
import functools
import json
import sqlite3
import subprocess
import sys
from asyncio import run as run_to_end

import msgspec
import pydantic
import pytest
from fastapi.encoders import jsonable_encoder

from bothends import AsyncContext, ConfigError, ForeignJson, Message, Retry, Service, event, running
from bothends.base.config.settings import DECLARED
from bothends.brokers import open_broker
from bothends.message import Record, RecordPosition
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.testing import Harness, Scenario
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")

MESSAGE = Message("1", "shop", "t", body=b"{}")
RECORD = Record(RecordPosition("t", 0, 7), b"own", b'{"id": "1"}', (), 0)


@event("order.placed", key="order", topic="orders")
@dataclasses.dataclass
class Placed:
    order: str


def service_with(handler, **options):
    service = Service("shop", **options)
    service.consumer("stock", retry=Retry(1)).handle(Placed)(handler)
    return service


def settled(service, **options):
    """Handles one event. Returns the errors of the dead letters, and the rows that the handler has written."""
    with Harness(service, **options) as harness:
        connection = harness.connection()
        connection.execute("create table seen (x)")
        connection.execute("begin")
        service.outbox.add(connection, Placed("1"))
        connection.execute("commit")
        return [dead.error for dead in harness.settle().dead], connection.execute("select x from seen").fetchall()


# Decorators around coroutine functions


def on_a_new_loop(coroutine):
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        return loop.run_until_complete(coroutine)


def where_it_can(coroutine):
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return asyncio.run(coroutine)
    return coroutine


class Blocking:
    def __init__(self, function):
        self.function = function

    def __call__(self, *arguments):
        with asyncio.Runner() as runner:
            return runner.run(self.function(*arguments))


def decorated(way, function):
    return functools.wraps(function)(way(function))


RUNNING = {
    "asyncio.run": lambda f: lambda *a: asyncio.run(f(*a)),
    "under another name": lambda f: lambda *a: run_to_end(f(*a)),
    "in a helper": lambda f: lambda *a: on_a_new_loop(f(*a)),
    "an object": Blocking,
    "below another decorator": lambda f: functools.partial(decorated(Blocking, f)),
}
RETURNING = {
    "as it is": lambda f: lambda *a: f(*a),
    "with a timeout": lambda f: lambda *a: asyncio.wait_for(f(*a), HANG_S),
    "from another run": lambda f: lambda *a: asyncio.wait_for(contextvars.copy_context().run(f, *a), HANG_S),
    "if a loop runs": lambda f: lambda *a: where_it_can(f(*a)),
}


@pytest.mark.parametrize("way", RUNNING)
def test_a_decorator_that_runs_the_coroutine_makes_a_synchronous_handler(way):
    async def handler(placed, ctx):
        ctx.connection.execute("insert into seen values (1)")

    wrapper = RUNNING[way](handler)
    assert settled(service_with(wrapper if way.startswith("below") else functools.wraps(handler)(wrapper))) == ([], [(1,)])


@pytest.mark.parametrize("way", RETURNING)
def test_a_decorator_that_returns_the_coroutine_makes_an_asynchronous_handler(way):
    async def handler(placed, ctx):
        await ctx.connection.execute("insert into seen values (1)")

    assert settled(service_with(decorated(RETURNING[way], handler))) == ([], [(1,)])


def test_an_annotation_counts_more_than_the_code_of_a_decorator():
    async def handler(placed, ctx: AsyncContext):
        await ctx.connection.execute("insert into seen values (1)")

    def switched(function, blocks=False):
        return lambda *a: asyncio.run(function(*a)) if blocks else function(*a)

    assert settled(service_with(decorated(switched, handler))) == ([], [(1,)])


def test_a_decorator_that_is_not_recognised_gets_an_error_with_the_way_out():
    async def handler(placed, ctx):
        raise AssertionError("it cannot run")

    def hidden(function, run=asyncio.run):
        runs = [run]

        def wrapper(*arguments):
            with contextlib.closing(function(*arguments)) as coroutine:
                return runs[0](coroutine)

        return wrapper

    [error], _ = settled(service_with(decorated(hidden, handler)))
    assert "annotate ctx as Context" in error


def test_a_decorator_that_runs_the_coroutine_makes_a_synchronous_middleware():
    async def middleware(placed, ctx, call_next):
        call_next(placed, ctx)

    service = service_with(
        lambda placed, ctx: ctx.connection.execute("insert into seen values (1)"),
        middleware=[decorated(RUNNING["asyncio.run"], middleware)],
    )
    assert settled(service) == ([], [(1,)])


# Actions outside of a test

ACTIONS = {
    "a file": lambda path: path.write_text("x"),
    "a database": lambda path: sqlite3.connect(path).close(),
    "a process": lambda path: subprocess.run([sys.executable, "-Sc", f"open({str(path)!r}, 'w')"], check=True, timeout=HANG_S),
}


@pytest.mark.parametrize("action", ACTIONS)
@pytest.mark.parametrize("play", [settled, lambda service, **options: Scenario(service, **options).publish(Placed("1")).run()])
def test_a_refusal_names_the_option_that_allows_the_action(tmp_path, play, action):
    service = service_with(lambda placed: ACTIONS[action](tmp_path / "made"))
    with pytest.raises(AssertionError, match="guard=False"):
        play(service)
    assert not (tmp_path / "made").exists()
    play(service, guard=False)
    assert (tmp_path / "made").exists()


async def test_the_refusal_of_a_lifespan_names_it_too(tmp_path):
    @contextlib.asynccontextmanager
    async def lifespan():
        yield ACTIONS["a file"](tmp_path / "made")

    service = service_with(lambda placed: None, lifespan=lifespan)
    with pytest.raises(ConnectionError, match="guard=False"):
        await Harness(service).__aenter__()
    async with Harness(service, guard=False):
        assert (tmp_path / "made").exists()


# Values


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("member", "08", 8),
        ("partitions", "+4", 4),
        ("relay_batch_max", "1_000", 1000),
        ("poll_idle_s", ".5", 0.5),
        ("lease_s", "5.", 5.0),
        ("lease_s", " 05 ", 5.0),
        ("relay_batch_max", "1e3", 1000),
        ("partitions", "4.0", 4),
    ],
)
def test_a_setting_is_a_number_as_python_or_json_writes_it(name, text, value):
    assert repr(DECLARED[name].parse(text, "a variable")) == repr(value)


@pytest.mark.parametrize(("name", "text"), [("lease_s", "nan"), ("lease_s", "inf"), ("member", "1.5"), ("member", "9" * 5000)])
def test_other_text_is_no_number(name, text):
    with pytest.raises(ConfigError, match=f"{name} must be"):
        DECLARED[name].parse(text, "a variable")


def test_key_and_time_of_a_format_may_be_empty():
    read = ForeignJson(id="id", type="t", key="", time="").message(RECORD)
    assert (read.id, read.key, read.time) == ("1", b"own", None)
    no_json = msgspec.structs.replace(RECORD, value=b"text")
    assert ForeignJson(id=ForeignJson.POSITION, type="t", key="", time="").message(no_json).id == "t:0:7"
    written = ForeignJson(id="id", type_field="type", data="data", time="").written(
        b"{}", id="1", type="t", source="shop", time="2026-01-01T00:00:00Z", version=1
    )
    assert json.loads(written) == {"id": "1", "type": "t", "data": {}}


def test_a_record_is_taken_for_a_dataclass():
    with pytest.warns(DeprecationWarning, match="Record as a dataclass") as caught:
        assert dataclasses.replace(RECORD, key=b"k") == msgspec.structs.replace(RECORD, key=b"k")
    assert [one.filename for one in caught if one.category is DeprecationWarning] == [__file__]


@pytest.mark.parametrize("value", [MESSAGE, RECORD])
def test_a_change_raises_the_error_of_a_frozen_dataclass(value):
    with pytest.raises(dataclasses.FrozenInstanceError):
        value.key = b"k"
    with pytest.raises(dataclasses.FrozenInstanceError):
        del value.key


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("value", [MESSAGE, RECORD])
def test_pydantic_validates_and_dumps(value):
    adapter = pydantic.TypeAdapter(type(value))
    assert adapter.validate_python(value) is value
    assert adapter.validate_python(adapter.dump_python(value)) == value
    assert adapter.dump_json(adapter.validate_json(adapter.dump_json(value))) == adapter.dump_json(value)
    assert "key" in adapter.json_schema()["properties"]
    assert pydantic.TypeAdapter(list[type(value) | int]).dump_python([value, 1]) == [adapter.dump_python(value), 1]
    with pytest.raises(pydantic.ValidationError, match="Field required"):
        adapter.validate_python({})


def test_a_pattern_takes_the_fields_of_a_retry_by_position():
    match Retry(3, first_s=2):
        case Retry(attempts, first_s):
            assert (attempts, first_s) == (3, 2)
        case _:
            pytest.fail("it does not match")


def test_dumps_of_todays_objects_cause_no_warning():
    model = pydantic.create_model("Config", retry=(Retry, ...))
    assert model.model_validate_json(model(retry=Retry(3)).model_dump_json()).model_dump()["retry"]["attempts"] == 3
    assert Retry(**json.loads(json.dumps(dataclasses.asdict(Retry(3))))) == Retry(3)
    assert jsonable_encoder(MESSAGE)["id"] == "1"


@pytest.mark.parametrize(("mode", "lines"), [("block", 1), ("topic", 0), ("park", 0)])
async def test_a_worker_logs_that_a_failure_no_longer_blocks_its_partition(tmp_path, caplog, mode, lines):
    service = Service("shop", database=f"sqlite:///{tmp_path}/shop.db", broker=f"embedded:///{tmp_path}/log.db")
    with pytest.warns(DeprecationWarning, match="without mode"):
        service.consumer("stock", retry=Retry(mode=mode)).handle(Placed)(lambda placed: None)
    apply(open_store(service.database))
    with contextlib.closing(open_broker(service.broker)) as broker:
        broker.create_topic("orders", 1)
    async with running(service, relay=False):
        await asyncio.to_thread(until, lambda: not service.problems())
    assert sum(text.startswith("retry_mode_ignored") for text in caplog.messages) == lines


def test_msgspec_reads_a_retry_from_settings(recwarn):
    retry = msgspec.convert({"attempts": 3}, Retry)
    assert (retry.attempts, msgspec.to_builtins(retry)["attempts"], recwarn.list) == (3, 3, [])
    with pytest.warns(DeprecationWarning, match="Retry.mode"):
        assert retry.mode == "park"
